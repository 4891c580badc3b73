"""Batching: a leader collects requests, and proposes several of them in one log entry.

Follows:  Ongaro's thesis §10.2.2 (batching and pipelining), whose argument holds for any log.
Departs:  most callers send the next request as soon as they have a response. So after an entry with many callers the
          next entry waits for their next requests. Otherwise callers that are a little late would get an entry of their
          own, again and again.
Evidence: tests/consensus/test_batching.py, tests/consensus/raft/test_replication.py,
          tests/consensus/multipaxos/test_replication.py.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from ostraka.model.engine import Settings
from ostraka.model.ids import Instant
from ostraka.model.requests import Batch, request_count

FULL_ENTRY_BYTES: Final = 64 << 10
"""The next entry is proposed at once if the waiting requests have at least this many bytes."""

MIN_CALLERS_TO_WAIT: Final = 4
"""The next entry waits for the callers of the last entry only if there were at least this many callers."""

LARGE_ENTRY_REQUESTS: Final = 32
"""Number of requests in an entry above which the fixed cost of the entry hardly matters."""


RESEND_BYTES: Final = 1 << 20
"""Bytes of a batch for which its sender waits one more interval before it repeats it.

Large ones take longer to save.
"""


@dataclass(slots=True)
class BatchQueue:
    """Batches that a leader has accepted and not proposed yet, in order of arrival. Sizes are bytes of requests."""

    settings: Settings
    taken_at: Instant  # The time when the last entry was proposed.
    callers: int = 0  # Number of requests in the last entry, and of those that arrived until it was decided.
    batches: deque[Batch] = field(default_factory=deque)
    size: int = 0  # Bytes of the requests in `batches`.
    count: int = 0  # Number of requests in `batches`.
    undecided: int = 0  # Bytes of all accepted batches that are not decided yet, including proposed ones.
    idle_since: Instant = 0  # The time when the last proposed entry was decided.

    @property
    def proposed(self) -> int:
        """Bytes of the batches that are proposed, and not decided yet."""
        return self.undecided - self.size

    def add(self, batch: Batch) -> bool:
        """Add a batch to the queue. Return False if too many bytes are undecided already."""
        size = len(batch.requests)
        if self.undecided and self.undecided + size > self.settings.max_uncommitted:
            return False
        self.batches.append(batch)
        self.size += size
        self.count += request_count(batch.requests)
        self.undecided += size
        return True

    def due(self, now: Instant, writing: bool, under_way: bool) -> Instant:
        """Return the time to propose the next entry.

        `writing`: this replica's disk is still writing the last entry. Meanwhile requests are collected, so a slow disk
        gets fewer and larger entries. Other members' disks may still write the last entry when the next one is sent.

        `under_way`: the last entry is not decided yet. Once it is decided, the next entry waits for expected callers.
        This wait is at most as long as the last entry took, and at most half of `Settings.linger`.
        """
        if self.size >= FULL_ENTRY_BYTES:
            return now
        if writing:
            return self.taken_at + self.settings.linger
        if self.callers < MIN_CALLERS_TO_WAIT or self.count >= min(
            5 * self.callers // 6, max(self.callers // 2, LARGE_ENTRY_REQUESTS)
        ):
            return now
        if under_way:
            return self.taken_at + self.settings.linger
        return self.idle_since + min(self.idle_since - self.taken_at, self.settings.linger // 2)

    def take(self, now: Instant) -> tuple[Batch, ...]:
        """Remove and return the batches for the next entry: as many as fit into one entry, and at least one."""
        batches = [self.batches.popleft()]
        size = len(batches[0].requests)
        while self.batches and size + len(self.batches[0].requests) <= self.settings.max_entry:
            batches.append(self.batches.popleft())
            size += len(batches[-1].requests)
        self.size -= size
        self.callers = sum([request_count(batch.requests) for batch in batches])
        self.count -= self.callers
        self.taken_at = now
        return tuple(batches)

    def on_idle(self, now: Instant) -> None:
        """Record that all proposed entries are decided. Their callers have responses, and may send new requests."""
        self.idle_since = now
        self.callers += self.count
