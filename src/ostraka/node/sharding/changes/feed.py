"""The feed of a sharded keyspace's watches on one node: all watched changes, in the order of revisions.

When the ledger's clock advances, a round reads the changes up to it from their owners, whose replicas may be on any
node. The same round reads the history for watches that lag, so that they can catch up.

A `Stretch` has the changes of a range of revisions. It `is_long` if it is one revision so large that it is sent in
parts. A *pass* is a scan of the changes (a `Merge`). A `Snapshot` is a read timestamp, and no copy of the data. Its
`permissions` are an auth revision.

Each owner of watched keys turns its committed writes into versions, and returns a page of changes. The feed publishes
the revisions that all owners have reached, and keeps the rest.

Evidence: tests/node/remote/test_change_feed.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from ostraka.database.commands import HistoryPage, KeyValue, RevisionInParts
from ostraka.database.mvcc import UNREAD
from ostraka.database.watches.watch import FetchedPage, Watchers
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.model.machine import Change
from ostraka.node.sharding.changes.merging import EVERY_KEY, Merge, Selection, Stretch
from ostraka.node.sharding.changes.sources import Sources
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.sharding.step_runner import Abort
from ostraka.sharding.commands import Snapshot, Timestamp
from ostraka.sharding.reads import MAX_MOVE_PAUSE, snapshot_since
from ostraka.sharding.steps import ClockPassed, PauseWork, Work

MAX_INTERVALS = 256
"""Maximum number of watched ranges for which the groups select new changes. With more, they send all."""
MAX_HISTORY_INTERVALS = 2048
"""The same limit for reads of the history, whose pages are much longer."""
MAX_RECENT_BYTES = 32 << 20
"""Maximum size of the changes that are kept for slow watches."""
MAX_RECENT_STRETCHES: Final = 256
"""Maximum number of the stretches with these changes."""
ROUND_PAUSE: Final[Duration] = 2 * MILLISECOND
"""The pause after a round that has read all changes. It limits the work that one feed causes."""
IDLE_WAIT: Final[Duration] = SECOND
"""The time after which the feed asks an idle ledger again, since its replica may have failed."""


class ChangeFeed:
    """Gives new changes to `Watchers`, and reads the history for them."""

    def __init__(
        self,
        keyspace: OpenKeyspace,
        watchers: Watchers,
        schedule: Callable[[], None],
        permissions: Callable[[], int],
        is_needed: Callable[[], bool],
        abort: Abort | None = None,
    ) -> None:
        """`schedule` gives the watchers a turn. `permissions`: the version of users and roles that this node knows.

        The feed sleeps unless it `is_needed`: call `advance` when that begins.
        """
        self._keyspace: Final = keyspace
        self._ledger: Final = keyspace.keyspace.ledger
        self._watchers: Final = watchers
        self._schedule: Final = schedule
        self._auth_revision: Final = permissions
        self._is_needed: Final = is_needed
        self._abort: Final = abort
        self._sources: Final = Sources(keyspace, self._recovered, abort)
        self._is_asleep = True
        self._is_reading = self._is_waiting = False
        self._goal = Snapshot(0, {}, ())  # The rounds read up to this snapshot.
        self._live: Merge | None = None
        self._requested: Merge | None = None  # The pass over the history that watches wait for.
        self._answer: tuple[Merge, Stretch | None] | None = None  # Its next changes; None if they are compacted.
        self._earlier_passes: Final = deque[Merge](maxlen=3)  # `UnsyncedWatchers` takes turns among three.
        self._recent: list[Stretch] = []  # A burst can fill a stream. Its watches then continue from here.
        self._long: Stretch | None = None  # A new long revision, until its watches ask for it.
        self._previous: dict[tuple[bytes, Timestamp], KeyValue | None] = {}  # For the last page of the history.

    # Rounds.

    def advance(self) -> None:
        """Begin the next round, or wait for the ledger."""
        keyspace, watchers = self._keyspace, self._watchers
        if self._is_reading or keyspace.is_deleted:
            return
        if watchers.idle and not watchers.slow_count:
            self._requested = self._answer = self._long = None
            self._recent, self._previous = [], {}
            self._earlier_passes.clear()
        if not self._is_needed():
            self._is_asleep, self._live = True, None
        elif self._is_asleep:
            self._is_asleep = False
            watchers.replace_state(max(keyspace.revision, watchers.revision))
            self._schedule()
            self.advance()
        elif self._requested is not None or keyspace.revision > watchers.revision:
            self._is_reading = True
            keyspace.run(self._round(), self._round_ended, self._abort)
        elif not self._is_waiting:
            self._is_waiting = True
            keyspace.run(self._wait(), self._waited, self._abort)

    def _wait(self) -> Work[None]:
        yield ClockPassed(self._ledger, self._watchers.revision, IDLE_WAIT)
        yield PauseWork(0)

    def _waited(self, result: None, error: OstrakaError | None) -> None:
        if error is not None and not self._keyspace.is_deleted:
            self._keyspace.run(_pause(MAX_MOVE_PAUSE), self._waited)
        else:
            self._is_waiting = False
            self.advance()

    def _round_ended(self, result: None, error: OstrakaError | None) -> None:
        if error is not None and not self._keyspace.is_deleted:
            self._live = None
            self._keyspace.run(_pause(MAX_MOVE_PAUSE), self._round_ended)
        else:
            self._is_reading = False
            self.advance()

    def _round(self) -> Work[None]:
        yield PauseWork(0)
        watchers = self._watchers
        if self._goal.timestamp <= watchers.revision:  # With a newer snapshot, each page would wait for new commits.
            self._goal = yield from snapshot_since(self._ledger, max(watchers.revision, self._keyspace.revision))
        snapshot = self._goal
        if snapshot.permissions > self._auth_revision():
            yield PauseWork(MAX_MOVE_PAUSE)
            return
        live, history = self._live_merge(), self._requested
        yield from self._sources.read(snapshot, [live] if history is None else [live, history])
        if live.compacted or live.first != watchers.revision + 1:
            watchers.replace_state(max(snapshot.timestamp, watchers.revision))
        elif (new := live.take(snapshot.timestamp)) is not None:
            self._publish(new)
        if history is not None and history is self._requested:
            old = history.take(watchers.revision)
            if old is not None or history.compacted:
                self._requested, self._answer = None, (history, old)
        self._schedule()
        if history is None and watchers.revision >= snapshot.timestamp:
            yield PauseWork(ROUND_PAUSE)

    # New changes.

    def _live_merge(self) -> Merge:
        """The pass over new changes. Replacing it loses what it has read ahead."""
        live, first = self._live, self._watchers.revision + 1
        selection = self._select(self._watchers.intervals(), MAX_INTERVALS)
        if live is not None and live.first == first:
            is_useful = live.selection == selection or (live.has_changes and live.selection.covers(*selection))
            if is_useful or live.is_within_revision:  # Otherwise new watches could restart a long revision for ever.
                return live
        self._live = Merge(selection, first, is_live=True)
        return self._live

    def _select(self, watched: Iterable[tuple[Interval, bool]], limit: int) -> Selection:
        some = list(islice(watched, limit + 1))
        if len(some) > limit:
            return self._everything()
        return Selection(frozenset([interval for interval, _ in some]), any(previous for _, previous in some))

    def _everything(self) -> Selection:
        return Selection(frozenset([EVERY_KEY]), self._watchers.may_need_previous)

    def _publish(self, new: Stretch) -> None:
        selection = self._select(self._watchers.intervals(), MAX_INTERVALS)  # Watches may have begun during the round.
        is_enough = not (new.is_long or new.gaps) and new.selection.covers(*selection)
        self._watchers.advance(new.changes, new.last, None if is_enough else new.lacks)
        self._keep(new)

    def _keep(self, stretch: Stretch) -> None:
        if stretch.is_long:
            self._long = stretch
            return
        recent = self._recent
        recent.append(stretch)
        while len(recent) > MAX_RECENT_STRETCHES or sum([kept.size for kept in recent]) > MAX_RECENT_BYTES:
            del recent[0]

    # The history: see `HistoryReader`.

    def read_history(self, first: Timestamp, max_changes: int, max_bytes: int) -> HistoryPage | None:
        """The next watched changes from this revision on. None: ask again after the next `schedule`."""
        cohort = self._watchers.cohort_at(first)
        if cohort is None or (self._requested is not None and self._requested.first == first):
            return None
        selection = self._select(self._watchers.unsynced_intervals(), MAX_HISTORY_INTERVALS)
        if self._answer is not None:
            merge, old = self._answer
            self._answer = None
            if old is None and merge.first == first:
                return HistoryPage([], first - 1, merge.compacted)
            if old is not None and old.first == first:
                if old.selection.covers(*selection):
                    if EVERY_KEY in selection.intervals or EVERY_KEY not in old.selection.intervals:
                        self._earlier_passes.append(merge)  # A wider pass would read all keys up to the history's end.
                    self._keep(old)
                    return self._page(old, first, max_changes, max_bytes)
                selection = self._everything()  # Otherwise new watches could outdate each result.
        if cohort.is_new:  # Only the groups can tell if its start is compacted.
            self._requested = Merge(selection, first, is_live=False)
        elif (kept := self._kept(first, selection)) is not None:
            return self._page(kept, first, max_changes, max_bytes)
        else:
            self._requested = self._pass_at(first, selection)
        self.advance()
        return None

    def _kept(self, first: Timestamp, wanted: Selection) -> Stretch | None:
        for stretch in [self._long, *self._recent]:
            if stretch is not None and stretch.first <= first <= stretch.last and stretch.selection.covers(*wanted):
                return stretch
        return None

    def _pass_at(self, first: Timestamp, wanted: Selection) -> Merge:
        for merge in self._earlier_passes:
            if merge.first == first and merge.selection.covers(*wanted):
                self._earlier_passes.remove(merge)
                return merge
        return Merge(wanted, first, is_live=True)

    def _page(self, stretch: Stretch, first: Timestamp, max_changes: int, max_bytes: int) -> HistoryPage:
        for gap in stretch.gaps:
            if self._watchers.hold(gap.concerns, first, gap.last):
                self._sources.await_recovery(gap.group)
        if stretch.is_long:
            self._long = None
            return RevisionInParts([], first, -1, map(self._note_previous, stretch.parts(max_changes)), ())
        changes, last = stretch.page(first, max_changes, max_bytes)
        return FetchedPage(self._note_previous(changes), last, -1)

    def _note_previous(self, changes: list[Change]) -> list[Change]:
        self._previous = {(change.key, change.revision): change.old for change in reversed(changes)}
        return changes

    def previous_value(self, key: bytes, revision: Timestamp) -> KeyValue | None:
        return self._previous.get((key, revision), UNREAD)

    def _recovered(self) -> None:
        self._recent = [stretch for stretch in self._recent if not stretch.gaps]
        self._watchers.release_held(())
        self._schedule()


def _pause(duration: Duration) -> Work[None]:
    yield PauseWork(duration)
