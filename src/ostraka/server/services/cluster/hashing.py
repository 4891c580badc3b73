"""Hashes of the state, to compare members: HashKV covers the history up to a revision, Hash all replicated rows.

A hash reads all rows in small slices, over a pinned view of the state. HashKV first waits until the compacted rows are
removed. So its result does not depend on a member's progress with the removal.

In a sharded keyspace, both cover the keys at one revision, as the replicas that this node uses have them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final
from zlib import crc32

from ostraka.api import etcd
from ostraka.database import layout
from ostraka.database.call_journal import CHECKSUM
from ostraka.database.commands import (
    LastCompaction,
    ReadLastCompaction,
    ReadStatus,
    Sweep,
)
from ostraka.database.compaction import CHECKSUM_MODULUS, change_checksum
from ostraka.database.error_messages import COMPACTED, FUTURE_REVISION
from ostraka.database.features import Feature
from ostraka.database.mvcc import decode_pair, encode_change_id, linked_change
from ostraka.errors import StorageError
from ostraka.server.rpc.calls import CANCELLED, Rpc
from ostraka.server.rpc.keyspaces.interface import KeyspaceHash
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Pause, Propose, Result, Steps, StopTimeout
from ostraka.storage.table.backing import Pair, Pinned
from ostraka.storage.table.table import Table
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS

ROWS_PER_TURN = 500
"""Maximum number of rows that one hash reads in a turn of the loop. This takes a few milliseconds."""

BYTES_PER_TURN = 1 << 20
"""Size of the rows in bytes after which a hash ends its turn earlier."""

MAX_CONCURRENT_HASHES: Final = 4
"""Maximum number of hashes that are computed at the same time. Each pins a view of the table."""

Add = Callable[[int, Pair, Pinned], int]
"""Adds a row of a pinned view to a hash."""


class Hashing:
    """The Hash and HashKV methods of one member."""

    def __init__(self) -> None:
        self.running = 0

    def register(self, methods: Methods) -> None:
        methods.unary("/etcdserverpb.Maintenance/Hash", lambda rpc, _: self.hash(rpc, None))
        methods.unary("/etcdserverpb.Maintenance/HashKV", lambda rpc, request: self.hash(rpc, request.revision))

    def hash(self, rpc: Rpc, wanted: int | None) -> Steps[Result]:
        """`wanted`: the revision in the request of HashKV; None for Hash."""
        if self.running >= MAX_CONCURRENT_HASHES:
            return TOO_MANY_REQUESTS
        self.running += 1
        try:
            crc, revision, compacted = yield from rpc.keyspace.hash(rpc, wanted)
        finally:
            self.running -= 1
        of_history = etcd.HashKVResponse(hash=crc, compact_revision=compacted, hash_revision=wanted or revision)
        response = etcd.HashResponse(hash=crc) if wanted is None else of_history
        return rpc.keyspace.packer.header(revision) + bytes(response.SerializeToString())


def hash_state(rpc: Rpc) -> Steps[KeyspaceHash]:
    """Hash all replicated rows of the default group."""
    overview = rpc.member.read(ReadStatus())
    add = _add_unless_replies if overview.knows(Feature.CHECKS_WITHOUT_OBJECTS) else _add_row
    crc = yield from _hash_rows(rpc, b"\x01", None, add)
    return KeyspaceHash(crc, overview.revision, overview.compact_revision)


def hash_history(rpc: Rpc, wanted: int) -> Steps[KeyspaceHash]:
    """Hash the default keyspace's history up to a revision."""
    while (overview := rpc.member.read(ReadStatus())).is_sweeping:
        yield Propose(Sweep())
        yield StopTimeout()
        if rpc.call.over:
            raise CallRefused(CANCELLED)
    if wanted > overview.revision:
        raise CallRefused(FUTURE_REVISION)
    if wanted < 0 or 0 < wanted < overview.compact_revision:
        raise CallRefused(COMPACTED)
    revision = wanted or overview.revision
    add: Add = _add_row  # As members of earlier versions do.
    last = LastCompaction(overview.compact_revision)
    if overview.knows(Feature.STABLE_HASHES):
        add = partial(_add_change, rpc.member.group.table, overview.compact_revision)
        if wanted == overview.compact_revision:  # As in etcd, that compaction keeps the reply the same.
            last = rpc.member.query(ReadLastCompaction()) or last
    crc = yield from _hash_rows(rpc, layout.HISTORY, layout.HISTORY + encode_change_id(revision + 1, 0), add)
    return KeyspaceHash((crc + last.checksum) % CHECKSUM_MODULUS, overview.revision, last.previous_revision)


def _hash_rows(rpc: Rpc, start: bytes, stop: bytes | None, add: Add) -> Steps[int]:
    """Hash the rows between these two keys. Other requests run in between."""
    crc = count = size = 0
    pinned: Pinned | None = None
    try:
        pinned = rpc.member.group.pin()
        for row in pinned.scan(start, stop):
            crc, count, size = add(crc, row, pinned), count + 1, size + len(row[0]) + len(row[1])
            if count >= ROWS_PER_TURN or size >= BYTES_PER_TURN:
                count = size = 0
                yield Pause(0)
            if rpc.call.over or rpc.member.failed is not None:
                raise CallRefused(SERVER_STOPPED)
    except StorageError as failure:
        rpc.member.host.fail(failure)
        raise CallRefused(SERVER_STOPPED) from None
    finally:
        if pinned is not None:
            pinned.release()
    return crc


def _add_row(crc: int, row: Pair, pinned: Pinned) -> int:
    return crc32(row[1], crc32(row[0], crc))


def _add_unless_replies(crc: int, row: Pair, pinned: Pinned) -> int:
    return crc if row[0] == CHECKSUM else _add_row(crc, row, pinned)


def _add_change(table: Table, compacted: int, crc: int, row: Pair, pinned: Pinned) -> int:
    """Add a change to the sum of two checksums: of the changes since the compaction, and of the newest values.

    For the latter, the replaced value is subtracted. So it is the same whether or not a compaction has removed that.
    """
    checksum, version = change_checksum(*row), decode_pair(row[1]).version
    is_uncompacted = row[0] >= layout.HISTORY + encode_change_id(compacted + 1, 0)
    if is_uncompacted:
        crc += checksum
    if version:
        crc += checksum
    if version != 1:
        key = layout.HISTORY + linked_change(row[1])
        # A scan for a removed row skips all removed rows after it. So only the rows that a later compaction may have
        # taken from the table are read from the view.
        if (replaced := table.peek(key)) is not None:
            crc -= change_checksum(key, replaced)
        elif is_uncompacted or key >= layout.HISTORY + encode_change_id(compacted, 0):
            crc -= sum([change_checksum(*stored) for stored in pinned.scan(key, key + b"\0")])
    return crc % CHECKSUM_MODULUS
