"""Finds the gates of the state machines in the source, and forces one of them open. `features.py` explains gates."""

import ast
import re
import sys
from functools import cache
from pathlib import Path
from typing import NamedTuple

import ostraka
from ostraka.database.features import Feature

SOURCE = Path(ostraka.__file__).parent
FOLDERS = ("database", "embed/replica", "sharding/groups", "buckets", "consensus")

SHORTHANDS = {"needs_consent": Feature.CONSENT, "lists_consents": Feature.LOGGED_CONSENT}
"""Methods of `Context` that ask for one feature. Each of their callers is a gate."""
_FORWARDERS = {"is_on", "knows", "supports", "__le__", *SHORTHANDS}
_WITHOUT_VERSION = {"works_with", "too_early"}
_READERS = {"declarations": "handlers._is_known", "settings": "settings.configure", "context": "context.may_hide_keys"}
"""For each module that names features outside of functions, the function that asks for them."""
_MENTION = re.compile("|".join(["Feature", *SHORTHANDS]))


class Gate(NamedTuple):
    function: str  # With the last name of its module.
    feature: Feature

    def __str__(self):
        return f"{self.function}:{self.feature.name}"


def _gates_in(node, module, function=""):
    match node:
        case ast.FunctionDef(name=name) if not function:
            function = f"{module}.{name}"
        case ast.Compare(ops=[ast.Is()], comparators=[ast.Attribute(value=ast.Name(id="Feature"))]):
            return
        case ast.Attribute(attr=name) if name in _WITHOUT_VERSION:
            return
        case ast.Attribute(value=ast.Name(id="Feature"), attr=name) if function.partition(".")[2] not in SHORTHANDS:
            yield Gate(function or _READERS.get(module, module), Feature[name])
        case ast.Attribute(attr=name) if name in SHORTHANDS:
            yield Gate(function, SHORTHANDS[name])
    for child in ast.iter_child_nodes(node):
        yield from _gates_in(child, module, function)


@cache
def all_gates():
    texts = {path: path.read_text("utf-8") for folder in FOLDERS for path in (SOURCE / folder).rglob("*.py")}
    trees = {path: ast.parse(text) for path, text in texts.items() if _MENTION.search(text)}
    return sorted({gate for path, tree in trees.items() for gate in _gates_in(tree, path.stem)}, key=str)


def _asking_function(frame):
    while frame.f_code.co_name in _FORWARDERS:
        frame = frame.f_back
    name = frame.f_code.co_qualname.partition(".<locals>")[0].rpartition(".")[2]
    return f"{Path(frame.f_code.co_filename).stem}.{name}"


class _StepsVersion:
    """Leads the comparison in `may_hide_keys` to `Feature.is_in`, which that method avoids for speed."""

    def __le__(self, version):
        return Feature.DELETION_IN_STEPS.is_in(version)


def on_closed_gates(monkeypatch, opens):
    """Call `opens` with each gate that is asked before its version. If it returns True, the gate is open anyway."""
    is_in = Feature.is_in

    def is_in_or_opened(feature, version):
        return is_in(feature, version) or opens(Gate(_asking_function(sys._getframe(1)), feature))

    monkeypatch.setattr(Feature, "is_in", is_in_or_opened)
    monkeypatch.setattr("ostraka.database.execution.context._STEPS_VERSION", _StepsVersion())
