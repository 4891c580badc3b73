"""Puts nested values under pydantic's aliases, where pydantic would ignore the names of their fields.

Rows are stored by name, and `update` takes names. pydantic's option `by_name` ends at a model with its own `__init__`,
as each class of SQLModel has: such a model takes a name for an unknown key, and keeps the field's default. So from
there on, each value is moved to its alias. Elsewhere the keys stay, because validators may read or write names.

This module follows the core schema, which also has the aliases that a dataclass or TypedDict inherits from its model.

Evidence: tests/client/collections/test_update_aliases.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext, suppress
from functools import lru_cache, reduce
from importlib import import_module
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.values.declarations import is_table
from ostraka.values.differences import parts_of
from ostraka.values.pydantic_internals import FIELDS_SET, core_schema_of, field_infos

Schema = dict[str, Any]
KeyPath = list[Any]  # The keys and positions that lead to a field's value in the input.

_RECORDS: Final = ("model-fields", "typed-dict", "dataclass-args", "named-tuple", "arguments")
_LISTS: Final = (list, tuple, deque)
_MISSING: Final[Any] = object()
_NO_FIT: Final = -1
_EXACT_FIT: Final = 1 << 30


class _Place(NamedTuple):
    """A schema, with the settings under which pydantic applies it."""

    schema: Schema
    by_name: bool  # True if the option of the call has come this far.
    config: Schema
    own_keys: frozenset[str] = frozenset()  # The keys that the model's `__init__` takes itself.
    is_table: bool = False  # Its constructor takes names, and validates nothing: see `tables`.


class AliasedInput:
    """The input for one validation of a class of pydantic. The given values are not changed."""

    def __init__(self, kind: Any, is_stored: bool = False) -> None:
        """`is_stored`: the keys are names. Otherwise a key that is both a name and an alias means the alias."""
        self._kind: Final = kind
        self._is_stored: Final = is_stored
        self._definitions: Final = definitions_of(kind)
        self._unplaced: Final[set[Any]] = set()  # Keys that only the class's own code can bring to their fields.

    def of_record(self, value: Any) -> Any:
        """The input for the whole class. Raises ValueError if two fields need the same alias for different values."""
        return self._converted(value, _Place(_schema_of(self._kind), True, {}))

    def of_field(self, name: str, value: Any) -> Any:
        """As `of_record`, for one field."""
        by_name = self._is_stored or takes_names(self._kind, name)
        if by_name and not needs_aliases(self._kind):
            return value
        return self._converted(value, _field_place(self._kind, name)._replace(by_name=by_name))

    def require_placed(self, result: Any) -> None:
        """Raise ValueError if a model in the result has kept its default for a key that could not be moved."""
        for record in parts_of(result) if self._unplaced else ():
            for name, info in field_infos(type(record)).items():
                is_set = name in getattr(record, FIELDS_SET, [name])
                if name in self._unplaced and not is_set and info.validation_alias not in (None, name):
                    raise ValueError(
                        f"{type(record).__name__} would ignore the key {name!r}: give its alias, or an instance, or "
                        "give the class validate_by_name=True"
                    )

    def _converted(self, value: Any, place: _Place) -> Any:
        if not isinstance(value, (Mapping, *_LISTS)):
            return value
        alternatives = list(_alternatives(place, self._definitions))
        fits = [_fit(value, alternative) for alternative in alternatives]
        best = [alternative for alternative, fit in zip(alternatives, fits, strict=True) if fit == max(fits) != _NO_FIT]
        has_record = any(alternative.schema.get("type") in _RECORDS for alternative in alternatives)
        if not best or (max(fits) == _EXACT_FIT and has_record and not self._is_stored):
            self._note_unplaced(value, place)
        # If several members of a union fit, pydantic chooses among them. So each gets its keys.
        return reduce(_merged, [self._converted_for(value, alternative) for alternative in best] or [value])

    def _converted_for(self, value: Any, place: _Place) -> Any:
        schema = place.schema
        if isinstance(value, Mapping) and schema.get("type") in _RECORDS:
            return value if place.is_table else self._record(value, place)
        if isinstance(value, Mapping):
            inner = place._replace(schema=schema.get("values_schema", {"type": "any"}))
            parts = {key: self._converted(part, inner) for key, part in value.items()}
            return value if all(parts[key] is part for key, part in value.items()) else parts
        schemas = [field["schema"] for field in _fields(schema).values()] or schema.get("items_schema", {"type": "any"})
        schemas = (schemas or [{"type": "any"}]) if isinstance(schemas, list) else [schemas]
        items = [
            self._converted(item, place._replace(schema=schemas[min(position, len(schemas) - 1)]))
            for position, item in enumerate(value)
        ]
        if all(item is given for item, given in zip(items, value, strict=True)):
            return value
        return tuple(items) if isinstance(value, tuple) else items

    def _record(self, value: Mapping[Any, Any], place: _Place) -> Any:
        fields, config = _fields(place.schema), place.config
        takes_aliases = config.get("validate_by_alias", True) and not (self._is_stored and place.by_name)
        has_names = place.by_name or config.get("validate_by_name") or config.get("populate_by_name")
        paths = {name: _paths(name, field) if takes_aliases else [[name]] for name, field in fields.items()}
        aliases = {path[0] for choices in paths.values() for path in choices}
        result: Any = value
        moves = {}
        for name, field in fields.items():
            inner = _Place(field["schema"], place.by_name, config)
            path = next((path for path in paths[name] if _at(value, path) is not _MISSING), None)
            if name in value and (self._is_stored or (path is None and (has_names or name not in aliases))):
                path = [name]
            if path is None:
                continue
            part = self._converted(given := _at(value, path), inner)
            if path == [name] and path not in paths[name] and not has_names:
                if name not in place.own_keys:
                    moves[name] = part
                    continue
                if not self._is_stored:
                    self._unplaced.add(name)
            if part is not given:
                result = _with(result, path, part)
        if moves:
            result = _moved(result, moves, paths)
        # A validator may unpack an unknown key. In a stored row, such a key is a field of another version of the class.
        for key in () if self._is_stored else value.keys() - fields.keys() - aliases:
            self._note_unplaced(value[key], place)
        return result

    def _note_unplaced(self, value: Any, place: _Place) -> None:
        if not place.by_name or _has_own_init(place.schema, self._definitions):
            self._unplaced.update(key for part in parts_of(value) if isinstance(part, dict) for key in part)


def with_aliases(kind: Any, validate_json: Callable[[bytes], Any], restores: bool = False) -> Callable[[bytes], Any]:
    """Let a decoder of pydantic that has `by_name` also read the names within models with their own `__init__`.

    `restores`: the caller puts the stored values back afterwards, so a value without an alias of its own is no error.
    """

    def decode(data: bytes) -> Any:
        if not needs_aliases(kind):
            return validate_json(data)
        aliased = AliasedInput(kind, is_stored=True)
        with suppress(ValueError) if restores else nullcontext():
            data = msgspec.json.encode(aliased.of_record(msgspec.json.decode(data)))
        value = validate_json(data)
        if not restores:
            aliased.require_placed(value)
        return value

    return decode


@lru_cache(maxsize=1024)
def takes_names(kind: Any, name: str) -> bool:
    """True if an assignment to this field may have `by_name`. A key that is a name and an alias would set both."""
    return not any(map(_has_ambiguous_names, _schemas_in(_field_place(kind, name).schema, definitions_of(kind))))


def schemas_of(kind: Any) -> Iterator[Schema]:
    """All schemas with which pydantic validates a class."""
    return _schemas_in(_schema_of(kind), definitions_of(kind))


@lru_cache(maxsize=1024)
def validator_of_fields(kind: Any) -> Any:
    """pydantic's validator for a dict with the fields of a class, without the validators of the whole record."""
    definitions = definitions_of(kind)
    record = next(_alternatives(_Place(_schema_of(kind), True, {}), definitions))
    schema = {"type": "definitions", "schema": record.schema, "definitions": list(definitions.values())}
    return import_module("pydantic_core").SchemaValidator(schema, record.config)


def _field_place(kind: Any, name: str) -> _Place:
    record = next(_alternatives(_Place(_schema_of(kind), True, {}), definitions_of(kind)))
    return _Place(_fields(record.schema).get(name, {}).get("schema", {"type": "any"}), True, record.config)


def _schema_of(kind: Any) -> Schema:
    return dict(core_schema_of(kind))  # This builds the schema of a class with `defer_build`.


def _alternatives(place: _Place, definitions: dict[str, Schema]) -> Iterator[_Place]:
    """The records, containers and scalars that may take the value, without the schemas around them."""
    schema = place.schema
    if schema.get("type") in ("model", "dataclass", "typed-dict"):
        place = place._replace(config=schema.get("config", place.config), own_keys=frozenset(), is_table=False)
    if schema.get("custom_init"):
        place = place._replace(by_name=False, own_keys=_keys_of_init(schema["cls"]), is_table=is_table(schema["cls"]))
    match schema:
        case {"schema_ref": ref}:
            inner = [definitions[ref]]
        case {"choices": choices}:
            members = choices.values() if isinstance(choices, dict) else choices
            inner = [member[0] if isinstance(member, tuple) else member for member in members]
        case {"steps": [first, *_]}:
            inner = [first]
        case {"schema": only} | {"lax_schema": only} | {"json_schema": only} | {"arguments_schema": dict(only)}:
            inner = [only]
        case _:
            inner = []
            yield place
    for position, member in enumerate(inner):
        if not any(member is earlier for earlier in inner[:position]):  # A member may have several tags.
            yield from _alternatives(place._replace(schema=member), definitions)


def _fit(value: Any, place: _Place) -> int:
    """The rank of a union's member for this value. As in pydantic, the record with the most given fields wins."""
    schema = place.schema
    if schema.get("type") not in _RECORDS:
        inner = "values_schema" if isinstance(value, Mapping) else "items_schema"
        return _EXACT_FIT if inner in schema or schema.get("type") in ("any", "function-plain") else _NO_FIT
    if not isinstance(value, Mapping):
        return 0 if schema["type"] in ("named-tuple", "arguments") else _NO_FIT
    given, is_complete = 0, True
    for name, field in _fields(schema).items():
        part = _read(value, [*_paths(name, field), [name]])
        inner_schema = field["schema"]["schema"] if field["schema"]["type"] == "default" else field["schema"]
        if part is not _MISSING:
            given += 1
            is_complete &= part in inner_schema.get("expected", [part])  # A Literal.
        elif inner_schema is field["schema"] and field.get("required", True):
            is_complete = False
    return given + 1 if is_complete else 0


@lru_cache(maxsize=1024)
def needs_aliases(kind: Any) -> bool:
    """True if a class has both an alias and a model with its own `__init__`, at any depth."""
    schema, definitions = _schema_of(kind), definitions_of(kind)
    has_aliases = any("validation_alias" in inner for inner in _schemas_in(schema, definitions))
    return has_aliases and _has_own_init(schema, definitions)


@lru_cache(maxsize=1024)
def definitions_of(kind: Any) -> dict[str, Schema]:
    return {schema["ref"]: schema for schema in _schemas_in(_schema_of(kind), {}) if "ref" in schema}


def _schemas_in(schema: Schema, definitions: dict[str, Schema]) -> Iterator[Schema]:
    """A schema, and all within it."""
    parts: list[Any] = [schema]
    seen = set()
    for part in parts:
        if id(part) in seen or not isinstance(part, dict | list | tuple):
            continue
        seen.add(id(part))
        if not isinstance(part, dict):
            parts += part
        elif isinstance(part.get("type", part.get("name")), str):
            yield part
            parts += [inner for key, inner in part.items() if key not in ("default", "metadata", "serialization")]
            parts.append(definitions.get(part.get("schema_ref", "")))
        else:  # The fields of a record, or the members of a union.
            parts += part.values()


def _has_own_init(schema: Schema, definitions: dict[str, Schema]) -> bool:
    return any(inner.get("custom_init") for inner in _schemas_in(schema, definitions))


def _has_ambiguous_names(schema: Schema) -> bool:
    """True for a record with an alias that is the name of another field."""
    fields = _fields(schema)
    return any(path[0] != name and path[0] in fields for name, field in fields.items() for path in _paths(name, field))


@lru_cache(maxsize=1024)
def _keys_of_init(kind: Any) -> frozenset[str]:
    """The parameters of a model's `__init__` methods, and the texts in their code, as in `data.pop("name")`."""
    methods = [vars(base).get("__init__") for base in kind.__mro__]
    codes = [method.__code__ for method in methods if hasattr(method, "__code__")]
    parameters = [name for code in codes for name in code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]]
    return frozenset(parameters + [text for code in codes for text in code.co_consts if isinstance(text, str)])


def _fields(schema: Schema) -> dict[str, Schema]:
    fields = schema.get("fields") or schema.get("arguments_schema") if schema.get("type") in _RECORDS else None
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields or ()}


def _paths(name: str, field: Schema) -> list[KeyPath]:
    """The places of a field in the input of its constructor, for a text, an AliasPath or an AliasChoices."""
    alias = field.get("validation_alias") or field.get("alias") or name
    if isinstance(alias, str):
        return [[alias]]
    return alias if isinstance(alias[0], list) else [alias]


def _moved(record: Mapping[Any, Any], moves: dict[str, Any], paths: dict[str, list[KeyPath]]) -> Any:
    """A record's input with these fields under their aliases. Raises ValueError if that would change another field."""
    result = {key: part for key, part in record.items() if key not in moves}  # A name may be another field's alias.
    expected = {name: _read(result, choices) for name, choices in paths.items()} | moves
    for name, part in moves.items():
        # A choice of AliasChoices that other fields read too would give them this value.
        others = [path for other, choices in paths.items() if other != name for path in choices]
        with suppress(TypeError):
            result = _with(result, min(paths[name], key=others.count), part)
    for name, part in expected.items():
        if (read := _read(result, paths[name])) is not part and read != part:
            raise ValueError(
                f"the alias of {name} overlaps with that of another field, so they can't be given by name: use the "
                "aliases, or give the class validate_by_name=True"
            )
    return result


def _read(record: Any, choices: list[KeyPath]) -> Any:
    return next((part for path in choices if (part := _at(record, path)) is not _MISSING), _MISSING)


def _at(value: Any, path: KeyPath) -> Any:
    for step in path:
        if (isinstance(value, Mapping) and step in value) or (
            isinstance(value, _LISTS) and isinstance(step, int) and -len(value) <= step < len(value)
        ):
            value = value[step]
        else:
            return _MISSING
    return value


def _with(value: Any, path: KeyPath, part: Any) -> Any:
    """A copy of a value with this part. Adds missing dicts and lists. Raises TypeError if a scalar is in the way."""
    if not path:
        return part
    step = path[0]
    if isinstance(value, Mapping) or (value is _MISSING and isinstance(step, str)):
        members = {} if value is _MISSING else dict(value)
        return members | {step: _with(members.get(step, _MISSING), path[1:], part)}
    if isinstance(step, str) or not (value is _MISSING or isinstance(value, _LISTS)):
        raise TypeError("the path leads through another value")
    items = [] if value is _MISSING else list(value)
    items += [None] * (max(step + 1, -step) - len(items))
    items[step] = _with(_MISSING if items[step] is None else items[step], path[1:], part)
    return items


def _merged(one: Any, other: Any) -> Any:
    """An input with the keys of two conversions of the same value."""
    if one is other:
        return one
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return dict(other) | {key: _merged(part, other.get(key, part)) for key, part in one.items()}
    if isinstance(one, _LISTS) and isinstance(other, _LISTS) and len(one) == len(other):
        return [*map(_merged, one, other)]
    return one
