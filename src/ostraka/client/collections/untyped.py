"""Collections without their classes, as `ostraka rows` and the dashboard show them. The caller reads the keys.

Follows:  docs/reference/collection-format.md.
Evidence: tests/cli/test_rows.py, tests/dashboard/test_true_answers.py.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import product
from typing import Final

import msgspec

from ostraka.client.collections.entries import IndexEntries
from ostraka.client.collections.keys import KeyField, encode_key
from ostraka.client.collections.schema import Schema
from ostraka.errors import ConfigurationError, Refused
from ostraka.model.key_layouts import COLLECTION, SCHEMA
from ostraka.text import printable_json
from ostraka.values.typed_json.corrections import without_corrections

_decode_row: Final = msgspec.json.Decoder(dict, float_hook=msgspec.Raw).decode  # A number keeps all its digits.


def collection_names(keys: Sequence[bytes]) -> list[bytes]:
    """The names of the collections whose schemas are among these keys."""
    names = [key.removesuffix(SCHEMA) for key in keys if key.endswith(SCHEMA)]
    return [name for name in names if name and b"@" not in name]


def last_skipped(key: bytes) -> bytes:
    """The key after which a search for schemas continues from this one. It skips a collection's rows and entries."""
    name = key.partition(COLLECTION)[0]
    return max(key, name + SCHEMA[:-1]) if name != key else key


def row_as_json(value: bytes) -> str | None:
    """A stored row as one line of JSON. None if it is no JSON object."""
    try:
        return printable_json(msgspec.json.encode(without_corrections(_decode_row(value))).decode())
    except (ValueError, RecursionError, msgspec.DecodeError):
        return None


def selected_prefixes(
    name: str, schema: Schema, key: Sequence[str], where: Mapping[str, str]
) -> tuple[list[bytes], bool]:
    """The prefixes of the selected rows, or of their entries in an index; and True if that is an index of a list.

    `key`: the values of the first fields of the key. `where`: those of indexed fields instead. Both are as a user typed
    them. Raises ConfigurationError or Refused.
    """
    entries = IndexEntries(name)
    if len(key) > len(schema.key):
        raise ConfigurationError(f"the key of {entries.name} has only the fields {_names(schema.key)}")
    values = where or {field.name: text for field, text in zip(schema.key, key, strict=False)}
    orders = {entries.row_prefix: schema.key}
    orders |= {entries.prefix_of(index): index.fields for index in schema.indexes.values() if index.state == "ready"}
    for prefix, fields in orders.items():
        first = fields[: len(values)]
        has_later_list = any(field.is_multi for field in fields[len(values) :])  # Rows with an empty one have no entry.
        if {field.name for field in first} == values.keys() and not has_later_list:
            readings = [_encodings(field, values[field.name]) for field in first]
            return [prefix + b"".join(parts) for parts in product(*readings)], any(field.is_multi for field in first)
    raise Refused(
        f"{entries.name} has no ready index for ({', '.join(values)}): give the fields of one of "
        f"{', '.join(map(_names, orders.values()))}"
    )


def _names(fields: Sequence[KeyField]) -> str:
    return f"({', '.join(field.name for field in fields)})"


def _encodings(field: KeyField, text: str) -> list[bytes]:
    """The encodings of an argument. The kind `json` has text, bools and the numbers of enums, so it may have two."""
    readings = [text]
    if field.kind == "json" or text == "null":
        with suppress(ValueError, RecursionError, msgspec.DecodeError):
            readings.append(msgspec.json.decode(text))
    encodings, reasons = set(), []
    for value in readings:
        try:
            encodings.add(encode_key([field], [value]))
        except ValueError as error:
            reasons.append(error)
    if not encodings:
        raise ConfigurationError(f"{text!r} is not valid: {reasons[0]}")
    return sorted(encodings)
