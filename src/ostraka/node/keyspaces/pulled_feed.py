"""The changes of a sharded keyspace for the watches of a node that lacks replicas, and so can't observe them.

The feed waits until the ledger's clock advances. Then it reads the changes up to this timestamp as any read does: from
the groups that own the watched keys in the snapshot, once their committed writes are versions. A range moves with its
history, so its owner has all of its changes, and a move neither loses nor repeats one. The groups keep no state for a
feed, so any replica can answer the next question. The snapshot also shows which groups were idle: they get none.

Evidence: tests/node/remote/test_pulled_feed.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import HistoryPage, KeyValue
from ostraka.database.mvcc import UNREAD
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, GroupId, Index
from ostraka.model.machine import Change
from ostraka.node.keyspaces.open_keyspace import OpenKeyspace
from ostraka.sharding.commands import ChangePage, KeyRange, NotMine, OwnedRange, ReadChanges, Snapshot, Timestamp
from ostraka.sharding.groups.locks import merged
from ostraka.sharding.reads import MAX_MOVE_PAUSE, snapshot_since, wait_for_versions
from ostraka.sharding.routing import pieces_of
from ostraka.sharding.steps import Ask, ClockPassed, Pause, ReadIndex, Work, all_of

MAX_INTERVALS = 256
"""Maximum number of different watched ranges for which the groups select changes. With more, they send all."""
PAGE_BYTES = 256 << 10
"""Approximate maximum size of the changes that one group sends at a time."""
ROUND_PAUSE: Final[Duration] = 2 * MILLISECOND
"""The pause between two reads, which limits the work that one feed causes."""
IDLE_WAIT: Final[Duration] = SECOND
"""The time after which the feed asks an idle ledger again, since its replica may have failed."""

Interest = set[tuple[Interval, bool]]
"""Watched ranges, each with True if it needs previous values."""

_EVERYTHING: Final[Interest] = {(Interval(b"", None), True)}


class PulledFeed:
    """The changes of one keyspace on one node. It has the interface of `ChangeFeed`, which explains the arguments."""

    def __init__(
        self,
        keyspace: OpenKeyspace,
        publish: Callable[[Sequence[Change], Timestamp], None],
        restart: Callable[[Timestamp], None],
        permissions: Callable[[], int],
        watched: Callable[[], Iterable[tuple[Interval, bool]]],
        is_needed: Callable[[], bool],
    ) -> None:
        """`watched`: see `Interest`. The feed sends nothing unless it `is_needed`: call `advance` when that begins."""
        self.revision: Timestamp = 0  # All watched changes up to this revision are published.
        self._keyspace: Final = keyspace
        self._ledger: Final = keyspace.keyspace.ledger
        self._publish: Final = publish
        self._restart: Final = restart
        self._permissions: Final = permissions
        self._watched: Final = watched
        self._is_needed: Final = is_needed
        self._has_slept = True
        # For groups that had no locks: an entry that they had applied then, and their newest version.
        self._quiet: Final[dict[GroupId, tuple[Index, Timestamp]]] = {}
        self._ranges: tuple[OwnedRange, ...] = ()  # The range map for which `_quiet` holds.
        self._is_reading = self._is_waiting = self._is_closed = False
        self._was_outgrown = False  # A watch began during a read that lacked its keys. So the next one reads all keys.
        self._requested: Timestamp = 0  # The revision from which watches wait for the history.
        self._page: tuple[Timestamp, Interest, HistoryPage] | None = None  # The answer to this request.
        # The parts of a large revision that were read so far, with their query, by `is_live` and group.
        self._parts: Final[dict[bool, dict[GroupId, tuple[ReadChanges, ChangePage]]]] = {True: {}, False: {}}
        self._previous: dict[tuple[bytes, Timestamp], KeyValue | None] = {}  # For the last changes handed out.

    def close(self) -> None:
        self._is_closed = True

    def advance(self) -> None:
        """Begin the next read, or wait for the ledger."""
        if self._is_reading or self._is_closed or self._keyspace.is_deleted:
            return
        if not self._is_needed():
            self._has_slept, self._page, self._previous = True, None, {}
            self._parts.update({True: {}, False: {}})
        elif self._requested or self._has_slept or self._keyspace.revision > self.revision:
            self._is_reading = True
            self._keyspace.run(self._round(), self._round_ended)
        elif not self._is_waiting:
            self._is_waiting = True
            self._keyspace.run(self._wait(), self._waited)

    def read_history(
        self, first: Timestamp, max_changes: int, max_bytes: int, wants: Callable[[bytes], object] = bool
    ) -> HistoryPage | None:
        """The next watched changes from this revision on. None: ask again after the next `publish`."""
        found, self._page = self._page, None
        if found is not None and found[0] == first and self._is_covered(found[1]):
            self._keep_previous(found[2].changes)
            return found[2]
        self._requested = first
        self.advance()
        return None

    def previous_value(self, key: bytes, revision: Timestamp) -> KeyValue | None:
        return self._previous.get((key, revision))

    def _keep_previous(self, changes: Sequence[Change]) -> None:
        self._previous = {(each.key, each.revision): each.old for each in reversed(changes)}

    def _wait(self) -> Work[None]:
        yield Pause(0)
        yield ClockPassed(self._ledger, self.revision, IDLE_WAIT)
        yield from snapshot_since(self._ledger, self.revision)

    def _waited(self, result: None, error: OstrakaError | None) -> None:
        if error is not None and not self._keyspace.is_deleted:
            self._keyspace.run(_pause(MAX_MOVE_PAUSE), self._waited)
        else:
            self._is_waiting = False
            self.advance()

    def _round(self) -> Work[None]:
        """Publish new changes, and then read the history. In this order, a watch in the history can catch up."""
        yield Pause(0)
        snapshot = yield from snapshot_since(self._ledger, max(self.revision, self._keyspace.revision))
        if snapshot.permissions > self._permissions():
            yield Pause(MAX_MOVE_PAUSE)
            return
        everything, self._was_outgrown = self._was_outgrown, False
        if self._has_slept:
            self._skip_to(snapshot)
        elif snapshot.timestamp > self.revision:
            yield from self._follow(snapshot, _EVERYTHING if everything else self._interest())
        if first := self._requested:
            interest = _EVERYTHING if everything else self._interest()
            page = yield from self._read(snapshot, interest, first, self.revision)
            if page is not None and not self._is_closed:
                self._requested, self._page = 0, (first, interest, page)
                self._publish((), self.revision)

    def _round_ended(self, result: None, error: OstrakaError | None) -> None:
        self._keyspace.run(_pause(ROUND_PAUSE if error is None else MAX_MOVE_PAUSE), self._paused)

    def _paused(self, result: None, error: OstrakaError | None) -> None:
        self._is_reading = False
        self.advance()

    def _skip_to(self, snapshot: Snapshot) -> None:
        """Leave all changes up to a snapshot to the history."""
        self.revision, self._has_slept = snapshot.timestamp, False
        if not self._is_closed:
            self._restart(self.revision)

    def _follow(self, snapshot: Snapshot, interest: Interest) -> Work[None]:
        page = yield from self._read(snapshot, interest, self.revision + 1, snapshot.timestamp)
        if page is None or self._is_closed or not self._is_covered(interest):
            return
        if page.upto == self.revision:  # The changes are compacted, and not retained any more.
            self._skip_to(snapshot)
            return
        self.revision = page.upto
        self._keep_previous(page.changes)
        self._publish(page.changes, page.upto)

    def _interest(self) -> Interest:
        watched = list(islice(self._watched(), MAX_INTERVALS + 1))
        return _EVERYTHING if len(watched) > MAX_INTERVALS else set(watched)

    def _is_covered(self, interest: Interest) -> bool:
        """True if changes that were read for this interest are enough for the present watches."""
        is_covered = interest >= _EVERYTHING or self._interest() <= interest
        self._was_outgrown |= not is_covered
        return is_covered

    def _read(
        self, snapshot: Snapshot, interest: Interest, first: Timestamp, last: Timestamp
    ) -> Work[HistoryPage | None]:
        """The next changes between two revisions. None: a range is moving."""
        ranges: dict[GroupId, list[KeyRange]] = {}
        for keys in merged([KeyRange(each.start, each.stop or b"") for each, _ in interest]):
            for group, piece in pieces_of(snapshot.ranges, keys):
                ranges.setdefault(group, []).append(piece)
        if snapshot.ranges != self._ranges:
            self._ranges = snapshot.ranges
            self._quiet.clear()
        is_live = first > self.revision
        groups = [each for each in sorted(ranges) if not (is_live and self._is_idle(each, snapshot, first))]
        with_previous = any(needs_previous for _, needs_previous in interest)
        queries = {
            each: ReadChanges(tuple(ranges[each]), first, last, with_previous, PAGE_BYTES, is_live) for each in groups
        }
        found = yield from all_of([self._read_group(snapshot, *each) for each in queries.items()])
        pages = [each for each in found if isinstance(each, ChangePage)]
        if len(pages) < len(found):
            return None
        self._parts[is_live].clear()
        return _merge(pages, last)

    def _is_idle(self, group: GroupId, snapshot: Snapshot, first: Timestamp) -> bool:
        """True if the snapshot proves that a group has no changes from `first` on.

        An unchanged needed entry alone is no proof: a transaction that was prepared before it can still commit. And the
        ledger writes its own keys without preparing them.
        """
        entry, newest = self._quiet.get(group, (-1, 0))
        return group != self._ledger and entry == snapshot.needed.get(group, 0) and newest < first

    def _read_group(self, snapshot: Snapshot, group: GroupId, query: ReadChanges) -> Work[ChangePage | NotMine]:
        yield from wait_for_versions(self._ledger, group, snapshot)
        found = yield from self._read_parts(group, query)
        if isinstance(found, NotMine):  # The replica has not adopted the range yet, or the snapshot is old.
            yield Pause(ROUND_PAUSE)
            yield ReadIndex(group)
            yield ReadIndex(self._ledger)
        elif not found.has_locks and group not in self._parts[query.is_live]:  # Parts may be older than the snapshot.
            self._quiet[group] = snapshot.needed.get(group, 0), found.newest
        return found

    def _read_parts(self, group: GroupId, query: ReadChanges) -> Work[ChangePage | NotMine]:
        """Read a page that has at least the whole first revision.

        One query for a large revision would stall its replica, time out, and be repeated at all others. Its parts may
        take longer than a round, too. So they are kept until all groups have answered.
        """
        parts, whole = self._parts[query.is_live], replace(query, last=query.first)
        is_begun = group in parts and parts[group][0] == whole
        found: ChangePage | NotMine = parts[group][1] if is_begun else (yield Ask(group, query))
        while isinstance(found, ChangePage) and found.rest is not None and found.upto < query.first:
            changes, following = found.changes, replace(whole, rest=found.rest)
            parts[group] = whole, found
            yield Pause(0)  # A local replica answers at once.
            found = yield Ask(group, following)
            if isinstance(found, ChangePage):
                changes += found.changes
                found = replace(found, changes=changes)
                parts[group] = whole, found
        return found


def _merge(pages: Sequence[ChangePage], last: Timestamp) -> HistoryPage:
    """The changes up to the revision that all pages have reached. Watches recognise `UNREAD` by its identity."""
    upto = min([page.upto for page in pages], default=last)
    changes = [
        Change(pair.mod_revision, pair.key, UNREAD if old == UNREAD else old, pair if pair.version else None, sub)
        for page in pages
        for pair, old, sub in page.changes
        if pair.mod_revision <= upto
    ]
    changes.sort(key=lambda change: (change.revision, change.sub))
    return HistoryPage(changes, upto, max([page.compacted for page in pages], default=0) or -1)


def _pause(duration: Duration) -> Work[None]:
    yield Pause(duration)
