"""Immutable values for the arguments and results of operations. They are equal if they are equal in JSON or EDN.

JSON and EDN distinguish some values that are equal in Python. So there are types for them here: `true` is not 1, and in
EDN 1.0 is not 1. JSON has only one kind of number, so there 1.0 is 1.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, Final

from ostraka.text import printable

Value = Hashable
"""An immutable value: None, a number, `Boolean`, string, bytes, tuple, frozenset or `FrozenMap`."""


class Boolean:
    """`true` or `false`. It replaces Python's bool, for which True == 1."""

    __slots__ = ("_true",)

    def __init__(self, true: bool) -> None:
        self._true: Final = true

    def __bool__(self) -> bool:
        return self._true

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Boolean | bool) and self._true == bool(other)

    def __hash__(self) -> int:
        return hash(self._true)

    def __repr__(self) -> str:
        return "true" if self._true else "false"


TRUE: Final = Boolean(True)
FALSE: Final = Boolean(False)


class Double(float):
    """A floating-point number in EDN. It never equals an integer, as in Clojure."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, float) and float.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = float.__hash__


class Keyword(str):
    """A keyword `:name` in EDN, without its colon. It equals the string `name`."""

    __slots__ = ()


class Symbol(str):
    """A symbol in EDN: a name without quotes or colon."""

    __slots__ = ()


class FrozenMap(tuple[tuple[Value, Value], ...]):
    """An immutable map: a tuple of its pairs in their original order. The order does not matter for equality."""

    __slots__ = ()

    def get(self, key: Value, default: Value = None) -> Value:
        """The value of a key, or the default."""
        return next((value for known_key, value in self if known_key == key), default)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FrozenMap) and len(self) == len(other) and frozenset(self) == frozenset(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(frozenset(self))


_FROZEN: Final = frozenset({int, str, float, bytes, type(None), Boolean, Double, Keyword, Symbol, FrozenMap})
"""Types whose values are immutable already."""


def freeze(value: Any) -> Value:
    """An immutable copy of a value that a parser returned."""
    kind = type(value)
    if kind in _FROZEN:
        return value  # type: ignore[no-any-return]
    if kind is list or kind is tuple:
        return tuple([item if type(item) in _FROZEN else freeze(item) for item in value])
    match value:
        case bool():
            return TRUE if value else FALSE
        case dict():
            return FrozenMap((freeze(key), freeze(item)) for key, item in value.items())
        case set() | frozenset():
            return frozenset(freeze(item) for item in value)
        case _:
            return value  # type: ignore[no-any-return]


def show(value: Value) -> str:
    """A value as text for messages, similar to EDN."""
    match value:
        case None:
            return "nil"
        case str():
            return printable(value).encode("utf-8", "backslashreplace").decode()  # Also escapes a lone surrogate.
        case bytes():
            return repr(value)[1:]
        case FrozenMap():
            return "{" + ", ".join(f"{show(key)}: {show(item)}" for key, item in value) + "}"
        case tuple():
            return "[" + " ".join(map(show, value)) + "]"
        case frozenset():
            return "#{" + " ".join(sorted(map(show, value))) + "}"
        case _:
            return str(value)


MAX_SHOWN_CHARACTERS: Final = 200


def brief(value: Value) -> str:
    """A value as text for messages. The middle of a long text is left out."""
    text = show(value)
    return (
        text
        if len(text) <= MAX_SHOWN_CHARACTERS
        else f"{text[: MAX_SHOWN_CHARACTERS // 2]} … {text[-MAX_SHOWN_CHARACTERS // 2 :]}"
    )
