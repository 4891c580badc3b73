"""The messages of `ostraka.v1.Transactions` as commands of the default keyspace."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, KeyValue, Put, ReserveKeys

MAX_GRANTED_KEYS: Final = 16  # Keys whose values come with a reservation, so that its holder need not read them.
MAX_GRANTED_BYTES: Final = 4 << 10  # Size of each of these keys with its value.


def commit_of(ask: etcd.CommitRequest) -> CommitTransaction:
    """The command for a `CommitRequest`."""
    writes = tuple([_write_of(each) for each in ask.writes])
    return CommitTransaction(ask.revision, _reads_of(ask), writes, ask.request if ask.reservation else b"")


def reserve_of(ask: etcd.ReserveRequest) -> ReserveKeys:
    """The command for a `ReserveRequest`."""
    return ReserveKeys(ask.request, ask.first_revision, _reads_of(ask), tuple(ask.writes))


def granted_keys(command: ReserveKeys) -> list[bytes]:
    """The keys to read for the `ReserveResponse`."""
    return [key for key, range_end in command.reads if not range_end][:MAX_GRANTED_KEYS]


def reserve_response(packer: Packer, revision: int = 0, reservation: int = 1, pairs: Sequence[KeyValue] = ()) -> bytes:
    """The `ReserveResponse`. The transaction will read at this revision; 0: at the newest one."""
    small = [pair for pair in pairs if len(pair.key) + len(pair.value) <= MAX_GRANTED_BYTES]
    return packer.reserve_response(revision, reservation, small)


def _reads_of(ask: etcd.CommitRequest | etcd.ReserveRequest) -> tuple[tuple[bytes, bytes], ...]:
    return tuple([(each.key, each.range_end) for each in ask.reads])


def _write_of(ask: etcd.Write) -> Put | DeleteRange | Add:
    if ask.delete:
        return DeleteRange(ask.key, ask.range_end)
    return Add(ask.key, ask.amount) if ask.add else Put(ask.key, ask.value, ask.lease)
