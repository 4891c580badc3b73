"""etcd's Watch service on sharded keyspaces. It differs from `watch` in the source of the changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from ostraka.database.commands import HistoryPage, KeyValue
from ostraka.database.watches.watch import BeforeHistory, ChangeBatch, EventFilter, Watcher, WatchLimits
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import StorageError
from ostraka.model.ids import Duration
from ostraka.model.machine import Change
from ostraka.node.group import Group
from ostraka.node.keyspaces.change_feed import ChangeFeed
from ostraka.node.keyspaces.pulled_feed import PulledFeed
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.services.watch.service import Watch, WatchStream


class InnerWatch:
    """A watch for the server's own use, such as a wait for a lock. Implements `Sink`."""

    full = False

    def __init__(
        self, watch: Watch, keys: Interval, revision: int, changed: Callable[[Sequence[Change] | None], None]
    ) -> None:
        """Call `changed` with all changes after this revision; with None if some are lost, so that it must read."""
        assert isinstance(watch, ShardedWatch), "callers in the default keyspace observe its group"
        self._watch: Final[ShardedWatch] = watch
        self._changed: Final = changed
        self._watcher: Final = Watcher(keys, EventFilter(), 0, revision, self)
        watch.inner[self] = None
        watch.watchers.add(self._watcher)
        watch.schedule()

    def close(self) -> None:
        self._watch.inner.pop(self, None)
        self._watch.watchers.remove(self._watcher)

    def tell(self, changes: Sequence[Change] | None) -> None:
        """Call `changed` in a later turn, where it may add and remove watches."""
        self._watch.member.host.clock.call_soon(lambda: self._changed(changes) if self in self._watch.inner else None)

    def deliver(self, watcher: Watcher, batch: ChangeBatch) -> int:
        self.tell(batch.changes if batch.long is None else None)  # A long revision has only samples.
        return 0

    def compacted(self, watcher: Watcher, revision: int) -> None:
        self.tell(None)


class ShardedWatch(Watch):
    """The watches of one keyspace."""

    def __init__(self, keyspace: ServedKeyspace, progress_interval: Duration, limits: WatchLimits) -> None:
        self._keyspace: Final = keyspace.sharded
        self.inner: Final[dict[InnerWatch, None]] = {}
        self._feed: ChangeFeed | PulledFeed
        self._observed: list[Group] = []  # The replicas that the feed observes; none for a `PulledFeed`.
        self._is_new_feed = True  # The feed has not reached the revision of the watches yet.
        self._progress, self._progress_at = (0, 0), 0  # See `waiting_time`.
        super().__init__(keyspace, progress_interval, limits)

    def waiting_time(self) -> Duration:
        """The time for which watches have lacked changes, and got none. Call this regularly."""
        now, watchers = self.member.host.clock.now(), self.watchers
        progress = watchers.revision, self.events_sent
        if progress != self._progress or (watchers.revision >= self._keyspace.revision and not watchers.slow_count):
            self._progress, self._progress_at = progress, now
        return now - self._progress_at

    def _observe(self) -> None:
        self._keyspace.on_changed.append(self._replicas_changed)
        self._begin_feed()

    def _observable(self) -> list[Group]:
        return list(self._keyspace.groups.values()) if self._keyspace.has_all_replicas else []

    def _begin_feed(self) -> None:
        keyspace, clock = self._keyspace, self.member.host.clock
        self._observed, self._is_new_feed = self._observable(), True
        if self._observed:
            self._feed = ChangeFeed(
                clock, keyspace.keyspace, keyspace.groups, self._publish, self._restart, self._permissions
            )
        else:
            self._feed = PulledFeed(
                keyspace, self._publish, self._restart, self._permissions, self.watchers.intervals, self._is_used
            )
            self._feed.advance()

    def _replicas_changed(self) -> None:
        if self._observable() != self._observed:
            self._feed.close()
            self._begin_feed()

    def _permissions(self) -> int:
        return self.member.access.state.version

    def _is_used(self) -> bool:
        return bool(self.streams or self.watchers.count)

    def begin(self, stream: WatchStream) -> WatchStream:
        if not self.streams:
            self._progress_at = self.member.host.clock.now()
        super().begin(stream)
        self.schedule()
        return stream

    def schedule(self) -> None:
        super().schedule()
        if not self._observed:
            self._feed.advance()

    def _revision(self) -> int:
        return 0  # The feed calls `_restart` as soon as it knows more.

    @property
    def newest_revision(self) -> int:
        return max(self._keyspace.revision, self.watchers.revision)

    def _permissions_changed(self) -> None:
        super()._permissions_changed()
        self._feed.advance()  # Changes may have waited for the new permissions.

    def _publish(self, changes: Sequence[Change], revision: int) -> None:
        if self._is_new_feed:
            self._restart(revision)
            return
        self.watchers.add_changes(changes)
        self.watchers.revision = revision
        if self.watchers.held and isinstance(self._feed, ChangeFeed):
            self.watchers.release_held(self._feed.deletions)
        self.schedule()

    def _restart(self, revision: int) -> None:
        if revision >= self.watchers.revision:  # A new feed may begin behind the one that it replaces.
            self._is_new_feed = False
            self.watchers.replace_state(revision)
            self.schedule()

    def read_history(self, first: int) -> HistoryPage | None:
        if self._is_new_feed:
            return None
        try:
            page = self._feed.read_history(
                first, self.limits.history_changes, self.limits.batch_bytes, self.watchers.wanted_keys
            )
        except StorageError as failure:
            self.member.host.fail(failure)
            return None
        if first == 1 and page is not None and page.compact_revision == self._keyspace.first_revision:
            return BeforeHistory([], page.compact_revision - 1, page.compact_revision)
        return page

    def previous_value(self, key: bytes, revision: int) -> KeyValue | None:
        return self._feed.previous_value(key, revision)
