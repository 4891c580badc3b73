"""The stored schema of a collection: its key, and its indexes with their states."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from ostraka.client.collections.keys import KeyField
from ostraka.client.results import KeyValue
from ostraka.errors import Refused


class IndexSchema(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An index. Writes update it unless it is dropping, and reads use it only if it is ready."""

    fields: tuple[KeyField, ...]
    unique: bool
    state: Literal["building", "ready", "dropping"] = "building"

    @property
    def name(self) -> str:
        return ",".join([field.name for field in self.fields]) + (":unique" if self.unique else "")

    @property
    def has_path(self) -> bool:
        """True if each incomplete row has a mark, since all clients that know paths write them."""
        return any(field.path for field in self.fields)


class Schema(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The stored description of a collection."""

    key: tuple[KeyField, ...]
    indexes: Mapping[str, IndexSchema] = {}

    @property
    def in_use(self) -> list[IndexSchema]:
        """The indexes that writes update."""
        return [index for index in self.indexes.values() if index.state != "dropping"]

    @property
    def indexed(self) -> list[KeyField]:
        """The fields of all indexes that are in use, with the defaults that they had when they were added."""
        return [field for index in self.in_use for field in index.fields]


SchemaPairs = Mapping[bytes, KeyValue]
"""The stored pairs that describe a collection. A class may write rows as long as they are unchanged."""


def decode_schema(name: str, data: bytes) -> Schema:
    """The schema of the collection with this name. Raises Refused."""
    try:
        return msgspec.json.decode(data, type=Schema)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Refused(f"{name}/@schema is damaged, or needs a newer client: {error}") from None


def signature(fields: Sequence[KeyField]) -> str:
    return ", ".join(f"{_path_as_text(field) if field.path else field.name} ({field.kind})" for field in fields)


def _path_as_text(field: KeyField) -> str:
    """Such as `lines[].sku`, or `labels["color"]` for an optional step."""
    steps = ((f'["{step.name}"]' if step.optional else f".{step.name}") + "[]" * step.lists for step in field.path)
    return "".join(steps).removeprefix(".")
