"""Counts of the reads and writes in each range of a sharded keyspace, on one node."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence

from ostraka.model.machine import Change


class RangeLoad:
    """Counts for the ranges that begin with these keys. Without any, all counts belong to one unknown range."""

    def __init__(self, starts: Sequence[bytes] = ()) -> None:
        self.starts = list(starts)
        self.reads = [0] * max(1, len(starts))
        self.writes = self.reads.copy()

    def count_read(self, key: bytes) -> None:
        self.reads[bisect_right(self.starts, key) - 1] += 1

    def count_changes(self, changes: Sequence[Change]) -> None:
        for change in changes:
            self.writes[bisect_right(self.starts, change.key) - 1] += 1
