"""etcd's Watch service on sharded keyspaces. It differs from `services.watch` in the source of the changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.database.commands import HistoryPage, KeyValue
from ostraka.database.watches.watch import BeforeHistory, ChangeBatch, EventFilter, Watcher, WatchLimits
from ostraka.database.watches.watch_index import Interval
from ostraka.model.ids import Duration, GroupId
from ostraka.model.machine import Change
from ostraka.node.sharding.changes.feed import ChangeFeed
from ostraka.node.sharding.changes.merging import keys_of
from ostraka.node.sharding.contacts import reach
from ostraka.server.rpc.calls import Call
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.services.watch.barriers import Barrier, Barriers, is_up_to_date
from ostraka.server.services.watch.service import Watch, WatchStream
from ostraka.sharding.commands import HeldRanges, KeyRange, ListHeldRanges
from ostraka.sharding.groups.locks import overlaps_any
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import GroupReadIndex, RunQuery, Work


class InnerWatch:
    """A watch for the server's own use, such as a wait for a lock. Implements `Sink`."""

    full = False

    def __init__(
        self,
        watch: Watch,
        call: Call,
        keys: Interval,
        revision: int,
        changed: Callable[[Sequence[Change] | None], None],
    ) -> None:
        """Call `changed` with all changes after this revision; with None if some are lost, so that it must read."""
        assert isinstance(watch, ShardedWatch), "callers in the default keyspace observe its group"
        self._watch: Final[ShardedWatch] = watch
        self.call: Final = call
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
        self._history_barriers: Final[dict[GroupId, Barriers]] = {}
        super().__init__(keyspace, progress_interval, limits)

    def _observe(self) -> None:
        self._feed = ChangeFeed(
            self._keyspace, self.watchers, super().schedule, self._permissions, self._is_used, self._failed
        )

    def barrier(self, request: etcd.WatchCreateRequest) -> Barrier | None:
        """A watch from now needs the ledger's clock. Any other needs the last compaction, which each group knows."""
        keyspace = self._keyspace
        ranges = keyspace.ledger.last_snapshot().ranges
        if not (ranges and keyspace.ledger.has_leader):
            return None
        if not request.start_revision:
            ledger = keyspace.ledger.local()
            return None if ledger is not None and is_up_to_date(ledger.group) else self._barriers.join()
        owner = owner_of(ranges, request.key)
        replica = keyspace.routes.to(owner).local()
        if replica is not None and not replica.group.leader:
            return None
        if owner not in self._history_barriers:
            self._history_barriers[owner] = Barriers(self.member, partial(self._read_compaction, owner))
        return self._history_barriers[owner].join()

    def _read_index(self, done: Callable[[int], None]) -> None:
        self._keyspace.run(reach(self._keyspace.keyspace.ledger), lambda _result, _error: done(0))

    def _read_compaction(self, group: GroupId, done: Callable[[int], None]) -> None:
        self._keyspace.run(_compacted_revision(group), lambda compacted, _error: done(compacted or 0))

    def stalled_calls(self) -> list[Call]:
        """The calls with a watch that waits for a group without a leader. Call this regularly."""
        if not self.watchers.held:
            return []
        opened = self._keyspace
        down = [group for group in opened.keyspace.data if opened.contacts.silence(group) >= self.member.leader_timeout]
        ranges = opened.ledger.last_snapshot().ranges  # The end of a move also needs the former owner.
        lost = [KeyRange(owned.start, owned.end) for owned in ranges if any(map(owned.names, down))]
        held = [watcher for watchers in self.watchers.held.values() for watcher in watchers]
        sinks = [watcher.sink for watcher in held if overlaps_any(keys_of(watcher.interval), lost)]
        return [sink.call for sink in sinks if isinstance(sink, WatchStream | InnerWatch)]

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
        self._feed.advance()

    def _revision(self) -> int:
        return self._keyspace.revision

    @property
    def newest_revision(self) -> int:
        return max(self._keyspace.revision, self.watchers.revision)

    def read_history(self, first: int) -> HistoryPage | None:
        page = self._feed.read_history(first, self.limits.history_changes, self.limits.batch_bytes)
        if first == 1 and page is not None and page.compact_revision == self._keyspace.first_revision:
            return BeforeHistory([], page.compact_revision - 1, page.compact_revision)
        return page

    def previous_value(self, key: bytes, revision: int) -> KeyValue | None:
        return self._feed.previous_value(key, revision)


def _compacted_revision(group: GroupId) -> Work[int]:
    yield GroupReadIndex(group)
    held: HeldRanges = yield RunQuery(group, ListHeldRanges())
    return held.compacted
