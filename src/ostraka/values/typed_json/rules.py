"""The rule for a whole value that a program writes: it is refused if its class would correct a field.

No code is inspected. The class is run on the new value, on the stored one, and on its own result.

Follows:  docs/use/collections.md, "Values"; docs/decisions/0058-one-rule-for-values.md.
Evidence: tests/client/typed_json/test_value_rules.py, tests/releases/values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any, Literal

import msgspec

from ostraka.values.differences import Difference, Steps
from ostraka.values.typed_json.codec import Codec
from ostraka.values.typed_json.losses import changes, keeps_data
from ostraka.values.typed_json.nodes import node_of
from ostraka.values.typed_json.runs import Run, names_in, runs_for

ValueRule = Literal["exact"] | None
"""The option `values` of collections and sagas."""


def is_exact(values: str | None) -> bool:
    """True if values are stored even if their class would correct them. Raises ValueError."""
    if values == "recomputed":
        raise ValueError(
            'values="recomputed" no longer exists: omit the option. Reads then return what is stored. Change rows '
            "with update(), which computes the fields that follow, and make a field a property if each read must "
            "compute it"
        )
    if values not in (None, "exact"):
        raise ValueError(f'values is "exact" or omitted, not {values!r}')
    return values == "exact"


def refuse_outdated(codec: Codec, data: bytes, stored: bytes | None, inputs: Collection[Steps] = ()) -> None:
    """Raise ValueError if the class would correct a field in this JSON, which replaces `stored`.

    `inputs`: see `dicts_for_records`.
    """
    value, old = codec.decode(data), None
    with suppress(ValueError):  # A value that does not fit can be replaced.
        old = stored and codec.decode(stored)
    for run in runs_for(codec, value):
        before = run(stored) if stored and old is not None else None
        result = run(data)
        earlier = [] if before is None else changed_parts(codec, old, before)
        changed = [change for change in changed_parts(codec, value, result) if not is_among(change, earlier)]
        if not changed:
            continue
        # These runs are the last ones, so they also show a clock that has moved between the other two.
        varying = changed_parts(codec, before, run(stored)) if stored and earlier else []
        unstable = unstable_parts(codec, run, result)
        for change in changed:
            is_kept = any(part.path == change.path and _is_same(part.before, change.before) for part in earlier)
            is_stale = is_kept and has_left_the_clock(change, varying)
            if is_stale or not overlaps(change.path, unstable) or overlaps(change.path, inputs):
                raise ValueError(
                    f"its class would change {name_of(change.path)}: give that field the value that the class "
                    'computes, as its constructor does; or change a row with update(); or give values="exact" to store '
                    "the object as it is"
                )


def dicts_for_records(codec: Codec, value: Any, data: bytes) -> list[Steps]:
    """The parts of a value that are dicts instead of records. Their class has not run yet, so nothing is hashed."""
    given = node_of(value)
    records = node_of(codec.decode(data)).records()
    return [path for path, _ in records if (part := given.at(path)) and isinstance(part.value, dict)]


def changed_parts(codec: Codec, value: Any, result: Any) -> list[Difference]:
    """The parts in which a result of the class has other data than a value."""
    return [change for change in changes(value, result, codec.types) if not _is_same(change.before, change.after)]


def unstable_parts(codec: Codec, run: Run, result: Any) -> list[Steps]:
    """The parts of a class's result that it changes again, such as a hash."""
    with suppress(ValueError):  # The result need not fit the types of its fields.
        return [change.path for change in changed_parts(codec, result, run(json_of(result)))]
    return []


def has_left_the_clock(change: Difference, varying: Iterable[Difference]) -> bool:
    """True if a new time lies outside of the stored value's results from just before and just after.

    `varying`: the differences between these two. Then the time also depends on a changed field, as `now() + term` does.
    """
    for part in varying:
        times = (part.before, change.after, part.after)
        if part.path == change.path and all(isinstance(time, datetime) for time in times):
            with suppress(TypeError):  # Only some of them have a zone.
                return not part.before <= change.after <= part.after
    return False


def is_among(change: Difference, others: Iterable[Difference]) -> bool:
    """True if one of the others is the same change of the same field. The items of a list may have moved."""
    return any(
        names_in(other.path) == names_in(change.path)
        and _is_same(other.before, change.before)
        and _is_same(other.after, change.after)
        for other in others
    )


def overlaps(path: Steps, others: Iterable[Steps]) -> bool:
    """True if a part contains one of the others, or lies within one."""
    return any(path[: len(other)] == other[: len(path)] for other in others)


def json_of(value: Any) -> bytes:
    return msgspec.json.encode(node_of(value).json)


def name_of(path: Steps) -> str:
    """A part's name for an error, such as `lines[0].total`."""
    steps = "".join(f".{step}" if isinstance(step, str) else f"[{step}]" for step in path)
    return f"`{steps.removeprefix('.') or '$'}`"


def _is_same(one: Any, other: Any) -> bool:
    return one is other or keeps_data(one, other)
