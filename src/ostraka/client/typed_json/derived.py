"""Derived fields: those that a class sets without reading them first, such as a total in `__post_init__`.

`self.name = self.name.strip()` validates what the program has assigned. `self.remaining = self.quantity` would discard
it. Results can't tell the two apart unless the class is run with invented values, so its bytecode is read instead.
"""

from __future__ import annotations

import datetime
import dis
import inspect
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import Any, Final, Literal

from ostraka.model.declarations import fields_of, is_model

_HOOKS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
_NO_NEXT_STEP: Final = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
_DATES: Final = (datetime, datetime.date, datetime.datetime, datetime.timedelta)

Use = Literal["read", "set", "none"]
Source = Literal["fields", "clock", "unknown"]
"""`fields`: a value follows from other fields and constants alone. `unknown`: it may depend on the clock."""


def hooks_of(kind: Any) -> list[Any]:
    """The methods that run after a record's fields have got their values, those of base classes first."""
    own = [base for base in reversed(kind.__mro__) if not base.__module__.startswith("pydantic.main")]
    hooks = [vars(base)[name] for base in own for name in _HOOKS if name in vars(base)]
    validators = kind.__pydantic_decorators__.model_validators.values() if is_model(kind) else ()
    return hooks + [each.func for each in validators]


def _derived_fields(kind: Any) -> dict[str, bool]:
    """The derived fields of a class. True: it always sets this one. False: it does so under a condition."""
    derived = {}
    for name in fields_of(kind) or ():
        uses: set[Use] = {"set" if any(map(_ignores_value, _validators_of(kind, name))) else "none"}
        for hook in hooks_of(kind):
            if "none" in uses:
                uses = uses - {"none"} | _first_uses(kind, hook, name)
        if "set" in uses and "read" not in uses:
            derived[name] = "none" not in uses
    return derived


derived_fields: Final[Callable[[Any], dict[str, bool]]] = lru_cache(maxsize=1024)(_derived_fields)


def _source_of(kind: Any, name: str) -> Source:
    """The source of a derived field, as the statements of the hooks that set it show it."""
    found: set[Source] = set()
    for hook in filter(inspect.isfunction, map(inspect.unwrap, hooks_of(kind))):
        statement: list[dis.Instruction] = []
        for step in dis.get_instructions(hook):
            if statement and _is_effect(statement[-1]) and not _is_effect(step) and step.starts_line:
                statement = []
            statement.append(step)
            if step.opname == "STORE_ATTR" and step.argval == name:
                found.update(_source(kind, hook, *pair) for pair in pairwise(statement))
    return "clock" if "clock" in found else "fields" if found == {"fields"} else "unknown"


source_of: Final[Callable[[Any, str], Source]] = lru_cache(maxsize=1024)(_source_of)


def _is_effect(step: dis.Instruction) -> bool:
    return step.opname.startswith(("STORE_", "POP_TOP", "RAISE_"))


def _source(kind: Any, hook: Any, step: dis.Instruction, after: dis.Instruction) -> Source:
    this, name = hook.__code__.co_varnames[:1], step.argval
    if "LOAD_" not in step.opname or not isinstance(name, str | tuple | CodeType) or _operands(step) == this:
        return "fields"
    if step.opname == "LOAD_CONST":
        return "unknown" if isinstance(name, CodeType) else "fields"
    if name in ("today", "now", "utcnow"):
        return "clock"
    if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        is_input = name in (fields_of(kind) or ()) and name not in derived_fields(kind)
        return "fields" if is_input or any(hasattr(each, str(name)) for each in _DATES) else "unknown"
    scopes = inspect.getclosurevars(hook)
    value = {**scopes.builtins, **scopes.globals, **scopes.nonlocals}.get(str(name))
    is_table = isinstance(value, dict) and _operands(after) == this  # `DEADLINES[self.term]`
    is_constant = isinstance(value, int | float | datetime.timedelta) or any(
        value is each for each in (*_DATES, min, max)
    )
    return "fields" if is_table or is_constant or set(_operands(step)) == set(this) else "unknown"


def _validators_of(kind: Any, name: str) -> list[Any]:
    if not is_model(kind):
        return []
    decorated = [each for each in kind.__pydantic_decorators__.field_validators.values() if name in each.info.fields]
    annotated = [each for each in kind.model_fields[name].metadata if type(each).__name__.endswith("Validator")]
    return [getattr(each, "func", None) for each in (*decorated, *annotated)]


def _ignores_value(validator: Any) -> bool:
    """True for a validator such as `lambda _, info: info.data["quantity"]`."""
    code = getattr(validator, "__code__", None)
    if code is None or code.co_argcount <= (position := int(inspect.ismethod(validator))):
        return False
    return not any(code.co_varnames[position] in _operands(step) for step in dis.get_instructions(code))


def _first_uses(kind: Any, method: Any, name: str, callers: tuple[Any, ...] = ()) -> set[Use]:
    """The first use of a field on each path through a method, and through the methods that it calls."""
    method = inspect.unwrap(getattr(method, "fget", method))
    code = getattr(method, "__code__", None)
    if not isinstance(code, CodeType) or not code.co_argcount or method in callers:
        return {"none"}
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG" or step.is_jump_target]
    positions = {step.offset: position for position, step in enumerate(steps)}
    uses: set[Use] = set()
    pending, visited = {0}, set()
    while pending:
        visited.add(position := pending.pop())
        before, step, after = steps[position - 1], steps[position], steps[(position + 1) % len(steps)]
        # `self.count += 1` copies `self` before it loads the field.
        is_of_self = _operands(before)[-1:] == code.co_varnames[:1] or before.opname == "COPY"
        here: set[Use] = {"none"}
        if isinstance(step.argval, CodeType) and code.co_varnames[0] in step.argval.co_freevars:
            here = {"read"} if name in step.argval.co_names else here
        elif step.opname == "LOAD_CONST" and step.argval == name and after.opname == "STORE_SUBSCR":
            here = {"set"}  # `data["due"] = …`
        elif step.opname == "LOAD_CONST" and name in _operands(step):
            here = {"set", "none"} if is_of_self else {"read"}  # `__setattr__(self, "due", …)` may still read it.
        elif is_of_self and step.opname in ("STORE_ATTR", "LOAD_ATTR", "LOAD_METHOD"):
            if step.argval == name:
                here = {"set" if step.opname == "STORE_ATTR" else "read"}
            else:
                here = _first_uses(kind, inspect.getattr_static(kind, step.argval, None), name, (*callers, method))
        uses |= here if step.opname.startswith("RETURN_") else here - {"none"}
        if "none" in here:
            pending |= {positions[step.argval]} if step.opcode in dis.hasjrel else set()
            pending |= set() if step.opname.startswith(_NO_NEXT_STEP) else {position + 1}
            pending -= visited
    return uses


def _operands(step: dis.Instruction) -> tuple[Any, ...]:
    """The names or constants of a step. Since Python 3.13, one step may load two variables."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)
