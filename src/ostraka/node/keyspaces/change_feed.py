"""The changes of a sharded keyspace for watches, in the order of revisions. Each transaction's changes come together.

Each group turns a transaction's writes into versions at another time, often after those of a later transaction. So a
change waits here until all earlier ones are known. All changes up to the ledger's clock are known when two conditions
hold: the replicas of all data groups have applied the entries that the ledger names, and no committed transaction has
locks. Only local replicas are read, so this needs no messages. A node that lacks some uses `pulled_feed`.

The feed observes the changes while the groups apply them. Changes that it has not observed, or not kept, are only in
the history. It publishes nothing until it has passed all of them, and tells the watches to read the history instead.

The feed does not wait while the keys of a large deletion are removed. Watches read that revision from the history, and
only those of the remaining keys wait.

Evidence: tests/node/test_change_feed.py.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, groupby
from operator import attrgetter
from typing import Final

from ostraka.database.commands import Deletion, HistoryPage, Keyspace, KeyValue, Range, ReadHistory, RevisionInParts
from ostraka.database.mvcc import UNREAD
from ostraka.database.watches.watch import memory_size
from ostraka.model.ids import GroupId
from ostraka.model.machine import Change, Outcome
from ostraka.model.requests import Entry
from ostraka.node.clock import Clock
from ostraka.node.group import Group
from ostraka.sharding.commands import (
    ABORTED,
    Forgotten,
    FoundAt,
    HeldRanges,
    ListHeldRanges,
    ListPrepared,
    ReadAt,
    ReadClock,
    ReadOutcomes,
    ReadRemoval,
    Snapshot,
    Timestamp,
)
from ostraka.sharding.groups.holdings import READABLE
from ostraka.sharding.routing import owner_of

MAX_WAITING_BYTES = 16 << 20
"""Maximum memory of the changes that wait for earlier ones. Above it, watches read them from the history."""

_order: Final = attrgetter("revision", "sub")


class ChangeFeed:
    """The changes of one keyspace on one node."""

    def __init__(
        self,
        clock: Clock,
        keyspace: Keyspace,
        groups: Mapping[GroupId, Group],
        publish: Callable[[Sequence[Change], Timestamp], None],
        restart: Callable[[Timestamp], None],
        permissions: Callable[[], int] = lambda: 0,
    ) -> None:
        """Begin to observe the groups. `publish` gets the next changes, and the revision up to which they are complete.

        `restart` is called instead if the changes up to this revision are only in the history. `permissions`: the
        version of users and roles that this node knows. Changes wait while the ledger requires a newer one. Call
        `advance` when it changes.
        """
        self.revision: Timestamp = 0  # All changes up to this revision are known, except those of `deletions`.
        self.deletions: list[Deletion] = []  # Committed deletions that still have keys to remove.
        self._clock: Final = clock
        self._ledger: Final = groups[keyspace.ledger]
        self._data: Final = {group: groups[group] for group in keyspace.data}
        self._publish: Final = publish
        self._restart: Final = restart
        self._permissions: Final = permissions
        self._snapshot: Snapshot | None = None  # The snapshot whose entries are not all applied yet.
        self._waiting: Final[dict[Timestamp, list[Change]]] = {}  # Later changes, by revision.
        self._waiting_bytes = 0
        self._unobserved: Timestamp = 0  # Changes up to this revision may be missing in `_waiting`.
        self._busiest: GroupId = 0  # The group whose changes have filled the last page of the history.
        self._turn_is_due = False
        self._is_closed = False
        for group in self._data.values():
            group.observers.append(self._applied)
            group.on_installed.append(self._installed)
        self._installed()

    def close(self) -> None:
        """Observe the groups no more, and publish nothing."""
        self._is_closed = True
        for group in self._data.values():
            group.observers.remove(self._applied)
            group.on_installed.remove(self._installed)

    def read_history(
        self, first: Timestamp, max_changes: int, max_bytes: int, wants: Callable[[bytes], object] = bool
    ) -> HistoryPage | None:
        """The next changes from this revision on. None: this node does not have all of them yet, after a move."""
        if not self._has_all_ranges():
            return None
        pages: list[HistoryPage] = []
        incomplete = [each for each in self.deletions if each.revision == first]
        upto = min(
            [self.revision, *[max(each.revision - 1, first) for each in self.deletions if each.revision >= first]]
        )
        # All pages are cut off at the end of the shortest one. That is probably in the same group as the last time.
        for number in sorted(self._data, key=lambda each: each != self._busiest):
            pages.append(self._data[number].query(ReadHistory(first, max_changes, max_bytes, wants, upto)))
            if pages[-1].upto < upto:
                upto, self._busiest = pages[-1].upto, number
        compacted = max([page.compact_revision for page in pages])
        if first < compacted:
            return HistoryPage([], first - 1, compacted)
        if incomplete or any(isinstance(page, RevisionInParts) for page in pages):
            return RevisionInParts([], first, compacted, _merged_parts(pages, first, max_changes), incomplete)
        # After a move, two groups have the same changes.
        found = {_order(each): each for page in pages for each in page.changes if each.revision <= upto}
        return HistoryPage(sorted(found.values(), key=_order), upto, compacted)

    def previous_value(self, key: bytes, revision: Timestamp) -> KeyValue | None:
        """The key before this revision; None if it did not exist, or if that revision is compacted."""
        # A former owner answers, too, but lacks the versions since the move.
        owner = owner_of(self._ledger.query(ReadClock()).ranges, key, revision - 1)
        found = self._data[owner].query(ReadAt(Range(key), revision - 1))
        return found.kvs[0] if isinstance(found, FoundAt) and found.kvs else None

    def _lacks_group(self, snapshot: Snapshot) -> bool:
        """True if the keyspace has gained a group. Another feed takes over as soon as this node learns of it."""
        return any(group not in self._data for group in snapshot.needed)

    def _held_ranges(self) -> dict[GroupId, HeldRanges]:
        return {number: group.query(ListHeldRanges()) for number, group in self._data.items()}

    def _has_all_ranges(self) -> bool:
        """True if the replicas of each range's owners have its versions."""
        snapshot: Snapshot = self._ledger.query(ReadClock())
        held = self._held_ranges()
        if self._lacks_group(snapshot):
            return False
        if any(each.floor < snapshot.forgotten for each in held.values()):
            return False  # A replica lags so far behind that it may lack a move which the range map has forgotten.
        starts = {group: [each.start for each in found.ranges] for group, found in held.items()}
        for owned in snapshot.ranges:
            for _, owner in owned.owners:
                first = bisect_right(starts[owner], owned.start) - 1
                end = bisect_left(starts[owner], owned.end) if owned.end else len(starts[owner])
                if any(each.holding not in READABLE for each in held[owner].ranges[first:end]):
                    return False
        return True

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        is_incomplete = False
        for change in outcome.changes:
            if change.revision <= self.revision:  # A step of a large deletion.
                continue
            is_incomplete |= change.old is UNREAD
            self._waiting.setdefault(change.revision, []).append(change)
            self._waiting_bytes += memory_size(change)
        if is_incomplete or self._waiting_bytes > MAX_WAITING_BYTES:
            self._forget_waiting()
        if not self._turn_is_due:
            self._turn_is_due = True
            self._clock.call_soon(self.advance)

    def _installed(self) -> None:
        """Continue after changes that were not observed: those before the feed began, or those in a snapshot."""
        self._forget_waiting()
        self.advance()

    def _forget_waiting(self) -> None:
        """Leave all changes that the groups have now to the history."""
        self._waiting.clear()
        self._waiting_bytes = 0
        self._unobserved = max([self._unobserved, *[each.newest for each in self._held_ranges().values()]])

    def advance(self) -> None:
        """Publish the changes up to the last revision up to which all of them are known."""
        self._turn_is_due = False
        if self._is_closed:
            return
        before, awaited, complete = self.revision, self._snapshot, self._complete_revision()
        if awaited is not None and self._snapshot is None:  # The ledger may be ahead, and get no more entries.
            complete = max(complete, self._complete_revision())
        if complete <= before:
            self._publish((), before)  # Watches that wait for a readable history try again.
            return
        self.revision = complete
        ready: list[Change] = []
        for revision in sorted([revision for revision in self._waiting if revision <= complete]):
            ready += sorted(self._waiting.pop(revision), key=_order)
        self._waiting_bytes -= sum(map(memory_size, ready))
        if before < self._unobserved or any(before < each.revision <= complete for each in self.deletions):
            self._restart(complete)
        else:
            self._publish(ready, complete)

    def _complete_revision(self) -> Timestamp:
        """The last revision up to which all changes are in the local replicas, as far as this node knows."""
        snapshot = self._snapshot or self._ledger.query(ReadClock())
        is_missing = any(group.applied < snapshot.needed.get(group.id, 0) for group in self._data.values())
        is_missing |= self._lacks_group(snapshot)
        if is_missing or snapshot.permissions > self._permissions():
            self._snapshot = snapshot  # Wait for these entries: a newer snapshot would name later ones.
            return self.revision
        self._snapshot = None
        complete: Timestamp = snapshot.timestamp
        deletions: list[Deletion] = []
        for group in self._data.values():
            if not (holders := group.query(ListPrepared())):
                continue
            for holder, outcome in zip(holders, self._ledger.query(ReadOutcomes(holders)), strict=True):
                if isinstance(outcome, Forgotten):  # It was resolved long ago, so this replica lags behind.
                    return self.revision
                if outcome is not None and outcome.timestamp != ABORTED:
                    removal = group.query(ReadRemoval(holder))
                    deletions += [Deletion(outcome.timestamp, 0, *each.keys) for each in removal]
                    if not removal:
                        complete = min(complete, outcome.timestamp - 1)
        self.deletions = deletions
        return complete


def _merged_parts(pages: Sequence[HistoryPage], revision: Timestamp, max_changes: int) -> Iterator[list[Change]]:
    """The changes of the first revision of these pages, each once."""
    sources = [
        chain.from_iterable(page.parts if isinstance(page, RevisionInParts) else [page.changes]) for page in pages
    ]
    part: list[Change] = []
    for order, copies in groupby(merge(*sources, key=_order), _order):
        if order[0] == revision:
            part.append(next(copies))
        if len(part) == max_changes:
            yield part
            part = []
    yield part
