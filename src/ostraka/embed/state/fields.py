"""Fields of records that only another code has. They wait in their record for that code's return."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache
from typing import Any, Final, get_type_hints

import msgspec

from ostraka.embed.state.order import in_order
from ostraka.errors import ConfigurationError
from ostraka.values.shapes import SCALARS, field_names, set_field

_FOREIGN: Final = "_foreign_fields"  # The attribute of a record with these fields, each one encoded.
_encode: Final = msgspec.msgpack.Encoder().encode
_hints: Final[Callable[[Any], dict[str, Any]]] = cache(get_type_hints)


class Renamed(ConfigurationError):
    """One edit has removed a stored name, and added another. The new one would silently begin with its default."""


class LostFields(TypeError):
    """Records have stored fields that this code lacks, and can't keep."""


def refuse_renaming(owner: str, removed: Collection[str], added: Collection[str]) -> None:
    if removed and added:
        raise Renamed(
            f"{owner} has {', '.join(sorted(added))} in place of the stored {', '.join(sorted(removed))}: raise "
            "state_version, and move the values in upgrade_state, or if they are unrelated, add and remove them in "
            "separate deploys"
        )


def keep_foreign_fields(encoded: msgspec.Raw, value: Any, is_exact: bool = False) -> None:
    """Add the fields that decoding has skipped. Raises Renamed, or LostFields if a record has no space for them.

    `is_exact`: also undo the changes that a `__post_init__` has made to the stored fields.
    """
    try:
        if type(value) in SCALARS or _encode(in_order(value, True, False)) == bytes(encoded):
            return
        stored = msgspec.msgpack.decode(encoded)
    except (TypeError, msgspec.DecodeError):  # It has no plain form, such as a dict with records as keys.
        return
    if is_exact:
        _undo_hooks(stored, value)
    _keep(stored, value)


def _undo_hooks(stored: Any, value: Any) -> None:
    """Decode each field of a record with a hook again. `stored`: the plain data from which `value` was decoded."""
    if type(stored) not in (list, dict):
        return
    kind = type(value)
    if own := _fields(kind):
        values = stored if type(stored) is dict else dict(zip(own, stored, strict=False))
        for name, attribute in own.items():
            if attribute and name in values:
                if _has_hook(kind):
                    _reset_field(value, attribute, values[name])
                _undo_hooks(values[name], getattr(value, attribute))
    elif isinstance(value, set | frozenset):  # Its records can't be changed.
        has_hooks = any(_has_hook(type(part)) for part in _all_parts(value))
        if has_hooks and not _extends(msgspec.msgpack.decode(_encode(in_order(value, True, False))), stored):
            raise _loss("a set", ["the fields that __post_init__ sets"])
    elif type(stored) is dict and kind is dict and value.keys() < stored.keys():  # A `TypedDict`.
        for name, item in value.items():
            _undo_hooks(stored[name], item)
    else:
        for before, after in zip(_parts(stored), _parts(value), strict=False):
            _undo_hooks(before, after)


def _extends(loaded: Any, stored: Any) -> bool:
    """True if two plain values are equal, except for new fields in the records of the first."""
    if type(loaded) is type(stored) is dict:
        return all(name in loaded and _extends(loaded[name], item) for name, item in stored.items())
    if type(loaded) is type(stored) is list:
        return len(loaded) == len(stored) and all(map(_extends, loaded, stored))
    return _encode(loaded) == _encode(stored)


def _reset_field(record: Any, name: str, stored: Any) -> None:
    with contextlib.suppress(TypeError):  # The hook has assigned something that msgpack can't encode.
        if _encode(in_order(getattr(record, name), True, False)) == _encode(stored):
            return
    set_field(record, name, msgspec.msgpack.decode(_encode(stored), type=_hints(type(record)).get(name, Any)))


def _has_hook(kind: type) -> bool:
    return hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")


def _keep(stored: Any, value: Any) -> None:
    """`stored`: the plain data from which `value` was decoded."""
    kind, own = type(value), _fields(type(value))
    if own and type(stored) is dict:
        if foreign := {name: _encode(item) for name, item in stored.items() if name not in own}:
            refuse_renaming(kind.__name__, foreign, own.keys() - stored.keys())
            if not hasattr(value, "__dict__") or "<locals>" in kind.__qualname__:
                raise _loss(kind.__name__, foreign)
            vars(value)[_FOREIGN] = foreign
        for name, attribute in own.items():
            _keep(stored.get(name), getattr(value, attribute, None))
    elif type(stored) is dict and kind is dict and value.keys() < stored.keys():  # A `TypedDict`.
        for name, item in stored.items():
            _keep(item, value.setdefault(name, item))
    elif type(stored) is list and isinstance(value, set | frozenset):  # Two of its records may have become one.
        known = {name for kind in set(map(type, value)) for name in _fields(kind)}
        if lost := {name for item in stored if type(item) is dict for name in item} - known:
            raise _loss("a set", lost)
    elif type(stored) is list and own:  # A struct that is stored as an array.
        if len(stored) > len(own):
            raise _loss(kind.__name__, ["its last fields"])
        for item, attribute in zip(stored, own.values(), strict=False):
            _keep(item, getattr(value, attribute, None))
    elif type(stored) in (list, dict):
        for before, after in zip(_parts(stored), _parts(value), strict=False):
            if type(before) not in SCALARS:
                _keep(before, after)


def _fields(kind: type) -> dict[str, str]:
    """The attributes of a record by their stored names. The tag of a struct has none."""
    names = field_names(kind) or ()
    tag = kind.__struct_config__.tag_field if issubclass(kind, msgspec.Struct) else None
    return ({tag: ""} if tag else {}) | dict(zip(getattr(kind, "__struct_encode_fields__", names), names, strict=True))


def _loss(owner: str, fields: Iterable[str]) -> LostFields:
    return LostFields(
        f"{owner} would lose the values of {', '.join(sorted(fields))}: keep these fields, or raise state_version, and "
        "drop them in upgrade_state"
    )


def refuse_foreign_fields(attributes: dict[str, Any]) -> None:
    """Raise LostFields if a record keeps fields for other code."""
    for part in _all_parts(attributes):
        if foreign := getattr(part, "__dict__", {}).get(_FOREIGN):
            raise _loss(type(part).__name__, foreign)


def require_whole_tuples(attributes: dict[str, Any]) -> None:
    """Raise LostFields or ConfigurationError if a named tuple has more or fewer items than fields."""
    for part in _all_parts(attributes):
        if isinstance(part, tuple) and (fields := getattr(part, "_fields", None)) is not None:
            if len(part) > len(fields):
                raise _loss(type(part).__name__, ["its last fields"])
            if len(part) < len(fields):
                raise ConfigurationError(f"the new field {type(part).__name__}.{fields[len(part)]} needs a default")


def restore_own_fields(value: Any) -> None:
    """Give each record the values that it has kept for this code."""
    for part in _all_parts(value):
        _restore(part)


def _all_parts(value: Any) -> Iterator[Any]:
    pending, visited = [value], set()
    while pending:
        part = pending.pop()
        if type(part) not in SCALARS and id(part) not in visited:
            visited.add(id(part))
            yield part
            pending += _parts(part)
            if isinstance(part, dict):
                pending += part.keys()


def _restore(value: Any) -> None:
    if foreign := getattr(value, "__dict__", {}).get(_FOREIGN):
        for name in foreign.keys() & set(field_names(type(value)) or ()):
            set_field(value, name, msgspec.msgpack.decode(foreign.pop(name), type=_hints(type(value))[name]))
        if not foreign:
            del vars(value)[_FOREIGN]


def _parts(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        return iter(value.values())
    if isinstance(value, list | tuple | set | frozenset | deque):
        return iter(value)
    return (getattr(value, name, None) for name in field_names(type(value)) or ())
