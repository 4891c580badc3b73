"""etcd's KV service on sharded keyspaces. It checks requests as `kv` does, and the coordinator executes them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import (
    Compact,
    CompactDone,
    DeleteRange,
    Failure,
    Operation,
    Put,
    PutDone,
    RangeDone,
    Response,
    Txn,
)
from ostraka.database.mvcc import range_error
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.server.kv.leveled_kv import level_of, names_level
from ostraka.server.kv.service import KV, NO_KEY
from ostraka.server.kv.sharded_point_reads import ShardedPointReads
from ostraka.server.rpc.calls import Tally, parse_request, refuse
from ostraka.server.rpc.keyspace_calls import Pack, ShardedHandler, UserCall, clock_of
from ostraka.server.rpc.member import Member
from ostraka.sharding.permissions import permitted, permitted_before
from ostraka.sharding.steps import Work
from ostraka.translation.operations import delete_of, delete_response, put_of, range_of, txn_response
from ostraka.translation.refusals import NO_SPACE, TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.node.keyspaces.sharded import OpenKeyspace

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


class ShardedKV:
    """The KV service for the sharded keyspaces of one member."""

    def __init__(self, member: Member, kv: KV) -> None:
        """`kv`: the service of the default keyspace, which checks transactions."""
        self.member: Final = member
        self._kv: Final = kv
        self._put: Final = member.tally("/etcdserverpb.KV/Put")
        self._range: Final = member.tally("/etcdserverpb.KV/Range")
        self._delete: Final = member.tally("/etcdserverpb.KV/DeleteRange")
        self._txn: Final = member.tally("/etcdserverpb.KV/Txn")
        self._compact: Final = member.tally("/etcdserverpb.KV/Compact")

    def handlers(self) -> dict[str, ShardedHandler]:
        """The handler of each method, by its path."""
        return {
            self._put.path: self.put,
            self._range.path: ShardedPointReads(self.member, self._range, self.range).range,
            self._delete.path: self.delete_range,
            self._txn.path: self.txn,
            self._compact.path: self.compact,
        }

    def put(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Set a key."""
        ask = parse_request(self.member, self._put, call, etcd.PutRequest, message)
        if ask is None:
            return
        if not ask.key:
            refuse(call, self._put, NO_KEY)
        elif self.member.lacks_space(call, len(message)):
            refuse(call, self._put, NO_SPACE)
        else:
            self._execute(keyspace, call, self._put, put_of(ask), message, _put_response)

    def range(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Read one key or many, from one snapshot.

        At the level eventual, the snapshot is the newest one that this member knows. Other levels are linearizable.
        """
        ask = parse_request(self.member, self._range, call, etcd.RangeRequest, message, learner=names_level(call.head))
        if ask is None:
            return
        query, may_be_old = range_of(ask), ask.serializable
        failure = range_error(query)
        if failure is not None:
            refuse(call, self._range, (failure.code, failure.message))
            return
        if names_level(call.head):
            level = level_of(self.member.cluster_id, call.head)
            if not isinstance(level, ReadLevel):
                refuse(call, self._range, level)
                return
            may_be_old = level.consistency is Consistency.EVENTUAL
        is_local = may_be_old or (query.revision > 0 and not self.member.access.enabled)

        def begin(version: int) -> Work[RangeDone | Failure]:
            at = max(query.revision, 0) or (clock_of(keyspace) if may_be_old else 0)
            return permitted(keyspace.coordinator.ledger, version, keyspace.coordinator.read(query, at), is_local)

        check = partial(self.member.access.command_refusal, call, query, keyspace.keyspace.name)
        UserCall(self.member, self._range, call, _range_response, writes=False).begin(keyspace, check, begin)

    def delete_range(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Delete one key or many."""
        ask = parse_request(self.member, self._delete, call, etcd.DeleteRangeRequest, message)
        if ask is None:
            return
        if not ask.key:
            refuse(call, self._delete, NO_KEY)
        else:
            self._execute(keyspace, call, self._delete, delete_of(ask), message, delete_response)

    def txn(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Execute a transaction: comparisons, then one of two lists of operations."""
        command = self._kv.checked_txn(call, message)
        if command is not None:
            self._execute(keyspace, call, self._txn, command[1], message, txn_response)

    def compact(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Refuse reads below a revision. The history is removed gradually, also if `physical` is requested."""
        ask = parse_request(self.member, self._compact, call, etcd.CompactionRequest, message)
        if ask is not None:

            def begin(version: int) -> Work[CompactDone | Failure]:
                return permitted_before(
                    keyspace.coordinator.ledger, version, keyspace.coordinator.compact(ask.revision)
                )

            check = partial(self.member.access.command_refusal, call, Compact(ask.revision))
            UserCall(self.member, self._compact, call, _compact_response, writes=True).begin(keyspace, check, begin)

    def _execute(
        self,
        keyspace: OpenKeyspace,
        call: ServerCall,
        tally: Tally,
        command: Put | DeleteRange | Txn,
        message: bytes,
        pack: Pack,
    ) -> None:
        if len(message) > self.member.max_request_bytes:
            refuse(call, tally, TOO_LARGE, self._kv.detail(TOO_LARGE, message))
        elif has_lease(command):
            refuse(call, tally, NO_LEASES)
        elif "ostraka-client" in call.head.metadata:
            refuse(call, tally, NO_SESSIONS)
        else:

            def begin(version: int) -> Work[Response | Failure]:
                return permitted(keyspace.coordinator.ledger, version, keyspace.coordinator.execute(command))

            check = partial(self.member.access.command_refusal, call, command, keyspace.keyspace.name)
            UserCall(self.member, tally, call, pack, writes=True).begin(keyspace, check, begin)


def has_lease(command: Operation | None) -> bool:
    """True if the command attaches a key to a lease."""
    match command:
        case Put():
            return bool(command.lease)
        case Txn():
            return any(map(has_lease, (*command.success, *command.failure)))
        case _:
            return False


def _compact_response(packer: Packer, done: CompactDone) -> bytes:
    return packer.header(done.revision)


def _put_response(packer: Packer, done: PutDone) -> bytes:
    return packer.put_response(done.revision, done.previous)


def _range_response(packer: Packer, done: RangeDone) -> bytes:
    return packer.range_response(done.revision, done.kvs, done.more, done.count)
