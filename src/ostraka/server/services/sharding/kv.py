"""The keys of sharded keyspaces. The coordinator of a keyspace executes the requests, and proposes their commands."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import Packer, as_stream_message
from ostraka.database.commands import (
    Command,
    Compact,
    CompactDone,
    DeleteDone,
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    RangeDone,
    Reply,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import PERMISSION_DENIED, SESSION_UNKNOWN
from ostraka.database.features import Feature
from ostraka.database.mirror.steps import SWITCHED
from ostraka.database.mvcc import is_point_read
from ostraka.database.ranges.listing import Counting
from ostraka.database.txn import wants_previous_ranges
from ostraka.errors import OstrakaError
from ostraka.model.consistency import Consistency
from ostraka.model.ids import GroupId
from ostraka.model.refusal_texts import RESULT_LOST
from ostraka.node.sharding.read_rounds import ReadRounds, Round
from ostraka.node.sharding.routes import MUST_WAIT, Done
from ostraka.server.rpc.admission.payer import CallPayer, NoSlot
from ostraka.server.rpc.calls import Rpc, abort_all
from ostraka.server.rpc.finished_sources import reads_current
from ostraka.server.rpc.keyspaces.kv import KeyspaceKV, Read, ReadBatches, response_of
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.runner import answer, refuse_sharded
from ostraka.server.rpc.steps import CallRefused, Coordinate, ReadIndex, Result, Steps
from ostraka.server.services.kv import deletions
from ostraka.server.services.kv.default import NUMBER_USED, session_named_by
from ostraka.server.services.kv.ranges import counting_of
from ostraka.server.services.sharding.commands import caller_of, work_of
from ostraka.server.services.sharding.pages import stream_pages
from ostraka.server.services.sharding.writes import SmallWrites
from ostraka.sharding.commands import ExecutedBefore, FoundKeys, ReadKeys, SessionRequest, Snapshot, Timestamp
from ostraka.sharding.permissions import PermissionsChanged, permitted, permitted_before, refuse_request
from ostraka.sharding.read_memory import ReadMemoryFull
from ostraka.sharding.reads import KNOWN, fresh_snapshot, read_keys, snapshot_since
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import Work
from ostraka.sharding.tickets import Ticket
from ostraka.sharding.writes.executor import missing_reads
from ostraka.translation.operations import txn_of
from ostraka.translation.refusals import TIMED_OUT

T = TypeVar("T")
_Points = list[tuple[Rpc, Read]]

_NO_GROUP: Final[GroupId] = 0
_RESULTS: Final[dict[type, type]] = {Put: PutDone, DeleteRange: DeleteDone, Txn: TxnDone}


class ShardedKV(KeyspaceKV):
    """The keys of one sharded keyspace."""

    def __init__(self, member: Member) -> None:
        self._access: Final = member.access
        self._points: Final = ReadBatches(self._answer_points)
        self._writes: Final = SmallWrites(_retry_write, _session_request)

    def write(self, rpc: Rpc, command: Put | DeleteRange | Txn) -> Steps[Result] | None:
        rpc.begin_write()
        rpc.is_held = True
        has_large_reply = not isinstance(command, Put) and wants_previous_ranges(command)
        if not has_large_reply and self._writes.add(rpc, command):
            return None
        if "ostraka-client" in rpc.call.head.metadata:
            return _write_in_session(rpc, command)
        if has_large_reply:
            return _write_with_previous(rpc, command)
        return coordinate(rpc, lambda: command, partial(_execute, rpc, command), response_of)

    def query(self, rpc: Rpc, txn: Txn, serializable: bool) -> Steps[Result] | None:
        read = _only_point_read(txn, serializable)
        return self._query_snapshot(rpc, txn, serializable) if read is None else self.read(rpc, read)

    def _query_snapshot(self, rpc: Rpc, txn: Txn, serializable: bool) -> Steps[Result]:
        if not _may_be_old(rpc, serializable):
            return unless_stopped(rpc, txn, coordinate(rpc, lambda: txn, partial(_execute, rpc, txn), response_of))
        coordinator = rpc.sharded.coordinator

        def begin(version: int) -> Work[Any]:
            return permitted(coordinator.ledger, version, coordinator.query(txn), is_local=True)

        return unless_stopped(rpc, txn, coordinate(rpc, lambda: txn, begin, response_of))

    def stream(self, rpc: Rpc, read: Read) -> Steps[Result]:
        query = read.as_range()
        has_many = query.range_end == b"\0" or query.range_end > query.key
        if query.count_only or query.sort_target or not has_many:
            whole = yield from self._read_snapshot(rpc, read)
            return as_stream_message(whole) if isinstance(whole, list) else whole
        choose = partial(rpc.sharded.coordinator.stream_snapshot, query)
        snapshot = yield from unless_stopped(rpc, query, reply_of(rpc, query, self._reading(rpc, read, choose)))
        if isinstance(snapshot, Failure):
            return snapshot
        return (yield from stream_pages(rpc, rpc.keyspace.packer, query, snapshot))

    def compact(self, rpc: Rpc, revision: int, physical: bool) -> Steps[Result]:
        """The history is removed gradually, also if `physical` is requested."""
        coordinator = rpc.sharded.coordinator

        def begin(version: int) -> Work[CompactDone | Failure]:
            return permitted_before(coordinator.ledger, version, coordinator.compact(revision))

        rpc.begin_write()
        return coordinate(rpc, lambda: Compact(revision), begin, response_of)

    def read(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        keyspace = rpc.sharded
        keyspace.load.count_read(read.key)
        if read.query is not None or rpc.level is not None or keyspace.is_deleted or rpc.mirror_loaded:
            return self._read_snapshot(rpc, read)
        ledger = keyspace.ledger.local()
        if ledger is None or len(keyspace.groups) < len(keyspace.keyspace.data):
            may_be_old = read.serializable
            if may_be_old not in keyspace.rounds:
                keyspace.rounds[may_be_old] = ReadRounds(rpc.member.host.clock, partial(self._begin_round, may_be_old))
            keyspace.rounds[may_be_old].add((rpc, read))
        elif read.serializable:
            self._answer_points([rpc], [read])
        else:
            self._points.add(rpc, read, ledger.group)
        return None

    def _begin_round(self, may_be_old: bool, points: _Points, round_: Round) -> None:
        keyspace = points[0][0].sharded
        ledger, rounds = keyspace.keyspace.ledger, keyspace.rounds[may_be_old]

        def answered(group: GroupId, some: _Points, revision: int, result: Any, error: OstrakaError | None) -> None:
            rounds.answered(round_, group, len(some), partial(self._reply, some, revision, result, error))

        def ask_groups(snapshot: Snapshot | None, error: OstrakaError | None) -> None:
            by_owner = self._by_owner(points, snapshot)
            rounds.expect(round_, set(by_owner))
            for group, some in by_owner.items():
                if snapshot is None:
                    answered(group, some, 0, None, error)
                else:
                    _read_keys(group, some, snapshot, partial(answered, group, some, snapshot.timestamp))

        work = snapshot_since(ledger, 0) if may_be_old else fresh_snapshot(ledger)
        keyspace.run(work, ask_groups, partial(_abort, points))

    def _answer_points(self, rpcs: list[Rpc], reads: list[Read]) -> None:
        """Answer point reads on a node with all replicas."""
        points, snapshot = list(zip(rpcs, reads, strict=True)), rpcs[0].sharded.snapshot_now()
        for group, some in self._by_owner(points, snapshot).items():
            if snapshot is None:
                self._reply(some, 0, None, None)
            else:
                _read_keys(group, some, snapshot, partial(self._reply, some, snapshot.timestamp))

    def _by_owner(self, points: _Points, snapshot: Snapshot | None) -> dict[GroupId, _Points]:
        """The point reads of each group. At `_NO_GROUP`, those that this snapshot can't answer.

        Permissions are checked only now, since the snapshot tells if this node's users and roles are new enough.
        """
        if snapshot is None or snapshot.is_fenced or snapshot.permissions > self._access.state.version:
            return {_NO_GROUP: points}
        ranges, newest, access = snapshot.ranges, snapshot.timestamp, self._access
        by_owner: dict[GroupId, _Points] = {}
        for point in points:
            rpc, read = point
            at = read.revision or newest
            is_denied = access.enabled and access.command_refusal(rpc.call, read.as_range(), rpc.keyspace.name)
            group = _NO_GROUP if is_denied or at > newest else owner_of(ranges, read.key, at)
            by_owner.setdefault(group, []).append(point)
        return by_owner

    def _reply(self, points: _Points, revision: int, result: FoundKeys | None, error: OstrakaError | None) -> None:
        """End point reads. Each one that has no response yet gets a coordinator of its own."""
        packer = points[0][0].keyspace.packer
        for index, (rpc, read) in enumerate(points):
            pairs = None if result is None else result[index]
            try:
                if error is not None:
                    refuse_sharded(rpc, error)
                elif pairs is None:
                    answer(rpc, self._read_snapshot(rpc, read))
                elif read.txn is None:
                    rpc.reply(packer.range_response(revision, pairs, False, len(pairs)))
                else:
                    done = RangeDone(revision, pairs, False, len(pairs))
                    rpc.reply(response_of(packer, TxnDone(revision, True, (done,))))
            except Exception as unexpected:  # noqa: BLE001  It must end only this call.
                rpc.call.abort(unexpected)

    def _read_snapshot(self, rpc: Rpc, read: Read) -> Steps[Result]:
        if read.txn is not None:
            return self._query_snapshot(rpc, read.txn, read.serializable)

        def packed(at: Timestamp) -> Work[list[bytes] | Failure]:
            coordinator = rpc.sharded.coordinator
            counting = counting_of(rpc, Counting.LAST, coordinator.attempts.knows(Feature.REMOTE_COUNTS))
            return coordinator.read_packed(read.as_range(), at, counting, header)

        def header(revision: int) -> bytes:
            return rpc.keyspace.packer.header(revision)

        reading = coordinate(rpc, read.as_range, self._reading(rpc, read, packed), lambda _, response: response)
        return unless_stopped(rpc, read.as_range(), reading)

    def _reading(self, rpc: Rpc, read: Read, read_at: Callable[[Timestamp], Work[Any]]) -> Callable[[int], Work[Any]]:
        """At the level eventual, read the newest snapshot that this member knows. Other levels are linearizable.

        They need a fresh snapshot even at an old revision, because the header shows the current one.
        """
        may_be_old = _may_be_old(rpc, read.serializable)
        at = KNOWN if may_be_old else 0
        return lambda version: permitted(rpc.sharded.coordinator.ledger, version, read_at(at), may_be_old)


def unless_stopped(rpc: Rpc, query: Range | Txn, reading: Steps[Any]) -> Steps[Any]:
    """Refuse a read of a stopped source. Only the read's snapshot tells a node without the ledger about that."""
    result = yield from reading
    is_stopped = rpc.sharded.ledger.last_snapshot().is_fenced
    return SWITCHED if is_stopped and reads_current(rpc.call.head, query) else result


def _only_point_read(txn: Txn, serializable: bool) -> Read | None:
    """The point read of a transaction that has nothing else. etcd's STM reads each key in this way."""
    query = txn.success[0] if len(txn.success) == 1 and not (txn.compares or txn.failure) else None
    if not isinstance(query, Range) or not is_point_read(query) or query.revision < 0:
        return None
    read = Read(query.key, query.revision, serializable, None)
    read.txn = txn
    return read


def _may_be_old(rpc: Rpc, serializable: bool) -> bool:
    return serializable if rpc.level is None else rpc.level.consistency is Consistency.EVENTUAL


def _read_keys(group: GroupId, points: _Points, snapshot: Snapshot, done: Done) -> None:
    """Ask a group for the keys of these reads."""
    if group == _NO_GROUP:
        done(None, None)
        return
    keyspace, newest = points[0][0].sharded, snapshot.timestamp
    keys, timestamps = [read.key for _, read in points], [read.revision or newest for _, read in points]
    query = ReadKeys(keys, timestamps, snapshot.needed.get(group, 0))
    route = keyspace.routes.to(group)
    result = route.ask_now(query, query.needed)
    if result is not MUST_WAIT:
        done(result, None)
    elif points[0][1].serializable and route.local() is not None:  # The replica lags, and may reach no majority.
        done(None, None)
    else:
        keyspace.run(read_keys(group, query), done, partial(_abort, points))


def _abort(points: _Points, error: Exception) -> None:
    abort_all([rpc.call for rpc, _ in points if not rpc.call.over], error)


def _execute(rpc: Rpc, command: Command, version: int, ticket: Ticket | None = None) -> Work[Any]:
    return work_of(rpc, caller_of(rpc), command, version, None, ticket)


def _retry_write(rpc: Rpc, ticket: Ticket) -> Steps[Result]:
    rpc.begin_write()  # The `write_fence` has waited only for the first attempt.
    if ticket.session is not None:
        return (yield from _write_in_session(rpc, ticket.command, ticket))
    begin = partial(_execute, rpc, ticket.command, ticket=ticket)
    return (yield from coordinate(rpc, lambda: ticket.command, begin, response_of))


def _write_with_previous(rpc: Rpc, command: Command) -> Steps[Result]:
    done = yield from reply_of(rpc, command, partial(_execute, rpc, command))
    return (yield from _response_to(rpc, type(command), done))


def _write_in_session(rpc: Rpc, command: Command, ticket: Ticket | None = None) -> Steps[Result]:
    done = yield from reply_of(
        rpc, command, lambda version: work_of(rpc, caller_of(rpc), command, version, _session_request(rpc), ticket)
    )
    if done == PERMISSION_DENIED:
        done = yield from _deny_in_session(rpc)
        _require_whole(command, done)
    return (yield from _response_to(rpc, type(command), done))


def find_earlier_write(kind: type, rpc: Rpc, message: bytes) -> Steps[Result]:
    """The `router.FindEarlierResult` for a kind of command."""
    try:
        session_named_by(rpc)
    except CallRefused:
        return None
    rpc.writes = True
    done = yield from _deny_in_session(rpc)
    if kind is Txn and isinstance(done, TxnDone):
        try:
            _require_whole(txn_of(etcd.TxnRequest.FromString(message)), done)
        except DecodeError:
            return None
    return None if done == SESSION_UNKNOWN else (yield from _response_to(rpc, kind, done))


def find_earlier_commit(rpc: Rpc, message: bytes) -> Steps[Result]:
    """The `router.FindEarlierResult` for the commit of an interactive transaction."""
    try:
        request = etcd.CommitRequest.FromString(message).request
    except DecodeError:
        return None
    rpc.writes = True
    reply: Reply | None = yield Coordinate(
        refuse_request(rpc.sharded.coordinator.ledger, rpc.member.access.state.version, request, 0)
    )
    return rpc.keyspace.packer.header(reply.timestamp) if isinstance(reply, ExecutedBefore) else None


def _deny_in_session(rpc: Rpc) -> Steps[Any]:
    """Deny all attempts of a request, unless one was executed before its user lost the permission."""
    coordinator = rpc.sharded.coordinator

    def begin(version: int) -> Work[Any]:
        refusing = coordinator.leases.refuse_in_session(_session_request(rpc), PERMISSION_DENIED)
        return permitted(coordinator.ledger, version, refusing)

    return (
        (yield from reply_of(rpc, Txn((), ()), begin))
        if coordinator.knows(Feature.SHARDED_SESSIONS)
        else PERMISSION_DENIED
    )


def _require_whole(command: Command, stored: Any) -> None:
    """Raise CallRefused if the stored result for a denied request lacks reads. Its user may not make them."""
    if isinstance(command, Txn) and isinstance(stored, TxnDone) and missing_reads(command, stored):
        raise CallRefused(TIMED_OUT, RESULT_LOST)


def _session_request(rpc: Rpc) -> SessionRequest:
    caller = caller_of(rpc)
    return SessionRequest(*session_named_by(rpc), caller.user if caller else "")


def _response_to(rpc: Rpc, kind: type, done: Any) -> Steps[Result]:
    if isinstance(done, Failure):
        return done
    if type(done) is not _RESULTS[kind]:
        return NUMBER_USED
    packer = rpc.keyspace.packer
    if isinstance(done, DeleteDone | TxnDone):
        return (yield from deletions.packed(packer, done))
    return response_of(packer, done)


def reply_of(rpc: Rpc, needs: Command, begin: Callable[[int], Work[Any]]) -> Steps[Any]:
    """As `coordinate`, but return the work's result as it is, or a `Failure`."""
    done: Any = yield from coordinate(rpc, lambda: needs, begin, lambda _, result: result)
    return Failure(*done) if isinstance(done, tuple) else done


def coordinate(
    rpc: Rpc, needs: Callable[[], Command], begin: Callable[[int], Work[Any]], pack: Callable[[Packer, Any], T]
) -> Steps[T | Result]:
    """Run a work, if the caller has the permissions for the command that `needs` returns.

    `begin` creates the work for the current version of users and roles: see `sharding.permissions`. If the caller lacks
    a permission, or if users or roles change meanwhile, the permissions are checked again after a read index. A
    long read also begins again after it has waited for a slot.
    """
    access, is_current = rpc.member.access, False
    may_wait = not rpc.writes and rpc.stats.path.startswith("/etcdserverpb.KV/")
    payer = CallPayer(rpc, needs() if may_wait else None)
    while True:
        must_wait = lacks_memory = False
        refusal = access.command_refusal(rpc.call, needs(), rpc.keyspace.name) if access.enabled else None
        if refusal is None:
            try:
                done: object = yield Coordinate(begin(access.state.version), payer)
            except PermissionsChanged:
                pass
            except NoSlot:
                must_wait = True
            except ReadMemoryFull as error:
                if not may_wait:
                    raise error
                must_wait = lacks_memory = True
            else:
                return done if isinstance(done, Failure) else pack(rpc.keyspace.packer, done)
        elif is_current:
            return refusal
        if must_wait:
            yield from payer.wait_for_slot(lacks_memory)
        else:
            yield ReadIndex()
            is_current = True
