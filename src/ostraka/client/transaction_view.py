"""The data as a transaction sees it: one snapshot, changed by its own writes. `transactions` adds the commit.

Evidence: tests/client/transactions/test_transactions.py, which compares random transactions with a dict.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Iterable
from contextlib import nullcontext
from functools import partial
from typing import Any, Final, Self

from ostraka.api import etcd
from ostraka.client.connections import forks
from ostraka.client.connections.calls import UNCOUNTED, Calls
from ostraka.client.connections.inline import is_inline, to_loop
from ostraka.client.durations import Seconds
from ostraka.client.kv import DELETE, RANGE, AsyncBasicKV, AsyncScan
from ostraka.client.levels import Level
from ostraka.client.operations import LAST_KEY
from ostraka.client.own_writes import UNCOMMITTED, Write, add_to_value, with_own_writes
from ostraka.client.results import KeyValue, Order, SortBy
from ostraka.client.savepoints import Savepoints
from ostraka.errors import (
    Compacted,
    Conflict,
    FutureRevision,
    KeyNotFound,
    NotExecuted,
    Refused,
)

MAX_CONCURRENT_READS: Final = 1000
"""Maximum number of concurrent requests for one query whose range contains keys that the transaction has written."""


class SnapshotCompacted(Compacted, Conflict):
    """A compaction has removed a transaction's snapshot. As after any conflict, another attempt may succeed."""


class TransactionView(AsyncBasicKV):
    """Reads one snapshot, keeps the writes, and records the keys and ranges that were read."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._open: bool | None = None  # None: it has not begun. False: it has ended.
        self._snapshot = 0  # The revision of the first read, at which all others read, too.
        self._first_read: Final = asyncio.Lock()
        self._reads: Final[dict[tuple[bytes, bytes], None]] = {}  # All keys and ranges that were read.
        self._writes: Final[dict[bytes, Write]] = {}
        self._savepoints: Final = Savepoints(self._writes)
        self._before: Final[dict[bytes, Any]] = {}  # Written keys as they are in the snapshot; None: missing there.
        self._granted: dict[bytes, Any] = {}  # The pairs of the snapshot that came with the reservation.
        forks.register(self)

    def _after_fork(self) -> None:
        self._open = False

    async def _read(self, path: str, request: Any, timeout: Seconds | None, level: Level) -> Any:
        assert path == RANGE, "transactions have no other reads"
        _refuse_levels(level)
        return await self._range(request, timeout)

    def _new_scan(self, request: Any, timeout: Seconds | None, level: Level) -> AsyncScan:
        return _TransactionScan(self, request, timeout, level)

    async def _read_page(self, request: Any, timeout: Seconds | None, level: Level) -> Any:
        _refuse_levels(level)
        return await self._range(request, timeout, is_page=True)

    async def _put(self, request: etcd.PutRequest, ttl: int | None, timeout: Seconds | None) -> Any:
        self._check_open()
        if request.ignore_lease and request.lease:
            raise Refused("a put with ignore_lease keeps the key's present lease: omit the new lease, or ignore_lease")
        if request.ignore_value and request.value:
            raise Refused("a put with ignore_value keeps the key's present value: omit the new value, or ignore_value")
        reply = etcd.PutResponse(header=etcd.ResponseHeader(revision=UNCOMMITTED))
        value, lease, keeps_lease = request.value, request.lease, False
        if request.prev_kv or request.ignore_value or request.ignore_lease:
            pairs = (await self._range(etcd.RangeRequest(key=request.key), timeout)).kvs
            if request.prev_kv and pairs:
                reply.prev_kv.CopyFrom(pairs[0])
            if not pairs and (request.ignore_value or request.ignore_lease):
                raise KeyNotFound(f"the key {request.key!r} does not exist, so its value or lease can't be kept")
            value = pairs[0].value if request.ignore_value else value
            if request.ignore_lease:
                last = self._writes.get(request.key, Write(None, keeps_lease=bool(pairs[0].lease)))
                lease, ttl, keeps_lease = pairs[0].lease, last.ttl, last.keeps_lease
        self._store(request.key, Write(value, lease, ttl, keeps_lease=keeps_lease))
        return reply

    async def _write(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        assert path == DELETE, "`_put` handles puts"
        query = etcd.RangeRequest(key=request.key, range_end=request.range_end, keys_only=not request.prev_kv)
        pairs = (await self._range(query, timeout)).kvs
        self._before.update({pair.key: pair for pair in pairs if pair.key not in self._writes})
        self._savepoints.before_write([pair.key for pair in pairs])
        self._writes.update({pair.key: Write(None) for pair in pairs})  # An interrupt leaves all or none.
        header = etcd.ResponseHeader(revision=UNCOMMITTED)
        return etcd.DeleteRangeResponse(header=header, deleted=len(pairs), prev_kvs=pairs if request.prev_kv else ())

    async def _range(self, request: Any, timeout: Seconds | None, is_page: bool = False) -> Any:
        """Answer a query, and record its range as read.

        `is_page`: it is a page of a scan, so changes after its last key are no conflict.
        """
        self._check_open()
        query = etcd.RangeRequest()
        query.CopyFrom(request)
        if query.revision not in (0, self._snapshot):  # Old revisions never change, so this can't cause a conflict.
            return await self._calls.unary(RANGE, query, timeout, writes=False)
        reply = await self._read_with_own_writes(query, timeout, is_page)
        if not (is_page and reply.more):
            self._record_reads([(query.key, query.range_end)])
        elif query.sort_order == Order.DESCEND:
            self._record_reads([(reply.kvs[-1].key, query.range_end)])
        else:
            self._record_reads([(query.key, reply.kvs[-1].key + b"\0")])
        return reply

    def _record_reads(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        """Commit only if these ranges are unchanged since the snapshot. An empty end stands for one key."""
        for bounds in ranges:
            self._reads[bounds] = None

    async def _compute_sums(self, keys: list[bytes], timeout: Seconds | None) -> None:
        """Replace each `add` to one of these written keys by a read and a put."""
        for key in keys:
            if self._writes[key].amount is not None:
                pairs = (await self._read_snapshot(etcd.RangeRequest(key=key), timeout)).kvs
                self._record_reads([(key, b"")])
                if (amount := self._writes[key].amount) is not None:  # Another task may have written it meanwhile.
                    value, lease = (pairs[0].value, pairs[0].lease) if pairs else (None, 0)
                    self._store(key, Write(add_to_value(key, value, amount), lease, keeps_lease=bool(lease)))

    async def _read_with_own_writes(self, query: etcd.RangeRequest, timeout: Seconds | None, is_page: bool) -> Any:
        if query.sort_target and not query.sort_order:
            query.sort_order = Order.ASCEND  # Otherwise the server would apply the limit before it sorts.
        written = self._written_keys(query)
        if written:
            self._savepoints.before_read(written)
        await self._compute_sums(written, timeout)
        own = {key: self._writes[key].value for key in written}
        if not own:
            return await self._read_snapshot(query, timeout, is_page)
        wider = etcd.RangeRequest()
        wider.CopyFrom(query)
        if query.limit > 0:
            wider.limit += len(own)  # Own writes may replace or delete that many keys.
        wider.keys_only = query.keys_only and query.sort_target != SortBy.VALUE
        response = await self._read_snapshot(wider, timeout, is_page)
        if len(response.kvs) == response.count or (is_page and not response.more):
            pairs = {pair.key: pair for pair in response.kvs}
            self._before.update((key, pairs.get(key)) for key in own)
        else:
            await self._read_before([key for key in own if key not in self._before], timeout)
        reply = with_own_writes(query, response, own, self._before)
        for pair in reply.kvs:
            if pair.key in own:
                pair.lease = self._writes[pair.key].lease
        return reply

    def _written_keys(self, query: etcd.RangeRequest) -> list[bytes]:
        """The written keys in the range of a query."""
        if not query.range_end:
            return [query.key] if query.key in self._writes else []
        last = query.range_end == LAST_KEY
        return [key for key in self._writes if query.key <= key and (last or key < query.range_end)]

    async def _read_before(self, keys: list[bytes], timeout: Seconds | None) -> None:
        """Read these keys of the snapshot, to know if the own writes have created or replaced them."""
        for first in range(0, len(keys), MAX_CONCURRENT_READS):
            await to_loop()
            some = keys[first : first + MAX_CONCURRENT_READS]
            queries = [etcd.RangeRequest(key=key, keys_only=True) for key in some]
            replies = await asyncio.gather(*(self._read_snapshot(query, timeout) for query in queries))
            for key, reply in zip(some, replies, strict=True):
                self._before[key] = reply.kvs[0] if reply.kvs else None

    async def _read_snapshot(self, query: etcd.RangeRequest, timeout: Seconds | None, is_page: bool = False) -> Any:
        if query.key in self._granted and query == etcd.RangeRequest(key=query.key):
            return etcd.RangeResponse(header={"revision": self._snapshot}, kvs=[self._granted[query.key]], count=1)
        read = partial(self._send_range, query, timeout, is_page)
        if not self._snapshot:
            # Inline, only a signal's handler can read meanwhile, and it would wait for the lock forever.
            async with nullcontext() if is_inline() else self._first_read:
                reply: Any = None if self._snapshot else await read()
                if not self._snapshot:
                    self._choose_snapshot(reply.header.revision)
                    return reply
        query.revision = self._snapshot
        try:
            try:
                query.serializable = True  # A member that has the revision need not ask the others.
                reply = await read()
            except FutureRevision:
                query.serializable = False
                reply = await read()
        except Compacted as error:
            raise SnapshotCompacted(
                f"{error}: the transaction has taken too long, so its snapshot is gone, and nothing was written; "
                "run it again, with less time after its first read"
            ) from None
        reply.header.revision = self._snapshot
        return reply

    def _send_range(
        self,
        query: etcd.RangeRequest,
        timeout: Seconds | None,
        is_page: bool,
        metadata: tuple[tuple[str, str], ...] = (),
    ) -> Awaitable[Any]:
        metadata = (*UNCOUNTED, *metadata) if is_page else metadata
        return self._calls.unary(RANGE, query, timeout, writes=False, metadata=metadata)

    def _choose_snapshot(self, revision: int) -> None:
        """Read at this revision from now on. It is that of the first read."""
        self._snapshot = revision

    def _store(self, key: bytes, write: Write) -> None:
        self._savepoints.before_write((key,))
        self._writes[key] = write

    def _put_all(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Set many keys, without the messages and the coroutine that `put` needs for each."""
        self._check_open()
        writes = {key: Write(value) for key, value in pairs}
        self._savepoints.before_write(writes)
        self._writes.update(writes)

    def _without_later_writes(self) -> Self:
        """A view for reads, which count as this transaction's, but don't show what it writes from now on."""
        assert self._snapshot, "the view would choose another snapshot"
        view = copy.copy(self)
        vars(view)["_writes"] = dict(self._writes)
        return view

    def _check_open(self) -> None:
        if not self._open:
            raise NotExecuted("a transaction can only be used within its own `with` or `async with`, and process")


class _TransactionScan(AsyncScan):
    """The keys that existed when the scan began, with the transaction's changes, whatever the size of its pages.

    Otherwise a loop that moves each key ahead would meet it again on a later page.
    """

    def __init__(
        self, transaction: TransactionView, request: etcd.RangeRequest, timeout: Seconds | None, level: Level
    ) -> None:
        super().__init__(transaction, request, timeout, level)
        is_past = request.revision not in (0, transaction._snapshot)
        self._writes: Final = {} if is_past else transaction._writes
        self._earlier: Final = {key: self._writes.get(key) for key in transaction._written_keys(request)}

    async def __anext__(self) -> KeyValue:
        while True:
            pair = await super().__anext__()
            if self._is_unchanged(pair.key):
                return pair
            earlier = self._earlier.get(pair.key)
            existed = pair.create_revision != UNCOMMITTED if earlier is None else earlier.value is not None
            if existed and (current := await self._kv.get(pair.key, timeout=self._timeout)) is not None:
                return pair if self._request.keys_only else current

    def _pop(self) -> KeyValue | None:
        return self._page.pop() if self._page and self._is_unchanged(self._page[-1].key) else None

    def _is_unchanged(self, key: bytes) -> bool:
        """True if the transaction has not written this key since the scan began."""
        return self._writes.get(key) is self._earlier.get(key)


def _refuse_levels(level: Level) -> None:
    if level.consistency:
        raise ValueError("all reads of a transaction see one snapshot: omit consistency and max_staleness")
