"""The messages of `ostraka.v1.Transactions` as commands of the default keyspace."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, KeyValue, Put, ReserveKeys

MAX_GRANTED_KEYS: Final = 16  # Keys whose values come with a reservation, so that its holder need not read them.
MAX_GRANTED_BYTES: Final = 4 << 10  # Size of each of these keys with its value.


def commit_of(request: etcd.CommitRequest) -> CommitTransaction:
    """The command for a `CommitRequest`."""
    writes = tuple([_write_of(write) for write in request.writes])
    return CommitTransaction(
        request.revision, _reads_of(request), writes, request.request if request.reservation else b""
    )


def reserve_of(request: etcd.ReserveRequest) -> ReserveKeys:
    """The command for a `ReserveRequest`."""
    return ReserveKeys(request.request, request.first_revision, _reads_of(request), tuple(request.writes))


def granted_keys(command: ReserveKeys) -> list[bytes]:
    """The keys to read for the `ReserveResponse`."""
    return [key for key, range_end in command.reads if not range_end][:MAX_GRANTED_KEYS]


def reserve_response(packer: Packer, revision: int = 0, reservation: int = 1, pairs: Sequence[KeyValue] = ()) -> bytes:
    """The `ReserveResponse`. The transaction will read at this revision; 0: at the newest one."""
    small = [pair for pair in pairs if len(pair.key) + len(pair.value) <= MAX_GRANTED_BYTES]
    return packer.reserve_response(revision, reservation, small)


def _reads_of(request: etcd.CommitRequest | etcd.ReserveRequest) -> tuple[tuple[bytes, bytes], ...]:
    return tuple([(read.key, read.range_end) for read in request.reads])


def _write_of(request: etcd.Write) -> Put | DeleteRange | Add:
    if request.delete:
        return DeleteRange(request.key, request.range_end)
    return Add(request.key, request.amount) if request.add else Put(request.key, request.value, request.lease)
