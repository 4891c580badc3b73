"""Replicated data: clients' requests, batches of requests, and log entries.

A request's payload is encoded once, by the member that receives it. Messages, the write-ahead log and `Machine.apply`
use the same bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Final

import msgspec

from ostraka.model.ids import ORIGIN, ClusterTime, Count, Epoch, Index, NodeId, Position


class Request(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """One command of one client. Unused fields are empty, never absent."""

    payload: bytes
    client: Count = 0  # The session's id; 0: no session, so the request must never be submitted twice.
    number: Count = 0  # The request's number in the session, from 1. A retry has the same number.
    acked: Count = 0  # The client has received all replies up to this number.
    principal: str = ""
    auth_revision: int = 0
    keyspace: int = 0
    range_epoch: int = 0
    signature: bytes = b""  # The client's public key (32 bytes) and its signature of `to_sign`; empty: not signed.


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Requests that one member received during one turn of its loop, encoded for messages and storage."""

    origin: NodeId
    life: Count  # A new random number at each start of the member. It tells batches before and after a restart apart.
    number: Count  # The number of the batch. Each incarnation of a member has its own sequence of numbers.
    requests: bytes  # msgpack of tuple[Request, ...]: see `pack` and `unpack`.


class Members(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A configuration: voters, learners and, in a joint configuration, the previous voters (`outgoing`). (Raft §6)"""

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()
    keys: tuple[tuple[NodeId, bytes], ...] = ()  # Each member's id and public key, if messages are signed.

    def everyone(self) -> tuple[NodeId, ...]:
        """All members in ascending order."""
        return tuple(sorted({*self.voters, *self.learners, *self.outgoing}))


class Kind(IntEnum):
    """The kind of a log entry."""

    NOOP = 0  # A new leader's first entry, or an entry that fills a gap in the log.
    REQUESTS = 1
    MEMBERS = 2


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the log, which is decided as a whole."""

    index: Index
    epoch: Epoch
    stamp: ClusterTime
    kind: Kind = Kind.NOOP
    batches: tuple[Batch, ...] = ()
    members: Members | None = None

    @property
    def position(self) -> Position:
        return Position(self.epoch, self.index)

    def size(self) -> int:
        """The size of its requests in bytes, which flow control counts."""
        size = 0
        for batch in self.batches:  # A frequent call, for which `sum` would take three times as long.
            size += len(batch.requests)
        return size


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The description of a snapshot: the last entry that it includes, and the configuration at that entry. (Raft §7)"""

    epoch: Epoch
    index: Index
    stamp: ClusterTime
    members: Members
    digest: bytes = b""  # The digest of the whole state, if `TakeSnapshot` requested it.
    ledger: bytes = b""  # The engine's own part of the state: see `Commit`.

    @property
    def position(self) -> Position:
        return Position(self.epoch, self.index)


def genesis(members: Members) -> SnapshotMeta:
    """The empty state of a new cluster with these members."""
    return SnapshotMeta(ORIGIN.epoch, ORIGIN.index, 0, members)


KEY_BYTES: Final = 32
_encode: Final = msgspec.msgpack.Encoder().encode

pack: Final[Callable[[tuple[Request, ...]], bytes]] = _encode
"""Encodes requests for `Batch.requests`."""

unpack: Final = msgspec.msgpack.Decoder(tuple[Request, ...]).decode
"""Decodes `Batch.requests`. Raises `msgspec.DecodeError` for invalid bytes."""


def request_count(packed: bytes) -> int:
    """The number of requests in a batch, read from its first bytes without decoding the rest."""
    match packed[:1]:
        case b"\xdc":
            return int.from_bytes(packed[1:3], "big")
        case b"\xdd":
            return int.from_bytes(packed[1:5], "big")
        case first:
            return int.from_bytes(first, "big") & 15


def to_sign(request: Request) -> bytes:
    """The bytes of a request that its client signs: all fields except the signature, behind a prefix for requests."""
    return b"request" + _encode(msgspec.structs.replace(request, signature=b""))


def claim_of(request: Request) -> tuple[bytes, bytes, bytes]:
    """The claim that a signed request makes: the client's key, the signed bytes and the signature."""
    return request.signature[:KEY_BYTES], to_sign(request), request.signature[KEY_BYTES:]
