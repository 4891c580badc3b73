"""Transfer of snapshots between nodes: one node holds a snapshot, the other pulls it chunk by chunk.

A chunk is a run of rows in key order, with a CRC32C. The puller requests the chunks after its last key. So a lost, late
or doubled response costs only a repetition, and the transfer resumes after a broken connection. Snapshots are held in
memory only: after a crash of either side, another one is pulled from the beginning.

The size of a chunk is bounded, and so is the time for which it blocks an event loop. The number of chunks for each
request follows the link: see `Window`. A request is repeated only if no bytes arrive.

If sources may lie, the snapshot's digest is certified: see `CertifiedPull`.

A member reports its available disk space in its first request for a snapshot. The source refuses to send a snapshot
that would not fit. Its estimate may be too high, so a refused member later tries with half of its free space.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import google_crc32c
import msgspec

from ostraka.database.commands import ReadStatus
from ostraka.database.features import Feature
from ostraka.database.machine import Database
from ostraka.database.rows.stubs import HAS_STUBS
from ostraka.model.effects import FetchSnapshot
from ostraka.model.ids import SECOND, Duration, GroupId, Instant, NodeId
from ostraka.model.machine import Machine
from ostraka.model.pieces import Piece, decode_pieces, digest_of_pieces, digest_of_sum, row_hash
from ostraka.model.requests import SnapshotMeta
from ostraka.model.window import MIN_WINDOW_BYTES, SMALL_MESSAGE_BYTES, Window
from ostraka.node.basics.state_location import APPLIED
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel

if TYPE_CHECKING:
    from ostraka.node.host_core import HostCore
    from ostraka.storage.table.backing import Pinned
    from ostraka.storage.table.table import Table

MAX_CHUNK_ROWS: Final = 2000  # Rows in one chunk at most; reading a row takes about a microsecond.
MAX_CHUNKS_PER_REQUEST: Final = 16  # Maximum chunks in one response. It bounds the memory of both sides.
REQUEST_TIME: Final[Duration] = SECOND  # The time that a request's additional chunks may add.
CHUNK_TIMEOUT: Final[Duration] = SECOND  # Time without progress after which a chunk is requested again.
CHUNK_TIMEOUT_BYTES: Final = 4 << 20  # Above this size of the largest row, the timeout grows in proportion to the row.
UNUSED_TIMEOUT: Final[Duration] = 60 * SECOND  # A snapshot without requests for this time is released.
PULL_TIMEOUT: Final[Duration] = 15 * SECOND  # A snapshot counts as being pulled for this time after each request.
MAX_CHUNK_TIME: Final[Duration] = PULL_TIMEOUT
"""The longest wait despite progress: a faulty source may send useless bytes."""
MAX_ATTEMPTS: Final = 5  # Requests for one chunk before the next source is tried.
SILENCE_DIVISOR: Final = 10  # The last source may also be silent for this fraction of the time that a pull has run.
MAX_HOPELESS_ATTEMPTS: Final = 2  # The same for a source that is not connected, or if others released the snapshot.

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_pairs: Final = msgspec.msgpack.Decoder(tuple[tuple[bytes, bytes], ...]).decode


class HeldSnapshot:
    """A snapshot that other members can pull."""

    def __init__(
        self, meta: SnapshotMeta, pinned: Pinned, chunk_bytes: int, now: Instant, pieces: bytes | None = None
    ) -> None:
        """`pieces`: the encoded list of pieces that `meta.digest` certifies, if there is a digest. It is sent first."""
        self.meta: Final = meta
        self._pieces: Final = pieces
        self._chunk_bytes: Final = chunk_bytes
        self.used = now  # Time of the last request.
        self._pinned: Final = pinned

    def chunk(self, request: wire.ChunkRequest, now: Instant) -> wire.Chunk:
        """The chunk after the key `request.after`, with at least one row if there is any."""
        return self.chunk_and_rest(request, now)[0]

    def chunk_and_rest(self, request: wire.ChunkRequest, now: Instant) -> tuple[wire.Chunk, wire.ChunkRequest | None]:
        """The first chunk of a request, and the request for its other chunks."""
        self.used = now
        if request.after is None and self._pieces is not None:
            data = _encode([(b"", self._pieces)])
            return wire.Chunk(request.group, request.pull, None, data, google_crc32c.value(data), False), None
        start = b"" if request.after is None else request.after + b"\x00"
        pairs, size, last = self._pinned.page(start, MAX_CHUNK_ROWS, self._chunk_bytes)
        data = _encode(pairs)
        # A chunk with a huge row counts as several.
        left = 0 if last else min(request.pieces, MAX_CHUNKS_PER_REQUEST) - max(1, size // MIN_WINDOW_BYTES)
        rest = msgspec.structs.replace(request, after=pairs[-1][0], pieces=left) if left > 0 else None
        return wire.Chunk(
            request.group, request.pull, request.after, data, google_crc32c.value(data), last, left > 0
        ), rest

    def in_use(self, now: Instant) -> bool:
        """True if a member is pulling this snapshot, or has just pulled it and still needs the log after it."""
        return now < self.used + PULL_TIMEOUT

    def release(self) -> None:
        """Release the snapshot."""
        self._pinned.release()


class SnapshotPull:
    """Pulls one snapshot into a new table, from one source after the other."""

    def __init__(self, host: HostCore, group: GroupId, wanted: FetchSnapshot, table: Table) -> None:
        self.meta: Final = wanted.meta
        self.table: Final = table
        self.complete = False
        self.free_bytes: int | None = None  # See `ChunkRequest.room`.
        self._host: Final = host
        self._group: Final = group
        self._sources: Final = list(wanted.sources)  # The first one is the current source.
        self._number: Final = host.rng.getrandbits(63)
        self._window: Final = Window(REQUEST_TIME)
        self._began: Final = host.clock.now()
        self._patient_until: Instant = self._began
        self._after: bytes | None = None
        self._answers = False  # True if the current source has answered.
        self._refused = False  # True if a source no longer holds this snapshot.
        # The responses to the open request, by the key after which they continue. They may overtake each other.
        self._arrived: Final[dict[bytes | None, wire.Chunk | wire.NoChunk]] = {}
        self._wake: Callable[[], None] = lambda: None

    def received(self, sender: NodeId, frame: wire.Chunk | wire.NoChunk) -> None:
        """Keep a response, if it belongs to the open request."""
        if frame.pull != self._number or sender not in self._sources or self.complete:
            return
        is_current, has_capacity = sender == self._sources[0], len(self._arrived) < MAX_CHUNKS_PER_REQUEST
        if isinstance(frame, wire.NoChunk):
            self._refused = True
            if is_current:
                self._arrived[self._after] = frame
            else:
                self._sources.remove(sender)
        elif frame.after == self._after and (is_current or not self._answers):
            if not is_current:
                self._arrived.clear()
            self._sources.remove(sender)
            self._sources.insert(0, sender)
            self._answers, self._arrived[frame.after] = True, frame
        elif is_current and (frame.after or b"") > (self._after or b"") and has_capacity:
            self._arrived[frame.after] = frame
        if self._after in self._arrived:
            self._wake()

    def run(self, pause: Duration) -> Waits[None]:
        """Pull until the table is complete, or no source is left. `pause`: the time left free for each chunk."""
        while self._sources and not self.complete:
            try:
                yield from self._use_source(pause)
            except (WrongPiece, msgspec.DecodeError):
                faulty_source = self._sources[0]
                self._host.say(f"member {faulty_source:x} sends another state than is certified: it is asked no more")
            self._drop_source()

    def _use_source(self, pause: Duration) -> Waits[None]:
        """Request chunks until the table is complete, or the current source fails."""
        host, attempts = self._host, 0
        while True:
            self._ask(everybody=not self._answers and (attempts > 0 or self._refused))
            attempts, asked_at, taken, more = attempts + 1, host.clock.now(), 0, True
            while more and (response := (yield from self._next_response())) is not None:
                if isinstance(response, wire.NoChunk):
                    return
                attempts, taken = 0, taken + 1
                self._note_progress()
                more = self._take(response) and taken < MAX_CHUNKS_PER_REQUEST
                if self.complete:
                    return
            if not more:
                self._window.answered(taken * MIN_WINDOW_BYTES, host.clock.now() - asked_at)
                if pause:
                    yield Pause(taken * pause)
                if host.store.stalled():
                    yield Wait(host.unless_stalled)
                continue
            self._window.timed_out(self._window.size)
            if attempts >= self._max_attempts() and host.clock.now() >= self._patient_until:
                if not self._answers:
                    self._sources.clear()  # All were asked.
                return

    def _note_progress(self) -> None:
        """Giving up the last source loses all chunks. So the longer a pull has run, the longer it waits for it."""
        if len(self._sources) == 1:
            now = self._host.clock.now()
            self._patient_until = now + min((now - self._began) // SILENCE_DIVISOR, UNUSED_TIMEOUT)

    def _drop_source(self) -> None:
        del self._sources[:1]
        self._answers = False

    def _ask(self, everybody: bool) -> None:
        """Request the next chunks, from the current source or from all."""
        self._arrived.clear()
        chunks = self._window.size // MIN_WINDOW_BYTES if self._answers else 1
        free_bytes = self.free_bytes if self._after is None else None
        request = wire.ChunkRequest(
            self._group, self._number, self.meta.index, self.meta.epoch, self._after, chunks, free_bytes
        )
        for source in self._sources if everybody else self._sources[:1]:
            self._host.network.send(source, wire.encode(request), Channel.BULK)

    def _next_response(self) -> Waits[wire.Chunk | wire.NoChunk | None]:
        """The response that continues the table. None: it is missing or damaged.

        Wait longer if bytes arrive: they belong to the chunk, or to those of other groups before it.
        """
        clock = self._host.clock
        deadline, has_progress = clock.now() + MAX_CHUNK_TIME, True
        while self._after not in self._arrived and has_progress and clock.now() < deadline:
            before = self._received_bytes()
            yield Wait(self._await_response)
            has_progress = self._received_bytes() > before + SMALL_MESSAGE_BYTES
        response = self._arrived.pop(self._after, None)
        is_damaged = isinstance(response, wire.Chunk) and google_crc32c.value(response.pairs) != response.checksum
        return None if is_damaged else response

    def _await_response(self, wake: Callable[[], None]) -> None:
        host, self._wake = self._host, wake
        host.clock.call_at(host.clock.now() + CHUNK_TIMEOUT * max(1, host.largest_row // CHUNK_TIMEOUT_BYTES), wake)

    def _received_bytes(self) -> int:
        return sum([self._host.network.bulk_bytes_from(source) for source in self._sources])

    def _max_attempts(self) -> int:
        """If a source has released the snapshot, there is a newer one, so silent sources are given up sooner."""
        is_linked = not self._host.connected.isdisjoint(self._sources[:1] if self._answers else self._sources)
        return MAX_ATTEMPTS if is_linked and (self._answers or not self._refused) else MAX_HOPELESS_ATTEMPTS

    def _take(self, chunk: wire.Chunk) -> bool:
        """Add a chunk to the table. Returns True if the next one comes without another request."""
        pairs = _decode_pairs(chunk.pairs)
        self.table.put_all(pairs)
        if chunk.allows_stubs or self.table.get(HAS_STUBS) is not None:
            self._host.store.use_newest_format()  # A new member learns the cluster's version only after the pull.
        self.table.commit()
        self.complete = chunk.last or not pairs
        self._after = pairs[-1][0] if pairs else None
        return chunk.more


class CertifiedPull(SnapshotPull):
    """Pulls a snapshot whose digest is certified, from sources that may lie.

    The list of pieces comes first, and is checked against the digest. Each piece is verified when it arrives. After a
    wrong piece, its source is dropped, and the next source begins with that piece. Rows that can be derived from
    others, such as indexes, are not transferred but rebuilt.
    """

    def __init__(
        self, host: HostCore, group: GroupId, wanted: FetchSnapshot, table: Table, machine: Callable[[Table], Machine]
    ) -> None:
        super().__init__(host, group, wanted, table)
        self._make_machine: Final = machine
        self._pieces: deque[Piece] | None = None  # Pieces that are not complete yet. None: the list was not received.
        self._keys: list[bytes] = []  # Received keys of the first incomplete piece.
        # Of the received rows of that piece: the size in bytes, and the sum of the hashes.
        self._size = self._sum = 0

    def run(self, pause: Duration) -> Waits[None]:
        yield from super().run(pause)
        if self.complete:
            machine = self._make_machine(self.table)
            if isinstance(machine, Database) and Feature.STUBS.is_in(_cluster_version(machine, self.table)):
                self._host.store.use_newest_format()
            for _ in machine.rebuild_indexes(self.table):
                self.table.commit()
                yield Wait(self._host.unless_stalled) if self._host.store.stalled() else Pause(0)
            self.table.put(APPLIED, _encode(self.meta))
            self.table.commit()

    def _take(self, chunk: wire.Chunk) -> bool:
        pairs = _decode_pairs(chunk.pairs)
        if self._pieces is None:
            self._pieces = self._listed(pairs)
        else:
            self._verify(self._pieces, pairs, chunk.last)
        self.table.commit()
        if not self._pieces:
            self.complete = True
            return False
        self._after = self._keys[-1] if self._keys else self._pieces[0].after
        return chunk.more and self._after == pairs[-1][0]  # Otherwise the source continues with derived rows.

    def _drop_source(self) -> None:
        """Drop the rows of the incomplete piece, too."""
        for key in self._keys:
            self.table.delete(key)
        self._keys, self._size, self._sum = [], 0, 0
        self._after = self._pieces[0].after if self._pieces else None
        super()._drop_source()

    def _listed(self, pairs: Sequence[tuple[bytes, bytes]]) -> deque[Piece]:
        if len(pairs) != 1 or digest_of_pieces(pairs[0][1]) != self.meta.digest:
            raise WrongPiece
        return deque(decode_pieces(pairs[0][1]))

    def _verify(self, pieces: deque[Piece], pairs: Sequence[tuple[bytes, bytes]], last: bool) -> None:
        """Verify these rows and add them to the table, as far as they belong to listed pieces. Raises WrongPiece."""
        size = sum([len(key) + len(value) for key, value in pairs])
        if not last and size < self._host.flush_policy.chunk_bytes and len(pairs) < MAX_CHUNK_ROWS:
            raise WrongPiece  # With tiny responses, a faulty member could delay the transfer for ever.
        before = self._after or b""
        for key, value in pairs:
            if key <= before:
                raise WrongPiece
            before = key
            if not pieces or key <= pieces[0].after:
                return  # The remaining rows are derived from others, and are rebuilt here.
            self.table.put(key, value)
            self._keys.append(key)
            self._size += len(key) + len(value)
            self._sum += row_hash(key, value)
            if key > pieces[0].upto or self._size > pieces[0].size:
                raise WrongPiece
            if self._size == pieces[0].size:
                if digest_of_sum(self._sum) != pieces[0].digest:
                    raise WrongPiece
                pieces.popleft()
                self._keys, self._size, self._sum = [], 0, 0
        if last and pieces:
            raise WrongPiece


def _cluster_version(database: Database, table: Table) -> int:
    return int(database.read(ReadStatus(), table).cluster_version)


class WrongPiece(Exception):
    """Raised if a received piece differs from the certified one."""
