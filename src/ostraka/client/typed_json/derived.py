"""Derived fields: those that a class sets without reading them first, such as a total in `__post_init__`.

`self.name = self.name.strip()` validates what the program has assigned. `self.remaining = self.quantity` would discard
it. Results can't tell the two apart unless the class is run with invented values, so its bytecode is read instead.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable
from datetime import date, datetime
from functools import lru_cache
from types import CodeType
from typing import Any, Final, Literal

from ostraka.client.typed_json.hooks import hooks_of, named_functions, names_in, operands, statements_of, validators_of
from ostraka.model.declarations import classes_of, fields_of

_NO_NEXT_STEP: Final = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
_SKIPPED: Final = ("EXTENDED_ARG", "PUSH_NULL")
_ATTRIBUTES: Final = ("STORE_ATTR", "LOAD_ATTR", "LOAD_METHOD")
_TODAY: Final = frozenset({"today", "now", "utcnow"})
_CLOCKS: Final = _TODAY | {"time", "time_ns", "localtime", "gmtime"}

Use = Literal["read", "set", "named", "none"]
"""A method's use of a field. `named`: the code has the field's name as a text, so it may read or set it."""

Source = Literal["fields", "clock", "unknown"]
"""The source of a value.

`fields`: it follows from other fields, without a clock. `unknown`: it may depend on the clock.
"""


def _derived_fields(kind: Any) -> dict[str, bool]:
    """The derived fields of a class. True: it always sets this one. False: it may do so."""
    derived = {}
    for name in fields_of(kind) or ():
        uses: set[Use] = {"set" if any(map(_ignores_value, validators_of(kind, name))) else "none"}
        for hook in hooks_of(kind):
            if "none" in uses:
                uses = uses - {"none"} | _first_uses(kind, hook, name)
        if "set" in uses and uses <= {"set", "none"}:
            derived[name] = "none" not in uses
        elif "read" not in uses and _may_get_clock(kind, name):
            derived[name] = False
    return derived


derived_fields: Final[Callable[[Any], dict[str, bool]]] = lru_cache(maxsize=1024)(_derived_fields)


def _source_of(kind: Any, name: str) -> Source:
    """The source of a derived field, from the statements that lead to it, and from the functions that they call."""
    fields, derived = set(fields_of(kind) or ()), set(derived_fields(kind))
    statements = list(statements_of(kind, hooks_of(kind)))
    names, called, targets = {name}, validators_of(kind, name), [name]
    for target in targets:
        for hook, steps in statements:
            if any(step.opname.startswith(("STORE_", "LOAD_CONST")) and target in operands(step) for step in steps):
                called += named_functions(kind, hook, used := names_in(steps))
                targets += (used - names) & derived.union(hook.__code__.co_varnames, hook.__code__.co_cellvars)
                names |= used
    if names & _TODAY - fields:
        return "clock"
    names |= _names_of(kind, called)
    # A date that no field decides must come from outside, even if its clock has another name.
    return "unknown" if names & _CLOCKS - fields or names.isdisjoint(fields - derived) else "fields"


source_of: Final[Callable[[Any, str], Source]] = lru_cache(maxsize=1024)(_source_of)


def _sets_from_clock(kind: Any, name: str) -> bool:
    """True if a class may take a nested record's field from the clock, as with `self.audit.ends = today() + term`."""
    names = _names_of(kind, hooks_of(kind))
    return name in names and bool(names & _CLOCKS - set(fields_of(kind) or ())) and source_of(kind, name) != "fields"


sets_from_clock: Final[Callable[[Any, str], bool]] = lru_cache(maxsize=1024)(_sets_from_clock)


def _may_get_clock(kind: Any, name: str) -> bool:
    """True for each date of a class that reads a clock. There are too many ways to set a field to find them all."""
    fields = fields_of(kind) or {}
    is_date = not {date, datetime}.isdisjoint(classes_of(fields[name].types))
    return is_date and not validators_of(kind, name) and bool(_names_of(kind, hooks_of(kind)) & _CLOCKS - set(fields))


def _names_of(kind: Any, callers: list[Any]) -> set[str]:
    return names_in(step for _, steps in statements_of(kind, callers) for step in steps)


def _ignores_value(validator: Any) -> bool:
    """True for a validator such as `lambda _, info: info.data["quantity"]`."""
    code = getattr(validator, "__code__", None)
    if code is None or code.co_argcount <= (position := int(inspect.ismethod(validator))):
        return False
    return not any(code.co_varnames[position] in operands(step) for step in dis.get_instructions(code))


def _first_uses(kind: Any, method: Any, name: str, callers: tuple[Any, ...] = ()) -> set[Use]:
    """The first use of a field on each path through a method, and through the functions that it passes `self` to."""
    method = inspect.unwrap(getattr(method, "fget", method))
    code = getattr(method, "__code__", None)
    if not isinstance(code, CodeType) or not code.co_argcount or method in callers:
        return {"none"}
    steps = [step for step in dis.get_instructions(code) if step.opname not in _SKIPPED or step.is_jump_target]
    positions = {step.offset: position for position, step in enumerate(steps)}
    uses: set[Use] = set()
    pending, visited = {0}, set()
    while pending:
        visited.add(position := pending.pop())
        before, step, after = steps[position - 1], steps[position], steps[(position + 1) % len(steps)]
        # `self.count += 1` copies `self` before it loads the field.
        is_of_self = operands(before)[-1:] == code.co_varnames[:1] or before.opname == "COPY"
        here: set[Use] = {"none"}
        if isinstance(step.argval, CodeType) and code.co_varnames[0] in step.argval.co_freevars:
            here = {"read"} if name in step.argval.co_names else here
        elif step.opname == "LOAD_CONST" and step.argval == name and after.opname == "STORE_SUBSCR":
            here = {"set"}  # `data["due"] = …`
        elif step.opname == "LOAD_CONST" and name in operands(step):
            # `__setattr__(self, "due", …)` may still read it.
            here = {"set", "none"} if is_of_self else {"read" if after.opname == "BINARY_SUBSCR" else "named"}
        elif is_of_self and step.opname in _ATTRIBUTES:
            if step.argval == name:
                here = {"set" if step.opname == "STORE_ATTR" else "read"}
            else:
                here = _first_uses(kind, inspect.getattr_static(kind, step.argval, None), name, (*callers, method))
        elif operands(step)[:1] == code.co_varnames[:1] and after.opname not in _ATTRIBUTES:  # `helpers.reset(self)`
            callee = [step for step in steps[max(position - 2, 0) : position] if step.opname.startswith("LOAD_")]
            for function in named_functions(kind, method, names_in(callee))[:1]:
                here = _first_uses(kind, function, name, (*callers, method))
        uses |= here if step.opname.startswith("RETURN_") else here - {"none"}
        if "none" in here:
            pending |= {positions[step.argval]} if step.opcode in dis.hasjrel else set()
            pending |= set() if step.opname.startswith(_NO_NEXT_STEP) else {position + 1}
            pending -= visited
    return uses
