"""Commits and reservations of interactive transactions in a sharded keyspace, as works of its coordinator."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import DeleteRange, Failure, Range, ReserveKeys, Txn
from ostraka.database.error_messages import LEASE_NOT_FOUND, NO_TRANSACTIONS_YET
from ostraka.database.features import Feature
from ostraka.errors import LeaseNotFound, OutcomeUnknown
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import Coordinate, Result, Steps
from ostraka.server.services.kv.transactions import parse_sharded_commit, reserved_keys
from ostraka.server.services.sharding.commands import caller_of, recording_deletions, using_leases
from ostraka.server.services.sharding.kv import coordinate
from ostraka.sharding.commands import ExecutedBefore, KeyRange, Leased, Write, bytes_of
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.permissions import permitted, permitted_before, refuse_request
from ostraka.sharding.reservations import (
    WITHOUT_LOCKS,
    Reservation,
    commit_and_end,
    end_and_commit,
    reserve,
    wait_in_order,
)
from ostraka.sharding.steps import Work
from ostraka.sharding.writes.interactive import Committed
from ostraka.translation.parsing import CommitFields
from ostraka.translation.refusals import NO_SPACE, Refusal
from ostraka.translation.transactions import granted_keys, reserve_response
from ostraka.transport.http2.errors import Status

EARLIER_KEYSPACE: Final[Refusal] = (
    Status.NOT_FOUND,
    "ostraka: the transaction has read from a deleted keyspace of this name: run it again; nothing was done",
)


def commit_sharded(rpc: Rpc, message: bytes) -> Result | Steps[Result]:
    """Commit a transaction. `message`: an `ostraka.v1.CommitRequest`."""
    request = parse_sharded_commit(message)
    if request.reservation == WITHOUT_LOCKS and not Feature.RESERVATIONS_WITHOUT_LOCKS.is_in(rpc.sharded.version()):
        return NO_TRANSACTIONS_YET
    if 0 < request.revision < rpc.sharded.first_revision:
        return EARLIER_KEYSPACE
    if rpc.member.space.may_lack_space():
        puts = [write for write in request.writes if isinstance(write, Write) and write.value is not None]
        size = sum([len(put.key) + len(bytes_of(put.value)) for put in puts])
        if puts and rpc.keyspace.lacks_space(rpc, size):
            return NO_SPACE
    if request.writes:
        rpc.begin_write()
        rpc.is_held = True
    return _coordinate_commit(rpc, request)


def reserve_sharded(rpc: Rpc, request: etcd.ReserveRequest, command: ReserveKeys) -> Result | Steps[Result]:
    """Reserve the keys of a transaction, with locks or without."""
    reads, writes = reserved_keys(request)
    if request.without_locks and not Feature.RESERVATIONS_WITHOUT_LOCKS.is_in(rpc.sharded.version()):
        return reserve_response(rpc.keyspace.packer, reservation=0)
    rpc.begin_write()
    coordinator = rpc.sharded.coordinator

    def begin(version: int) -> Work[Reservation]:
        if request.without_locks:
            return wait_in_order(coordinator, command, granted_keys(command), version)
        reserving = reserve(coordinator, reads, request.writes, request.request, request.first_revision)
        return permitted_before(coordinator.ledger, version, reserving)

    return coordinate(rpc, partial(_needs, reads, writes), begin, _reserve_response)


def _needs(reads: Iterable[KeyRange], writes: Iterable[Write | DeleteRange]) -> Txn:
    """A command that needs the permissions to read and write these ranges."""
    operations: tuple[Range | DeleteRange, ...] = (
        *[Range(start, b"" if end == start + b"\0" else end or b"\0") for start, end in reads],
        *[write if isinstance(write, DeleteRange) else DeleteRange(write.key) for write in writes],
    )
    return Txn((), operations)


def _coordinate_commit(rpc: Rpc, request: CommitFields) -> Steps[Result]:
    coordinator = rpc.sharded.coordinator
    begin = partial(_commit_work, rpc, request)
    try:
        result: Result = yield from coordinate(rpc, partial(_needs, request.reads, request.writes), begin, _response)
    except LeaseNotFound:
        return LEASE_NOT_FOUND
    result = (result.code, result.message) if isinstance(result, Failure) else result
    version = rpc.member.access.state.version
    if not isinstance(result, tuple) or result[0] != Status.PERMISSION_DENIED or not version:
        return result
    # An earlier call may have executed the commit before its user lost the permission.
    earlier: Committed | None = yield Coordinate(_earlier_commit(coordinator, request, version))
    return result if earlier is None else _response(rpc.keyspace.packer, earlier)


def _commit_work(rpc: Rpc, request: CommitFields, version: int) -> Work[Committed | Failure]:
    coordinator = rpc.sharded.coordinator
    work = coordinator.commit(
        request.revision,
        request.reads,
        request.writes,
        request.request,
        request.first_revision,
        bool(request.reservation),
    )
    if request.reservation == WITHOUT_LOCKS:
        work = commit_and_end(coordinator.ledger, request.request, work)
    elif request.reservation:
        work = end_and_commit(coordinator, request.reservation, request.request, request.revision, work)
    work = recording_deletions(rpc, caller_of(rpc), permitted(coordinator.ledger, version, work))
    leases = {
        write.value.lease for write in request.writes if isinstance(write, Write) and isinstance(write.value, Leased)
    }
    return using_leases(rpc, caller_of(rpc), tuple(sorted(leases)), work) if leases else work


def _earlier_commit(coordinator: Coordinator, request: CommitFields, version: int) -> Work[Committed | None]:
    reply = yield from refuse_request(
        coordinator.ledger, version, request.request, request.first_revision or request.revision
    )
    if isinstance(reply, ExecutedBefore):
        return Committed(reply.timestamp)
    if reply is not None:
        raise OutcomeUnknown("the transaction may have been executed")
    return None


def _response(packer: Packer, done: Committed) -> bytes:
    return packer.header(done.timestamp)


def _reserve_response(packer: Packer, held: Reservation) -> bytes:
    return reserve_response(packer, held.snapshot, held.start, held.pairs)
