"""Counters of a node. The server exports them under etcd's names."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final


def _doubling(first: float, count: int) -> tuple[float, ...]:
    return tuple([round(first * 2**step, 4) for step in range(count)])


# Upper bounds of buckets, in seconds: Ostraka's own, and those of etcd's histograms.
OWN_BOUNDS: Final = _doubling(0.0001, 17)
RANGE_BOUNDS: Final = _doubling(0.0001, 20)
MILLISECOND_BOUNDS: Final = _doubling(0.001, 14)
DEFRAGMENTATION_BOUNDS: Final = _doubling(0.1, 13)
GRPC_BOUNDS: Final[tuple[float, ...]] = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

BUCKET_BOUNDS: Final = tuple(
    sorted({*OWN_BOUNDS, *RANGE_BOUNDS, *MILLISECOND_BOUNDS, *DEFRAGMENTATION_BOUNDS, *GRPC_BOUNDS, inf})
)
"""The bucket bounds of all histograms. Each metric shows some of them."""


class Histogram:
    """A histogram of durations.

    Consecutive durations are mostly in the same bucket. They are counted in an attribute, which in compiled code needs
    neither a search nor a new object.
    """

    def __init__(self) -> None:
        self.total = 0.0
        self._earlier_counts: Final = [0] * len(BUCKET_BOUNDS)
        self._bucket = 0  # The bucket of the last duration.
        self._lower = self._upper = 0.0  # Its bounds.
        self._recent = 0  # Its durations that `_earlier_counts` lacks.

    def observe(self, seconds: float, times: int = 1) -> None:
        """Count this duration, once or several times."""
        if seconds <= self._lower or seconds > self._upper:
            self._move_to(seconds)
        self._recent += times
        self.total += seconds * times

    def _move_to(self, seconds: float) -> None:
        """Go to the bucket of this duration. It is mostly near, so steps are quicker than a binary search."""
        bucket = self._bucket
        self._earlier_counts[bucket] += self._recent
        while seconds > BUCKET_BOUNDS[bucket]:
            bucket += 1
        while bucket and seconds <= BUCKET_BOUNDS[bucket - 1]:
            bucket -= 1
        self._bucket, self._recent = bucket, 0
        self._lower, self._upper = BUCKET_BOUNDS[bucket - 1] if bucket else -inf, BUCKET_BOUNDS[bucket]

    @property
    def counts(self) -> list[int]:
        """The number of durations in each bucket."""
        counts = self._earlier_counts.copy()
        counts[self._bucket] += self._recent
        return counts

    def count_upto(self, bound: float) -> int:
        """The number of durations up to one of `BUCKET_BOUNDS`."""
        return sum(self.counts[: BUCKET_BOUNDS.index(bound) + 1])

    @property
    def count(self) -> int:
        return sum(self.counts)


@dataclass
class NodeMetrics:
    """Counters since the start of the process; durations in seconds."""

    proposals_applied: int = 0
    proposals_failed: int = 0
    leader_changes: int = 0
    messages_discarded: int = 0
    frames_undecodable: int = 0
    snapshots_taken: int = 0
    snapshots_installed: int = 0
    retained_bytes_read: int = 0
    flushes: int = 0
    backups_saved: int = 0
    backups_failed: int = 0
    last_backup: float = 0.0  # The time of the last scheduled backup, in seconds since 1970; 0: none is known.
    certificate_ends: dict[str, float] = field(default_factory=dict)  # Seconds since 1970, by the flag of the file.
    syncs: dict[str, Histogram] = field(default_factory=dict)  # Durations of syncs, by sync point.

    def observe_sync(self, point: str, seconds: float) -> None:
        """Count a sync of the disk."""
        histogram = self.syncs.get(point)
        if histogram is None:
            histogram = self.syncs[point] = Histogram()
        histogram.observe(seconds)
