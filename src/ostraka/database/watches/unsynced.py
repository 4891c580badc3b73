"""The watchers that read the history. After a restart or a failover, all watchers do, and one pass serves them.

The watchers at one revision are a *cohort*. The oldest cohort reads most pages, so it reaches the others and joins
them. If all took equal turns, they would keep their distances, and each would read the whole history. A cohort advances
as a whole, so a page costs nothing for a watcher that has no change in it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ostraka.database.watches.watch_index import WatchIndex
from ostraka.model.machine import Change

if TYPE_CHECKING:
    from ostraka.database.watches.watch import Watcher

PAGES_PER_CYCLE: Final = 6
"""Number of pages in a cycle.

The newest cohort reads one, and the one that has waited longest another, so none starves.
"""


class Cohort:
    """Watchers that have received all changes before `start`. Their `next_revision` is updated when they leave."""

    __slots__ = ("is_new", "start", "watchers")

    def __init__(self, start: int) -> None:
        self.start = start
        self.is_new = False  # True if a watch begins at `start`.
        self.watchers: Final[dict[Watcher, None]] = {}


class UnsyncedWatchers:
    """The unsynced watchers of a keyspace, by revision and by key."""

    def __init__(self) -> None:
        self.cohorts: Final[dict[int, Cohort]] = {}  # By `start`. The first one has waited longest.
        self.index: Final = WatchIndex()
        self._cohort_of: Final[dict[Watcher, Cohort]] = {}
        self._chosen = self._pages = 0

    def __len__(self) -> int:
        return len(self._cohort_of)

    def add(self, watcher: Watcher) -> None:
        cohort = self.cohorts.setdefault(watcher.next_revision, Cohort(watcher.next_revision))
        cohort.watchers[watcher], self._cohort_of[watcher] = None, cohort
        cohort.is_new |= watcher.start == cohort.start
        self.index.add_watcher(watcher)

    def discard(self, watcher: Watcher) -> None:
        if (cohort := self._cohort_of.pop(watcher, None)) is None:
            return
        watcher.next_revision = cohort.start
        watched = self.index.get_or_add(watcher.interval)
        del cohort.watchers[watcher], watched.watchers[watcher]
        if not cohort.watchers:
            del self.cohorts[cohort.start]
        if not watched.watchers:
            self.index.remove(watched)

    def choose(self) -> Cohort:
        """The cohort that reads next. It stays the same until `take`, because its page may come from another node."""
        if self._chosen not in self.cohorts:
            self._pages = (self._pages + 1) % PAGES_PER_CYCLE
            if self._pages == 0:
                self._chosen = next(iter(self.cohorts))
            else:
                self._chosen = max(self.cohorts) if self._pages == PAGES_PER_CYCLE // 2 else min(self.cohorts)
        return self.cohorts[self._chosen]

    def take(self, first: int, last: int, changes: Sequence[Change] | None = None) -> list[Watcher]:
        """Remove and return the watchers between two revisions. With `changes`, those that get none may stay."""
        cohorts = self.between(first, last)
        if changes is None or sum(len(cohort.watchers) for cohort in cohorts) <= len(changes):
            taken = [watcher for cohort in cohorts for watcher in cohort.watchers]
        else:
            ranges = dict.fromkeys(watched for change in changes for watched in self.index.containing(change.key))
            concerned = [watcher for watched in ranges for watcher in watched.watchers]
            taken = [watcher for watcher in concerned if first <= self._cohort_of[watcher].start <= last]
        for watcher in taken:
            self.discard(watcher)
        self._chosen = 0
        return taken

    def skip(self, first: int, last: int) -> None:
        """Move the watchers between two revisions into one cohort after the last. They have no changes there."""
        if not self.between(first, last):
            return
        cohorts = self.between(first, last + 1)
        largest = max(cohorts, key=lambda cohort: len(cohort.watchers))
        for cohort in cohorts:
            del self.cohorts[cohort.start]
            if cohort is not largest:
                largest.watchers.update(cohort.watchers)
                self._cohort_of.update(dict.fromkeys(cohort.watchers, largest))
        largest.is_new = any(cohort.is_new and cohort.start > last for cohort in cohorts)
        largest.start = last + 1
        self.cohorts[largest.start] = largest

    def between(self, first: int, last: int) -> list[Cohort]:
        starts = range(first, last + 1) if last - first < len(self.cohorts) else self.cohorts
        return [self.cohorts[start] for start in starts if first <= start <= last and start in self.cohorts]
