"""The state of one batch, which `batches` runs."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import GroupId, Instant
from ostraka.model.requesters import NO_DEADLINE
from ostraka.sharding.commands import (
    ABORTED,
    BatchLocked,
    BatchPart,
    Outcome,
)
from ostraka.sharding.queuing import QueuedAttempt
from ostraka.sharding.steps import Signal
from ostraka.sharding.tickets import Blocker, Ticket

MAX_BATCH_TICKETS: Final = 256
MAX_BATCH_BYTES: Final = 256 << 10
"""A batch with this many transactions, or bytes of keys and values, begins at once."""


class Batch:
    def __init__(self, blocker: Blocker | None = None) -> None:
        self.blocker: Final = blocker  # None: it needs no turn.
        self.has_claim = False  # True once its places are chosen. They may lack keys of later tickets.
        self.waits_for: Final[set[bytes]] = set()  # Later writers of these keys join it.
        self.turn: QueuedAttempt | None = None
        self.tickets: Final[list[Ticket]] = []
        self.size = 0
        self.keys: Final[set[bytes]] = set()  # The keys that its tickets may write.
        self.parts: Final[dict[GroupId, list[BatchPart]]] = {}
        self.own: tuple[BatchPart, ...] = ()  # The ledger's parts, if it gets no locks.
        self.skipped: Final[set[int]] = set()
        self.awaited: Final[set[GroupId]] = set()  # The groups that have not answered yet.
        self.replies: Final[dict[GroupId, BatchLocked]] = {}
        self.outcome: Outcome | None = Outcome(ABORTED)  # None: only the ledger knows it.
        self.due: Final = Signal()
        self.prepared: Final = Signal()
        self.decided: Final = Signal()
        self.left: Final = Signal()  # Later batches wait for it no more.
        self.ended: Final = Signal()

    def send_before(self) -> Instant:
        """See `Requester`. If one caller leaves, the decision is dropped, and the other tickets try again."""
        times = [ticket.committer.send_before() for ticket in self.tickets if ticket.is_in_doubt and ticket.committer]
        return min(times, default=NO_DEADLINE)

    @property
    def is_full(self) -> bool:
        return len(self.tickets) >= MAX_BATCH_TICKETS or self.size >= MAX_BATCH_BYTES
