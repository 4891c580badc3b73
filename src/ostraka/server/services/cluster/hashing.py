"""Hashes of the state, to compare members: HashKV covers the history up to a revision, Hash all replicated rows.

A hash reads all rows in small pieces, over a pinned view of the state. HashKV first waits until the compacted rows are
removed. So its result does not depend on a member's progress with the removal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final
from zlib import crc32

from ostraka.api import etcd
from ostraka.database.commands import (
    VERSION_12,
    DatabaseStatus,
    LastCompaction,
    ReadLastCompaction,
    ReadStatus,
    Sweep,
    encode,
)
from ostraka.database.compaction import CHECKSUM_MODULUS, change_checksum
from ostraka.database.error_messages import COMPACTED, FUTURE_REVISION
from ostraka.database.mvcc import decode_pair, encode_change_id, linked_change
from ostraka.errors import StorageError
from ostraka.model.requests import Request
from ostraka.server.rpc.calls import PendingCall, Tally, finish, parse_request, refuse
from ostraka.server.rpc.member import Member
from ostraka.storage.table.backing import Pair, Pinned
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.server import Router, ServerCall

ROWS_PER_TURN: Final = 500
"""Maximum number of rows that one hash reads in a turn of the loop. This takes a few milliseconds."""

BYTES_PER_TURN: Final = 1 << 20
"""Size of the rows in bytes after which a hash ends its turn earlier."""

MAX_CONCURRENT_HASHES: Final = 4
"""Maximum number of hashes that are computed at the same time. Each pins a view of the table."""

Add = Callable[[int, Pair, Pinned], int]
"""Adds a row of a pinned view to a hash."""

_HASH: Final = "/etcdserverpb.Maintenance/Hash"
_HASH_KV: Final = "/etcdserverpb.Maintenance/HashKV"


class Hashing:
    """The Hash and HashKV methods of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.running = 0
        self._hash: Final = member.tally(_HASH)
        self._hash_kv: Final = member.tally(_HASH_KV)

    def register(self, router: Router) -> None:
        router.unary(_HASH, self.hash)
        router.unary(_HASH_KV, self.hash_kv)

    def hash(self, call: ServerCall, message: bytes) -> None:
        """Hash all replicated rows."""
        ask = parse_request(self.member, self._hash, call, etcd.HashRequest, message)
        if ask is not None:
            overview: DatabaseStatus | None = self.member.query(ReadStatus())
            if overview is None:
                refuse(call, self._hash, SERVER_STOPPED)
                return
            packed = self.member.packer.header(overview.revision)
            self.hash_rows(call, self._hash, (b"\x01", None), _add_row, lambda crc: packed + _hash_field(crc))

    def hash_kv(self, call: ServerCall, message: bytes) -> None:
        """Hash the history up to a revision."""
        ask = parse_request(self.member, self._hash_kv, call, etcd.HashKVRequest, message)
        if ask is not None:
            _HashKV(self, call, ask.revision).hash_when_swept()

    @property
    def tally(self) -> Tally:
        """The counts of HashKV."""
        return self._hash_kv

    def hash_rows(self, call: ServerCall, tally: Tally, rows: tuple[bytes, bytes | None], add: Add, pack: Any) -> None:
        """Hash the rows between these two keys with `add`, and answer with `pack(hash)`."""
        if self.running >= MAX_CONCURRENT_HASHES:
            refuse(call, tally, TOO_MANY_REQUESTS)
            return
        try:
            pinned = self.member.group.pin()
        except StorageError as failure:
            self.member.host.fail(failure)
            refuse(call, tally, SERVER_STOPPED)
            return
        self.running += 1
        _RunningHash(self, call, tally, pinned, pinned.scan(*rows), add, pack).read_rows()


class _HashKV(PendingCall):
    """A HashKV call. It proposes the removal of compacted rows until none is left, and then hashes the rest."""

    __slots__ = ("hashing", "revision")

    def __init__(self, hashing: Hashing, call: ServerCall, revision: int) -> None:
        super().__init__(hashing.member, hashing.tally, call)
        self.hashing = hashing
        self.revision = revision

    def replied(self, done: Any) -> None:
        if not self.call.over:
            self.member.pending_calls[self] = self.member.host.clock.now() + self.member.request_timeout
            self.hash_when_swept()

    def hash_when_swept(self) -> None:
        """Hash the state if no compacted row is left, else propose the next step of their removal."""
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        if overview is not None and overview.is_sweeping:
            self.member.group.propose(Request(encode(Sweep())), self.answered)
            return
        self.ended()
        refusal = SERVER_STOPPED if overview is None else self._objection(overview)
        if refusal is not None or overview is None:
            refuse(self.call, self.tally, refusal or SERVER_STOPPED)
            return
        revision, packer = self.revision or overview.revision, self.member.packer

        add: Add = _add_row  # As members of earlier versions do.
        last = LastCompaction(overview.compact_revision)
        if overview.cluster_version >= VERSION_12:
            add = partial(_add_change, b"h" + encode_change_id(overview.compact_revision + 1, 0))
            if self.revision == overview.compact_revision:  # As in etcd, that compaction keeps the reply the same.
                last = self.member.query(ReadLastCompaction()) or last

        def pack(crc: int) -> bytes:
            crc = (crc + last.checksum) % CHECKSUM_MODULUS
            response = etcd.HashKVResponse(hash=crc, compact_revision=last.previous_revision, hash_revision=revision)
            return packer.header(overview.revision) + bytes(response.SerializeToString())

        self.hashing.hash_rows(self.call, self.tally, (b"h", b"h" + encode_change_id(revision + 1, 0)), add, pack)

    def _objection(self, overview: DatabaseStatus) -> Refusal | None:
        if self.revision > overview.revision:
            return FUTURE_REVISION.code, FUTURE_REVISION.message
        if self.revision < 0 or 0 < self.revision < overview.compact_revision:
            return COMPACTED.code, COMPACTED.message
        return None


class _RunningHash:
    """One hash that is being computed."""

    def __init__(
        self,
        hashing: Hashing,
        call: ServerCall,
        tally: Tally,
        pinned: Pinned,
        rows: Iterator[Pair],
        add: Add,
        pack: Any,
    ) -> None:
        self.hashing: Final = hashing
        self.call: Final = call
        self.tally: Final = tally
        self.pinned: Final = pinned
        self.rows: Final = rows
        self.add: Final = add
        self.pack: Final = pack
        self.crc = 0

    def read_rows(self) -> None:
        """Hash the next rows, then let other requests run."""
        member, crc = self.hashing.member, self.crc
        if self.call.over or member.failed is not None:
            self._end()
            refuse(self.call, self.tally, SERVER_STOPPED)
            return
        try:
            count = size = 0
            while count < ROWS_PER_TURN and size < BYTES_PER_TURN:
                row = next(self.rows)
                crc = self.add(crc, row, self.pinned)
                count, size = count + 1, size + len(row[0]) + len(row[1])
        except StopIteration:
            self._end()
            finish(self.call, self.tally, self.pack(crc))
        except StorageError as failure:
            self._end()
            member.host.fail(failure)
            refuse(self.call, self.tally, SERVER_STOPPED)
        else:
            self.crc = crc
            member.host.clock.call_soon(self.call.guarded(self.read_rows))

    def _end(self) -> None:
        self.hashing.running -= 1
        self.pinned.release()


def _hash_field(crc: int) -> bytes:
    return bytes(etcd.HashResponse(hash=crc).SerializeToString())


def _add_row(crc: int, row: Pair, pinned: Pinned) -> int:
    return crc32(row[1], crc32(row[0], crc))


def _add_change(first_uncompacted: bytes, crc: int, row: Pair, pinned: Pinned) -> int:
    """Add a change to the sum of two checksums: of the changes since the compaction, and of the newest values.

    For the latter, the replaced value is subtracted. So it is the same whether or not a compaction has removed that.
    """
    checksum, version = change_checksum(*row), decode_pair(row[1]).version
    if row[0] >= first_uncompacted:
        crc += checksum
    if version:
        crc += checksum
    if version != 1:
        key = b"h" + linked_change(row[1])
        crc -= sum([change_checksum(*replaced) for replaced in pinned.scan(key, key + b"\0")])
    return crc % CHECKSUM_MODULUS
