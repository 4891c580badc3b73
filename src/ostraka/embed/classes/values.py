"""The loaded values that a class uses, in whatever expression. `database.objects.values` decides which are code.

Evidence: tests/embed/test_changed_values.py.
"""

from __future__ import annotations

import os
from collections import ChainMap, UserDict, UserList
from contextlib import suppress
from decimal import Context
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from operator import itemgetter
from pathlib import PurePath
from string import Template
from struct import Struct
from types import BuiltinMethodType, MappingProxyType, MethodType
from typing import Any, Final

from ostraka.database.commands import LOGIC
from ostraka.embed.classes.fingerprint import SHARED, Part, Walk, first_contents
from ostraka.values.shapes import field_names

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
    """Add a part for each item that the code may name, such as `CONFIG["limit"]` or `settings.limit`.

    Suppose that `CONFIG` has a limit and the member's name. It differs on all members, so it is excluded, and a changed
    limit would go unnoticed. As a part of its own, the limit is equal on all members, and counts as code.

    Code can reach an item by many expressions. So an item counts if its key occurs anywhere in the code.
    """
    containers = list(walk.added.values())
    if "environ" in walk.names or "getenv" in walk.names:
        containers.append(Part("os", "environ", os.environ))

    # Both sets are fixed here, since `walk.add` also collects the strings in the items that it gets.
    words = walk.names | walk.strings
    variables = _possible_variables(walk)
    for _ in range(MAX_ITEM_DEPTH):
        named = []
        for container in containers:
            wanted = variables if container.value is os.environ else words
            for key, value in _items(container.value, walk):
                if type(key) is str and key in wanted:
                    named.append(container._replace(name=f"{container.name}.{key}", value=value))
        walk.add(*named)
        containers = named  # The next round finds `CONFIG["fees"]["limit"]`.


def _possible_variables(walk: Walk) -> set[str]:
    """The strings by which the code may look up an environment variable.

    Its own constants are not enough: in `os.getenv(KEY)`, a global holds the string. But mere identifiers don't count:
    code that uses a global `HOME` does not read `$HOME`. Nor does `_`, which a shell sets for each command.
    """
    identifiers = walk.names - walk.strings
    return walk.data - identifiers - {"_"}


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
        return [content for content in first_contents(value) if type(content) is tuple and len(content) == 2]
    return []


def value_digests(walk: Walk) -> dict[str, str]:
    return {name: digest.removeprefix(LOGIC) for name, digest in walk.parts().items() if name != SHARED}
