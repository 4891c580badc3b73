"""The stored state of a replicated object: a dict with its attributes, in msgpack.

An attribute is decoded by its annotation in the class, or by the type of its initial value, or as plain data. If that
would not give the same value again, it is stored in the slower tagged encoding (`values.tagged`).

*Another code* is another version of the application's class, as in a rolling upgrade. A *foreign* attribute is one that
only that version has. It is preserved, like an unknown field in protobuf.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Collection, Iterator
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

import msgspec

from ostraka.embed.state import ForeignAttribute
from ostraka.embed.state.error_texts import without_values
from ostraka.embed.state.fields import keep_foreign_fields, restore_own_fields
from ostraka.embed.state.layouts import Layout, declared_parts
from ostraka.embed.state.order import declares_set, in_order
from ostraka.errors import ConfigurationError, NewerFormat
from ostraka.values.shapes import SCALARS, Shape
from ostraka.values.tagged import decode_tagged, encode_tagged, split_tagged

_TAGGED: Final = ""  # The key of the tagged attributes. They are encoded together, because they may share parts.
_PLAIN: Final = SCALARS | {list, dict}
_encode: Final = msgspec.msgpack.Encoder().encode
_EMPTY: Final = (_encode(None), _encode([]), _encode({}))  # These hold nothing that other code could misread.
_decode_attributes: Final = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


class Snapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The encoded state of one object. `version`: the `state_version` of the class that wrote it."""

    version: int
    state: msgspec.Raw


class StateFormat:
    """Converts the objects of a class to snapshots, and back."""

    def __init__(self, cls: Any) -> None:
        """Raises ConfigurationError if the initial state can't be stored."""
        self.cls: Final[Any] = cls
        self.version: Final[int] = getattr(cls, "state_version", 1)
        # Mutable data in the class body, such as `items = {}`. Each object gets a copy, which is stored if it changes.
        self._defaults: Final = _defaults_of(cls)
        instance = _create(cls, {name: copy.deepcopy(getattr(cls, name)) for name in self._defaults})
        first = self._attributes(instance)
        self._first_names: Final = set(first)
        hints = {name: type(value) for name, value in first.items() if type(value) not in _PLAIN}
        hints |= {name: hint for name, hint in get_type_hints(cls, include_extras=True).items() if name in first}
        self._with_sets: Final = {name for name, hint in hints.items() if declares_set(hint)}
        self._unchanged_types: Final = {name: _unchanged_by(hint) for name, hint in hints.items()}
        self._decoders: Final[dict[str, msgspec.msgpack.Decoder[Any]]] = {}
        self._declared: Final[dict[str, list[Any]]] = {}
        for name, hint in hints.items():
            with contextlib.suppress(TypeError):  # msgspec does not support this type, so the attribute will be tagged.
                self._decoders[name] = msgspec.msgpack.Decoder(hint)
                self._declared[name] = declared_parts(hint)
        self.initial: Final = self.snapshot(instance)

    def snapshot(
        self, instance: Any, is_exact: bool = True, on_change: Callable[[str], None] | None = None
    ) -> Snapshot:
        """Encode the state of an object. Raises ConfigurationError if an attribute can't be stored.

        Unless `is_exact`, an attribute is tagged only if members before command version 12 fail to store it. Others
        change as they do on those members, and `on_change` gets an error message for each.
        """
        stored, tagged = self._split(instance, is_exact, on_change)
        if tagged:
            stored[_TAGGED] = self._tagged(tagged)
        return Snapshot(self.version, msgspec.Raw(_encode(stored)))

    def _split(
        self, instance: Any, is_exact: bool, on_change: Callable[[str], None] | None
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """The encoded attributes that need no tags, and the values of the others."""
        attributes = self._attributes(instance)
        shapes = {}
        for name, value in attributes.items():
            with self._storing(name):
                shapes[name] = Shape(value)
        shared = _sharing(shapes)
        stored: dict[str, Any] = {}
        tagged = {}
        for name, value in attributes.items():
            shape, is_shared = shapes[name], name in shared or not shapes[name].is_tree
            if not (is_shared and is_exact) and self._is_default(name, value, shape):
                continue
            is_tagged = name == _TAGGED or (is_shared and is_exact)
            encoded, is_same = (None, False) if is_tagged else self._untagged(name, value, shape, is_exact)
            if encoded is None or (is_exact and not is_same):
                tagged[name] = value
                continue
            stored[name] = msgspec.Raw(encoded)
            if on_change is not None and (is_shared or not (is_same or self._has_same_tags(name, value, encoded))):
                on_change(
                    f"{self.cls.__name__}.{name} changes when it is stored, with PBFT or beside older members: "
                    "annotate its type in the class, such as `members: set[str]`, and share no list or dict in it"
                )
        return stored, tagged

    def restore(self, snapshot: Snapshot, foreign: Collection[str] | None = None, is_exact: bool = False) -> Any:
        """Create an object with this state. Raises NewerFormat if a newer version of the class has written it.

        `foreign`: if another code has written it, the attributes that only that code has.
        `is_exact`: that code had exactly these values, so a `__post_init__` of this code must not change them.
        """
        if snapshot.version > self.version:
            raise NewerFormat(
                f"version {snapshot.version} of {self.cls.__name__} has written this state, and this program has "
                f"version {self.version}: start the newer program; nothing was changed"
            )
        stored = _decode_attributes(snapshot.state)
        try:
            encoded = stored.pop(_TAGGED, None)
            tagged = {} if encoded is None else self._decode_tagged(msgspec.msgpack.decode(encoded), foreign or ())
        except TypeError as error:
            raise ConfigurationError(f"the state of {self.cls.__name__} can't be restored: {error}") from None
        if foreign is not None:
            restore_own_fields(tagged)
        if snapshot.version < self.version:
            old = {name: msgspec.msgpack.decode(value) for name, value in stored.items()} | tagged
            new = self.cls.upgrade_state(old, snapshot.version)
            attributes = {name: self._typed(name, self._convert, value) for name, value in new.items()}
        else:
            attributes = {name: self._typed(name, self._decode, value) for name, value in stored.items()} | tagged
            for name in () if foreign is None else stored.keys() & self._decoders.keys():
                keep_foreign_fields(stored[name], attributes[name], is_exact)
        instance = self.cls.__new__(self.cls)
        for name, value in self._defaults.items():
            if name not in attributes or hasattr(instance, "__setstate__"):
                vars(instance)[name] = copy.deepcopy(value)
        if hasattr(instance, "__setstate__"):
            instance.__setstate__(attributes)
        else:
            vars(instance).update(attributes)
        return instance

    def modules(self) -> set[str]:
        """The modules to which a stored class may have moved."""
        return {self.cls.__module__}

    def _decode_tagged(self, encoded: bytes, foreign: Collection[str]) -> dict[str, Any]:
        """Raises TypeError if an attribute of this version needs a missing class."""
        home, parts = self.cls.__module__, split_tagged(encoded) if foreign else None
        attributes: dict[str, Any] = decode_tagged(encoded, home, self.modules) if parts is None else {}
        for name, part in (parts or {}).items():
            attributes[name] = ForeignAttribute(part) if name in foreign else decode_tagged(part, home, self.modules)
        for name, value in attributes.items():
            if type(value) is ForeignAttribute:
                try:
                    attributes[name] = decode_tagged(value.tagged, home, self.modules)
                except (TypeError, ValueError):
                    if name in self._first_names:
                        raise
        return attributes

    def require_same(self, instance: Any, is_exact: bool) -> Snapshot:
        """As `snapshot`, but also raises ConfigurationError if the object would change."""
        changes: list[str] = []
        snapshot = self.snapshot(instance, is_exact, changes.append)
        if changes:
            raise ConfigurationError(changes[0])
        return snapshot

    def encoded_attributes(self, instance: Any) -> dict[str, bytes]:
        """Each stored attribute of an object by its name, for comparisons. Raises ConfigurationError."""
        stored, tagged = self._split(instance, True, None)
        untagged = {name: bytes(value) for name, value in stored.items()}
        return untagged | {name: self._tagged({name: value}) for name, value in tagged.items()}

    def unchanged_attributes(self, snapshot: Snapshot) -> list[str]:
        """The untagged attributes that still have their initial values."""
        stored, initial = _decode_attributes(snapshot.state), _decode_attributes(self.initial.state)
        return [name for name, value in initial.items() if name != _TAGGED and stored.get(name) == value]

    def layout(self, instance: Any, snapshot: Snapshot) -> Layout:
        """The layout by which this code reads the snapshot of an object."""
        stored = _decode_attributes(snapshot.state)
        filled = {name for name, value in stored.items() if len(value) > 1 or bytes(value) not in _EMPTY}
        declared = {name: parts for name, parts in self._declared.items() if name in filled}
        attributes = self._attributes(instance) if _TAGGED in stored else {}
        shapes = [Shape(value) for name, value in attributes.items() if name not in stored]
        return Layout.of(declared, {kind for shape in shapes for level in shape.types for kind in level})

    def _is_default(self, name: str, value: Any, shape: Shape) -> bool:
        """True if an attribute need not be stored. So a constant follows the program, when that changes."""
        if name not in self._defaults or hasattr(self.cls, "__setstate__"):
            return False
        default = self._defaults[name]
        # Dicts are equal in any order, so their texts are compared, too. The order of a set may differ by chance.
        return shape.is_restored(value, default) and (shape.has_sets or repr(value) == repr(default))

    def _untagged(self, name: str, value: Any, shape: Shape, is_exact: bool) -> tuple[bytes | None, bool]:
        """An attribute without its types (None: it can't be encoded or decoded), and True if it stays the same."""
        try:
            encoded = _encode(in_order(value, is_exact, name in self._with_sets) if shape.has_sets else value)
            is_plain = all(map(self._unchanged_types.get(name, _PLAIN).issuperset, shape.types))
            if is_plain and name not in self._decoders:
                return encoded, True
            restored = self._decode(name, encoded)
            return encoded, is_plain or shape.is_restored(value, restored)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - this runs the user's `__eq__` and `__post_init__`.
            return None, False

    def _has_same_tags(self, name: str, value: Any, encoded: bytes) -> bool:
        """A slow comparison with the restored attribute, for values that equal nothing, such as NaN."""
        with contextlib.suppress(TypeError, ValueError):
            return encode_tagged(value, "") == encode_tagged(self._decode(name, encoded), "")
        return False

    def _tagged(self, attributes: dict[str, Any]) -> bytes:
        try:
            return encode_tagged(attributes, self.cls.__module__)
        except (TypeError, ValueError):
            for name, value in attributes.items():
                with self._storing(name):
                    encode_tagged({name: value}, self.cls.__module__)
            raise

    @contextlib.contextmanager
    def _storing(self, name: str) -> Iterator[None]:
        try:
            yield
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"{self.cls.__name__}.{name} can't be stored: {error}") from None

    def _decode(self, name: str, encoded: Any) -> Any:
        return self._decoders[name].decode(encoded) if name in self._decoders else msgspec.msgpack.decode(encoded)

    def _convert(self, name: str, value: Any) -> Any:
        return msgspec.convert(value, self._decoders[name].type) if name in self._decoders else value

    def _typed(self, name: str, convert: Callable[[str, Any], Any], value: Any) -> Any:
        try:
            return convert(name, value)
        except msgspec.ValidationError as error:
            raise ConfigurationError(
                f"{self.cls.__name__}.{name} has another type than its annotation or its initial value: "
                f"{without_values(error)}"
            ) from None

    def _attributes(self, instance: Any) -> dict[str, Any]:
        state = instance.__getstate__()
        if state is not None and not isinstance(state, dict):
            raise ConfigurationError(f"{self.cls.__name__} must not have __slots__, unless __getstate__ returns a dict")
        return state or {}


def _unchanged_by(hint: Any) -> frozenset[type]:
    """The plain types that decoding by this annotation returns unchanged, or refuses."""
    if hint is float:
        return _PLAIN - {int}
    if hint is Any or (get_origin(hint) or hint) in (*_PLAIN, Union, UnionType):
        return _PLAIN.intersection(*map(_unchanged_by, get_args(hint)))
    return frozenset()


def _sharing(shapes: dict[str, Shape]) -> set[str]:
    """The attributes with a mutable part that another attribute has, too."""
    mutable = {name: shape.mutable for name, shape in shapes.items() if shape.mutable}
    if len(mutable) < 2:
        return set()
    seen: set[int] = set()
    shared: set[int] = set()
    for ids in mutable.values():
        shared |= seen & ids
        seen |= ids
    return {name for name, ids in mutable.items() if not shared.isdisjoint(ids)}


def _defaults_of(cls: Any) -> dict[str, Any]:
    """The mutable data in the body of a class that `__init__` does not replace, with their values after it."""
    if not cls.__dictoffset__:
        return {}
    body = {name: value for owner in reversed(cls.__mro__) for name, value in vars(owner).items() if name[:2] != "__"}
    copies = {name: copy.deepcopy(value) for name, value in body.items() if _is_mutable_data(value)}
    attributes = vars(_create(cls, copies)) if copies else {}
    return {name: value for name, value in copies.items() if attributes.get(name) is value and _is_mutable_data(value)}


def _is_mutable_data(value: Any) -> bool:
    with contextlib.suppress(TypeError, ValueError):  # For example, it contains a lock.
        shape = Shape(value)
        return bool(shape.mutable) and bool(value == copy.deepcopy(value))
    return False


def _create(cls: Any, attributes: dict[str, Any]) -> Any:
    """A new object, which has these attributes before its `__init__`."""
    if not attributes:
        return cls()
    instance = cls.__new__(cls)
    vars(instance).update(attributes)
    instance.__init__()
    return instance
