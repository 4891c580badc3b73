"""The loaded values that a class uses, in whatever expression. `database.objects.values` decides which are code.

A member that is alone has nobody to agree with, so all its values are code, except *drawn* ones: those that the program
computes from the clock, random numbers, its process or its host. No operator could bring them back after a crash.

Evidence: tests/embed/test_changed_values.py.
"""

from __future__ import annotations

import ast
import os
import sys
from collections import ChainMap, UserDict, UserList
from collections.abc import Collection, Iterator
from contextlib import suppress
from decimal import Context, Decimal
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from numbers import Number
from operator import itemgetter
from pathlib import PurePath
from string import Template
from struct import Struct
from types import BuiltinMethodType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final

from ostraka.database.commands import DRAWN, LOGIC
from ostraka.embed.classes.fingerprint import (
    METHODS,
    SHARED,
    Part,
    Walk,
    first_contents,
    is_standard,
)
from ostraka.embed.classes.sources import (
    FUNCTIONS,
    Reference,
    Sources,
    imported_by,
    read_by,
    written_by,
)
from ostraka.model.shapes import field_names

MAX_ITEM_DEPTH: Final = 3  # Items that are nested more deeply count only as a part of their container.

_WITH_TEXT: Final = (PurePath, IPv4Address, IPv6Address, IPv4Network, IPv6Network, itemgetter)
_HOLDERS: Final[dict[type, tuple[str, ...]]] = {
    ChainMap: ("maps",),
    UserDict: ("data",),
    UserList: ("data",),
    Template: ("template",),
    Struct: ("format",),
    Context: ("prec", "rounding"),
}

_VARIABLE: Final = "os.$"  # Among the origins, this precedes the name of an environment variable.

# The beginnings of full names.
_DRAWS: Final = (
    *("time.time", "time.monotonic", "time.perf_counter", "time.process_time", "time.clock_", "os.times"),
    *("time.localtime", "time.gmtime", "time.ctime", "time.asctime", "time.strftime"),
    *("datetime.datetime.now", "datetime.datetime.utcnow", "datetime.datetime.today", "datetime.date.today"),
    *("random", "secrets", "uuid.uuid", "uuid.getnode", "os.urandom", "builtins.id", "builtins.hash"),
    *("os.getpid", "os.getppid", "os.open", "os.pipe", "threading.get_", "multiprocessing.current_", "socket.socket"),
)
# These give no numbers.
_DRAWS_OF_OTHERS: Final = ("socket", "platform", "os.uname", "tempfile")
_DRAWS_OF_ORDERS: Final = ("builtins.set", "builtins.frozenset")  # `list(a_set)` differs between processes.


class ValueWalk(Walk):
    """Also looks into the standard classes that usually hold settings."""

    def _children(self, value: Any) -> list[Any]:
        kind = type(value)
        if issubclass(kind, _WITH_TEXT):
            return [kind, repr(value)]
        for holder, names in _HOLDERS.items():
            if issubclass(kind, holder):
                return [kind, *[getattr(value, name) for name in names]]
        return super()._children(value)


def add_named_items(walk: Walk) -> None:
    """Give `CONFIG["limit"]` a part of its own, since `CONFIG` as a whole may also have a member's name."""
    pending = list(walk.added.values())
    if not walk.names.isdisjoint(("environ", "getenv")):
        pending.append(Part("os", "environ", os.environ))
    words = walk.names | walk.strings
    variables = walk.data - (walk.names - walk.strings) - {"_"}  # A global may hold the name. A shell sets `_`.
    for _ in range(MAX_ITEM_DEPTH):
        pending = [
            part._replace(name=f"{part.name}.{key}", value=value)
            for part in pending
            for key, value in _items(part.value, walk)
            if type(key) is str and key in (variables if part.value is os.environ else words)
        ]
        walk.add(*pending)


def _items(value: Any, walk: Walk) -> list[Any]:
    """The keys or attributes of a value, each with its item."""
    kind = type(value)
    if kind in (MethodType, BuiltinMethodType):  # Such as `config.get`.
        return _items(value.__self__, walk)
    if value is os.environ or kind in (ChainMap, UserDict) or kind.__module__ == "configparser":
        with suppress(Exception):  # An interpolation may fail.
            return list(value.items())
    if issubclass(kind, tuple):
        return list(zip(getattr(kind, "_fields", ()), value, strict=False))
    if not kind.__dictoffset__ and (fields := field_names(kind)):
        return [(name, getattr(value, name, None)) for name in fields]
    is_record = kind.__name__ in ("Namespace", "SimpleNamespace") or not walk.is_library(kind.__module__)
    if issubclass(kind, dict | MappingProxyType) or (is_record and not issubclass(kind, type)):
        return [each for each in first_contents(value) if type(each) is tuple and len(each) == 2]
    return []


def value_digests(walk: Walk, sources: Sources) -> dict[str, str]:
    """The digest of each part of a walk, with the mark `DRAWN` where it applies."""
    origins, marks = _Origins(walk, sources), {}
    for part in walk.added.values():
        name = walk.full_name(part.module, part.name)
        if name not in marks and type(part.value) not in METHODS and (part.module, part.name) not in walk.classes:
            marks[name] = DRAWN if _is_drawn(part.value, origins.of(part)) else ""
    return {
        name: marks.get(name, "") + each.removeprefix(LOGIC) for name, each in walk.parts().items() if name != SHARED
    }


def _is_drawn(value: Any, origins: Collection[str]) -> bool:
    kind = type(value)
    if issubclass(kind, type | ModuleType):
        return False
    # One statement may read a limit, and also the clock.
    texts = [os.environ[each.removeprefix(_VARIABLE)] for each in origins if each.startswith(_VARIABLE)]
    if any(_is_read_from(text, value) for text in texts):
        return False
    draws: tuple[str, ...] = _DRAWS
    if not issubclass(kind, Number):
        draws += _DRAWS_OF_OTHERS
    if not texts and not issubclass(kind, Number | set | frozenset):
        draws += _DRAWS_OF_ORDERS
    return any(each.startswith(draws) for each in origins)


def _is_read_from(text: str, value: Any) -> bool:
    with suppress(ValueError, ArithmeticError):
        return type(value) in (str, int, float, Decimal) and bool(type(value)(text) == value)
    return False


class _Origins:
    """Follows the statements that set a value to the names from Python's library that they use."""

    def __init__(self, walk: Walk, sources: Sources) -> None:
        self._walk: Final = walk
        self._sources: Final = sources
        self._used: Final[dict[Reference, set[Reference]]] = {}

    def of(self, part: Part) -> set[str]:
        pending: list[Reference] = [(part.module, *part.name.partition("(")[0].split("."))]
        visited = set(pending)
        for reference in pending:
            if reference not in self._used:
                self._used[reference] = set(self._used_by(*reference))
            pending += self._used[reference] - visited
            visited |= self._used[reference]
        return {".".join(each) for each in visited if is_standard(each[0])}

    def _used_by(self, module: str, *path: str) -> Iterator[Reference]:
        if not path or module not in sys.modules or self._walk.is_library(module):
            return
        namespace = vars(sys.modules[module])
        if path[0] not in namespace:
            if path[0] in ("id", "hash", "set", "frozenset"):
                yield "builtins", path[0]
            return
        if type(namespace[path[0]]) is ModuleType:
            yield namespace[path[0]].__name__, *path[1:]
            return
        for writer in (*self._sources.writers_of(module, path[0]), *self._sources.writers_of(module, "*")):
            yield from imported_by(writer, namespace, path)
            for statement in _narrowed(writer, path):
                nodes = list(ast.walk(statement))
                imports = [each for each in nodes if isinstance(each, ast.Import | ast.ImportFrom)]
                if any(isinstance(each, ast.Set | ast.SetComp) for each in nodes):
                    yield "builtins", "set"
                texts = {each.value for each in nodes if isinstance(each, ast.Constant)}
                yield from [("os", f"${name}") for name in os.environ if name in texts]
                for read in set(read_by(statement, namespace)):
                    yield module, *read
                    yield from [origin for each in imports for origin in imported_by(each, namespace, read)]


def _narrowed(writer: ast.stmt, path: Reference) -> list[ast.stmt]:
    """For `Bank.FEE`, the statements of the class's body other than its methods. Otherwise the whole writer."""
    if isinstance(writer, ast.ClassDef) and writer.name == path[0] and len(path) > 1:
        body = [each for each in writer.body if not isinstance(each, FUNCTIONS)]
        if any(path[1] in written_by(each) for each in body):
            return [each for each in body if not isinstance(each, ast.AnnAssign) or each.value is not None]
    return [writer]
