"""The keys of sharded keyspaces. The coordinator of a keyspace executes the requests, and proposes their commands."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

from ostraka.api.packing import Packer
from ostraka.database.commands import (
    Command,
    Compact,
    CompactDone,
    DeleteRange,
    Failure,
    Operation,
    Put,
    RangeDone,
    Response,
    Txn,
)
from ostraka.model.consistency import Consistency
from ostraka.server.kv.keyspace import KeyspaceKV, Read, ReadBatches, response_of
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused, Coordinate, ReadIndex, Result, Steps
from ostraka.sharding.commands import Snapshot
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.permissions import PermissionsChanged, permitted, permitted_before
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import Work
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

NO_LEASES: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: leases don't work with sharded keyspaces yet: put the key without one, or into the default keyspace; "
    "nothing was done",
)
NO_SESSIONS: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: sessions don't work with sharded keyspaces yet: use Transactions/Commit, which is executed at most once; "
    "nothing was done",
)

_packer: Final = lru_cache(maxsize=64)(Packer)


class ShardedKV(KeyspaceKV):
    """The sharded keyspaces of one member."""

    def __init__(self, member: Member) -> None:
        self._access: Final = member.access
        self._points: Final = ReadBatches(self._answer_points)

    def write(self, rpc: Rpc, command: Put | DeleteRange | Txn) -> Steps[Result]:
        if has_lease(command):
            raise CallRefused(NO_LEASES)
        if "ostraka-client" in rpc.call.head.metadata:
            raise CallRefused(NO_SESSIONS)
        rpc.writes = True
        return coordinate(rpc, lambda: command, partial(_execute, rpc.sharded.coordinator, command), response_of)

    def query(self, rpc: Rpc, txn: Txn, serializable: bool) -> Steps[Result]:
        rpc.check_size()
        return self.write(rpc, txn)

    def compact(self, rpc: Rpc, revision: int, physical: bool) -> Steps[Result]:
        """The history is removed gradually, also if `physical` is requested."""
        coordinator = rpc.sharded.coordinator

        def begin(version: int) -> Work[CompactDone | Failure]:
            return permitted_before(coordinator.ledger, version, coordinator.compact(revision))

        rpc.writes = True
        return coordinate(rpc, lambda: Compact(revision), begin, response_of)

    def read(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        keyspace = rpc.sharded
        if read.query is not None or rpc.level is not None or self._access.enabled or keyspace.is_deleted:
            return self._read_snapshot(rpc, read)
        if read.revision or read.serializable:
            self._answer_points([rpc], [read])
        else:
            self._points.add(rpc, read, keyspace.groups[keyspace.keyspace.ledger])
        return None

    def _answer_points(self, rpcs: list[Rpc], reads: list[Read]) -> None:
        """Answer point reads from the newest snapshot that this member knows, if possible without a coordinator."""
        keyspace, packer = rpcs[0].sharded, packer_of(rpcs[0])
        snapshot: Snapshot = keyspace.groups[keyspace.keyspace.ledger].query(READ_CLOCK)
        needs_permission = self._access.enabled or snapshot.permissions > self._access.state.version
        for place, rpc in enumerate(rpcs):
            read = reads[place]
            found = None if needs_permission else keyspace.read_now(snapshot, read.key, read.revision)
            if found is None:
                answer(rpc, self._read_snapshot(rpc, read))
            else:
                rpc.reply(packer.range_response(snapshot.timestamp, found.kvs, False, found.count))

    def _read_snapshot(self, rpc: Rpc, read: Read) -> Steps[Result]:
        """At the level eventual, read the newest snapshot that this member knows. Other levels are linearizable."""
        keyspace, query = rpc.sharded, read.as_range()
        may_be_old = read.serializable if rpc.level is None else rpc.level.consistency is Consistency.EVENTUAL
        is_local = may_be_old or (query.revision > 0 and not self._access.enabled)

        def begin(version: int) -> Work[RangeDone | Failure]:
            at = max(query.revision, 0) or (keyspace.revision if may_be_old else 0)
            return permitted(keyspace.coordinator.ledger, version, keyspace.coordinator.read(query, at), is_local)

        return coordinate(rpc, lambda: query, begin, response_of)


def _execute(coordinator: Coordinator, command: Put | DeleteRange | Txn, version: int) -> Work[Response | Failure]:
    return permitted(coordinator.ledger, version, coordinator.execute(command))


def coordinate(
    rpc: Rpc, needs: Callable[[], Command], begin: Callable[[int], Work[Any]], pack: Callable[[Packer, Any], bytes]
) -> Steps[Result]:
    """Run a work, if the caller has the permissions for the command that `needs` returns.

    `begin` creates the work for the present version of users and roles: see `sharding.permissions`. If the caller lacks
    a permission, or if users or roles change meanwhile, the permissions are checked again after a read index.
    """
    access, is_current = rpc.member.access, False
    while True:
        refusal = access.command_refusal(rpc.call, needs(), rpc.sharded.keyspace.name) if access.enabled else None
        if refusal is None:
            try:
                done = yield Coordinate(begin(access.state.version))
            except PermissionsChanged:
                pass
            else:
                return done if isinstance(done, Failure) else pack(packer_of(rpc), done)
        elif is_current:
            return refusal
        yield ReadIndex()
        is_current = True


def packer_of(rpc: Rpc) -> Packer:
    """Packs replies with the present term of the keyspace's ledger in their headers."""
    keyspace = rpc.sharded
    return _packer(rpc.member.cluster_id, rpc.member.id, keyspace.groups[keyspace.keyspace.ledger].epoch)


def has_lease(command: Operation | None) -> bool:
    """True if the command attaches a key to a lease."""
    match command:
        case Put():
            return bool(command.lease)
        case Txn():
            return any(map(has_lease, (*command.success, *command.failure)))
        case _:
            return False
