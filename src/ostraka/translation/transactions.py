"""The messages of `ostraka.v1.Transactions` as commands of the default keyspace."""

from __future__ import annotations

from typing import Any

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, Put, ReserveKeys


def commit_of(ask: Any) -> CommitTransaction:
    """The command for a `CommitRequest`."""
    writes = tuple([_write_of(each) for each in ask.writes])
    return CommitTransaction(ask.revision, _reads_of(ask), writes, ask.request if ask.reservation else b"")


def reserve_of(ask: Any) -> ReserveKeys:
    """The command for a `ReserveRequest`."""
    return ReserveKeys(ask.request, ask.first_revision, _reads_of(ask), tuple(ask.writes))


def reserve_response(packer: Packer, revision: int = 0, reservation: int = 1) -> bytes:
    """The `ReserveResponse`. The transaction will read at this revision; 0: at the newest one."""
    return packer.header(revision) + bytes(etcd.ReserveResponse(reservation=reservation).SerializeToString())


def _reads_of(ask: Any) -> tuple[tuple[bytes, bytes], ...]:
    return tuple([(each.key, each.range_end) for each in ask.reads])


def _write_of(ask: Any) -> Put | DeleteRange | Add:
    if ask.delete:
        return DeleteRange(ask.key, ask.range_end)
    return Add(ask.key, ask.amount) if ask.add else Put(ask.key, ask.value, ask.lease)
