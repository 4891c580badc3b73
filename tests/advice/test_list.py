"""`messages.toml` lists each message of the source that advises deleting, emptying or restoring something.

`procedures.toml` lists the sections of the main guides, and the commands of findings.
"""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "ostraka"
LISTED = tomllib.loads(Path(__file__).with_name("messages.toml").read_text())["advice"]
PROCEDURES = tomllib.loads(Path(__file__).with_name("procedures.toml").read_text())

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


@pytest.mark.slow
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
            assert exists(test), test


def exists(test):
    file, _, name = test.partition("::")
    source = (ROOT / "tests" / file).read_text()
    return not name or f"def {name}(" in source


def test_each_section_with_steps_has_a_test():
    for page, listed in PROCEDURES["pages"].items():
        text = re.sub(r"(?s)```.*?```", "    code", (ROOT / page).read_text())
        sections = dict(each.split("\n", 1) for each in re.split(r"(?m)^#+ ", text)[1:])
        assert sections.keys() == listed.keys(), f"update {page} in procedures.toml"
        for title, tests in listed.items():
            assert tests or not re.search(r"(?m)^(    |1\. )", sections[title]), f"{title} needs a test"
            assert all(map(exists, tests)), title


@pytest.mark.medium
def test_each_command_of_a_finding_has_a_test():
    sources = [path.read_text() for path in SOURCE.rglob("*.py")]
    trees = [ast.parse(each) for each in sources if re.search(r"\b(Problem|Finding|waits_for)\(", each)]
    command = re.compile(r"(?:`|^)ostraka (init --[a-z-]+|[a-z]+(?: [a-z][a-z-]*)?)(?=[ `{]|$)")
    found = {name for tree in trees for text in texts(tree) for name in command.findall(text)}
    assert found == PROCEDURES["commands"].keys(), "write a test that runs the command, and add it to procedures.toml"
    assert all(tests and all(map(exists, tests)) for tests in PROCEDURES["commands"].values())
