"""Checks of style: sizes, names and leftovers."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
FILES = sorted(path for folder in ("src", "tests", "benchmarks", "examples") for path in (ROOT / folder).rglob("*.py"))
LONG_FILE_LINES = 500
LINES_OF_A_FUNCTION = 60
BANNED_NAMES = re.compile(r"(^|_)(utils?|helpers?|managers?|common|misc)($|_)", re.IGNORECASE)
BANNED_CLASSES = re.compile(r"(Utils?|Helpers?|Manager|Common|Misc)$")
UNEXPLAINED = re.compile(r"#\s*(TODO|FIXME|XXX|HACK)\b(?!\((?:#\d+|[^)]{10,})\):)")
LONG_TIMEOUT = re.compile(r"Client\([^#]*\btimeout=[1-9]\d+[^#]*$")  # Without a comment.
IMPORTS_TESTS = re.compile(r"^\s*(from|import) [\w. ,]*\btest_\w+")
TESTS_PLATFORM = re.compile(
    r"\bsys\.platform\b|\bos\.name\b|^\s*(import platform\b|from platform |from sys .*platform)"
)
BYPASSES_SYSTEM = {  # Calls that work on Linux, and what to use for them outside of `ostraka.system`.
    re.compile(r"\bos\.f(data)?sync\b|import .*\bf(data)?sync\b"): "sync_file or sync_data, for macOS",
    re.compile(r"\bos\.(rename|replace)\b|\bshutil\.move\b"): "system.files.replace, for Windows",
    re.compile(r"\bNamedTemporaryFile\b"): "scratch_directory, since Windows can't open that file again",
    re.compile(r"\b(Threading)?HTTPServer\b|\bwsgiref\b"): "LoopbackHttpServer, which looks up no name",
    re.compile(r"\b(getfqdn|gethostbyaddr|getnameinfo)\b"): "the address, since a reverse lookup can take 35 s",
}
HANGING_COMMENT = re.compile(r"^\s*[])}][^#]*  # (?!type:|noqa|pragma|fmt:)")
ONLY_POSIX = 'assert sys.platform != "win32"'  # It hides the rest of a module from mypy, which Windows never imports.


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


def names_defined_by(statement: ast.stmt) -> set[str]:
    match statement:
        case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
            return {alias.asname or alias.name for alias in aliases}
        case ast.FunctionDef(name=name) | ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(ast.Name(id=name)):
            return {name}
    return set()


def statements_in(node: ast.AST) -> Iterator[ast.AST]:
    """The statements and their clauses, at any depth. `ast.walk` would also visit the far more numerous expressions."""
    for field in ("body", "handlers", "orelse", "finalbody", "cases"):
        for statement in getattr(node, field, ()):
            yield statement
            yield from statements_in(statement)


def hiding_variables(module: ast.Module) -> Iterator[ast.Name]:
    """The variables of comprehensions that have the name of a parameter, or a name of their module."""
    outer = set().union(*map(names_defined_by, module.body))
    functions = [node for node in statements_in(module) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    for target in [node.target for node in ast.walk(module) if isinstance(node, ast.comprehension)]:
        around = [function.args for function in functions if function.lineno <= target.lineno <= function.end_lineno]
        parameters = {node.arg for arguments in around for node in ast.walk(arguments) if isinstance(node, ast.arg)}
        taken = (outer | parameters) - {"_"}
        yield from (node for node in ast.walk(target) if isinstance(node, ast.Name) and node.id in taken)


def flaws_of(path: Path) -> list[str]:
    text = path.read_text()
    tree = ast.parse(text)
    wrong = []
    if "src" in path.parts and not ast.get_docstring(tree):
        wrong.append("the module has no docstring")
    for part in (*path.relative_to(ROOT).parts[:-1], path.stem):
        if BANNED_NAMES.search(part):
            wrong.append(f"the name {part!r} says nothing about what is in it")
    for node in statements_in(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            lines = (node.end_lineno or node.lineno) - node.lineno + 1
            if lines > LINES_OF_A_FUNCTION:
                wrong.append(f"line {node.lineno}: {node.name} has {lines} lines; at most {LINES_OF_A_FUNCTION}")
        if isinstance(node, ast.ClassDef) and BANNED_CLASSES.search(node.name):
            wrong.append(f"line {node.lineno}: the name {node.name} says nothing about what it does")
        if isinstance(node, ast.ExceptHandler) and node.type is None:
            wrong.append(f"line {node.lineno}: a bare except hides what nobody thought of")
    for variable in hiding_variables(tree) if path.is_relative_to(ROOT / "src") else ():
        wrong.append(f"line {variable.lineno}: the variable {variable.id} hides another name: rename it")
    is_portable = path.is_relative_to(ROOT / "src") and not path.is_relative_to(ROOT / "src/ostraka/system")
    for number, line in enumerate(text.splitlines(), 1):
        if UNEXPLAINED.search(line):
            wrong.append(f"line {number}: {line.strip()}: write the reason in brackets, or do it")
        if path.name.startswith("test_") and LONG_TIMEOUT.search(line):
            wrong.append(f"line {number}: use the default timeout, or give a reason: see tests/timeouts.py")
        if is_portable and TESTS_PLATFORM.search(line) and not line.startswith(ONLY_POSIX):
            wrong.append(f"line {number}: only ostraka.system tests the platform")
        for call, replacement in BYPASSES_SYSTEM.items() if is_portable else ():
            if found := call.search(line):
                wrong.append(f"line {number}: in place of {found[0]}, use {replacement}")
        if HANGING_COMMENT.search(line):
            wrong.append(f"line {number}: the comment stands behind a closing bracket: put it above its statement")
        if IMPORTS_TESTS.search(line):
            wrong.append(f"line {number}: move what is imported from a file of tests into a module named for its job")
    return wrong


def test_each_file_is_tidy() -> None:
    wrong = [f"{named(path)}: {defect}" for path in FILES for defect in flaws_of(path)]
    assert not wrong, "\n".join(wrong)


def test_only_the_member_assigns_its_attributes() -> None:
    """All services share it. An attribute that any of them may assign has no owner."""
    sources = [path for folder in ("server", "embed") for path in (ROOT / "src/ostraka" / folder).rglob("*.py")]
    assigned = {
        node.attr
        for path in sources
        if "member." in (text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value).endswith("member")
    }
    assert assigned == {"served"}


def test_long_files_are_listed(record_property) -> None:
    """`--tables` shows them. They cause no failure: a long file about one subject may stay whole."""
    lengths = {named(path): path.read_text().count("\n") for path in FILES}
    assert lengths, "no file was found"
    long = [f"{lines:6} {name}" for name, lines in lengths.items() if lines > LONG_FILE_LINES]
    record_property("table", "\n".join(["Split these files if they have two subjects:", *long]))


def test_violations_are_found() -> None:
    assert BANNED_NAMES.search("string_utils") and BANNED_CLASSES.search("ConnectionManager")
    assert LONG_TIMEOUT.search("Client(url, time" + "out=30)") and not LONG_TIMEOUT.search("Client(url, timeout=0.5)")
    assert UNEXPLAINED.search("# TO" + "DO: later") and not UNEXPLAINED.search("# TO" + "DO(needs wire version 2): x")
    assert IMPORTS_TESTS.search("from .test_log import entry") and IMPORTS_TESTS.search("from . import test_log")
    assert TESTS_PLATFORM.search('if os.name == "nt":') and not TESTS_PLATFORM.search("from .platform import Platform")
    bypasses = "os.fsync(1)", "os.replace(a, b)", "NamedTemporaryFile()", "class A(HTTPServer):", "socket.getfqdn()"
    assert all(call.search(line) for call, line in zip(BYPASSES_SYSTEM, bypasses, strict=True))
    assert HANGING_COMMENT.search("    ):  # A reason.") and not HANGING_COMMENT.search("    f(x)  # A reason.")
    tree = ast.parse("import a\ndef f(b): return [c for a, b, c in b]\ndef g(): return [b for b in a]")
    assert [variable.id for variable in hiding_variables(tree)] == ["a", "b"]
    tree = ast.parse("try: a\nexcept: b\nelse: c\nfinally: d\nmatch e:\n case f: g")
    assert [ast.unparse(node) for node in statements_in(tree) if isinstance(node, ast.Expr)] == list("abcdg")
