"""Lists the public names and parameters of a release, for `test_public_names`.

    PYTHONPATH=CHECKOUT/src python tests/releases/public_names.py > tests/releases/COMMIT.txt

Each line has a module, a name in it, and the parameters if it can be called. `*` comes before those that can only be
given by keyword. docs/use/api.md says which modules are public.
"""

import ast
import functools
import importlib
import inspect
import pkgutil
import re
import textwrap
from enum import EnumType
from typing import TypeVar

import ostraka

PUBLIC_MODULES = re.compile(
    r"""ostraka( | \.errors | \.(checkers|client|embed|model|recipes|testing)(\..+)?
    | \.consensus\.(callers|pending_requests|raft|raft\.messages|multipaxos|pbft)
    | \.simulation\.(plugin|misfortunes|own|small_world|explore|world)
    | \.simulation\.(faults\.faults|workloads\.own_machine|workloads\.programs|tools\.small_world|tools\.explore)
    | \.simulation\.cluster\.world )""",
    re.VERBOSE,
)
INNER_MODULES = re.compile(
    r"""ostraka\.(
      checkers\.(documents|general_search|html_report|linearization|model_search|orders|picture|witness|written_once)
    | client\.(backup|bft.*|calls|channel|credentials|diagnosis|endpoints|login|outcomes|threads|tls)
    | client\.(gateway|hearing|recipes|witnesses) | embed\.(calls|definition|objects) | model\.machine
    | checkers\.(formats\.documents|search\.(?!cycles).*) | embed\.(order|signals|state)
    | client\.(collections\.(indexes|keys|row_types)|connections.*|environment|topology|typed_json)
    | model\.(decimal_text|placement|renamed_fields|shapes|tagged) | recipes\.(clients|queue_.*|saga_.*)
    | testing\.(program|server) )""",
    re.VERBOSE,
)
"""Parts of the public packages that no example uses, and whose objects no public function returns."""

INNER_NAMES = {"MachineOperation", "Order", "Outcome", "Registers", "State", "WITNESS_STEPS"}
"""The same for single names in the checkers and the simulator: the working data of their searches."""

INNER_CLIENT_NAMES = {
    *("CommitSessions", "MAX_HOT_KEYS", "MAX_RESERVING", "Ownership", "ReservationSlots", "SLOT_TIMEOUT"),
    *("FAILED_PAGE", "FAILURE_ROOM", "MAX_FAILURE_BYTES", "READ_ROWS", "RESTART_PAUSE"),
    *("await_user", "backoff", "error_text", "seconds_until", "through_outages", "time_after"),
}
"""The same for the client and the recipes."""


def defined_names(module):
    """The names that a module exports or defines, without those that it only imports."""
    names = list(getattr(module, "__all__", ()))
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(node.name)
        elif isinstance(node, ast.Assign):
            names += [target.id for target in node.targets if isinstance(target, ast.Name)]
        elif isinstance(node, ast.AnnAssign):
            names.append(node.target.id)
    is_tool = module.__name__.startswith(("ostraka.checkers.", "ostraka.simulation."))
    inner = INNER_NAMES if is_tool else INNER_CLIENT_NAMES
    return sorted({name for name in names if not name.startswith("_")} - inner)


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
    every = ["ostraka", *[each.name for each in pkgutil.walk_packages(ostraka.__path__, "ostraka.")]]
    public = [name for name in every if PUBLIC_MODULES.fullmatch(name) and not INNER_MODULES.fullmatch(name)]
    for module in map(importlib.import_module, public):
        if hasattr(module, "FORMER_MEMBERS"):  # It has only aliases, which the list of an earlier release covers.
            continue
        for name in defined_names(module):
            value = getattr(module, name)
            if not isinstance(value, TypeVar):
                yield line(module.__name__, name, value)
            # The members of an exported class are listed only once.
            if inspect.isclass(value) and value.__module__ not in set(public) - {module.__name__}:
                for member in sorted(members(value)):
                    yield line(module.__name__, f"{name}.{member}", getattr(value, member, None))


if __name__ == "__main__":
    print(*lines(), sep="\n")
