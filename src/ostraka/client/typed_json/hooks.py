"""The code that a class runs for each new record: its hooks and validators, and the functions that they call."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from types import CodeType, FunctionType, MethodType
from typing import Any, Final

from ostraka.model.declarations import is_model, records_in

MAX_FUNCTIONS: Final = 64  # Functions whose calls are followed. The nearest ones come first, and libraries last.

_HOOKS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")


def hooks_of(kind: Any) -> list[Any]:
    """The methods that run after a record's fields have got their values, those of base classes first."""
    own = [base for base in reversed(kind.__mro__) if not base.__module__.startswith("pydantic.main")]
    hooks = [vars(base)[name] for base in own for name in _HOOKS if name in vars(base)]
    validators = kind.__pydantic_decorators__.model_validators.values() if is_model(kind) else ()
    return hooks + [validator.func for validator in validators]


def validators_of(kind: Any, name: str) -> list[Any]:
    """The functions with which pydantic validates one field."""
    if not is_model(kind) or name not in kind.model_fields:
        return []
    decorated = [
        validator
        for validator in kind.__pydantic_decorators__.field_validators.values()
        if name in validator.info.fields
    ]
    annotated = [
        validator for validator in kind.model_fields[name].metadata if type(validator).__name__.endswith("Validator")
    ]
    return [getattr(validator, "func", None) for validator in (*decorated, *annotated)]


def statements_of(kind: Any, callers: Iterable[Any]) -> Iterator[tuple[FunctionType, list[dis.Instruction]]]:
    """The statements of these functions, and of all that they may call. Each includes the conditions before it."""
    functions = _functions(callers)
    for function in islice(functions, MAX_FUNCTIONS):
        steps, start = list(dis.get_instructions(function)), 0
        functions += [callee for callee in named_functions(kind, function, names_in(steps)) if callee not in functions]
        for end in range(1, len(steps) + 1):
            if end == len(steps) or (_is_effect(steps[end - 1]) and steps[end].starts_line):
                yield function, steps[start:end]
                start = end


def named_functions(kind: Any, caller: FunctionType, names: Collection[Any]) -> list[FunctionType]:
    """The functions that these names may mean in a caller: its variables, their attributes, and methods of records."""
    scope = dict(caller.__globals__)
    for name, cell in zip(caller.__code__.co_freevars, caller.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            scope[name] = cell.cell_contents
    variables = [scope[name] for name in sorted(names) if name in scope]
    owners = (*variables, *records_in((kind,)))
    return _functions(
        variables + [inspect.getattr_static(owner, name, None) for owner in owners for name in sorted(names)]
    )


def names_in(steps: Iterable[dis.Instruction]) -> set[str]:
    """All names and texts in these steps, also in comprehensions and lambdas."""
    all_operands = [operand for step in steps for operand in operands(step)]
    inner = [names_in(dis.get_instructions(operand)) for operand in all_operands if isinstance(operand, CodeType)]
    return {operand for operand in all_operands if isinstance(operand, str)}.union(*inner)


def operands(step: dis.Instruction) -> tuple[Any, ...]:
    """The names or constants of a step. Since Python 3.13, one step may load two variables."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _is_effect(step: dis.Instruction) -> bool:
    return step.opname.startswith(("STORE_", "POP_TOP", "RAISE_"))


def _functions(values: Iterable[Any]) -> list[FunctionType]:
    """The functions among these values. `isinstance` would run the code of proxies, such as Flask's `request`."""
    inner = {MethodType: "__func__", classmethod: "__func__", staticmethod: "__func__", property: "fget"}
    unwrapped = [getattr(value, inner[type(value)]) if type(value) in inner else value for value in values]
    return [value for value in unwrapped if type(value) is FunctionType]
