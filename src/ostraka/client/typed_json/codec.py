"""`Codec`: the JSON of rows, and of the data and results of sagas. A value returns as it was, or is refused.

Follows:  docs/use/collections.md, "Values"; docs/decisions/0044-values-return-as-they-were.md.
Evidence: tests/client/test_codec.py.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from ostraka.client.typed_json import plain
from ostraka.client.typed_json.clock_dates import clock_dates
from ostraka.client.typed_json.corrections import SUFFIX, add_corrections, apply_corrections, without_corrections
from ostraka.client.typed_json.derived import derived_parts
from ostraka.client.typed_json.nodes import Node, may_omit_defaults, node_of
from ostraka.client.typed_json.unknown_fields import UnknownField, unknown_fields
from ostraka.model.declarations import DeclaredField, Types, classes_of, fields_of, types_of
from ostraka.model.differences import Steps, differences, is_same_data, with_part

_CORRECTION: Final = f'{SUFFIX}"'.encode()


class Codec:
    """The JSON of values with one annotation. `verbatim`: fields that no validator may change when they are read."""

    def __init__(self, annotation: Any, verbatim: Collection[str] = ()) -> None:
        self._annotation: Final = annotation
        self._types: Final = types_of(annotation)
        self._verbatim: Final = verbatim
        self._allowed: Final = _allowed_keys(annotation)

    # ---- Writing -----------------------------------------------------------------------------------------------------

    def encode(self, value: Any, replacing: bytes | None = None, reader: Codec | None = None) -> bytes:
        """The JSON of a value, with the unknown fields of the JSON that it replaces.

        `reader`: the codec that has read that JSON, if it is another one. Then the fields of its class are not kept.
        Raises TypeError or ValueError if `decode` would not return the same value.
        """
        try:
            data = self._encode(value, replacing)
        except RecursionError:
            raise ValueError("it is nested too deeply, or contains itself") from None
        return data if replacing is None else self.with_unknown_fields(data, replacing, reader)

    def _encode(self, value: Any, replacing: bytes | None) -> bytes:
        data = msgspec.json.encode(node_of(value).json)
        restored = self._validated(data)
        found = list(differences(value, restored, self._types))
        if not found and plain.encode(restored) == data and _CORRECTION not in data:
            return data
        # The decoded value is stored, so that indexes see converted and derived parts as readers do.
        derived = self._derived(value, data, replacing) if found and replacing else ()
        for each in found:
            if each.path not in derived:
                restored = with_part(restored, each.path, each.before)
        return self._corrected(restored, node_of(restored).json)

    def _derived(self, value: Any, data: bytes, stored: bytes) -> set[Steps]:
        """The parts that the class computes anew: derived ones, and those that the program has left as stored."""
        found = differences(value, self._decode(data, ()), self._types)
        changed = [each for each in found if not is_same_data(each.before, each.after)]
        untouched: set[Steps] = set()
        with suppress(ValueError):
            old = node_of(self.decode(stored))
            untouched = {
                each.path
                for each in changed
                if (part := old.at(each.path)) is not None and not any(differences(each.before, part.value, each.types))
            }
        others = [each for each in changed if each.path not in untouched]
        return untouched.union(derived_parts(value, others, self._validated))

    def _corrected(self, value: Any, json: Any) -> bytes:
        """The JSON of a value, with the corrections that it needs."""
        data = msgspec.json.encode(json)
        decoded = self.decode(data)
        if found := list(differences(value, decoded, self._types)):
            add_corrections(Node(decoded, json), found)
            data = msgspec.json.encode(json)
            for each in differences(value, self.decode(data), self._types):
                raise ValueError(str(each))
        return data

    def with_unknown_fields(self, data: bytes, stored: bytes, reader: Codec | None = None) -> bytes:
        """A result of `encode`, with the fields of `stored` that the class lacks. Raises ValueError."""
        try:
            json, old_json = msgspec.json.decode(data), msgspec.json.decode(stored)
        except (ValueError, msgspec.DecodeError):
            return data
        if isinstance(json, dict) and _is_flat_within(old_json, json):
            return data
        old = None
        with suppress(ValueError):
            old = Node((reader or self).decode(stored), old_json)
        if old is not None and plain.encode(old.value) == stored:
            return data
        new = Node(self.decode(data), json)
        if old is None:  # A value that does not fit can be replaced.
            if not (new.fields and isinstance(old_json, dict)):
                return data
            old = Node(new.value, _only_records(old_json, new))
        unknown = list(unknown_fields(old, new, is_converted=reader is not None))
        if not unknown:
            return data
        if not self._add(new, unknown):
            # A validator reads one of them, such as the former name of a field. That one would undo the new value.
            for each in unknown:
                self._add(new, [each])
        return self._corrected(new.value, json) if _CORRECTION in data else msgspec.json.encode(json)

    def _add(self, new: Node, unknown: list[UnknownField]) -> bool:
        """Add fields to the JSON, unless they change the decoded value. Returns True if they were added."""
        before = self._uncorrected(new.json)
        for target, members in unknown:
            target.update(members)
        try:
            if not any(differences(before, self._uncorrected(new.json), self._types)):
                return True
        except ValueError as error:
            raise ValueError(f"its class forbids a stored field, which would be lost: allow it ({error})") from None
        for target, members in unknown:
            for key in members:
                del target[key]
        return False

    def _uncorrected(self, json: Any) -> Any:
        return self.decode(msgspec.json.encode(without_corrections(json)))

    # ---- Reading -----------------------------------------------------------------------------------------------------

    def decode(self, data: bytes) -> Any:
        """The value in this JSON. Raises ValueError if it does not fit the annotation."""
        return self._decode(data, self._verbatim)

    def decode_current(self, data: bytes) -> Any:
        """The value, if its class would write just this JSON; otherwise None. Raises ValueError."""
        value = self._validated(data)
        return value if plain.encode(value) == data else None

    def _decode(self, data: bytes, verbatim: Collection[str]) -> Any:
        value = self._validated(data)
        if (again := plain.encode(value)) == data:
            return value
        stored = Node(value, msgspec.json.decode(data))
        for path, types in list(self._changed_by_reading(stored, again, verbatim)):
            if path and (part := stored.at(path)) is not None:
                value = with_part(value, path, _unvalidated(part, types))
        if _CORRECTION in data:
            apply_corrections(Node(value, stored.json))
        return value

    def _changed_by_reading(
        self, stored: Node, again: bytes, verbatim: Collection[str]
    ) -> Iterator[tuple[Steps, Types]]:
        """The parts that must get their stored value back. `again`: the JSON of the decoded value.

        Validators can't be skipped: they parse what serializers have written, and convert the values of older classes.
        Those leave their own result unchanged. One that hashes or multiplies changes it again, and is undone.
        """
        own = Node(stored.value, msgspec.json.decode(again))
        found: list[tuple[Steps, Types]] = [
            ((name,), stored.fields[name].types) for name in verbatim if name in stored.fields
        ]
        with suppress(ValueError):  # For example, a default does not fit its type.
            found += [(each.path, each.types) for each in differences(own.value, self._validated(again), self._types)]
        for path, types in found:
            if (before := stored.at(path)) and (after := own.at(path)) and before.json != after.json:
                yield path, types
        yield from clock_dates(stored, own, self._validated)

    def _validated(self, data: bytes) -> Any:
        """The value as msgspec or pydantic builds it."""
        try:
            if self._allowed or _CORRECTION in data:
                json = without_corrections(msgspec.json.decode(data))
                data = msgspec.json.encode(json)
                if self._allowed and isinstance(json, dict) and not json.keys() <= self._allowed:
                    with suppress(ValueError, msgspec.DecodeError):  # A validator may take the other keys.
                        return plain.decode(data, self._annotation)
                    data = msgspec.json.encode({key: each for key, each in json.items() if key in self._allowed})
            return plain.decode(data, self._annotation)
        except msgspec.DecodeError as error:
            raise ValueError(str(error)) from None

    def completed(self, data: bytes, also: Collection[str] = ()) -> bytes:
        """This JSON with the missing fields whose defaults vary, such as `default_factory=uuid4`. Raises ValueError.

        The caller must store the result if it differs, or else the next read gives other values.
        `also`: the stored names of further fields to add.
        """
        stored = Node(self.decode(data), msgspec.json.decode(data))
        if plain.encode(stored.value) == data and not may_omit_defaults(stored.value):
            return data
        missing = [
            (record, field, (*path, name))
            for path, record in stored.records()
            for name, field in record.fields.items()
            if field.stored_name not in record.json
        ]
        if not missing:
            return data
        own, is_changed = node_of(stored.value), False
        paths = [each.path for each in differences(stored.value, self.decode(data), self._types)]
        varying = {path[:length] for path in paths for length in range(len(path) + 1)}
        for record, field, path in missing:
            is_needed = path in varying or (record is stored and field.stored_name in also)
            if (part := own.at(path)) is not None and (is_needed or _may_vary(field, part)):
                record.json[field.stored_name], is_changed = part.json, True
        return self._corrected(stored.value, stored.json) if is_changed else data


def _may_vary(field: DeclaredField, part: Node) -> bool:
    """True if a later read may get another default. Two equal results prove nothing: think of `date.today`."""
    if part.fields:
        return field.has_factory and any(_may_vary(part.fields[str(name)], each) for name, each in part.parts.items())
    return field.has_factory and part.json not in (None, "", [], {})


def _unvalidated(part: Node, types: Types) -> Any:
    """A stored part with its declared type, but without its field's validators. If it has no such type: as it is."""
    data = msgspec.json.encode(part.json)
    if isinstance(part.json, str) and hasattr(part.value, "get_secret_value"):
        return type(part.value)(part.json if isinstance(part.value.get_secret_value(), str) else part.json.encode())
    for kind in sorted(types, key=lambda each: classes_of((each,)) != [type(part.value)]):
        with suppress(TypeError, ValueError):
            return Codec(kind).decode(data)
    return part.value


def _only_records(stored: Any, new: Node) -> Any:
    """Stored JSON that can't be decoded, without its lists and dicts: their items can't be recognized."""
    if not (new.fields and isinstance(stored, dict)):
        return None
    return stored | {part.slot: _only_records(stored.get(part.slot), part) for part in new.parts.values()}


def _is_flat_within(old: Any, new: dict[str, Any]) -> bool:
    """A quick proof that stored JSON has no unknown fields."""
    return isinstance(old, dict) and old.keys() <= new.keys() and {dict, list}.isdisjoint(map(type, old.values()))


def _allowed_keys(kind: Any) -> set[str]:
    """The keys of a class that forbids all others; otherwise none. That rule is for input, not for stored values."""
    options = getattr(kind, "__struct_config__", None)
    if getattr(options, "forbid_unknown_fields", False) or getattr(kind, "model_config", {}).get("extra") == "forbid":
        fields = fields_of(classes_of(types_of(kind))[0]) or {}
        return {getattr(options, "tag_field", ""), *(field.stored_name for field in fields.values())}
    return set()
