"""Dates that a class takes from the clock, such as `self.created = date.today()` in `__post_init__`.

Such a date must keep its stored value. A derived date must not: a version that lacks its field leaves it outdated. So
the class is tried with other values in each field: a date from the clock ignores them all.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, timedelta
from enum import Enum
from itertools import product
from typing import Any, Final

import msgspec

from ostraka.client.typed_json.nodes import Node
from ostraka.model.declarations import Types
from ostraka.model.differences import Steps

_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_SHIFTS: Final = (-1, 1, -400, 400)  # Small ones pass a field's constraints, and large ones survive rounding.


def clock_dates(stored: Node, own: Node, decode: Callable[[bytes], Any]) -> Iterator[tuple[Steps, Types]]:
    """The stored dates that decoding has replaced by the clock's. `own`: the decoded value with its own JSON."""
    is_from_clock: dict[tuple[type, str], bool] = {}  # One record answers for all of its class.
    for parent, record in stored.records():
        for name, field in record.fields.items():
            before, path = record.json.get(field.stored_name), (*parent, name)
            if _is_date(before) and (after := own.at(path)) and _is_date(after.json) and before != after.json:
                if (key := (type(record.value), name)) not in is_from_clock:
                    is_from_clock[key] = _ignores_all_fields(stored, path, decode)
                if is_from_clock[key]:
                    yield path, field.types


def _ignores_all_fields(root: Node, path: Steps, decode: Callable[[bytes], Any]) -> bool:
    *parents, target = root.along(path)
    fields = [(record, part) for record in parents if record.fields for part in record.parts.values()]
    ignores_itself = False
    for (record, part), shift in product(fields, _SHIFTS):
        result = None
        with suppress(Exception):  # The value does not fit the field, or the user's validator.
            record.json[part.slot] = _shifted(part, shift)
            result = Node(decode(msgspec.json.encode(root.json)), root.json).at(path)
        record.json[part.slot] = part.json
        if result is not None:
            if result.value != target.value:
                return False
            ignores_itself |= part is target
    return ignores_itself


def _shifted(node: Node, shift: int) -> Any:
    """A node's JSON with other values of the same types."""
    match json := node.json:
        case _ if isinstance(node.value, Enum):
            members = list(type(node.value))
            return members[(members.index(node.value) + shift) % len(members)]
        case bool():
            return not json
        case int() | float():
            return json + shift * max(1, abs(json) // 10_000)  # A Unix time must reach another day.
        case str() if _is_date(json):
            return f"{date.fromisoformat(json[:10]) + timedelta(days=shift)}{json[10:]}"
        case str():
            shifted, count = re.subn(r"\d+", lambda digits: str(int(digits[0]) + shift).zfill(len(digits[0])), json)
            return shifted if count else f"{json}a"
        case dict():
            return json | {part.slot: _shifted(part, shift) for part in node.parts.values()}
        case list() if json:
            return [_shifted(part, shift) for part in node.parts.values()]
    other = f"{2000 + shift}-01-01"  # For None and []: the class may use a constant only while it has no date.
    return other if json is None else [other]


def _is_date(json: Any) -> bool:
    return isinstance(json, str) and _DATE.match(json) is not None
