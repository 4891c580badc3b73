"""The fingerprint of a loaded class: a hash of its code, and of the functions and values that it names.

It only tells whether two programs are the same, and never what an edit means. Comments, line numbers, paths and the
rest of the program don't count. Values may differ between members, so `sources` replaces it where it can.

A function of an installed library counts with its own code and its package's version. The library's globals have caches
and handles, which differ between equal programs.

Evidence: tests/embed/test_fingerprint.py.
"""

from __future__ import annotations

import datetime
import dis
import logging
import re
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache, cached_property, partial, partialmethod
from hashlib import blake2b
from inspect import getattr_static
from itertools import takewhile
from numbers import Number
from types import BuiltinMethodType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

_TIMES: Final = (datetime.date, datetime.time, datetime.timedelta, datetime.timezone, ZoneInfo)
_WITH_EXACT_TEXT: Final = (type(None), str, bytes, Number, range, slice, UUID, msgspec.Meta, *_TIMES)
_WRAPPED: Final[dict[type, tuple[str, ...]]] = {
    Enum: ("__class__", "_name_", "_value_"),
    MethodType: ("__func__", "__self__"),
    BuiltinMethodType: ("__name__", "__self__"),
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    property: ("fget", "fset", "fdel"),
    cached_property: ("func",),
    partial: ("func", "args", "keywords"),
    partialmethod: ("func", "args", "keywords"),
    re.Pattern: ("pattern", "flags"),
    SimpleNamespace: ("__dict__",),
}
"""The attributes that define the objects of some standard classes."""
_MUTABLE: Final = (list, dict, set, deque)
_CONTAINERS: Final = (tuple, frozenset, MappingProxyType, *_MUTABLE)

_first_contents: Final[dict[int, tuple[Any, list[Any]]]] = {}
"""Each mutable value with its parts when this process first saw it, by id. A cache that fills up is no new code."""


def digest_of(*parts: object) -> str:
    return blake2b(repr(parts).encode(errors="backslashreplace"), digest_size=6).hexdigest()


def fingerprint(cls: type) -> str:
    return Walk(cls.__module__.partition(".")[0]).digest(cls)


class Walk:
    """Hashes everything that can be reached from a class."""

    def __init__(self, package: str) -> None:
        """`package`: the class's own, which is no library even if it is installed."""
        self._package: Final = package

    def digest(self, root: Any) -> str:
        texts: list[str] = []
        visited: dict[int, tuple[int, Any]] = {}  # It keeps the values, so that no id is used twice.
        pending = [root]
        while pending:
            value = pending.pop()
            if type(value) is int:
                texts.append(hex(value))  # `repr` refuses huge numbers.
            elif issubclass(type(value), _WITH_EXACT_TEXT) and not isinstance(value, Enum):
                texts.append(repr(value))
            elif id(value) in visited:
                texts.append(f"@{visited[id(value)][0]}")
            else:
                if type(value) not in (tuple, frozenset, CodeType):  # Equal constants are shared by chance.
                    visited[id(value)] = len(visited), value
                parts = self._parts(value)
                texts.append(f"{type(value).__name__}({len(parts)})")
                pending += parts
        return digest_of(texts)

    def _parts(self, value: Any) -> list[Any]:
        kind = type(value)  # `isinstance` would evaluate lazy proxies.
        if kind is CodeType:
            arguments = value.co_varnames, value.co_argcount, value.co_kwonlyargcount
            return [value.co_code, value.co_exceptiontable, value.co_consts, value.co_names, arguments]
        if kind is FunctionType:
            return self._function_parts(value)
        if issubclass(kind, type):
            return self._class_parts(value)
        if issubclass(kind, ModuleType):
            if self.is_library(value.__name__):
                return [value.__name__, version_of(value.__name__)]
            return [(name, each) for name, each in vars(value).items() if not name.startswith("__")]
        for wrapper, names in _WRAPPED.items():
            if issubclass(kind, wrapper):
                return [getattr(value, name) for name in names]
        if kind in (tuple, frozenset):
            return _contents(value)
        if issubclass(kind, _CONTAINERS) or not self.is_library(kind.__module__):
            return [kind, *_first_contents.setdefault(id(value), (value, _contents(value)))[1]]
        with suppress(Exception):  # Such as a proxy for the present web request.
            if origin := get_origin(value):
                return [origin, *get_args(value)]
            # A proxy, such as that of XML-RPC, would answer `getattr` with new proxies for ever.
            name = getattr(value, "__qualname__", None)
            return [kind, name if type(name) is str else None, getattr_static(value, "__wrapped__", None)]
        return [kind]

    def _class_parts(self, cls: type) -> list[Any]:
        if self.is_library(cls.__module__):
            return [cls.__qualname__, version_of(cls.__module__)]
        # Python keeps line numbers and caches under names such as __firstlineno__ and _value2member_map_.
        body = [
            (name, each)
            for name, each in sorted(vars(cls).items())
            if not (name[0] == name[-1] == "_") or (type(each) is FunctionType and "annotate" not in name)
        ]
        if issubclass(cls, Enum):
            body += cls.__members__.items()
        defaults = [getattr(each, "factory", each) for each in getattr(cls, "__struct_defaults__", ())]
        return [cls.__name__, cls.__bases__, *body, *_hints(cls), *defaults]

    def _function_parts(self, function: FunctionType) -> list[Any]:
        cells = []
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # It is empty.
                cells.append(cell.cell_contents)
        module = function.__globals__.get("__name__", "")
        if self.is_library(module):  # It may be a decorator's wrapper of the program's function.
            registered = getattr(function, "registry", None)  # By `functools.singledispatch`.
            wrapped = [each for each in cells if type(each) is FunctionType]
            code = None if is_standard(module) else function.__code__
            return [function.__qualname__, version_of(module), code, registered, *wrapped]
        named = self._named_values(function.__code__, function.__globals__)
        defaults = function.__defaults__, function.__kwdefaults__
        return [function.__code__, defaults, vars(function), *_hints(function), *cells, *named]

    def _named_values(self, code: CodeType, namespace: dict[str, Any]) -> Iterator[Any]:
        """The globals and imports that some code reads. Of `settings.FEE`, only this attribute counts."""
        steps = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
        variables = {"__name__", "__file__", *[each.argval for each in steps if each.opname == "STORE_GLOBAL"]}
        logged_until = 0
        for at, step in enumerate(steps):
            if step.opname in ("LOAD_GLOBAL", "LOAD_NAME") and step.argval not in variables and at >= logged_until:
                value = namespace.get(step.argval, print if step.argval == "print" else None)
                if value is print or value is logging or issubclass(type(value), logging.Logger):
                    logged_until = at + _plain_call_length(steps[at:])
                chain = takewhile(lambda each: each.opname in ("LOAD_ATTR", "LOAD_METHOD"), steps[at + 1 :])
                yield self.attribute(value, [each.argval for each in chain])
            elif step.opname == "IMPORT_NAME":
                with suppress(Exception):  # Then the method fails, too.
                    level, names = steps[at - 2].argval, steps[at - 1].argval
                    module = __import__(step.argval, namespace, None, names or ("__name__",), level)
                    if not is_standard(module.__name__):
                        yield tuple(getattr(module, name, None) for name in names or code.co_names)
        for inner in code.co_consts:
            if isinstance(inner, CodeType):
                yield from self._named_values(inner, namespace)

    def attribute(self, value: Any, names: Sequence[str]) -> Any:
        for name in names:
            kind = type(value)
            if issubclass(kind, (*_CONTAINERS, *_WITH_EXACT_TEXT)):
                break
            if kind is ModuleType and is_standard(value.__name__):
                break
            try:
                found = getattr(value, name)
            except Exception:  # noqa: BLE001 - this runs the user's properties.
                break
            value = found
        return value

    def is_library(self, module: str) -> bool:
        if module.partition(".")[0] == self._package:
            return False
        return is_standard(module) or "-packages/" in _path(module)


def _plain_call_length(steps: list[dis.Instruction]) -> int:
    """The length of a statement that is a single call, and assigns nothing; otherwise 0.

    The arguments of such a log call can't reach the object, and they often name the member.
    """
    depth = 0  # Of the stack. If the logger is only an argument of another call, that call removes more.
    for at, step in enumerate(steps):
        depth += dis.stack_effect(step.opcode, step.arg)
        if step.opname.startswith(("CALL", "STORE", "RETURN", "POP", "JUMP")):
            return at if step.opname.startswith("CALL") and depth == 1 and steps[at + 1].opname == "POP_TOP" else 0
    return 0


def _path(module: str) -> str:
    return getattr(sys.modules.get(module), "__file__", None) or ""


def is_standard(module: str) -> bool:
    """True for the modules of Python and Ostraka, whose upgrades keep their behaviour."""
    package = module.partition(".")[0]
    return package in sys.stdlib_module_names or package in ("ostraka", "msgspec")


def version_of(module: str) -> str:
    return "" if is_standard(module) else _installed_version(module.partition(".")[0])


@cache
def _installed_version(package: str) -> str:
    from importlib import metadata  # Most classes use no library.

    try:
        return metadata.version(package)
    except (metadata.PackageNotFoundError, ValueError):  # The search for its distribution is slow.
        return " ".join(sorted(map(metadata.version, metadata.packages_distributions().get(package, ()))))


def _hints(annotated: Any) -> list[Any]:
    """Annotations decide how arguments and attributes are decoded, and their classes have methods."""
    with suppress(Exception):  # A helper may name types that exist only for type checkers.
        return list(get_type_hints(annotated, include_extras=True).items())
    return []


def _contents(value: Any) -> list[Any]:
    """The items of a container, or the attributes of another object."""
    if isinstance(value, dict | MappingProxyType):
        return list(value.items())
    if isinstance(value, set | frozenset):
        return sorted(value, key=_order)
    if isinstance(value, _CONTAINERS):
        return list(value)
    slots = [name for owner in type(value).__mro__ for name in vars(owner).get("__slots__", ()) if name[:2] != "__"]
    return [*getattr(value, "__dict__", {}).items(), *[getattr(value, name, None) for name in slots]]


def _order(item: Any) -> str:
    """A key for the items of a set that is the same in every process."""
    return repr(sorted(map(_order, item))) if isinstance(item, frozenset) else repr(item)
