"""A replica of PBFT: its state, its method `step`, and the handlers of events and messages.

Follows:  Castro and Liskov, OSDI '99, §4 (the algorithm), §4.2 (the state of a replica).
Words:    a turn is one call of `step`. A life is the time from one start of the replica to the next.
Departs:  saves and signature checks are asynchronous. A message waits until its signatures are verified, so no handler
          ever sees a forged message.
Evidence: tests/consensus/test_engine_contract.py, all of invariants.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ostraka.consensus.pbft import (
    agreement,
    checkpoint,
    execution,
    messages,
    proposals,
    reconfiguration,
    requests,
    retransmission,
    view_change,
)
from ostraka.consensus.pbft.certificates import Unfounded, claims
from ostraka.consensus.pbft.log import Log
from ostraka.consensus.pbft.membership import Configuration
from ostraka.consensus.pbft.messages import Certified, Commit, HardState, NewView, Stable, View, ViewChange, Vote
from ostraka.consensus.pbft.reconfiguration import OwnChange
from ostraka.consensus.pbft.roles import Backup, Changing, Clock, Primary, Role, Stopped
from ostraka.model import events
from ostraka.model.effects import Discarded, Effect, Record, Rejected, RoleChanged, Save, Send, Verify, Why
from ostraka.model.engine import Settings, Sign, Status
from ostraka.model.events import Event, Message
from ostraka.model.ids import Index, Instant, NodeId, SaveToken, Token
from ostraka.model.requests import Members, SnapshotMeta

MAX_UNVERIFIED_MESSAGES: Final = 1000
"""Maximum number of messages of one member that wait for verification. Others are discarded, and sent again later."""


@dataclass(slots=True)
class Unverified:
    """Messages whose signatures are being checked."""

    # Key: the token of the verification. Value: sender, message, and number of the configuration at that time.
    messages: dict[Token, tuple[NodeId, Message, int]] = field(default_factory=dict)
    count: dict[NodeId, int] = field(default_factory=dict)  # Number of waiting messages of each member.
    tokens: Token = 0  # The last used token.


class Replica:
    """A deterministic state machine without I/O: see `ostraka.model.engine.Engine`.

    Entries up to `executed` have been passed to the state machine. The primary can propose entries for the indexes
    after `low`, up to `high`.
    """

    def __init__(
        self,
        own_id: NodeId,
        settings: Settings,
        sign: Sign,
        applied: SnapshotMeta,
        state: HardState,
        log: Log,
        now: Instant,
    ) -> None:
        self.id = own_id
        self.settings = settings
        self.sign = sign
        self.now = now
        self.effects: list[Effect] = []

        # Persistent state, saved as records.
        self.view: View = state.view
        self.change: ViewChange | None = state.change  # This replica's request for `view`; None once it begins.
        self.life = state.life
        self.history: tuple[Certified, ...] = state.states  # The state with which each configuration began.
        self.stable: Stable = state.stable
        self.log = log

        # Volatile state.
        latest = state.states[-1].meta
        self.configuration = Configuration(len(state.states) - 1, latest.index, latest.members)
        self.role: Role = Backup() if state.active else Changing()
        self.view_timeout = settings.election_timeout  # The primary must order a request within this time. (§4.5.2)
        self.last_contact: Instant = now  # Time of the primary's last message.
        self.suspects = False  # True if the primary is suspected.
        self.opening: NewView | None = None  # The new-view of the present view.
        self.changes: dict[NodeId, ViewChange] = {}  # The latest view-change of each voter.
        self.clock = Clock(2 * settings.election_timeout, settings.clock_drift)
        self.own_commits: deque[tuple[SaveToken, Commit]] = deque()  # This replica's commits that are not durable yet.
        self.unverified = Unverified()

        # Execution.
        self.executed = self.applied = self.flushed = applied.index
        self.last_epoch, self.last_stamp = applied.epoch, applied.stamp
        self.executed_batches = requests.ExecutedBatches(applied.ledger)
        self.awaited_checkpoint: Index = 0  # Execution waits for this checkpoint; 0: it doesn't wait.
        self.states = checkpoint.States()

        # Requests.
        self.own_requests = requests.OwnRequests()
        self.expected_requests = requests.ExpectedRequests()
        self.change_requests: dict[NodeId, messages.ChangeRequest] = {}
        self.own_change: OwnChange | None = None
        self.reports = retransmission.Reports(now)

        # Saves.
        self.records: list[Record] = []  # Records that are saved at the end of this turn.
        self.last_save: SaveToken = 0
        self.now_saved: SaveToken = 0  # All saves up to this token are durable.
        self.state_save: SaveToken = 0  # The pending save with the view; 0 if there is none.

        self.voters: tuple[NodeId, ...] = ()  # The other voters.
        self.peers: tuple[NodeId, ...] = ()  # All other members, and the members of the previous configuration.
        self.know_peers(latest.members)

    # Turns.

    def step(self, happened: Sequence[Event], now: Instant) -> list[Effect]:
        """Handle the events of this turn, and then do everything that is due."""
        assert now >= self.now, f"time went back from {self.now} to {now}"
        self.now = now
        for event in happened:
            ON_EVENT[type(event)](self, event)
        if not isinstance(self.role, Stopped):
            view_change.check_timeouts(self)
            reconfiguration.expire(self)
            requests.submit(self)
            if isinstance(self.role, Primary):
                proposals.propose_due(self, self.role)
            execution.execute(self)
            retransmission.send_report(self)
            checkpoint.proceed(self)
        effects = self.effects[:]
        self.effects.clear()
        if self.records:
            self.last_save += 1
            effects.insert(0, Save(self.last_save, tuple(self.records)))
            self.records = []
        return effects

    @property
    def deadline(self) -> Instant | None:
        """The time of the next timeout."""
        if isinstance(self.role, Stopped):
            return None
        due = [self.reports.due, *requests.deadlines(self)]
        if isinstance(self.role, Primary) and self.role.batches and self.role.next <= self.high and not self.role.last:
            due.append(self.role.taken_at + self.settings.linger)
        elif isinstance(self.role, Backup) and self.votes and not self.suspects:
            due += view_change.deadlines(self)
        elif isinstance(self.role, Changing) and self.role.until is not None:
            due.append(self.role.until)
        if self.own_change is not None:
            due.append(self.own_change.expires)
        return min(due)

    def status(self) -> Status:
        return Status(
            id=self.id,
            role=self.role.name,
            epoch=self.view,
            leader=retransmission.leading(self),
            first=self.log.base + 1,
            last=max(self.log.last, self.executed),
            commit=self.executed,
            applied=self.applied,
            members=self.configuration.members,
            everyone=tuple(sorted({*self.peers, *self.configuration.members.everyone()})),
            configured=self.configuration.since,
        )

    def hard_state(self) -> tuple[Record, ...]:
        """The record of the view, the first state of each configuration, and the last stable checkpoint."""
        active = not isinstance(self.role, Changing)
        return (HardState(self.view, active, self.change, self.life, self.history, self.stable),)

    def log_records(self) -> tuple[Record, ...] | None:
        """None: a PBFT cluster has only one group, which never keeps old segments for few entries."""

    # Frequently used properties.

    @property
    def low(self) -> Index:
        """The last stable checkpoint. (§4.3: the low water mark)"""
        return self.stable.index

    @property
    def window(self) -> int:
        """The number of indexes between the water marks. (§4.3: k)"""
        return 2 * self.settings.checkpoint_every

    @property
    def high(self) -> Index:
        """The highest index for proposals. (§4.3: the high water mark)"""
        return self.stable.index + self.window

    @property
    def takes_part(self) -> bool:
        """True if the replica is active in its view."""
        return isinstance(self.role, Primary | Backup)

    @property
    def votes(self) -> bool:
        """True if the replica is a voter."""
        return self.id in self.configuration.members.voters

    @property
    def is_member(self) -> bool:
        """True if the replica is a voter or a learner."""
        return self.id in self.configuration.keys

    @property
    def leader(self) -> NodeId:
        """The primary of the present view, even if it has failed; 0 during a view change."""
        return self.configuration.primary(self.view) if self.takes_part else 0

    # Building blocks of the handlers.

    def save(self, record: Record) -> None:
        """Make this record durable. Messages sent afterwards wait for it."""
        self.records.append(record)

    def save_state(self) -> None:
        """Save the view, so that the replica never returns to a lower view after a crash."""
        self.save(self.hard_state()[0])
        self.state_save = self.pending_save()

    def pending_save(self) -> SaveToken:
        """The token of the last save, including the one that this turn will issue."""
        return self.last_save + 1 if self.records else self.last_save

    def send(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a vote or a promise, after all earlier saves are durable."""
        if to:
            self.effects.append(Send(to, message, self.pending_save()))

    def send_now(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a message that promises nothing, after the save of the present view."""
        if to:
            self.effects.append(Send(to, message, self.state_save))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))

    def become(self, role: Role) -> None:
        """Change the role, and report the leader."""
        self.role = role
        self.reports.leading = retransmission.leading(self)
        self.effects.append(RoleChanged(role.name, self.view, self.reports.leading))

    def know_peers(self, before: Members) -> None:
        """Set the peers: the present members, and the previous ones, so that removed members learn of the change."""
        now = self.configuration.members
        self.voters = tuple([node for node in now.voters if node != self.id])
        self.peers = tuple(sorted({*now.everyone(), *before.everyone()} - {self.id}))
        self.reports.expect(self.peers, self.now)


# Handlers.


def on_receive(replica: Replica, event: events.Receive) -> None:
    """Handle a message, unless it comes too late to matter."""
    sender, message = event.sender, event.message
    if isinstance(replica.role, Stopped):
        return
    if type(message) not in ON_MESSAGE:
        replica.discard(sender, f"no such message: {type(message).__name__}")
        return
    if sender not in replica.peers and type(message) not in FROM_STRANGERS:
        replica.discard(sender, "not a member")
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
        found = claims(message, sender, replica.configuration, replica.window)
    except Unfounded as reason:
        replica.discard(sender, str(reason))
        return
    if not found:
        ON_MESSAGE[type(message)](replica, sender, message)
        return
    unverified.tokens += 1
    unverified.messages[unverified.tokens] = (sender, message, replica.configuration.number)
    unverified.count[sender] = unverified.count.get(sender, 0) + 1
    replica.effects.append(Verify(unverified.tokens, tuple(found)))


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
    if event.token >= replica.state_save:
        replica.state_save = 0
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

FROM_STRANGERS: Final = (messages.Report, messages.SnapshotOffer)
"""Messages that are accepted from unknown nodes. These may be members of a new configuration; an offer proves it."""

ON_EVENT: dict[type[Event], Callable[[Replica, Any], None]] = {
    events.Receive: on_receive,
    events.Verified: on_verified,
    events.Wake: ignore,
    events.Saved: on_saved,
    events.SaveFailed: on_save_failed,
    events.Propose: on_propose,
    events.Read: on_read,
    events.ChangeMembers: reconfiguration.on_change_members,
    events.TransferLeadership: on_transfer,
    events.ForgetLeader: ignore,
    events.LogLost: ignore,
    events.StoodStill: view_change.on_stood_still,
    events.Applied: checkpoint.on_applied,
    events.SnapshotTaken: checkpoint.on_taken,
    events.SnapshotReleased: checkpoint.on_released,
    events.SnapshotFetched: checkpoint.on_fetched,
    events.SnapshotInstalled: checkpoint.on_installed,
    events.LinkUp: ignore,
    events.LinkDown: ignore,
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
    messages.AskEntries: retransmission.on_ask_entries,
    messages.Entries: retransmission.on_entries,
    messages.Decided: retransmission.on_decided,
    messages.ChangeRequest: reconfiguration.on_change_request,
}
