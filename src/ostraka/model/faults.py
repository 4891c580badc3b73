"""The number of faulty members that PBFT tolerates. Members, clients and tools all compute it here."""

from __future__ import annotations


def faulty(count: int) -> int:
    """The maximum number f of faulty members among `count` voters: n ≥ 3f + 1. (Castro and Liskov, OSDI '99, §3)

    `count` includes all voters, also the one that asks.
    """
    return (count - 1) // 3 if count else 0
