"""The parts of a replica's state: executed and open requests, checkpoints, and the reports of peers.

Follows:  Castro and Liskov, OSDI '99, §4.1 (requests), §4.3 (checkpoints).
Evidence: tests/consensus/pbft/test_requests.py, tests/consensus/pbft/test_checkpoint.py.
"""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ostraka.consensus.pbft.messages import (
    Certified,
    Checkpoint,
    Forward,
    Report,
    View,
)
from ostraka.consensus.pbft.pacing import Pace
from ostraka.consensus.pbft.roles import BatchId
from ostraka.consensus.shared.transfer import Transfer
from ostraka.model.events import Message
from ostraka.model.ids import Index, Instant, NodeId, SaveToken, Token
from ostraka.model.requests import Batch, Members, Request, SnapshotMeta
from ostraka.model.window import Window

WINDOW: Final = 64
"""Maximum number of open batches of one node. This number is part of the protocol: it must never change."""

REMEMBERED_HEARTBEATS: Final = 10
"""Number of heartbeats whose progress a replica remembers. It keeps their entries for learners."""


class Account(msgspec.Struct, array_like=True):
    """The executed batches of a node's last incarnation: all numbers up to `floor`, and the numbers in `above`."""

    life: int  # The incarnation.
    floor: int = 0
    above: list[int] = []  # Ascending.


class ExecutedBatches:
    """The executed batches of all nodes, as replicated state. So each batch is executed only once. (OSDI '99 §4.1)"""

    def __init__(self, data: bytes = b"") -> None:
        """`data`: a result of `encode`."""
        self._accounts: dict[NodeId, Account] = _decode(data) if data else {}

    def incarnation_of(self, node: NodeId) -> int:
        """The last incarnation in which a batch of this node was executed; 0: there is none."""
        account = self._accounts.get(node)
        return 0 if account is None else account.life

    def is_settled(self, batch: Batch) -> bool:
        """True if the batch has been executed, or can no longer be executed."""
        account = self._accounts.get(batch.origin)
        if account is None or batch.life > account.life:
            return False
        return batch.life < account.life or batch.number <= account.floor or batch.number in account.above

    def is_due(self, batch: Batch) -> bool:
        """True if the batch may be executed: it is new, and within its node's window."""
        account = self._accounts.get(batch.origin)
        floor = 0 if account is None or batch.life > account.life else account.floor
        return not self.is_settled(batch) and floor < batch.number <= floor + WINDOW

    def settle(self, batch: Batch) -> None:
        """Record the batch as executed."""
        account = self._accounts.get(batch.origin)
        if account is None or account.life < batch.life:
            account = self._accounts[batch.origin] = Account(batch.life)
        account.above = sorted([*account.above, batch.number])
        while account.above and account.above[0] == account.floor + 1:
            account.floor = account.above.pop(0)

    def encode(self) -> bytes:
        """The encoded record; the same bytes on all replicas with the same state."""
        return _encode(dict(sorted(self._accounts.items())))


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[NodeId, Account]).decode


@dataclass(slots=True)
class OpenBatch:
    """A batch of this node that has not been executed."""

    forward: Forward
    tokens: tuple[Token, ...]
    reads: tuple[Token, ...]
    sealed_at: Instant
    expires: Instant
    again_at: Instant  # Time at which the batch is sent to all members.
    is_repeated: bool = False

    @property
    def has_callers(self) -> bool:
        return bool(self.tokens or self.reads)


@dataclass(slots=True)
class OwnRequests:
    """Requests and reads of this node's callers."""

    incoming: list[tuple[Token, Request]] = field(default_factory=list)  # Requests that are in no batch yet.
    reading: list[Token] = field(default_factory=list)  # Reads that are in no batch yet.
    since: Instant = 0  # Since then, requests or reads wait for a batch, and none was made.
    executed_at: Instant = 0  # The last execution of one of these batches, or the start of the replica.
    size: int = 0  # Bytes of new requests and open batches.
    open: dict[int, OpenBatch] = field(default_factory=dict)  # Open batches, by number.
    numbers: int = 0  # The number of the last batch.
    has_gap: bool = False  # True if a batch of this incarnation was abandoned.
    pace: Pace = field(default_factory=Pace)
    window: Window = field(default_factory=Window)  # It limits the bytes of the open batches.

    @property
    def open_bytes(self) -> int:
        return self.size - self.pace.size

    def has_capacity(self) -> bool:
        """True if another batch may be opened."""
        if self.has_gap:
            return False
        return not self.open or (
            self.numbers + 1 - next(iter(self.open)) < WINDOW and self.open_bytes < self.window.size
        )


@dataclass(slots=True)
class ExpectedRequests:
    """Batches that the primary should order."""

    forwards: dict[BatchId, Forward] = field(default_factory=dict)  # The batches, in order of arrival.
    timed: BatchId | None = None  # The oldest batch. The primary must order it within the view timeout.
    since: Instant = 0  # The start of the view timeout for the batch `timed`.


@dataclass(slots=True)
class OwnChange:
    """The change that this node's operator has requested."""

    token: Token
    members: Members
    expires: Instant
    agreed: tuple[View, Instant] | None = None  # The view and the time from which its primary could propose it.


@dataclass(slots=True)
class States:
    """This replica's checkpoints and snapshots, the members' votes on checkpoints, and the transfer of snapshots."""

    own: dict[Index, SnapshotMeta] = field(default_factory=dict)  # Checkpoints that this replica has taken.
    held: Index = 0  # Index of the snapshot that peers can pull from this replica; 0: none.
    votes: dict[Index, dict[NodeId, Checkpoint]] = field(default_factory=dict)  # Votes on unstable checkpoints.
    saving: tuple[SaveToken, Checkpoint] | None = None  # This replica's vote while it is being saved.
    fetching: tuple[Certified, ...] = ()  # The states of an offer. The last one is being pulled.
    certain: bool = True  # True if a quorum has signed the state that is being pulled. False: only f + 1 members.
    fetches: int = 0  # Number of failed pulls. It selects the next source.
    installing: tuple[Certified, ...] | None = None  # The states of an offer. The last one is being installed.
    install_after: SaveToken = 0  # The save that must be durable before the installation begins.
    passive_view: View = -1  # See `checkpoint.is_passive`.


@dataclass(slots=True)
class Transfers:
    """The entries and messages that are under way to one peer, since it has missed them."""

    decided: Transfer = field(default_factory=Transfer)
    requested: Transfer = field(default_factory=Transfer)
    proposed: Transfer = field(default_factory=Transfer)
    view_message: Message | None = None  # A large view-change or new-view, which is repeated at `view_due`.
    view_due: Instant = 0


@dataclass(slots=True)
class Reports:
    """The latest reports of all peers, and data about this replica's own reports."""

    due: Instant  # Time of the next report.
    latest: dict[NodeId, Report] = field(default_factory=dict)
    # Each peer has the time of its last report here, or the time of its addition if it has not sent a report yet.
    heard: dict[NodeId, Instant] = field(default_factory=dict)
    leading: NodeId = 0  # The leader that was last reported to the callers: see `Replica.leading`.
    suspected: View = -1  # The last view whose primary this replica has suspected, even briefly.
    # The values of `Replica.executed` at the last heartbeats, the oldest first.
    executed: deque[Index] = field(default_factory=lambda: deque([-1] * REMEMBERED_HEARTBEATS, REMEMBERED_HEARTBEATS))
    lacks: bool = False  # True if this replica should check for missing entries, and request them.
    helper: NodeId = 0  # The peer that has sent decided entries and may have more of them; 0: none.
    helped_upto: Index = 0  # The index of the last entry that `helper` has sent.
    transfers: defaultdict[NodeId, Transfers] = field(default_factory=lambda: defaultdict(Transfers))
    quiet_until: dict[NodeId, Instant] = field(default_factory=dict)  # No votes are repeated for a peer before then.

    @property
    def before(self) -> Index:
        """The value of `Replica.executed` at the second to last heartbeat."""
        return self.executed[-2]

    def expect(self, peers: tuple[NodeId, ...], now: Instant) -> None:
        """Set the peers, and give new ones time for their first report."""
        self.heard = {node: self.heard.get(node, now) for node in peers}


@dataclass(slots=True)
class Unverified:
    """Messages whose signatures are being checked."""

    # Key: the token of the verification. Value: sender, message, and number of the configuration at that time.
    messages: dict[Token, tuple[NodeId, Message, int]] = field(default_factory=dict)
    count: dict[NodeId, int] = field(default_factory=dict)  # Number of waiting messages of each member.
    tokens: Token = 0  # The last used token.
