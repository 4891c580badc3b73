"""The ids of the requests that a replica remembers. `serving.retries` uses them to count each change once."""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

from ostraka.buckets.causality import Dot
from ostraka.buckets.placement import partition_of
from ostraka.buckets.state.store import Store
from ostraka.model.ids import Count, Instant

MAX_REMEMBERED = 10_000
"""The maximum number of requests that a replica remembers. A retry of an older one may have an unknown outcome."""


class Remembered(msgspec.Struct, frozen=True, array_like=True):
    """A request that a replica remembers."""

    dot: Dot | None  # Its write; None: the request was refused, or its write was dropped with its partition.
    attempt: Count = 0  # The attempt that may still execute it.


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Remembered).decode


def place_of(bucket: Count, key: bytes, request: bytes) -> bytes:
    """The place of a request in the table."""
    return _partition_place(bucket, partition_of(key)) + request


def _partition_place(bucket: Count, partition: int) -> bytes:
    return b"r" + bucket.to_bytes(4, "big") + partition.to_bytes(1, "big")


class RememberedRequests:
    """The ids of the last requests, which are stored with their writes."""

    def __init__(self, store: Store, now: Instant) -> None:
        self._store: Final = store
        self._times: Final[deque[Instant]] = deque()  # The times at which requests were remembered since the start.
        # Places of the last requests with retries. They are few, so they are kept far longer than in the table.
        self._retried: Final[dict[bytes, None]] = {}
        # It may have forgotten requests that came before this time. The disk may be damaged, or an older copy.
        self._forgotten: Instant = now

    def find(self, place: bytes) -> Remembered | None:
        """The request with this place, which `place_of` returns; None: it is unknown."""
        found = self._store.get(place)
        return None if found is None else _decode(found)

    def executed(self, bucket: Count, partition: int) -> tuple[tuple[bytes, Dot], ...]:
        """The places and writes of all remembered requests of a partition, for its new owners."""
        start = _partition_place(bucket, partition)
        rows = ((place, _decode(value)) for place, value in self._store.scan(start, start + b"\xff" * 17))
        return tuple((place, found.dot) for place, found in rows if found.dot is not None)

    def lose(self, now: Instant) -> None:
        """Note that a member has left the cluster, or has handed its keys over. Perhaps only it knew some requests."""
        self._forgotten = now

    def may_have_forgotten(self, since: Instant) -> bool:
        """True if the replica may have forgotten a request that it has got since this time."""
        return since <= self._forgotten

    def was_retried(self, place: bytes) -> bool:
        """True if a retry of this request has arrived. Its first attempt has no age that shows how late it is."""
        return place in self._retried

    def remember(self, place: bytes, dot: Dot | None, now: Instant, attempt: Count = 0) -> None:
        """Remember a request, and forget the oldest one if there are too many."""
        if attempt:
            self._retried[place] = None
            if len(self._retried) > MAX_REMEMBERED:
                del self._retried[next(iter(self._retried))]
        is_new = self._store.get(place) is None
        self._store.put(place, _encode(Remembered(dot, attempt)))
        if not is_new:
            return
        numbers = self._store.numbers
        numbers.request += 1
        self._times.append(now)
        self._store.put(b"q" + numbers.request.to_bytes(8, "big"), place)
        if numbers.request - numbers.forgotten > MAX_REMEMBERED:
            numbers.forgotten += 1
            number = b"q" + numbers.forgotten.to_bytes(8, "big")
            if (oldest := self._store.get(number)) is not None:
                self._store.put(oldest, None)
            self._store.put(number, None)
            if len(self._times) > numbers.request - numbers.forgotten:
                self._forgotten = max(self._times.popleft(), self._forgotten)
