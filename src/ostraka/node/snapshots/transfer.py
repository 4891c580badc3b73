"""Transfer of snapshots between nodes: one node holds a snapshot, the other pulls it piece by piece.

A piece is a run of rows in key order, with a CRC32C. The puller requests the pieces after its last key. So a lost, late
or doubled answer costs only a repetition, and the transfer resumes after a broken connection. Snapshots are held in
memory only: after a crash of either side, another one is pulled from the beginning.

The size of a piece is bounded, and so is the time for which it blocks an event loop. The number of pieces for each
request follows the link: see `Window`. A request is repeated only if no bytes arrive.

If sources may lie, the snapshot's digest is certified: see `CertifiedPull`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import google_crc32c
import msgspec

from ostraka.model.effects import FetchSnapshot
from ostraka.model.ids import SECOND, Duration, GroupId, Index, Instant, NodeId
from ostraka.model.machine import Machine
from ostraka.model.pieces import Piece, decode_pieces, digest_of_pieces, digest_of_sum, row_hash
from ostraka.model.requests import SnapshotMeta
from ostraka.model.window import MIN_WINDOW_BYTES, SMALL_MESSAGE_BYTES, Window
from ostraka.node.clock import Timer
from ostraka.node.snapshots.state_location import APPLIED
from ostraka.transport import wire
from ostraka.transport.network import Channel

if TYPE_CHECKING:
    from ostraka.node.host_core import HostCore
    from ostraka.storage.table.backing import Pinned
    from ostraka.storage.table.table import Table

MAX_CHUNK_ROWS: Final = 2000  # Rows in one piece at most; reading a row takes about a microsecond.
MAX_CHUNKS_PER_REQUEST: Final = 16  # Maximum pieces in one answer. It bounds the memory of both sides.
REQUEST_TIME: Final[Duration] = SECOND  # The time that a request's further pieces may add.
CHUNK_TIMEOUT: Final[Duration] = SECOND  # Time without progress after which a piece is requested again.
CHUNK_TIMEOUT_BYTES: Final = 4 << 20  # Above this size of the largest row, the timeout grows in proportion to the row.
UNUSED_TIMEOUT: Final[Duration] = 60 * SECOND  # A snapshot without requests for this time is released.
PULL_TIMEOUT: Final[Duration] = 15 * SECOND  # A snapshot counts as being pulled for this time after each request.
MAX_CHUNK_TIME: Final[Duration] = PULL_TIMEOUT
"""The longest wait despite progress: a faulty source may send useless bytes."""
MAX_ATTEMPTS: Final = 5  # Requests for one piece before the next source is tried.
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

    def chunk(self, ask: wire.AskChunk, now: Instant) -> wire.Chunk:
        """The piece after the key `ask.after`, with at least one row if there is any."""
        return self.chunk_and_rest(ask, now)[0]

    def chunk_and_rest(self, ask: wire.AskChunk, now: Instant) -> tuple[wire.Chunk, wire.AskChunk | None]:
        """The first piece of a request, and the request for its other pieces."""
        self.used = now
        if ask.after is None and self._pieces is not None:
            data = _encode([(b"", self._pieces)])
            return wire.Chunk(ask.group, ask.pull, None, data, google_crc32c.value(data), False), None
        pairs: list[tuple[bytes, bytes]] = []
        size = 0
        last = True
        for key, value in self._pinned.scan(b"" if ask.after is None else ask.after + b"\x00", None):
            if size >= self._chunk_bytes or len(pairs) >= MAX_CHUNK_ROWS:
                last = False
                break
            pairs.append((key, value))
            size += len(key) + len(value)
        data = _encode(pairs)
        # A piece with a huge row counts as several.
        left = 0 if last else min(ask.pieces, MAX_CHUNKS_PER_REQUEST) - max(1, size // MIN_WINDOW_BYTES)
        rest = msgspec.structs.replace(ask, after=pairs[-1][0], pieces=left) if left > 0 else None
        return wire.Chunk(ask.group, ask.pull, ask.after, data, google_crc32c.value(data), last, left > 0), rest

    def in_use(self, now: Instant) -> bool:
        """True if a member is pulling this snapshot, or has just pulled it and still needs the log after it."""
        return now < self.used + PULL_TIMEOUT

    def release(self) -> None:
        """Release the snapshot."""
        self._pinned.release()


class HeldSnapshots:
    """The snapshots that one group holds for other members. The latest one is the last."""

    def __init__(self, chunk_bytes: int) -> None:
        self.states: Final[list[HeldSnapshot]] = []
        self._chunk_bytes: Final = chunk_bytes

    def hold(self, meta: SnapshotMeta, pinned: Pinned, now: Instant, pieces: bytes | None = None) -> None:
        """Add a snapshot, and release the earlier ones.

        For a certified snapshot (`pieces`), the previous one and those that are being pulled are not released.
        """
        certified = pieces is not None
        kept = self.states[-1:] + [held for held in self.states[:-1] if held.in_use(now)] if certified else []
        for held in self.states:
            if held not in kept:
                held.release()
        self.states[:] = [held for held in self.states if held in kept]
        asked = now - PULL_TIMEOUT if certified else now  # A checkpoint's snapshot has had no request yet.
        self.states.append(HeldSnapshot(meta, pinned, self._chunk_bytes, asked, pieces))

    def let_go(self, unused_since: Instant | None) -> list[Index]:
        """Release all snapshots, or only those without a request since this instant. Returns their indexes."""
        gone = [held for held in self.states if unused_since is None or held.used <= unused_since]
        for held in gone:
            held.release()
            self.states.remove(held)
        return [held.meta.index for held in gone]

    def chunk(self, ask: wire.AskChunk, now: Instant) -> tuple[wire.Chunk | wire.NoChunk, wire.AskChunk | None]:
        """The first answer to a request, and the request for the other pieces."""
        for held in self.states:
            if held.meta.position == (ask.epoch, ask.index):
                return held.chunk_and_rest(ask, now)
        return wire.NoChunk(ask.group, ask.pull), None

    def in_use(self, now: Instant) -> list[Index]:
        """Indexes of the snapshots that are being pulled, or have just been pulled."""
        return [held.meta.index for held in self.states if held.in_use(now)]


class SnapshotPull:
    """Pulls one snapshot into a new table, from one source after the other."""

    def __init__(
        self,
        host: HostCore,
        group: GroupId,
        wanted: FetchSnapshot,
        table: Table,
        ended: Callable[[SnapshotMeta], None],
    ) -> None:
        self.meta: Final = wanted.meta
        self.table: Final = table
        self.complete = False
        self._group: Final = group
        self._sources = list(wanted.sources)
        self._clock: Final = host.clock
        self._network: Final = host.network
        self._ended: Final = ended
        self._number: Final = host.dice.getrandbits(63)
        self._links: Final = host.connected
        self._unless_stalled: Final = host.unless_stalled
        self._chunk_timeout: Final = CHUNK_TIMEOUT * max(1, host.largest_row // CHUNK_TIMEOUT_BYTES)
        self._after: bytes | None = None
        self._attempts = 0
        self._answers = False  # True if the present source has answered.
        self._refused = False  # True if a source no longer holds this snapshot.
        self._timer: Timer | None = None
        self._pause: Duration = 0
        self._window: Final = Window(REQUEST_TIME)
        self._asked_at: Instant = 0
        self._taken = 0  # The number of pieces since the last request.
        self._early: Final[dict[bytes | None, wire.Chunk]] = {}  # Pieces that have overtaken an earlier one.

    def start(self, pause: Duration = 0) -> None:
        """Begin to pull. `pause`: the time that is left free for each piece, before the next request."""
        self._pause = pause
        self._ask()

    def stop(self) -> None:
        """Stop pulling. `ended` is not called."""
        self._sources.clear()
        if self._timer is not None:
            self._timer.cancel()

    def received(self, sender: NodeId, frame: wire.Chunk | wire.NoChunk) -> None:
        """Handle an answer, if it belongs to the open request."""
        if frame.pull != self._number or sender not in self._sources or self.complete:
            return
        has_room = len(self._early) < MAX_CHUNKS_PER_REQUEST
        if isinstance(frame, wire.NoChunk):
            self._refused = True
            if sender == self._sources[0]:
                self._next_source()
            else:
                self._sources.remove(sender)
        elif frame.after == self._after and (sender == self._sources[0] or not self._answers):
            if sender != self._sources[0]:
                self._early.clear()
            self._sources.remove(sender)
            self._sources.insert(0, sender)
            self._answers = True
            self._early[frame.after] = frame
            self._take_all()
        elif sender == self._sources[0] and (frame.after or b"") > (self._after or b"") and has_room:
            self._early[frame.after] = frame

    def _take_all(self) -> None:
        """Take the received pieces that continue the table. Then wait for the next one, or request it."""
        while (chunk := self._early.pop(self._after, None)) is not None:
            if google_crc32c.value(chunk.pairs) != chunk.checksum:
                self._ask_again()
                return
            if not self._take(chunk):
                return
            self._attempts, self._taken, more = 0, self._taken + 1, chunk.more
        if more and self._taken < MAX_CHUNKS_PER_REQUEST:
            self._wait(self._clock.now())
        else:
            self._ask_for_more()

    def _ask_for_more(self) -> None:
        self._window.answered(self._taken * MIN_WINDOW_BYTES, self._clock.now() - self._asked_at)
        if self._pause:
            self._set_timer(self._taken * self._pause, lambda: self._unless_stalled(self._ask))
        else:
            self._unless_stalled(self._ask)

    def _take(self, chunk: wire.Chunk) -> bool:
        """Add a piece to the table. Returns True if the pull needs the piece after it, from the same source."""
        pairs = _decode_pairs(chunk.pairs)
        for key, value in pairs:
            self.table.put(key, value)
        self.table.commit()
        if chunk.last or not pairs:
            self.complete = True
            self._end()
            return False
        self._after = pairs[-1][0]
        return True

    def _ask(self) -> None:
        """Request the next pieces from one source. If it doesn't answer, or others refused, ask all sources."""
        self._attempts += 1
        self._asked_at, self._taken = self._clock.now(), 0
        self._early.clear()
        pieces = self._window.size // MIN_WINDOW_BYTES if self._answers else 1
        ask = wire.AskChunk(self._group, self._number, self.meta.index, self.meta.epoch, self._after, pieces)
        alone = self._answers or (self._attempts == 1 and not self._refused)
        for source in self._sources[:1] if alone else self._sources:
            self._network.send(source, wire.encode(ask), Channel.BULK)
        self._wait(self._asked_at)

    def _wait(self, since: Instant) -> None:
        """Wait for the next piece, which is expected since this time."""
        self._set_timer(self._chunk_timeout, partial(self._no_answer, since, self._received_bytes()))

    def _set_timer(self, delay: Duration, callback: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.call_at(self._clock.now() + delay, callback)

    def _received_bytes(self) -> int:
        return sum([self._network.bulk_bytes_from(source) for source in self._sources])

    def _no_answer(self, since: Instant, received_before: int) -> None:
        """Handle a timeout.

        Wait longer if bytes arrive: they belong to the piece, or to those of other groups before it.
        """
        if not self._sources or self.complete:
            return
        has_progress = self._received_bytes() > received_before + SMALL_MESSAGE_BYTES
        if has_progress and self._clock.now() < since + MAX_CHUNK_TIME:
            self._wait(since)
        else:
            self._ask_again()

    def _ask_again(self) -> None:
        """Repeat the request after a missing or damaged answer, or try the next source.

        If a source has released the snapshot, there is a newer one, so silent sources are given up sooner.
        """
        self._window.timed_out(self._window.size)
        asked = self._sources[:1] if self._answers else self._sources
        hopeful = any(source in self._links for source in asked) and (self._answers or not self._refused)
        if self._attempts < (MAX_ATTEMPTS if hopeful else MAX_HOPELESS_ATTEMPTS):
            self._ask()
        elif self._answers:
            self._next_source()
        else:
            self._sources.clear()
            self._end()

    def _next_source(self) -> None:
        self._sources.pop(0)
        self._attempts, self._answers = 0, False
        if self._sources:
            self._ask()
        else:
            self._end()

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._ended(self.meta)


class CertifiedPull(SnapshotPull):
    """Pulls a snapshot whose digest is certified, from sources that may lie.

    The list of pieces comes first, and is checked against the digest. Each piece is verified when it arrives. After a
    wrong piece, its source is dropped, and the next source begins with that piece. Rows that can be derived from
    others, such as indexes, are not transferred but rebuilt.
    """

    def __init__(
        self,
        host: HostCore,
        group: GroupId,
        wanted: FetchSnapshot,
        table: Table,
        ended: Callable[[SnapshotMeta], None],
        make_machine: Callable[[Table], Machine],
    ) -> None:
        super().__init__(host, group, wanted, table, ended)
        self._host: Final = host
        self._make_machine: Final = make_machine
        self._pieces: deque[Piece] | None = None  # Pieces that are not complete yet. None: the list was not received.
        self._keys: list[bytes] = []  # Received keys of the first incomplete piece.
        # Of the received rows of that piece: the size in bytes, and the sum of the hashes.
        self._size = self._sum = 0

    def _take(self, chunk: wire.Chunk) -> bool:
        try:
            pairs = _decode_pairs(chunk.pairs)
            if self._pieces is None:
                self._pieces = self._listed(pairs)
            else:
                self._verify(self._pieces, pairs, chunk.last)
        except (WrongPiece, msgspec.DecodeError):
            self._host.say(f"member {self._sources[0]:x} sends another state than is certified: it is asked no more")
            self._next_source()
            return False
        self.table.commit()
        if not self._pieces:
            self.complete = True
            run_in_steps(self._host, self._derive())
            return False
        self._after = self._keys[-1] if self._keys else self._pieces[0].after
        if chunk.more and pairs and self._after != pairs[-1][0]:  # The source continues with derived rows.
            self._attempts = 0
            self._ask_for_more()
            return False
        return True

    def _next_source(self) -> None:
        """Try the next source, and drop the rows of the incomplete piece."""
        for key in self._keys:
            self.table.delete(key)
        self._keys, self._size, self._sum = [], 0, 0
        self._after = self._pieces[0].after if self._pieces else None
        super()._next_source()

    def _listed(self, pairs: Sequence[tuple[bytes, bytes]]) -> deque[Piece]:
        if len(pairs) != 1 or digest_of_pieces(pairs[0][1]) != self.meta.digest:
            raise WrongPiece
        return deque(decode_pieces(pairs[0][1]))

    def _verify(self, pieces: deque[Piece], pairs: Sequence[tuple[bytes, bytes]], last: bool) -> None:
        """Verify these rows and add them to the table, as far as they belong to listed pieces. Raises WrongPiece."""
        size = sum([len(key) + len(value) for key, value in pairs])
        if not last and size < self._host.upkeep.chunk_bytes and len(pairs) < MAX_CHUNK_ROWS:
            raise WrongPiece  # With tiny answers, a faulty member could delay the transfer for ever.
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

    def _derive(self) -> Iterator[None]:
        """Rebuild the rows that are derived from others, in steps, and end the pull."""
        for _ in self._make_machine(self.table).rebuild_indexes(self.table):
            if not self._sources:
                return  # The pull was stopped.
            yield
        self.table.put(APPLIED, _encode(self.meta))
        self.table.commit()
        self._end()


class WrongPiece(Exception):
    """Raised if a received piece differs from the certified one."""


def run_in_steps(host: HostCore, work: Iterator[None]) -> None:
    """Run the steps of `work`, the first at once, and each later one in its own turn of the event loop."""
    if not host.stopped and next(work, work) is None:
        host.clock.call_soon(lambda: run_in_steps(host, work))
