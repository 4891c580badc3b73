"""Methods for keys and values, which clients, sessions and transactions have in common."""

from __future__ import annotations

import math
from collections.abc import Coroutine, Iterator, Mapping
from typing import Any, Final, Self

from ostraka.api import etcd
from ostraka.api.ttl_leases import ttl_in_id
from ostraka.client import outside_writes, results
from ostraka.client.connections.calls import FIRST_RETRY_PAUSE, MAX_RETRY_PAUSE, Calls
from ostraka.client.connections.inline import to_loop
from ostraka.client.durations import Seconds
from ostraka.client.lease import check_ttl
from ostraka.client.levels import Level
from ostraka.client.operations import (
    LAST_KEY,
    BoundTxn,
    CreateRevision,
    Delete,
    Get,
    Key,
    LeaseOf,
    Put,
    Txn,
    ValueData,
    as_bytes,
)
from ostraka.client.results import DeleteResult, KeyValue, Order, PutResult, RangeResult, SortBy, TxnResult
from ostraka.client.ttl_leases import seconds_left, write_with_ttls
from ostraka.errors import FutureRevision, Refused
from ostraka.model.consistency import Consistency
from ostraka.transport import clocks

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
DELETE: Final = "/etcdserverpb.KV/DeleteRange"
TXN: Final = "/etcdserverpb.KV/Txn"
COMPACT: Final = "/etcdserverpb.KV/Compact"
COMMIT: Final = "/ostraka.v1.Transactions/Commit"
PAGE: Final = 1000  # Default number of keys in one request of a scan.
MAX_REVISION_WAIT: Final = 2.0  # Seconds for which a scan asks for a member that has its revision.


class AsyncBasicKV:
    """Base class of clients, sessions and transactions, with the methods that read and write keys.

    Keys and values are bytes; a str is encoded as UTF-8. `timeout`: seconds; None: that of the client.

    Reads are linearizable by default. `consistency`: "linearizable", "bounded", "session" (only in a session) or
    "eventual", which need less time and also work while the member can't reach the others. `max_staleness`: for bounded
    reads, the maximum age of the data in seconds. docs/use/reads.md compares the levels.

    Methods that only read raise NotExecuted or a subclass. Others may also raise OutcomeUnknown or a subclass.
    """

    _calls: Calls

    async def _read(self, path: str, request: Any, timeout: Seconds | None, level: Level) -> Any:
        raise NotImplementedError

    async def _read_page(self, request: Any, timeout: Seconds | None, level: Level) -> Any:
        """Read a page of a scan. The reply may be a `ColumnResponse`, which has no `count`."""
        level.is_page = True
        return await self._read(RANGE, request, timeout, level)

    async def _write(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        raise NotImplementedError

    async def _put(self, request: etcd.PutRequest, ttl: int | None, timeout: Seconds | None) -> Any:
        if ttl is None:
            reply = await self._write(PUT, request, timeout)
            outside_writes.record(self._calls, (request.key,), reply.header.revision)
            return reply

        async def put_with(leases: Mapping[int, int]) -> Any:
            request.lease = leases[ttl]
            return await self._put(request, None, timeout)

        return await write_with_ttls(self._calls, {ttl: [request.key]}, put_with, timeout)

    async def put(
        self,
        key: Key,
        value: ValueData = b"",
        *,
        ttl: Seconds | None = None,
        lease: int = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout: Seconds | None = None,
    ) -> PutResult:
        """Set a key. `ttl`: it is deleted after these seconds. `lease`: it is deleted with the lease of this id.

        `ignore_value`, `ignore_lease`: keep the value or lease of the key, which must exist.
        """
        request = Put(key, value, lease, prev_kv, ignore_value, ignore_lease).message()
        if ttl is not None:
            ttl = check_ttl(ttl)
            if lease or ignore_lease:
                raise ValueError("a key with a ttl gets a new lease: omit lease and ignore_lease")
        return results.put_result(await self._put(request, ttl, timeout))

    async def get(
        self,
        key: Key,
        *,
        revision: int = 0,
        serializable: bool = False,
        consistency: str = "",
        max_staleness: Seconds = 0.0,
        timeout: Seconds | None = None,
    ) -> KeyValue | None:
        """The key-value pair at `revision` (0: the latest); None if the key does not exist.

        `serializable`: read from one member, which may lag behind. On servers of etcd, this replaces `consistency`.
        """
        request = etcd.RangeRequest(key=as_bytes(key), revision=revision, serializable=serializable)
        kvs = (await self._read(RANGE, request, timeout, Level(consistency, max_staleness))).kvs
        return results.key_value(kvs[0]) if kvs else None

    async def get_prefix(
        self,
        prefix: Key,
        *,
        limit: int = 0,
        revision: int = 0,
        order: Order = Order.NONE,
        sort_by: SortBy = SortBy.KEY,
        serializable: bool = False,
        keys_only: bool = False,
        consistency: str = "",
        max_staleness: Seconds = 0.0,
        timeout: Seconds | None = None,
    ) -> RangeResult:
        """The keys that begin with `prefix`; all keys if it is empty."""
        query = Get(
            prefix=prefix,
            limit=limit,
            revision=revision,
            order=order,
            sort_by=sort_by,
            serializable=serializable,
            keys_only=keys_only,
        )
        level = Level(consistency, max_staleness)
        return results.range_result(await self._read(RANGE, query.message(), timeout, level), level.staleness)

    async def range(
        self,
        key: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        limit: int = 0,
        revision: int = 0,
        order: Order = Order.NONE,
        sort_by: SortBy = SortBy.KEY,
        serializable: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        consistency: str = "",
        max_staleness: Seconds = 0.0,
        timeout: Seconds | None = None,
    ) -> RangeResult:
        """The keys with `key` ≤ key < `end`, or with `prefix`: see `Get`."""
        query = Get(
            key,
            end,
            prefix,
            limit,
            revision,
            order,
            sort_by,
            serializable,
            keys_only,
            count_only,
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        )
        level = Level(consistency, max_staleness)
        return results.range_result(await self._read(RANGE, query.message(), timeout, level), level.staleness)

    def scan(
        self,
        key: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        after: Key | None = None,
        reverse: bool = False,
        revision: int = 0,
        page: int = PAGE,
        keys_only: bool = False,
        serializable: bool = False,
        consistency: str = "",
        max_staleness: Seconds = 0.0,
        timeout: Seconds | None = None,
    ) -> AsyncScan:
        """All keys of a range in order, read in pages of `page` keys, all at one revision.

        `reverse`: begin with the last key. `after`: continue an earlier scan whose last key was this one.

        The revision is `revision`, or that of the first page. `timeout` is for each page. Raises Compacted
        while iterating if that revision is compacted meanwhile.
        """
        order = Order.DESCEND if reverse else Order.NONE
        query = Get(key, end, prefix, page, revision, order, keys_only=keys_only, serializable=serializable)
        scan = self._new_scan(query.message(), timeout, Level(consistency, max_staleness))
        if after is not None:
            scan._continue_after(as_bytes(after))
        return scan

    def _new_scan(self, request: Any, timeout: Seconds | None, level: Level) -> AsyncScan:
        return AsyncScan(self, request, timeout, level)

    async def delete(
        self,
        key: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        prev_kv: bool = False,
        timeout: Seconds | None = None,
    ) -> DeleteResult:
        r"""Delete a key or a range, in one revision. If there are no such keys, there is no new revision.

        An empty prefix raises ValueError. To delete all keys, call `delete("\0", "\0")`.
        """
        request = Delete(key, end, prefix, prev_kv).message()
        return results.delete_result(await self._write(DELETE, request, timeout))


class AsyncKV(AsyncBasicKV):
    """Base class of clients and sessions: the methods of `AsyncBasicKV`, etcd's transactions, TTLs and compactions."""

    def txn(self) -> BoundTxn[Coroutine[Any, Any, TxnResult]]:
        """A new transaction. Example: `await client.txn().when(…).then(…).otherwise(…).commit()`."""
        return BoundTxn(send=self.commit)

    async def commit(
        self, txn: Txn, timeout: Seconds | None = None, *, consistency: str = "", max_staleness: Seconds = 0.0
    ) -> TxnResult:
        """Execute a transaction. `consistency`, `max_staleness`: for transactions that only read."""
        if not txn.only_reads():
            reply = await self._write(TXN, request := txn.message(), timeout)
            outside_writes.record(self._calls, _keys_put_by(request, reply), reply.header.revision)
            return results.txn_result(reply)
        level = Level(consistency, max_staleness)
        return results.txn_result(await self._read(TXN, txn.message(), timeout, level))

    async def ttl(self, key: Key, *, timeout: Seconds | None = None) -> float | None:
        """The seconds until a key expires, rounded up. `math.inf`: it has no TTL or lease. None: it does not exist."""
        ended = 0
        while (pair := await self.get(key, consistency=Consistency.LINEARIZABLE, timeout=timeout)) is not None:
            if not pair.lease:
                return math.inf
            if pair.mod_revision == ended:  # etcd forgets a lease just before its keys.
                break
            if (seconds := await seconds_left(self._calls, pair.lease, timeout)) is not None:
                return seconds
            ended = pair.mod_revision  # The key has expired meanwhile, or has got another lease.
        return None

    async def touch(self, key: Key, ttl: Seconds, *, timeout: Seconds | None = None) -> bool:
        """Let a key expire `ttl` seconds from now, and keep its value. Returns False if it does not exist.

        Raises Refused if the key has a lease that is not from a `ttl`, as that of a lock is.
        """
        seconds, name = check_ttl(ttl), as_bytes(key)
        pair = await self.get(name, consistency=Consistency.LINEARIZABLE, timeout=timeout)
        if pair is None:
            return False
        if pair.lease and not ttl_in_id(pair.lease):
            raise Refused(
                f"the key {name!r} has the lease {pair.lease:x} of a lock or a program, or a TTL from release 0.12.0 "
                "or earlier, so nothing was done: renew that lease, or take the key from it with "
                "put(key, ignore_value=True, ttl=…)"
            )
        is_same_key = CreateRevision(name) == pair.create_revision

        async def attach(leases: Mapping[int, int]) -> TxnResult:
            put = Txn().when(LeaseOf(name) == pair.lease).then(Put(name, lease=leases[seconds], ignore_value=True))
            return await self.commit(Txn().when(is_same_key).then(put), timeout)

        # If a concurrent write has replaced the lease, this call counts as made just before it, and has nothing left
        # to do. With retries instead, n concurrent calls for one key would need n² requests.
        return (await write_with_ttls(self._calls, {seconds: [name]}, attach, timeout)).succeeded

    async def compact(self, revision: int, *, physical: bool = False, timeout: Seconds | None = None) -> int:
        """Compact the history before `revision`, and return the store's revision. `physical`: wait for the removal."""
        request = etcd.CompactionRequest(revision=revision, physical=physical)
        return int((await self._write(COMPACT, request, timeout)).header.revision)


def _keys_put_by(txn: Any, reply: Any) -> Iterator[bytes]:
    for operation, response in zip(txn.success if reply.succeeded else txn.failure, reply.responses, strict=False):
        if operation.HasField("request_put"):
            yield operation.request_put.key
        yield from _keys_put_by(operation.request_txn, response.response_txn)


class AsyncScan:
    """All keys of a range: iterate over it with `async for`."""

    def __init__(self, kv: AsyncBasicKV, request: Any, timeout: Seconds | None, level: Level | None = None) -> None:
        self._kv: Final = kv
        self._request: Final = request
        self._timeout: Final = timeout
        self._level: Final = level or Level()
        self._page: list[KeyValue] = []  # The remaining keys of the last page, in reverse order.
        self._more = True  # True if there may be another page.
        self._is_certain = False  # True if a member has the revision.

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyValue:
        if self._page:
            return self._page.pop()
        await to_loop()  # An interrupt must not lose a page.
        if not self._page:
            self._page = (await self._next_pairs())[::-1]
        if not self._page:
            raise StopAsyncIteration
        return self._page.pop()

    def _pop(self) -> KeyValue | None:
        """The next pair, if it needs no request. A blocking scan then saves the cost of running a coroutine."""
        return self._page.pop() if self._page else None

    async def _next_pairs(self) -> list[KeyValue]:
        """The next page that is not empty. Empty: the scan has ended."""
        while self._more:
            reply = await self._next_page()
            if not self._request.revision:
                self._request.revision = reply.header.revision
                self._is_certain = True
                self._level.continue_at(reply.header)
            self._more = reply.more
            if pairs := results.key_values(reply):
                self._continue_after(pairs[-1].key)
                return pairs
        return []

    def _continue_after(self, key: bytes) -> None:
        """Remove this key from the range, and all that the scan would return before it."""
        request = self._request
        start, end = request.key, None if request.range_end == LAST_KEY else request.range_end or request.key + b"\0"
        if request.sort_order == Order.DESCEND:
            end = key if end is None else min(end, key)
        else:
            start = max(start, key + b"\0")
        self._more = self._more and (end is None or start < end)
        request.key, request.range_end = start, end or LAST_KEY

    async def _next_page(self) -> Any:
        """Read a page. A member that lags behind may lack the revision of the first one: then ask the next member."""
        pause, waited = FIRST_RETRY_PAUSE, 0.0
        while True:
            try:
                return await self._kv._read_page(self._request, self._timeout, self._level)
            except FutureRevision:
                if not self._is_certain or waited >= MAX_REVISION_WAIT:
                    raise
            await clocks.sleep(pause)
            waited, pause = waited + pause, min(2 * pause, MAX_RETRY_PAUSE)
