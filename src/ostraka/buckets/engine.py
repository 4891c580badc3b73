"""The engine of the buckets: the method `step`, and the handler of each event and request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

from ostraka.buckets import messages
from ostraka.buckets.background import handoff, hints, polls, repair, tombstones
from ostraka.buckets.background.handover import adopt_ring, continue_deletions, on_configure, on_data_lost
from ostraka.buckets.background.maintenance import ReplicaMaintenance, TreeBuilding
from ostraka.buckets.causality import Actor
from ostraka.buckets.contexts import includes
from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.records import AnyRecord
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import (
    Announce,
    BucketReply,
    BucketStatus,
    ClientReply,
    ClientRequest,
    Configure,
    DataLost,
    Scanned,
    Session,
    Stopping,
)
from ostraka.buckets.serving import (
    coordination,
    deletions,
    pruning,
    reading,
    retries,
    rights,
    scanning,
    stand_ins,
    writing,
)
from ostraka.buckets.state.client_requests import withdrawal_error
from ostraka.errors import OstrakaError, OutcomeUnknown, TooFewReplicas
from ostraka.model import events
from ostraka.model.effects import Effect, Save
from ostraka.model.events import Event, Message
from ostraka.model.ids import Count, Instant, NodeId, Rng, SaveToken, Token
from ostraka.model.machine import Table


class BucketEngine(BucketReplica):
    """A deterministic state machine without I/O, which is driven like `ostraka.model.engine.Engine`.

    Events: `Receive`, `Wake`, `Saved`, `SaveFailed`, `LinkUp`, `LinkDown`, `StoodStill`, `Withdraw`,
    `requests.ClientRequest`, `requests.Configure`, `requests.DataLost` and `requests.Stopping`. Effects: `Save`,
    `Send`, `Discarded` and `requests.ClientReply`. The driver commits the table after each step.
    """

    def __init__(
        self, own_id: NodeId, actor: Actor, rng: Rng, table: Table, records: Sequence[AnyRecord], now: Instant
    ) -> None:
        super().__init__(own_id, actor, rng, table, records, now)
        self._has_failed = False
        self.tasks.begin(ReplicaMaintenance(self, writing.clear_row), now)
        continue_deletions(self)

    # ---- The driver's interface --------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Instant | None:
        """The time at which the driver must call `step` with a `Wake`, unless another event comes first."""
        return None if self._has_failed else self.tasks.deadline

    @property
    def written(self) -> Count:
        """The table has the rows of all records up to this mark. After a flush, release them from the log."""
        return self.data.store.written

    def step(self, happened: Sequence[Event], now: Instant) -> list[Effect]:
        """Process all events of one turn. `now` never goes back."""
        assert now >= self.now, f"time went back from {self.now} to {now}"
        self.now = now
        for event in happened:
            self._handle(event)
        if not self._has_failed:
            self.tasks.run_due(now)
            while self.own_messages:
                self._receive(self.id, self.own_messages.popleft())
                self.tasks.run_due(now)
        self.data.end_turn()
        self.requests.end_turn()
        effects = self.outbox.take(self.is_upgraded) + self.effects
        self.effects = []
        if (record := self.data.store.take_record(self._last_save + 1)) is not None:
            self._last_save += 1
            effects.insert(0, Save(self._last_save, (record,)))
        return effects

    def held_tokens(self) -> Iterable[Token]:
        """See `events.Withdraw`."""
        return self.client_requests.held

    def status(self) -> BucketStatus:
        return BucketStatus(
            epoch=self.epoch,
            handed_over=self._all_have_handed_over(),
            hints=self.hints.count + self.durable_hints.counts.total(),
            hint_bytes=self.hints.size + self.durable_hints.size,
            siblings=self.siblings if self.now < self.siblings_until else 0,
            tombstones=self.data.tombstones,
            repair_lag=self._repair_lag(),
            unreachable=tuple([member for member in self.ring_members() if not self.is_reachable(member)]),
        )

    def has_whole_copy(self, number: Count) -> bool:
        """True if this replica can answer reads in all partitions of a bucket that were handed over to it."""
        bucket = self.buckets.get(number)
        if bucket is None:
            return False
        owned = [partition for partition in range(PARTITIONS) if self.id in self.owners(bucket, partition).coordinators]
        return all(self.knowledge(number, partition).whole for partition in owned)

    def has_seen(self, session: Session) -> bool:
        """True if this replica has all writes of a session, which may be invented, and name unknown buckets."""
        return all(
            bucket in self.buckets
            and partition in range(PARTITIONS)
            and includes(self.knowledge(bucket, partition).seen, context)
            for bucket, partition, context in session.seen
        )

    def _repair_lag(self) -> int:
        times = [
            self.handover.compared_at(bucket, peer, partition, self.configured_at)
            for bucket in self.buckets.values()
            for peer in self.ring_members()
            for partition in self.shared_partitions(bucket, peer)
        ]
        return self.now - min(times, default=self.now)

    def _all_have_handed_over(self) -> bool:
        return self.has_handed_over() and all(
            self.peers.handed_over.get(node) == self.epoch or node in self.handover.gone for node in self.ring_members()
        )

    # ---- Events ------------------------------------------------------------------------------------------------------

    def _handle(self, event: Event) -> None:
        if self._has_failed:
            if isinstance(event, ClientRequest):
                failure = TooFewReplicas("this member's disk failed, so nothing was done: ask another member")
                self.effects.append(ClientReply(event.token, failure))
            return
        match event:
            case events.Receive():
                self.peers.heard(event.sender, self.now)
                self._receive(event.sender, event.message)
            case events.Saved():
                self._on_saved(event.token)
            case ClientRequest():
                self.peers.set_time(event.wall_clock, self.now)
                self.client_requests.add(event)
                reply = partial(self._answer, event.token)
                if isinstance(event.request, Announce):
                    deletions.announce(self, event.request.bucket, partial(reply, Scanned((), None)))
                else:
                    coordination.handle(self, event.request, event.wall_clock, reply, token=event.token)
            case events.Withdraw():
                for token in sorted(event.tokens.intersection(self.client_requests.held)):
                    self._answer(token, withdrawal_error(self.client_requests.held[token]))
            case Configure():
                on_configure(self, event)
                self.configured_at = self.now
                self.tasks.begin(TreeBuilding(self), self.now)
            case DataLost():
                on_data_lost(self)
            case Stopping():
                self.is_stopping = True
                for node in sorted(self.peers.incarnations):
                    self.send_beat(node)
            case events.LinkUp():
                self.peers.link_up(event.peer)
            case events.LinkDown():
                self.peers.link_down(event.peer)
            case events.StoodStill():
                self.peers.stood_still(self.now)
            case events.SaveFailed():
                self._fail()

    def _receive(self, sender: NodeId, message: Message) -> None:
        """Handle a request, or pass a response to its task. Requests are only handled if both have the same ring."""
        if type(message) is messages.Bundle:  # Faster than `isinstance`, which asks the metaclass.
            for bundled in message.messages:
                self._receive(sender, bundled)
            return
        if type(message) is messages.NewerRing:
            adopt_ring(self, message.ring, message.buckets)
        elif type(message) is messages.Beat:
            self._on_beat(sender, message)
        elif type(message) is messages.Forward:
            coordination.on_forward(self, sender, message)
            return
        elif (handler := REQUESTS.get(type(message))) is not None:
            epoch, ring = message.epoch, None if self.placement is None else self.placement.ring  # type: ignore[attr-defined]
            if epoch == self.epoch:
                handler(self, sender, message)
            elif epoch < self.epoch and ring is not None:
                self.send_now(
                    sender, messages.NewerRing(getattr(message, "number", 0), ring, tuple(self.settings.values()))
                )
            else:
                self.discard(sender, "a request with a newer ring")  # The sender answers the next `Beat` with it.
            return
        self.tasks.on_response(getattr(message, "number", 0), sender, message)

    def _on_beat(self, sender: NodeId, message: messages.Beat) -> None:
        """Handle a heartbeat, and send the newer ring if the sender lacks it."""
        self.peers.compare_clock(sender, message.wall_clock, self.now)
        self.peers.incarnations[sender] = message.life
        if message.handed_over:
            self.peers.handed_over[sender] = message.epoch
        if message.epoch < self.epoch and self.placement is not None:
            self.send_now(sender, messages.NewerRing(0, self.placement.ring, tuple(self.settings.values())))
        if sender not in self.ring_members() and not self._is_outside_ring():
            self.send_beat(sender)  # It must know which owners can be reached.

    def _on_saved(self, token: SaveToken) -> None:
        self._saved = token
        self.data.store.saved(token)
        while self._after_saves and self._after_saves[0][0] <= token:
            self._after_saves.popleft()[1]()

    def _fail(self) -> None:
        """Stop until the next start: a failed save can't be repeated safely."""
        self._has_failed = True
        for token in sorted(self.client_requests.tokens):
            self._answer(token, OutcomeUnknown("this member's disk failed; the request may have been executed"))

    def _answer(self, token: Token, reply: BucketReply | OstrakaError) -> None:
        """Answer a client of this member, once."""
        if token in self.client_requests.tokens:
            self.client_requests.remove(token)
            self.effects.append(ClientReply(token, reply))

    def _is_outside_ring(self) -> bool:
        """True if this replica stores nothing. Two such replicas would answer each other's heartbeats for ever."""
        ring = None if self.placement is None else self.placement.ring
        return ring is not None and self.id not in [member.member for member in (*ring.members, *ring.before)]


def _on_write(replica: BucketReplica, sender: NodeId, message: messages.Write) -> None:
    (hints.on_hint if message.home else writing.on_write)(replica, sender, message)


REQUESTS: Final[dict[type[Message], Callable[[BucketReplica, NodeId, Any], None]]] = {
    messages.Write: _on_write,
    messages.Read: reading.on_read,
    messages.ReadRows: scanning.on_read_rows,
    messages.Store: reading.on_store,
    messages.Compare: repair.on_compare,
    messages.TombstonesRequest: tombstones.on_tombstones_request,
    messages.Purge: tombstones.on_purge,
    messages.RetryCheckRequest: retries.on_retry_check_request,
    messages.RightsRequest: rights.on_rights_request,
    messages.ReadHint: stand_ins.on_read_hint,
    messages.KeepHint: handoff.on_keep_hint,
    messages.HandOff: handoff.on_hand_off,
    messages.HintsRequest: polls.on_hints_request,
    messages.ClocksRequest: pruning.on_clocks_request,
}
"""The handler of each request between replicas."""
