"""Point reads: a fast path for `RangeRequest`s that read one key, the most frequent request.

A point read has no field but the key, and perhaps `serializable`. Its few bytes are parsed here. All other requests,
and those that can't be served at once, go to the KV service. The linearizable point reads of one turn share one read
index and one query of the state. Packed rows are cached, so that a popular key is neither decoded nor packed again.

Evidence: tests/server/test_point_reads.py: the replies are the same as those of the KV service.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.api.packing import pack_found_key
from ostraka.database.commands import Range, ReadCurrent
from ostraka.database.mvcc import decode_pair
from ostraka.model.ids import Instant
from ostraka.server.connections.backpressure import LARGE_REPLY_BYTES, SMALL_REPLY_BYTES
from ostraka.server.kv.ranges import RangeReader, has_unread_reply, note_long_reply
from ostraka.server.rpc.calls import PendingCall, Tally, finish, refuse
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.batches import BatchReply
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall, UnaryHandler

MAX_CACHE_BYTES = 16 << 20
"""Maximum size of the cache of packed rows, in bytes. When the cache is full, it is cleared."""

MAX_CACHED_ROW_BYTES: Final = 4 << 10
"""Maximum size of a cached row, in bytes. For longer rows, packing is only a small part of the work."""


def point_read_key(message: bytes) -> tuple[bytes, bool] | None:
    """The key and the field `serializable` of a point read; None if this `RangeRequest` is not one."""
    size = len(message)
    if size < 3 or message[0] != 0x0A or not 0 < message[1] < 0x80:  # Field 1, `key`, with a length of one byte.
        return None
    end = message[1] + 2
    if end == size:
        return message[2:], False
    if end == size - 2 and message.endswith(b"8\x01"):  # Field 7, `serializable`: true.
        return message[2:end], True
    return None


class PointReads:
    """The point reads of one member."""

    def __init__(self, member: Member, tally: Tally, range_handler: UnaryHandler, ranges: RangeReader) -> None:
        """`range_handler` serves all other requests. `ranges` delays large values for clients with unread replies."""
        self.member: Final = member
        self.tally: Final = tally
        self.batch: _ReadBatch | None = None  # The linearizable reads of this turn.
        self._serializable: list[tuple[ServerCall, bytes]] = []  # Reads that are answered at the end of this turn.
        self._range_handler: Final = range_handler
        self._ranges: Final = ranges
        self._group: Final = member.group
        self._cache: dict[bytes, bytes] = {}
        self._cache_bytes = 0

    def range(self, call: ServerCall, message: bytes) -> None:
        """Read one key, or pass the request to `range_handler`."""
        found = point_read_key(message)
        group = self._group
        if (
            found is None
            or group.log_damage
            or (group.meta.members.learners and self.member.is_learner)
            or (not group.leader and "hasleader" in call.head.metadata)
        ):
            self._range_handler(call, message)
            return
        self.tally.started += 1
        key, serializable = found
        if serializable:
            if not self._serializable:
                self.member.host.clock.call_soon(self._answer_serializable)
            self._serializable.append((call, key))
            call.allow_batches(self._answer_batch)
            return
        batch = self.batch
        if batch is None or batch.turn != group.turn_count:
            self.batch = batch = _ReadBatch(self, call)
            group.read_index(batch.ready)
        batch.reads.append((call, key))

    def _answer_serializable(self) -> None:
        reads, self._serializable = self._serializable, []
        self.answer(reads)

    def answer(self, reads: Sequence[tuple[ServerCall, bytes]]) -> None:
        """Answer these reads from the applied state."""
        try:
            self._answer_together(reads)
        except Exception as error:  # noqa: BLE001
            if len(reads) == 1:
                reads[0][0].abort(error)
                return
            for read in reads:  # One by one, so that only the faulty read fails.
                if not read[0].over:
                    self.answer((read,))

    def _answer_together(self, reads: Sequence[tuple[ServerCall, bytes]]) -> None:
        member, tally = self.member, self.tally
        if member.access.enabled:
            reads = self._permitted(reads)
        began = tally.now()
        found = member.query(ReadCurrent([key for _, key in reads]))
        now = tally.now()
        member.count_ranges(now - began, found is not None, len(reads if found is None else found[1]))
        if found is None:
            for call, _ in reads:
                refuse(call, tally, SERVER_STOPPED)
            return
        revision, rows = found
        header = member.packer.header(revision)
        for (call, key), row in zip(reads, rows, strict=False):
            if row is None:
                finish(call, tally, header, False, now)
            elif len(row) <= LARGE_REPLY_BYTES:
                finish(call, tally, header + (self._cache.get(row) or self._pack(row)), False, now)
            elif has_unread_reply(call.connection):
                self._ranges.read_now(call, tally, Range(key))
            else:
                finish(call, tally, pack_found_key(decode_pair(row), header))
                note_long_reply(call)
        for call, key in reads[len(rows) :]:
            self._ranges.read_now(call, tally, Range(key))

    def _answer_batch(
        self, head: RequestHead, messages: Sequence[bytes], room: int, arrived: Instant
    ) -> BatchReply | None:
        """Answer serializable reads that arrived together."""
        if self._group.log_damage or (not self._group.leader and "hasleader" in head.metadata):
            return None
        found = self.replies(messages, room, arrived, any_level=False)
        return None if found is None else BatchReply(found[1], b"")

    def replies(
        self, messages: Sequence[bytes], room: int, arrived: Instant, any_level: bool
    ) -> tuple[int, list[bytes]] | None:
        """The applied state's revision, and the replies to these requests, with at most `room` bytes in all.

        None: they can't be answered together, or not at once. `any_level`: answer reads that are not serializable, too.
        """
        member, tally = self.member, self.tally
        if member.access.enabled or tally.unread.total:
            return None
        keys = []
        for message in messages:
            found = point_read_key(message)
            if found is None or not (found[1] or any_level):
                return None
            keys.append(found[0])
        state = member.query(ReadCurrent(keys))
        if state is None:
            return None
        revision, rows = state
        header, cache = member.packer.header(revision), self._cache
        replies = [header if row is None else header + (cache.get(row) or self._pack(row)) for row in rows]
        sizes = [len(reply) for reply in replies]
        if len(rows) < len(keys) or sum(sizes) > room or max(sizes) > SMALL_REPLY_BYTES:
            return None
        tally.started += len(replies)
        tally.handled[0] += len(replies)
        took = tally.now() - arrived  # Also for the reads themselves: the clock costs 1 % of a small batch.
        tally.successes.observe(took * 1e-9, len(replies))
        member.count_ranges(took, True, len(replies))
        return revision, replies

    def _permitted(self, reads: Sequence[tuple[ServerCall, bytes]]) -> Sequence[tuple[ServerCall, bytes]]:
        """The reads whose callers have the permission. Refuse the others."""
        permitted = []
        for call, key in reads:
            refusal = self.member.access.read_refusal(call, key)
            if refusal is None:
                permitted.append((call, key))
            else:
                refuse(call, self.tally, refusal)
        return permitted

    def _pack(self, row: bytes) -> bytes:
        packed = pack_found_key(decode_pair(row))
        if len(row) <= MAX_CACHED_ROW_BYTES:
            self._cache_bytes += 2 * len(row) + 200  # The row, the packed row, and the overhead of the objects.
            if self._cache_bytes > MAX_CACHE_BYTES:
                self._cache, self._cache_bytes = {}, 0
            self._cache[row] = packed
        return packed


class _ReadBatch(PendingCall):
    """Linearizable point reads of one turn, which share one read index. Later reads need a new one."""

    __slots__ = ("point_reads", "reads", "turn")

    def __init__(self, point_reads: PointReads, first: ServerCall) -> None:
        super().__init__(point_reads.member, point_reads.tally, first)
        self.point_reads = point_reads
        self.turn = point_reads.member.group.turn_count
        self.reads: list[tuple[ServerCall, bytes]] = []

    def read(self) -> None:
        self.point_reads.answer(self._take_reads())

    def refuse(self, refusal: Refusal) -> None:
        for call, _ in self._take_reads():
            refuse(call, self.tally, refusal)

    def _take_reads(self) -> list[tuple[ServerCall, bytes]]:
        """Return all reads, and close the batch, so that no later read joins it."""
        if self.point_reads.batch is self:
            self.point_reads.batch = None
        return self.reads
