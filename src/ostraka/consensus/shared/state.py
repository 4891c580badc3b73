"""The parts of a replica's state that the shared rules work on."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol

from ostraka.consensus.batching import BatchQueue
from ostraka.consensus.pending_requests import PendingRequests, SeenNumbers
from ostraka.consensus.shared.messages import ForwardChange
from ostraka.model.effects import Done, Lost, Rejected, Why
from ostraka.model.ids import Duration, Index, Instant, NodeId, SaveToken, Token
from ostraka.model.requests import Members

Origin = tuple[NodeId, int]
"""A node, and the random number that identifies one run of its process (`Replica.incarnation`)."""


@dataclass(slots=True)
class ReceivedForwards:
    """Numbers of the forwarded requests that a replica received as leader, in the last two epochs that it led.

    A refused request must never be executed later. So a replica refuses a request only if it led the epoch in which the
    request was forwarded, and only when it receives the request's number for the first time. It records that number.
    """

    epochs: dict[object, dict[Origin, SeenNumbers]] = field(default_factory=dict)
    current: Any = None  # The epoch that this replica leads; None if it is not the leader.

    def begin(self, epoch: object) -> None:
        """Begin to accept requests that are forwarded to the leader of this epoch."""
        self.epochs[epoch] = {}
        self.current = epoch

    def end(self) -> None:
        """Accept no more requests. Requests that were forwarded in the last epoch can still be refused."""
        self.epochs = {self.current: self.epochs[self.current]}
        self.current = None


@dataclass(slots=True)
class PendingSave:
    """A save in progress. Once it is durable, Raft's log is durable up to `index`."""

    token: SaveToken
    index: Index
    deadline: Instant  # At this time, a leader steps down if this is its oldest pending save. See `disk_stall`.
    issued_at: Instant = 0


@dataclass(slots=True)
class Transfer:
    """A leadership transfer under way."""

    token: Token  # The token of the caller that requested the transfer; 0: the leader itself began the transfer.
    target: NodeId
    deadline: Instant
    # The time at which the target is told again to campaign; 0: it was not told yet. It does not follow the leader's
    # heartbeats, since each round of reads postpones those.
    repeat_at: Instant = 0

    def conclude(self, pending: PendingRequests, leader: NodeId) -> None:
        """Report the outcome of the transfer, now that the next leader is known."""
        if leader != self.target:
            self.report_failure(pending)
        elif self.token:
            pending.effects.append(Done((self.token,)))

    def report_failure(self, pending: PendingRequests) -> None:
        if self.token:
            tokens = (self.token,)  # A target that was told to campaign may still win.
            pending.effects.append(Lost(tokens) if self.repeat_at else Rejected(tokens, Why.BEHIND, pending.leader))


@dataclass(slots=True)
class Failover:
    """A follower's attempts to replace a leader whose port has closed. See `failover`."""

    attempt_at: Instant
    period: Duration  # The time in which each voter has one attempt.
    attempts_left: int
    trusts_until: Instant  # Until then, the leader still counts as alive.


@dataclass(slots=True)
class LogRecovery:
    """The state of a recovery, from the restart that found the log damaged until the log is durable up to the goal."""

    last_contact: Instant  # The time of the last message from a leader; before the first one, the time of the restart.
    announce_at: Instant  # The time to announce this recovery to other members, unless a leader sends a message first.
    goal: Index | None = None  # The index that the log must reach. A leader sends it after the restart. None: unknown.
    matched: Index = 0  # Only in Raft: the log matches the leader's log up to this index.
    final_save: SaveToken = 0  # The recovery ends once this save is durable. 0: this save was not issued yet.
    # For each other member in recovery, the time of its last `AnnounceLogRecovery` message.
    others: dict[NodeId, Instant] = field(default_factory=dict)

    def on_leader_contact(self, at: Instant, timeout: Duration) -> None:
        """Postpone the announcement, because a leader has sent a message."""
        self.last_contact, self.announce_at = at, at + 2 * timeout


@dataclass(slots=True)
class MembershipChange:
    """A membership change under way."""

    target: Members
    token: Token = 0  # The token of the client, if the client requested the change at this replica.
    forwarded: tuple[NodeId, ForwardChange] | None = None  # The member that forwarded the change, and its message.
    added: tuple[NodeId, ...] = ()  # Learners that this change has added.
    has_proposed: bool = False  # True once the leader has proposed a configuration for it.
    rounds: int = 0  # Number of catch-up rounds that have begun. See `caught_up`.
    since: Instant = 0  # The start of the current round.
    goal: Index = 0  # The round ends when all new voters have the log up to this index.

    def caught_up(self, reached: Iterable[Index], end: Index, now: Instant, timeout: Duration) -> bool:
        """Return whether the new voters have caught up, so that a round took at most `timeout`. (Thesis §4.2.1)

        In each round the new voters get the entries that the leader had at the start of the round. `reached`: the last
        index in each new voter's log. `end`: the last index in the leader's log.
        """
        least = min(reached, default=end)
        while least >= self.goal:
            if self.rounds and now - self.since <= timeout:
                return True
            self.rounds, self.since, self.goal = self.rounds + 1, now, end
        return False


class Leadership(Protocol):
    """The fields of an engine's `roles.Leader` that the shared rules use."""

    batches: BatchQueue
    change: MembershipChange | None
    progress: dict[NodeId, Any]  # Each value has a `standing`.
    priorities: dict[NodeId, int]
    yield_retry_at: Instant
    heartbeat_due: bool
