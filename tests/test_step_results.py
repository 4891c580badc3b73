"""The result of a `yield` has no type, so mypy checks its fields only if its variable has an annotation."""

import ast
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


SOURCE = Path(__file__).parents[1] / "src/ostraka"


def untyped_results(source):
    """The lines on which the result of a step is unpacked, or stored without a type."""
    lines = set()
    for function in [each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef)]:
        typed = {each.arg for each in function.args.args}
        typed |= {ast.unparse(each.target) for each in ast.walk(function) if isinstance(each, ast.AnnAssign)}
        for node in ast.walk(function):
            match node:
                case ast.Assign([target], ast.Yield()) | ast.NamedExpr(target, ast.Yield()):
                    # An attribute or an item has the type that its owner declares.
                    if not isinstance(target, ast.Attribute | ast.Subscript) and ast.unparse(target) not in typed:
                        lines.add(node.lineno)
                case ast.Attribute(ast.Yield()) | ast.Subscript(ast.Yield()) | ast.For(iter=ast.Yield()):
                    lines.add(node.lineno)
    return sorted(lines)


def test_each_result_of_a_step_has_a_type():
    sources = {path: path.read_text() for path in SOURCE.rglob("*.py")}
    found = [f"{path}:{line}" for path, text in sources.items() if "yield" in text for line in untyped_results(text)]
    assert not found, "write `result: Type = yield step`"


@pytest.mark.parametrize("line", ["a = yield b", "[a] = yield b", "(yield b).a", "print(a := (yield b))"])
def test_a_result_without_a_type_is_found(line):
    assert untyped_results(f"def work():\n    c: int = yield b\n    c = yield b\n    {line}") == [4]
