"""Reads of single keys wait for the disk before they are executed, so that they don't stop other clients."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from ostraka.database.commands import Range, Txn
from ostraka.database.mvcc import rows_at_revision
from ostraka.errors import StorageError
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import Result, Steps, Wait
from ostraka.sharding.routing import owner_of
from ostraka.storage.table.table import Prefetcher

MAX_LOADS_PER_KEY: Final = 16
"""A read at an earlier revision follows links from row to row. And a damaged row never gets into memory."""


def after_loading(
    prefetcher: Prefetcher, rpc: Rpc, query: Range | Txn, execute: Callable[[], Steps[Result] | None]
) -> Steps[Result]:
    """Load the rows of the query's single keys, and then execute it as usual, with all its checks."""
    for key, revision in _single_keys(query):
        for _ in range(MAX_LOADS_PER_KEY):
            if rpc.call.over or (load := prefetcher.probe(partial(_touch, rpc, key, revision))) is None:
                break
            yield Wait(load)
    steps = execute()
    return None if steps is None else (yield from steps)


def _single_keys(query: Range | Txn) -> Iterator[tuple[bytes, int]]:
    if isinstance(query, Txn):
        yield from [(each.key, 0) for each in query.compares if not each.range_end]
        for operation in query.success + query.failure:
            if isinstance(operation, Range | Txn):
                yield from _single_keys(operation)
    elif not query.range_end:
        yield query.key, query.revision


def _touch(rpc: Rpc, key: bytes, revision: int) -> None:
    """Read the rows of a key, if this node has them."""
    keyspace = rpc.keyspace
    if keyspace is None:
        group = None if rpc.member.host.stopped else rpc.member.group
    else:
        snapshot = None if rpc.member.host.stopped else keyspace.snapshot_now()
        group = None if snapshot is None else keyspace.groups.get(owner_of(snapshot.ranges, key, snapshot.timestamp))
    with contextlib.suppress(StorageError):  # The read itself reports it.
        if group is not None and revision > 0:
            next(rows_at_revision(group.table, key, b"", revision), None)
        elif group is not None:
            group.table.get(b"c" + key)
