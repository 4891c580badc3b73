"""Point reads on sharded keyspaces: a fast path for `RangeRequest`s that read one key, as most transactions do.

A point read has the field `key`, optionally `revision` and `serializable`, and no others. If this member can answer it
at once, it needs no steps of a coordinator. All linearizable point reads of one turn share one read index of the
ledger. All other requests go to the KV service for sharded keyspaces.

Evidence: tests/server/test_sharded_point_reads.py: the replies are the same as those of the KV service.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from ostraka.server.kv.leveled_kv import names_level
from ostraka.server.rpc.calls import PendingCall, Tally, finish, refuse
from ostraka.server.rpc.keyspace_calls import ShardedHandler, packer_of
from ostraka.server.rpc.member import Member
from ostraka.sharding.commands import Snapshot, Timestamp
from ostraka.sharding.reads import READ_CLOCK
from ostraka.translation.refusals import TIMED_OUT, Refusal
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.node.keyspaces.sharded import OpenKeyspace

_SERIALIZABLE: Final = b"8\x01"  # Field 7, `serializable`: true.


class PointRead(NamedTuple):
    """The fields of a point read."""

    key: bytes
    revision: Timestamp  # 0: the newest.
    serializable: bool


def parse_point_read(message: bytes) -> PointRead | None:
    """The fields of a `RangeRequest`; None if it is no point read."""
    size = len(message)
    if size < 3 or message[0] != 0x0A or not 0 < message[1] < 0x80:  # Field 1, `key`, with a length of one byte.
        return None
    place = end = message[1] + 2
    if end > size:
        return None
    revision = shift = 0
    if place < size and message[place] == 0x20:  # Field 4, `revision`.
        byte = 0x80
        while byte & 0x80:
            place += 1
            if place == size or shift > 56:  # It is cut off, or negative.
                return None
            byte = message[place]
            revision |= (byte & 0x7F) << shift
            shift += 7
        place += 1
    rest = message[place:]
    return None if rest and rest != _SERIALIZABLE else PointRead(message[2:end], revision, rest != b"")


class ShardedPointReads:
    """The point reads on the sharded keyspaces of one member."""

    def __init__(self, member: Member, tally: Tally, range_handler: ShardedHandler) -> None:
        """`range_handler` serves all other requests, and those that can't be answered at once."""
        self.member: Final = member
        self.tally: Final = tally
        self.range_handler: Final = range_handler
        self.batches: Final[dict[int, _FreshReads]] = {}  # The linearizable reads of this turn, by keyspace.

    def range(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Read one key, or pass the request to `range_handler`."""
        read = parse_point_read(message)
        if (
            read is None
            or self.member.access.enabled
            or names_level(call.head)
            or keyspace.is_deleted
            or self.member.admission_refusal(call) is not None
        ):
            self.range_handler(keyspace, call, message)
            return
        self.tally.started += 1
        if read.revision or read.serializable:
            self.answer(keyspace, self.snapshot(keyspace), call, message, read)
            return
        ledger = keyspace.groups[keyspace.keyspace.ledger]
        batch = self.batches.get(keyspace.keyspace.number)
        if batch is None or batch.turn != ledger.turn_count:
            batch = self.batches[keyspace.keyspace.number] = _FreshReads(self, keyspace, call, ledger.turn_count)
            ledger.read_index(batch.ready)
        batch.reads.append((call, message, read))

    def snapshot(self, keyspace: OpenKeyspace) -> Snapshot | None:
        """The newest snapshot that this member knows; None if permissions must be checked before it is read."""
        snapshot: Snapshot = keyspace.groups[keyspace.keyspace.ledger].query(READ_CLOCK)
        access = self.member.access
        return None if access.enabled or snapshot.permissions > access.state.version else snapshot

    def answer(
        self, keyspace: OpenKeyspace, snapshot: Snapshot | None, call: ServerCall, message: bytes, read: PointRead
    ) -> None:
        """Answer a read from this snapshot, or pass it to `range_handler`."""
        found = None if snapshot is None else keyspace.read_now(snapshot, read.key, read.revision)
        if snapshot is None or found is None:
            self.tally.started -= 1  # `range_handler` counts it again.
            self.range_handler(keyspace, call, message)
        else:
            packer = packer_of(self.member, keyspace)
            finish(call, self.tally, packer.range_response(snapshot.timestamp, found.kvs, False, found.count))


class _FreshReads(PendingCall):
    """Linearizable point reads of one turn, which share one read index. Later reads need a new one."""

    __slots__ = ("keyspace", "point_reads", "reads", "turn")

    def __init__(self, point_reads: ShardedPointReads, keyspace: OpenKeyspace, first: ServerCall, turn: int) -> None:
        super().__init__(point_reads.member, point_reads.tally, first)
        self.point_reads = point_reads
        self.keyspace = keyspace
        self.turn = turn
        self.reads: list[tuple[ServerCall, bytes, PointRead]] = []

    def read(self) -> None:
        self._close()
        snapshot = self.point_reads.snapshot(self.keyspace)
        for call, message, read in self.reads:
            call.attempt(self.point_reads.answer, self.keyspace, snapshot, call, message, read)

    def abort(self, error: Exception) -> None:
        for call, _, _ in self.reads:
            call.abort(error)

    def refuse(self, refusal: Refusal) -> None:
        self._close()
        for call, _, _ in self.reads:
            refuse(call, self.tally, refusal)

    def timeout_refusal(self) -> Refusal:
        return TIMED_OUT

    def _close(self) -> None:
        """Let no later read join this batch."""
        batches, number = self.point_reads.batches, self.keyspace.keyspace.number
        if batches.get(number) is self:
            del batches[number]
