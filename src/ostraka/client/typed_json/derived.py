"""Derived fields: those that a class computes from others, such as a total in `__post_init__`.

A program that appends an item leaves the total outdated, and expects it to be computed again. But a value that it has
assigned must not be changed by a validator. No declaration tells these cases apart, so the class is tried with other
values in the field: a derived field ignores them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from typing import Any, Final

import msgspec

from ostraka.client.typed_json.nodes import Node, node_of
from ostraka.model.declarations import fields_of
from ostraka.model.differences import Difference, Steps

_SAMPLES: Final[tuple[Any, ...]] = (0, 1, 10**6, "", "a", "2001-01-01", "2001-01-01T00:00:00Z", [], {})


def derived_parts(value: Any, changed: Iterable[Difference], decode: Callable[[bytes], Any]) -> Iterator[Steps]:
    """The paths of the derived parts, among those that decoding has changed."""
    is_derived: dict[Steps, bool] = {}  # One item answers for all items of a list.
    for each in changed:
        field = tuple(step for step in each.path if isinstance(step, str))
        if field and fields_of(type(each.after)) is None:
            if field not in is_derived:
                is_derived[field] = _ignores_input(node_of(value), each, decode)
            if is_derived[field]:
                yield each.path


def _ignores_input(root: Node, change: Difference, decode: Callable[[bytes], Any]) -> bool:
    parent, part = root.at(change.path[:-1]), root.at(change.path)
    if parent is None or part is None:
        return False
    samples = [each for each in _SAMPLES if each not in (part.json, change.after)]
    if isinstance(change.after, bool):
        samples = [not change.after]
    elif isinstance(change.after, Enum):
        samples = list(type(change.after))
    results = []
    for sample in samples:
        with suppress(Exception):  # The sample does not fit the field, or the user's validator.
            parent.json[part.slot] = sample
            result = Node(decode(msgspec.json.encode(root.json)), root.json).at(change.path)
            results.append(result is not None and bool(result.value == change.after))
    return bool(results) and all(results)
