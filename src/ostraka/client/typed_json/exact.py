"""`ExactCodec`: values whose fields return as they were given, whatever code their class runs.

Follows:  docs/use/collections.md, "Values"; docs/decisions/0058-one-rule-for-values.md.
Evidence: tests/client/test_value_rules.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from ostraka.client.typed_json import plain, unchecked
from ostraka.client.typed_json.codec import Codec, Decoded
from ostraka.client.typed_json.corrections import without_corrections
from ostraka.client.typed_json.losses import changes, is_loss
from ostraka.client.typed_json.nodes import Node, node_of
from ostraka.model.declarations import fields_of
from ostraka.model.differences import is_same_data, with_part
from ostraka.model.shapes import set_field


class ExactCodec(Codec):
    """The class still runs, to parse the JSON. Then each field that it has changed gets its stored value.

    Its checks can refuse a write, but no read: they may depend on the clock or on settings, or be newer than the value.
    """

    _guesses = False
    _unchecked: UncheckedCodec | None = None

    def read(self, data: bytes, is_validated: bool = True) -> Decoded:
        try:
            return super().read(data, is_validated)
        except Exception:  # A validator may raise anything.
            with suppress(TypeError, ValueError):  # If the types don't fit either, the class has the better message.
                return self._without_checks().read(data)
            raise

    def for_changes_of(self, stored: bytes, reader: Codec | None = None) -> Codec:
        """A value that already fails its checks must not stop a rewrite or a saga halfway."""
        with suppress(Exception):
            (reader or self)._validated(stored)
            return self
        return self._without_checks()

    def _without_checks(self) -> UncheckedCodec:
        if self._unchecked is None:
            self._unchecked = UncheckedCodec(self._annotation, self._indexed, self._key)
        return self._unchecked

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


class UncheckedCodec(ExactCodec):
    """The same rule for values that need only have the right types."""

    def _decoder(self) -> Callable[[bytes], Any]:
        return partial(unchecked.decode, annotation=self._annotation)

    def read(self, data: bytes, is_validated: bool = True) -> Decoded:
        decoded = Codec.read(self, data, is_validated)
        # A skipped validator may also have been a parser, such as one from cents to euros.
        if not _agrees(node_of(decoded.value), without_corrections(msgspec.json.decode(data))):
            raise ValueError("only a validator that refuses it can parse it")
        return decoded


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
