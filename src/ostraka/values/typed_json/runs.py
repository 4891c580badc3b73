"""Runs of a class on a value's JSON, which show the fields that it would change.

Decoding runs all classes at once, so an invoice would sum its lines after they have got today's prices. Its constructor
takes the lines as they are. So each level of nested records gets its own run, in which the others stay as they are.

Evidence: tests/client/typed_json/test_value_rules.py.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec

from ostraka.values.declarations import fields_of, is_model
from ostraka.values.differences import Steps, is_plainly_same, parts_of
from ostraka.values.shapes import get_field, set_field
from ostraka.values.typed_json import plain
from ostraka.values.typed_json.codec import Codec
from ostraka.values.typed_json.corrections import without_corrections
from ostraka.values.typed_json.hooks import model_validators_of, run_hooks
from ostraka.values.typed_json.nodes import Node, node_of
from ostraka.values.typed_json.unchecked_models import validate_alone

Run = Callable[[bytes], Any]
"""From JSON to a new value that has the class's results. Failed checks are skipped. Raises ValueError."""


def runs_for(codec: Codec, value: Any) -> list[Run]:
    """The runs that cover all records in a value, the innermost first."""
    if not codec.has_nested_hooks:
        return [codec.computed]
    levels = {0, *(len(names_in(path)) for path, _ in node_of(value).records())}
    return [partial(_run_level, codec, level) for level in sorted(levels, reverse=True)]


def names_in(path: Steps) -> list[str]:
    """A path without the positions in lists and dicts."""
    return [step for step in path if isinstance(step, str)]


def _run_level(codec: Codec, level: int, data: bytes) -> Any:
    root = Node(codec.decode(data), without_corrections(msgspec.json.decode(data)))
    for record in [record for path, record in root.records() if len(names_in(path)) == level]:
        kind = type(record.value)
        if getattr(kind, "__pydantic_custom_init__", False):
            _run_with_init(record)
        elif hasattr(kind, "__pydantic_validator__"):
            result = validate_alone(kind, _input_of(record), _as_it_is)
            for name in record.fields:
                set_field(record.value, name, get_field(result, name, None))
        else:
            with suppress(Exception):
                run_hooks(record.value)
    return root.value


def _run_with_init(record: Node) -> None:
    """A model's own `__init__` also runs the nested classes. If they change anything, its hooks must run again."""
    kind: Any = type(record.value)
    result = _codec_of(kind).computed(msgspec.json.encode(record.json))
    is_outdated = False
    for name in record.fields:
        own, computed = get_field(record.value, name, None), get_field(result, name, None)
        if _has_records(own):
            is_outdated |= not is_plainly_same(own, computed)
        else:
            set_field(record.value, name, computed)
    if is_outdated:
        with suppress(Exception):
            run_hooks(record.value)


def _input_of(record: Node) -> dict[str, Any]:
    """A record's fields for pydantic. A model's validators get what its serializers have written, as in a read."""
    kind = type(record.value)
    if is_model(kind) and any(validator.info.mode != "after" for validator in model_validators_of(kind)):
        return dict(record.json)  # They may expect dicts for the nested records.
    return {
        str(name): part.json if is_model(kind) and not _has_records(part.value) else part.value
        for name, part in record.parts.items()
    }


def _as_it_is(kind: Any, given: Any) -> Any:
    """A nested record, or the one that has this JSON, without the changes of its class."""
    return given if fields_of(type(given)) is not None else _codec_of(kind).decode(plain.encode(given))


@lru_cache(maxsize=1024)
def _codec_of(kind: Any) -> Codec:
    return Codec(kind)


def _has_records(value: Any) -> bool:
    return any(fields_of(type(part)) is not None for part in parts_of(value))
