"""etcd's Watch service on sharded keyspaces. It differs from `watch` in the source of the changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from ostraka.database.commands import HistoryPage, KeyValue
from ostraka.database.watches.watch import BeforeHistory, ChangeBatch, EventFilter, Watcher
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import StorageError
from ostraka.model.ids import Duration
from ostraka.model.machine import Change
from ostraka.node.group import Group
from ostraka.node.keyspaces.change_feed import ChangeFeed
from ostraka.node.keyspaces.pulled_feed import PulledFeed
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.services.watch.service import PATH, Watch, WatchStream
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver

if TYPE_CHECKING:
    from ostraka.node.keyspaces.open_keyspace import OpenKeyspace


class KeyspaceWatches:
    """Passes each stream to the watches of its keyspace."""

    def __init__(self, default: Watch) -> None:
        self._default: Final = default
        self._watches: Final[dict[str, ShardedWatch]] = {}  # By keyspace. Each is created for its first stream.

    def register(self, methods: Methods) -> None:
        methods.stream(PATH, self.open)

    def open(self, rpc: Rpc) -> Receiver:
        """Serve a new stream."""
        return (self._default if rpc.keyspace is None else self.of(rpc.keyspace)).open(rpc.call)

    def of(self, keyspace: OpenKeyspace) -> ShardedWatch:
        """The watches of a keyspace that is not deleted."""
        name = keyspace.keyspace.name
        if name not in self._watches:
            self._watches[name] = ShardedWatch(self._default.member, keyspace, self._default.progress_interval)
            keyspace.on_deleted.append(partial(self._end, name))
        return self._watches[name]

    def _end(self, name: str) -> None:
        """End all watches of a deleted keyspace."""
        watch = self._watches.pop(name)
        watch.close((Status.NOT_FOUND, f"ostraka: the keyspace {name} was deleted"))
        for each in list(watch.inner):
            each.tell(None)


class InnerWatch:
    """A watch for the server's own use, such as a wait for a lock. Implements `Sink`."""

    full = False

    def __init__(
        self, watch: ShardedWatch, keys: Interval, revision: int, changed: Callable[[Sequence[Change] | None], None]
    ) -> None:
        """Call `changed` with all changes after this revision; with None if some are lost, so that it must read."""
        self._watch: Final = watch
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
        self.tell(batch.changes)
        return 0

    def compacted(self, watcher: Watcher, revision: int) -> None:
        self.tell(None)


class ShardedWatch(Watch):
    """The watches of one keyspace."""

    def __init__(self, member: Member, keyspace: OpenKeyspace, progress_interval: Duration) -> None:
        self._keyspace: Final = keyspace
        self.inner: Final[dict[InnerWatch, None]] = {}
        self._feed: ChangeFeed | PulledFeed
        self._observed: list[Group] = []  # The replicas that the feed observes; none for a `PulledFeed`.
        self._is_new_feed = True  # The feed has not reached the revision of the watches yet.
        super().__init__(member, progress_interval)
        self.keyspace = keyspace.keyspace.name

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
