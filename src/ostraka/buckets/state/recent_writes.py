"""The last writes that a replica has coordinated, so that it can send them again to owners that have missed them.

Only the coordinator of a write does this. So an owner that was away gets each row once, and anti-entropy finds few
differences afterwards.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import takewhile
from typing import Final

from ostraka.buckets.state.store import MAX_KEY_BYTES, row_key
from ostraka.model.ids import Count, Instant

MAX_RECENT_WRITES: Final = 50_000
"""The maximum number of keys in the list. Anti-entropy finds older writes. The list is in memory."""


class RecentWrites:
    """The keys that a replica has changed, in the order of their last changes."""

    def __init__(self) -> None:
        self._times: Final[OrderedDict[bytes, Instant]] = OrderedDict()  # By row key.

    def add(self, bucket: Count, key: bytes, now: Instant) -> None:
        """Note a write of this replica."""
        if len(key) > MAX_KEY_BYTES:
            return
        stored_key = row_key(bucket, key)
        self._times[stored_key] = now
        self._times.move_to_end(stored_key)
        if len(self._times) > MAX_RECENT_WRITES:
            self._times.popitem(last=False)

    def since(self, time: Instant) -> dict[Count, list[tuple[bytes, Instant]]]:
        """By bucket: the keys of the rows that were changed since this time, and when. The last change is first."""
        writes: dict[Count, list[tuple[bytes, Instant]]] = {}
        for stored_key, changed in takewhile(lambda item: item[1] >= time, reversed(self._times.items())):
            writes.setdefault(int.from_bytes(stored_key[1:5], "big"), []).append((stored_key, changed))
        return writes
