"""The command that calls replicated objects, and its reply."""

from __future__ import annotations

from ostraka.database.commands.base import Command, Reply


class Calls(Command, frozen=True, tag=60):
    """Call methods of replicated objects: see `model.machine.Application`. Only members propose this command."""

    payload: bytes


class CallsDone(Reply, frozen=True, tag=60):
    """The result of `Calls`."""

    payload: bytes
