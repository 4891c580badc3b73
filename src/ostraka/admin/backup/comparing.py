"""Compares the contents of a backup with those of a cluster, so that a repeated restore is recognised."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from itertools import islice

import msgspec


def have_same_rows(saved: Iterable[object], current: Iterable[object]) -> bool:
    """True if both have the same rows, in any order. It reads at most one more current row than there are saved."""
    count, digest = _summary(saved)
    return (count, digest) == _summary(islice(current, count + 1))


def _summary(rows: Iterable[object]) -> tuple[int, int]:
    """The number of rows, and the sum of their hashes. A sum needs neither an order nor memory."""
    count = digest = 0
    for row in rows:
        count += 1
        digest += int.from_bytes(hashlib.sha256(msgspec.msgpack.encode(row)).digest())
    return count, digest
