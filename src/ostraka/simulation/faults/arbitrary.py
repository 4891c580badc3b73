"""Fuzzing: arbitrary values of a declared type, with many extreme ones."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any, Final

import msgspec
from msgspec import inspect

from ostraka.model.ids import Rng, roll

NUMBERS: Final = (0, 0, 0, 1, 1, 1, 2, 3, 4, -1, 2**31, 2**32, 2**63 - 1, -(2**63), 2**63, 2**64 - 1)
FLOATS: Final = (0.0, 1.0, -1.0, 1e308, float("inf"), float("nan"))
TEXTS: Final = ("", "a", "n1", "\0", "[", "é\n", "x" * 300)
MAX_DEPTH: Final = 5

_type_info: Final = cache(inspect.type_info)


def arbitrary(declared: Any, rng: Rng) -> Any:
    """A value of this type. Its numbers and lengths may exceed their declared bounds."""
    return _value(_type_info(declared), rng, 0)


def _value(kind: inspect.Type, rng: Rng, depth: int) -> Any:
    def one_of(choices: Sequence[Any]) -> Any:
        return choices[roll(rng, len(choices))]

    def part(of: inspect.Type) -> Any:
        return _value(of, rng, depth + 1)

    items = range(roll(rng, 3) if depth < MAX_DEPTH else 0)
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            return kind.cls(**{field.name: part(field.type) for field in kind.fields})
        case inspect.UnionType():
            return _value(one_of(kind.types), rng, depth)
        case inspect.CollectionType():
            return tuple([part(kind.item_type) for _ in items])
        case inspect.TupleType():
            return tuple(map(part, kind.item_types))
        case inspect.DictType():
            return {part(kind.key_type): part(kind.value_type) for _ in items}
        case inspect.EnumType():
            return one_of(list(kind.cls))
        case inspect.IntType() | inspect.FloatType():
            return one_of(NUMBERS if isinstance(kind, inspect.IntType) else FLOATS)
        case inspect.BoolType():
            return one_of((False, True))
        case inspect.StrType():
            return one_of(TEXTS)
        case inspect.BytesType():
            return one_of(TEXTS).encode()
        case inspect.RawType():
            return msgspec.Raw(b"\x90")
    return None
