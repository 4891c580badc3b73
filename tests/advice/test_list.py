"""`messages.toml` lists each message of the source that advises deleting, emptying or restoring something."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "ostraka"
LISTED = tomllib.loads(Path(__file__).with_name("messages.toml").read_text())["advice"]

WITHOUT_USERS_DATA = ("checkers", "labs", "simulation", "harness", "cli/demo", "cli/command_table.py")
HELP_TEXTS = re.compile(r"add_argument|[pP]arser|Flag$")
ADVICE = re.compile(
    r"(?:[:;,] |\. |\b(?:or|and|first|then) )(?:delete|remove|restore|wipe|empty|erase|discard) "
    r"|`ostraka (?:\S+ )?(?:delete|remove|restore|recover)|--drop|can be deleted|\bempty (?:data )?(?:director|--data)"
    r"|\b(?:rm|mv) |\bmove .*(?: away|directory)|\{(?:(?-i:[\w.]+_ADVICE)|[\w.]*deletion_advice)",
    re.IGNORECASE,
)


def texts(node):
    """All strings below this node, except docstrings and help texts."""
    match node:
        case ast.Expr(ast.Constant()):
            pass
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name)) if HELP_TEXTS.search(name):
            pass
        case ast.Constant(str(text)):
            yield text
        case ast.JoinedStr(parts):
            yield "".join(each.value if isinstance(each, ast.Constant) else ast.unparse(each) for each in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts(child)


def messages():
    for path in sorted(SOURCE.rglob("*.py")):
        name, source = path.relative_to(SOURCE).as_posix(), path.read_text()
        if not name.startswith(WITHOUT_USERS_DATA):
            yield from [(name, text) for text in texts(ast.parse(source)) if ADVICE.search(text)]


def test_the_list_has_exactly_the_advice_of_the_source():
    found = list(messages())
    listed = [line.split(": ", 1) for each in LISTED for line in each["messages"]]
    unlisted = [each for each in found if not any(each[0] == name and part in each[1] for name, part in listed)]
    assert not unlisted, "write a test that follows this advice literally, and add both to messages.toml"
    assert not [(name, part) for name, part in listed if not any(name == at and part in text for at, text in found)]


def test_each_advice_has_a_test_or_a_reason_to_need_none():
    for each in LISTED:
        assert each.get("tests") or each.get("harmless"), each
        for test in each.get("tests", ()):
            file, name = test.split("::")
            assert f"def {name}(" in (ROOT / "tests" / file).read_text(), test
