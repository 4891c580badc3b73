"""Deliberate bugs in the product, which the simulator must find."""

from __future__ import annotations

import inspect
import textwrap
from types import ModuleType
from typing import Any

import pytest

from ostraka.consensus.raft import election, reads
from ostraka.database.sessions import Sessions
from tests.conftest import is_built_in

Patch = pytest.MonkeyPatch


def executes_a_retry_again(patch: Patch) -> None:
    patch.setattr(Sessions, "earlier_reply", lambda sessions, request, index, position: None)


def reads_without_a_quorum(patch: Patch) -> None:
    rewrite(patch, reads, "confirm", "if reached(replica.quorum, rounds) < role.round:", "if False:")
    rewrite(patch, election, "check_timeouts", "quorum_contact(replica, role) + timeout", "replica.now + timeout")


def rewrite(patch: Patch, module: ModuleType, name: str, old: str, new: str) -> None:
    """A mutant: replace a function by a copy in which one part of the source is changed."""
    owner: Any = module
    *path, last = name.split(".")
    for part in path:
        owner = getattr(owner, part)
    if is_built_in(owner, last):
        pytest.skip(f"{name} is compiled")
    text = textwrap.dedent(inspect.getsource(getattr(owner, last)))
    assert text.count(old) == 1, f"{module.__name__}.{name} has changed: it contains {old!r} {text.count(old)} times"
    found: dict[str, Any] = {}
    code = compile("from __future__ import annotations\n" + text.replace(old, new), module.__file__ or "", "exec")
    exec(code, module.__dict__, found)
    patch.setattr(owner, last, found[last])
