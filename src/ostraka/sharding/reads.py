"""Reads of any number of keys as they were at one timestamp, from any replicas of their groups.

An undecided transaction can only commit later than all timestamps that were read so far. So a reader needs only the
transactions that have committed at or before its timestamp. In a small range, the replica shows their intents. In a
large one, the reader waits until they are versions.

That may need a majority of the group. So a weak read goes back to an older timestamp, but only if its replica has no
leader. A replica that is merely slow must not show less than earlier reads have shown.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import asdict, replace

from ostraka.database import error_messages
from ostraka.database.commands import Code, Failure, Range, RangeDone
from ostraka.database.mvcc import (
    BYTES_PER_ROW_COST,
    OPEN_END,
    range_error,
)
from ostraka.database.ranges.listing import Counting, Listing
from ostraka.database.ranges.pages import Page
from ostraka.errors import NotExecuted
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Index
from ostraka.sharding.commands import (
    CLOSED,
    Forgotten,
    FoundAt,
    FoundKeys,
    FoundPacked,
    HeldRanges,
    KnownSnapshot,
    ListHeldRanges,
    ListPrepared,
    NotMine,
    Outcome,
    ReadAt,
    ReadClock,
    ReadKeys,
    ReadOutcomes,
    Resolve,
    Snapshot,
    Timestamp,
    TxnId,
)
from ostraka.sharding.groups import intents
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.read_memory import MAX_READ_BYTES, Share
from ostraka.sharding.recovery import RESOLVE_TIMEOUT, resolve
from ostraka.sharding.routing import first_subrange, subranges_of
from ostraka.sharding.steps import (
    Applied,
    GroupReadIndex,
    HasLeader,
    PauseWork,
    Released,
    RunQuery,
    Signal,
    Start,
    WaitForSignal,
    Work,
    all_of,
)

T = TypeVar("T")

READ_CLOCK: Final = ReadClock()

KNOWN: Final = -1
"""In place of the timestamp of a read: the newest one that this node knows."""

MOVE_PAUSE: Final[Duration] = 2 * MILLISECOND
"""The first pause before a request is repeated because its keys are moving. Each later pause is twice as long."""

MAX_MOVE_PAUSE: Final[Duration] = 64 * MILLISECOND
"""The maximum length of such a pause."""

WEAK_READ_WAIT: Final[Duration] = 250 * MILLISECOND
"""The time for which a weak read waits for a group without a leader, before it goes back to what the replica has."""

ROWS_PER_TURN: Final = 2_000
"""The number of rows after which a request lets other requests run."""

PAGE_PAUSE: Final[Duration] = 2 * MILLISECOND
"""The pause after decoding a full page. Another client's write needs many turns, and would wait for a page in each."""

RANGE_TOO_LARGE: Final = Failure(
    Code.RESOURCE_EXHAUSTED,
    f"ostraka: this range has more than {MAX_READ_BYTES >> 20} MiB of keys and values: ask with a limit and without an "
    "order, and continue after the last key",
)


class _Incomplete(NotExecuted):
    """A replica lacks versions of a `KnownSnapshot`. It has all up to `timestamp`."""

    def __init__(self, timestamp: Timestamp) -> None:
        super().__init__("a replica of this node is behind, and reaches no majority")
        self.timestamp: Final = timestamp


def at_known_snapshot(
    ledger: GroupId, oldest: Timestamp, begin: Callable[[Snapshot], Work[T]], share: Share
) -> Work[T]:
    """Run a weak read on the newest snapshot that its replicas have. `oldest`: the revision that it names, or 0."""
    snapshot = yield from snapshot_since(ledger, oldest)
    known = KnownSnapshot(**asdict(snapshot), wait=WEAK_READ_WAIT)
    while True:
        try:
            return (yield from begin(known))
        except _Incomplete as incomplete:
            timestamp = incomplete.timestamp
        share.clear()
        if timestamp < max(oldest, snapshot.forgotten):  # The range map no longer has the owners of that time.
            return (yield from begin(snapshot))
        known = replace(known, timestamp=timestamp, wait=MILLISECOND)


def fresh_snapshot(ledger: GroupId) -> Work[Snapshot]:
    """The newest snapshot. It includes all transactions whose clients had a response before this call.

    Raises NotExecuted if the ledger is closed, because another keyspace may have the name by now.
    """
    yield GroupReadIndex(ledger)
    snapshot: Snapshot = yield RunQuery(ledger, READ_CLOCK)
    if snapshot.permissions == CLOSED:
        raise NotExecuted("the keyspace is being deleted")
    return snapshot


def snapshot_since(ledger: GroupId, at: Timestamp) -> Work[Snapshot]:
    """A snapshot that is not older than this timestamp. This node probably has one."""
    snapshot: Snapshot = yield RunQuery(ledger, READ_CLOCK)
    if snapshot.timestamp < at:
        snapshot = yield from fresh_snapshot(ledger)
    return snapshot


def read(ledger: GroupId, query: Range, at: Timestamp, share: Share) -> Work[RangeDone | Failure]:
    """Answer a range query: see `Coordinator.read`."""
    listing = yield from _list(ledger, query, at, share, Counting.LAST, False)
    return listing if isinstance(listing, Failure) else listing.result()


def read_packed(
    ledger: GroupId, query: Range, at: Timestamp, counting: Counting, header: Callable[[int], bytes], share: Share
) -> Work[list[bytes] | Failure]:
    """Read a range as packed keys: see `Coordinator.read_packed`."""
    listing = yield from _list(ledger, query, at, share, counting, True)
    if isinstance(listing, Failure):
        return listing
    for _ in listing.pack(header(listing.revision)):
        yield PauseWork(0, gives_way=True)
    return listing.parts


def _list(
    ledger: GroupId, query: Range, at: Timestamp, share: Share, counting: Counting, packs: bool
) -> Work[Listing | Failure]:
    """Choose a snapshot, and read all pages."""
    if refused := range_error(query):
        return refused
    chosen = max(query.revision if at in (0, KNOWN) else at, 0)
    begin = partial(_list_at, ledger, query, chosen, share, counting, packs)
    if at == KNOWN:
        return (yield from at_known_snapshot(ledger, chosen, begin, share))
    return (yield from begin((yield from (snapshot_since(ledger, at) if at else fresh_snapshot(ledger)))))


def _list_at(
    ledger: GroupId, query: Range, chosen: Timestamp, share: Share, counting: Counting, packs: bool, snapshot: Snapshot
) -> Work[Listing | Failure]:
    if chosen > snapshot.timestamp:
        return error_messages.FUTURE_REVISION
    while True:
        listing = Listing(query, snapshot.timestamp, counting, packs)
        failure = yield from PageFetcher(ledger, snapshot, chosen or snapshot.timestamp).complete(listing, share)
        if chosen or failure != error_messages.COMPACTED:
            return failure or listing
        share.clear()  # The client has named no revision, so a compaction must not fail its read.
        snapshot = yield from fresh_snapshot(ledger)


def stream_snapshot(ledger: GroupId, query: Range, at: Timestamp, share: Share) -> Work[Snapshot | Failure]:
    """The snapshot for a range that is sent in parts. `at`: 0 or `KNOWN`.

    A weak read can't go back after its first part. So it first makes sure that the replicas have the whole range.
    """
    if refused := range_error(query):
        return refused
    chosen = max(query.revision, 0)
    if at == KNOWN:
        snapshot = yield from at_known_snapshot(ledger, chosen, partial(_await_range, ledger, query), share)
    else:
        snapshot = yield from fresh_snapshot(ledger)
    return error_messages.FUTURE_REVISION if chosen > snapshot.timestamp else snapshot


def _await_range(ledger: GroupId, query: Range, snapshot: Snapshot) -> Work[Snapshot]:
    """Wait until the replicas have all versions of a range. Returns a snapshot that needs nothing more of them."""
    at = min(max(query.revision, 0) or snapshot.timestamp, snapshot.timestamp)
    for group in sorted(
        {group for group, _ in subranges_of(snapshot.ranges, range_of(query.key, query.range_end), at)}
    ):
        yield from wait_for_versions(ledger, group, replace(snapshot, timestamp=at))
    return Snapshot(snapshot.timestamp, {}, snapshot.ranges, snapshot.forgotten, snapshot.permissions)


def read_snapshot(
    ledger: GroupId, snapshot: Snapshot, query: Range, at: Timestamp, share: Share, max_bytes: int
) -> Work[RangeDone | Failure]:
    """Read a range at a timestamp that is not later than the snapshot's: see `PageFetcher.complete`."""
    listing = Listing(query, snapshot.timestamp)
    failure = yield from PageFetcher(ledger, snapshot, at).complete(listing, share, max_bytes)
    return failure or listing.result()


class PageFetcher:
    """Fetches the pages of a `Listing` from the groups, at a timestamp that is not later than the snapshot's."""

    def __init__(self, ledger: GroupId, snapshot: Snapshot, at: Timestamp) -> None:
        self._ledger: Final = ledger
        self._snapshot = snapshot
        self._at: Final = at
        self._was_full = False  # True if the last page has ended at a limit.

    def complete(self, listing: Listing, share: Share, max_bytes: int = 1 << 60) -> Work[Failure | None]:
        """Fetch all pages.

        Fails with `RANGE_TOO_LARGE` as soon as the request's `share` exceeds `max_bytes`, or its own limit.
        """
        while not listing.is_complete:
            size = listing.size
            page = yield from self.add_page(listing)
            if isinstance(page, Failure):
                return page
            if not share.add(listing.size - size) or share.used > max_bytes:
                return RANGE_TOO_LARGE
            share.rows += 1 + page.count + (listing.size - size) // BYTES_PER_ROW_COST
            if self._was_full or share.rows > ROWS_PER_TURN:
                share.rows = 0
                is_long = self._was_full and not (listing.packs or listing.unread.limit or listing.unread.count_only)
                yield PauseWork(PAGE_PAUSE if is_long else 0, gives_way=True)
        return None

    def add_page(self, listing: Listing) -> Work[Page | Failure]:
        """Fetch the next page, and add it."""
        page = yield from self._fetch(listing)
        if isinstance(page, Page):
            listing.add(page)
        return page

    def _fetch(self, listing: Listing) -> Work[Page | Failure]:
        ledger, query, at, pause = self._ledger, listing.unread, self._at, MOVE_PAUSE
        wanted = range_of(query.key, query.range_end)
        if wanted.end and wanted.end <= wanted.start:
            held: HeldRanges = yield RunQuery(ledger, ListHeldRanges())
            return error_messages.COMPACTED if at < held.compacted else Page([], b"", 0, b"")
        while True:
            backwards = listing.backwards
            group, keys = first_subrange(self._snapshot.ranges, wanted, at, backwards)
            subquery = query if keys == wanted else replace(query, key=keys.start, range_end=keys.end or OPEN_END)
            request = ReadAt(subquery, at, backwards, listing.packs, listing.item_depth)
            page = yield from _read_subrange(ledger, group, self._snapshot, request)
            if isinstance(page, Failure):
                return page
            if isinstance(page, NotMine):  # The keys have just moved to another group.
                yield PauseWork(pause)
                pause = min(2 * pause, MAX_MOVE_PAUSE)
                self._snapshot = yield from fresh_snapshot(ledger)
                yield GroupReadIndex(group)
            else:
                self._was_full = bool(page.next)
                bound = page.next or (b"" if keys == wanted else keys.start if backwards else keys.end)
                return Page(list(page.kvs), page.packed if isinstance(page, FoundPacked) else b"", page.count, bound)


def _read_subrange(
    ledger: GroupId, group: GroupId, snapshot: Snapshot, query: ReadAt
) -> Work[FoundAt | NotMine | Failure]:
    """Read in one group. Committed intents count as versions in a small range; otherwise wait until they are."""
    yield from await_needed(group, snapshot, query.timestamp)
    while True:
        page: FoundAt | NotMine | Failure = yield RunQuery(group, query)
        if not isinstance(page, FoundAt) or not page.holders:
            return page
        outcomes: tuple[Outcome | Forgotten | None, ...] = yield RunQuery(ledger, ReadOutcomes(page.holders))
        committed = [
            (holder, outcome.for_groups)
            for holder, outcome in zip(page.holders, outcomes, strict=True)
            if isinstance(outcome, Outcome) and _is_visible(holder, outcome, query.timestamp)
        ]
        if committed and not (query.outcomes or page.next or page.count > intents.MAX_KEYS_WITH_INTENTS):
            query = replace(query, outcomes=tuple(committed))
        elif (yield from _are_versions(group, page.holders, outcomes, query.timestamp, _wait_of(snapshot))):
            return page


def _is_visible(holder: TxnId, outcome: Outcome, at: Timestamp) -> bool:
    """True if a transaction has changed keys up to a timestamp. A change commits after its start."""
    return holder.start < outcome.timestamp <= at


def _wait_of(snapshot: Snapshot) -> Duration:
    return snapshot.wait if isinstance(snapshot, KnownSnapshot) else 0


def await_needed(group: GroupId, snapshot: Snapshot, at: Timestamp) -> Work[None]:
    """Wait until the replica has the locks or versions of all transactions up to a timestamp of the snapshot."""
    needed = snapshot.needed.get(group, 0)
    if not isinstance(snapshot, KnownSnapshot):
        if needed:
            yield Applied(group, needed)
        return
    applied = Signal()
    yield Start(_signal_applied(group, needed, applied))
    yield WaitForSignal(applied, snapshot.wait)
    while not applied.happened and (yield HasLeader(group)):
        yield Start(_signal_applied(group, needed, applied))  # The last one may have failed in an election.
        yield WaitForSignal(applied, WEAK_READ_WAIT)
    if not applied.happened:
        # Each transaction gets its locks before it commits, and so before the versions of later ones are written.
        held: HeldRanges = yield RunQuery(group, ListHeldRanges())
        if (complete := max(held.newest, 1)) < at:
            raise _Incomplete(complete)


def _signal_applied(group: GroupId, index: Index, applied: Signal) -> Work[None]:
    yield Applied(group, index)
    applied.give()


def read_keys(group: GroupId, query: ReadKeys) -> Work[FoundKeys]:
    """Read many single keys of one group together. It needs no ledger, and waits for no lock."""
    yield Applied(group, query.needed)
    result: FoundKeys = yield RunQuery(group, query)
    return result


def complete_snapshot(ledger: GroupId) -> Work[Snapshot]:
    """A fresh snapshot, as soon as the replicas have all of its versions."""
    snapshot = yield from fresh_snapshot(ledger)
    yield from all_of([wait_for_versions(ledger, group, snapshot) for group in snapshot.needed])
    return snapshot


def wait_for_versions(ledger: GroupId, group: GroupId, snapshot: Snapshot) -> Work[None]:
    """Wait until all writes of a snapshot in a group are versions. Transactions that lock keys later commit later."""
    yield from await_needed(group, snapshot, snapshot.timestamp)
    holders: tuple[TxnId, ...] = yield RunQuery(group, ListPrepared())
    if holders:
        yield from are_versions(ledger, group, holders, snapshot.timestamp, _wait_of(snapshot))


def are_versions(
    ledger: GroupId, group: GroupId, holders: tuple[TxnId, ...], at: Timestamp, wait: Duration = 0
) -> Work[bool]:
    """True if none of these transactions has changed keys up to a timestamp. Otherwise wait for their versions.

    `wait`: that of a `KnownSnapshot`.
    """
    outcomes: tuple[Outcome | Forgotten | None, ...] = yield RunQuery(ledger, ReadOutcomes(holders))
    return (yield from _are_versions(group, holders, outcomes, at, wait))


def _are_versions(
    group: GroupId,
    holders: tuple[TxnId, ...],
    outcomes: tuple[Outcome | Forgotten | None, ...],
    at: Timestamp,
    wait: Duration,
) -> Work[bool]:
    complete = True
    for holder, outcome in zip(holders, outcomes, strict=True):
        if isinstance(outcome, Forgotten):  # It was resolved long ago, so this replica lags behind.
            complete = False
            yield GroupReadIndex(group)
        elif outcome is not None and _is_visible(holder, outcome, at):
            complete = False
            grace = min(wait or RESOLVE_TIMEOUT, RESOLVE_TIMEOUT)
            if (yield Released(group, holder, grace)):
                continue
            resolving = resolve(group, Resolve(((holder, outcome.for_groups),)))
            if not wait:
                yield from resolving
                continue
            yield Start(resolving)
            is_released: bool = yield Released(group, holder, wait - grace)
            while not is_released and (yield HasLeader(group)):
                is_released = yield Released(group, holder, WEAK_READ_WAIT)
            if not is_released:
                raise _Incomplete(outcome.timestamp - 1)
    return complete
