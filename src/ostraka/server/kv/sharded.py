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
    Range,
    RangeDone,
    Response,
    Txn,
)
from ostraka.errors import OstrakaError
from ostraka.model.consistency import Consistency
from ostraka.model.ids import GroupId
from ostraka.node.keyspaces.open_keyspace import OpenKeyspace
from ostraka.server.kv.keyspace import KeyspaceKV, Read, ReadBatches, response_of
from ostraka.server.kv.ranges import UNCOUNTED
from ostraka.server.rpc.calls import Rpc, abort_all
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.runner import answer, refuse_sharded
from ostraka.server.rpc.steps import CallRefused, Coordinate, ReadIndex, Result, Steps
from ostraka.sharding.commands import FoundAt, ReadKeys, Snapshot
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.permissions import PermissionsChanged, permitted, permitted_before
from ostraka.sharding.reads import fresh_snapshot, read_keys, snapshot_since
from ostraka.sharding.routing import owner_of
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

_Points = list[tuple[Rpc, Read]]

_packer: Final = lru_cache(maxsize=64)(Packer)


class ShardedKV(KeyspaceKV):
    """The sharded keyspaces of one member."""

    def __init__(self, member: Member) -> None:
        self._access: Final = member.access
        self._points: Final = ReadBatches(self._answer_points)
        self._remote_points: Final = ReadBatches(self._get_snapshots)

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
        keyspace.load.count_read(read.key)
        if read.query is not None or rpc.level is not None or self._access.enabled or keyspace.is_deleted:
            return self._read_snapshot(rpc, read)
        ledger = keyspace.ledger.local()
        if ledger is None:
            self._remote_points.add(rpc, read, None)
        elif read.revision or read.serializable:
            self._answer_points([rpc], [read])
        else:
            self._points.add(rpc, read, ledger.group)
        return None

    def _get_snapshots(self, rpcs: list[Rpc], reads: list[Read]) -> None:
        """Answer the point reads of a turn whose ledgers are on other nodes."""
        batches: dict[tuple[OpenKeyspace, bool], _Points] = {}
        for place, rpc in enumerate(rpcs):
            read = reads[place]
            batches.setdefault((rpc.sharded, bool(read.revision or read.serializable)), []).append((rpc, read))
        for (keyspace, may_be_old), points in batches.items():
            ledger = keyspace.keyspace.ledger
            _run_for(points, snapshot_since(ledger, 0) if may_be_old else fresh_snapshot(ledger), self._answer_at)

    def _answer_points(self, rpcs: list[Rpc], reads: list[Read]) -> None:
        self._answer_at(list(zip(rpcs, reads, strict=True)), rpcs[0].sharded.snapshot_now())

    def _answer_at(self, points: _Points, snapshot: Snapshot | None) -> None:
        """Answer point reads from a snapshot, if possible without a coordinator for each."""
        if snapshot is None or self._access.enabled or snapshot.permissions > self._access.state.version:
            self._reply(0, points, [None] * len(points))
            return
        keyspace, packer = points[0][0].sharded, packer_of(points[0][0])
        waiting: dict[GroupId, _Points] = {}
        for rpc, read in points:
            found = keyspace.read_now(snapshot, read.key, read.revision)
            if found is not None:
                rpc.reply(packer.range_response(snapshot.timestamp, found.kvs, False, found.count))
            elif read.revision > snapshot.timestamp:
                answer(rpc, self._read_snapshot(rpc, read))
            else:
                owner = owner_of(snapshot.ranges, read.key, read.revision or snapshot.timestamp)
                waiting.setdefault(owner, []).append((rpc, read))
        for group, of_group in waiting.items():
            query = ReadKeys([(read.key, read.revision or snapshot.timestamp) for _, read in of_group])
            work = read_keys(keyspace.keyspace.ledger, group, snapshot, query)
            _run_for(of_group, work, partial(self._reply, snapshot.timestamp))

    def _reply(self, revision: int, points: _Points, answers: list[FoundAt | None]) -> None:
        packer = packer_of(points[0][0])
        for place, (rpc, read) in enumerate(points):
            found = answers[place]
            if found is None:
                answer(rpc, self._read_snapshot(rpc, read))
            else:
                rpc.reply(packer.range_response(revision, found.kvs, False, found.count))

    def _read_snapshot(self, rpc: Rpc, read: Read) -> Steps[Result]:
        """At the level eventual, read the newest snapshot that this member knows. Other levels are linearizable."""
        keyspace, query = rpc.sharded, read.as_range()
        may_be_old = read.serializable if rpc.level is None else rpc.level.consistency is Consistency.EVENTUAL
        counts = UNCOUNTED not in rpc.call.head.metadata
        is_local = may_be_old or (query.revision > 0 and not self._access.enabled)

        def begin(version: int) -> Work[RangeDone | Failure]:
            coordinator = keyspace.coordinator
            if may_be_old and query.revision <= 0:
                return permitted(coordinator.ledger, version, _read_known(coordinator, query, counts), is_local)
            work = coordinator.read(query, max(query.revision, 0), counts)
            return permitted(coordinator.ledger, version, work, is_local)

        return coordinate(rpc, lambda: query, begin, response_of)


def _run_for(points: _Points, work: Work[Any], proceed: Callable[[_Points, Any], None]) -> None:
    """Run one work for several reads. Its failure is theirs."""

    def abort(error: Exception) -> None:
        abort_all([rpc.call for rpc, _ in points if not rpc.call.over], error)

    def done(result: Any, error: OstrakaError | None) -> None:
        if error is None:
            proceed(points, result)
        else:
            for rpc, _ in points:
                refuse_sharded(rpc, error)

    points[0][0].sharded.run(work, done, abort)


def _read_known(coordinator: Coordinator, query: Range, counts: bool) -> Work[RangeDone | Failure]:
    snapshot = yield from snapshot_since(coordinator.ledger, 0)
    return (yield from coordinator.read(query, snapshot.timestamp, counts))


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
    return _packer(rpc.member.cluster_id, rpc.member.id, keyspace.ledger.epoch)


def has_lease(command: Operation | None) -> bool:
    """True if the command attaches a key to a lease."""
    match command:
        case Put():
            return bool(command.lease)
        case Txn():
            return any(map(has_lease, (*command.success, *command.failure)))
        case _:
            return False
