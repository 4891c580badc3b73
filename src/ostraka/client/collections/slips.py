"""Errors for *slips*: uses of `index=`, `prefix=`, `start=` and `end=` that look like mistakes.

One is an *idle bound*: a `start` or `end` that leaves all keys of the prefix, or none.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ostraka.client.collections.ranges import KeywordRanges
from ostraka.client.collections.row_types import as_tuple
from ostraka.client.collections.search_fields import SearchField


def refuse_wide_deletion(selection: Mapping[str, Any], fields: Sequence[SearchField], ranges: KeywordRanges) -> None:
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
    refuse_idle_bounds(selection, fields, ranges, "nothing was deleted: ")


def refuse_idle_bounds(
    selection: Mapping[str, Any], fields: Sequence[SearchField], ranges: KeywordRanges, outcome: str = ""
) -> None:
    """Raise ValueError for a `start` or `end` that can't narrow its prefix. The message begins with `outcome`."""
    if not ranges.idle_bounds:
        return
    name = ranges.idle_bounds[0]
    prefix, bound = selection["prefix"], selection[name]
    joined = (*_values(prefix), *_values(bound))
    advice = f"write {name}={joined!r:.200}" if len(joined) <= len(fields) else "omit one of them"
    raise ValueError(
        f"{outcome}{name}={bound!r:.80} selects all rows of prefix={prefix!r:.80}, or none, since a bound begins with "
        f"the first field, too: {advice}"
    )


def refuse_unfit_bounds(selection: Mapping[str, Any], fields: Sequence[SearchField], error: ValueError) -> None:
    """Raise this error of a selection with advice, if it has a bound. That is often meant for another field."""
    if selection.get("start") is None and selection.get("end") is None:
        return
    advice = "repeat the prefix in it, as in end=(7, cutoff)" if "prefix" in selection else "index= names other fields"
    names = _listed([field.name for field in fields])
    raise ValueError(f"{error}. A start or end is compared with {names}: {advice}") from None


def refuse_unnamed_fields(selection: Mapping[str, Any], fields: Sequence[SearchField], firsts: Sequence[str]) -> None:
    """Raise ValueError unless a deletion names the fields that it compares. `firsts`: the first field of each index."""
    named = as_tuple(selection["index"]) if "index" in selection else ()
    *_, last = _given(selection).values()  # `start=(7, first), end=cutoff` reaches far beyond the 7.
    compared = tuple(field.name for field in fields[: len(_values(last))])
    if len(named) == len(compared):
        return
    given = " and ".join(f"{name}={value!r:.80}" for name, value in _given(selection).items())
    spelling = compared[0] if len(compared) == 1 else compared
    advice = f"If you mean that, write index={spelling!r}"
    others = [f"index={name!r}" for name in dict.fromkeys(firsts) if name not in compared[:1]]
    if len(named) > len(compared):
        advice += f". Otherwise give a value for each field: {_listed(named)}"
    elif others and not named:
        advice += f". Otherwise name the field: {' or '.join(others)}"
    raise ValueError(f"nothing was deleted: delete_many would compare {given} with {_listed(compared)}. {advice}")


def _given(selection: Mapping[str, Any]) -> dict[str, Any]:
    return {name: selection[name] for name in ("prefix", "start", "end") if name in selection}


def _values(key: Any) -> tuple[Any, ...]:
    return key if isinstance(key, tuple) else (key,)


def _listed(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"({', '.join(names)})"
