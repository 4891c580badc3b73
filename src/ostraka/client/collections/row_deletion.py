"""The deletion of a row whose entries don't fit in one transaction, as releases up to 0.13.0 could store it.

The row shrinks as it has grown: by writes that change its lists with their entries. So the indexes are right at each
revision, wherever the deletion is interrupted.

Evidence: tests/client/collections/test_large_rows.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

import msgspec

from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import Step, key_as_text
from ostraka.client.collections.schema import Schema
from ostraka.client.connections.outcomes import after_effect
from ostraka.client.layers import LayerClient
from ostraka.client.row_transaction import RowTransaction, read_only, transact_rows
from ostraka.errors import TooLarge


async def delete_in_steps(client: LayerClient, indexes: Indexes, key: bytes, row: bytes) -> bool:
    """Delete the row with this encoded key and JSON. False: another write has changed it, so choose it again."""

    async def replace(t: RowTransaction, old: bytes, new: bytes | None) -> bool:
        if is_unchanged := await t.value(indexes.row_prefix + key) == old:
            await indexes.write_row(t, key, new)
        return is_unchanged

    schema = await indexes.schema(read_only(client))
    effect = f"the row {key_as_text(key)} of {indexes.name} has lost items of its lists: delete it again"
    with ExitStack() as errors:
        parts = 2  # The step removes one of so many parts of the longest list. 1: it deletes the row.
        while True:
            rest = None if parts == 1 else _shortened(row, schema, parts)
            try:
                if not await transact_rows(client, replace, row, rest):
                    return False
            except TooLarge:
                if parts > len(row):
                    raise
                parts *= 2
                continue
            if rest is None:
                return True
            errors.enter_context(after_effect(effect))
            row, parts = rest, 1


def _shortened(row: bytes, schema: Schema, parts: int) -> bytes | None:
    """A row without the last of so many parts of its longest indexed list. None: it has no such list."""
    document = msgspec.json.decode(row)
    longest = max((_long_list(document, field.path) for field in schema.indexed), key=len, default=[])
    if not longest:
        return None
    del longest[-max(len(longest) // parts, 1) :]
    return msgspec.json.encode(document)


def _long_list(value: Any, path: Sequence[Step]) -> list[Any]:
    """The outermost list on a path that has several items, or an empty one."""
    for step in path:
        value = value.get(step.name) if isinstance(value, dict) else None
        for _ in range(step.lists):
            if isinstance(value, list) and len(value) > 1:
                return value
            value = value[0] if isinstance(value, list) and value else None
    return []
