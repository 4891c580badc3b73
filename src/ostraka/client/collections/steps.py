"""The steps of a long change, which takes many small transactions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import TooLarge

STEP_ROWS = 100  # Rows whose entries one transaction adds to a new index, or removes.
STEP_BYTES: Final = 256 << 10  # Bytes of stored or new rows after which a step takes no further rows.
FIRST_PAGE_ROWS: Final = 20  # Rows that are read at a time while their size is unknown.
TXN_OPERATIONS: Final = 128  # Keys in one `Txn`: the default of --max-txn-ops.

Item = TypeVar("Item")


def rows_per_step(rows: int, size: int) -> int:
    """The number of rows that fill a step, if they are like these `rows`, which have `size` bytes together."""
    return STEP_BYTES * rows // max(size, 1) + 1


class RowSteps:
    """Reads the rows for steps. A server limits a page only by its count, so this follows the size of the last rows."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix: Final = prefix
        self._page = FIRST_PAGE_ROWS

    async def next_step(self, t: RowTransaction, after: bytes | None, count: int = 0) -> tuple[list[KeyValue], bool]:
        rows, is_last = await next_step(t, self._prefix, after, count, self._page)
        if size := sum(len(row.value) for row in rows):
            self._page = rows_per_step(len(rows), size)
        return rows, is_last


async def next_step(
    t: RowTransaction, prefix: bytes, after: bytes | None, count: int = 0, page: int = STEP_ROWS
) -> tuple[list[KeyValue], bool]:
    """The pairs for one step of a long change, and True if it is the last step. `count`: by default `STEP_ROWS`."""
    count, size = count or STEP_ROWS, 0
    pairs: list[KeyValue] = []
    async for pair in t.scan(prefix=prefix, after=after, page=min(page, count)):
        if pair.key not in t.writes:
            t.pairs[pair.key] = pair  # It need not be read again.
        pairs.append(pair)
        size += len(pair.value)
        if len(pairs) == count or size >= STEP_BYTES:
            return pairs, False
    return pairs, True


async def in_parts(commit: Callable[[Sequence[Item]], Awaitable[int]], batch: Sequence[Item]) -> None:
    """Commit a batch in order. `commit` takes some first items, and returns their number. Halve what is too large."""
    while batch:
        try:
            count = await commit(batch)
        except TooLarge:  # The size also depends on the indexes.
            if len(batch) == 1:
                raise
            count = len(batch) // 2
            await in_parts(commit, batch[:count])
        batch = batch[count:]


async def read_all(t: RowTransaction, keys: Sequence[bytes]) -> None:
    """Read keys with few requests, for later calls of `value`."""
    keys = [key for key in dict.fromkeys(keys) if key not in t.pairs and key not in t.writes]
    for first in range(0, len(keys), TXN_OPERATIONS):
        some = keys[first : first + TXN_OPERATIONS]
        t.pairs.update(zip(some, await t.get_all(some), strict=True))
