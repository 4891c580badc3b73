"""Reads of any number of keys as they were at one timestamp, from any replicas of their groups.

An undecided transaction can only commit later than all timestamps that were read so far. So a reader waits only for
transactions that have committed at or before its timestamp, until their writes are versions.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ostraka.database import error_messages
from ostraka.database.commands import Code, Failure, KeyValue, Range, RangeDone
from ostraka.database.mvcc import (
    BYTES_PER_ROW_COST,
    OPEN_END,
    ends_at_limit,
    is_limited_before_sorting,
    range_error,
    sorted_and_limited,
    wants_last_keys,
)
from ostraka.errors import NotExecuted
from ostraka.model.ids import MILLISECOND, Duration, GroupId
from ostraka.sharding.commands import (
    ABORTED,
    CLOSED,
    Forgotten,
    FoundAt,
    FoundBackwards,
    FoundKeys,
    KeyRange,
    ListHeldRanges,
    ListPrepared,
    NotMine,
    ReadAt,
    ReadClock,
    ReadKeys,
    ReadOutcomes,
    Resolve,
    Snapshot,
    Timestamp,
    TxnId,
)
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.groups.pages import read_and_unread
from ostraka.sharding.read_memory import MAX_READ_BYTES, Share, size_of
from ostraka.sharding.recovery import RESOLVE_TIMEOUT, resolve
from ostraka.sharding.routing import pieces_of
from ostraka.sharding.steps import Applied, Ask, Pause, ReadIndex, Released, Work, all_of

READ_CLOCK: Final = ReadClock()

KNOWN: Final = -1
"""In place of the timestamp of a read: the newest one that this node knows."""

MOVE_PAUSE: Final[Duration] = 2 * MILLISECOND
"""The first pause before a request is repeated because its keys are moving. Each further pause is twice as long."""

MAX_MOVE_PAUSE: Final[Duration] = 64 * MILLISECOND
"""The maximum length of such a pause."""

ROWS_PER_TURN: Final = 2_000
"""The number of rows after which a request lets other requests run."""

RANGE_TOO_LARGE: Final = Failure(
    Code.RESOURCE_EXHAUSTED,
    f"ostraka: this range has more than {MAX_READ_BYTES >> 20} MiB of keys and values: ask with a limit and without an "
    "order, and continue after the last key",
)


def fresh_snapshot(ledger: GroupId) -> Work[Snapshot]:
    """The newest snapshot. It includes all transactions whose clients had an answer before this call.

    Raises NotExecuted if the ledger is closed, because another keyspace may have the name by now.
    """
    yield ReadIndex(ledger)
    snapshot: Snapshot = yield Ask(ledger, READ_CLOCK)
    if snapshot.permissions == CLOSED:
        raise NotExecuted("the keyspace is being deleted")
    return snapshot


def snapshot_since(ledger: GroupId, at: Timestamp) -> Work[Snapshot]:
    """A snapshot that is not older than this timestamp. This node probably has one."""
    snapshot: Snapshot = yield Ask(ledger, READ_CLOCK)
    if snapshot.timestamp < at:
        snapshot = yield from fresh_snapshot(ledger)
    return snapshot


def read(ledger: GroupId, query: Range, at: Timestamp, share: Share, counts: bool = True) -> Work[RangeDone | Failure]:
    """Answer a range query: see `Coordinator.read`."""
    if refused := range_error(query):
        return refused
    snapshot = yield from (snapshot_since(ledger, at) if at else fresh_snapshot(ledger))
    chosen = max(at or query.revision, 0)
    if chosen > snapshot.timestamp:
        return error_messages.FUTURE_REVISION
    while True:
        found = yield from read_snapshot(ledger, snapshot, query, chosen or snapshot.timestamp, share, counts=counts)
        if chosen or found != error_messages.COMPACTED:
            return found
        share.clear()  # The client has named no revision, so a compaction must not fail its read.
        snapshot = yield from fresh_snapshot(ledger)


def read_snapshot(
    ledger: GroupId,
    snapshot: Snapshot,
    query: Range,
    at: Timestamp,
    share: Share,
    max_bytes: int = 1 << 62,
    counts: bool = True,
) -> Work[RangeDone | Failure]:
    """Read a range at a timestamp that is not later than the snapshot's.

    The result is `RANGE_TOO_LARGE` as soon as the request's `share` has more than `max_bytes`, or than its own limit.
    """
    revision, limited = snapshot.timestamp, ends_at_limit(query)
    backwards = wants_last_keys(query) and not query.count_only
    pairs: list[KeyValue] = []
    count, pause = 0, MOVE_PAUSE
    pieces = pieces_of(snapshot.ranges, range_of(query.key, query.range_end), at)  # The unread ones, in order.
    if not pieces and at < (yield Ask(ledger, ListHeldRanges())).compacted:
        return error_messages.COMPACTED
    while pieces:
        is_full = limited and len(pairs) > query.limit  # One key more than the limit tells that more exist.
        if is_full and not counts:
            break
        backwards &= not is_full
        place = len(pieces) - 1 if backwards else 0
        group, keys = pieces[place]
        limit = max(query.limit - len(pairs), 1) if limited else query.limit
        piece = replace(_within(query, keys), limit=limit, count_only=query.count_only or is_full)
        found = yield from _read_piece(ledger, group, snapshot, ReadAt(piece, at, backwards))
        if isinstance(found, Failure):
            return found
        if isinstance(found, NotMine):  # The keys have just moved to another group.
            yield Pause(pause)
            pause = min(2 * pause, MAX_MOVE_PAUSE)
            snapshot = yield from fresh_snapshot(ledger)
            yield ReadIndex(group)
            pieces[place : place + 1] = pieces_of(snapshot.ranges, keys, at)
            continue
        if backwards and found.next and not isinstance(found, FoundBackwards):
            backwards = limited = False  # An older node has begun with the first key. So read all, and sort them.
        pairs += found.kvs
        count += found.count
        size = size_of(found.kvs)
        if not share.add(size) or share.used > max_bytes:
            return RANGE_TOO_LARGE
        _, rest = read_and_unread(keys, found)
        pieces[place : place + 1] = [] if rest is None else [(group, rest)]
        share.rows += 1 + found.count + size // BYTES_PER_ROW_COST
        if found.next or share.rows > ROWS_PER_TURN:
            share.rows = 0
            yield Pause(0)  # Let other requests run.
    if query.count_only:
        return RangeDone(revision, count=count)
    if is_limited_before_sorting(query):
        del pairs[query.limit + 1 :]
    return sorted_and_limited(query, pairs, revision, count)


def _within(query: Range, keys: KeyRange) -> Range:
    """The query for a part of its range."""
    return replace(query, key=keys.start, range_end=keys.end or OPEN_END) if query.range_end else query


def _read_piece(
    ledger: GroupId, group: GroupId, snapshot: Snapshot, query: ReadAt
) -> Work[FoundAt | NotMine | Failure]:
    """Read in one group, once all its versions up to the timestamp are there."""
    if needed := snapshot.needed.get(group, 0):
        yield Applied(group, needed)
    while True:
        found: FoundAt | NotMine | Failure = yield Ask(group, query)
        if not isinstance(found, FoundAt) or not found.holders:
            return found
        if (yield from are_versions(ledger, group, found.holders, query.timestamp)):
            return found


def read_keys(group: GroupId, query: ReadKeys) -> Work[FoundKeys]:
    """Read many single keys of one group together. It needs no ledger, and waits for no lock."""
    yield Applied(group, query.needed)
    found: FoundKeys = yield Ask(group, query)
    return found


def read_page(ledger: GroupId, query: Range) -> Work[FoundAt | Failure]:
    """Read or count the first keys of a range at an existing revision. After the last page, `next` is empty."""
    at, (start, end) = query.revision, range_of(query.key, query.range_end)
    snapshot = yield from snapshot_since(ledger, at)
    while True:
        group, keys = pieces_of(snapshot.ranges, KeyRange(start, end), at)[0]
        found = yield from _read_piece(ledger, group, snapshot, ReadAt(_within(query, keys), at))
        if not isinstance(found, NotMine):
            return (
                found if isinstance(found, Failure) or found.next or keys.end == end else replace(found, next=keys.end)
            )
        yield Pause(MAX_MOVE_PAUSE)
        snapshot = yield from fresh_snapshot(ledger)
        yield ReadIndex(group)


def complete_snapshot(ledger: GroupId) -> Work[Snapshot]:
    """A fresh snapshot, as soon as the replicas have all of its versions."""
    snapshot = yield from fresh_snapshot(ledger)
    yield from all_of([wait_for_versions(ledger, group, snapshot) for group in snapshot.needed])
    return snapshot


def wait_for_versions(ledger: GroupId, group: GroupId, snapshot: Snapshot) -> Work[None]:
    """Wait until all writes of a snapshot in a group are versions. Transactions that lock keys later commit later."""
    yield Applied(group, snapshot.needed.get(group, 0))
    holders = yield Ask(group, ListPrepared())
    if holders:
        yield from are_versions(ledger, group, holders, snapshot.timestamp)


def are_versions(ledger: GroupId, group: GroupId, holders: tuple[TxnId, ...], at: Timestamp) -> Work[bool]:
    """True if none of these transactions has committed at or before a timestamp. Otherwise wait for their versions."""
    outcomes = yield Ask(ledger, ReadOutcomes(holders))
    complete = True
    for holder, outcome in zip(holders, outcomes, strict=True):
        if isinstance(outcome, Forgotten):  # It was resolved long ago, so this replica lags behind.
            complete = False
            yield ReadIndex(group)
        elif outcome is not None and ABORTED < outcome.timestamp <= at:
            complete = False
            if not (yield Released(group, holder, RESOLVE_TIMEOUT)):
                yield from resolve(group, Resolve(((holder, outcome.for_groups),)))
    return complete
