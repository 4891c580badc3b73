"""Range reads of many keys, done in small pieces so that other requests don't have to wait.

A turn is one pass of the event loop. In each turn, all range reads together read a limited number of rows. A read that
takes longer than `MAX_TURN_TIME` continues in later turns, over a pinned view of the state. At most `MAX_PINNED_READS`
reads hold such a view at the same time. Other long reads wait until one of these has finished, and then start again.

The clients are served in rotation. A client gets no further long reply until it has read the previous one. So the
server holds at most one such reply for each client, and further requests cost almost nothing until the client reads.
All reads share one `ReadMemory`, until their replies are sent. A read that finds it full waits, and starts again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from functools import partial
from io import BytesIO
from typing import Final

import msgspec

from ostraka.api.packing import pack_more_keys, pack_stream_part
from ostraka.database.commands import (
    DatabaseStatus,
    Failure,
    KeyValue,
    ListDeletions,
    Range,
    RangeDone,
    ReadStatus,
    Txn,
)
from ostraka.database.deletions.view import without_hidden
from ostraka.database.etcd_enums import SortTarget
from ostraka.database.mvcc import (
    BYTES_PER_ROW_COST,
    UNLIMITED_ROWS,
    current_rows,
    decode_pair,
    ends_at_limit,
    read_in_pieces,
    revision_error,
    rows_at_revision,
)
from ostraka.errors import Overloaded, StorageError
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.model.machine import TableView
from ostraka.server.auth.access import AccessControl, refusal_of
from ostraka.server.kv.range_counts import RangeCounts
from ostraka.server.process.allocator import MAX_UNUSED_BYTES, release_unused_memory
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.runner import answer
from ostraka.sharding.read_memory import MAX_READ_BYTES, SMALL_READ_BYTES, Share
from ostraka.storage.table.backing import Pair
from ostraka.translation.operations import txn_response
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.connection import Connection
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall
from ostraka.transport.http2.stream import MAX_UNSENT_BYTES

ROWS_PER_TURN: Final = 250
"""Maximum number of rows that are read in one turn, and in one piece of a read."""

COLD_ROWS: Final = 4
"""Rows between two readings of the clock while reads go to the disk, since each row may wait for it."""

NANOSECONDS_PER_ROW: Final = 2_000
"""The time of reading one row, charged to the client."""

CALL_COST: Final = 20
"""The fixed cost of a range read, in rows."""

KEYS_PER_PART: Final = 2 * ROWS_PER_TURN
"""Maximum number of keys that are packed in one piece. A large key-value pair counts as several."""

CLIENT_BYTES_PER_TURN: Final = 1 << 20
"""Approximate maximum size of the long replies to one client in one turn, in bytes."""

TXN_COST: Final = 100
"""The cost of a read-only transaction, in rows."""

MAX_TURN_TIME: Final = MILLISECOND // 2
"""Approximate maximum time of the range reads in one turn. If other clients are active, a pause follows the turn."""

CLIENT_CHECK_INTERVAL: Final = 2 * MILLISECOND
"""Interval of the checks for clients that have read their replies. It is used while all range reads wait for them."""

MAX_PINNED_READS: Final = 8
"""Maximum number of long reads at the same time. Each holds a pinned view of the table, and the rows found so far."""

RANGE_TOO_LARGE: Final[Refusal] = (
    Status.RESOURCE_EXHAUSTED,
    f"ostraka: this range has more than {MAX_READ_BYTES >> 20} MiB of values: ask with a limit and without an order, "
    "and continue after the last key",
)


class RangeReader:
    """Reads the ranges that the clients of one member request."""

    def __init__(self, member: Member) -> None:
        self.counts: Final = RangeCounts(member.group)
        self.member: Final = member
        self._rows_left = ROWS_PER_TURN  # Rows that this turn may still read.
        self._time_used: Duration = 0  # The time that this turn has used.
        self._turn_is_due = False  # True if a call of `_schedule_turn` or `_run_turn` is scheduled.
        self._check_is_due = False  # True if a call of `_check_clients` is scheduled.
        self._last_was_new = False  # True if the last piece was the first one of a new read.
        self._new_reads: Final = _ReadQueue()
        self._long_reads: Final = _ReadQueue()  # Reads that need more than one piece.
        self._pinned_reads: Final[deque[_RangeRead]] = deque()  # Long reads that have started.
        # After a streamed read has sent more bytes than this, it waits until its client has read them. 0: it waits
        # after each part, because the parts can be very large.
        self._max_unread_bytes: Final = (
            CLIENT_BYTES_PER_TURN if member.max_request_bytes <= MAX_UNSENT_BYTES // 2 else 0
        )

    def answer(self, rpc: Rpc, query: Range) -> None:
        """Answer a range request."""
        self._start(_RangeRead(self, rpc, query))

    def stream(self, rpc: Rpc, query: Range) -> None:
        """Answer with a stream of parts; with one part if only the count is requested, or another order of the keys."""
        whole = query.count_only or query.sort_target != SortTarget.KEY
        self._start((_SinglePartRead if whole else _StreamedRead)(self, rpc, query))

    def answer_txn(self, rpc: Rpc, txn: Txn) -> None:
        """Answer a read-only transaction."""
        self._start(_TxnRead(self, rpc, txn))

    def _start(self, reading: _RangeRead) -> None:
        """Start a read from the local state, now or in a later turn."""
        self._new_reads.add(reading)
        if not self._turn_is_due:
            self._begin_turn()
        self._do_pieces()

    def _begin_turn(self) -> None:
        self._turn_is_due = True
        self._rows_left, self._time_used = ROWS_PER_TURN, 0
        self.member.host.clock.call_soon(self._schedule_turn)

    def _schedule_turn(self) -> None:
        clock = self.member.host.clock
        if rest := self.member.pause_after_reads(self._time_used):
            clock.call_at(clock.now() + rest, self._run_turn)
        else:
            self._run_turn()

    def _run_turn(self) -> None:
        self._turn_is_due = False
        self._new_reads.requeue_clients()
        self._long_reads.requeue_clients()
        if self._new_reads.ready or self._long_reads.ready or self._pinned_reads:
            self._begin_turn()
            self._do_pieces()
        elif (self._new_reads or self._long_reads) and not self._check_is_due:
            self._check_is_due = True
            self._check_later(self._check_clients)

    def _check_clients(self) -> None:
        self._check_is_due = False
        if not self._turn_is_due:
            self._run_turn()

    def _do_pieces(self) -> None:
        """Do pieces of new and of long reads in alternation until the turn is used up."""
        while self._rows_left > 0:
            if len(self._pinned_reads) < MAX_PINNED_READS and (long := self._long_reads.next()) is not None:
                self._pinned_reads.append(long)
            new = None if self._pinned_reads and self._last_was_new else self._new_reads.next()
            self._last_was_new = new is not None
            if new is not None:
                self._do_piece(new, self._continue_later)
            elif self._pinned_reads:
                self._do_piece(self._pinned_reads.popleft(), self._pinned_reads.append)
            else:
                return

    def _continue_later(self, reading: _RangeRead) -> None:
        """Continue this read in later turns.

        If too many long reads have started, this one releases its view of the state, waits, and then starts again.
        """
        if len(self._pinned_reads) < MAX_PINNED_READS and not self._long_reads:
            self._pinned_reads.append(reading)
        else:
            reading.restart()
            self._long_reads.add(reading)

    def _wait_for_client(self, reading: _RangeRead) -> None:
        """Pause a streamed read until its client has read all sent parts. A paused read holds no view of the state."""

        reading.restart()
        reading.call.on_drained = partial(self._resume, reading)

    def _wait_for_memory(self, reading: _RangeRead) -> None:
        """Pause a read until the other large ones have ended. If it started again at once, none might ever end."""
        if reading.call.over:
            return
        if self.member.host.read_memory.is_scarce:
            self._check_later(partial(self._wait_for_memory, reading))
        else:
            self._resume(reading)

    def _resume(self, reading: _RangeRead) -> None:
        self._long_reads.add(reading)
        if not self._turn_is_due:
            self._begin_turn()

    def _release_when_sent(self, call: ServerCall, share: Share) -> None:
        if share.used > SMALL_READ_BYTES and call.unsent and not call.connection.closed:
            self._check_later(partial(self._release_when_sent, call, share))
        else:
            share.clear()

    def _check_later(self, check: Callable[[], None]) -> None:
        clock = self.member.host.clock
        clock.call_at(clock.now() + CLIENT_CHECK_INTERVAL, check)

    def _do_piece(self, reading: _RangeRead, unfinished: Callable[[_RangeRead], None]) -> None:
        clock = self.member.host.clock
        began = clock.now()
        try:
            has_more = reading.do_piece()
        except Overloaded:
            has_more = False
            reading.restart()
            self._wait_for_memory(reading)
        except Exception as error:  # noqa: BLE001
            has_more = False
            reading.cancel()
            reading.call.abort(error)
        if has_more:
            if reading.sent > self._max_unread_bytes and reading.call.unsent:
                self._wait_for_client(reading)
            else:
                unfinished(reading)
        else:
            self._release_when_sent(reading.call, reading.share)
        took = clock.now() - began
        self._time_used += took
        reading.took += took
        if reading.succeeded is not None and not isinstance(reading, _TxnRead):
            self.member.count_ranges(reading.took, reading.succeeded)
        reading.call.connection.spent += reading.cost * NANOSECONDS_PER_ROW
        self._rows_left -= reading.cost if self._time_used < MAX_TURN_TIME else ROWS_PER_TURN


class _ReadQueue:
    """The waiting reads of each client. Clients are served in rotation, except those with an unread long reply."""

    def __init__(self) -> None:
        self.ready: Final[dict[Connection[ServerCall], dict[ServerCall, _RangeRead]]] = {}
        self._clients_behind: Final[dict[Connection[ServerCall], dict[ServerCall, _RangeRead]]] = {}

    def __bool__(self) -> bool:
        return bool(self.ready or self._clients_behind)

    def add(self, reading: _RangeRead) -> None:
        call = reading.call

        def leave() -> None:
            if waiting.pop(call, None) is not None:
                reading.cancel()

        clients = self._clients_behind if call.connection in self._clients_behind else self.ready
        waiting = clients.setdefault(call.connection, {})
        waiting[call] = reading
        call.on_cancel = leave

    def next(self) -> _RangeRead | None:
        """Take the first read of the next client."""
        while self.ready:
            connection = next(iter(self.ready))
            waiting = self.ready.pop(connection)
            if has_unread_reply(connection):
                self._clients_behind[connection] = waiting
            elif waiting:  # `waiting` is empty if all reads of this client were cancelled.
                reading = waiting.pop(next(iter(waiting)))
                reading.call.on_cancel = None
                if waiting:
                    self.ready[connection] = waiting
                return reading
        return None

    def requeue_clients(self) -> None:
        """Put clients that have read their last long reply back into the queue."""
        for connection in [each for each in self._clients_behind if not has_unread_reply(each)]:
            self.ready[connection] = self._clients_behind.pop(connection)


def note_long_reply(call: ServerCall) -> None:
    """Record that the client has not read this long reply yet. It gets no other long reply until it has."""
    if call.unsent:
        call.connection.last_large_reply = call


def has_unread_reply(connection: Connection[ServerCall]) -> bool:
    """True if the client must read earlier replies before it gets another long one."""
    before = connection.last_large_reply
    return (before is not None and before.unsent > 0) or sum(map(len, connection.out)) > CLIENT_BYTES_PER_TURN


UNCOUNTED: Final = "ostraka-uncounted"
"""Metadata of reads with a limit whose replies need no `count`. So the server need not read the rest of the range."""


class _RangeRead:
    """One range read."""

    def __init__(self, reader: RangeReader, rpc: Rpc, query: Range) -> None:
        self.cost = 0  # The cost of the last piece, in rows.
        self.sent = 0  # Bytes of the parts that were sent since the read started or resumed.
        self.took: Duration = 0  # The time of all its pieces.
        self.succeeded: bool | None = None  # None until the read has a result.
        self.call: Final = rpc.call
        self.share: Final = Share(reader.member.host.read_memory)
        self._member: Final = reader.member
        self._counts: Final = reader.counts
        self._rpc: Final = rpc
        self._query: Final = query
        self._pieces = self._read()

    def do_piece(self) -> bool:
        """Do one piece of the read. Returns False if the read is finished. Raises as `Share.add`."""
        self.cost = CALL_COST
        if self.call.over:
            self.cancel()
            return False
        access = self._member.access
        if access.enabled and (refusal := self._permission_refusal(access)) is not None:
            self.cancel()
            self._rpc.refuse(refusal)
            return False
        try:
            next(self._pieces)
        except StopIteration as end:
            self.succeeded = isinstance(end.value, bytes)
            answer(self._rpc, end.value)
            self.cost += len(end.value) // BYTES_PER_ROW_COST
            note_long_reply(self.call)
            return False
        except StorageError as failure:
            self._member.host.fail(failure)
            self._rpc.refuse(SERVER_STOPPED)
            return False
        self.cost = ROWS_PER_TURN
        return True

    def _permission_refusal(self, access: AccessControl) -> Refusal | None:
        """Check the permission again before each piece, since it may change while the read lasts."""
        return access.read_refusal(self.call, self._query.key, self._query.range_end)

    def cancel(self) -> None:
        """Release the view of the state, since the client has stopped waiting."""
        self._pieces.close()
        self.share.clear()

    def restart(self) -> None:
        """Release the view of the state. The next piece of this read is the first one again."""
        self.sent = 0
        self.cancel()
        self._pieces = self._read()

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        member, query = self._member, self._query
        is_uncounted = query.limit > 0 and UNCOUNTED in self.call.head.metadata
        is_cut_off = query.count_only or ends_at_limit(query)  # Otherwise, all keys are read anyway.
        overview, counted = yield from self._count(query, is_cut_off and not is_uncounted)
        if overview is None:
            return SERVER_STOPPED
        if is_uncounted:
            counted = 0
        revision, compacted = overview.revision, overview.compact_revision
        # One scan of the present state always sees the state at one moment. A read at an old revision consists of many
        # scans. It needs a pinned view, because the revision may be compacted between them.
        table = member.group.table
        past = query.range_end and 0 < query.revision < revision
        pinned = _PinnedTable(member, query.revision) if past else None
        visible = self._visible(pinned or table)
        rows = self._rows_per_check(ROWS_PER_TURN // 4 if past else ROWS_PER_TURN)
        try:
            pieces = read_in_pieces(visible, query, revision, compacted, rows, counted)
            found = yield from self._collect(pieces)
        finally:
            if pinned is not None:
                pinned.release()
        if isinstance(found, tuple):
            return found
        if isinstance(found, Failure):
            return found.code, found.message
        self.cost += min(found.count if counted is None else len(found.kvs), ROWS_PER_TURN)
        # The fields of a Protobuf message may come in any order. Here the count comes before most of the keys.
        pairs = deque(found.kvs)
        first = member.packer.range_response(found.revision, _take_part(pairs), found.more, found.count)
        if not pairs:
            return first
        found = RangeDone(revision)  # So each pair is freed once it is packed.
        reply = BytesIO()  # Unlike `join`, it needs no second copy.
        released = reply.write(first)
        while pairs:
            yield
            reply.write(pack_more_keys(_take_part(pairs)))
            if reply.tell() > released + MAX_UNUSED_BYTES:  # The reply is one block, which can't reuse the freed ones.
                released = reply.tell()
                release_unused_memory()
        return reply.getvalue()

    def _rows_per_check(self, usual: int) -> int:
        """The number of rows after which the read checks if its turn has time left."""
        prefetcher = self._member.host.store.prefetcher
        return COLD_ROWS if prefetcher is not None and prefetcher.is_cold(self.call.connection.now) else usual

    def _visible(self, table: TableView) -> TableView:
        return without_hidden(table, self._member.group.query(ListDeletions()), with_gaps=True)

    def _count(self, query: Range, is_needed: bool) -> Generator[None, None, tuple[DatabaseStatus | None, int | None]]:
        """The present status of the store, and the number of keys in the range of this query.

        The number is None if it is not needed, or if the keys must be read to count them.
        """
        clock = self._member.host.clock
        until = clock.now() + MAX_TURN_TIME
        rest, total, first_revision = query.key, 0, 0
        while True:
            overview: DatabaseStatus | None = self._member.query(ReadStatus())
            if overview is None or not is_needed or not query.range_end or self._counts.has_hidden_keys(query):
                return overview, None
            revision = max(query.revision, 0) or overview.revision
            if not query.key or revision_error(revision, overview.revision, overview.compact_revision):
                return overview, None
            count, rest = self._counts.count(rest, query.range_end, revision, overview.revision)
            total, first_revision = total + count, first_revision or revision
            if not rest:
                if revision == first_revision:
                    return overview, total
                rest, total, first_revision = query.key, 0, 0  # Keys have changed. Now one step counts all blocks.
            elif clock.now() >= until:
                yield
                until = clock.now() + MAX_TURN_TIME

    def _collect(
        self, pieces: Generator[int, None, RangeDone | Failure]
    ) -> Generator[None, None, RangeDone | Failure | Refusal]:
        """Return the result of all pieces, or a refusal if it is too large. Yields when a turn has no time left."""
        clock = self._member.host.clock
        until = clock.now() + MAX_TURN_TIME
        while True:
            try:
                size = next(pieces)
            except StopIteration as end:
                found: RangeDone | Failure = end.value
                return found
            if not self.share.add(size - self.share.used):
                return RANGE_TOO_LARGE
            if clock.now() >= until:
                yield
                until = clock.now() + MAX_TURN_TIME


class _SinglePartRead(_RangeRead):
    """A range read whose reply is the only part of a stream."""

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        found = yield from _RangeRead._read(self)
        return pack_stream_part(found) if isinstance(found, bytes) else found


class _StreamedRead(_RangeRead):
    """A range read that sends its reply in parts, before it has read the whole range.

    All parts show the keys at the same revision. So the read can release its view of the state between two parts, and
    continue later with a new view.
    """

    def __init__(self, reader: RangeReader, rpc: Rpc, query: Range) -> None:
        super().__init__(reader, rpc, query)
        self._remaining = query  # The part of the range that has not been sent yet.
        self._keys_sent = 0  # The number of keys that have been sent.
        self._keys_left: int | None = None  # The number of keys in the remaining range, if it is known.
        self._store_revision = 0  # The store's revision when the first part was read.

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        member = self._member
        overview, counted = yield from self._count(self._query, self._query.limit > 0 and not self._keys_sent)
        if overview is None:
            return SERVER_STOPPED
        revision, compacted = overview.revision, overview.compact_revision
        if not self._keys_sent:
            self._store_revision, self._keys_left = revision, counted
            self._remaining = msgspec.structs.replace(self._query, revision=max(self._query.revision, 0) or revision)
        rest = self._remaining
        if refused := revision_error(rest.revision, revision, compacted):
            return refused.code, refused.message
        table = member.group.table
        if rest.revision == revision:
            return (yield from self._send_all(current_rows(self._visible(table), rest.key, rest.range_end)))
        pinned = _PinnedTable(member, rest.revision)
        try:
            rows = rows_at_revision(self._visible(pinned), rest.key, rest.range_end, rest.revision, with_gaps=True)
            return (yield from self._send_all(rows))
        finally:
            pinned.release()

    def _send_all(self, rows: Iterator[bytes]) -> Generator[None, None, bytes | Refusal]:
        """Send these rows in parts, and return the last part."""
        wanted = self._remaining.limit if self._remaining.limit > 0 else UNLIMITED_ROWS
        pairs: list[KeyValue] = []
        behind = 0  # Keys beyond the limit.
        clock, interval = self._member.host.clock, self._rows_per_check(UNLIMITED_ROWS)
        left, until = ROWS_PER_TURN, clock.now() + MAX_TURN_TIME
        for number, row in enumerate(rows, 1):
            if left <= 0 or (number % interval == 0 and clock.now() >= until):
                ready = len(pairs) if row else len(pairs) - 1  # The last key must come with the header.
                if ready > 0 and len(pairs) < wanted:
                    if not self._send(pairs[:ready]):
                        return TOO_MANY_REQUESTS
                    wanted -= ready
                    del pairs[:ready]
                yield
                left, until = ROWS_PER_TURN, clock.now() + MAX_TURN_TIME
            left -= 1 + len(row) // BYTES_PER_ROW_COST
            if not row:
                continue  # A gap.
            if len(pairs) < wanted:
                pair = decode_pair(row)
                pairs.append(msgspec.structs.replace(pair, value=b"") if self._query.keys_only else pair)
            elif self._keys_left is None:
                behind += 1
            else:
                behind = self._keys_left - len(pairs)
                break
        return self._last(pairs, behind)

    def _send(self, pairs: list[KeyValue]) -> bool:
        """Send a part that isn't the last one. Return False if the clients have too many unread replies."""
        call, unread, part = self.call, self._member.unread, pack_stream_part(pack_more_keys(pairs))
        if not unread.has_room(call, len(part)):
            return False
        call.send(part)
        if call.unsent:
            unread.total += len(part)
            note_long_reply(call)
        self.sent += len(part)
        self._keys_sent += len(pairs)
        self._keys_left = None if self._keys_left is None else self._keys_left - len(pairs)
        limit = self._remaining.limit - len(pairs) if self._remaining.limit > 0 else 0
        self._remaining = msgspec.structs.replace(self._remaining, key=pairs[-1].key + b"\0", limit=limit)
        return True

    def _last(self, pairs: list[KeyValue], behind: int) -> bytes:
        """The last part of the reply. Only this part has the fields `more` and `count` of the whole range."""
        more, count = behind > 0, self._keys_sent + len(pairs) + behind
        return pack_stream_part(self._member.packer.range_response(self._store_revision, pairs, more, count))


class _TxnRead(_RangeRead):
    """A read-only transaction, which is done in one piece."""

    def __init__(self, reader: RangeReader, rpc: Rpc, txn: Txn) -> None:
        super().__init__(reader, rpc, Range(b""))
        self._txn: Final = txn

    def _permission_refusal(self, access: AccessControl) -> Refusal | None:
        return access.command_refusal(self.call, self._txn)

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        self.cost = TXN_COST
        yield from ()
        found = self._member.query(self._txn)
        if found is None:
            return SERVER_STOPPED
        return refusal_of(found) if type(found) is Failure else txn_response(self._member.packer, found)


def _take_part(pairs: deque[KeyValue]) -> list[KeyValue]:
    """Remove and return the first pairs, as many as are packed in one piece."""
    part: list[KeyValue] = []
    left = KEYS_PER_PART
    while left > 0 and pairs:
        part.append(pair := pairs.popleft())
        left -= 1 + (len(pair.key) + len(pair.value)) // BYTES_PER_ROW_COST
    return part


class _PinnedTable:
    """A pinned view of the table at one moment, for reads at an old revision."""

    def __init__(self, member: Member, revision: int) -> None:
        self._member: Final = member
        self._revision: Final = revision
        self._table: Final = member.group.table
        self._rows: Final = member.group.pin()
        self._values: Final = member.group.pin()  # One view can't do two scans at the same time.

    def get(self, key: bytes) -> bytes | None:
        """A row of the history. Such rows never change, so the pinned view is needed only for deleted rows."""
        found = self._table.get(key)
        if found is not None or self._has_revision():  # A scan for a removed row skips all removed rows after it.
            return found
        return next((value for _, value in self._values.scan(key, key + b"\0")), None)

    def _has_revision(self) -> bool:
        """True if the table itself still has all rows of the revision."""
        group = self._member.group
        return group.table is self._table and bool(group.query(ReadStatus()).compact_revision <= self._revision)

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        return self._rows.scan(start, stop, reverse)

    def release(self) -> None:
        self._rows.release()
        self._values.release()
