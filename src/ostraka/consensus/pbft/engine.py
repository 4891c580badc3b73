"""The PBFT engine: the method `step`, and the handler of each event and message.

Follows:  Castro and Liskov, OSDI '99, §4 (the algorithm).
Evidence: tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from ostraka.consensus.pbft import (
    agreement,
    checkpoint,
    execution,
    log_recovery,
    messages,
    proposals,
    reconfiguration,
    requests,
    retransmission,
    view_change,
)
from ostraka.consensus.pbft.certificates import Unfounded, claims
from ostraka.consensus.pbft.membership import has_left
from ostraka.consensus.pbft.messages import Vote
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup, Changing, Primary, Stopped
from ostraka.model import events
from ostraka.model.effects import Effect, Rejected, Save, Verify, Why
from ostraka.model.engine import Status
from ostraka.model.events import Event, Message
from ostraka.model.ids import Instant, NodeId, Token

MAX_UNVERIFIED_MESSAGES: Final = 1000
"""Maximum number of messages of one member that wait for verification. Others are discarded, and sent again later."""


class PbftEngine(Replica):
    """A deterministic state machine without I/O: see `ostraka.model.engine.Engine`."""

    def step(self, happened: Sequence[Event], now: Instant) -> list[Effect]:
        """Handle the events of this turn, and then do everything that is due."""
        assert now >= self.now, f"time went back from {self.now} to {now}"
        self.now = now
        for event in happened:
            ON_EVENT[type(event)](self, event)
        if not isinstance(self.role, Stopped):
            log_recovery.proceed(self)
            view_change.check_timeouts(self)
            reconfiguration.expire(self)
            requests.submit(self)
            if isinstance(self.role, Primary):
                proposals.propose_due(self, self.role)
            execution.execute(self)
            log_recovery.request_entry(self)
            view_change.measure_delays(self)
            retransmission.send_report(self)
            checkpoint.proceed(self)
        effects = self.effects[:]
        self.effects.clear()
        if self.records:
            self.last_save += 1
            effects.insert(0, Save(self.last_save, tuple(self.records)))
            self.save_times.issued(self.last_save, self.now)
            self.records = []
        return effects

    @property
    def deadline(self) -> Instant | None:
        """The time of the next timeout."""
        if isinstance(self.role, Stopped):
            return None
        due = [self.reports.due, *requests.deadlines(self)]
        if isinstance(self.role, Primary) and self.role.batches and self.role.next <= self.high and not self.role.last:
            due.append(self.role.pace.due(self.now, self.settings.linger, self.disk_time))
        elif isinstance(self.role, Backup) and self.votes and not self.suspects:
            due += view_change.deadlines(self)
        elif isinstance(self.role, Changing) and self.role.until is not None:
            due.append(self.role.until)
        if self.own_change is not None:
            due.append(self.own_change.expires)
        return min(due)

    def held_tokens(self) -> Iterable[Token]:
        """See `events.Withdraw`."""
        return requests.held_tokens(self)

    def has_caught_up(self, node: NodeId) -> bool:
        """True if this peer is running, and reports enough progress to become a voter."""
        return node in self.alive() and reconfiguration.has_caught_up(self, (node,))

    def was_removed(self) -> bool:
        """True if a certified configuration has removed this replica, whose state may not show it."""
        return not self.is_member and has_left(self.id, self.first_states)

    def status(self) -> Status:
        return Status(
            id=self.id,
            role=self.role.name,
            epoch=self.view,
            leader=self.leading(),
            first=self.log.base + 1,
            last=max(self.log.last, self.executed),
            commit=self.executed,
            applied=self.applied,
            members=self.configuration.members,
            everyone=tuple(sorted({*self.peers, *self.configuration.members.everyone()})),
            configured=self.configuration.since,
            recovering_log=self.lost_votes is not None,
        )


# Handlers.


def on_receive(replica: Replica, event: events.Receive) -> None:
    """Handle a message, unless it comes too late to matter."""
    sender, message = event.sender, event.message
    if isinstance(replica.role, Stopped):
        return
    if type(message) not in ON_MESSAGE:
        replica.discard(sender, f"no such message: {type(message).__name__}")
        return
    if sender not in replica.peers and type(message) not in FROM_OUTSIDERS:
        replica.discard(sender, "not a member")
        return
    if checkpoint.is_passive(replica) and isinstance(message, (messages.PrePrepare, messages.Prepare, messages.Commit)):
        replica.discard(sender, "this replica first catches up")
        return
    late = LATE.get(type(message))
    other = agreement.contradicting_vote(replica, sender, message) if isinstance(message, Vote) else None
    if other is not None:
        examine(replica, sender, other)  # Contradictory votes are evidence, even late ones.
    elif late is not None and late(replica, message):
        replica.discard(sender, "too late to change anything")
        return
    examine(replica, sender, message)


def examine(replica: Replica, sender: NodeId, message: Message) -> None:
    """Request the verification of the message's signatures. A message without signatures is handled at once."""
    unverified = replica.unverified
    if unverified.count.get(sender, 0) >= MAX_UNVERIFIED_MESSAGES:
        replica.discard(sender, "too many messages of this member wait for verification")
        return
    try:
        to_verify = claims(message, sender, replica.configuration, replica.window)
    except Unfounded as reason:
        replica.discard(sender, str(reason))
        return
    if not to_verify:
        ON_MESSAGE[type(message)](replica, sender, message)
        return
    unverified.tokens += 1
    unverified.messages[unverified.tokens] = (sender, message, replica.configuration.number)
    unverified.count[sender] = unverified.count.get(sender, 0) + 1
    replica.effects.append(Verify(unverified.tokens, tuple(to_verify)))


def on_verified(replica: Replica, event: events.Verified) -> None:
    """Handle a message after verification. If the configuration has changed meanwhile, verify it again."""
    sender, message, number = replica.unverified.messages.pop(event.token)
    replica.unverified.count[sender] -= 1
    if isinstance(replica.role, Stopped):
        return
    if not event.ok:
        replica.discard(sender, "forged")
    elif number != replica.configuration.number:
        on_receive(replica, events.Receive(sender, message))
    else:
        ON_MESSAGE[type(message)](replica, sender, message)


def on_saved(replica: Replica, event: events.Saved) -> None:
    """Count this replica's own votes and checkpoints that are durable now."""
    replica.now_saved = max(replica.now_saved, event.token)
    replica.save_times.saved(event.token, replica.now)
    if event.token >= replica.state_save:
        replica.state_save = 0
    if event.token >= replica.view_save:
        replica.view_save = 0
    if not isinstance(replica.role, Stopped):
        agreement.on_saved(replica)
        checkpoint.on_saved(replica)


def on_save_failed(replica: Replica, event: events.SaveFailed) -> None:
    """Stop, because memory and disk differ now."""
    if isinstance(replica.role, Stopped):
        return
    replica.become(Stopped())
    replica.records = []
    requests.stop(replica, Why.FINISHED)
    if replica.own_change is not None:
        reconfiguration.report_lost(replica, replica.own_change)


def on_propose(replica: Replica, event: events.Propose) -> None:
    """Add requests of this node's callers, or reject them if this replica can't send them."""
    if isinstance(replica.role, Stopped):
        replica.effects.append(Rejected(tuple([token for token, _ in event.requests]), Why.FINISHED))
    elif not replica.is_member:
        replica.effects.append(Rejected(tuple([token for token, _ in event.requests]), Why.NOT_A_MEMBER))
    else:
        requests.on_propose(replica, event.requests)


def on_read(replica: Replica, event: events.Read) -> None:
    """Add reads of this node's callers, or reject them if this replica can't answer them."""
    if isinstance(replica.role, Stopped):
        replica.effects.append(Rejected(event.tokens, Why.FINISHED))
    elif not replica.is_member:
        replica.effects.append(Rejected(event.tokens, Why.NOT_A_MEMBER))
    else:
        requests.on_read(replica, event.tokens)


def on_transfer(replica: Replica, event: events.TransferLeadership) -> None:
    """Reject a leadership transfer: the number of a view determines its primary."""
    replica.effects.append(Rejected((event.token,), Why.UNSUPPORTED, replica.leader))


def can_wait(replica: Replica, event: Event) -> bool:
    """True for a vote that comes after its certificate is complete. (`Consensus.can_wait`)"""
    if not isinstance(event, events.Receive):
        return False
    vote = event.message
    return isinstance(vote, (messages.Prepare, messages.Commit)) and agreement.is_certain(replica, vote)


def ignore(replica: Replica, event: Event) -> None:
    """Do nothing. `Wake` needs no handler, because each turn checks the timeouts. PBFT doesn't use the other events."""


LATE: dict[type[Message], Callable[[Replica, Any], bool]] = {
    messages.Prepare: agreement.is_certain,
    messages.Commit: agreement.is_certain,
    messages.Checkpoint: lambda replica, vote: vote.index <= replica.low,
    messages.Decided: lambda replica, told: not told.entries or told.entries[-1][0].index <= replica.executed,
    messages.NewView: lambda replica, new: new.view < replica.view or (new.view == replica.view and replica.takes_part),
}
"""Functions that return True if a message comes too late to change anything. Such a message is not verified."""

FROM_OUTSIDERS: Final = (messages.Report, messages.SnapshotOffer, messages.Decided)
"""Messages that are accepted from unknown nodes. These may be members of a new configuration, with certificates."""

ON_EVENT: dict[type[Event], Callable[[Replica, Any], None]] = {
    events.Receive: on_receive,
    events.Verified: on_verified,
    events.Wake: ignore,
    events.Saved: on_saved,
    events.SaveFailed: on_save_failed,
    events.Propose: on_propose,
    events.Withdraw: requests.on_withdraw,
    events.Read: on_read,
    events.ChangeMembers: reconfiguration.on_change_members,
    events.TransferLeadership: on_transfer,
    events.ForgetLeader: ignore,
    events.PeerSilent: ignore,
    events.LogLost: ignore,
    events.StoodStill: view_change.on_stood_still,
    events.Applied: checkpoint.on_applied,
    events.SnapshotTaken: checkpoint.on_taken,
    events.SnapshotReleased: checkpoint.on_released,
    events.SnapshotFetched: checkpoint.on_fetched,
    events.SnapshotInstalled: checkpoint.on_installed,
    events.LinkUp: retransmission.on_link_up,
    events.LinkDown: ignore,
    events.RetainedLoaded: retransmission.on_retained_loaded,
    events.Loaded: ignore,
}

ON_MESSAGE: dict[type[Message], Callable[[Replica, NodeId, Any], None]] = {
    messages.Forward: requests.on_forward,
    messages.PrePrepare: agreement.on_pre_prepare,
    messages.Prepare: agreement.on_prepare,
    messages.Commit: agreement.on_commit,
    messages.Checkpoint: checkpoint.on_checkpoint,
    messages.SnapshotOffer: checkpoint.on_offer,
    messages.ViewChange: view_change.on_view_change,
    messages.NewView: view_change.on_new_view,
    messages.Report: retransmission.on_report,
    messages.EntriesRequest: retransmission.on_entries_request,
    messages.EntriesResponse: retransmission.on_entries_response,
    messages.Decided: retransmission.on_decided,
    messages.ChangeRequest: reconfiguration.on_change_request,
}
