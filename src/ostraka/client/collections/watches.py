"""The watch of a collection: the events of its keys, as changes of rows.

Evidence: tests/client/collections/test_row_watch.py.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, Generic, Self

from ostraka.client.collections.keys import TIME, decode_value
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.watch import AsyncWatch, Bookmark, Event, Item


@dataclass(frozen=True)
class RowChange(Generic[Row]):
    """The change of the row with `key`, as `get` takes it. `row`: None if it was deleted.

    `previous`: None if the row is new, or the previous one is compacted or does not fit the class.
    """

    row: Row | None
    previous: Row | None
    revision: int
    key: Any = None


class AsyncRowWatch(Generic[Item]):
    """The changes of a collection's rows: use it with `async with` and `async for`, like an `AsyncWatch`.

    It raises ValueError for a new row that does not fit the class, and then continues after it.
    """

    def __init__(self, events: AsyncWatch[Any], reader: RowReader[Any]) -> None:
        self._events: Final = events
        self._reader: Final = reader
        self._pending: Event | None = None  # It stays if a call fails or is cancelled while its row is completed.

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned. Resume at the next one."""
        return self._events.revision if self._pending is None else self._pending.revision - 1

    @property
    def closed(self) -> bool:
        """True once the watch or its client is closed."""
        return self._events.closed

    async def close(self) -> None:
        """End the watch, and any iteration over it."""
        await self._events.close()

    async def request_progress(self) -> None:
        """Request a bookmark now. It is returned in order among the changes, if `bookmarks` is set."""
        await self._events.request_progress()

    async def __aenter__(self) -> Self:
        await self._events.__aenter__()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        item: Any = self._pending if self._pending and not self.closed else await anext(self._events)
        change: Any = item if isinstance(item, Bookmark) else await self._change(item)
        return change  # type: ignore[no-any-return]

    async def _change(self, event: Event) -> RowChange[Any]:
        self._pending = event
        try:
            row = (await self._reader.row(event.key, event.value))[0] if event.is_put else None
        except ValueError:  # The row will never fit, so the next call continues after it.
            self._pending = None
            raise
        previous = None
        if event.previous is not None:
            with suppress(ValueError):  # For example, this change migrates the row.
                previous = (await self._reader.row(event.key, event.previous.value))[0]
        self._pending = None
        return RowChange(row, previous, event.revision, row_key(self._reader, event.key))


def row_key(reader: RowReader[Any], stored_key: bytes) -> Any:
    """A stored key as `get` takes it. It stays bytes if a plain put has written it in another format.

    It never comes from the row, since a deletion has none, and must have the same key as the row's other changes.
    """
    fields = [reader.row_type.searched[field.name] for field in reader.row_type.key]
    try:
        *parts, rest = stored_key.removeprefix(reader.indexes.row_prefix).split(b"#")
        values = tuple(_value_of(field, part + b"#") for field, part in zip(fields, parts, strict=True))
    except (ArithmeticError, ValueError):
        return stored_key
    return stored_key if rest else values[0] if len(values) == 1 else values


def _value_of(field: SearchField, encoded: bytes) -> Any:
    """An encoded value with the type of its field. It stays as JSON has it if that type would find another key."""
    value: Any = decode_value(encoded[:-1])
    if encoded.startswith(TIME):
        value = datetime.fromisoformat(value).replace(tzinfo=UTC)
    elif isinstance(value, Decimal) and value == int(value):
        value = int(value)
    elif isinstance(value, Decimal) and value == Decimal(str(float(value))):
        value = float(value)
    with suppress(ValueError):
        if field.encode(typed := field.typed(value)) == encoded:
            return typed
    return value
