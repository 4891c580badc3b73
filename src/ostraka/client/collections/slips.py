"""Errors and warnings for selections of rows that look like mistakes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.search_fields import SearchField


def refuse_wide_deletion(selection: Mapping[str, Any], fields: Sequence[SearchField], ranges: Ranges) -> None:
    """Raise ValueError if a slip may have widened a selection. Reads accept these, but a deletion is final."""
    for name in ("start", "end"):
        if name in selection:
            bound = selection[name]
            values = _values(bound)
            if not values or not all(map(SearchField.is_comparable, fields, values)):
                names = ", ".join(field.stored.name for field in fields)
                raise ValueError(
                    f"nothing was deleted, since {name}={bound!r:.80} can't be compared with ({names}): "
                    f"give values of their declared types, without None, or omit {name}"
                )
    if not ranges.has_values:
        raise ValueError("nothing was deleted: delete_many needs a prefix, a start or an end")
    if ranges.idle_bounds:
        raise ValueError(f"nothing was deleted: {advice_on_bound(selection, ranges.idle_bounds[0], len(fields))}")


def advice_on_bound(selection: Mapping[str, Any], name: str, field_count: int) -> str:
    """The warning for a `start` or `end` that can't narrow its prefix."""
    prefix, bound = selection["prefix"], selection[name]
    joined = tuple(value for part in (prefix, bound) for value in _values(part))
    advice = f"write {name}={joined!r:.200}" if len(joined) <= field_count else "omit one of them"
    return (
        f"{name}={bound!r:.80} selects all rows of prefix={prefix!r:.80}, or none, since a bound begins with the "
        f"first field, too: {advice}"
    )


def compared_fields(selection: Mapping[str, Any], fields: Sequence[SearchField]) -> tuple[str, ...]:
    """The names of the fields for which a deletion has values: in its `end`, or else in its `start` or `prefix`."""
    *_, last = _given(selection).values()  # `start=(7, first), end=cutoff` reaches far beyond the 7.
    return tuple(field.name for field in fields[: len(_values(last))])


def advice_on_names(
    selection: Mapping[str, Any], named: Sequence[str], compared: tuple[str, ...], firsts: Sequence[str]
) -> str:
    """The warning for a deletion that compares other fields than it names. `firsts`: the first field of each index."""
    given = " and ".join(f"{name}={value!r:.80}" for name, value in _given(selection).items())
    spelling = compared[0] if len(compared) == 1 else compared
    advice = f"delete_many compares {given} with {_listed(compared)}. If you mean that, write index={spelling!r}"
    if len(named) > len(compared):
        return f"{advice}. Otherwise give a value for each field: {_listed(named)}"
    others = [f"index={name!r}" for name in dict.fromkeys(firsts) if name != compared[0]]
    if others and not named:
        return f"{advice}. Otherwise name the field: {' or '.join(others)}"
    return advice


def _given(selection: Mapping[str, Any]) -> dict[str, Any]:
    return {name: selection[name] for name in ("prefix", "start", "end") if name in selection}


def _values(key: Any) -> tuple[Any, ...]:
    return key if isinstance(key, tuple) else (key,)


def _listed(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"({', '.join(names)})"
