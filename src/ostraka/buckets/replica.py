"""A bucket replica: one for all buckets of a member. It places, stores and repairs their data.

Follows:  DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", SOSP '07.
Departs:  only owners coordinate writes, and they save a write before they send it. Values merge by type. Tombstones are
          removed after all owners have confirmed them. The ring changes by joint quorums.
Evidence: tests/buckets/test_worlds.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.buckets import (
    coordination,
    deletions,
    hints,
    messages,
    reading,
    repair,
    retries,
    rights,
    scanning,
    tombstones,
    writing,
)
from ostraka.buckets.causality import Actor, Context, includes
from ostraka.buckets.clocks import Knowledge
from ostraka.buckets.data import Data
from ostraka.buckets.handover import Handover, adopt_ring, continue_deletions, on_configure, on_data_lost
from ostraka.buckets.hints import Hints
from ostraka.buckets.peers import Peers
from ostraka.buckets.placement import PARTITIONS, Owners, Placement
from ostraka.buckets.recent_writes import RecentWrites
from ostraka.buckets.records import AnyRecord
from ostraka.buckets.requests import Announce, Answer, Ask, BucketReply, Configure, DataLost, Scanned, Session
from ostraka.buckets.retries import RememberedRequests
from ostraka.buckets.tasks import Tasks
from ostraka.buckets.upkeep import TreeBuilding, Upkeep
from ostraka.errors import OstrakaError, OutcomeUnknown, TooFewReplicas
from ostraka.model import events
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.effects import Discarded, Effect, Save, Send
from ostraka.model.events import Event, Message
from ostraka.model.ids import Count, Dice, Instant, NodeId, SaveToken, Token
from ostraka.model.machine import Table


class BucketStatus(msgspec.Struct, frozen=True):
    """The status of a bucket replica, for metrics and `ostraka doctor`."""

    epoch: Count  # The epoch of the ring that it uses; 0: it knows no ring.
    handed_over: bool  # All owners have their data, so `Ring.before` can be emptied.
    hints: int  # Writes that are kept for other members.
    hint_bytes: int
    siblings: int  # The largest number of siblings that a read has found since the start.
    tombstones: int  # Deleted keys whose owners have not all confirmed the deletion.
    repair_lag: int  # Nanoseconds since the oldest complete comparison of a partition with all its owners.
    unreachable: tuple[NodeId, ...]  # The members of the ring that it can't reach.


class BucketReplica:
    """A deterministic state machine without I/O, which is driven like `ostraka.model.engine.Engine`.

    Events: `Receive`, `Wake`, `Saved`, `SaveFailed`, `LinkUp`, `LinkDown`, `StoodStill`, `requests.Ask`,
    `requests.Configure` and `requests.DataLost`. Effects: `Save`, `Send`, `Discarded` and `requests.Answer`. The driver
    commits the table after each step.
    """

    def __init__(
        self, own_id: NodeId, actor: Actor, dice: Dice, table: Table, records: Sequence[AnyRecord], now: Instant
    ) -> None:
        """`records`: all durable records in the log, in order.

        `actor`: the id of the data directory. If the log or the table has lost durable data, a random number. Then the
        replica takes no part in reads until it has compared its data with the other owners.
        """
        self.id: Final = own_id
        self.disk: Final = actor
        self.dice: Final = dice
        self.now = now
        self.effects: list[Effect] = []
        self.data: Final = Data(table, records)
        numbers = self.data.store.numbers
        self.has_empty_disk = numbers.disk != actor  # True until the first `Configure`, if the disk may lack data.
        numbers.disk = actor
        self.buckets: Final[dict[Count, Bucket]] = {}
        self.placement: Placement | None = None
        self.peers: Final = Peers(now)
        self.life: Final = dice.getrandbits(62) + 1
        self.tasks: Final = Tasks(dice.getrandbits(62))
        self.requests: Final = RememberedRequests(self.data.store, now)
        self.hints: Final = Hints(self.data.store)
        self.confirmed: Final[set[tuple[Count, int]]] = set()  # Buckets and partitions: see `actors`.
        self.lost: Final[dict[tuple[Count, int], Context]] = {}  # Sessions' writes: those that it lacks are lost.
        self.handover: Final = Handover(self)
        self.comparisons: Final[dict[tuple[Count, NodeId], repair.Comparison]] = {}
        self.visits: Final[dict[tuple[Count, NodeId], repair.Visit]] = {}  # By bucket and peer.
        self.recent_writes: Final = RecentWrites()
        self.deliveries: Final[set[NodeId]] = set()  # Owners to which missed writes are being sent.
        self.last_delivery: Instant = now  # The last time when this replica has received missed writes.
        self.waiting_since: Final[dict[NodeId, Instant]] = {}  # Peers whose comparisons wait for missed writes.
        self.last_tombstones: Final[dict[Count, bytes]] = {}  # For each bucket, where the last collection has ended.
        self.siblings = 0
        self.configured_at: Instant = now  # New buckets and members have not been compared before.
        self._last_time = 0
        self._last_save: SaveToken = 0
        self._saved: SaveToken = 0
        self._after_saves: Final[deque[tuple[SaveToken, Callable[[], None]]]] = deque()
        self._open: Final[set[Token]] = set()  # Requests of own clients without an answer.
        self._has_failed = False
        self.tasks.begin(Upkeep(self), now)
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
        self.data.end_turn()
        effects, self.effects = self.effects, []
        if (record := self.data.store.take_record(self._last_save + 1)) is not None:
            self._last_save += 1
            effects.insert(0, Save(self._last_save, (record,)))
        return effects

    def status(self) -> BucketStatus:
        return BucketStatus(
            epoch=self.epoch,
            handed_over=self._all_have_handed_over(),
            hints=self.hints.count,
            hint_bytes=self.hints.size,
            siblings=self.siblings,
            tombstones=self.data.tombstones,
            repair_lag=self.handover.lag(),
            unreachable=tuple([each for each in self.ring_members() if not self.is_reachable(each)]),
        )

    def has_seen(self, session: Session) -> bool:
        """True if this replica has all writes of a session, which may be invented, and name unknown buckets."""
        return all(
            bucket in self.buckets
            and partition in range(PARTITIONS)
            and includes(self.knowledge(bucket, partition).seen, context)
            for bucket, partition, context in session.seen
        )

    def _all_have_handed_over(self) -> bool:
        return self.handover.is_complete() and all(
            self.peers.handed_over.get(node) == self.epoch or node in self.handover.gone for node in self.ring_members()
        )

    # ---- Events ------------------------------------------------------------------------------------------------------

    def _handle(self, event: Event) -> None:
        if self._has_failed:
            if isinstance(event, Ask):
                failure = TooFewReplicas("this member's disk failed, so nothing was done: ask another member")
                self.effects.append(Answer(event.token, failure))
            return
        match event:
            case events.Receive():
                self.peers.heard(event.sender, self.now)
                self._receive(event.sender, event.message)
            case events.Saved():
                self._on_saved(event.token)
            case Ask():
                self.peers.set_time(event.wall_clock, self.now)
                self._open.add(event.token)
                reply = partial(self._answer, event.token)
                if isinstance(event.request, Announce):
                    deletions.announce(self, event.request.bucket, partial(reply, Scanned((), None)))
                else:
                    coordination.handle(self, event.request, event.wall_clock, reply, forwarded=False)
            case Configure():
                on_configure(self, event)
                self.configured_at = self.now
                self.tasks.begin(TreeBuilding(self), self.now)
            case DataLost():
                on_data_lost(self)
            case events.LinkUp():
                self.peers.link_up(event.peer)
            case events.LinkDown():
                self.peers.link_down(event.peer)
            case events.StoodStill():
                self.peers.stood_still(self.now)
            case events.SaveFailed():
                self._fail()

    def _receive(self, sender: NodeId, message: Message) -> None:
        """Handle a request, or pass an answer to its task. Requests are only handled if both have the same ring."""
        if isinstance(message, messages.NewerRing):
            adopt_ring(self, message.ring)
        elif isinstance(message, messages.Beat):
            self._on_beat(sender, message)
        elif isinstance(message, messages.Forward):
            coordination.on_forward(self, sender, message)
            return
        elif (handler := REQUESTS.get(type(message))) is not None:
            epoch, ring = message.epoch, None if self.placement is None else self.placement.ring  # type: ignore[attr-defined]
            if epoch == self.epoch:
                handler(self, sender, message)
            elif epoch < self.epoch and ring is not None:
                self.send_now(sender, messages.NewerRing(getattr(message, "number", 0), ring))
            else:
                self.discard(sender, "a request with a newer ring")  # The sender answers the next `Beat` with it.
            return
        self.tasks.on_answer(getattr(message, "number", 0), sender, message)

    def _on_beat(self, sender: NodeId, message: messages.Beat) -> None:
        """Handle a heartbeat, and send the newer ring if the sender lacks it."""
        self.peers.compare_clock(sender, message.wall_clock, self.now)
        self.peers.lives[sender] = message.life
        if message.handed_over:
            self.peers.handed_over[sender] = message.epoch
        if message.epoch < self.epoch and self.placement is not None:
            self.send_now(sender, messages.NewerRing(0, self.placement.ring))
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
        for token in sorted(self._open):
            self._answer(token, OutcomeUnknown("this member's disk failed; the request may have been executed"))

    def _answer(self, token: Token, reply: BucketReply | OstrakaError) -> None:
        """Answer a client of this member, once."""
        if token in self._open:
            self._open.remove(token)
            self.effects.append(Answer(token, reply))

    # ---- Operations that the other modules share ---------------------------------------------------------------------

    @property
    def epoch(self) -> Count:
        """The epoch of the ring; 0: unknown."""
        return 0 if self.placement is None else self.placement.ring.epoch

    def is_ring_changing(self) -> bool:
        """True if the new owners of some partitions still get their data from earlier ones."""
        return self.placement is not None and bool(self.placement.ring.before)

    def set_ring(self, ring: Ring) -> None:
        self.placement = Placement(ring)

    def ring_members(self) -> list[NodeId]:
        """All other members of the ring, those of `Ring.before` included."""
        if self.placement is None:
            return []
        ring = self.placement.ring
        return sorted({each.member for each in (*ring.members, *ring.before)} - {self.id} - self.handover.gone)

    def _is_outside_ring(self) -> bool:
        """True if this replica stores nothing. Two such replicas would answer each other's heartbeats for ever."""
        ring = None if self.placement is None else self.placement.ring
        return ring is not None and self.id not in [each.member for each in (*ring.members, *ring.before)]

    def shared_partitions(self, bucket: Bucket, peer: NodeId) -> tuple[int, ...]:
        """The partitions of a bucket that both this replica and the peer store."""
        return () if self.placement is None else self.placement.shared(self.id, peer, bucket.replicas)

    def owners(self, bucket: Bucket, partition: int) -> Owners:
        """The owners of a partition."""
        if self.placement is None:
            return Owners((), (), (), ())
        return self.placement.owners(partition, bucket.replicas)

    def knowledge(self, bucket: Count, partition: int) -> Knowledge:
        return self.data.knowledge(bucket, partition)

    def actor(self, bucket: Count, partition: int) -> Actor:
        """The name of this replica in the dots of its writes to this partition."""
        return self.data.knowledge(bucket, partition).actor or self.disk

    def new_actor(self) -> Actor:
        """An actor that has never written. It is random, because a number on the disk could repeat."""
        return self.dice.getrandbits(62) | 1 << 62

    def is_reachable(self, node: NodeId) -> bool:
        return node == self.id or (node not in self.handover.gone and self.peers.is_reachable(node, self.now))

    def hybrid_time(self, wall_clock: int) -> int:
        """A time for a write: the time of day, but later than all earlier ones. (Kulkarni et al., 2014)"""
        self._last_time = max(self._last_time + 1, wall_clock)
        return self._last_time

    def compare_soon(self, bucket: Bucket, partition: int) -> None:
        """Compare a partition with all its other owners at once."""
        for peer in self.owners(bucket, partition).everyone:
            if peer != self.id:
                repair.compare(self, bucket, peer, [partition])

    def _pending_save(self) -> SaveToken:
        """The last save, including that of this turn's changes."""
        return self._last_save + self.data.has_changed

    def when_saved(self, then: Callable[[], None]) -> None:
        """Call `then` once all changes so far are durable."""
        if (token := self._pending_save()) <= self._saved:
            then()
        else:
            self._after_saves.append((token, then))

    def when_readable(self, bucket: Count, key: bytes, then: Callable[[], None]) -> None:
        """Call `then` once the key's row is durable. Until then no client may see it.

        Otherwise, a crash could lose a write that a client has seen, and the next write would get the same number.
        """
        if self.data.is_saved(bucket, key):
            then()
        else:
            self.when_saved(then)

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message once all changes so far are durable."""
        self.effects.append(Send((to,), message, self._pending_save()))

    def send_now(self, to: NodeId, message: Message) -> None:
        """Send a message at once. Its content must not depend on changes that are not saved yet."""
        self.effects.append(Send((to,), message, 0))

    def send_beat(self, to: NodeId, number: Count = 0) -> None:
        """Send a heartbeat. `number`: see `messages.Beat`."""
        time = self.peers.time_of_day(self.now)
        self.send(to, messages.Beat(self.epoch, self.handover.is_complete(), time, self.life, number))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))


def _on_purge(replica: BucketReplica, sender: NodeId, message: messages.Purge) -> None:
    if message.bucket in replica.buckets:
        tombstones.purge(replica, message.bucket, message.rows)


def _on_write(replica: BucketReplica, sender: NodeId, message: messages.Write) -> None:
    (hints.on_hint if message.home else writing.on_write)(replica, sender, message)


REQUESTS: Final[dict[type[Message], Callable[[BucketReplica, NodeId, Any], None]]] = {
    messages.Write: _on_write,
    messages.Read: reading.on_read,
    messages.ReadRows: scanning.on_read_rows,
    messages.Store: reading.on_store,
    messages.Compare: repair.on_compare,
    messages.AskDeleted: tombstones.on_ask_deleted,
    messages.Purge: _on_purge,
    messages.AskRequest: retries.on_ask_request,
    messages.AskRights: rights.on_ask_rights,
}
"""The handler of each request between replicas."""
