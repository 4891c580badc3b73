"""The base class of Raft's and Multi-Paxos' replicas: saves, messages that wait for them, and changes of the leader.

Saves are asynchronous: a Send names the save that it waits for, so everything that a message promises is on disk before
it is sent. The hard state contains the epoch: a term and its vote, or a promised ballot.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import deque
from collections.abc import Iterable

from ostraka.consensus.pending_requests import PendingRequests
from ostraka.consensus.retained_log import RetainedLog
from ostraka.consensus.shared.disk_stall import SLOW_SAVES_PER_TIMEOUT, stall_timeout
from ostraka.consensus.shared.messages import Forward, ForwardChange
from ostraka.consensus.shared.state import (
    Failover,
    Leadership,
    LogRecovery,
    MembershipChange,
    PendingSave,
    ReceivedForwards,
    Transfer,
)
from ostraka.model import events
from ostraka.model.effects import Discarded, Effect, Lost, Record, RoleChanged, Save, Send, Why
from ostraka.model.engine import Settings, Status
from ostraka.model.events import Message
from ostraka.model.ids import Duration, Index, Instant, NodeId, Rng, SaveToken, Token
from ostraka.model.requests import Members, SnapshotMeta


class BaseReplica:
    """The part of a replica that does not depend on the form of its log."""

    def __init__(self, own_id: NodeId, settings: Settings, rng: Rng, applied: SnapshotMeta, now: Instant) -> None:
        self.id = own_id
        self.settings = settings
        self.rng = rng
        self.now = now
        self.incarnation = rng.getrandbits(62)  # Identifies this run of the replica, from `restore` to the next crash.
        self.effects: list[Effect] = []

        self.leading: Leadership | None = None  # The replica's role if it leads, otherwise None.
        self.campaign_at: Instant | None = None
        self.failover: Failover | None = None  # A failover ends when the election timer is reset.
        # The members connected since the restart, including this one. None: the election timer was reset since then.
        self.connected: set[NodeId] | None = None
        self.peers: frozenset[NodeId] = frozenset()
        self.delivered: Index = applied.index  # The last entry that was passed to the state machine.
        self.applied = self.flushed = applied.index
        self.retained = RetainedLog()
        self.pending = PendingRequests(own_id, self.incarnation, settings, self.effects)  # Requests of its own clients.
        self.forwards = ReceivedForwards()
        self.recovery: LogRecovery | None = None  # The state of log recovery; None: the log is not damaged.
        self.transfer: Transfer | None = None  # A leadership transfer in progress, or one with an unknown outcome.

        self.records: list[Record] = []  # Records for the next `Save` effect.
        self.last_save: SaveToken = 0
        self.hard_state_save: SaveToken = 0  # All messages wait for this save, such as of the hard state; 0: none.
        self.saves: deque[PendingSave] = deque()

    @property
    def recovering_log(self) -> bool:
        """Return whether the log would need recovery if this replica restarted after the saves issued so far."""
        return self.recovery is not None and not self.recovery.final_save

    @property
    def leader(self) -> NodeId:
        """The leader of this epoch; 0: unknown."""
        return self.pending.leader

    def save(self, record: Record) -> None:
        """Save this record. Every message that `send` sends from now on waits until the record is durable."""
        self.records.append(record)

    def held_tokens(self) -> Iterable[Token]:
        """See `events.Withdraw`."""
        return self.pending.held_tokens()

    def pending_save(self) -> SaveToken:
        """Return the token of the last save, including the save that `step` will issue for new records."""
        return self.last_save + 1 if self.records else self.last_save

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message that promises something: it waits until all records saved so far are durable."""
        self.effects.append(Send((to,), message, self.pending_save()))

    def send_now(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a message that promises nothing about the log: it waits only until the hard state is durable."""
        self.effects.append(Send(to, message, self.hard_state_save))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))

    def take_effects(self, last: Index = 0) -> list[Effect]:
        """Return the effects of this step, with one save for all new records. `last`: see `PendingSave.index`."""
        effects = self.effects[:]
        self.effects.clear()
        if self.records:
            self.last_save += 1
            effects.insert(0, Save(self.last_save, tuple(self.records)))
            self.saves.append(PendingSave(self.last_save, last, self._stall_deadline(), self.now))
            self.records = []
        return effects

    def finish_saves(self, token: SaveToken) -> Index:
        """Remove the durable saves, and restart the wait for the disk. Return their highest index, or 0."""
        durable = 0
        while self.saves and self.saves[0].token <= token:
            durable = max(durable, self.saves.popleft().index)
        self.restart_wait_for_disk()
        if token >= self.hard_state_save:
            self.hard_state_save = 0
        return durable

    def restart_wait_for_disk(self) -> None:
        if self.saves:
            self.saves[0].deadline = max(self.saves[0].deadline, self._stall_deadline())

    def has_slow_disk(self) -> bool:
        """Return whether responses that wait for the disk could come too late for the leader's check of its quorum."""
        patience = self.settings.election_timeout // SLOW_SAVES_PER_TIMEOUT
        return bool(self.saves) and self.now - self.saves[0].issued_at > patience

    def _stall_deadline(self) -> Instant:
        return self.now + stall_timeout(self.leading, self.settings.election_timeout)

    def deadlines(self) -> list[Instant]:
        """Return the times at which work is due, apart from the work that only a leader has."""
        due = self.pending.deadlines()
        if self.transfer is not None:
            due.append(self.transfer.deadline)
        if self.recovery is not None and not self.recovery.final_save:
            due.append(self.recovery.announce_at)
        if self.leading is None and self.campaign_at is not None:
            due.append(self.campaign_at)
        if self.failover is not None:
            due.append(self.failover.attempt_at)
        return due

    def postpone_election(self, by: Duration) -> None:
        if self.campaign_at is not None:
            self.campaign_at += by
        if self.failover is not None:
            self.failover.attempt_at += by

    def stop_leading(self) -> None:
        """If this replica leads, accept no more forwarded requests, and report its membership change as lost."""
        if self.leading is not None:
            self.forwards.end()
            if self.leading.change is not None and self.leading.change.token:
                self.effects.append(Lost((self.leading.change.token,)))
            self.leading = None

    def report_role(self, name: str, epoch: int, leader: NodeId) -> None:
        """Report a new role, and the outcome of a leadership transfer once the next leader is known."""
        self.effects.append(RoleChanged(name, epoch, leader))
        if leader and self.transfer is not None:
            self.transfer.conclude(self.pending, leader)
            self.transfer = None

    # Each engine provides these methods for the shared rules.

    @abstractmethod
    def status(self) -> Status: ...

    @abstractmethod
    def save_hard_state(self) -> None: ...

    @abstractmethod
    def reset_election_timer(self) -> None: ...

    @abstractmethod
    def become_stopped(self) -> None: ...

    @abstractmethod
    def forward_change(self, number: int, event: events.ChangeMembers) -> None:
        """Forward a membership change to the leader, by one message that is never repeated."""

    @abstractmethod
    def start_change(self, change: MembershipChange, base: Members | None) -> Why | None:
        """Start a membership change as leader, or return the reason for refusing it."""

    @abstractmethod
    def answer(self, sender: NodeId, request: Forward | ForwardChange, why: Why | None) -> None:
        """Refuse a forwarded request. If `why` is None, report that the requested membership change is done."""
