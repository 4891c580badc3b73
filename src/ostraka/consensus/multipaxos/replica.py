"""A Multi-Paxos replica: its state, the method `step`, and the handler of each event and message.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.5, §3; van Renesse and Altinbuken, "Paxos Made Moderately Complex"
          (2015), §2; Chandra et al., "Paxos Made Live" (2007), §5.
Words:    a life is one run of a replica, from `restore` to the next crash. The random number `Replica.life` identifies
          it. An epoch is a ballot's round.
Departs:  one process has all roles. Saves are asynchronous: a Send names the save that it waits for, so a promise or an
          acceptance is on disk before it is sent. A value is delivered only once this replica, too, has saved it.
Evidence: tests/consensus/test_engine_contract.py, all of invariants.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from ostraka.consensus import disk_stall, forwarding, membership_change, pending_requests
from ostraka.consensus.clock_drift import outlasting
from ostraka.consensus.leadership_transfer import Transfer, abandon, on_priority_claim, on_transfer, yield_to_priority
from ostraka.consensus.log_recovery import LogRecovery, end_recovery, on_announce_log_recovery
from ostraka.consensus.multipaxos import (
    election,
    leadership_transfer,
    log_compaction,
    log_recovery,
    membership,
    messages,
    reads,
    reconfiguration,
    replication,
)
from ostraka.consensus.multipaxos.leader_lease import Leases
from ostraka.consensus.multipaxos.log import Log
from ostraka.consensus.multipaxos.messages import Ballot, HardState, PaxosMessage, PValue, Schedule, Slot, Voted
from ostraka.consensus.multipaxos.roles import Follower, Leader, Role, Stopped
from ostraka.consensus.quorum import Quorum
from ostraka.model import events
from ostraka.model.effects import Discarded, Effect, Lost, Record, RoleChanged, Save, Send, Why
from ostraka.model.engine import Settings, Status
from ostraka.model.events import Event, Message
from ostraka.model.ids import Dice, Instant, NodeId, SaveToken, roll
from ostraka.model.requests import Batch, Members, SnapshotMeta

if TYPE_CHECKING:
    from ostraka.consensus.shared_types import Forward, ForwardChange


@dataclass(slots=True)
class PendingSave:
    """A save in progress."""

    token: SaveToken
    deadline: Instant  # At this time, a leader steps down if this is its oldest pending save. See `disk_stall`.


@dataclass(slots=True)
class States:
    """Snapshots that are taken, fetched or installed, and the next compaction of the log."""

    snapshot: SnapshotMeta | None = None  # The last snapshot that was taken here.
    taking: bool = False
    forget: Slot = 0  # Slots up to this one are removed from the log as soon as the hard state is durable; 0: none.
    offer_to: set[NodeId] = field(default_factory=set)  # Members that wait for the snapshot that is being taken.
    fetching: tuple[SnapshotMeta, Schedule] | None = None
    installing: SnapshotMeta | None = None
    install_after: SaveToken = 0  # The save that must be durable before the installation begins.


class Replica:
    """A deterministic state machine without I/O: see `ostraka.model.engine.Engine`.

    applied ≤ delivered ≤ chosen. The log has a pvalue for every slot after its base and up to `chosen`.
    """

    def __init__(
        self,
        node: NodeId,
        settings: Settings,
        dice: Dice,
        applied: SnapshotMeta,
        hard: HardState,
        log: Log,
        now: Instant,
    ) -> None:
        self.id = node
        self.settings = settings
        self.dice = dice
        self.now = now
        self.life = dice.getrandbits(62)
        self.leases = Leases(hard.lease, until=now + outlasting(hard.lease, settings.clock_drift))
        self.effects: list[Effect] = []

        # Persistent state, saved as records.
        self.promised = hard.promised
        self.schedule: list[tuple[Slot, Members]] = list(hard.schedule)  # Configurations, with their first slots.
        self.recorded: Slot = max(applied.index, hard.chosen)  # The end of the chosen prefix in the last record.
        self.log = log

        # Volatile state.
        self.role: Role = Follower()
        self.leading: Leader | None = None  # The same object as `role` if this replica leads, otherwise None.
        self.campaign_at: Instant | None = None
        # The members connected since the restart, including this one. None: the election timer was reset since then.
        self.connected: set[NodeId] | None = None
        self.highest_round = self.promised.round  # The highest round of all known ballots.
        self.chosen: Slot = self.recorded  # The end of the chosen prefix.
        self.delivered: Slot = applied.index  # The slot of the last value that was passed to the state machine.
        self.decided_epoch = applied.epoch  # The epoch of the value in slot `delivered`.
        self.decided_stamp = applied.stamp  # The time stamp of the value in slot `delivered`.
        self.applied: Slot = applied.index
        self.flushed: Slot = applied.index
        self.learn_again_at: Instant = 0
        self.forwards = forwarding.ReceivedForwards()
        self.transfer: Transfer | None = None  # A leadership transfer in progress, or one with an unknown outcome.
        self.recovery: LogRecovery | None = None  # The state of log recovery; None: the log is not damaged.

        self.decides = False  # True if this replica is a voter of the present or a scheduled configuration.
        self.members = applied.members  # All members of the present and the scheduled configurations.
        self.peers: frozenset[NodeId] = frozenset()
        self.quorums: dict[Members, tuple[Quorum, Quorum]] = {}

        # State of saves.
        self.records: list[Record] = []  # Records for the next `Save` effect.
        self.last_save: SaveToken = 0
        self.now_saved: SaveToken = 0  # All saves up to this token are durable.
        self.promise_save: SaveToken = 0  # The save in progress that contains the promise; 0: none.
        self.saves: deque[PendingSave] = deque()
        # Slots whose value or configuration is not durable yet, each with the save that makes it durable.
        self.unsaved: dict[Slot, SaveToken] = {}

        self.pending = pending_requests.PendingRequests(node, self.life, settings, self.effects)

        self.states = States()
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
            self.pending.submit(now, self.forward if self.leading is None else self.leading.batches.add)
            self.pending.request_reads(now, lambda number: reads.ask(self, number))
            if isinstance(self.role, Leader):
                self.lead(self.role)
            replication.deliver_chosen(self)
            log_compaction.proceed(self)
            if self.recovery is not None:
                log_recovery.proceed(self, self.recovery)
        effects = self.effects[:]
        self.effects.clear()
        if self.records:
            self.last_save += 1
            effects.insert(0, Save(self.last_save, tuple(self.records)))
            self.saves.append(PendingSave(self.last_save, disk_stall.stall_deadline(self)))
            self.records = []
        return effects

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
        due = self.pending.deadlines()
        if self.transfer is not None:
            due.append(self.transfer.deadline)
        if isinstance(role, Leader):
            due += election.deadlines(self, role)
        elif self.campaign_at is not None:
            due.append(self.campaign_at)
        if self.recovery is not None and not self.recovery.final_save:
            due.append(self.recovery.announce_at)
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

    @property
    def recovering_log(self) -> bool:
        """Return whether the log would need recovery if this replica restarted after the saves issued so far."""
        return self.recovery is not None and not self.recovery.final_save

    def hard_state(self) -> tuple[Record, ...]:
        """Return the record of promise, configurations and lease, and of the chosen prefix as far as it is durable."""
        return (self.hard_state_up_to(self.delivered),)

    def log_records(self) -> tuple[Record, ...] | None:
        """Return the records of all accepted values in the log, which are all in memory."""
        return tuple(map(Voted, self.log.after(self.log.base)))

    def hard_state_up_to(self, chosen: Slot) -> HardState:
        return HardState(self.promised, tuple(self.schedule), chosen, self.leases.longest, self.recovering_log)

    @property
    def leader(self) -> NodeId:
        """The leader of the promised ballot; 0: unknown."""
        return self.pending.leader

    # Operations that the handlers share.

    def save(self, record: Record) -> None:
        """Save this record. Every message that `send` sends from now on waits until the record is durable."""
        self.records.append(record)

    def save_hard_state(self) -> None:
        """Save the promise. No message reveals it before it is durable. (PMS §2.5)"""
        self.save(self.hard_state_up_to(self.chosen))
        self.recorded = self.chosen
        self.promise_save = self.pending_save()

    def promise(self, ballot: Ballot) -> None:
        """Promise to accept nothing below this ballot."""
        assert ballot > self.promised
        self.promised = ballot
        self.highest_round = max(self.highest_round, ballot.round)
        self.save_hard_state()

    def accept(self, pvalue: PValue) -> None:
        """Accept a value in its slot, in memory and on disk."""
        self.log.put(pvalue)
        self.save(Voted(pvalue))
        self.unsaved[pvalue.value.index] = self.pending_save()

    def pending_save(self) -> SaveToken:
        """Return the token of the last save, including the save that `step` will issue for new records."""
        return self.last_save + 1 if self.records else self.last_save

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message that promises something: it waits until all records saved so far are durable."""
        self.effects.append(Send((to,), message, self.pending_save()))

    def send_now(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a message that promises nothing about values: it waits only until the promised ballot is durable."""
        self.effects.append(Send(to, message, self.promise_save))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))

    def reset_election_timer(self) -> None:
        """Restart the election timer with a new random timeout. (PMMC §3)

        A proposer need not be an acceptor. So a replica that is not a voter canvasses too, after a longer timeout: it
        may be the only replica that knows the configuration in force, and the members of that configuration must learn
        of it.
        """
        self.connected = None
        timeout = self.settings.election_timeout
        if not self.decides:
            timeout *= membership.NONVOTER_TIMEOUT_FACTOR
        knows = self.recovery is None and any(members.voters for _, members in self.schedule)
        self.campaign_at = self.now + timeout + roll(self.dice, timeout) if knows else None

    def become(self, role: Role, leader: NodeId) -> None:
        """Change the role. Requests forwarded to the old leader are reported as lost."""
        if isinstance(self.role, Leader):
            self.forwards.end()
            if self.role.change is not None and self.role.change.token:
                self.effects.append(Lost((self.role.change.token,)))
        self.pending.follow(leader, self.now)
        self.role, self.leading = role, None
        if isinstance(role, Leader):
            self.leading = role
            self.forwards.begin(role.ballot)
        self.effects.append(RoleChanged(role.name, self.promised.round, leader))
        if leader and self.transfer is not None:
            self.transfer.conclude(self.pending, leader)
            self.transfer = None

    # These methods are called by the modules that Raft and Multi-Paxos share.

    def forward(self, batch: Batch) -> bool:
        """Forward a batch to the leader, by one message that is never repeated."""
        self.send_now((self.leader,), messages.Forward(self.promised, batch.life, batch.number, batch.requests))
        return True

    def forward_change(self, number: int, event: events.ChangeMembers) -> None:
        """Forward a membership change to the leader, by one message that is never repeated."""
        change = messages.ForwardChange(self.promised, self.life, number, event.members, event.base)
        self.send_now((self.leader,), change)

    def start_change(self, change: membership_change.MembershipChange, base: Members | None) -> Why | None:
        """Start a membership change as leader, or return the reason for refusing it."""
        assert isinstance(self.role, Leader)
        return reconfiguration.start_change(self, self.role, change, base)

    def answer(self, sender: NodeId, request: Forward | ForwardChange, why: Why | None) -> None:
        """Refuse a forwarded request. If `why` is None, report that the requested membership change is done."""
        if why is not None:
            answer: Message = messages.ForwardRefused(request.epoch, request.life, request.number, why)
        else:
            answer = messages.MembersChanged(self.promised, request.life, request.number)
        self.send_now((sender,), answer)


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
    while replica.saves and replica.saves[0].token <= event.token:
        replica.saves.popleft()
    disk_stall.on_synced(replica)
    if event.token >= replica.promise_save:
        replica.promise_save = 0
    durable = [slot for slot, token in replica.unsaved.items() if token <= event.token]
    for slot in durable:
        del replica.unsaved[slot]
    if replica.recovery is not None:
        end_recovery(replica, replica.recovery, event.token, replica.delivered)
    election.on_saved(replica, event.token)
    replication.on_saved(replica, durable)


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
    events.Loaded: ignore,
    events.Verified: ignore,
}

ON_MESSAGE: dict[type[Message], Callable[[Replica, NodeId, Any], None]] = {
    messages.Canvass: election.on_canvass,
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
    messages.AskRead: reads.on_ask_read,
    messages.ReadAnswer: reads.on_read_answer,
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
