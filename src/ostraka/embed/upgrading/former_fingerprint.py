"""The fingerprint that release 0.6.0 gives a class. It is a stored format, so it must never change.

With it, a member recognizes its program in that release's data, and runs beside its members. It has docstrings, and
only those values that stand in two forms of expressions.

Evidence: tests/embed/test_former_fingerprint.py.
"""

from __future__ import annotations

import ast
import dis
import sys
from collections.abc import Iterator, Sequence
from numbers import Number
from types import CodeType
from typing import Any, Final

from ostraka.embed.classes.fingerprint import (
    Part,
    Walk,
    attribute,
)
from ostraka.embed.classes.sources import (
    FUNCTIONS,
    Reference,
    Sources,
    locals_of,
    parse,
    path_of,
    root_of,
    written_by,
)


class FormerFingerprint:
    def __init__(self, cls: type) -> None:
        module = cls.__module__
        self.loaded_parts: Final = _FormerWalk(module).add_class(cls).parts()  # This imports what methods import.
        hashed = _FormerWalk(module)
        self.parts: Final = _FormerSources(hashed, module).parts(cls) or self.loaded_parts
        self.counted_values: Final = {hashed.full_name(part.module, part.name) for part in hashed.added.values()}


class _FormerWalk(Walk):
    def _defining(self, part: Part) -> Part:
        return part

    def _log_call_length(self, steps: list[dis.Instruction]) -> int:
        length = super()._log_call_length(steps)
        return length if steps[length + 1].opname == "POP_TOP" else 0

    def _distinct(self, texts: list[str]) -> list[str]:
        return texts

    def _code_children(self, code: CodeType) -> list[Any]:
        arguments = code.co_varnames, code.co_argcount, code.co_kwonlyargcount
        return [code.co_code, code.co_exceptiontable, code.co_consts, code.co_names, arguments]

    def _class_body(self, cls: type, parts: list[Part]) -> Sequence[object]:
        return parts


class _FormerSources(Sources):
    def _statements(self, module: str) -> list[ast.stmt]:
        return parse(module).body

    def _is_listed(self, node: Any, scope: str) -> bool:
        return True

    def _references(self, statement: ast.stmt, module: str) -> Iterator[Reference]:
        namespace = vars(sys.modules[module])
        for name, *attributes in _operands(statement):
            owner = statement.name if name == "self" and isinstance(statement, ast.ClassDef) else name
            part = attribute(Part(module, owner, namespace.get(owner)), attributes)
            if issubclass(type(part.value), Number):
                self._loaded.add(part)
                self._loaded.logic.add((part.module, part.name))
        return super()._references(statement, module)


def _operands(statement: ast.stmt) -> Iterator[tuple[str, ...]]:
    """Globals that a function applies to its arguments, as in `amount - FEE` or `if amount > LIMIT: raise …`."""
    for function in [node for node in ast.walk(statement) if isinstance(node, FUNCTIONS)]:
        arguments = {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)}
        variables = {*locals_of(function), *written_by(function, is_top=False)} - {"self"}  # As in `self.FEE`.
        for pair in _operations(function):
            if any(arguments.intersection(root_of(operand)) for operand in pair):
                yield from [path for path in map(path_of, pair) if path and path[0] not in variables]


def _operations(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    match node:
        case ast.Expr():  # Such as the call of a logger or a metric.
            return
        case ast.BinOp(left, operator, right) | ast.AugAssign(left, operator, right) if type(operator) is not ast.Mod:
            yield left, right
        case ast.If(ast.Compare(left, _, [right]), [ast.Raise()]):
            yield left, right
    for child in ast.iter_child_nodes(node):
        yield from _operations(child)
