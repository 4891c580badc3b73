"""The reads for one step of a long change, which takes many small transactions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction

STEP_ROWS = 100  # Rows whose entries one transaction adds to a new index, or removes.
STEP_BYTES: Final = 256 << 10  # Bytes after which such a transaction takes no further rows.
TXN_OPERATIONS: Final = 128  # Keys in one `Txn`: the default of --max-txn-ops.


async def next_step(
    t: RowTransaction, prefix: bytes, after: bytes | None, count: int = 0
) -> tuple[list[KeyValue], bool]:
    """The pairs for one step of a long change, and True if it is the last step. `count`: by default `STEP_ROWS`."""
    count, size = count or STEP_ROWS, 0
    pairs: list[KeyValue] = []
    async for pair in t.scan(prefix=prefix, after=after, page=count):
        if pair.key not in t.writes:
            t.pairs[pair.key] = pair  # It need not be read again.
        pairs.append(pair)
        size += len(pair.value)
        if len(pairs) == count or size >= STEP_BYTES:
            return pairs, False
    return pairs, True


async def read_all(t: RowTransaction, keys: Sequence[bytes]) -> None:
    """Read keys with few requests, for later calls of `value`."""
    keys = [key for key in dict.fromkeys(keys) if key not in t.pairs and key not in t.writes]
    for first in range(0, len(keys), TXN_OPERATIONS):
        some = keys[first : first + TXN_OPERATIONS]
        t.pairs.update(zip(some, await t.get_all(some), strict=True))
