"""Scheduling of the default keyspace's range reads, in small pieces so that other requests don't have to wait.

A turn is one pass of the event loop. In each turn, all range reads together read a limited number of rows. A read that
takes longer than `MAX_TURN_TIME` continues in later turns, with the next page at the same revision. At most
`MAX_LONG_READS` do so at the same time. Other long reads wait until one of these has finished, and then start again.

The clients are served in rotation. A client gets no further long reply until it has read the previous one. So the
server holds at most one such reply for each client, and further requests cost almost nothing until the client reads.
All reads share one `ReadMemory`, until their replies are sent. A read that finds it full waits, and starts again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api.packing import pack_stream_part
from ostraka.database import results
from ostraka.database.commands import (
    DatabaseStatus,
    Failure,
    ListDeletions,
    Operation,
    Range,
    ReadStatus,
    Txn,
    TxnDone,
)
from ostraka.database.deletions.view import without_hidden
from ostraka.database.error_messages import COMPACTED, RESULTS_TOO_LARGE
from ostraka.database.mvcc import (
    BYTES_PER_ROW_COST,
    range_error,
    revision_error,
)
from ostraka.database.ranges.listing import Counting, Listing
from ostraka.database.ranges.pages import Page, PageReader
from ostraka.database.ranges.queries import GetIndexes
from ostraka.database.watches.history import PinnedHistory
from ostraka.errors import Overloaded, StorageError
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.machine import TableView
from ostraka.model.queue_items import COUNT_ITEMS
from ostraka.server.auth.access import AccessControl, refusal_of
from ostraka.server.process.allocator import MAX_UNUSED_BYTES, release_unused_memory
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused
from ostraka.sharding.read_memory import SMALL_READ_BYTES, Share
from ostraka.sharding.reads import RANGE_TOO_LARGE
from ostraka.translation.operations import txn_response
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.connection import Connection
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

MAX_PAGE_ROWS: Final = 4 * ROWS_PER_TURN
"""Maximum number of rows in a page while its turn has time left. A part of a stream has only `ROWS_PER_TURN`."""

CLIENT_BYTES_PER_TURN: Final = 1 << 20
"""Approximate maximum size of the long replies to one client in one turn, in bytes."""

TXN_COST: Final = 100
"""The cost of a read-only transaction, in rows."""

MAX_TURN_TIME: Final = MILLISECOND // 2
"""Approximate maximum time of the range reads in one turn. If other clients are active, a pause follows the turn."""

CLIENT_CHECK_INTERVAL: Final = 2 * MILLISECOND
"""Interval of the checks for clients that have read their replies. It is used while all range reads wait for them."""

MAX_LONG_READS: Final = 8
"""Maximum number of long reads at the same time. Each holds the keys found so far."""


class RangeReader:
    """Reads the ranges that the clients of one member request."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._rows_left = ROWS_PER_TURN  # Rows that this turn may still read.
        self._time_used: Duration = 0  # The time that this turn has used.
        self._turn_is_due = False  # True if a call of `_schedule_turn` or `_run_turn` is scheduled.
        self._check_is_due = False  # True if a call of `_check_clients` is scheduled.
        self._last_was_new = False  # True if the last piece was the first one of a new read.
        self._new_reads: Final = _ReadQueue()
        self._long_reads: Final = _ReadQueue()  # Reads that need more than one piece.
        self._running: Final[deque[_RangeRead]] = deque()  # Long reads that have started.
        # After a streamed read has sent more bytes than this, it waits until its client has read them. 0: it waits
        # after each part, because the parts can be very large.
        self._max_unread_bytes: Final = (
            CLIENT_BYTES_PER_TURN if member.max_request_bytes <= MAX_UNSENT_BYTES // 2 else 0
        )

    def answer(self, rpc: Rpc, query: Range) -> None:
        """Answer a range request."""
        self._start(_RangeRead(self, rpc, query, False))

    def stream(self, rpc: Rpc, query: Range) -> None:
        """Answer with a stream of parts; with one part if only the count is requested, or another order of the keys."""
        self._start(_RangeRead(self, rpc, query, True))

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
        if self._new_reads.ready or self._long_reads.ready or self._running:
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
            if len(self._running) < MAX_LONG_READS and (long := self._long_reads.next()) is not None:
                self._running.append(long)
            new = None if self._running and self._last_was_new else self._new_reads.next()
            self._last_was_new = new is not None
            if new is not None:
                self._do_piece(new, self._continue_later)
            elif self._running:
                self._do_piece(self._running.popleft(), self._running.append)
            else:
                return

    def _continue_later(self, reading: _RangeRead) -> None:
        """Continue this read in later turns.

        If too many long reads have started, this one drops its keys, waits, and then starts again.
        """
        if len(self._running) < MAX_LONG_READS and not self._long_reads:
            self._running.append(reading)
        else:
            reading.restart()
            self._long_reads.add(reading)

    def _wait_for_client(self, reading: _RangeRead) -> None:
        """Pause a streamed read until its client has read all sent parts."""
        reading.restart()
        reading.call.on_drained, reading.call.on_cancel = partial(self._resume, reading), reading.cancel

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


def counting_of(rpc: Rpc, usual: Counting, knows_items: bool = True) -> Counting:
    """The counting that a call asks for. `knows_items`: all nodes with pages can count items."""
    if knows_items and COUNT_ITEMS in rpc.call.head.metadata:
        return Counting.ITEMS
    return Counting.NEVER if UNCOUNTED in rpc.call.head.metadata else usual


def send_part(rpc: Rpc, listing: Listing) -> int:
    """Send the next part of a stream, if there is one, in either kind of keyspace. Returns its size.

    Raises CallRefused if the clients have too many unread replies.
    """
    if not (keys := listing.take_part()):
        return 0
    call, unread, part = rpc.call, rpc.member.unread, pack_stream_part(keys)
    if not unread.has_room(call, len(part)):
        raise CallRefused(TOO_MANY_REQUESTS)
    call.send(part)
    if call.unsent:
        unread.total += len(part)
    return len(part)


class _RangeRead:
    """One range read."""

    def __init__(self, reader: RangeReader, rpc: Rpc, query: Range, is_stream: bool) -> None:
        self.cost = 0  # The cost of the last piece, in rows.
        self.sent = 0  # Bytes of the parts that were sent since the read started or resumed.
        self.took: Duration = 0  # The time of all its pieces.
        self.succeeded: bool | None = None  # None until the read has a result.
        self.call: Final = rpc.call
        self.share: Final = Share(reader.member.host.read_memory)
        self._member: Final = reader.member
        self._rpc: Final = rpc
        self._query: Final = query
        self._is_stream: Final = is_stream
        self._has_sent = False  # True after the first part of a stream.
        self._until: Instant = 0  # The time at which the present piece ends.
        self._page_rows = 0  # The rows that the present page may still read.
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
        self._until = self._member.host.clock.now() + MAX_TURN_TIME
        try:
            next(self._pieces)
        except CallRefused as refused:
            self.succeeded = False
            self._rpc.refuse(refused.refusal)
            return False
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
        """Drop the keys, since the client has stopped waiting."""
        self._pieces.close()
        self.share.clear()

    def restart(self) -> None:
        """Drop the keys, so that the next piece is the first one again. A stream continues after its sent parts."""
        self.sent = 0
        if not self._has_sent:
            self.cancel()
            self._pieces = self._read()

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        if refused := range_error(self._query):
            return refusal_of(refused)
        listing: Listing | None = None
        try:
            listing = yield from self._list(None)
        except CallRefused as error:
            if error.refusal != refusal_of(COMPACTED) or self._query.revision > 0 or self._is_stream:
                raise error
        if listing is None:
            # The client has named no revision, so a compaction must not fail its read, however often one happens.
            self.share.clear()
            group = self._member.group
            pinned = group.pin()
            try:
                listing = yield from self._list(self._visible(PinnedHistory(group.table, pinned)))
            finally:
                pinned.release()
        released = 0
        for size in listing.pack(self._member.packer.header(listing.revision)):
            if size > released + MAX_UNUSED_BYTES:  # The reply is one block, which can't reuse the freed ones.
                released = size
                release_unused_memory()
            yield
        return pack_stream_part(listing.response) if self._is_stream else listing.response

    def _list(self, pinned: TableView | None) -> Generator[None, None, Listing]:
        status = self._status()
        listing = Listing(self._query, status.revision, counting_of(self._rpc, Counting.FIRST), packs=True)
        yield from self._complete(listing, status, pinned)
        return listing

    def _complete(self, listing: Listing, status: DatabaseStatus, pinned: TableView | None) -> Iterator[None]:
        """Read all pages, from the changing table or from a view of the present one. Raises CallRefused."""
        sends_parts = self._is_stream and listing.packs
        while not listing.is_complete:
            self._page_rows = ROWS_PER_TURN if sends_parts else MAX_PAGE_ROWS
            size = listing.size
            listing.add(self._page(listing, status, pinned))
            sent = send_part(self._rpc, listing) if sends_parts else 0
            if sent:
                self.sent, self._has_sent = self.sent + sent, True
                note_long_reply(self.call)
            elif not sends_parts and not self.share.add(listing.size - size):
                raise CallRefused(RANGE_TOO_LARGE)
            if sent or (not listing.is_complete and self._is_late()):
                yield
                status = self._status() if pinned is None else status

    def _page(self, listing: Listing, status: DatabaseStatus, pinned: TableView | None) -> Page:
        query, revision = listing.unread, max(listing.unread.revision, 0) or listing.revision
        if refused := revision_error(revision, status.revision, status.compact_revision):
            raise CallRefused(refused)
        indexes = None if pinned else self._member.group.query(GetIndexes(query, revision))
        table = pinned or self._visible(self._member.group.table)
        reader = PageReader(table, status.revision, indexes, self._take_rows(), self._more_rows)
        page = reader.read(query, revision, listing.backwards, listing.packs, listing.item_depth)
        if indexes is None or not query.count_only:
            self.cost += min(page.count, ROWS_PER_TURN)
        return page

    def _status(self) -> DatabaseStatus:
        status: DatabaseStatus | None = self._member.query(ReadStatus())
        if status is None:
            raise CallRefused(SERVER_STOPPED)
        return status

    def _visible(self, table: TableView) -> TableView:
        return without_hidden(table, self._member.group.query(ListDeletions()), with_gaps=True)

    def _is_late(self) -> bool:
        return self._member.host.clock.now() >= self._until

    def _more_rows(self) -> int:
        return 0 if self._is_late() else self._take_rows()

    def _take_rows(self) -> int:
        """The number of rows after which the page checks again if its turn has time left."""
        prefetcher = self._member.host.store.prefetcher
        is_cold = prefetcher is not None and prefetcher.is_cold(self.call.connection.now)
        rows = min(COLD_ROWS if is_cold else ROWS_PER_TURN, self._page_rows)
        self._page_rows -= rows
        return rows


class _TxnRead(_RangeRead):
    """A read-only transaction. It is done in one piece, except for ranges that return only a part of their keys."""

    def __init__(self, reader: RangeReader, rpc: Rpc, txn: Txn) -> None:
        super().__init__(reader, rpc, Range(b""), False)
        self._txn: Final = txn

    def _permission_refusal(self, access: AccessControl) -> Refusal | None:
        return access.command_refusal(self.call, self._txn)

    def _read(self) -> Generator[None, None, bytes | Refusal]:
        self.cost = TXN_COST
        txn = self._txn
        is_paged = any(map(_is_partial, txn.success + txn.failure))
        found = (yield from self._with_pages()) if is_paged else self._member.query(txn)
        if found is None:
            return SERVER_STOPPED
        return refusal_of(found) if isinstance(found, Failure) else txn_response(self._member.packer, found)

    def _with_pages(self) -> Generator[None, None, Any]:
        """Execute the transaction without its partial ranges, and then read these at its revision."""
        txn = self._txn
        done = self._member.query(Txn(txn.compares, _shortened(txn.success), _shortened(txn.failure)))
        if not isinstance(done, TxnDone):
            return done
        responses = list(done.responses)
        for place, query in enumerate(txn.success if done.succeeded else txn.failure):
            if isinstance(query, Range) and _is_partial(query):
                if self._is_late():
                    yield
                listing = Listing(query, done.revision, Counting.FIRST)
                try:
                    yield from self._complete(listing, self._status(), None)
                except CallRefused:  # Probably after a compaction. One piece has the result, or the proper error.
                    return self._member.query(txn)
                if self.share.used > results.MAX_RESULT_BYTES:
                    return RESULTS_TOO_LARGE
                responses[place] = listing.result()
        return replace(done, responses=tuple(responses))


def _is_partial(operation: Operation | None) -> bool:
    return type(operation) is Range and bool(operation.range_end) and (operation.limit > 0 or operation.count_only)


def _shortened(operations: tuple[Operation | None, ...]) -> tuple[Operation | None, ...]:
    """These operations, with a count of one key in place of each partial one. It has the same errors."""
    return tuple(
        [replace(each, range_end=b"", count_only=True) if each and _is_partial(each) else each for each in operations]
    )
