"""A Raft replica: its state, the method `step`, and the handler of each event and message.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", Figure 2.
Departs:  an entry is applied only once this replica, too, has saved it. Saves are asynchronous: a Send names the save
          that it waits for, so everything that a message promises is on disk before it is sent.
Evidence: tests/consensus/raft/test_restore.py, tests/consensus/test_engine_contract.py, all of invariants.py.

A life is one run of a replica, from `restore` to the next crash. `Replica.life` is a random number that identifies it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from ostraka.consensus import disk_stall, forwarding, membership_change, pending_requests
from ostraka.consensus.leadership_transfer import Transfer, abandon, on_priority_claim, on_transfer, yield_to_priority
from ostraka.consensus.log_recovery import LogRecovery, end_recovery, on_announce_log_recovery
from ostraka.consensus.quorum import Quorum, quorum_of
from ostraka.consensus.raft import (
    election,
    leader_lease,
    leadership_transfer,
    log_cache,
    log_compaction,
    log_recovery,
    membership,
    messages,
    new_entries,
    reads,
    replication,
)
from ostraka.consensus.raft.leader_lease import Leases
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import HardState, Logged, Term
from ostraka.consensus.raft.roles import NAMES, Follower, Leader, Role, Stopped
from ostraka.model import events
from ostraka.model.effects import Discarded, Effect, Lost, Record, RoleChanged, Save, Send, Why
from ostraka.model.engine import Settings, Status
from ostraka.model.events import Event, Message
from ostraka.model.ids import Dice, Index, Instant, NodeId, SaveToken, roll
from ostraka.model.requests import Batch, Entry, Members, SnapshotMeta

if TYPE_CHECKING:
    from ostraka.consensus.shared_types import Forward, ForwardChange


@dataclass(slots=True)
class PendingSave:
    """A save in progress. Once it is durable, the log is durable up to `index`."""

    token: SaveToken
    index: Index
    deadline: Instant  # At this time, a leader steps down if this is its oldest pending save. See `disk_stall`.


class Replica:
    """A deterministic state machine without I/O: see `ostraka.model.engine.Engine`.

    applied ≤ delivered ≤ min(commit, saved) ≤ log.last.index. An installed snapshot advances all of them at once.
    """

    def __init__(
        self, own_id: NodeId, settings: Settings, dice: Dice, applied: SnapshotMeta, log: Log, now: Instant
    ) -> None:
        self.id = own_id
        self.settings = settings
        self.dice = dice
        self.now = now
        self.life = dice.getrandbits(62)
        self.effects: list[Effect] = []

        # Persistent state, saved as records.
        self.term: Term = 0
        self.voted_for: NodeId | None = None
        self.log = log

        # Volatile state.
        self.role: Role = Follower()
        self.leading: Leader | None = None  # The same object as `role` if this replica leads, otherwise None.
        self.campaign_at: Instant | None = None
        # The members connected since the restart, including this one. None: the election timer was reset since then.
        self.connected: set[NodeId] | None = None
        self.commit: Index = applied.index
        self.delivered: Index = applied.index  # The last entry that was passed to the state machine.
        self.applied = self.flushed = applied.index
        self.forwards = forwarding.ReceivedForwards()
        self.recovery: LogRecovery | None = None  # The state of log recovery; None: the log is not damaged.
        self.transfer: Transfer | None = None  # A leadership transfer in progress, or one with an unknown outcome.
        self.leases = Leases(log_grew_at=now)
        self.configurations: list[tuple[Index, Members]] = [(applied.index, applied.members)]
        self.members = applied.members
        self.peers: frozenset[NodeId] = frozenset()
        self.is_member = False  # True if this replica is in the latest configuration.
        self.quorum: Quorum = quorum_of(applied.members)

        # State of saves.
        self.records: list[Record] = []  # Records for the next `Save` effect.
        self.last_save: SaveToken = 0
        self.term_save: SaveToken = 0  # The save in progress that contains term and vote; 0: none.
        self.saves: deque[PendingSave] = deque()
        self.saved: Index = log.last.index  # The log is durable up to this index.
        # Tokens of two `Load` effects: the last one, and the unanswered one for the state machine (0: there is none).
        self.last_load = self.delivery_load = 0

        # Requests of this replica's own clients.
        self.pending = pending_requests.PendingRequests(own_id, self.life, settings, self.effects)

        # State of snapshots.
        self.snapshot: SnapshotMeta | None = None  # The last snapshot that was taken here.
        self.taking = False
        self.fetching: SnapshotMeta | None = None
        self.installing: SnapshotMeta | None = None

        membership.take_effect(self)

    # Entry points for the driver.

    def step(self, happened: Sequence[Event], now: Instant) -> list[Effect]:
        """Handle these events, then do all work that is due, in a fixed order. Return the effects."""
        assert now >= self.now, f"time went back from {self.now} to {now}"
        self.now = now
        for event in happened:
            ON_EVENT[type(event)](self, event)
        if not isinstance(self.role, Stopped):
            election.check_timeouts(self)
            self.pending.expire(now)
            if not self.is_member:
                membership.reject_as_nonmember(self)
            self.pending.submit(now, self.forward if self.leading is None else self.leading.batches.add)
            self.pending.request_reads(now, lambda number: reads.ask(self, number))
            if isinstance(self.role, Leader):
                self.lead(self.role)
            if len(self.configurations) > 1:
                membership.forget_replaced(self)
            replication.deliver_committed(self)
            log_cache.evict(self)
            if self.recovery is not None:
                log_recovery.proceed(self, self.recovery)
        effects = self.effects[:]
        self.effects.clear()
        if self.records:
            self.last_save += 1
            effects.insert(0, Save(self.last_save, tuple(self.records)))
            self.saves.append(PendingSave(self.last_save, self.log.last.index, disk_stall.stall_deadline(self)))
            self.records = []
        return effects

    def lead(self, role: Leader) -> None:
        """Do the work of `step` that only a leader has."""
        leader_lease.announce(self, role)
        replication.advance_commit_index(self, role)
        membership.proceed(self, role)
        if role.priorities:
            yield_to_priority(self, role, leadership_transfer.caught_up(self, role))
        if role.batches.batches and self.now >= new_entries.next_entry_due(self, role):
            new_entries.append_batches(self, role)
        if self.transfer is not None:
            leadership_transfer.proceed(self, role, self.transfer)
        reads.confirm(self, role)
        replication.replicate(self, role)

    @property
    def deadline(self) -> Instant | None:
        """The time at which `step` must be called even if no event has happened; None: there is no such time."""
        role = self.role
        if isinstance(role, Stopped):
            return None
        due = self.pending.deadlines()
        if self.transfer is not None:
            due.append(self.transfer.deadline)
        if self.recovery is not None and not self.recovery.final_save:
            due.append(self.recovery.announce_at)
        if isinstance(role, Leader):
            due += election.deadlines(self, role)
        elif self.campaign_at is not None:
            due.append(self.campaign_at)
        return min(due) if due else None

    def status(self) -> Status:
        return Status(
            id=self.id,
            role=NAMES[type(self.role)],
            epoch=self.term,
            leader=self.leader,
            first=self.log.first,
            last=self.log.last.index,
            commit=self.commit,
            applied=self.applied,
            members=self.members,
            everyone=membership.known_members(self),
            configured=self.configurations[0][0],
            recovering_log=self.recovering_log,
        )

    @property
    def recovering_log(self) -> bool:
        """Return whether the log would need recovery if this replica restarted after the saves issued so far."""
        return self.recovery is not None and not self.recovery.final_save

    def hard_state(self) -> tuple[Record, ...]:
        """Return the record of term, vote and lease. The start of the log needs no record: see `restore`."""
        return (HardState(self.term, self.voted_for, self.leases.longest, self.recovering_log),)

    def log_records(self) -> tuple[Record, ...] | None:
        """Return the records of all entries in the log; None if some are not in memory."""
        if self.log.evicted != self.log.base:
            return None
        return tuple(map(Logged, self.log.entries(self.log.first, self.log.last.index)))

    @property
    def leader(self) -> NodeId:
        """The leader of this term; 0: unknown."""
        return self.pending.leader

    # Operations that the handlers share.

    def save(self, record: Record) -> None:
        """Save this record. Every message that `send` sends from now on waits until the record is durable."""
        self.records.append(record)

    def save_hard_state(self) -> None:
        """Save term and vote. No message reveals them before they are durable. (Figure 2)"""
        self.save(HardState(self.term, self.voted_for, self.leases.longest, self.recovering_log))
        self.term_save = self.pending_save()

    def pending_save(self) -> SaveToken:
        """Return the token of the last save, including the save that `step` will issue for new records."""
        return self.last_save + 1 if self.records else self.last_save

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message that promises something: it waits until all records saved so far are durable."""
        self.effects.append(Send((to,), message, self.pending_save()))

    def send_now(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a message that promises nothing about the log: it waits only until the term is durable."""
        self.effects.append(Send(to, message, self.term_save))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))

    def reset_election_timer(self) -> None:
        """Restart the election timer with a new random timeout. (§5.2)"""
        self.connected = None
        timeout = self.settings.election_timeout
        self.campaign_at = self.now + timeout + roll(self.dice, timeout) if membership.may_campaign(self) else None

    def become(self, role: Role, leader: NodeId, term: Term | None = None) -> None:
        """Change the role, and the term if one is given. Requests forwarded to the old leader are reported as lost."""
        if isinstance(self.role, Leader):
            self.forwards.end()
            if self.role.change is not None and self.role.change.token:
                self.effects.append(Lost((self.role.change.token,)))
        if leader != self.leader or term is not None:
            self.pending.follow(leader, self.now)
        if term is not None:
            assert term > self.term
            self.term = term
            self.voted_for = None
        self.role, self.leading = role, None
        if isinstance(role, Leader):
            self.leading = role
            self.forwards.begin(self.term)
        self.effects.append(RoleChanged(NAMES[type(role)], self.term, leader))
        if leader and self.transfer is not None:
            self.transfer.conclude(self.pending, leader)
            self.transfer = None

    def adopt_term(self, term: Term) -> None:
        """Become a follower in a higher term, whose leader is unknown. (§5.1)"""
        was_leader = isinstance(self.role, Leader)
        if self.recovery is not None:
            self.recovery.goal, self.recovery.matched = None, 0  # Both values refer to the log of an earlier leader.
        self.become(Follower(), 0, term)
        self.save_hard_state()
        if was_leader:
            self.reset_election_timer()

    def follow_leader(self, leader: NodeId) -> Follower:
        """Follow the leader of this term, and restart the election timer. (§5.2)"""
        role = self.role
        if type(role) is not Follower or role.leader != leader:
            role = Follower(leader)
            self.become(role, leader)
        role.last_contact = self.now
        if self.recovery is not None:
            self.recovery.on_leader_contact(self.now, self.settings.election_timeout)
        self.reset_election_timer()
        return role

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries to the log, in memory and on disk. A configuration takes effect at once. (§6)"""
        self.log.extend(entries)
        self.leases.log_grew_at = self.now
        if isinstance(self.role, Leader):
            self.role.proposed.append((self.log.last.index, self.now))
        for entry in entries:
            self.records.append(Logged(entry))
            if entry.members is not None:
                self.configurations.append((entry.index, entry.members))
                membership.take_effect(self)

    def truncate(self, first: Index) -> None:
        """Remove the entry at `first` and all after it, because they conflict with the leader's log. (§5.3)

        No record is needed: the record of the next entry at this index implies the removal. Saves in progress count
        only for the entries that stay, even if an equal entry is appended again.
        """
        assert first > self.commit, f"entry {first} conflicts, but {self.commit} is committed"
        self.log.truncate(first)
        self.saved = min(self.saved, first - 1)
        for save in self.saves:
            save.index = min(save.index, first - 1)
        membership.roll_back(self, first)

    # These methods are called by the modules that Raft and Multi-Paxos share.

    def forward(self, batch: Batch) -> bool:
        """Forward a batch to the leader, by one message that is never repeated."""
        self.send_now((self.leader,), messages.Forward(self.term, batch.life, batch.number, batch.requests))
        return True

    def forward_change(self, number: int, event: events.ChangeMembers) -> None:
        """Forward a membership change to the leader, by one message that is never repeated."""
        change = messages.ForwardChange(self.term, self.life, number, event.members, event.base)
        self.send_now((self.leader,), change)

    def start_change(self, change: membership_change.MembershipChange, base: Members | None) -> Why | None:
        """Start a membership change as leader, or return the reason for refusing it."""
        assert isinstance(self.role, Leader)
        return membership.start_change(self, self.role, change, base)

    def answer(self, sender: NodeId, request: Forward | ForwardChange, why: Why | None) -> None:
        """Refuse a forwarded request. If `why` is None, report that the requested membership change is done."""
        if why is not None:
            answer: Message = messages.ForwardRefused(self.term, request.life, request.number, why)
        else:
            answer = messages.MembersChanged(self.term, request.life, request.number)
        self.send_now((sender,), answer)


# Handlers of events.


def on_receive(replica: Replica, event: events.Receive) -> None:
    """Handle a message; if its term is higher, adopt the term first. (Figure 2, Rules for All Servers)"""
    sender, message = event.sender, event.message
    if isinstance(replica.role, Stopped):
        return
    handler = ON_MESSAGE.get(type(message))
    if handler is None:
        replica.discard(sender, f"no such message: {type(message).__name__}")
    elif sender not in replica.peers and sender != replica.leader and type(message) not in FROM_ANYONE:
        replica.discard(sender, "not a member")
    else:
        term: Term = message.term  # type: ignore[attr-defined]  # Every message of Raft has a term.
        if term <= replica.term or on_higher_term(replica, sender, message, term):
            handler(replica, sender, message)


def on_higher_term(replica: Replica, sender: NodeId, message: Message, term: Term) -> bool:
    """Adopt a higher term, unless the message only asks about it. Return whether to handle the message. (§5.1)"""
    match message:
        case messages.AskPreVote() | messages.PreVote(granted=True) | messages.AnnounceLogRecovery():
            return True  # No election has begun in that term, or the message needs no common term.
        case messages.RequestVote(handed_over=False) if election.has_live_leader(replica):
            # A candidate that the leader can't reach must not depose the leader. (Thesis §4.2.3)
            replica.discard(sender, "a leader lives")
            return False
        case messages.RequestVote(handed_over=True):
            replica.pending.expect_transfer(replica.now)
            replica.adopt_term(term)
            return True
        case messages.ForwardRefused():
            # Handle the refusal before the change of term, which would report the refused batch as lost.
            forwarding.on_forward_refused(replica, sender, message)
            replica.adopt_term(term)
            return False
        case _:
            replica.adopt_term(term)
            return True


def on_saved(replica: Replica, event: events.Saved) -> None:
    """Count this replica's own copies of entries, and its own vote, once they are durable."""
    while replica.saves and replica.saves[0].token <= event.token:
        replica.saved = max(replica.saved, replica.saves.popleft().index)
    disk_stall.on_synced(replica)
    if event.token >= replica.term_save:
        replica.term_save = 0
    assert replica.saved <= replica.log.last.index
    election.on_saved(replica, event.token)
    if replica.recovery is not None:
        end_recovery(replica, replica.recovery, event.token, replica.saved)
    if isinstance(replica.role, Leader):
        replica.role.commit_check_due = True


def on_save_failed(replica: Replica, event: events.SaveFailed) -> None:
    """Stop this replica: its memory and its disk differ now, and only the disk survives a crash."""
    if isinstance(replica.role, Stopped):
        return
    replica.become(Stopped(), 0)
    replica.campaign_at = None
    replica.records = []
    abandon(replica)
    replica.pending.stop()


def ignore(replica: Replica, event: Event) -> None:
    """Do nothing for this event.

    `Wake` needs no handler, since each call of `step` checks the time. The other events answer effects that this engine
    never issues.
    """


ON_EVENT: dict[type[Event], Callable[[Replica, Any], None]] = {
    events.Receive: on_receive,
    events.Wake: ignore,
    events.Saved: on_saved,
    events.SaveFailed: on_save_failed,
    events.Propose: pending_requests.on_propose,
    events.Read: pending_requests.on_read,
    events.ChangeMembers: membership_change.on_change_members,
    events.TransferLeadership: on_transfer,
    events.ForgetLeader: election.on_forget_leader,
    events.LogLost: log_recovery.on_log_lost,
    events.StoodStill: election.on_stood_still,
    events.Applied: log_compaction.on_applied,
    events.SnapshotTaken: log_compaction.on_taken,
    events.SnapshotFetched: log_compaction.on_fetched,
    events.SnapshotInstalled: log_compaction.on_installed,
    events.LinkUp: replication.on_link,
    events.LinkDown: replication.on_link,
    events.Loaded: replication.on_loaded,
    events.Verified: ignore,
}

ON_MESSAGE: dict[type[Message], Callable[[Replica, NodeId, Any], None]] = {
    messages.AskPreVote: election.on_ask_pre_vote,
    messages.PreVote: election.on_pre_vote,
    messages.RequestVote: election.on_request_vote,
    messages.Vote: election.on_vote,
    messages.Append: replication.on_append,
    messages.Appended: replication.on_appended,
    messages.SnapshotOffer: log_compaction.on_offer,
    messages.Forward: forwarding.on_forward,
    messages.ForwardRefused: forwarding.on_forward_refused,
    messages.AskRead: reads.on_ask_read,
    messages.ReadAnswer: reads.on_read_answer,
    messages.TimeoutNow: leadership_transfer.on_timeout_now,
    messages.PriorityClaim: on_priority_claim,
    messages.ForwardChange: membership_change.on_forward_change,
    messages.MembersChanged: membership_change.on_members_changed,
    messages.End: log_recovery.on_end,
    messages.AnnounceLogRecovery: on_announce_log_recovery,
}

FROM_ANYONE: Final = frozenset({messages.AskPreVote, messages.RequestVote, messages.Append, messages.SnapshotOffer})
"""Messages that are accepted from non-members: this replica's configuration may be older than the sender's. (§6)"""
