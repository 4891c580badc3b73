"""Layouts: the facts about its classes that a stored state relies on, and does not contain.

The state has an enum's values without their names, a named tuple's items without their fields, and an annotated
attribute without its types. Code with another layout would load it without an error, and give it another meaning.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum
from typing import Any, Final

import msgspec
from msgspec import inspect

from ostraka.embed.state.fields import refuse_renaming
from ostraka.errors import ConfigurationError
from ostraka.values.shapes import field_names
from ostraka.values.tagged import encode_tagged

_RECORD: Final = "record"
# The types that are loaded as other types without an annotation. All records count as one, so they can be renamed.
_NEED_ANNOTATION: Final[dict[type, str]] = {
    inspect.DataclassType: _RECORD,
    inspect.StructType: _RECORD,
    inspect.NamedTupleType: "named tuple",
    inspect.EnumType: "enum",
    inspect.TupleType: "tuple",
    inspect.VarTupleType: "tuple",
    inspect.SetType: "set",
    inspect.FrozenSetType: "set",
    inspect.ByteArrayType: "bytearray",
    inspect.DecimalType: "Decimal",
    inspect.UUIDType: "UUID",
    inspect.DateType: "date",
    inspect.TimeType: "time",
    inspect.DateTimeType: "datetime",
    inspect.TimeDeltaType: "timedelta",
}
_CONVERT: Final = "or raise state_version, and convert the values in upgrade_state"


class Layout(msgspec.Struct, array_like=True):
    """The layout of one object's state."""

    types: dict[str, list[str]] = {}  # For each untagged attribute, the types that only its annotation restores.
    names: dict[str, dict[str, str]] = {}  # For each class, the name that each stored value or position stands for.
    fields: dict[str, list[str]] = {}  # For each tagged record, whose encoding can't tell fields from other attributes.
    fully_typed: list[str] = []  # The untagged attributes whose annotations name the type of each part.

    @classmethod
    def of(cls, declared: dict[str, list[Any]], tagged_classes: Collection[type]) -> Layout:
        """`declared`: the `declared_parts` of each untagged attribute."""
        layout, classes = cls(), set(tagged_classes)
        for name, parts in declared.items():
            layout.types[name] = sorted(
                {_NEED_ANNOTATION[kind] for kind in map(type, parts) if kind in _NEED_ANNOTATION}
            )
            if inspect.AnyType not in map(type, parts):
                layout.fully_typed.append(name)
            classes |= {part.cls for part in parts if isinstance(getattr(part, "cls", None), type)}
        for kind in sorted(classes, key=lambda kind: (kind.__qualname__, kind.__module__)):
            if names := _stored_names(kind):
                layout.names[kind.__qualname__] = names
            if kind in tagged_classes and (fields := field_names(kind)):
                layout.fields[kind.__qualname__] = list(fields)
        return layout

    def require_same_meaning(self, new: Layout, owner: str, attributes: Collection[str]) -> None:
        """Raise ConfigurationError if the new code misreads this layout. `attributes`: those that it uses."""
        # A full annotation gets the types that it asks for, as after an edit from `set[int]` to `list[int]`.
        for name in sorted((self.types.keys() & attributes).difference(new.fully_typed)):
            before, after = set(self.types[name]), set(new.types.get(name, ()))
            if after < before and _RECORD not in after:  # A record keeps the fields that its class has lost.
                raise ConfigurationError(
                    f"{owner}.{name} would get plain data for each stored {' and '.join(sorted(before - after))}: keep "
                    f"its annotation, {_CONVERT}"
                )
        for kind, fields in new.fields.items():
            before, after = set(self.fields.get(kind, ())), set(fields)
            refuse_renaming(kind, before - after, after - before)
        for kind, old_names in self.names.items():
            new_names = new.names.get(kind, {})
            for stored, old in old_names.items():
                now = new_names.get(stored, old)
                if now != old and (old in new_names.values() or now in old_names.values()):  # Otherwise it is renamed.
                    raise ConfigurationError(
                        f"each stored {kind}.{old} would become {kind}.{now}: keep the values and the order in {kind}, "
                        f"and add new names at its end, {_CONVERT}"
                    )


def declared_parts(hint: Any) -> list[Any]:
    """msgspec's descriptions of a type and of all its parts. Raises TypeError."""
    parts: dict[int, Any] = {}
    pending: list[Any] = [inspect.type_info(hint)]
    while pending:
        part = pending.pop()
        if isinstance(part, tuple):
            pending += part
        elif isinstance(part, inspect.Field):
            pending.append(part.type)
        elif isinstance(part, inspect.Type) and id(part) not in parts:
            parts[id(part)] = part
            pending += msgspec.structs.astuple(part)
    return list(parts.values())


def _stored_value(member: Enum) -> str:
    """A text that is the same in each process, unlike the `repr` of a set."""
    try:
        return encode_tagged(member.value, type(member).__module__).hex()
    except (TypeError, ValueError):
        return member.name


def _stored_names(kind: Any) -> dict[str, str]:
    if issubclass(kind, Enum):
        return {_stored_value(member): member.name for member in kind}
    if issubclass(kind, msgspec.Struct) and kind.__struct_config__.array_like:
        fields = field_names(kind) or ()
    else:
        fields = getattr(kind, "_fields", ()) if issubclass(kind, tuple) else ()
    return {str(position): name for position, name in enumerate(fields)}
