"""Roles of a replica, each with the state that it needs only in that role.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", Figures 2, 4; Ongaro's thesis
          §4.2.1.
Departs:  a pre-candidate comes before a candidate (thesis §9.6); a replica stops for good when its disk fails.
Evidence: tests/consensus/raft/test_replication.py, tests/consensus/raft/test_forwarding.py.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from ostraka.consensus.batching import BatchQueue
from ostraka.consensus.shared.state import MembershipChange
from ostraka.model.engine import Settings
from ostraka.model.ids import ORIGIN, ClusterTime, Index, Instant, NodeId, Position, SaveToken, Token
from ostraka.model.window import SMALL_MESSAGE_BYTES, Window

MESSAGES_PER_WINDOW: Final = 4  # So the follower saves one message while the next ones travel.


@dataclass(slots=True)
class Follower:
    """A follower answers leaders and candidates. `leader` is 0 while the leader of this term is unknown."""

    leader: NodeId = 0
    last_contact: Instant = 0  # The time of the leader's last message.
    grace_used_at: Instant = 0  # The value of `last_contact` when the timeout was last extended. See `on_stood_still`.
    round: int = 0  # The last read round that this replica acknowledged before it had saved the entries sent with it.
    verified: Index = 0  # This replica's log matches the leader's up to this index.
    committed: Index = 0  # The leader's commit index.
    priority_claim_at: Instant = 0  # The time of the next PriorityClaim, if this replica has a priority.


@dataclass(slots=True)
class PreCandidate:
    """A pre-candidate asks whether it could win an election before it raises its term. (Thesis §9.6)"""

    votes: set[NodeId]


@dataclass(slots=True)
class Candidate:
    """A candidate asks for votes. Its own vote counts once the save `vote_saved` is durable."""

    vote_saved: SaveToken
    votes: set[NodeId] = field(default_factory=set)


@dataclass(slots=True)
class Stopped:
    """The replica's disk has failed. The replica sends nothing more, since a crash could make any promise untrue."""


class ProgressState(Enum):
    """The leader's way of sending entries to one other member. Only the methods of `Progress` change it.

    There is no state for snapshots, as in etcd/raft: the leader only offers one, and the follower fetches it.
    """

    PROBE = auto()  # The leader searches where the logs match. It may send one message; only responses change `next`.
    PROBE_PAUSED = auto()  # The same, but the next probe waits for a response, or for the next heartbeat.
    REPLICATE = auto()  # The logs match. Messages are pipelined: `next` advances as they are sent, within the window.


@dataclass(slots=True)
class Progress:
    """The leader's nextIndex, matchIndex and flow control for one other member. `match` is always below `next`."""

    next: Index
    last_contact: Instant
    match: Index = 0
    matched_at: Instant = 0  # The time when `match` last advanced.
    state: ProgressState = ProgressState.PROBE
    # The member may have been restarted since its last acknowledgement. Never true in the state REPLICATE.
    reconnected: bool = False
    round: int = 0  # The last read round that the member acknowledged.
    loading: Token = 0  # The load from disk that the member waits for; 0: none.
    retained: Position = ORIGIN  # The last compacted entry that was sent to the member, or loaded as its `prev`.
    commit_sent: Index = 0  # The commit index that was last sent to the member.
    has_clients_until: Instant = 0  # The member has active clients, and is not delayed, until this time.
    # The last index, the bytes and the time of each message.
    in_flight: deque[tuple[Index, int, Instant]] = field(default_factory=deque)
    in_flight_bytes: int = 0
    window: Window = field(default_factory=Window)

    @property
    def standing(self) -> tuple[Index, Instant]:
        """The rank of the member as the next leader."""
        return self.match, self.last_contact

    def may_send(self, settings: Settings) -> bool:
        """Return whether the window has capacity for another message."""
        if self.state is not ProgressState.REPLICATE:
            return self.state is ProgressState.PROBE
        max_bytes = min(self.window.size, settings.max_in_flight_bytes)
        return len(self.in_flight) < settings.max_in_flight and self.in_flight_bytes < max_bytes

    def message_bytes(self, settings: Settings) -> int:
        """Return the size for the next message. A probe is small, since each heartbeat repeats it."""
        if self.state is not ProgressState.REPLICATE:
            return min(SMALL_MESSAGE_BYTES, settings.max_append)
        return min(self.window.size // MESSAGES_PER_WINDOW, settings.max_append)

    def sent(self, last: Index, size: int, now: Instant) -> None:
        """Record that a message with entries up to `last` was sent."""
        if self.state is ProgressState.REPLICATE:
            self.next = last + 1
            self.in_flight.append((last, size, now))
            self.in_flight_bytes += size
        else:
            self.pause_probe()

    def matches(self, index: Index, now: Instant) -> None:
        """Record that the follower durably holds the leader's log up to `index`."""
        self.match = max(self.match, index)
        self.next = max(self.next, index + 1)
        in_flight = self.in_flight_bytes
        while self.in_flight and self.in_flight[0][0] <= self.match:
            _, size, sent_at = self.in_flight.popleft()
            self.in_flight_bytes -= size
            self.window.answered(size, now - sent_at, in_flight)

    # The transitions between the states.

    def become_probe(self, next_index: Index) -> None:
        """Continue from `next_index`, one message at a time: messages may be lost, or the logs may differ."""
        self.next = max(next_index, self.match + 1)
        self.state = ProgressState.PROBE
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.window = Window()

    def pause_probe(self) -> None:
        """Send no more entries until the member responds, or a heartbeat is due."""
        assert self.state is not ProgressState.REPLICATE
        self.state = ProgressState.PROBE_PAUSED

    def resume_probe(self) -> None:
        """Allow another probe, since the last one may be lost."""
        assert self.state is ProgressState.PROBE_PAUSED
        self.state = ProgressState.PROBE

    def become_replicate(self) -> None:
        """Begin to pipeline messages, since the member has acknowledged one."""
        self.state = ProgressState.REPLICATE
        self.reconnected = False


@dataclass(slots=True)
class Leader:
    """A leader accepts requests, replicates them, and advances the commit index."""

    # The first entry of this term. Before it is committed, the leader commits no older entries and answers no reads.
    first: Index
    since: Instant  # The time when this replica became leader.
    clock: ClusterTime  # Cluster time at `since`.
    progress: dict[NodeId, Progress]  # The progress of every other member, by ascending id.
    heartbeat_at: Instant
    quorum_deadline: Instant  # The time at which the leader steps down, unless a quorum has answered.
    commit_allowed_at: Instant  # The leader commits nothing before this time: others may hold a lease.

    # Fields for requests.

    batches: BatchQueue  # Accepted batches that are not in the log yet.
    # Index and size of each uncommitted entry with requests.
    entry_sizes: deque[tuple[Index, int]] = field(default_factory=deque)
    # For each follower, the last entry with a batch that it forwarded.
    last_index_of: dict[NodeId, Index] = field(default_factory=dict)
    change: MembershipChange | None = None  # The membership change in progress.

    grace_used_at: Instant = 0  # The value of `quorum_contact` when a stall last gave extra time: see `on_stood_still`.

    # The priorities of those members whose priority is higher than the leader's.
    priorities: dict[NodeId, int] = field(default_factory=dict)
    yield_retry_at: Instant = 0  # The earliest time of the next leadership transfer by priority.

    # Fields for delayed followers.

    delayed: set[NodeId] = field(default_factory=set)  # The followers that get no entries at present.
    delayed_until: Instant = 0  # They get their entries at this time, unless a new entry comes first.
    send_to_all_at: Instant = 0  # The first new entry from this time on is sent to all followers at once.

    # Fields for reads.

    round: int = 0  # The number of the last read round.
    # (incarnation, number) of each node's last read that waits for the next round.
    waiting_reads: dict[NodeId, tuple[int, int]] = field(default_factory=dict)
    # (incarnation, number) of each node's last read in the current round, which will be answered with `read_index`.
    confirming_reads: dict[NodeId, tuple[int, int]] = field(default_factory=dict)
    read_index: Index = 0

    # Fields for the lease.

    # The uncommitted entries of this leader, with the times of their proposals.
    proposed: deque[tuple[Index, Instant]] = field(default_factory=deque)
    lease_from: Instant | None = None  # The start of the lease: the time when the last committed entry was proposed.

    heartbeat_due: bool = False  # True if `step` must send a message to every follower before it returns.
    commit_check_due: bool = False  # True if a match index has advanced since the last check.


Role = Follower | PreCandidate | Candidate | Leader | Stopped
NAMES: Final[dict[type[Role], str]] = {
    Follower: "follower",
    PreCandidate: "pre-candidate",
    Candidate: "candidate",
    Leader: "leader",
    Stopped: "stopped",
}
