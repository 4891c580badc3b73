"""The warning about classes that refer to the clock, random numbers or the environment.

It follows the names in a class's methods through the program's own functions and classes, but not through libraries.
So it misses some inputs, and reports harmless ones. Nothing but the warning depends on it.

Evidence: tests/embed/test_outside_inputs.py.
"""

from __future__ import annotations

import dis
import logging
import os
import random
import secrets
import sys
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime
from inspect import getattr_static
from itertools import takewhile
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType
from typing import Any, Final

from ostraka.embed.classes.fingerprint import Walk

MAX_NAMED_LOCATIONS: Final = 5

_INPUTS: Final[dict[str, tuple[Any, ...]]] = {
    "the clock": (
        *(time.time, time.time_ns, time.monotonic, time.monotonic_ns, time.perf_counter, time.perf_counter_ns),
        *(datetime.now, datetime.utcnow, datetime.today, date.today),
    ),
    "random numbers": (
        *[getattr(random, name) for name in random.__all__ if name != "Random"],  # That one can have a seed.
        *[getattr(secrets, name) for name in secrets.__all__ if name != "compare_digest"],
        *[getattr(uuid, name) for name in ("uuid1", "uuid4", "uuid6", "uuid7") if hasattr(uuid, name)],
        os.urandom,
    ),
    "the environment": (os.environ, os.getenv),
}

log = logging.getLogger("ostraka.server")


def warn_of_outside_inputs(classes: Iterable[type]) -> None:
    locations = list(dict.fromkeys(location for cls in classes for location in _locations(cls)))
    if len(locations) > MAX_NAMED_LOCATIONS:
        locations[MAX_NAMED_LOCATIONS:] = [f"and {len(locations) - MAX_NAMED_LOCATIONS} more"]
    if locations:
        log.warning(
            "%s. Each member executes a replicated call, also again after a restart, so the objects may differ. Pass "
            "such values as arguments, or keep the data in collections, whose code may use them: see "
            "docs/use/embedding.md#keep-your-data-in-keys",
            "; ".join(locations),
        )


def _locations(cls: type) -> Iterator[str]:
    is_library = Walk(cls.__module__).is_library
    pending: list[tuple[str, Any]] = [("", cls)]  # Each value with the location that refers to it.
    seen = set()
    for location, value in pending:
        kind = type(value)  # `isinstance` would evaluate lazy proxies.
        if name := _input_name(value):
            yield f"{location} refers to {name}"
        elif id(value) not in seen:
            seen.add(id(value))
            if kind is FunctionType and not is_library(value.__globals__.get("__name__", "")):
                pending += _named_in(value.__code__, _scope_of(value))
            elif issubclass(kind, type) and not is_library(value.__module__):
                pending += _members_of(value)
            pending += [(location, inner) for inner in _behind(value)]


def _input_name(value: Any) -> str:
    is_comparable = type(value) in (BuiltinFunctionType, MethodType)  # Each access creates a new bound method.
    for name, sources in _INPUTS.items():
        if any(value is source or (is_comparable and value == source) for source in sources):
            return name
    return ""


def _members_of(cls: type) -> Iterator[tuple[str, Any]]:
    for name, member in vars(cls).items():
        yield f"{cls.__qualname__}.{name}", member
    for name, field in vars(cls).get("__dataclass_fields__", {}).items():
        yield f"{cls.__qualname__}.{name}", field.default_factory
    for referenced in (
        *cls.__bases__,
        *[getattr(default, "factory", None) for default in getattr(cls, "__struct_defaults__", ())],
    ):
        yield cls.__qualname__, referenced


def _behind(value: Any) -> list[Any]:
    """The functions that a call of a method, a property or a decorated function may reach."""
    kind = type(value)
    if kind in (MethodType, staticmethod, classmethod):
        return [value.__func__]
    if kind is property:
        return [value.fget, value.fset]
    return [getattr_static(value, "__wrapped__", None)]


def _scope_of(function: FunctionType) -> dict[str, Any]:
    scope = dict(function.__globals__)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is empty.
            scope[name] = cell.cell_contents
    return scope


def _named_in(code: CodeType, scope: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """The values that some code names. For `os.environ.get`, these are all three."""
    if code.co_qualname.startswith("__create_fn__"):  # A generated method of a dataclass has no location.
        return
    scope = {name: bound for name, bound in scope.items() if name not in code.co_varnames + code.co_cellvars}
    steps = [instruction for instruction in dis.get_instructions(code) if instruction.opname != "EXTENDED_ARG"]
    module = None
    for at, step in enumerate(steps):
        if step.opname == "IMPORT_NAME":
            module = scope[steps[at + 1].argval] = sys.modules.get(step.argval)
        elif step.opname == "IMPORT_FROM":
            scope[steps[at + 1].argval] = _attribute(module, step.argval)
        elif step.opname.startswith(("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST")) and step.argval in scope:
            line = step.positions.lineno if step.positions else code.co_firstlineno
            location = f"{code.co_qualname} ({code.co_filename}:{line})"
            value = scope[step.argval]
            yield location, value
            for load in takewhile(lambda load: load.opname in ("LOAD_ATTR", "LOAD_METHOD"), steps[at + 1 :]):
                value = _attribute(value, load.argval)
                yield location, value
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _named_in(inner, scope)


def _attribute(value: Any, name: str) -> Any:
    """An attribute, found without running the program's code; None if there is none."""
    return getattr(value, name, None) if value is date or value is datetime else getattr_static(value, name, None)
