"""Reads of rows that another version of their class has written.

A row is incomplete if it lacks a field whose default varies, such as with `default_factory=uuid4`. Its first reader
stores that value, so that all later readers and the indexes have the same one. No read fails because of this
write. It is a part of the program's transaction only if that one looks the row up by this field.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple

import msgspec

from ostraka.client.collections.indexes import Indexes, IndexSchema, next_step
from ostraka.client.collections.keys import lacks_field
from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.row_types import Row, RowType
from ostraka.client.connections.inline import to_loop
from ostraka.client.transactions import UNCOMMITTED, AsyncTransaction
from ostraka.client.typed_json.advice import warn_once
from ostraka.client.typed_json.corrections import SUFFIX, is_correction
from ostraka.errors import AlreadyExists, NoSpace, OstrakaError, PermissionDenied

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient


class _Completion(NamedTuple):
    """The defaults that a transaction has read. They are stored after its end."""

    reader: RowReader[Any]
    key: bytes
    chosen: dict[bytes, bytes]

    async def store(self) -> None:
        await self.reader._complete(self.key, self.chosen)


class RowReader(Generic[Row]):
    """Decodes and completes rows. `own`: the program's transaction."""

    def __init__(
        self, client: AsyncClient, row_type: RowType[Row], indexes: Indexes, own: AsyncTransaction | None
    ) -> None:
        self._client: Final = client
        self._type: Final = row_type
        self._indexes: Final = indexes
        self._own: Final = own

    async def transaction(self) -> AsyncTransaction:
        """The program's transaction, or a new one for reads, which needs no exit."""
        return self._own or await self._client.transaction().__aenter__()

    async def row(self, key: bytes, data: bytes, revision: int, t: AsyncTransaction | None = None) -> tuple[Row, bytes]:
        """A stored row, and its complete JSON. `t`: a transaction to read the schema. Raises ValueError."""
        row, is_final = self._type.read(key, data)
        if is_final:
            return row, data
        t = t or await self.transaction()
        row, completed = await self._indexes.decode(t, key, data, revision)
        if completed == data:
            return row, data
        warn_once(
            f"stored rows lack a field of {self._type.row_class.__name__} whose default varies. Their first reader "
            "stores it, if it may write. To store all at once, call rewrite()"
        )
        if self._own is not None:
            completion = self._own._afterwards.setdefault(key, _Completion(self, key, {}))
            completed = completion.chosen.setdefault(data, completed)
        else:
            with suppress(OstrakaError):  # For example, this user may only read.
                if (stored := await self._complete(key, {data: completed})) is not None:
                    completed = msgspec.json.encode(_as_stored(*map(msgspec.json.decode, (data, completed, stored))))
        return await self._indexes.decode(t, key, completed, UNCOMMITTED)

    async def _complete(self, key: bytes, chosen: dict[bytes, bytes]) -> bytes | None:
        return await self._client.transactional(self._indexes.complete_row)(key, chosen)

    async def complete_index(self, t: AsyncTransaction, index: IndexSchema, ranges: Ranges) -> bool:
        """Complete the rows that a lookup would miss, since the index has them under a wrong default.

        Returns True if it has found any.
        """
        stored = await self._indexes.stored(t, index)
        fields = [self._type.searched[each.name] for each in index.fields]
        places: dict[bytes, int | None] = {}  # Prefixes whose values are keys of rows, with the field that is null.
        if stored.fields != index.fields or any(each.may_be_computed for each in fields):
            places[self._indexes.marks_of(index)] = None
        for position, field in enumerate(fields):
            if stored.fields[position].default is None and field.has_default and not field.is_optional:
                # Older clients and the build of an index write no marks.
                places |= dict.fromkeys(ranges.null_prefixes(position), position)
        has_found = False
        for prefix, null_position in places.items():
            # In the program's transaction, these writes can fail its commit. Released programs have looked up later
            # fields without them.
            complete = self._is_complete if self._own is not None and null_position else self._try_complete
            after, is_last = None, False
            while not is_last:
                pairs, is_last = await next_step(t, prefix, after)
                if pairs:
                    after, has_found = pairs[-1].key, True
                    await to_loop()
                    if not all(await asyncio.gather(*(complete(index, pair.value) for pair in pairs))):
                        self._warn_of_missed_rows(index)
                        if null_position is not None:
                            ranges.assume_default(null_position)
                        break  # Otherwise each lookup would try all of these rows again.
        return has_found

    async def _is_complete(self, index: IndexSchema, key: bytes) -> bool:
        t = await self.transaction()
        return not lacks_field(await t._value(self._indexes.row_prefix + key), index.fields)

    async def _try_complete(self, index: IndexSchema, key: bytes) -> bool:
        """Store a row's defaults, and remove its mark. Returns False if that is refused."""
        row_key = self._indexes.row_prefix + key
        mark = self._indexes.marks_of(index) + key

        async def complete(t: AsyncTransaction) -> None:
            await t._load([row_key, mark])
            await self._indexes.complete_row(t, row_key)
            if await t._value(mark) is not None:
                t._set(mark, None)

        if self._own is not None:
            async with self._own._exclusive:  # The lookup must find the row in this transaction's snapshot.
                seen = self._own._afterwards.get(row_key)
                await self._indexes.complete_row(self._own, row_key, seen.chosen if seen else {})
            return True
        try:
            await self._client.transactional(complete)()
        except (PermissionDenied, NoSpace, AlreadyExists):  # No read fails because of this write.
            return False
        return True

    def _warn_of_missed_rows(self, index: IndexSchema) -> None:
        names = ", ".join(each.name for each in index.fields)
        warn_once(
            f"a lookup by {names} can miss rows of {self._type.row_class.__name__} that were stored without an indexed "
            "field, since it can't store the default: call rewrite() as a user who may write"
        )


def _as_stored(read: Any, completed: Any, stored: Any) -> Any:
    """The JSON that was read, with the stored values of its missing fields. The stored row may be a later version."""
    match read, completed, stored:
        case dict(), dict(), dict():
            merged = {key: _as_stored(each, completed[key], stored.get(key)) for key, each in read.items()}
            for name in (key for key in completed if key not in read and not is_correction(key, completed)):
                source = stored if name in stored else completed
                merged |= {key: source[key] for key in (name, name + SUFFIX) if key in source}
            return merged
        case list(), list(), list():
            return [*map(_as_stored, read, completed, stored), *completed[len(stored) :]]
    return completed
