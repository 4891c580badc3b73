"""The keys that a request names, for logs and errors. They never contain a value."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, Put, ReserveKeys, Txn

MAX_SEARCHED_RANGES: Final = 1000  # The operations of a transaction among which the shown ones are chosen.

_find_index_values: Final = re.compile(rb"/@index/[^/]*/(?P<values>.)", re.DOTALL).search


class NamedRange(NamedTuple):
    """A key or a range in a request, given as in `Range`."""

    key: bytes
    end: bytes = b""
    is_written: bool = False


def loggable_part(key: bytes) -> bytes:
    """The part of a key that a log may show. An index entry has values of its row: see `client.collections.entries`."""
    entry = _find_index_values(key)
    return key if entry is None else key[: entry.start("values")]


def named_ranges(path: str, request: Any, limit: int | None = MAX_SEARCHED_RANGES) -> list[NamedRange]:
    """The keys in a request of this method. `request`: its bytes, a parser's result, or a command."""
    if isinstance(request, bytes):
        try:
            request = METHODS[path].request.FromString(request)
        except DecodeError:
            return []
    return [named for named in islice(_ranges_of(request), limit) if named.key or named.end]


def _ranges_of(request: Any) -> Iterator[NamedRange]:
    """Only the fields with keys are read, so no value or password can leak."""
    if isinstance(request, CommitTransaction | ReserveKeys):
        yield from (NamedRange(key, end) for key, end in request.reads)
    elif isinstance(request, bytes):  # One of a reservation's writes.
        yield NamedRange(request, is_written=True)
    elif isinstance(key := getattr(request, "key", None), bytes) and not hasattr(request, "as_range"):
        is_written = isinstance(request, Put | Add | DeleteRange | etcd.Write)
        yield NamedRange(key, getattr(request, "range_end", b""), is_written)
    elif isinstance(request, etcd.LockRequest | etcd.CampaignRequest | etcd.LeaderRequest):
        yield NamedRange(request.name)
    for part in _parts_of(request):
        yield from _ranges_of(part)


def _parts_of(request: Any) -> Iterator[Any]:
    """The operations and messages within a request that can have keys."""
    if hasattr(request, "as_range"):  # The KV service's `Read`.
        yield request.as_range()
    elif isinstance(request, tuple):  # A parser's result, with the command first.
        yield request[0]
    elif isinstance(request, Txn):
        yield from chain(request.compares, request.success, request.failure)
    elif isinstance(request, etcd.TxnRequest):
        yield from chain(request.compare, request.success, request.failure)
    elif isinstance(request, etcd.RequestOp):
        yield from (request.request_range, request.request_put, request.request_delete_range, request.request_txn)
    elif isinstance(request, etcd.CommitRequest | etcd.ReserveRequest):
        yield from chain(request.reads, request.writes)
    elif isinstance(request, CommitTransaction | ReserveKeys):
        yield from request.writes
    elif isinstance(request, etcd.ProclaimRequest | etcd.ResignRequest):
        yield request.leader
