"""`get_many`: the rows of many keys at one revision.

Evidence: tests/client/collections/test_get_many.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from ostraka.api import etcd
from ostraka.client.collections.bulk import BATCH_READS
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.row_types import Row
from ostraka.client.row_transaction import RowTransaction, read_only, transact_rows


def key_list(keys: Iterable[Any]) -> list[Any]:
    """The argument of `get_many` as a list. Raises TypeError for a single key."""
    if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
        raise TypeError(f"get_many takes a list of keys, not one {type(keys).__name__}: use get() for one key")
    return list(keys)


async def read_rows(reader: RowReader[Row], spellings: Sequence[Sequence[bytes]]) -> list[Row | None]:
    """For the spellings of each key, its row or None."""
    client, indexes = reader.client, reader.indexes
    candidates = [[indexes.row_prefix + encoded for encoded in of_key] for of_key in spellings]
    keys = list(dict.fromkeys(key for of_key in candidates for key in of_key))

    async def read(t: RowTransaction) -> dict[bytes, bytes | None]:
        values = {key: await t.value(key) for key in keys if key in t.writes}
        unwritten = [key for key in keys if key not in values]
        for first in range(0, len(unwritten), BATCH_READS):
            some = unwritten[first : first + BATCH_READS]
            values.update(zip(some, await _values(t, some), strict=True))
        return values

    values = await (transact_rows(client, read) if reader.own is None else read(reader.own))
    rows: list[Row | None] = []
    for of_key in candidates:
        stored = [(key, data) for key in of_key if (data := values[key]) is not None]
        rows.append((await reader.row(*stored[0]))[0] if stored else None)
    if any(row is None for row in rows) and not indexes.is_key_checked:
        await indexes.check_lookup(read_only(client))  # In the program's transaction, this would cause conflicts.
    return rows


async def _values(t: RowTransaction, keys: Sequence[bytes]) -> list[bytes | None]:
    if not t.snapshot:
        return [None if pair is None else pair.value for pair in await t.get_all(keys)]
    # After any later write, `get_all` would need another request for each missing key.
    replies = await t.ranges([etcd.RangeRequest(key=key) for key in keys])
    return [reply.kvs[0].value if reply.kvs else None for reply in replies]
