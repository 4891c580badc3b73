"""Lists the public names and parameters of a release, for `test_public_names`. `record.py` runs it.

Each line has a module, a name in it, and the parameters if it can be called. `*` comes before those that can only be
given by keyword. Only what this file names is public, so a new module is internal. The lists of earlier releases have
more names, and stay as they are.
"""

import ast
import functools
import inspect
import textwrap
from enum import EnumType
from importlib import import_module
from typing import TypeVar

EXPORTING_MODULES = (
    "ostraka",
    "ostraka.admin",
    "ostraka.client",
    "ostraka.recipes",
    "ostraka.embed",
    "ostraka.labs.raft",
)
"""Modules whose `__all__` is public."""

WHOLE_MODULES = """
    errors client.buckets client.blocking_buckets embed.blocking
    checkers.buckets checkers.domain checkers.formats.edn checkers.formats.values checkers.history checkers.isolation
    checkers.linearizability checkers.lists checkers.models checkers.registers checkers.search.cycles checkers.sessions
    checkers.staleness checkers.watch
    consensus.multipaxos consensus.pbft consensus.pending_requests consensus.raft consensus.raft.messages
    model.effects model.engine model.events model.ids model.requests
    simulation.cluster.world simulation.faults.faults simulation.plugin simulation.tools.explore
    simulation.tools.small_world simulation.workloads.own_machine simulation.workloads.programs
    testing.cluster testing.plugin
"""
"""Modules in `ostraka` whose own names are public, unless they begin with an underscore."""

INNER_NAMES = {"MachineOperation", "Order", "Outcome", "Registers", "State", "WITNESS_STEPS"}
"""The exceptions in these modules: the working data of the searches of checkers and simulator."""

SINGLE_NAMES = {
    "ostraka.client.collections.asynchronous": ["AsyncRowWatch"],
    "ostraka.client.kv": ["AsyncScan"],
    "ostraka.client.locks": ["AsyncObservation"],
    "ostraka.client.operations": ["BoundTxn"],
    "ostraka.harness.cluster": ["MemberProcess"],
    "ostraka.model.engine": ["Rng"],
    "ostraka.testing.engine_contract": ["pytest_generate_tests"],
}
"""Further names that the manual mentions."""


def own_names(module):
    """The names that a module exports or defines, without those that it only imports."""
    names = list(getattr(module, "__all__", ()))
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            found = [each for each in ast.walk(node) if isinstance(each, ast.Name)]
            names += [each.id for each in found if isinstance(each.ctx, ast.Store) and hasattr(module, each.id)]
    return sorted({name for name in names if not name.startswith("_")} - INNER_NAMES)


def public_names():
    """Each public module, with its public names."""
    exported = {name: sorted(import_module(name).__all__) for name in EXPORTING_MODULES}
    found = exported | {
        f"ostraka.{name}": own_names(import_module(f"ostraka.{name}")) for name in WHOLE_MODULES.split()
    }
    return found | {module: [*found.get(module, ()), *names] for module, names in SINGLE_NAMES.items()}


@functools.cache
def members(kind):
    """The methods and attributes of a class, with those that its methods assign."""
    names = set()
    for base in kind.__mro__:
        if base.__module__.startswith("ostraka"):
            names |= {*vars(base), *inspect.get_annotations(base)}
            for function in filter(inspect.isfunction, vars(base).values()):
                names |= _assigned(inspect.unwrap(function))
    return {name for name in names if not name.startswith("_")}


def _assigned(function):
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    except (OSError, TypeError):  # It was generated, as for a dataclass.
        return set()
    stores = [node for node in ast.walk(tree) if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)]
    return {node.attr for node in stores if getattr(node.value, "id", "") == "self"}


def parameters(value):
    """The parameters of a function or a class, or None. Those with a default end with `=`."""
    if not (inspect.isroutine(value) or inspect.isclass(value)) or not str(value.__module__).startswith("ostraka"):
        return None
    if isinstance(value, EnumType):  # Its parameters are those of the Python version.
        return None
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return None
    named = [each for each in found if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)]
    listed = [each.name + "=" * (each.default is not each.empty) for each in named]
    positional = sum(each.kind is each.POSITIONAL_OR_KEYWORD for each in named)
    return [*listed[:positional], "*", *listed[positional:]] if positional < len(listed) else listed


def line(module, name, value):
    found = parameters(value)
    return f"{module} {name}" + ("" if found is None else f"({', '.join(found)})")


def lines():
    listed = set()  # The members of a class are listed only under its first name.
    for module, names in public_names().items():
        for name in names:
            value = getattr(import_module(module), name)
            if not isinstance(value, TypeVar):
                yield line(module, name, value)
            if inspect.isclass(value) and value not in listed:
                listed.add(value)
                for member in sorted(members(value)):
                    yield line(module, f"{name}.{member}", getattr(value, member, None))


if __name__ == "__main__":
    print(*lines(), sep="\n")
