"""The ids of the requests that a replica remembers. `serving.retries` uses them to count each change once."""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

from ostraka.buckets.causality import Dot
from ostraka.buckets.placement import partition_of
from ostraka.buckets.state.formats import Remembered
from ostraka.buckets.state.replica_layout import OLD_REQUEST, REQUEST, REQUEST_BATCH
from ostraka.buckets.state.store import Store
from ostraka.database.row_kinds import end
from ostraka.model.ids import Count, Instant, NodeId

MAX_REMEMBERED = 10_000
"""The maximum number of requests that a replica remembers. A retry of an older one may have an unknown outcome."""

MIN_LAPSED = 200_000
"""The number of forgotten requests without an age whose ids stay in memory. There are at most twice as many.

Only its id shows that a retry of such a request is no first attempt.
"""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Remembered).decode
_decode_batch: Final = msgspec.msgpack.Decoder(list[tuple[bytes, Remembered]]).decode
_PREFIX_BYTES: Final = 6  # The part of a row key that names its bucket and partition.


def request_key_of(bucket: Count, key: bytes, request: bytes) -> bytes:
    """The name under which a request is remembered."""
    return _partition_prefix(bucket, partition_of(key)) + request


def _partition_prefix(bucket: Count, partition: int) -> bytes:
    return REQUEST + bucket.to_bytes(4, "big") + partition.to_bytes(1, "big")


class RememberedRequests:
    """The ids of the last requests, in memory. Each turn stores its new ones in one row, together with their writes."""

    def __init__(self, store: Store, now: Instant) -> None:
        self._store: Final = store
        self._partitions: Final[dict[bytes, dict[bytes, Remembered]]] = {}  # By the prefixes of their row keys.
        self._arrivals: Final[deque[tuple[bytes, Instant]]] = deque()  # Row keys and times, the oldest first.
        self._total = 0  # The number of arrivals since the start.
        self._batch: list[tuple[bytes, Remembered]] = []  # The changes of this turn.
        self._batches: Final[deque[tuple[bytes, int]]] = deque()  # The keys of stored ones, and `_total` after each.
        # Row keys of the last requests with retries. They are few, so they are kept far longer than the others.
        self._retried: Final[dict[bytes, None]] = {}
        self._ageless: Final[set[bytes]] = set()  # Row keys of remembered requests whose retries may have no age.
        self._lapsed: set[bytes] = set()  # Row keys of forgotten requests without an age; at most `MIN_LAPSED`.
        self._lapsed_earlier: set[bytes] = set()  # The row keys that `_lapsed` had when it was last full.
        # It may have forgotten requests that came before this time. The disk may be damaged, or an older copy.
        self._forgotten: Instant = now
        for key, batch in list(store.scan(REQUEST_BATCH, end(REQUEST_BATCH))):
            for request_key, request in _decode_batch(batch):
                self._add(request_key, request, now)
                self.note_ageless(request_key)  # The disk does not say which requests had an age.
            self._batches.append((key, self._total))
        self._convert_older_rows(now)

    def _convert_older_rows(self, now: Instant) -> None:
        """Adopt the requests that a release before 0.6.0 has stored. After a rollback, it takes them for forgotten."""
        for key, request_key in list(self._store.scan(OLD_REQUEST, end(OLD_REQUEST))):
            if (stored := self._store.get(request_key)) is not None:
                self._put(request_key, _decode(stored), now)
            self._store.put(request_key, None)
            self._store.put(key, None)

    def find(self, request_key: bytes) -> Remembered | None:
        """The request with this key, which `request_key_of` returns; None: it is unknown."""
        requests = self._partitions.get(request_key[:_PREFIX_BYTES])
        return None if requests is None else requests.get(request_key)

    def executed(self, bucket: Count, partition: int) -> tuple[tuple[bytes, Dot], ...]:
        """The row keys and writes of all remembered requests of a partition, for its new owners."""
        rows = self._partitions.get(_partition_prefix(bucket, partition), {}).items()
        return tuple((request_key, remembered.dot) for request_key, remembered in rows if remembered.dot is not None)

    def lose(self, now: Instant) -> None:
        """Note that a member has left the cluster, or has handed its keys over. Perhaps only it knew some requests."""
        self._forgotten = now

    def may_have_forgotten(self, since: Instant) -> bool:
        """True if the replica may have forgotten a request that it has got since this time."""
        return since <= self._forgotten

    def was_retried(self, request_key: bytes) -> bool:
        """True if a retry of this request has arrived. Its first attempt has no age that shows how late it is."""
        return request_key in self._retried

    def note_retry(self, request_key: bytes) -> None:
        self._retried[request_key] = None
        if len(self._retried) > MAX_REMEMBERED:
            del self._retried[next(iter(self._retried))]

    def note_ageless(self, request_key: bytes) -> None:
        """Note that the retries of a remembered request may have no age."""
        self._ageless.add(request_key)

    def has_lapsed(self, request_key: bytes) -> bool:
        """True if a request without an age has arrived, and its outcome is forgotten."""
        return request_key in self._lapsed or request_key in self._lapsed_earlier

    def _lapse(self, request_key: bytes) -> None:
        self._ageless.remove(request_key)
        if len(self._lapsed) >= MIN_LAPSED:
            self._lapsed_earlier, self._lapsed = self._lapsed, set()
        self._lapsed.add(request_key)

    def claim(self, request_key: bytes, node: NodeId, attempt: Count, now: Instant) -> tuple[NodeId, ...]:
        """Note that a member may execute a request, and refuse other attempts here. Returns all such members."""
        remembered = self.find(request_key) or Remembered(None)
        claimants = tuple(sorted({*remembered.claimants, node}))
        if remembered.dot is None:
            self._put(request_key, Remembered(None, attempt, claimants), now)
        return claimants

    def remember(self, request_key: bytes, dot: Dot | None, now: Instant) -> None:
        """Remember a request, and forget the oldest one if there are too many."""
        self._put(request_key, Remembered(dot), now)

    def _put(self, request_key: bytes, request: Remembered, now: Instant) -> None:
        if self.find(request_key) == request:
            return
        self._add(request_key, request, now)
        if not self._batch:
            self._store.save_numbers()  # So this turn's messages wait for its save.
        self._batch.append((request_key, request))

    def _add(self, request_key: bytes, request: Remembered, now: Instant) -> None:
        requests = self._partitions.setdefault(request_key[:_PREFIX_BYTES], {})
        if request_key not in requests:
            self._arrivals.append((request_key, now))
            self._total += 1
        requests[request_key] = request
        if len(self._arrivals) > MAX_REMEMBERED:
            oldest, time = self._arrivals.popleft()
            del self._partitions[oldest[:_PREFIX_BYTES]][oldest]
            self._forgotten = max(time, self._forgotten)
            if oldest in self._ageless:
                self._lapse(oldest)

    def end_turn(self) -> None:
        """Store this turn's requests, and delete the rows that have only forgotten ones."""
        if not self._batch:
            return
        key = REQUEST_BATCH + self._store.numbers.record.to_bytes(8, "big")
        self._store.put(key, _encode(self._batch))
        self._batch = []
        self._batches.append((key, self._total))
        while self._batches[0][1] <= self._total - MAX_REMEMBERED:
            self._store.put(self._batches.popleft()[0], None)
