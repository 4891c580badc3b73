"""The steps that build and remove an index, while programs write rows.

Follows:  Chrysafis et al., SIGMOD '19, "FoundationDB Record Layer", §6.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from ostraka.client.collections.entries import entries_size
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import lacks_field
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.steps import STEP_BYTES, next_step, read_all
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import AlreadyExists, Refused
from ostraka.model import key_layouts


async def build_step(t: RowTransaction, indexes: Indexes, declared: IndexSchema) -> bool:
    """Do the next step for an index that is not complete. Returns True if it is complete now."""
    if await indexes.is_ready(t, declared):
        return True
    if not await drop_step(t, indexes, declared.name):
        return False
    index = (await indexes.schema(t)).indexes.get(declared.name)
    await indexes.check_forms(t, declared.fields)
    if index is None:
        await indexes.store(t, declared.name, index := declared)
    progress = _progress_key(indexes, index)
    rows, is_complete = await indexes.rows.next_step(t, await t.value(progress))
    try:
        count = await _add_entries(t, indexes, index, rows)
    except (AlreadyExists, ValueError) as error:
        raise Refused(
            f"the index {index.name} can't be built: {error}; correct this through a collection that does not "
            "declare the index, or remove the index with drop_index()"
        ) from None
    is_complete = is_complete and count == len(rows)
    t.set(progress, None if is_complete else rows[count - 1].key)
    if is_complete:
        await indexes.store(t, index.name, replace(index, state="ready"))
    return is_complete


async def _add_entries(t: RowTransaction, indexes: Indexes, index: IndexSchema, rows: Sequence[KeyValue]) -> int:
    """Add the entries of the first rows, as many as fit one step. Returns the number of these rows."""
    added: list[tuple[bytes, bytes]] = []
    count = size = 0
    ready = [other for other in (await indexes.schema(t)).indexes.values() if other.state == "ready"]
    for row in rows:
        key, data = row.key.removeprefix(indexes.row_prefix), row.value
        if lacks_field(data, index.fields):
            data = await indexes.complete_row(t, row.key) or data
            if index.has_path and lacks_field(data, index.fields):
                t.set(indexes.marks_of(index) + key, key)
        entries = indexes.entries(index, key, data)
        size += entries_size(entries, key)
        if count and size > STEP_BYTES:
            break
        if len(entries) > 1:
            others = [entry for other in ready for entry in indexes.entries(other, key, data)]
            indexes.require_deletable(key, [*entries, *others])
        added += [(entry, key) for entry in sorted(entries)]
        count += 1
    if index.unique:
        await read_all(t, [entry for entry, _ in added])
    for entry, key in added:
        if index.unique:
            await indexes.require_unused(t, index, entry, key)
        t.set(entry, key)
    return count


async def begin_drop(t: RowTransaction, indexes: Indexes, name: str) -> None:
    """End the use and the updates of an index, if it exists."""
    if (index := (await indexes.schema(t)).indexes.get(name)) is not None:
        await indexes.store(t, name, replace(index, state="dropping"))
        t.set(_progress_key(indexes, index), None)


async def drop_step(t: RowTransaction, indexes: Indexes, name: str) -> bool:
    """Remove some entries of an index that is dropping. Returns True if nothing is left to remove."""
    index = (await indexes.schema(t)).indexes.get(name)
    if index is None or index.state != "dropping":
        return True
    progress = _progress_key(indexes, index)
    after = await t.value(progress)
    for prefix in (indexes.marks_of(index), indexes.prefix_of(index)):  # In the order of their keys.
        pairs, is_last = await next_step(t, prefix, after)
        for pair in pairs:
            t.set(pair.key, None)
        if not is_last:
            t.set(progress, pairs[-1].key)
            return False
    t.set(progress, None)
    await indexes.store(t, name, None)
    return True


def _progress_key(indexes: Indexes, index: IndexSchema) -> bytes:
    """The key with the last row that a build has reached. In the schema, each step would abort all writers."""
    return indexes.name.encode() + key_layouts.INDEX_PROGRESS + index.name.encode()
