"""Writes a plan in transactions, each of which leaves the indexes of collections right.

A copy of old index entries would be wrong as soon as one row or index is newer. Rows are therefore written as a program
writes them, by the current schema. A planned entry is only a hint that this entry may need a repair.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.admin.reporter import Reporter
from ostraka.admin.undo.plan import Kind, Plan, PlannedWrite, kind_of
from ostraka.client import AsyncClient, Client, KeyValue
from ostraka.client.access import wait_for
from ostraka.client.collections.entries import IndexEntries
from ostraka.client.collections.keys import lacks_field
from ostraka.client.collections.schema import Schema
from ostraka.client.collections.steps import read_all
from ostraka.client.row_transaction import RowTransaction, transact_rows
from ostraka.errors import AlreadyExists, Refused, TooLarge
from ostraka.model import key_layouts

MAX_EXCHANGING_ROWS: Final = 1000  # Maximum number of rows that swap unique values in one transaction.

_CHANGED: Final = "a client has changed it since the undo began"

Skipped = tuple[bytes, str]
"""A key that was not written, and the reason."""


def write_plan(client: Client, plan: Plan, reporter: Reporter) -> int:
    """Write all changes, and remove them from the plan. A batch may be repeated. Returns the number of skipped keys.

    These include the keys that the planning or an interrupted run has skipped. Raises OstrakaError, sqlite3.Error.
    """
    count = 0
    for key, reason in plan.skipped():
        reporter.warn(f"skipped {key!r}: {reason}")
        count += 1
    while batch := plan.next_batch():
        for key, reason in wait_for(client, _commit(client._wrapped, plan, batch)):
            reporter.warn(f"skipped {key!r}: {reason}")
            plan.skip(key, reason)
            count += 1
        for write in batch:
            plan.remove(write.key)
        plan.save()
    return count


async def _commit(client: AsyncClient, plan: Plan, batch: Sequence[PlannedWrite]) -> list[Skipped]:
    try:
        return await transact_rows(client, _write_batch, plan, batch)
    except TooLarge as error:
        if half := len(batch) // 2:
            return await _commit(client, plan, batch[:half]) + await _commit(client, plan, batch[half:])
        key, value, _ = write = batch[0]
        if value is not None and kind_of(key) is Kind.PLAIN:
            pair = await client.get(key)
            if _has_new_lease(write, pair) or not write.may_replace(_value_of(pair)):
                return [] if _value_of(pair) == value else [(key, _CHANGED)]
            with suppress(TooLarge):  # A put is the shortest request, so it fits if the value was ever written here.
                await client.put(key, value)
                return []
        return [(key, f"it needs a higher --max-request-bytes: {error}")]


async def _write_batch(t: RowTransaction, plan: Plan, batch: Sequence[PlannedWrite]) -> list[Skipped]:
    pairs = await asyncio.gather(*[t.get(change.key) for change in batch])
    t.pairs.update({change.key: pair for change, pair in zip(batch, pairs, strict=True)})
    skipped = []
    for write, pair in zip(batch, pairs, strict=True):
        if await t.value(write.key) != write.value:
            try:
                if _has_new_lease(write, pair):
                    raise ValueError(_CHANGED)
                with t.all_or_nothing():
                    await _write(t, plan, write)
            except (AlreadyExists, ValueError) as error:
                skipped.append((write.key, str(error)))
    return skipped


def _value_of(pair: KeyValue | None) -> bytes | None:
    return None if pair is None else pair.value


def _has_new_lease(write: PlannedWrite, pair: KeyValue | None) -> bool:
    """True if a key of an undo has got a lease since the plan was made. Its value may still be the same."""
    return write.before is not None and pair is not None and pair.lease != 0


async def _write(t: RowTransaction, plan: Plan, write: PlannedWrite) -> None:
    """Write one key. Raises AlreadyExists or ValueError if it must stay as it is."""
    kind = kind_of(write.key)
    name = write.key.partition(key_layouts.COLLECTION)[0]
    current = await t.value(write.key)
    schema = None if kind is Kind.PLAIN else _schema_in(name, await t.value(name + key_layouts.SCHEMA))
    if (schema is None or kind is Kind.ROW) and not write.may_replace(current):
        raise ValueError(_CHANGED)
    if schema is None or (kind is Kind.SCHEMA and current is None):
        t.set(write.key, write.value)
    elif kind is Kind.ROW:
        await _Collection(t, name, schema).write_row(write, plan)
    elif kind is Kind.ENTRY:
        await _Collection(t, name, schema).repair_entry(write.key, (current, write.value))
    elif write.key.endswith(key_layouts.SCHEMA) and (_schema_in(name, write.value) or schema).key != schema.key:
        raise Refused(f"the collection {name.decode()} now has other fields as its key, so the old rows don't fit")


def _schema_in(name: bytes, value: bytes | None) -> Schema | None:
    """The schema of a collection; None if these keys only look like those of one."""
    try:
        return msgspec.json.decode(value or b"", type=Schema)
    except ValueError as error:
        if b'"indexes"' in (value or b""):
            raise Refused(f"{name.decode()}/@schema is damaged, or needs a newer Ostraka: {error}") from None
        return None


class _Collection:
    """A collection in one transaction. Plain puts and deletions may have damaged its indexes."""

    def __init__(self, t: RowTransaction, name: bytes, schema: Schema) -> None:
        self._t: Final = t
        self._entries: Final = IndexEntries(name.decode())
        self._rows: Final = self._entries.row_prefix
        self._needed: Final[dict[tuple[bytes, bytes], set[bytes]]] = {}  # The entries for a key and its row's JSON.
        # As while an index is built, an entry is deleted only if it belongs to the row.
        self._indexes: Final = [
            replace(index, state="building") for index in schema.indexes.values() if index.state != "dropping"
        ]

    async def write_row(self, first: PlannedWrite, plan: Plan) -> None:
        """Write a row, together with the planned changes of the rows that now have its unique values."""
        writes = [first]
        for write in writes:
            async for owner in self._owners(write):
                other = plan.get(owner)
                if other is not None and other not in writes and other.may_replace(await self._t.value(owner)):
                    writes.append(other)
            if len(writes) > MAX_EXCHANGING_ROWS:
                raise Refused(
                    f"{first.key!r} and over {MAX_EXCHANGING_ROWS} further rows exchange their unique values: "
                    "call drop_index() first, and build the index again afterwards"
                )
        for write in writes[1:]:
            await self._set(write.key, None)
        for write in writes:
            await self._set(write.key, write.value)

    async def _owners(self, write: PlannedWrite) -> AsyncIterator[bytes]:
        for index in self._indexes:
            if index.unique and write.value is not None:
                entries = sorted(self._entries.entries(index, write.key.removeprefix(self._rows), write.value))
                await read_all(self._t, entries)
                for entry in entries:
                    if owner := await self.repair_entry(entry, [await self._t.value(entry)]):
                        yield self._rows + owner

    async def _set(self, key: bytes, row: bytes | None) -> None:
        changed = await self._entries.changed_entries(self._t, self._indexes, key.removeprefix(self._rows), row)
        for entry, value in changed.items():
            self._t.set(entry, value)
        self._t.set(key, row)

    async def repair_entry(self, entry: bytes, keys: Sequence[bytes | None]) -> bytes | None:
        """Point an entry to the first of these rows that needs it, or delete it. Returns its value."""
        owner = None
        for key in filter(None, reversed(keys)):
            row = await self._t.value(self._rows + key)
            if row is not None and (key, row) not in self._needed:
                self._needed[key, row] = set(self._entries_of(key, row))
            if row is not None and entry in self._needed[key, row]:
                owner = key
        if owner != await self._t.value(entry):
            self._t.set(entry, owner)
        return owner

    def _entries_of(self, key: bytes, row: bytes) -> Iterator[bytes]:
        for index in self._indexes:
            with suppress(ValueError):
                yield from self._entries.entries(index, key, row)
            if lacks_field(row, index.fields):
                yield self._entries.marks_of(index) + key
