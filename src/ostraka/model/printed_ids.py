"""Reads the ids of nodes, clusters and leases as commands print them: hexadecimal in text, and decimal in JSON."""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from typing import Final

UNSIGNED_IDS: Final = range(1 << 64)  # Of nodes and clusters.
SIGNED_IDS: Final = range(-(1 << 63), 1 << 63)  # Of leases, which clients may choose.


def read_id(text: str, possible: Container[int]) -> int | None:
    """The one of the possible ids that this text names; None if it names none.

    If both readings are possible, the text is hexadecimal, as in etcdctl.
    """
    for base in (16, 10):
        with suppress(ValueError):
            if (number := int(text, base)) in possible:
                return number
    return None
