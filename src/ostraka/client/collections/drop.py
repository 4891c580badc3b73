"""`drop`: the removal of a whole collection.

One deletion removes all keys at one revision. Each writer reads the schema, so it commits before that, or begins a new
collection. But a sharded keyspace refuses a large deletion, the default one answers it after the client's timeout, and
each watch would get all its events at once. So a large collection first shrinks, in transactions that delete rows with
their entries. Nothing here needs the rows' class, or writes a value, which a full database would refuse.

Evidence: tests/client/collections/test_drop.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.schema import Schema, decode_schema
from ostraka.client.collections.steps import STEP_BYTES, next_step
from ostraka.client.layers import LayerClient
from ostraka.client.row_transaction import RowTransaction, transact_rows
from ostraka.model import key_layouts

MAX_DELETED_KEYS: Final = 2000  # Keys that the last deletion removes.


async def drop(client: LayerClient, indexes: Indexes) -> None:
    """Delete all keys of a collection."""
    prefix = indexes.name.encode() + key_layouts.COLLECTION
    while await _is_large(client, prefix):
        after = None  # Without it, the server would pass over all deleted rows again in each step.
        while after := await transact_rows(client, _shrink, indexes, after):
            pass
    await client.delete(prefix=prefix)


async def _is_large(client: LayerClient, prefix: bytes) -> bool:
    keys = client.scan(prefix=prefix, page=MAX_DELETED_KEYS + 1, keys_only=True)  # A count would visit all keys.
    return all([await anext(keys, None) for _ in range(MAX_DELETED_KEYS + 1)])


async def _shrink(t: RowTransaction, indexes: Indexes, after: bytes | None) -> bytes | None:
    """Delete the next rows with their entries, and return the last one's key. Without any rows, delete other keys."""
    name = indexes.name.encode()
    stored = await t.value(name + key_layouts.SCHEMA)
    schema = Schema(()) if stored is None else decode_schema(indexes.name, stored)
    last, size = None, 0
    for row in (await next_step(t, indexes.row_prefix, after))[0]:
        for key, value in (await indexes.writes_of(t, schema, row.key.removeprefix(indexes.row_prefix), None)).items():
            if value is None:
                t.set(key, None)
                size += len(key)
        last = row.key
        if size >= STEP_BYTES:
            break
    if last is None and after is None:
        for pair in (await next_step(t, name + key_layouts.COLLECTION, None))[0]:
            if pair.key not in (name + key_layouts.SCHEMA, name + key_layouts.FORMS):
                t.set(pair.key, None)
    return last
