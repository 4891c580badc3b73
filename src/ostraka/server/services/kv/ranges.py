"""The default keyspace's range reads, in small slices so that other requests don't have to wait.

The node's scheduler runs the slices. Each reads the next page at the same revision. A read with more than one slice
may need a slot: see `admission.reads`.

A client gets no further long reply until it has read the previous one. So further requests cost almost nothing until
the client reads. All reads share one `ReadMemory`, until their replies are sent.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api.mapped_ranges import MAPPING
from ostraka.api.packing import as_stream_message, pack_stream_part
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
from ostraka.database.ranges.pages import Page, PageReader, is_cacheable
from ostraka.database.ranges.queries import GetIndexes
from ostraka.database.watches.history import PinnedHistory
from ostraka.errors import Overloaded, StorageError
from ostraka.model.ids import MILLISECOND, Instant
from ostraka.model.machine import TableView
from ostraka.model.queue_items import COUNT_ITEMS
from ostraka.node.reads.page_loads import PageLoad, plan_load
from ostraka.node.scheduling.scheduler import ROWS_PER_CALL, ROWS_PER_TURN, SLICE_TIME
from ostraka.server.auth.access import AccessControl, refusal_of
from ostraka.server.rpc.backpressure import CLIENT_BYTES_PER_TURN, LARGE_REPLY_BYTES, note_long_reply
from ostraka.server.rpc.calls import CANCELLED, Rpc, size_of
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused, Reply
from ostraka.server.services.kv.mapping import pack_mapped_keys
from ostraka.sharding.read_memory import SMALL_READ_BYTES, Share
from ostraka.sharding.reads import RANGE_TOO_LARGE
from ostraka.translation.operations import response_in_steps
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.stream import MAX_UNSENT_BYTES

COLD_ROWS: Final = 4
"""Rows between two readings of the clock while reads go to the disk, since each row may wait for it."""

WARM_ROWS: Final = ROWS_PER_TURN // 2
"""The same at other times. A stream's page is a part of its reply, and stays whole."""

MAX_PAGE_ROWS: Final = 4 * ROWS_PER_TURN
"""Maximum number of rows in a page while its turn has time left. A part of a stream has only `ROWS_PER_TURN`."""

TXN_COST: Final = 100
"""The cost of a read-only transaction, in rows."""

CLIENT_CHECK_INTERVAL: Final = 2 * MILLISECOND
"""Interval of the checks if a client has read a large reply."""

UNCOUNTED: Final = "ostraka-uncounted"
"""Metadata of reads with a limit whose replies need no `count`. So the server need not read the rest of the range."""


def answer_range(rpc: Rpc, query: Range) -> None:
    """Answer a range request from the local state."""
    _RangeRead(rpc, query, False).schedule()


def stream_range(rpc: Rpc, query: Range) -> None:
    """Answer with a stream of parts; with one part if only the count is requested, or another order of the keys."""
    _RangeRead(rpc, query, True).schedule()


def answer_txn(rpc: Rpc, txn: Txn) -> None:
    """Answer a read-only transaction."""
    _TxnRead(rpc, txn).schedule()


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
    if not unread.has_capacity(call, len(part)):
        raise CallRefused(TOO_MANY_REQUESTS)
    call.send(part)
    rpc.flow.account.sent += len(part)
    if call.unsent:
        unread.total += len(part)
    return len(part)


def _release_when_sent(rpc: Rpc, share: Share) -> None:
    call, clock = rpc.call, rpc.member.host.clock
    if share.used > SMALL_READ_BYTES and call.unsent and not call.connection.closed:
        clock.call_at(clock.now() + CLIENT_CHECK_INTERVAL, partial(_release_when_sent, rpc, share))
    else:
        share.clear()


class _RangeRead:
    """One range read."""

    def __init__(self, rpc: Rpc, query: Range, is_stream: bool) -> None:
        self.cost = 0  # The cost of the last slice, in rows.
        self.sent = 0  # Bytes of the parts that were sent since the read started or resumed.
        self.succeeded: bool | None = None  # None until the read has a result.
        self.call: Final = rpc.call
        self.share: Final = Share(rpc.member.host.read_memory)
        self._member: Final = rpc.member
        self._rpc: Final = rpc
        self._query: Final = query
        self._is_stream: Final = is_stream
        self._has_sent = False  # True after the first part of a stream.
        self._until: Instant = 0  # The time at which the current slice ends.
        self._page_rows = 0  # The rows that the current page may still read.
        self._load: PageLoad | None = None  # The next slice waits for it.
        self._is_long = False  # True once a slice has not finished it.
        self._subject: object = query  # Reads with equal subjects take equally long.
        # None while it waits at its gate: the generator refers to this object, so a refused read would not be freed.
        self._slices: Generator[None, None, Reply | Refusal] | None = None

    def schedule(self) -> None:
        """Do the next slice, now or in a later turn. Threads first load its large values, if they are on the disk."""
        host, load = self._member.host, self._load
        if load is None or host.stopped:
            host.scheduler.run(self._rpc.flow, self._take_turn, self._rpc.cost)
        else:
            self._load = None
            load.begin(self.schedule)

    def _take_turn(self) -> None:
        member, rpc = self._member, self._rpc
        if not self.call.over and not self._may_go_on():
            return
        began = member.host.clock.now()
        self._until = began + SLICE_TIME
        has_more = False
        try:
            has_more = self._do_slice()
        except Overloaded:
            self.restart()
            member.gates.long_reads.wait_for_memory(rpc, self.schedule)
        except Exception as error:  # noqa: BLE001
            self.cancel()
            self.call.abort(error)
        took = member.host.clock.now() - began
        rpc.cost += took
        member.host.scheduler.count_rows(self.cost if took < SLICE_TIME else ROWS_PER_TURN)
        if self.succeeded is not None and not isinstance(self, _TxnRead):
            member.count_ranges(rpc.cost, self.succeeded)
        if has_more:
            self._continue()
        else:
            _release_when_sent(rpc, self.share)

    def _may_go_on(self) -> bool:
        reads = self._member.gates.long_reads
        if not self._is_long:
            return reads.may_begin(self._rpc, self._subject, self.schedule)
        if reads.may_continue(self._rpc, self._subject, self.schedule):
            return True
        self.restart()
        return False

    def _continue(self) -> None:
        """Go on after a slice, as soon as the client has read the sent parts, and this read has a slot."""
        call = self.call
        self._is_long = True
        # If parts can be very large, a stream waits after each.
        max_unread = CLIENT_BYTES_PER_TURN if self._member.max_request_bytes <= MAX_UNSENT_BYTES // 2 else 0
        if self.sent > max_unread and call.unsent:
            self.restart()
            self._member.gates.long_reads.leave(self._rpc, self._subject)
            call.on_drained, call.on_cancel = self._drained, self.cancel
        elif self._may_go_on():
            self.schedule()

    def _drained(self) -> None:
        self.call.on_cancel = None
        self._member.host.clock.call_soon(self._continue)

    def _do_slice(self) -> bool:
        """Do one slice of the read. Returns False if the read is finished. Raises as `Share.add`."""
        self.cost = ROWS_PER_CALL
        if self.call.over:
            self.cancel()
            self._rpc.refuse(CANCELLED)
            return False
        access = self._member.access
        if access.enabled and (refusal := self._permission_refusal(access)) is not None:
            self.cancel()
            self._rpc.refuse(refusal)
            return False
        if self._slices is None:
            self._slices = self._read()
        try:
            next(self._slices)
        except CallRefused as refused:
            self.succeeded = False
            self._rpc.refuse(refused.refusal)
            return False
        except StopIteration as end:
            self.succeeded = not isinstance(end.value, tuple)
            answer(self._rpc, end.value)
            if self.succeeded:
                self.cost += size_of(end.value) // BYTES_PER_ROW_COST
            note_long_reply(self.call)
            return False
        except StorageError as failure:
            self._member.host.fail(failure)
            self._rpc.refuse(SERVER_STOPPED)
            return False
        self.cost = ROWS_PER_TURN
        return True

    def _permission_refusal(self, access: AccessControl) -> Refusal | None:
        """Check the permission again before each slice, since it may change while the read lasts."""
        return access.read_refusal(self.call, self._query.key, self._query.range_end)

    def cancel(self) -> None:
        """Drop the keys, since the client has stopped waiting."""
        if self._slices is not None:
            self._slices.close()
            self._slices = None
        self._load = None
        self.share.clear()

    def restart(self) -> None:
        """Drop the keys, so that the next slice is the first one again. A stream continues after its sent parts."""
        self.sent = 0
        if not self._has_sent:
            self.cancel()

    def _read(self) -> Generator[None, None, Reply | Refusal]:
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
        yield from listing.pack(self._member.packer.header(listing.revision))
        if self._is_stream:
            return as_stream_message(listing.parts)
        if MAPPING in self.call.head.metadata and size_of(listing.parts) <= LARGE_REPLY_BYTES:
            revision = max(self._query.revision, 0) or listing.revision
            return [*listing.parts, pack_mapped_keys(self._rpc, listing.response, revision)]
        return listing.parts

    def _list(self, pinned: TableView | None) -> Generator[None, None, Listing]:
        status = self._status()
        listing = Listing(self._query, status.revision, counting_of(self._rpc, Counting.FIRST), packs=True)
        yield from self._complete(listing, status, pinned)
        return listing

    def _complete(self, listing: Listing, status: DatabaseStatus, pinned: TableView | None) -> Iterator[None]:
        """Read all pages, from the changing table or from a view of the current one. Raises CallRefused."""
        sends_parts = self._is_stream and listing.packs
        while not listing.is_complete:
            load = self._plan_load(listing)
            if load is None:
                self._page_rows = ROWS_PER_TURN if sends_parts else MAX_PAGE_ROWS
                rows = self._take_rows()
            else:
                self._page_rows = 0  # The page ends where its load ends.
                rows = load.rows
                if load.is_needed:
                    self._load = load
                    yield
                    status = self._status() if pinned is None else status
            size = listing.size
            listing.add(self._page(listing, status, pinned, rows))
            sent = send_part(self._rpc, listing) if sends_parts else 0
            if sent:
                self.sent, self._has_sent = self.sent + sent, True
            elif not sends_parts and not self.share.add(listing.size - size):
                raise CallRefused(RANGE_TOO_LARGE)
            if sent or (not listing.is_complete and self._is_late()):
                yield
                status = self._status() if pinned is None else status

    def _plan_load(self, listing: Listing) -> PageLoad | None:
        """A read's first slice has no load, so that short lists don't pay for a second scan."""
        host, prefetcher = self._member.host, self._member.host.store.prefetcher
        if not self._is_long or prefetcher is None or not prefetcher.is_cold_for_lists(host.clock.now()):
            return None
        query, revision = listing.unread, max(listing.unread.revision, 0) or listing.revision
        return plan_load(prefetcher, self._member.group.table, query, revision, listing.backwards)

    def _page(self, listing: Listing, status: DatabaseStatus, pinned: TableView | None, rows: int) -> Page:
        query, revision = listing.unread, max(listing.unread.revision, 0) or listing.revision
        if refused := revision_error(revision, status.revision, status.compact_revision):
            raise CallRefused(refused)
        memory = self._member.host.page_memory
        is_cached = not self._is_stream and is_cacheable(query, listing.packs, memory)  # A stream's parts are smaller.
        indexes = None if pinned else self._member.group.query(GetIndexes(query, revision, is_cached))
        table = pinned or self._visible(self._member.group.table)
        reader = PageReader(table, status.revision, indexes, rows, self._more_rows)
        if is_cached:
            page = reader.read_cached(query, revision, memory)
        else:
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
        rows = min(COLD_ROWS if is_cold else ROWS_PER_TURN if self._is_stream else WARM_ROWS, self._page_rows)
        self._page_rows -= rows
        return rows


class _TxnRead(_RangeRead):
    """A read-only transaction. It is done in one slice, except for the ranges in its branches."""

    def __init__(self, rpc: Rpc, txn: Txn) -> None:
        super().__init__(rpc, Range(b""), False)
        self._txn: Final = txn
        self._subject = txn

    def _permission_refusal(self, access: AccessControl) -> Refusal | None:
        return access.command_refusal(self.call, self._txn)

    def _read(self) -> Generator[None, None, Reply | Refusal]:
        self.cost = TXN_COST
        txn = self._txn
        is_paged = any(map(_has_pages, txn.success + txn.failure))
        result = (yield from self._with_pages()) if is_paged else self._member.query(txn)
        if result is None:
            return SERVER_STOPPED
        if isinstance(result, Failure):
            return refusal_of(result)
        return (yield from response_in_steps(self._member.packer, result, None))

    def _with_pages(self) -> Generator[None, None, Any]:
        """Execute the transaction without its ranges, and then read these at its revision."""
        txn = self._txn
        done = self._member.query(Txn(txn.compares, _shortened(txn.success), _shortened(txn.failure)))
        if not isinstance(done, TxnDone):
            return done
        responses = list(done.responses)
        for index, query in enumerate(txn.success if done.succeeded else txn.failure):
            if isinstance(query, Range) and _has_pages(query):
                if self._is_late():
                    yield
                listing = Listing(query, done.revision, Counting.FIRST)
                try:
                    for _ in self._complete(listing, self._status(), None):
                        if self.share.used > results.MAX_RESULT_BYTES:
                            break
                        yield
                except CallRefused:  # Probably after a compaction. One slice has the result, or the proper error.
                    return self._member.query(txn)
                if self.share.used > results.MAX_RESULT_BYTES:
                    return RESULTS_TOO_LARGE
                responses[index] = listing.result()
        return replace(done, responses=tuple(responses))


def _has_pages(operation: Operation | None) -> bool:
    return type(operation) is Range and bool(operation.range_end)


def _shortened(operations: tuple[Operation | None, ...]) -> tuple[Operation | None, ...]:
    """These operations, with a count of one key in place of each range. It has the same errors."""
    return tuple(
        [
            replace(operation, range_end=b"", count_only=True) if operation and _has_pages(operation) else operation
            for operation in operations
        ]
    )
