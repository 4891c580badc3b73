"""Gets and read-only transactions of clients whose rows may be on the disk: see `node.reads.cold`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from ostraka.database.commands import Range, Txn
from ostraka.model.machine import TableView
from ostraka.node.reads.cold import KeyLoader
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import Result, Steps, Wait
from ostraka.storage.table.table import Prefetcher


def after_loading(
    prefetcher: Prefetcher, rpc: Rpc, query: Range | Txn, execute: Callable[[], Steps[Result] | None]
) -> Steps[Result]:
    """Load the rows of the query's single keys, and then execute it as usual, with all its checks."""
    if keys := list(_single_keys(query)):
        yield Wait(partial(KeyLoader(prefetcher, partial(_table_of, rpc)).load, keys))
    steps = execute()
    return None if steps is None else (yield from steps)


def _single_keys(query: Range | Txn) -> Iterator[tuple[bytes, int]]:
    if isinstance(query, Txn):
        yield from [(compare.key, 0) for compare in query.compares if not compare.range_end]
        for operation in query.success + query.failure:
            if isinstance(operation, Range | Txn):
                yield from _single_keys(operation)
    elif not query.range_end:
        yield query.key, query.revision


def _table_of(rpc: Rpc, key: bytes) -> TableView | None:
    """The table with this key, if this node has it and the call still waits."""
    return None if rpc.call.over or rpc.member.host.stopped else rpc.keyspace.table_of(key)
