"""The parts of a class that some calls can reach. New code may repeat the calls if none of these parts has changed.

Calls reach their methods, all that these name, each class that the state may hold, and the methods that Python or
Ostraka call by themselves. `x.fee` reaches each method named `fee`, since the type of `x` is unknown. Code that may
compute a name reaches everything. In doubt a part counts: the cost is a refusal with its way out.

Evidence: tests/embed/test_reach.py.
"""

from __future__ import annotations

import ast
import dis
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property, singledispatchmethod
from itertools import pairwise
from operator import attrgetter, methodcaller
from types import CodeType, FunctionType
from typing import Any, Final

from ostraka.embed.classes.class_code import ClassCode
from ostraka.embed.classes.fingerprint import (
    METHODS,
    Part,
    Walk,
)
from ostraka.embed.classes.sources import (
    FUNCTIONS,
    Sources,
)
from ostraka.embed.classes.values import ValueWalk, add_named_items

_REFLECTION: Final = {
    *("getattr", "hasattr", "attrgetter", "methodcaller", "__getattribute__", "vars", "dir", "__dict__", "getmembers"),
    *("eval", "exec", "globals", "__subclasses__", "__init_subclass__", "singledispatchmethod"),
}
_PASSIVE_BASES: Final = ("builtins", "abc", "enum", "typing", "msgspec", "ostraka")  # They call no method by its name.


def changed_parts(
    code: ClassCode, old_parts: Mapping[str, str], old_values: Mapping[str, str], called: Collection[str]
) -> tuple[set[str], set[str]]:
    """The parts and the values that these methods reach, and that the old code has in another form, or not at all."""
    walk = _ReachedCode(code, old_values if code.has_source else old_parts, called)
    if not code.has_source:
        return _changed(old_parts, code.parts, walk.parts(), walk), set()
    add_named_items(walk)
    hashed = Walk(code.cls.__module__)
    _ReachedSources(hashed, code.cls.__module__, walk.skipped).add(list(walk.classes))
    parts = {code.sources.part_name(*text) for text in hashed.texts}
    values = _changed(old_values, code.values, walk.parts(), walk)
    return _changed(old_parts, code.parts, parts, walk), values


def reached_values(code: ClassCode, called: Collection[str]) -> dict[str, str]:
    """The digests of the values that these methods reach."""
    if not code.values:
        return {}
    walk = _ReachedCode(code, code.values, called)
    add_named_items(walk)
    reached = walk.parts()
    return {name: digest for name, digest in code.values.items() if name in reached or walk.reflects}


def _changed(old: Mapping[str, str], new: Mapping[str, str], reached: Collection[str], walk: _ReachedCode) -> set[str]:
    edited = {name for name in new if old.get(name) != new[name] and (name in reached or walk.reflects)}
    # A removed definition may have hidden another one.
    return edited | {name for name in old.keys() - new.keys() if walk.may_name(_last_name(name))}


def _last_name(part: str) -> str:
    return part.rpartition(".")[2]


def _is_implicit(name: str) -> bool:
    return name == "upgrade_state" or (name.startswith("_") and name.endswith("_"))


def _passes_self(code: CodeType) -> bool:
    """True if a method, or a function in it, uses `self` for anything but an attribute."""
    own = "self" if "self" in code.co_freevars or not code.co_argcount else code.co_varnames[0]
    steps = [instruction for instruction in dis.get_instructions(code) if instruction.opname != "EXTENDED_ARG"]
    for step, following in pairwise(steps):
        if own.isidentifier() and ("LOAD_FAST" in step.opname or step.opname == "LOAD_DEREF"):
            *earlier, last = step.argval if type(step.argval) is tuple else (step.argval,)
            # `self.total += 1` copies it first.
            if own in earlier or (own == last and not following.opname.endswith(("_ATTR", "_METHOD", "COPY"))):
                return True
    return False


class _ReachedCode(ValueWalk):
    """A walk that skips each method until something names it."""

    def __init__(self, code: ClassCode, old: Collection[str], called: Collection[str]) -> None:
        super().__init__(code.cls.__module__)
        self.skipped: Final[dict[tuple[str, str], Part]] = {}
        self._cls: Final = code.cls
        self._called: Final = called
        self._old_names: Final = set(map(_last_name, old))
        self._calls_init = False  # True if a method may create an object of the replicated class, or reset its own.
        self._catches = False  # True if reached code has a `try` or a `with`.
        self._passes_self = False
        self.add_class(code.cls)
        # Any earlier call may have stored an object of these classes.
        self.add(*[self.class_part(cls) for key, cls in code.loaded.classes.items() if self.full_name(*key) in old])
        while reached := [key for key, part in self.skipped.items() if self._is_reached(part)]:
            self.add(*[self.skipped[key] for key in reached])
            for key in reached:
                del self.skipped[key]

    @property
    def reflects(self) -> bool:
        return not self.names.isdisjoint(_REFLECTION)

    def may_name(self, name: str) -> bool:
        return self.reflects or name in self.names or name in self.strings or name in self._called or _is_implicit(name)

    def _children(self, value: Any) -> list[Any]:
        if type(value) in (attrgetter, methodcaller, singledispatchmethod):
            self.names.add(type(value).__name__)
        return super()._children(value)

    def _class_body(self, cls: type, parts: list[Part]) -> Sequence[object]:
        self.skipped.update({(part.module, part.name): part for part in parts if type(part.value) in METHODS})
        return [part for part in parts if type(part.value) not in METHODS]

    def _is_reached(self, method: Part) -> bool:
        name, is_own = _last_name(method.name), method.owner in self._cls.__mro__
        bases = (self._cls if is_own else method.owner).__mro__
        foreign = [base for base in bases if self.is_library(base.__module__)]
        if any(base.__module__.partition(".")[0] not in _PASSIVE_BASES for base in foreign):
            return True
        if is_own and name == "__init__":
            return name in self._called or self.reflects or self._calls_init
        if name in self._called or name in self.strings or _is_implicit(name):
            return True
        is_new = name not in self._old_names and not any(hasattr(base, name) for base in foreign)
        if is_new and type(method.value) is FunctionType:
            # The old code's `self.rows.get` did not mean a new method `get`, unless it has caught an AttributeError.
            return self.reflects or (self._catches and name in self.names)
        if not is_new and type(method.value) in (property, cached_property):
            return True  # Patterns, format strings and templates read them without a trace in the code.
        # A library may call the methods of any object that it gets, such as `write`.
        return self.may_name(name) or (not is_new and (self._passes_self or not is_own))

    def _code_children(self, code: CodeType) -> list[Any]:
        if code.co_name != "__init__" and not {"__init__", self._cls.__name__}.isdisjoint(code.co_names):
            self._calls_init = True
        self._catches |= bool(code.co_exceptiontable)
        if any(code.co_qualname.startswith(f"{base.__qualname__}.") for base in self._cls.__mro__):
            self._passes_self |= _passes_self(code)
        return super()._code_children(code)


class _ReachedSources(Sources):
    def __init__(self, loaded: Walk, module: str, skipped: Collection[tuple[str, str]]) -> None:
        super().__init__(loaded, module)
        self._skipped: Final = skipped

    def _statements(self, module: str) -> list[ast.stmt]:
        statements = super()._statements(module)
        for cls in [statement for statement in statements if isinstance(statement, ast.ClassDef)]:
            methods = [statement for statement in cls.body if isinstance(statement, FUNCTIONS)]
            for method in methods:
                if (module, f"{cls.name}.{method.name}") in self._skipped:
                    cls.body.remove(method)
        return statements
