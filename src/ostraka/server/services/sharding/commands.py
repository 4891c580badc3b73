"""The database's commands as works of a sharded keyspace. They have the same replies as in the default keyspace."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.database.access.users import Caller
from ostraka.database.commands import (
    ClientCommand,
    Code,
    Command,
    DeleteDone,
    DeleteRange,
    Failure,
    LeaseGrant,
    LeaseId,
    LeaseRevoke,
    LeaseTimeToLive,
    Put,
    Range,
    RegisterSession,
    Txn,
    TxnDone,
)
from ostraka.database.deletions.events import MIN_KEYS_FOR_EVENT, event_text
from ostraka.database.error_messages import PERMISSION_DENIED
from ostraka.database.etcd_enums import PermissionKind
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model import refusal_texts
from ostraka.model.requesters import Committer
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.server.rpc.calls import Rpc
from ostraka.sharding.commands import BeginSession, BeginTimedSession, KeyRange, SessionRequest
from ostraka.sharding.leases import leases_of
from ostraka.sharding.permissions import PermissionsChanged, check, permitted, permitted_before
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import Work
from ostraka.sharding.tickets import Ticket
from ostraka.sharding.writes.interactive import Committed

NOT_UPGRADED: Final = Failure(Code.UNIMPLEMENTED, f"ostraka: {refusal_texts.NO_SESSIONS_YET}; nothing was done")


def caller_of(rpc: Rpc) -> Caller | None:
    """The user of a call that has passed the check of its permissions. None: authentication is disabled."""
    caller = rpc.member.access.identify(rpc.call) if rpc.member.access.enabled else None
    assert caller is None or isinstance(caller, Caller), "the call was permitted in this turn"
    return caller


def work_of(
    rpc: Rpc,
    caller: Caller | None,
    command: Command,
    version: int,
    session: SessionRequest | None = None,
    ticket: Ticket | None = None,
) -> Work[Any]:
    """The work of a command whose own keys are permitted at this version of users and roles."""
    work = _work_of(rpc.sharded, command, version, session, ticket)
    if isinstance(command, DeleteRange | Txn):
        work = recording_deletions(rpc, caller, work)
    if caller is None and rpc.sharded.coordinator.knows(Feature.SHARDED_SESSIONS):
        return work
    if isinstance(command, LeaseTimeToLive):
        return using_leases(rpc, caller, (command.id,) if command.keys else (), work, PermissionKind.READ)
    if not isinstance(command, Put | DeleteRange | Txn | Range):
        return using_leases(rpc, caller, (command.id,) if isinstance(command, LeaseRevoke) else (), work)
    leases = leases_of(command)
    return using_leases(rpc, caller, leases, work) if leases or session else work


def _work_of(
    keyspace: OpenKeyspace, command: Command, version: int, session: SessionRequest | None, ticket: Ticket | None
) -> Work[Any]:
    coordinator, ledger = keyspace.coordinator, keyspace.coordinator.ledger
    match command:
        case Put() | Txn() | DeleteRange():
            return permitted(ledger, version, coordinator.execute(command, session, ticket))
        case Range():
            return permitted(ledger, version, coordinator.read(command))
        case LeaseGrant():
            return coordinator.leases.grant(command, version)
        case LeaseRevoke():
            return coordinator.leases.revoke(command.id, version)
        case LeaseTimeToLive():
            return permitted(ledger, version, coordinator.leases.time_to_live(command))
        case RegisterSession():
            begin = BeginTimedSession if coordinator.knows(Feature.REPLY_EXPIRY) else BeginSession
            return permitted_before(ledger, version, propose(ledger, begin(command.nonce)))
        case _:
            raise AssertionError(f"not a command for a sharded keyspace: {command}")


def recording_deletions(rpc: Rpc, caller: Caller | None, work: Work[Any]) -> Work[Any]:
    """Run a command or a commit, and record an event if it has deleted many keys."""
    done = yield from work
    count = _deleted_keys(done)
    if count >= MIN_KEYS_FOR_EVENT:
        revision = done.timestamp if isinstance(done, Committed) else done.revision
        text = event_text(rpc.sharded.keyspace.name, count, caller.user if caller else "", revision)
        rpc.member.host.timeline.record("deletion", text)
    return done


def _deleted_keys(done: object) -> int:
    if isinstance(done, TxnDone):
        return sum([_deleted_keys(response) for response in done.responses])
    return done.deleted if isinstance(done, (DeleteDone, Committed)) else 0


def using_leases(
    rpc: Rpc,
    caller: Caller | None,
    leases: tuple[LeaseId, ...],
    work: Work[Any] | None,
    kind: PermissionKind = PermissionKind.WRITE,
) -> Work[Any]:
    """Run a work, if any, that needs command version 12. As in etcd, all keys of its leases must be permitted."""
    coordinator, users = rpc.sharded.coordinator, rpc.member.access.state
    if not coordinator.knows(Feature.SHARDED_SESSIONS):
        return NOT_UPGRADED
    version = users.version
    forbidden = users.forbidden_ranges(caller, kind, rpc.sharded.keyspace.name) if caller and leases else []
    if forbidden and (yield from coordinator.leases.keys(leases, [KeyRange(*bounds) for bounds in forbidden], 0)):
        yield from check(coordinator.ledger, version)
        return PERMISSION_DENIED
    return None if work is None else (yield from work)


def execute_for(
    rpc: Rpc,
    user: Caller | None,
    command: ClientCommand,
    then: Callable[[Any], None],
    committer: Committer | None = None,
) -> None:
    """Execute a command during a long call. `then` gets its reply or error. `user` None: it needs no permission."""
    access, keyspace = rpc.member.access, rpc.sharded
    caller = access.current(user) if user is not None and access.enabled else None

    def again(error: OstrakaError | None) -> None:
        if error is None:
            execute_for(rpc, user, command, then, committer)
        else:
            then(error)

    def done(reply: Any, error: OstrakaError | None) -> None:
        if isinstance(error, PermissionsChanged):
            rpc.member.group.read_index(rpc.call.guarded(again))
        else:
            then(error or reply)

    if caller is not None and (refused := access.state.command_error(caller, command, keyspace.keyspace.name)):
        then(refused)
    else:
        work = work_of(rpc, caller, command, access.state.version)
        keyspace.run(work, rpc.call.guarded(done), rpc.call.abort, committer=committer)
