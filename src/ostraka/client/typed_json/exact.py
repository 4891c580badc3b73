"""`ExactCodec`: values whose fields return as they were given, whatever code their class runs.

Follows:  docs/use/collections.md, "Values"; docs/decisions/0058-one-rule-for-values.md.
Evidence: tests/client/test_value_rules.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from ostraka.client.typed_json import plain
from ostraka.client.typed_json.codec import Codec
from ostraka.client.typed_json.corrections import without_corrections
from ostraka.client.typed_json.losses import changes, is_loss
from ostraka.client.typed_json.nodes import Node, node_of
from ostraka.model.declarations import fields_of
from ostraka.model.differences import is_same_data, with_part
from ostraka.model.shapes import set_field


class ExactCodec(Codec):
    """The class still runs, to check and parse the JSON. Then each field that it has changed gets its stored value."""

    _guesses = False

    def _needs_origins(self, records: list[Any]) -> bool:
        return False

    def _encode_changed(self, value: Any, stored: bytes | None) -> bytes:
        # The decoded value is stored, so that indexes see converted parts as readers do.
        result = self.decode(msgspec.json.encode(node_of(value).json))
        found = list(changes(value, result, self._types))
        for each in found:
            if is_loss(each, value, result) or not is_same_data(each.before, each.after):
                raise ValueError(str(each))
        for each in found:
            result = with_part(result, each.path, each.before)
        return self._corrected(result, node_of(result).json)

    def _put_back(self, stored: Node, data: bytes, is_changed: bool, is_validated: bool) -> tuple[Any, bool]:
        # A field is decoded anew as a whole, since its class may have sorted or extended it.
        for record in _outer_records(Node(stored.value, without_corrections(stored.json))):
            own = node_of(record.value).json
            for name, part in record.parts.items():
                present = own if record.is_root_model else own.get(part.slot)
                if plain.encode(present) != plain.encode(part.json):
                    self._restore(record, str(name), part)
        return stored.value, False

    def _restore(self, record: Node, name: str, part: Node) -> None:
        declared = fields_of(type(record.value)) or {}
        set_field(record.value, name, self._unvalidated(part, declared[name].types))
        if not _agrees(node_of(record.value).parts[name], part.json):
            # A serializer has written this form, so only the class can parse it.
            set_field(record.value, name, part.value)


def _outer_records(node: Node) -> Iterator[Node]:
    if node.fields or node.is_root_model:
        yield node
    else:
        for part in node.parts.values():
            yield from _outer_records(part)


def _agrees(own: Node, stored: Any) -> bool:
    """True if a value has this JSON, except for the order of sets, and fields that only one side has."""
    if own.json == stored:
        return True
    if own.is_root_model:
        return _agrees(own.parts["root"], stored)
    if isinstance(own.value, set | frozenset) and isinstance(stored, list):
        return sorted(map(plain.encode, own.json)) == sorted(map(plain.encode, stored))
    if own.is_scalar or type(own.json) is not type(stored):
        return False
    slots = stored if isinstance(stored, dict) else range(len(stored))
    return all(_agrees(part, stored[part.slot]) for part in own.parts.values() if part.slot in slots)
