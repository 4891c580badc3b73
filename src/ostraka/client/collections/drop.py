"""`drop`: the removal of a whole collection.

One deletion removes all keys at one revision. Each writer reads the schema, so it commits before that, or begins a new
collection. But a sharded keyspace limits a deletion. There, a large collection first shrinks in transactions that
delete rows with their entries, so that an interruption leaves a valid collection. Nothing here needs the rows' class,
or writes a value, which a full database would refuse.

Evidence: tests/client/collections/test_drop.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.client.collections.indexes import STEP_BYTES, Indexes, Schema, next_step
from ostraka.client.transactions import AsyncTransaction
from ostraka.errors import Refused
from ostraka.model import key_layouts

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient

MAX_SHARDED_KEYS: Final = 2000  # Keys that one deletion removes in a sharded keyspace.


async def drop(client: AsyncClient, indexes: Indexes) -> None:
    """Delete all keys of a collection."""
    prefix = indexes.name.encode() + key_layouts.COLLECTION
    if not client._calls.is_sharded:
        try:
            await client.delete(prefix=prefix)
            return
        except Refused as error:  # At the port of a keyspace, only this refusal shows that it is sharded.
            if "delete smaller ranges" not in str(error):
                raise
    while (left := (await client.range(prefix=prefix, count_only=True)).count) > MAX_SHARDED_KEYS:
        while left > MAX_SHARDED_KEYS and (deleted := await client.transactional(_shrink)(indexes)):
            left -= deleted
    await client.delete(prefix=prefix)


async def _shrink(t: AsyncTransaction, indexes: Indexes) -> int:
    """Delete some rows with their entries, or else some keys that belong to no row. Returns the number of keys."""
    name = indexes.name.encode()
    stored = await t._value(name + key_layouts.SCHEMA)
    try:
        schema = Schema(()) if stored is None else msgspec.json.decode(stored, type=Schema)
    except msgspec.DecodeError as error:
        raise Refused(f"{indexes.name}/@schema is damaged, or needs a newer client: {error}") from None
    rows, _ = await next_step(t, indexes.row_prefix, None)
    keys: list[bytes] = []
    for row in rows:
        writes = await indexes.writes_of(t, schema, row.key.removeprefix(indexes.row_prefix), None)
        keys += [key for key, value in writes.items() if value is None]
        if sum(map(len, keys)) >= STEP_BYTES:
            break
    if not rows:
        others, _ = await next_step(t, name + key_layouts.COLLECTION, None)
        keys = [pair.key for pair in others if pair.key not in (name + key_layouts.SCHEMA, name + key_layouts.FORMS)]
    for key in keys:
        t._set(key, None)
    return len(keys)
