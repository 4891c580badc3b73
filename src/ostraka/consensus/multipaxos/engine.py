"""The Multi-Paxos engine: the method `step`, and the handler of each event and message.

Follows:  van Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015), §2.
Evidence: tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from ostraka.consensus.multipaxos import (
    election,
    leadership_transfer,
    log_compaction,
    log_recovery,
    messages,
    reads,
    reconfiguration,
    replication,
)
from ostraka.consensus.multipaxos.messages import PaxosMessage
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader, Stopped
from ostraka.consensus.shared import forwarding, membership_change
from ostraka.consensus.shared.handlers import SHARED_EVENTS, ignore
from ostraka.consensus.shared.leadership_transfer import on_priority_claim, yield_to_priority
from ostraka.consensus.shared.log_recovery import end_recovery, on_announce_log_recovery
from ostraka.consensus.shared.messages import Forward, ForwardChange
from ostraka.consensus.shared.state import (
    MembershipChange,
)
from ostraka.model import events
from ostraka.model.effects import Effect, Why
from ostraka.model.engine import Status
from ostraka.model.events import Event, Message
from ostraka.model.ids import Instant, NodeId
from ostraka.model.requests import Batch, Members


class MultiPaxosEngine(Replica):
    """A deterministic state machine without I/O: see `ostraka.model.engine.Engine`."""

    def step(self, happened: Sequence[Event], now: Instant) -> list[Effect]:
        """Handle these events, then do all work that is due, in a fixed order. Return the effects."""
        assert now >= self.now, f"time went back from {self.now} to {now}"
        self.now = now
        for event in happened:
            ON_EVENT[type(event)](self, event)
        if not isinstance(self.role, Stopped):
            election.check_timeouts(self)
            self.pending.expire(now)
            self.pending.submit(now, self.forward if self.leading is None else self.leading.batches.add)
            if self.pending.new_reads or self.pending.reads:
                self.pending.request_reads(now, lambda number: reads.ask(self, number))
            if isinstance(self.role, Leader):
                self.lead(self.role)
            replication.deliver_chosen(self)
            log_compaction.proceed(self)
            if self.recovery is not None:
                log_recovery.proceed(self, self.recovery)
        return self.take_effects()

    def lead(self, role: Leader) -> None:
        """Do the work of `step` that only a leader has."""
        replication.count(self, role)
        role.next = max(role.next, self.chosen + 1)
        reconfiguration.proceed(self, role)
        if role.priorities:
            yield_to_priority(self, role, leadership_transfer.caught_up(self, role))
        if self.transfer is not None:
            leadership_transfer.proceed(self, role, self.transfer)
        replication.propose_next(self, role)
        if self.role is role:
            reads.confirm(self, role)
            replication.send_to_followers(self, role)

    @property
    def deadline(self) -> Instant | None:
        """The time at which `step` must be called even if no event has happened; None: there is no such time."""
        role = self.role
        if isinstance(role, Stopped):
            return None
        due = self.deadlines()
        if isinstance(role, Leader):
            due += election.deadlines(self, role)
        return min(due) if due else None

    def status(self) -> Status:
        return Status(
            id=self.id,
            role=self.role.name,
            epoch=self.promised.round,
            leader=self.leader,
            first=self.log.first,
            last=self.log.last,
            commit=self.chosen,
            applied=self.applied,
            members=self.schedule[-1][1],
            everyone=self.members.everyone(),
            configured=self.schedule[-1][0],
            recovering_log=self.recovering_log,
        )

    # These methods are called by the shared rules: see `BaseReplica`.

    def forward(self, batch: Batch) -> bool:
        """Forward a batch to the leader, by one message that is never repeated."""
        self.send_now((self.leader,), messages.Forward(self.promised, batch.life, batch.number, batch.requests))
        return True

    def become_stopped(self) -> None:
        self.become(Stopped(), 0)

    def forward_change(self, number: int, event: events.ChangeMembers) -> None:
        change = messages.ForwardChange(self.promised, self.incarnation, number, event.members, event.base)
        self.send_now((self.leader,), change)

    def start_change(self, change: MembershipChange, base: Members | None) -> Why | None:
        assert isinstance(self.role, Leader)
        return reconfiguration.start_change(self, self.role, change, base)

    def answer(self, sender: NodeId, request: Forward | ForwardChange, why: Why | None) -> None:
        if why is not None:
            response: Message = messages.ForwardRefused(request.epoch, request.life, request.number, why)
        else:
            response = messages.MembersChanged(self.promised, request.life, request.number)
        self.send_now((sender,), response)


# Handlers of events.


def on_receive(replica: Replica, event: events.Receive) -> None:
    """Pass a message to its handler. Only messages in `FROM_ANYONE` may come from an unknown member."""
    sender, message = event.sender, event.message
    if isinstance(replica.role, Stopped):
        return
    handler = ON_MESSAGE.get(type(message))
    if handler is None:
        replica.discard(sender, f"no such message: {type(message).__name__}")
    elif sender not in replica.peers and sender != replica.leader and type(message) not in FROM_ANYONE:
        replica.discard(sender, "not a member")
    else:
        assert isinstance(message, PaxosMessage)
        handler(replica, sender, message)


def on_saved(replica: Replica, event: events.Saved) -> None:
    """Count this replica's own promise and acceptances once they are durable."""
    replica.now_saved = max(replica.now_saved, event.token)
    replica.finish_saves(event.token)
    durable = [slot for slot, token in replica.unsaved.items() if token <= event.token]
    for slot in durable:
        del replica.unsaved[slot]
    if replica.recovery is not None:
        end_recovery(replica, replica.recovery, event.token, replica.delivered)
    election.on_saved(replica, event.token)
    replication.on_saved(replica, durable)


ON_EVENT: dict[type[Event], Callable[[Replica, Any], None]] = {
    **SHARED_EVENTS,
    events.Receive: on_receive,
    events.Saved: on_saved,
    events.ForgetLeader: election.on_forget_leader,
    events.PeerSilent: election.on_peer_silent,
    events.LogLost: log_recovery.on_log_lost,
    events.StoodStill: election.on_stood_still,
    events.Applied: log_compaction.on_applied,
    events.SnapshotTaken: log_compaction.on_taken,
    events.SnapshotReleased: log_compaction.on_released,
    events.SnapshotFetched: log_compaction.on_fetched,
    events.SnapshotInstalled: log_compaction.on_installed,
    events.LinkUp: replication.on_link,
    events.LinkDown: replication.on_link,
    events.RetainedLoaded: replication.on_retained_loaded,
    events.Loaded: ignore,
}

ON_MESSAGE: dict[type[Message], Callable[[Replica, NodeId, Any], None]] = {
    messages.Canvass: replication.on_canvass,
    messages.Support: election.on_support,
    messages.Prepare: election.on_prepare,
    messages.Promise: election.on_promise,
    messages.Nack: election.on_nack,
    messages.Accept: replication.on_accept,
    messages.Accepted: replication.on_accepted,
    messages.Learn: replication.on_learn,
    messages.Learned: replication.on_learned,
    messages.SnapshotOffer: log_compaction.on_offer,
    messages.Forward: forwarding.on_forward,
    messages.ForwardRefused: forwarding.on_forward_refused,
    messages.ReadIndexRequest: reads.on_read_index_request,
    messages.ReadIndexResponse: reads.on_read_index_response,
    messages.TakeOver: leadership_transfer.on_take_over,
    messages.PriorityClaim: on_priority_claim,
    messages.Goal: log_recovery.on_goal,
    messages.AnnounceLogRecovery: on_announce_log_recovery,
    messages.ForwardChange: membership_change.on_forward_change,
    messages.MembersChanged: membership_change.on_members_changed,
}

FROM_ANYONE: Final = frozenset(
    {messages.Canvass, messages.Prepare, messages.Accept, messages.SnapshotOffer, messages.Learned}
)
"""Messages that are accepted from non-members: this replica's configuration may be older than the sender's."""
