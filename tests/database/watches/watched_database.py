"""A database in memory with watchers, and sinks that record the events for the checker."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from typing import Any

import msgspec

from ostraka.checkers.watch import Event, Pair, Request, Response, Watch
from ostraka.database import commands as c
from ostraka.database.watches.watch import ChangeBatch, EventFilter, Watcher, Watchers, WatchLimits
from ostraka.database.watches.watch_index import interval_of
from ostraka.model.machine import Change
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


def pair_of(pair: Any) -> Pair | None:
    """Convert a `KeyValue` to the checker's type."""
    if pair is None:
        return None
    return Pair(pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease)


def event_of(change: Change, with_previous: bool = True) -> Event:
    """Convert a change to the checker's event."""
    old = pair_of(change.old) if with_previous else None
    return Event(change.revision, change.key, pair_of(change.new), old)


class RecordedWatcher(Watcher):
    """A watcher with a record of the responses that it has received."""

    def __init__(self, request: Request, revision: int, sink: RecordingSink) -> None:
        view = EventFilter(request.puts, request.deletions, request.prev_kv)
        super().__init__(interval_of(request.key, request.range_end), view, request.start, revision, sink)
        self.record = Watch(request, [Response(revision, created=True)])


class RecordingSink:
    """A sink that records responses. It is full after `room` deliveries."""

    def __init__(self, room: int = 1 << 30) -> None:
        self.room = room
        self.deliveries = 0
        self.batches: list[ChangeBatch] = []

    @property
    def full(self) -> bool:
        return self.room <= 0

    def deliver(self, watcher: Watcher, batch: ChangeBatch) -> int | None:
        assert isinstance(watcher, RecordedWatcher), watcher
        if self.full:
            return None
        changes = watcher.filter.select(batch.changes)
        if batch.long is not None:
            changes = map(pickle.loads, batch.long.events[watcher.filter])
        events = tuple(event_of(change, watcher.filter.prev_kv) for change in changes)
        if events:
            self.room -= 1
            self.deliveries += 1
            self.batches.append(batch)
            watcher.record.responses.append(Response(batch.revision, events))
        return 100 * len(events)

    def compacted(self, watcher: Watcher, revision: int) -> None:
        assert isinstance(watcher, RecordedWatcher), watcher
        watcher.record.responses.append(Response(0, canceled=True, compact_revision=revision))


class WatchedDatabase(LocalDatabase):
    """A database whose changes are watched."""

    def __init__(self, rows: int = 5, held: int = 64 << 20, piece: int = 1 << 20) -> None:
        super().__init__(DictTable())
        self.history_changes = rows  # Changes in one read of the history.
        self.bounds = WatchLimits(deliveries_per_turn=100, pending_bytes=held, batch_bytes=piece)
        self.watchers = Watchers(self, self.revision, self.bounds)
        self.is_paused = False  # Changes are not reported to the watchers, until `replace_state`.

    @property
    def revision(self) -> int:
        return int(self.database.read(c.ReadStatus(), self.table).revision)

    def submit(self, *requests: Any) -> list[Any]:
        before = len(self.changes)
        replies = super().submit(*requests)
        if not self.is_paused:
            self.watchers.add_changes(self.changes[before:])
        return replies

    def replace_state(self) -> None:
        self.is_paused = False
        self.watchers.replace_state(self.revision)

    def read_history(self, first: int) -> c.HistoryPage:
        found: c.HistoryPage = self.database.read(
            c.ReadHistory(first, self.history_changes, self.bounds.batch_bytes, self.watchers.wanted_keys), self.table
        )
        return found

    def previous_value(self, key: bytes, revision: int) -> c.KeyValue | None:
        found = self.database.read(c.Range(key, revision=revision - 1), self.table)
        return found.kvs[0] if isinstance(found, c.RangeDone) and found.kvs else None

    def pack(self, changes, event_filter):
        return [pickle.dumps(change) for change in event_filter.select(changes)]

    def watch(self, request: Request, sink: RecordingSink | None = None) -> RecordedWatcher:
        watcher = RecordedWatcher(request, self.watchers.revision, sink or RecordingSink())
        self.watchers.add(watcher)
        return watcher

    def settle(self) -> None:
        """Run turns until no work remains."""
        while self.watchers.turn():
            pass

    def turn(self, budget: int) -> bool:
        """Run one turn, limited to this number of deliveries."""
        self.watchers._limits = msgspec.structs.replace(self.bounds, deliveries_per_turn=budget)
        more = self.watchers.turn()
        self.watchers._limits = self.bounds
        return more

    @property
    def history(self) -> list[Event]:
        return [event_of(change) for change in self.changes]


def events_of(watcher: RecordedWatcher) -> Sequence[Event]:
    """All events that the watcher has received, in order."""
    return [event for response in watcher.record.responses for event in response.events]
