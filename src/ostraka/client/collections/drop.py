"""`drop`: the removal of a whole collection.

One deletion removes all keys at one revision. Each writer reads the schema, so it commits before that, or begins a new
collection. But a sharded keyspace refuses a large deletion, the default one answers it after the client's timeout, and
each watch would get all its events at once. So a large collection first shrinks, in transactions that delete rows with
their entries. Nothing here needs the rows' class, or writes a value, which a full database would refuse.

Evidence: tests/client/collections/test_drop.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.client.collections.entries import deletion_size
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.schema import Schema, decode_schema
from ostraka.client.collections.steps import STEP_BYTES, in_parts, next_step
from ostraka.client.layers import LayerClient
from ostraka.client.row_transaction import RowTransaction, read_only, transact_rows
from ostraka.errors import TooLarge
from ostraka.model import key_layouts

MAX_DELETED_KEYS: Final = 2000  # Keys that the last deletion removes.


async def drop(client: LayerClient, indexes: Indexes) -> None:
    """Delete all keys of a collection."""
    prefix = indexes.name.encode() + key_layouts.COLLECTION
    while await _is_large(client, prefix):
        after = None  # Without it, the server would pass over all deleted rows again in each step.
        while after := await _step(client, indexes, after):
            pass
    await client.delete(prefix=prefix)


async def _is_large(client: LayerClient, prefix: bytes) -> bool:
    keys = client.scan(prefix=prefix, page=MAX_DELETED_KEYS + 1, keys_only=True)  # A count would visit all keys.
    return all([await anext(keys, None) for _ in range(MAX_DELETED_KEYS + 1)])


async def _step(client: LayerClient, indexes: Indexes, after: bytes | None) -> bytes | None:
    try:
        return await transact_rows(client, _shrink, indexes, after)
    except TooLarge:  # The next row has too many entries: see `row_deletion`, whose way would need puts.
        t = read_only(client)
        rows, _ = await indexes.rows.next_step(t, after, 1)
        if not rows:
            raise
    keys = await _keys_of(t, indexes, rows[0].key)
    await in_parts(lambda part: transact_rows(client, _delete, part), keys)
    return rows[0].key


async def _shrink(t: RowTransaction, indexes: Indexes, after: bytes | None) -> bytes | None:
    """Delete the next rows with their entries, and return the last one's key. Without any rows, delete other keys."""
    last, size = None, 0
    for row in (await indexes.rows.next_step(t, after))[0]:
        keys = await _keys_of(t, indexes, row.key)
        row_size = deletion_size(keys)
        if size >= STEP_BYTES or (size and row_size >= STEP_BYTES):
            break
        await _delete(t, keys)
        last = row.key
        size += row_size
    if last is None and after is None:
        name = indexes.name.encode()
        others = {pair.key for pair in (await next_step(t, name + key_layouts.COLLECTION, None))[0]}
        await _delete(t, sorted(others - {name + key_layouts.SCHEMA, name + key_layouts.FORMS}))
    return last


async def _keys_of(t: RowTransaction, indexes: Indexes, key: bytes) -> list[bytes]:
    """The keys of a row's entries and marks, and then its own."""
    stored = await t.value(indexes.name.encode() + key_layouts.SCHEMA)
    schema = Schema(()) if stored is None else decode_schema(indexes.name, stored)
    return [*await indexes.changed_entries(t, schema.in_use, key.removeprefix(indexes.row_prefix), None), key]


async def _delete(t: RowTransaction, keys: Sequence[bytes]) -> int:
    for key in keys:
        t.set(key, None)
    return len(keys)
