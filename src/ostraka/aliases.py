"""Aliases: programs that were written against a release keep working after modules and names have changed.

`ostraka.former_names` has the tables. A module gets its aliases when it is imported, so the other code has no trace of
them, and a program loads only the modules that it uses.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from types import ModuleType
from typing import Any, cast

from ostraka.former_names import MODULES, NAMES, PARAMETERS


class AliasFinder:
    """Finds former modules for the import system, and makes it add the aliases to current modules.

    It does not extend the classes in `importlib.abc`, which take longer to load than all of this package.
    """

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in MODULES:
            return ModuleSpec(name, cast(Any, self))
        spec = PathFinder.find_spec(name, path) if name in NAMES or name in PARAMETERS else None
        if spec is not None:
            spec.loader = cast(Any, _AliasLoader(spec.loader))
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """Leave the creation of a former module to the import system."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace a former module with the current one."""
        sys.modules[module.__name__] = import_module(MODULES[module.__name__])


class _AliasLoader:
    """A module's usual loader, which also adds the aliases."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_loader"), name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        for path, names in PARAMETERS.get(module.__name__, {}).items():
            owner, name = _owner(module, path)
            function = getattr(owner, name)
            if not isinstance(function, type):  # The metaclass of a struct translates its keywords.
                function = _with_former_parameters(function, names)
                setattr(owner, name, function)
            function.former_parameters = names
        for path, current in NAMES.get(module.__name__, {}).items():
            owner, former = _owner(module, path)
            if owner is module:
                home, _, name = current.rpartition(".")
                setattr(module, former, getattr(import_module(home) if home else module, name))
            else:
                _alias_member(owner, former, current)


def _owner(module: ModuleType, path: str) -> tuple[Any, str]:
    """The module or the class in it that has the attribute `name` or `Class.name`, and the attribute's name."""
    kind, _, name = path.rpartition(".")
    return getattr(module, kind) if kind else module, name


def _with_former_parameters(function: Callable[..., Any], names: Mapping[str, str]) -> Callable[..., Any]:
    @wraps(function)
    def call(*arguments: Any, **keywords: Any) -> Any:
        return function(*arguments, **{names.get(name, name): value for name, value in keywords.items()})

    return call


def _alias_member(kind: Any, former: str, current: str) -> None:
    """Give a class a former name of a method or an attribute. A subclass may override a method under either name."""
    if hasattr(kind, current):
        setattr(kind, former, getattr(kind, current))
    else:  # Only instances or subclasses have it.
        setattr(kind, former, property(attrgetter(current), lambda self, value: setattr(self, current, value)))
    for subclass in kind.__subclasses__():
        _alias_member(subclass, former, current)
    inherited = vars(kind).get("__init_subclass__")
    kind.__init_subclass__ = classmethod(partial(_pair_overrides, kind, inherited, former, current))


def _pair_overrides(kind: type[Any], inherited: Any, former: str, current: str, subclass: type, **options: Any) -> None:
    """`__init_subclass__`: if a subclass defines one of the two names, it also gets the other one."""
    parent: Any = super(kind, subclass)
    (parent.__init_subclass__ if inherited is None else inherited.__get__(None, subclass))(**options)
    for defined, other in ((former, current), (current, former)):
        if defined in vars(subclass):
            setattr(subclass, other, vars(subclass)[defined])


def register() -> None:
    """Add the aliases to all modules that are imported from now on."""
    if not any(isinstance(finder, AliasFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, AliasFinder())
