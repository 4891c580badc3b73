"""Parts of the handlers whose calls become commands."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.api.packing import Packer
from ostraka.database.commands import Command, Failure, ReadStatus
from ostraka.database.features import Feature
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused, Pause, Propose, ReadIndex, Result, Steps
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

VERSION_CHECK_INTERVAL: Final[Duration] = 50 * MILLISECOND
VERSION_WAIT_MARGIN: Final[Duration] = 2 * SECOND
"""A call waits for the command version for one election timeout and this time."""

SESSIONS_NOT_SUPPORTED: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: only the methods of the KV service are executed within sessions; nothing was done",
)


def command_handler(
    command_of: Callable[[Any], Command | Refusal],
    pack: Callable[[Packer, Any, Any], bytes | Refusal],
    refused_as: Status | None = None,
) -> Callable[[Rpc, Any], Steps[Result]]:
    """A handler for a method that is one command in any keyspace. `pack` gets the command's reply, and the command.

    `refused_as`: the status for all errors of the database, in place of their own status.
    """

    def handle(rpc: Rpc, request: Any) -> Steps[Result]:
        command = checked(rpc, command_of(request))
        done = yield from rpc.keyspace.execute(rpc, command)
        if isinstance(done, Failure):
            return refused_as or done.code, done.message
        rpc.note_result(done)
        return pack(rpc.keyspace.packer, done, command)

    return handle


def execute(rpc: Rpc, command: Command | Refusal) -> Steps[Any]:
    """Execute a command for the caller in the default group. Returns its reply, which may be a `Failure`."""
    permitted = rpc.member.access.for_caller(rpc.call, checked(rpc, command))
    if not isinstance(permitted, Command):
        return Failure(*permitted)
    return (yield Propose(permitted, for_caller=True))


def checked(rpc: Rpc, command: Command | Refusal) -> Command:
    """The command of a call. Raises CallRefused if it has none, is too large, or names a session."""
    rpc.check_size()
    if not isinstance(command, Command):
        raise CallRefused(command)
    if "ostraka-client" in rpc.call.head.metadata:
        raise CallRefused(SESSIONS_NOT_SUPPORTED)
    return command


def read_index_for_root(rpc: Rpc) -> Steps[None]:
    """Wait for a read index, and require the role root: this member may learn only now that there are users."""
    yield ReadIndex()
    access = rpc.member.access
    if access.enabled and (refusal := access.root_refusal(rpc.call)) is not None:
        raise CallRefused(refusal)


def wait_for_version(rpc: Rpc, is_too_early: Callable[[], bool]) -> Steps[None]:
    """Give the members time to agree on a sufficient command version, but refuse before the call's deadline.

    A member may take half an election timeout to announce its version, and the leader as long to see that.
    """
    clock = rpc.member.host.clock
    deadline = clock.now() + rpc.member.group.engine.settings.election_timeout + VERSION_WAIT_MARGIN
    while clock.now() + VERSION_CHECK_INTERVAL <= min(deadline, rpc.send_before()) and is_too_early():
        yield Pause(VERSION_CHECK_INTERVAL)


def feature_refusal(member: Member, feature: Feature) -> Failure | None:
    """The refusal if this cluster lacks a feature now."""
    return feature.refusal(member.read(ReadStatus()).cluster_version, member.group.byzantine)


def wait_for_feature(rpc: Rpc, feature: Feature) -> Steps[Failure | None]:
    """The refusal if this cluster lacks a feature, after a new cluster has had time to raise its command version."""
    yield from wait_for_version(rpc, lambda: feature_refusal(rpc.member, feature) == feature.too_early())
    return feature_refusal(rpc.member, feature)
