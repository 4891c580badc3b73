"""Finds the line at which a write uses the clock or random numbers. New calls of such a write are refused.

Only the caller asks. So members execute whatever is in the log, and agree with those of any other release.

The search follows names through the program's own functions and classes, but not through libraries. No search can find
every input, so members also compare their objects, and in doubt a write is allowed. The environment is no such input:
the fingerprint covers it.

Evidence: tests/embed/test_outside_inputs.py.
"""

from __future__ import annotations

import ast
import dis
import linecache
import os
import random
import secrets
import sys
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import MISSING
from datetime import date, datetime
from functools import cached_property, partial, reduce
from inspect import getattr_static
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from ostraka.embed.classes.fingerprint import Walk
from ostraka.embed.classes.reporting import Reporting
from ostraka.embed.classes.sources import FUNCTIONS

_CLOCK: Final = "the clock"
_RANDOM: Final = "random numbers"
_INPUTS: Final[dict[str, tuple[Any, ...]]] = {
    _CLOCK: (
        *(time.time, time.time_ns, time.monotonic, time.monotonic_ns, time.perf_counter, time.perf_counter_ns),
        *(datetime.now, datetime.utcnow, datetime.today, date.today),
    ),
    _RANDOM: (
        *[getattr(random, name) for name in random.__all__ if name != "Random"],
        *[getattr(secrets, name) for name in secrets.__all__ if name != "compare_digest"],
        *[getattr(uuid, name) for name in ("uuid1", "uuid4", "uuid6", "uuid7") if hasattr(uuid, name)],
        os.urandom,
    ),
}
# These use an input only if a call has fewer arguments than this number.
_INPUTS_BY_DEFAULT: Final[tuple[tuple[Any, int, str], ...]] = (
    *[(function, 1, _CLOCK) for function in (time.localtime, time.gmtime, time.ctime, time.asctime)],
    (time.strftime, 2, _CLOCK),
    (random.Random, 1, _RANDOM),
)
_CONTAINER_METHODS: Final = {name for kind in (dict, list, set, str) for name in dir(kind)}
_ATTRIBUTE_LOADS: Final = ("LOAD_ATTR", "LOAD_METHOD")
_BARE_CALL: Final = ast.Call(ast.Name("factory"), [], [])

_Scope = dict[str, Any]
_End = tuple[int | None, int | None]
"""The line and the column at which an expression ends. They connect an instruction with its source."""


class _Use(NamedTuple):
    """A value that some code names."""

    location: str
    value: Any
    receiver: Any  # The `self` of a method: an object, or only its class.
    call: ast.Call | None = None  # None: it is not called there, or the source is missing.
    is_reported: bool = False  # Its value or result is only logged or measured.


class InputSearch:
    """The search in one replicated class."""

    def __init__(self, instance: Any, walk: Walk) -> None:
        """`instance`: an object in its initial state. `walk`: that of its class."""
        self._instance: Final = instance
        self._is_library: Final = walk.is_library
        self._other_classes: Final = [cls for cls in walk.classes.values() if cls not in type(instance).__mro__]
        self._files: Final[dict[str, dict[tuple[str, int], ast.AST]]] = {}
        self._loggers: Final[dict[tuple[FunctionType, int], bool]] = {}  # By a helper, and the id of its receiver.

    def in_constructor(self) -> str:
        """The first input of the initial state, with its location; "" if there is none."""
        cls = type(self._instance)
        return self._first_input(self._constructors(_Use(cls.__qualname__, cls, cls)))

    def in_method(self, name: str) -> str:
        """The first input of a method, with its location; "" if there is none."""
        cls = type(self._instance)
        return self._first_input([_Use(f"{cls.__qualname__}.{name}", _attribute(cls, name), self._instance)])

    def _first_input(self, uses: Iterable[_Use]) -> str:
        pending, seen = list(uses), set()
        for use in pending:
            kind = type(use.value)  # `isinstance` would evaluate lazy proxies.
            if name := _input_name(use.value, use.call):
                if not use.is_reported:
                    return f"{use.location} uses {name}"
            elif issubclass(kind, type):
                pending += self._constructors(use) if use.call is not None else ()
            elif (key := (id(use.value), id(use.receiver), use.is_reported)) not in seen:
                seen.add(key)
                if kind is FunctionType and not self._is_library(use.value.__globals__.get("__name__", "")):
                    pending += self._uses_in(use)
                pending += [use._replace(value=inner) for inner in _behind(use.value) if inner is not None]
        return ""

    def _constructors(self, use: _Use) -> Iterator[_Use]:
        """The functions that a call of a class runs."""
        cls = use.value
        for name in ("__new__", "__init__", "__post_init__"):
            yield _Use(use.location, _attribute(cls, name), cls)
        call = use.call or _BARE_CALL
        if _unpacks_arguments(call):
            return
        given = {*getattr(cls, "__match_args__", ())[: len(call.args)], *[keyword.arg for keyword in call.keywords]}
        for name, factory in _factories(cls):
            if name not in given:
                location = f"{use.location}, through the default of {cls.__qualname__}.{name},"
                yield _Use(location, factory, cls, _BARE_CALL, use.is_reported)

    def _uses_in(self, method: _Use) -> Iterator[_Use]:
        """The values that a function names."""
        code = method.value.__code__
        scope = _without_locals(_scope_of(method.value), code)
        if code.co_qualname.startswith("__create_fn__"):  # A generated method of a dataclass: see `_constructors`.
            return
        own = _receiver_of(method.value, method.receiver)
        calls: dict[_End, ast.Call] = {}
        reported: set[_End] = set()
        if (source := self._source_of(code)) is not None:
            calls = {_end_of(node.func): node for node in ast.walk(source) if isinstance(node, ast.Call)}
            reported = set(map(_end_of, self._reported(source, scope, own, method.is_reported)))

        for step, owner, value in _named_in(code, scope | own):
            end = (step.positions.end_lineno, step.positions.end_col_offset) if step.positions else (None, None)
            location = f"{code.co_qualname} ({code.co_filename}:{end[0] or code.co_firstlineno})"
            use = _Use(location, value, method.receiver if owner is None else owner, calls.get(end), end in reported)
            if value is super:
                yield from self._overridden(use, code.co_name)
            elif owner is None and value is None and step.opname in _ATTRIBUTE_LOADS:
                yield from self._methods_named(use, step.argval)
            else:
                yield use

    def _reported(self, source: ast.AST, scope: _Scope, own: _Scope, reports_result: bool) -> set[ast.expr]:
        is_logger = partial(self._is_logger, scope | own)
        return Reporting(source, partial(_is_global_object, scope), is_logger, reports_result).expressions()

    def _is_logger(self, scope: _Scope, names: list[str]) -> bool:
        """True for a helper that only reports its arguments. One of a library, or without a source, counts as such."""
        if (helper := _helper_named(scope, names)) is None:
            return False
        if (key := (helper, id(receiver := scope[names[0]]))) not in self._loggers:
            self._loggers[key] = True  # It may call itself.
            is_own = not self._is_library(helper.__globals__.get("__name__", ""))
            if is_own and (source := self._source_of(helper.__code__)) is not None:
                own, nodes = _receiver_of(helper, receiver), list(ast.walk(source))
                parameters = {node.arg for node in nodes if isinstance(node, ast.arg)} - own.keys()
                loads = {node for node in nodes if isinstance(node, ast.Name) and node.id in parameters}
                inner = _without_locals(_scope_of(helper), helper.__code__)
                self._loggers[key] = loads <= self._reported(source, inner, own, reports_result=True)
        return self._loggers[key]

    def _overridden(self, use: _Use, name: str) -> Iterator[_Use]:
        cls = use.receiver if issubclass(type(use.receiver), type) else type(use.receiver)
        return (use._replace(value=vars(base)[name]) for base in cls.__mro__ if name in vars(base))

    def _methods_named(self, use: _Use, name: str) -> Iterator[_Use]:
        """The methods that `order.touch` may mean, since the class of `order` is unknown."""
        for cls in self._other_classes if name not in _CONTAINER_METHODS else ():
            yield use._replace(value=vars(cls).get(name), receiver=cls)

    def _source_of(self, code: CodeType) -> ast.AST | None:
        path = code.co_filename
        if path not in self._files:
            self._files[path] = {}
            linecache.checkcache(path)
            with suppress(SyntaxError, ValueError):
                for node in ast.walk(ast.parse("".join(linecache.getlines(path)))):
                    if isinstance(node, FUNCTIONS):
                        self._files[path][node.name, min(line.lineno for line in (node, *node.decorator_list))] = node
        return self._files[path].get((code.co_name, code.co_firstlineno))


def _end_of(node: ast.expr) -> _End:
    return node.end_lineno, node.end_col_offset


def _input_name(value: Any, call: ast.Call | None = None) -> str:
    if issubclass(type(value), random.Random):  # A global one is no part of the state, even if it has a seed.
        return _RANDOM
    is_comparable = type(value) in (BuiltinFunctionType, MethodType)  # Each access creates a new bound method.
    for name, sources in _INPUTS.items():
        if any(value is source or (is_comparable and value == source) for source in sources):
            return name
    for source, needed, name in _INPUTS_BY_DEFAULT:
        if value is source and call is not None and len(call.args) + len(call.keywords) < needed:
            return "" if _unpacks_arguments(call) else name
    return ""


def _unpacks_arguments(call: ast.Call) -> bool:
    """True for `Item(*values)` and `Item(**fields)`, which may give each argument."""
    return any(isinstance(argument, ast.Starred) for argument in call.args) or any(not k.arg for k in call.keywords)


def _is_global_object(scope: _Scope, names: list[str]) -> bool:
    value = reduce(_attribute, names[1:], scope.get(names[0])) if names else None
    return value is not None and not issubclass(type(value), ModuleType | type) and not _input_name(value)


def _helper_named(scope: _Scope, names: list[str]) -> FunctionType | None:
    """The function of `f`, `module.f` or `self.f`. None for a method of an object in the state."""
    owner = scope.get(names[0])
    value = reduce(_attribute, names[1:], owner)
    functions = [function for function in (value, *_behind(value)) if type(function) is FunctionType]
    is_direct = len(names) <= 2 or type(owner) is ModuleType
    return functions[-1] if functions and is_direct and not (_input_name(owner) or _input_name(value)) else None


def _receiver_of(function: FunctionType, receiver: Any) -> _Scope:
    """The parameter `self` of a method, with its value. Other functions have none."""
    code = function.__code__
    is_method = code.co_argcount > 0 and _attribute(receiver, code.co_name) is function
    return {name: receiver for name in code.co_varnames[:1] if is_method or name in ("self", "cls")}


def _factories(cls: type) -> Iterator[tuple[str, Any]]:
    """The fields of a dataclass or a struct that have a default factory."""
    for name, field in (_attribute(cls, "__dataclass_fields__") or {}).items():
        if field.default_factory is not MISSING:
            yield name, field.default_factory
    fields, defaults = getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_defaults__", ())
    for name, default in zip(reversed(fields), reversed(defaults), strict=False):
        yield name, getattr(default, "factory", None)


def _behind(value: Any) -> list[Any]:
    """The functions that a call of a method, a property or a decorated function may reach."""
    kind = type(value)
    if kind in (MethodType, staticmethod, classmethod):
        return [value.__func__]
    if kind is property:
        return [value.fget]
    if kind in (partial, cached_property):
        return [value.func]
    return [getattr_static(value, "__wrapped__", None)]


def _scope_of(function: FunctionType) -> _Scope:
    scope = {"super": super} | function.__globals__
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is empty.
            scope[name] = cell.cell_contents
    return scope


def _without_locals(scope: _Scope, code: CodeType) -> _Scope:
    return {name: value for name, value in scope.items() if name not in code.co_varnames + code.co_cellvars}


def _named_in(code: CodeType, scope: _Scope) -> Iterator[tuple[dis.Instruction, Any, Any]]:
    """Each load of a variable or an attribute, with the attribute's owner and the value. None: it is unknown."""
    steps = [instruction for instruction in dis.get_instructions(code) if instruction.opname != "EXTENDED_ARG"]
    module = None
    value: Any = None
    for at, step in enumerate(steps):
        owner, value = value, None
        if step.opname == "IMPORT_NAME":
            module = scope[steps[at + 1].argval] = sys.modules.get(step.argval)
        elif step.opname == "IMPORT_FROM":
            scope[steps[at + 1].argval] = _attribute(module, step.argval)
        elif step.opname in ("LOAD_GLOBAL", "LOAD_DEREF") or "LOAD_FAST" in step.opname:
            value = scope.get(step.argval[-1] if type(step.argval) is tuple else step.argval)
            yield step, None, value
        elif step.opname in _ATTRIBUTE_LOADS:
            value = _attribute(owner, step.argval)
            yield step, None if type(owner) is ModuleType else owner, value
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _named_in(inner, _without_locals(scope, inner))


def _attribute(value: Any, name: str) -> Any:
    """An attribute, found without running the program's code; None if there is none."""
    return getattr(value, name, None) if value is date or value is datetime else getattr_static(value, name, None)
