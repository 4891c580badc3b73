"""An order of the items of sets that is the same on all replicas. Each process has its own hashes of strings."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from typing import Any, Final, get_args, get_origin

import msgspec

from ostraka.values.shapes import SCALARS, field_names, set_field

_encode: Final = msgspec.msgpack.Encoder().encode


def in_order(value: Any, is_exact: bool, is_declared: bool) -> Any:
    """A copy of a value for its encoding, with sorted lists in place of sets.

    Unless `is_exact`, the encoding must be that of members before command version 12. They sort only if `is_declared`,
    and not inside records or keys. Other sets of numbers have the same order in each process, which must then stay.
    """

    def convert(value: Any, sorts_numbers: bool, sequence: Callable[[Iterable[Any]], Any]) -> Any:
        if type(value) in SCALARS or not (sorts_numbers or _has_other_sets(value)):
            return value
        if isinstance(value, dict):
            return {convert(key, is_exact, tuple): convert(item, sorts_numbers, list) for key, item in value.items()}
        if isinstance(value, list | tuple | set | frozenset):
            items = [convert(item, sorts_numbers, sequence) for item in value]
            if isinstance(value, set | frozenset):
                items.sort(key=_encode)
            return sequence(items)
        if names := field_names(type(value)):
            value = copy.copy(value)
            for name in names:
                set_field(value, name, convert(getattr(value, name), is_exact, sequence))
        return value

    return convert(value, is_exact or is_declared, list)


def declares_set(hint: Any) -> bool:
    """True if an annotation has a set, outside of records."""
    return hint in (set, frozenset) or get_origin(hint) in (set, frozenset) or any(map(declares_set, get_args(hint)))


def _has_other_sets(value: Any) -> bool:
    """True if a value has a set whose order differs between processes."""
    if isinstance(value, set | frozenset):
        return not _are_numbers(value)
    if isinstance(value, dict):
        return any(map(_has_other_sets, value.items()))
    if isinstance(value, list | tuple):
        return any(map(_has_other_sets, value))
    return any(_has_other_sets(getattr(value, name)) for name in field_names(type(value)) or ())


def _are_numbers(values: Iterable[Any]) -> bool:
    """True if the hashes of these values are the same in each process. The hash of NaN is its address."""
    for value in values:
        if names := field_names(type(value)):
            is_number = hash(value) != object.__hash__(value) and _are_numbers(getattr(value, name) for name in names)
        elif isinstance(value, tuple | frozenset):
            is_number = _are_numbers(value)
        else:
            is_number = isinstance(value, int | float) and value == value
        if not is_number:
            return False
    return True
