"""The keywords `index=`, `prefix=`, `start=` and `end=` as conditions, and errors for uses that look like mistakes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from ostraka.client.collections.conditions import FieldTest, Span
from ostraka.client.collections.keys import encode_key
from ostraka.client.collections.ranges import bound_forms, search_values, spellings
from ostraka.client.collections.row_types import Names, as_tuple
from ostraka.client.collections.search_fields import SearchField


class RangeKeywords(TypedDict, total=False):
    """A range of rows. The values are those of the first fields of the key, or of `index`."""

    index: Names
    """Use the order of the index that begins with these fields."""
    prefix: Any
    """Only rows with exactly these values."""
    start: Any
    """Only rows from these values on. With a prefix, repeat its values: `prefix=7, start=(7, monday)`."""
    end: Any
    """Only rows before these values, which begin like those of `start`. None is not before any value."""
    reverse: bool
    """Begin with the last row."""


def conditions_of(
    selection: Mapping[str, Any], fields: Sequence[SearchField], deletes: bool
) -> tuple[tuple[FieldTest, ...], Span | None]:
    """A test for each value of the prefix, and the bounds for the fields after them. Raises ValueError."""
    tests = []
    bounds = {name: selection[name] for name in ("start", "end") if selection.get(name) is not None}
    span = None
    idle = []  # The bounds that can't narrow the prefix: they leave all of its rows, or none.
    try:
        prefix = search_values(fields, selection.get("prefix", ()))
        for field, value in zip(fields, prefix, strict=False):
            tests.append(FieldTest(field, frozenset(spellings([field], (value,)))))
        later = {}
        for name, bound in bounds.items():
            forms = bound_forms(fields, bound, len(prefix))
            later[name] = forms[len(prefix) :]
            given = [
                encode_key([test.field.stored], [form], is_searched=True)
                for test, form in zip(tests, forms, strict=False)
            ]
            repeats_prefix = all(value in (test.values or ()) for test, value in zip(tests, given, strict=False))
            if prefix and not (repeats_prefix and later[name]):
                idle.append(name)
        if bounds:
            span = Span(fields[len(prefix) :], later.get("start", ()), later.get("end"))
    except ValueError as error:
        if bounds:
            raise _unfit_bound(selection, fields, error) from None
        raise
    if deletes:
        _refuse_wide_deletion(selection, fields, has_condition=bool(prefix or bounds))
    if idle:
        raise _idle_bound(selection, fields, idle[0], "nothing was deleted: " if deletes else "")
    for field, value in zip(fields, prefix, strict=False):
        field.refuse_day(value)
    return tuple(tests), span


def _refuse_wide_deletion(selection: Mapping[str, Any], fields: Sequence[SearchField], has_condition: bool) -> None:
    """Raise ValueError if a mistake may have widened a selection. Reads accept these, but a deletion is final."""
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
    if not has_condition:
        raise ValueError("nothing was deleted: delete_many needs a prefix, a start or an end")


def _idle_bound(selection: Mapping[str, Any], fields: Sequence[SearchField], name: str, outcome: str) -> ValueError:
    """The error for a `start` or `end` that can't narrow its prefix. The message begins with `outcome`."""
    prefix, bound = selection["prefix"], selection[name]
    joined = (*_values(prefix), *_values(bound))
    advice = f"write {name}={joined!r:.200}" if len(joined) <= len(fields) else "omit one of them"
    return ValueError(
        f"{outcome}{name}={bound!r:.80} selects all rows of prefix={prefix!r:.80}, or none, since a bound begins with "
        f"the first field, too: {advice}"
    )


def _unfit_bound(selection: Mapping[str, Any], fields: Sequence[SearchField], error: ValueError) -> ValueError:
    """This error of a selection with advice. Its bound is often meant for another field."""
    advice = "repeat the prefix in it, as in end=(7, cutoff)" if "prefix" in selection else "index= names other fields"
    names = _listed([field.name for field in fields])
    return ValueError(f"{error}. A start or end is compared with {names}: {advice}")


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
