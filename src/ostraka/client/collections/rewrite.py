"""The online rewrite of all rows. Each transaction stores some rows with the progress, so it changes each row once."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Generic

import msgspec

from ostraka.client.collections.core import CollectionCore
from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.steps import STEP_BYTES
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction, transact_rows
from ostraka.errors import Refused, TooLarge
from ostraka.model import key_layouts
from ostraka.values.declarations import fields_of
from ostraka.values.typed_json import Codec
from ostraka.values.typed_json.corrections import SUFFIX
from ostraka.values.typed_json.failures import reason_of

MAX_STEP_ROWS: Final = 100  # Rows that one transaction rewrites.

Converter = Callable[[Callable[[], Coroutine[Any, Any, list[bytes]]]], Awaitable[list[bytes]]]
"""Runs the conversion of a step's rows, which waits for nothing but the function. It may use another thread."""


class RewriteProgress(msgspec.Struct, frozen=True):
    """The stored progress of a rewrite."""

    rows: int = 0
    after: str = ""  # The encoded key of the last row.
    done: bool = False


class Rewrite(Generic[Row]):
    """One call of `AsyncCollection.rewrite`, which describes the arguments. A selection uses only `replace`."""

    def __init__(
        self,
        collection: CollectionCore[Row],
        function: Callable[[Any], Row | Awaitable[Row]] | None,
        old_class: type | None,
        remove: Sequence[str],
        converter: Converter | None,
    ) -> None:
        row_type = collection.row_type
        if collection.transaction is not None:
            raise ValueError("a rewrite has its own transactions: call it without within()")
        if isinstance(remove, str):
            raise TypeError(f"remove must be a list: [{remove!r}]")
        kept = _stored_names(row_type.row_class)
        if declared := [name for name in remove if row_type.stored_names(name)[0] in kept]:
            raise ValueError(f"{row_type.row_class.__name__} still has the field {declared[0]}: remove it there first")
        self._type: Final = row_type
        self._client: Final = collection.client
        self._indexes: Final = collection.indexes
        self._function: Final = function
        self._converter: Final = converter
        self._reader: Final = Codec(old_class or row_type.row_class)
        self._old_reader: Final = self._reader if old_class else None
        self._removed: Final = {*remove, *_stored_names(old_class or row_type.row_class) - kept}
        self._step_rows = MAX_STEP_ROWS

    async def run(self, name: str, report: Callable[[int], object] | None) -> int:
        """Continue the rewrite with this name. Returns its number of rows."""
        if not isinstance(name, str) or not name:
            raise TypeError('a rewrite needs a name, under which its progress is stored: rewrite("add-tax", function)')
        key = self._indexes.name.encode() + key_layouts.REWRITES + name.encode()
        while True:
            rows = self._step_rows
            try:
                # Not `transactional`: the function gets no transaction, so it may write to other collections.
                progress = await transact_rows(self._client, self._step, key)
            except TooLarge:
                if rows == 1:
                    raise
                continue
            self._step_rows = min(4 * self._step_rows, MAX_STEP_ROWS)
            if report is not None:
                await _result(report(progress.rows))
            if progress.done:
                return progress.rows

    async def _step(self, t: RowTransaction, key: bytes) -> RewriteProgress:
        # If this attempt has a conflict or is too large, the next one takes half as many rows.
        count, self._step_rows = self._step_rows, max(1, self._step_rows // 2)
        progress = msgspec.json.decode(await t.value(key) or b"{}", type=RewriteProgress)
        if progress.done:
            return progress
        indexed = (await self._indexes.schema(t)).indexed
        if needed := self._removed.intersection(field.path[0].name if field.path else field.name for field in indexed):
            raise Refused(f"the field {min(needed)} can't be removed while it has an index: call drop_index() first")
        prefix = self._indexes.row_prefix
        pairs, is_last = await self._indexes.rows.next_step(t, prefix + progress.after.encode(), count)
        replaced = await self.replace(t, pairs, f" Its next call continues after {progress.rows} rows.")
        is_last = is_last and replaced == len(pairs)
        after = "" if is_last else pairs[replaced - 1].key.removeprefix(prefix).decode()
        progress = RewriteProgress(progress.rows + replaced, after, is_last)
        t.set(key, msgspec.json.encode(progress))
        return progress

    async def replace(self, t: RowTransaction, pairs: Sequence[KeyValue], advice: str = "") -> int:
        """Write the function's results for the first of these rows, until a step is full. Returns their number.

        An error gets a note with its row, and with the advice.
        """
        convert = partial(self._convert, pairs, (await self._indexes.schema(t)).indexed, advice)
        converted = await (convert() if self._converter is None else self._converter(convert))
        schema = None
        for pair, data in zip(pairs, converted, strict=False):
            if data != pair.value:
                try:
                    schema = schema or await self._indexes.checked_schema(t)
                    await self._indexes.write_row(t, pair.key.removeprefix(self._indexes.row_prefix), data, schema)
                except Exception as error:
                    _note_stop(error, pair, advice)
                    raise
        return len(converted)

    async def _convert(self, pairs: Sequence[KeyValue], indexed: Sequence[KeyField], advice: str) -> list[bytes]:
        converted = []
        size = 0
        for pair in pairs:
            try:
                converted.append(await self._new_json(pair, indexed))
            except Exception as error:
                _note_stop(error, pair, advice)
                raise
            size += len(converted[-1])
            if size >= STEP_BYTES:
                break
        return converted

    async def _new_json(self, pair: KeyValue, indexed: Sequence[KeyField]) -> bytes:
        try:
            row = self._reader.decode(self._type.with_defaults(pair.value, indexed))
        except ValueError as error:
            raise ValueError(f"a stored row does not fit its class: {reason_of(error)}") from None
        if self._function is not None and (row := await _result(self._function(row))) is None:
            raise TypeError("the function of a rewrite must return the new row")
        key, _, replacing = self._type.encode(row, self._old_reader, pair.value)
        if self._indexes.row_prefix + key != pair.key:
            raise ValueError("a rewrite can't change the key of a row: copy the rows to a new collection")
        data = replacing(pair.value)
        if not self._removed:
            return data
        document = msgspec.json.decode(data)
        kept = {name: value for name, value in document.items() if name.removesuffix(SUFFIX) not in self._removed}
        return msgspec.json.encode(kept)


def require_function(function: object) -> None:
    if not callable(function):
        raise TypeError("the rewrite of a selection takes a function, and no name: where(slug=None).rewrite(function)")


def _note_stop(error: Exception, pair: KeyValue, advice: str) -> None:
    error.add_note(f"The rewrite stopped at {pair.key!r}.{advice}")


def _stored_names(row_class: type) -> set[str]:
    return {field.stored_name for field in (fields_of(row_class) or {}).values()}


async def _result(returned: Any) -> Any:
    return await returned if inspect.isawaitable(returned) else returned
