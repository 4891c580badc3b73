"""The compiled build behaves exactly like the source. (docs/decisions/0013)

`make test-compiled` runs these and the server's tests in the virtual environment of the compiled build.
"""

from __future__ import annotations

import ast
import subprocess
import sys
from importlib import import_module
from importlib.metadata import distribution
from pathlib import Path
from pkgutil import walk_packages

import pytest
from msgspec import Struct

import ostraka
from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import WORKLOADS, World
from tests.seeds import share
from tests.unset_pointers import faulty_functions

ROOT = Path(__file__).parent.parent
SOURCE = ROOT / ".venv" / "bin" / "python"
COMPILED = ROOT / "build" / "compiled"
GENERATED = ROOT / "build" / "mypyc" / "build"  # The C files of that build.

TRACES = """
import hashlib
import ostraka
from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import SECOND
from ostraka.simulation.trace import Digest
from ostraka.simulation.cluster.world import World

print("compiled" if ostraka.is_compiled() else "source")
for consensus in ENGINES.values():
    for seed in range({seeds}):
        trace = Digest()
        world = World(seed, consensus=consensus, sink=trace)
        world.run(SECOND)
        files = repr([sorted(member.disk.image().items()) for member in world.members.values()])
        print(consensus.name, seed, world.events, trace, hashlib.sha256(files.encode()).hexdigest())
"""

UNSET_POINTER = """
from typing import Final

class Survey:
    def __init__(self) -> None:
        self.answers: Final[dict[int, int]] = {}

def faulty(is_refused: bool) -> int:
    return 1 if is_refused or len(Survey().answers) < 3 else 0

def mended(is_refused: bool) -> int:
    answers = len(Survey().answers)
    return 1 if is_refused or answers < 3 else 0
"""


@pytest.fixture(scope="module")
def modules() -> set[str]:
    """The modules to compile, as paths within the package."""
    return {line for line in (ROOT / "tools/compiled_modules.txt").read_text().splitlines() if not line.startswith("#")}


@pytest.fixture(scope="module")
def syntax(modules: set[str]) -> dict[str, list[ast.AST]]:
    """All nodes in the syntax tree of each module to compile."""
    return {name: list(ast.walk(ast.parse((ROOT / "src" / "ostraka" / name).read_text()))) for name in modules}


def test_no_module_that_is_compiled_returns_a_lazy_expression(syntax) -> None:
    """mypyc turns a lazy expression into a list, however long. A function with `yield` stays lazy."""
    for name, nodes in syntax.items():
        lazy = [node.lineno for node in nodes if isinstance(node, ast.Return) and type(node.value) is ast.GeneratorExp]
        assert not lazy, f"{name}, line {lazy[0]}: write a function that yields"


def test_no_module_that_is_compiled_searches_a_tuple_or_list_with_unpacked_items(syntax) -> None:
    """mypyc fails for `x in (0, *others)`. With a set, it works."""
    for name, nodes in syntax.items():
        for node in nodes:
            if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn):
                for searched in node.comparators:
                    items = searched.elts if isinstance(searched, ast.Tuple | ast.List) else []
                    assert not any(isinstance(item, ast.Starred) for item in items), f"{name}, line {node.lineno}"


@pytest.mark.slow
def test_no_generator_that_is_compiled_does_anything_before_it_raises_an_error_again(syntax) -> None:
    """There, `raise` alone raises the last error that was handled anywhere since. `raise error` works."""
    for name, nodes in syntax.items():
        for function in nodes:
            if not isinstance(function, ast.FunctionDef) or not yields(function):
                continue
            for handler in [node for node in ast.walk(function) if isinstance(node, ast.ExceptHandler)]:
                late = [node for each in handler.body[1:] for node in ast.walk(each) if isinstance(node, ast.Raise)]
                assert all(node.exc for node in late), f"{name}, line {handler.lineno}"


def test_no_generator_that_is_compiled_yields_while_it_handles_an_error(syntax) -> None:
    """There, the error stays the current one for all code that runs meanwhile, and is kept as the context of others."""
    for name, nodes in syntax.items():
        for node in nodes:
            if isinstance(node, ast.Try):
                for part in (*node.handlers, *node.finalbody):
                    assert not yields(part), f"{name}, line {part.lineno}: yield after the `try` statement"


def yields(code: ast.AST) -> bool:
    return any(isinstance(node, ast.Yield | ast.YieldFrom) for node in ast.walk(code))


def test_no_module_that_is_compiled_compares_the_identity_of_a_tuple(syntax) -> None:
    """There, a constant tuple can become a new object at each use, so `refusal is TOO_LARGE` is false."""
    for name, nodes in syntax.items():
        module = import_module(f"ostraka/{name}".removesuffix(".py").replace("/", "."))
        for node in nodes:
            if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.Is | ast.IsNot):
                for side in (node.left, *node.comparators):
                    value = getattr(module, side.id, None) if isinstance(side, ast.Name) else None
                    assert not isinstance(value, tuple), f"{name}, line {node.lineno}: compare with == or !="


def test_no_class_that_is_compiled_has_a_second_name_for_a_method(syntax) -> None:
    """After `append = put` in a class, its first use in a process raises a KeyError somewhere else."""
    for name, nodes in syntax.items():
        for each in nodes:
            if isinstance(each, ast.ClassDef):
                methods = {node.name for node in each.body if isinstance(node, ast.FunctionDef)}
                values = [node.value for node in each.body if isinstance(node, ast.Assign)]
                second = [value.lineno for value in values if isinstance(value, ast.Name) and value.id in methods]
                assert not second, f"{name}, line {second[0]}: write a method that calls the other one"


def test_no_module_that_is_compiled_has_a_struct(modules: set[str]) -> None:
    """A compiled `msgspec.Struct` loses `frozen`, `tag` and `gc` without an error."""
    for name in modules:
        module = import_module(f"ostraka/{name}".removesuffix(".py").replace("/", "."))
        structs = [each for each in vars(module).values() if isinstance(each, type) and issubclass(each, Struct)]
        assert not [each for each in structs if each.__module__ == module.__name__], f"move it out of {name}"


def test_each_module_that_extends_a_compiled_class_is_compiled(modules: set[str]) -> None:
    """In the compiled build, Python refuses to create instances of an interpreted class with a compiled base."""
    compiled = {f"ostraka/{name}".removesuffix(".py").replace("/", ".") for name in modules}
    for module in walk_packages(ostraka.__path__, "ostraka."):
        if module.name in compiled or module.name.endswith(".__main__"):
            continue
        for each in vars(import_module(module.name)).values():
            if isinstance(each, type) and each.__module__ == module.name:
                bases = [base.__qualname__ for base in each.__mro__ if base.__module__ in compiled]
                assert not bases, f"{each} extends {bases[0]}: add its module to tools/compiled_modules.txt"


@pytest.mark.skipif(Path(sys.prefix) != COMPILED, reason="reads the C files that `make compiled` has left")
def test_no_compiled_function_releases_an_unset_pointer(modules: set[str]) -> None:
    files = list(GENERATED.glob("__native*.c"))
    assert len(files) >= len(modules)
    assert not faulty_functions(files), "read `Final` attributes before the conditional expression: see decision 0013"


@pytest.mark.slow
@pytest.mark.skipif(ostraka.is_compiled(), reason="does not depend on the build")
def test_the_search_for_unset_pointers_finds_the_fault_of_mypyc(tmp_path: Path) -> None:
    """If this fails with a new mypyc, then either its fault is mended, or the search can't read its code."""
    (tmp_path / "sample.py").write_text(UNSET_POINTER)
    generate = "from mypyc.build import mypycify; mypycify(['sample.py'])"  # It runs no C compiler.
    subprocess.run([sys.executable, "-c", generate], cwd=tmp_path, check=True)
    assert faulty_functions(tmp_path.glob("build/__native*.c")) == ["CPyDef_faulty"]


def test_exactly_the_listed_modules_are_compiled(modules: set[str]) -> None:
    """The source and the pure wheel have no compiled module, so no run tests the wrong build."""
    package = Path(ostraka.__file__).parent
    libraries = [path.relative_to(package) for path in package.rglob("*.so")]
    found = {str(path.with_name(path.name.partition(".")[0] + ".py")) for path in libraries}
    is_pure = "Root-Is-Purelib: true" in (distribution("ostraka").read_text("WHEEL") or "")
    assert found == (set() if is_pure else modules)
    assert ostraka.is_compiled() == (not is_pure)
    assert not is_pure or Path(sys.prefix) != COMPILED


@pytest.mark.skipif(not ostraka.is_compiled(), reason="only compiled code checks the types of its arguments")
@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_stand_ins_of_each_workload_fit_the_compiled_code(workload: str) -> None:
    consensus = ENGINES["pbft" if workload in ("verifying", "membership") else "raft"]
    nodes = 4 if workload == "membership" else 1
    World(1, consensus=consensus, workload=workload, nodes=nodes, clients=1, calls=5, faults=[]).run(SECOND // 2)


@pytest.mark.skipif(not ostraka.is_compiled(), reason="compares the compiled build with the source")
def test_a_seed_leaves_the_same_trace_and_the_same_bytes_on_disk() -> None:
    """The trace has the checksums of all messages."""
    seeds = share(4)
    program = TRACES.format(seeds=seeds)
    ours, theirs = (
        subprocess.run([python, "-c", program], capture_output=True, text=True, check=True, timeout=200).stdout.split(
            "\n"
        )
        for python in (sys.executable, SOURCE)
    )
    assert (ours[0], theirs[0]) == ("compiled", "source")
    assert ours[1:] == theirs[1:] and len(ours) > seeds * len(ENGINES)
