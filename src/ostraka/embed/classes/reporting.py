"""The expressions of a function whose values are only logged or measured, and so reach neither state nor result.

    start = time.perf_counter()
    ...
    if time.perf_counter() - start > 1:
        log.warning("slow")

A helper counts as a logger if it only reports its own arguments.

Evidence: tests/embed/test_outside_inputs.py.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator
from typing import Final

_LOG_METHODS: Final = ("debug", "info", "warning", "error", "exception", "critical")

_NameTest = Callable[[list[str]], bool]


class Reporting:
    """Finds the statements of one function that only report."""

    def __init__(
        self, function: ast.AST, is_global_object: _NameTest, is_logger: _NameTest, reports_result: bool
    ) -> None:
        """`is_global_object`: True for a dotted name of an object that is no part of the state, such as a metric.

        `is_logger`: True for that of a function, or of a method of `self`, that only reports its arguments.
        `reports_result`: the caller only reports the function's result.
        """
        self._nodes: Final = list(ast.walk(function))
        self._is_global_object: Final = is_global_object
        self._is_logger: Final = is_logger
        self._reports_result: Final = reports_result
        shared = {name for node in self._nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names}
        self._variables = {node.id for node in self._nodes if isinstance(node, ast.Name)} - shared

    def expressions(self) -> set[ast.expr]:
        """A variable counts as only reported, until a statement of another kind turns out to read it."""
        loads = [node for node in self._nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
        while True:
            reported = {part for node in filter(self._only_reports, self._nodes) for part in self._plain_parts(node)}
            used = self._variables & {load.id for load in loads if load not in reported}
            if not used:
                return reported
            self._variables -= used

    def _only_reports(self, statement: ast.AST) -> bool:
        match statement:
            case ast.Expr(ast.Call(ast.Name("print"))):
                return True
            case ast.Expr(ast.Call() as call) if self._passes_to_logger(call):
                return True
            case ast.Expr(ast.Call(ast.Attribute(owner, method) as called)):
                is_log_call = method in _LOG_METHODS and ast.unparse(owner) != "self"
                return is_log_call or self._is_global_object(_leading_names(called)[:-1])
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                return name in self._variables
            case ast.If(_, body, otherwise):
                return all(map(self._only_reports, body + otherwise))
            case ast.Return():
                return self._reports_result
        return False

    def _passes_to_logger(self, call: ast.Call) -> bool:
        return bool(call.args or call.keywords) and self._is_logger(ast.unparse(call.func).split("."))

    def _plain_parts(self, node: ast.AST) -> Iterator[ast.expr]:
        """The expressions within a node, except for those that keep a value, as `self.items.append(value)` does."""
        if isinstance(node, ast.NamedExpr):
            return
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") not in _LOG_METHODS:
            has_arguments = node.args or node.keywords
            if has_arguments and _leading_names(node.func)[:1] == ["self"] and not self._passes_to_logger(node):
                return
        if isinstance(node, ast.expr):
            yield node
        for child in ast.iter_child_nodes(node):
            yield from self._plain_parts(child)


def _leading_names(node: ast.expr) -> list[str]:
    """The dotted name with which an expression begins: `a.b` for `a.b(1).c`."""
    names: list[str] = []
    while isinstance(node, ast.Attribute | ast.Call | ast.Subscript):
        if isinstance(node, ast.Attribute):
            names.insert(0, node.attr)
        else:
            names = ["__getitem__"] if isinstance(node, ast.Subscript) else []
        node = node.func if isinstance(node, ast.Call) else node.value
    return [node.id, *names] if isinstance(node, ast.Name) else []
