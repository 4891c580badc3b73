"""Handlers for the methods of leases, locks and elections that are one command, in either kind of keyspace."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ostraka.api.packing import Packer
from ostraka.database.commands import Command, Failure, LeaseGrant, RegisterSession, Txn
from ostraka.database.mirror.steps import is_write
from ostraka.database.txn import has_puts
from ostraka.server.kv.sharded import packer_of, reply_of
from ostraka.server.kv.sharded_commands import caller_of, work_of
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import checked, execute
from ostraka.server.rpc.router import Handler
from ostraka.server.rpc.steps import Result, Steps
from ostraka.translation.refusals import NO_SPACE, Refusal
from ostraka.transport.http2.errors import Status


def command_handler(
    command_of: Callable[[Any], Command | Refusal],
    pack: Callable[[Packer, Any, Any], bytes | Refusal],
    refused_as: Status | None = None,
) -> Handler:
    """A handler for a method that is one command. `pack` gets the command's reply, and the command.

    `refused_as`: the status for all errors of the database, in place of their own status.
    """

    def handle(rpc: Rpc, ask: Any) -> Steps[Result]:
        command = command_of(ask)
        if rpc.keyspace is None:
            done = yield from execute(rpc, command, refused_as)
        else:
            rpc.writes = True
            done = yield from execute_sharded(rpc, checked(rpc, command))
        if isinstance(done, Failure):
            return refused_as or done.code, done.message
        return pack(packer_of(rpc), done, command)

    return handle


def execute_sharded(rpc: Rpc, command: Command) -> Steps[Any]:
    """Execute a command for the caller in its sharded keyspace. Returns its reply, which may be a `Failure`."""
    if is_write(command) and not isinstance(command, RegisterSession):
        rpc.begin_write()
    needs_space = isinstance(command, LeaseGrant) or (isinstance(command, Txn) and has_puts(command))
    if needs_space and rpc.member.lacks_space(rpc.call, rpc.size, rpc.keyspace):
        return Failure(*NO_SPACE)
    return (yield from reply_of(rpc, command, lambda version: work_of(rpc, caller_of(rpc), command, version)))
