"""The rows of a collection as JSON. Their class is a dataclass, a Struct of msgspec, or a model of pydantic."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, Generic, TypeVar

import msgspec
import msgspec.inspect

from ostraka.client.collections.keys import KeyField, encode_key, lacks_field, values_of
from ostraka.client.collections.search_fields import Form, SearchField
from ostraka.client.typed_json import Codec
from ostraka.client.typed_json.nodes import node_of
from ostraka.errors import Refused
from ostraka.model.declarations import fields_of, is_model

Row = TypeVar("Row")

Names = str | tuple[str, ...]
"""The name of a field, or those of several fields."""


class RowType(Generic[Row]):
    """The conversions for one class of rows. Raises TypeError if the class is not supported."""

    def __init__(self, row_class: type[Row], key: Names, indexes: Sequence[Names]) -> None:
        if not is_model(row_class):
            shape = msgspec.inspect.type_info(row_class)
            is_supported = isinstance(shape, msgspec.inspect.StructType | msgspec.inspect.DataclassType)
            if not is_supported or getattr(shape, "array_like", False):
                raise TypeError(
                    f"rows are dataclasses, pydantic models, or msgspec Structs without array_like, not {row_class!r}"
                )
        self.row_class: Final = row_class
        self._fields: Final = fields_of(row_class) or {}
        searched = {name: SearchField(row_class, name) for each in (key, *indexes) for name in as_tuple(each)}
        self.searched: Final = {each.stored.name: each for each in searched.values()}  # By their names in JSON.
        self.key: Final = self.key_fields(key)
        self._forms: Final[dict[str, Form]] = {}
        self._strict: Final = Codec(row_class)
        self._codec: Final = Codec(row_class, verbatim=searched.keys())

    def stored_names(self, names: Names) -> tuple[str, ...]:
        """The names of fields in JSON. The class need not have them any longer."""
        return tuple(self._fields[name].stored_name if name in self._fields else name for name in as_tuple(names))

    def key_fields(self, names: Names) -> tuple[KeyField, ...]:
        """Describe the fields of the key, or of a declared index."""
        return tuple(self.searched[name].stored for name in self.stored_names(names))

    def encode(self, row: Row, reader: Codec | None = None) -> tuple[bytes, Callable[[bytes | None], bytes]]:
        """The encoded key of a row, and a function from the stored JSON of that key to its new JSON.

        Both raise TypeError or ValueError if the row would not return as it is. `reader`: see `Codec.encode`.
        """
        if not isinstance(row, self.row_class):
            raise TypeError(f"the rows of this collection are {self.row_class.__name__}, not {type(row).__name__}")
        data = None
        with suppress(ValueError):  # Then the stored row decides: it shows which fields the program has changed.
            data = self._strict.encode(row)
        with self._naming("the new row"):
            key = self._key_of(node_of(row).json if data is None else msgspec.json.decode(data))

        def replacing(stored: bytes | None) -> bytes:
            with self._naming("the new row"):
                if data is not None:
                    return data if stored is None else self._codec.with_unknown_fields(data, stored, reader)
                merged = self._codec.encode(row, stored or b"{}", reader)  # A new row has derived fields, too.
                if self._key_of(msgspec.json.decode(merged)) != key:
                    raise ValueError("a validator changes its key: delete the row, and insert a new one")
                return merged

        return key, replacing

    def _key_of(self, document: dict[str, Any]) -> bytes:
        values = values_of(self.key, document)
        if None in values:
            raise ValueError(f"{self.key[values.index(None)].name} is in the key, so it can't be None")
        return encode_key(self.key, values)

    def decode_current(self, data: bytes) -> Row | None:
        """The row, if the JSON is just what this class would write. Otherwise it needs `decode`."""
        with suppress(ValueError):
            row: Row | None = self._codec.decode_current(data)
            omits_defaults = isinstance(row, msgspec.Struct) and row.__struct_config__.omit_defaults
            if not omits_defaults:
                return row
        return None

    def decode(self, key: bytes, data: bytes, indexed: Sequence[KeyField]) -> tuple[Row, bytes]:
        """The row, and the JSON that must be stored so that later reads and the indexes agree with it.

        `indexed`: the fields of the stored indexes. Raises ValueError if the row does not fit the class.
        """
        with self._naming(key):
            document = msgspec.json.decode(data, type=dict)
            missing = [field for field in indexed if field.name in self.searched and field.name not in document]
            seen = self.with_defaults(data, indexed)
            row = self._codec.decode(seen)
            own = node_of(row).json
            if name := self._in_other_form(self.searched, document, own):
                raise ValueError(self.form_advice(name))
            computed = [field.name for field in missing if not _is_same(field, field.default, own.get(field.name))]
            completed = self._codec.completed(seen, computed)
            return (row, data) if completed == seen and not computed else (self._codec.decode(completed), completed)

    def form_of(self, stored_name: str) -> Form:
        """The form of a field, which may have an index only in other programs. It is empty if the class lacks it."""
        if stored_name not in self._forms:
            names = {field.stored_name: name for name, field in self._fields.items()}
            try:
                self._forms[stored_name] = SearchField(self.row_class, names[stored_name]).form
            except (KeyError, TypeError, ValueError):
                self._forms[stored_name] = {}
        return self._forms[stored_name]

    def check_form(self, key: bytes, data: bytes, names: Collection[str]) -> None:
        """Raise Refused if lookups in these searched fields would miss a stored row."""
        with suppress(ValueError, msgspec.DecodeError):  # It is no JSON object, so it has no form.
            stored = msgspec.json.decode(data, type=dict)
            doubtful = [name for name in names if name in stored and not self.searched[name].can_find(stored[name])]
            own: dict[str, Any] = {}
            with suppress(ValueError):  # Only a validator may be able to parse the value.
                own = node_of(self._codec.decode(data)).json if doubtful else {}
            if name := self._in_other_form(doubtful, stored, own):
                raise Refused(f"the row {key!r}: {self.form_advice(name)}")

    def _in_other_form(self, names: Collection[str], stored: dict[str, Any], own: dict[str, Any]) -> str | None:
        for name in names:
            if name in stored and not _is_same(self.searched[name].stored, stored[name], own.get(name)):
                return name
        return None

    def form_advice(self, name: str) -> str:
        """The error's text for a field with another serializer."""
        advice = "call drop_index() for each index of the field, and then rewrite()"
        if any(field.name == name for field in self.key):
            advice = "copy the rows to a new collection"
        return f"the class stores {name} in another form than the collection: use the same serializer, or {advice}"

    def with_defaults(self, data: bytes, indexed: Sequence[KeyField]) -> bytes:
        """A row's JSON with the defaults under which the indexes have it, where the class now has other ones."""
        for field in indexed:
            if field.name in self.searched and field.default != self.searched[field.name].stored.default:
                with suppress(ValueError, msgspec.DecodeError):  # The former default no longer fits the field.
                    changed = msgspec.json.encode({field.name: field.default} | msgspec.json.decode(data, type=dict))
                    self._codec.decode(changed)
                    data = changed
        return data

    def lacks_searched_field(self, data: bytes) -> bool:
        """True if a row's JSON lacks a field of a declared index. Only then `decode` needs the stored indexes."""
        return lacks_field(data, [each.stored for each in self.searched.values()])

    @contextmanager
    def _naming(self, name: object) -> Iterator[None]:
        try:
            yield
        except (ValueError, RecursionError, msgspec.DecodeError) as error:
            raise ValueError(f"{name} is no valid {self.row_class.__name__}: {error}") from None


def as_tuple(names: Names) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names) or ("",)


def _is_same(field: KeyField, one: Any, other: Any) -> bool:
    """True if two JSON values have the same place in a key or index."""
    with suppress(ValueError):
        return bool(one == other) or encode_key([field], [one]) == encode_key([field], [other])
    return False
