"""The rows of a selection as instances of their class, or as tuples of some of their fields."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import reduce
from operator import or_
from types import NoneType
from typing import Any, Final, Generic
from uuid import UUID

import msgspec

from ostraka.client.collections.filtering import RowFilter
from ostraka.client.collections.keys import NULL, decode_value
from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.row_types import Row, RowType
from ostraka.client.collections.scanning import Found, Scanner
from ostraka.client.results import KeyValue
from ostraka.system.signals import is_from_signal
from ostraka.values.declarations import fields_of
from ostraka.values.pydantic_internals import is_pydantic
from ostraka.values.shapes import get_field
from ostraka.values.typed_json.aliases import schemas_of
from ostraka.values.typed_json.corrections import MARKER
from ostraka.values.typed_json.hooks import may_change_fields

_TYPES_IN_KEYS: Final = (str, int, bool, UUID, Enum)  # A key loses the zone of a time, and the zeros of "1.50".
_TYPES_IN_JSON: Final = (*_TYPES_IN_KEYS, float, Decimal, date, datetime)


class RowDecoder(Generic[Row]):
    """Builds the rows that a scanner has read."""

    def __init__(self, scanner: Scanner, rows: RowFilter) -> None:
        self._scanner: Final = scanner
        self._rows: Final = rows
        self._reader: Final = scanner.reader
        self._type: Final[RowType[Row]] = scanner.reader.row_type
        self._taken = 0  # The rows from `_complete_rows` so far.

    async def decoded(self, found: list[Found]) -> AsyncIterator[list[Row]]:
        """The rows with the transaction's changes, unless they have left the selection."""
        t, is_alone = self._scanner.t, not self._scanner.is_in_transaction
        if is_alone and (rows := self._type.read_plain([row.data or b"" for row in found])):
            yield rows
            return
        done = 0
        while is_alone and done < len(found):
            # The class's code may be slow. So it runs ahead for at most as many rows as the program has taken.
            wanted = found[done : done + max(self._taken, 1)]
            if complete := self._complete_rows(wanted):
                done += len(complete)
                self._taken += len(complete)
                yield complete
            if len(complete) < len(wanted):
                break
        for scanned in found[done:]:
            key = scanned.key
            is_written = key in t.writes
            if (data := await t.value(key) if is_written else self._scanner.stored_json(scanned)) is not None:
                row, completed = await self._reader.row(key, data, t)
                is_as_scanned = completed == data and not is_written
                if is_as_scanned or await self._rows.is_selected(self._reader, t, key, completed):
                    yield [row]

    def _complete_rows(self, found: list[Found]) -> list[Row]:
        """The first of these rows, up to one that needs a request or has an error."""
        rows = []
        try:
            for scanned in found:
                row, is_final = self._type.read(scanned.key, self._scanner.stored_json(scanned))
                if not is_final:
                    break
                rows.append(row)
        except Exception as error:  # The program gets the earlier rows first. Then this one is read again.
            if is_from_signal(error):
                raise
        return rows


class Projection:
    """Some fields of a class, as tuples. Raises TypeError or ValueError.

    Its shortcuts give exactly the values of the built rows. Wherever that is in doubt, they return None.
    """

    def __init__(self, row_type: RowType[Any], names: Sequence[str]) -> None:
        if not names or not all(isinstance(name, str) for name in names):
            raise TypeError('values takes the names of fields, each as its own argument: values("owner", "amount")')
        declared = fields_of(row_type.row_class) or {}
        if unknown := [name for name in names if name not in declared]:
            raise ValueError(f"values has no field {unknown[0]!r}, only whole, stored fields: {', '.join(declared)}")
        fields = [declared[name] for name in names]
        self._names: Final = names
        self._key_names: Final = row_type.key_names
        self._types: list[Any] = []
        self._decode = None
        self.indexable: Sequence[str] = ()
        """The names, if an index could give all of these fields."""
        kinds = {_only_class(field.types) for field in fields}
        is_plain = kinds.issubset(_TYPES_IN_JSON) and not _parses_fields(row_type.row_class)
        if is_plain and len(set(names)) == len(names):
            self._types = [reduce(or_, field.types) for field in fields]
            members = [(f"field{number}", kind) for number, kind in enumerate(self._types)]
            stored_names = {f"field{number}": field.stored_name for number, field in enumerate(fields)}
            with suppress(TypeError):  # Only pydantic reads an enum of floats, or of several types.
                self._decode = msgspec.json.Decoder(msgspec.defstruct("Values", members, rename=stored_names)).decode
                self.indexable = names if kinds.issubset(_TYPES_IN_KEYS) else ()

    def of_rows(self, rows: Sequence[Any]) -> list[tuple[Any, ...]]:
        return [tuple([get_field(row, name) for name in self._names]) for row in rows]

    def of_json(self, stored: Sequence[bytes]) -> list[tuple[Any, ...]] | None:
        """The tuples in the JSON of rows. None: one of them lacks a field, or only its class can read it."""
        if self._decode is not None and MARKER not in b"".join(stored):
            with suppress(msgspec.DecodeError):
                return [*map(msgspec.structs.astuple, map(self._decode, stored))]
        return None

    def is_in(self, ranges: Ranges) -> bool:
        """True if the entries in these ranges have all fields."""
        return bool(self.indexable) and {*[field.name for field in ranges.fields], *self._key_names} >= {*self._names}

    def of_entries(self, ranges: Ranges, entries: Sequence[KeyValue]) -> list[tuple[Any, ...]] | None:
        """The tuples in the entries of an index, see `is_in`. None: the rows are needed."""
        indexed = [field.name for field in ranges.fields]
        skipped = len(ranges.base)
        columns = []
        try:
            for name, kind in zip(self._names, self._types, strict=True):
                if name in self._key_names:
                    position, may_lack_value = self._key_names.index(name), True
                    encoded = [entry.value.split(b"#")[position] for entry in entries]
                else:
                    position = indexed.index(name)
                    may_lack_value = ranges.fields[position].may_lack_value
                    encoded = [entry.key[skipped:].split(b"#")[position] for entry in entries]
                distinct = [*set(encoded)]
                json = [_json_in_key(value, may_lack_value) for value in distinct]
                values = dict(zip(distinct, msgspec.convert(json, list[kind]), strict=True))  # type: ignore[valid-type]
                columns.append(map(values.__getitem__, encoded))
        except (ArithmeticError, IndexError, ValueError, msgspec.ValidationError):
            return None
        return [*zip(*columns, strict=True)]


def _parses_fields(row_class: Any) -> bool:
    """True if a class may give a field another value than its type does, as with a validator or `Json[str]`."""
    if may_change_fields(row_class):
        return True
    return is_pydantic(row_class) and any(schema.get("type") == "json" for schema in schemas_of(row_class))


def _only_class(types: Sequence[Any]) -> Any:
    """The class of a field, apart from None. It is `Enum` for each enum, and None for a union."""
    first, *others = [kind for kind in types if kind is not NoneType] or [None]
    if others or not isinstance(first, type):
        return None
    return Enum if issubclass(first, Enum) else first


def _json_in_key(encoded: bytes, may_lack_value: bool) -> str | int | None:
    """The JSON of a value that is encoded without its `#`. Raises ValueError if only the row can tell it."""
    if encoded + b"#" == NULL:
        if may_lack_value:
            raise ValueError("the row may lack this field")
        return None
    value = decode_value(encoded)
    if isinstance(value, Decimal):
        if value != int(value):
            raise ValueError("it is no whole number")
        return int(value)
    return value
