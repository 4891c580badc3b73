"""Values of any type in a command, which no service has checked."""

from __future__ import annotations

from random import Random
from typing import Any

from msgspec import inspect

NUMBERS = (0, 0, 0, 1, 1, 2, 3, -1, 2**31, 2**32, 2**63 - 1, -(2**63), 2**63, 2**64 - 1)
TEXTS = ("", "a", "b", "\0", "z", "é\n", "x" * 300)


def any_value(kind: inspect.Type, rng: Random, depth: int = 0) -> Any:
    """A value of this type. Numbers ignore their bounds."""
    match kind:
        case inspect.StructType():
            return kind.cls(*(any_value(field.type, rng, depth + 1) for field in kind.fields))
        case inspect.UnionType():
            return any_value(rng.choice(kind.types), rng, depth)
        case inspect.VarTupleType():
            return tuple(any_value(kind.item_type, rng, depth) for _ in range(rng.randrange(3) if depth < 4 else 0))
        case inspect.TupleType():
            return tuple(any_value(each, rng, depth) for each in kind.item_types)
        case inspect.DictType():
            return {any_value(kind.key_type, rng): any_value(kind.value_type, rng, depth)}
        case inspect.IntType() | inspect.EnumType():
            return rng.choice(NUMBERS) if rng.random() < 0.6 else 0
        case inspect.BoolType():
            return rng.random() < 0.3
        case inspect.StrType():
            return rng.choice(TEXTS)
        case inspect.BytesType():
            return rng.choice(TEXTS).encode()
        case inspect.LiteralType():
            return rng.choice(kind.values)
        case inspect.DictType():
            return {any_value(kind.key_type, rng, depth + 1): any_value(kind.value_type, rng, depth + 1)}
        case _:
            assert isinstance(kind, inspect.NoneType), f"no values for {kind}"
            return None
