"""`RowTransaction`: the interface of a transaction for collections.

A change of a row reads several keys, and some of them repeatedly. So this class fetches keys together, and remembers
them. It is the only way in which collections reach a transaction's state, and it knows nothing of their format.

Follows:  FoundationDB's layers.
Evidence: tests/client/collections/test_collection_requests.py.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Concatenate, Final, cast

from ostraka.api import etcd
from ostraka.api.mapped_ranges import mapped_pairs, mapping_metadata
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.inline import to_loop
from ostraka.client.durations import Seconds
from ostraka.client.kv import TXN, AsyncBasicKV
from ostraka.client.layers import LayerClient, calls_of, transact
from ostraka.client.own_writes import UNCOMMITTED, Write
from ostraka.client.results import KeyValue, key_value
from ostraka.client.transaction_view import SnapshotCompacted, TransactionView
from ostraka.client.transactions import Arguments, AsyncTransaction, Result
from ostraka.errors import Compacted, FutureRevision, Overloaded, Refused

__all__ = ["UNCOMMITTED", "RowTransaction", "SnapshotCompacted", "read_only", "rows_in", "transact_rows"]


class RowTransaction:
    """A transaction of rows. Get one from `rows_in`, `transact_rows` or `read_only`."""

    def __init__(self, view: TransactionView) -> None:
        self._use(view)
        self._loaded: Final[dict[bytes, KeyValue | None]] = {}  # Pairs of the snapshot that are not yet read.
        self.pairs: Final[dict[bytes, KeyValue | None]] = {}
        """The snapshot's pairs that `value` need not fetch. Add only keys that this transaction has read."""
        self.afterwards: Final[dict[bytes, Any]] = {}
        """Writes that follow a successful end, by key. Each has a coroutine method `store`."""
        self.exclusive: Final = asyncio.Lock()
        """For changes that take several calls, if tasks share the transaction."""

    def _use(self, view: TransactionView) -> None:
        self._view = view
        self.get, self.range, self.scan = view.get, view.range, view.scan
        self.writes: Mapping[bytes, Write] = view._writes
        """The last write of each key."""

    @property
    def snapshot(self) -> int:
        """The revision of all reads. 0: there was none yet."""
        return self._view._snapshot

    def belongs_to(self, client: LayerClient) -> bool:
        return self._view._calls is calls_of(client)

    def check_open(self) -> None:
        """Raises NotExecuted if the transaction has ended."""
        self._view._check_open()

    def _expect(self, call: Coroutine[Any, Any, Any], is_read: bool) -> None:
        """For `awaited_in`."""
        assert isinstance(self._view, AsyncTransaction), "only a program's transaction has its calls"
        self._view._expect(call, is_read)

    # ---- Single keys -------------------------------------------------------------------------------------------------

    async def value(self, key: bytes) -> bytes | None:
        """The value of a key that gets no `add`, or None. Unlike `get`, it asks the cluster at most once."""
        view = self._view
        view._check_open()
        if key in self.writes:
            view._savepoints.before_read((key,))
            return self.writes[key].value
        if key not in self.pairs:
            if key in self._loaded:
                view._record_reads([(key, b"")])
                self.pairs[key] = self._loaded.pop(key)
            else:
                self.pairs[key] = await AsyncBasicKV.get(view, key)
        return None if (pair := self.pairs[key]) is None else pair.value

    def revision_of(self, key: bytes) -> int:
        """The revision of the last change of a key whose `value` is known; 0: it is missing."""
        return UNCOMMITTED if key in self.writes else getattr(self.pairs[key], "mod_revision", 0)

    def set(self, key: bytes, value: bytes | None) -> None:
        """Put or delete (None) a key, without reading it."""
        self._view._check_open()
        self._view._store(key, Write(value))

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """Discard the writes of a block if it raises. No other task may use the transaction meanwhile."""
        earlier = dict(self.writes)
        try:
            yield
        except Exception:
            self._view._writes.clear()
            self._view._writes.update(earlier)
            raise

    # ---- Several keys in one request ---------------------------------------------------------------------------------

    async def get_all(self, keys: Sequence[bytes]) -> list[KeyValue | None]:
        """The pairs of different keys, usually with one request. Own writes may be missing from them."""
        await self.load(keys)
        pairs = {key: self._loaded.pop(key) for key in keys if key in self._loaded}
        self._view._record_reads([(key, b"") for key in pairs])
        if rest := [key for key in keys if key not in pairs]:
            await to_loop()
            fetched = await asyncio.gather(*(AsyncBasicKV.get(self._view, key) for key in rest))
            pairs.update(zip(rest, fetched, strict=True))
        return [pairs[key] for key in keys]

    async def load(self, keys: Sequence[bytes]) -> None:
        """Fetch keys for `value` and `get_all` with one request. Only those that are used count as read.

        The request names no revision, since a sharded keyspace would then read its keys one by one. So it may show keys
        that have changed since the snapshot. These are read again when they are needed.
        """
        view = self._view
        view._check_open()
        keys = [key for key in keys if key not in self._loaded and key not in view._granted]
        if len(keys) < 2:
            return
        request = etcd.TxnRequest()
        for key in keys:
            request.success.add().request_range.key = key
        async with view._first_read if not view._snapshot else nullcontext():
            try:
                reply = await view._calls.unary(TXN, request, writes=False, retries_overloaded=False)
            except (Refused, Overloaded):  # For example, `--max-txn-ops` is low, or the values are large.
                return
            if not view._snapshot:
                view._choose_snapshot(reply.header.revision)
        for key, response in zip(keys, reply.responses, strict=True):
            pair = key_value(kvs[0]) if (kvs := response.response_range.kvs) else None
            if (reply.header.revision if pair is None else pair.mod_revision) <= view._snapshot:
                self._loaded[key] = pair

    async def ranges(self, queries: Sequence[etcd.RangeRequest]) -> list[Any]:
        """Answer several queries after the first read, usually with one request."""
        view = self._view
        view._check_open()
        if len(queries) > 1 and not any(map(view._written_keys, queries)):
            request = etcd.TxnRequest()
            for query in queries:
                request.success.add(request_range=query).request_range.revision = view._snapshot
            with suppress(Refused, Compacted, FutureRevision):  # Single queries succeed, or raise the usual errors.
                reply = await view._calls.unary(TXN, request, writes=False)
                view._record_reads([(query.key, query.range_end) for query in queries])
                return [response.response_range for response in reply.responses]
        return [await view._range(query, None) for query in queries]

    # ---- Scans -------------------------------------------------------------------------------------------------------

    def pages(
        self, start: bytes, end: bytes, after: bytes | None, reverse: bool, page: int
    ) -> Callable[[], Awaitable[list[KeyValue]]]:
        """A function that returns the next page of a range, and then empty ones. The range must get no writes."""
        return self._view.scan(start, end, after=after, reverse=reverse, page=page)._next_pairs

    def without_later_writes(self) -> RowTransaction:
        """A view for reads, which count as this transaction's, but don't show what it writes from now on."""
        earlier = copy.copy(self)
        earlier._use(self._view._without_later_writes())
        return earlier

    def load_with_first_read(self, prefix: bytes, additional_key: bytes) -> None:
        """Ask for the mapped keys of the first range: see `api.mapped_ranges`. `load` skips those that have come."""
        assert isinstance(self._view, _ReadOnlyView), "only `read_only` maps ranges"
        self._view.mapping = mapping_metadata(prefix, additional_key)
        self._view.mapped = self._loaded

    def load_with_later_pages(self) -> None:
        """After `load_with_first_read`: also ask for the mapped keys of each later page."""
        assert isinstance(self._view, _ReadOnlyView), "only `read_only` maps ranges"
        self._view.maps_pages = True


class _ReadOnlyView(TransactionView):
    """A snapshot that is never committed, and so needs no end."""

    def __init__(self, calls: Calls) -> None:
        super().__init__(calls)
        self._open = True
        self.mapping: tuple[tuple[str, str], ...] = ()  # Metadata for the first read.
        self.maps_pages = False  # True if the later pages of scans have that metadata, too.
        self.mapped: dict[bytes, KeyValue | None] = {}  # Receives the mapped pairs.

    def _record_reads(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        """No commit checks them, and they would grow with a scan."""

    def _store(self, key: bytes, write: Write) -> None:
        raise AssertionError("this write would never be committed")

    async def _send_range(
        self,
        query: etcd.RangeRequest,
        timeout: Seconds | None,
        is_page: bool,
        metadata: tuple[tuple[str, str], ...] = (),
    ) -> Any:
        mapping = self.mapping if not self._snapshot or (is_page and self.maps_pages) else ()
        reply = await super()._send_range(query, timeout, is_page, (*metadata, *mapping))
        if mapping:
            self.mapped.update({pair.key: pair for pair in map(key_value, mapped_pairs(reply))})
        return reply


def rows_in(transaction: AsyncTransaction) -> RowTransaction:
    """The `RowTransaction` of a transaction. All collections share it."""
    layers = transaction._layers  # Threads may share the transaction, so the first one wins.
    return cast(RowTransaction, layers.get("rows") or layers.setdefault("rows", RowTransaction(transaction)))


def read_only(client: LayerClient) -> RowTransaction:
    """A new transaction for reads. It needs no end, and does not record what it reads."""
    return RowTransaction(_ReadOnlyView(calls_of(client)))


def transact_rows(
    client: LayerClient,
    function: Callable[Concatenate[RowTransaction, Arguments], Awaitable[Result]],
    /,
    *args: Arguments.args,
    **kwargs: Arguments.kwargs,
) -> Awaitable[Result]:
    """Run a function in a new transaction, and again after each conflict."""
    return transact(client, lambda transaction: function(rows_in(transaction), *args, **kwargs))
