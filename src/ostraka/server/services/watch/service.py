"""etcd's Watch service: each stream of a client carries many watches.

`database.watches` decides which watch gets which events. This module serves the streams: it parses clients' requests,
and packs events once for all watches that get the same ones. Events are sent in turns of the loop, a bounded number in
each, so that other requests are served in between, however many watches there are. A stream that its client doesn't
read holds a bounded number of bytes.

A new watch waits at a barrier (see `barriers`). A watch "from now" needs its revision for the response "created", so
its request waits, and with it the stream's later requests and the connection's later writes. A watch that names its
revision is created at once, and only its events wait. So a client that resumes its watches one by one loses no time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import (
    CANCELED,
    CREATED,
    pack_delete_event,
    pack_put_event,
    pack_watch_id,
    split_watch_response,
    varint,
)
from ostraka.database.access.users import Caller
from ostraka.database.commands import (
    DatabaseStatus,
    HistoryPage,
    KeyValue,
    ListDeletions,
    MirrorStep,
    RaiseRevision,
    Range,
    RangeDone,
    ReadHistory,
    ReadStatus,
)
from ostraka.database.error_messages import COMPACTED
from ostraka.database.mvcc import OPEN_END, decode_pair, is_unread, rows_at_revision
from ostraka.database.watches.history import PinnedHistory
from ostraka.database.watches.watch import ChangeBatch, EventFilter, Watcher, Watchers, WatchLimits
from ostraka.database.watches.watch_index import Interval, interval_of
from ostraka.errors import StorageError
from ostraka.model.ids import MILLISECOND, Duration, roll
from ostraka.model.machine import Change, Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.clock import Timer
from ostraka.node.scheduling.accounts import Flow
from ostraka.node.scheduling.scheduler import ROWS_PER_TURN, TURN_TIME
from ostraka.server.rpc.backpressure import MAX_UNREAD_TOTAL
from ostraka.server.rpc.calls import abort_all, parse_message, refuse
from ostraka.server.rpc.flows import flows_of
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.services.watch.barriers import Barrier, Barriers, is_up_to_date
from ostraka.storage.table.backing import Pinned
from ostraka.translation.refusals import Refusal
from ostraka.translation.watches import ALL_WATCHES, cancel_reason, canceled_watch, refused_watch, watch_error
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

PATH: Final = "/etcdserverpb.Watch/Watch"
MAX_QUEUED_RESPONSE_BYTES: Final = 4 << 20
"""Size in bytes above which a response is sent only if the client has read all earlier ones."""
MIN_PROGRESS_INTERVAL: Final[Duration] = 100 * MILLISECOND
"""The shortest interval of progress notifications, as in etcd."""

MAX_WATCH_BYTES: Final = 256 << 20
"""Maximum memory of all watches of a member, in bytes: enough for 250,000 watches, unless their keys are long."""
WATCH_OVERHEAD_BYTES: Final = 1 << 10
"""Bytes of memory for one watch, without its keys."""
TOO_MANY_WATCHES: Final = (
    f"ostraka: the watches of this member take {MAX_WATCH_BYTES >> 20} MiB: watch ranges in the place of single keys"
)
PREVIOUS_TOO_LARGE: Final = "ostraka: revision {} has more than 64 MiB of previous values: watch it without prev_kv"


class Watch:
    """The streams and watches of one keyspace on one node."""

    def __init__(
        self, keyspace: ServedKeyspace, progress_interval: Duration, limits: WatchLimits | None = None
    ) -> None:
        member = keyspace.member
        self.member: Final = member
        self.keyspace: Final = keyspace
        self.progress_interval: Final = max(progress_interval, MIN_PROGRESS_INTERVAL)
        self.streams: Final[dict[WatchStream, None]] = {}
        self.limits: Final = limits or WatchLimits()
        self.watchers: Final[Watchers] = Watchers(self, self._revision(), self.limits, self._held_by_others)
        self.events_sent = 0  # Events sent so far.
        self.watch_bytes = 0  # Memory of all watches, in bytes.
        # Views of the table, by the revisions of an entry that live watches read from the history, the oldest first. A
        # compaction of such a revision would otherwise remove its previous values before the watches have them.
        self.pinned: Final[dict[range, Pinned]] = {}
        self._turn_is_due = False
        self.payer: Flow | None = None  # The last receiver of a turn pays for it. Over many turns, that is fair.
        self.deliveries = 0  # Counted in this turn, including refused ones.
        self.capped: Final[dict[WatchStream, int]] = {}  # The same for each capped stream, which pays its exact part.
        self._barriers: Final = Barriers(member, self._read_index)
        self._observe()
        member.access.on_change.append(self._permissions_changed)
        member.on_stop.append(self._stop)
        member.watches.append(self)

    def _held_by_others(self) -> int:
        return sum([service.watchers.pending_bytes for service in self.member.watches if service is not self])

    def _observe(self) -> None:
        """Pass all changes of the state to `watchers` from now on."""
        self.member.group.observers.append(self._applied)
        self.member.group.on_installed.append(self._installed)

    @property
    def newest_revision(self) -> int:
        """The revision after which a watch begins if its client names none."""
        return self.watchers.revision

    def barrier(self, request: etcd.WatchCreateRequest) -> Barrier | None:
        """The barrier at which a new watch waits. None: it begins at once."""
        group = self.member.group
        return self._barriers.join() if group.leader and not is_up_to_date(group) else None

    def _read_index(self, done: Callable[[int], None]) -> None:
        """Bring `newest_revision` up to date: see `barriers.Read`."""
        self.member.group.read_index(lambda _error: done(0))

    def open(self, call: ServerCall) -> WatchStream:
        """Serve a new stream."""
        return self.begin(WatchStream(self, call))

    def begin(self, stream: WatchStream) -> WatchStream:
        """Serve this stream."""
        self.streams[stream] = None
        self.keyspace.streams[stream.call] = stream.end
        return stream

    def schedule(self) -> None:
        """Send events at the end of this turn, if there are any."""
        if not self._turn_is_due and (self.pinned or not self.watchers.idle):
            self._turn_is_due = True
            self.member.call_last(self._turn)

    def _turn(self) -> None:
        scheduler, has_more = self.member.host.scheduler, False
        began = scheduler.begin()
        self._turn_is_due = False
        try:
            has_more = self.member.failed is None and self.watchers.turn()
        except Exception as error:  # noqa: BLE001
            self._failed(error)
        if self.capped:
            self._charge_capped(scheduler.begin() - began)
        self.deliveries = 0
        payer, self.payer = self.payer, None
        if payer is not None:
            scheduler.finish(payer, began)
        if has_more and payer is not None and not self._turn_is_due:
            self._turn_is_due = True
            self.member.call_last(partial(scheduler.run, payer, self._additional_turn))
        elif has_more:
            self.schedule()
        while self.pinned and not self.watchers.may_read((oldest := next(iter(self.pinned)))[-1]):
            self.pinned.pop(oldest).release()

    def _charge_capped(self, took: Duration) -> None:
        scheduler = self.member.host.scheduler
        for stream, deliveries in self.capped.items():
            scheduler.finish(stream.flow, scheduler.begin() - took * deliveries // self.deliveries)
            stream.end_turn()
        self.capped.clear()

    def _additional_turn(self) -> None:
        self.member.host.scheduler.count_rows(ROWS_PER_TURN)
        self._turn()

    def _failed(self, error: Exception) -> None:
        if isinstance(error, StorageError):
            self.member.host.fail(error)
        else:
            self._abort_streams(error)

    def _abort_streams(self, error: Exception) -> None:
        """Any watch may have missed events after an unexpected error, so all streams end. Clients resume them."""
        abort_all([stream.call for stream in self.streams], error)
        self.watchers.replace_state(self._revision())

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.notices and any(isinstance(notice, RaiseRevision | MirrorStep) for notice in outcome.notices):
            self._installed()  # Revisions were skipped.
        elif outcome.changes:
            try:
                if outcome.deletions:
                    needs_previous = self.watchers.add_incomplete_changes(outcome.changes, outcome.deletions)
                else:
                    needs_previous = self.watchers.add_changes(outcome.changes)
            except Exception as error:  # noqa: BLE001
                self._abort_streams(error)
            else:
                if needs_previous:
                    revisions = range(outcome.changes[0].revision, outcome.changes[-1].revision + 1)
                    self.pinned[revisions] = self.member.group.pin()
            self.schedule()
        if self.watchers.held:
            self.watchers.release_held(self.member.query(ListDeletions()) or ())
            self.schedule()

    def _installed(self) -> None:
        self.watchers.replace_state(self._revision())
        self.schedule()

    def _permissions_changed(self) -> None:
        """Cancel the watches whose users have lost the permission, before further events are sent."""
        for stream in list(self.streams):
            stream.call.attempt(stream.cancel_forbidden_watches)

    def _stop(self) -> None:
        while self.pinned:  # A view would keep the store open.
            self.pinned.popitem()[1].release()

    def close(self) -> None:
        """Detach the watches of a deleted keyspace from the node."""
        self.member.access.on_change.remove(self._permissions_changed)
        self.member.on_stop.remove(self._stop)
        self.member.watches.remove(self)
        self.member.served.default.watch.events_sent += self.events_sent  # Their sum is a counter.

    def _revision(self) -> int:
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        return 0 if overview is None else overview.revision

    # Reading the history: the interface `database.watches.watch.HistoryReader`.

    def read_history(self, first: int) -> HistoryPage | None:
        """Read a page of changes from this revision on. Return None if the state can't be read."""
        past: HistoryPage | None = self.member.query(
            ReadHistory(first, self.limits.history_changes, self.limits.batch_bytes, self.watchers.wanted_keys)
        )
        return past

    def previous_value(self, key: bytes, revision: int) -> KeyValue | None:
        """The key before this revision; None if it did not exist, or if that revision is compacted and not `pinned`."""
        result = self.member.query(Range(key, revision=revision - 1))
        # A later view may lack the row, and a search for a removed row skips all removed rows after it.
        if result == COMPACTED and (views := [view for kept, view in self.pinned.items() if revision in kept]):
            rows = rows_at_revision(PinnedHistory(self.member.group.table, views[0]), key, b"", revision - 1)
            return next(map(decode_pair, rows), None)
        return result.kvs[0] if isinstance(result, RangeDone) and result.kvs else None

    def pack(self, changes: Sequence[Change], event_filter: EventFilter) -> list[bytes]:
        """Pack a part of a long revision. Small events are joined, since each object costs memory and time."""
        events = [_event(change, event_filter.prev_kv) for change in event_filter.select(changes)]
        return [b"".join(events)] if 0 < sum(map(len, events)) < self.member.max_message_bytes // 2 else events


class StreamWatch(Watcher):
    """One watch of a stream."""

    __slots__ = ("fragment", "id", "notify", "quiet", "size", "user")

    def __init__(
        self,
        number: int,
        interval: Interval,
        view: EventFilter,
        start: int,
        revision: int,
        stream: WatchStream,
        request: etcd.WatchCreateRequest,
        size: int,
        user: Caller,
    ) -> None:
        super().__init__(interval, view, start, revision, stream)
        self.user: Final = user
        self.size: Final = size  # Memory of this watch, in bytes.
        self.id: Final = number
        self.fragment: Final[bool] = request.fragment  # True if large responses may be sent in parts.
        self.notify: Final[bool] = request.progress_notify
        self.quiet = True  # True if the watch got no event since the last progress check.


class _Cap(Enum):
    """The state of a stream whose caller has a cap."""

    OPEN = auto()  # It gets events unless the cap is used up.
    WAITING = auto()  # It waits in the scheduler.
    GRANTED = auto()  # It gets events in any case. Otherwise, reading the history might use up the cap each time.
    SERVED = auto()  # The same, until the end of this turn.


class WatchStream:
    """One client's stream. Implements `Receiver` for the client's requests, and `Sink` for events of the watches."""

    def __init__(self, service: Watch, call: ServerCall) -> None:
        self.watches: Final[dict[int, StreamWatch]] = {}
        self._service: Final = service
        self._watchers: Final = service.watchers
        self._member: Final = service.member
        self._keyspace: Final = service.keyspace
        self.call: Final = call
        self.flow: Final = flows_of(call.server, service.member.host.accounts).of(call, service.member.access)
        self._next_id = 0
        self._timer: Timer | None = None
        self._ended = False
        self._cap = _Cap.OPEN
        self._queued = 0  # The number of its requests in the connection's queue.

    # The client's requests.

    def on_message(self, message: bytes) -> None:
        """Handle a request. An empty one is ignored, as in etcd."""
        request = parse_message(etcd.WatchRequest.FromString, message, self.end)
        if request is None:
            return
        is_from_now = request.HasField("create_request") and not request.create_request.start_revision
        barrier = self._service.barrier(request.create_request) if is_from_now else None
        if barrier is None and not self._queued:
            self._handle(request)
        else:
            self._enqueue(request, barrier, WATCH_OVERHEAD_BYTES + len(message))

    def _enqueue(self, request: etcd.WatchRequest, barrier: Barrier | None, size: int) -> None:
        """Handle a request after its barrier, and after the earlier requests of its connection."""
        self._queued += 1
        queues, connection = self._member.gates.queues, self.call.server
        if barrier is not None:
            barrier.on_passed.append(partial(queues.advance, connection))
        handle = partial(self.call.attempt, self._handle_queued, request)
        queues.add(connection, handle, lambda: barrier is not None and not barrier.is_passed, size)

    def _handle_queued(self, request: etcd.WatchRequest) -> None:
        self._queued -= 1
        if not self._ended:
            self._handle(request)

    def _handle(self, request: etcd.WatchRequest) -> None:
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                respond = partial(self.call.attempt, self._send_progress, ALL_WATCHES)
                self._watchers.request_progress(
                    self, self.watches.values(), self, respond, self._service.newest_revision
                )
                self._service.schedule()
            case _:
                return
        if self._must_read():
            self.call.pause()  # The client sends requests, but does not read the responses.

    def on_half_close(self) -> None:
        """Keep the watches: the client sends no more requests, but still receives events."""

    def on_cancel(self) -> None:
        """End the watches, since the client is gone."""
        self._member.stats_of(self.call.head.path).handled[Status.CANCELLED] += 1
        self._close()

    def on_drained(self) -> None:
        """Continue with events and requests, since the client has read everything."""
        self._watchers.resume(self)
        self._service.schedule()
        self.call.resume()

    def end(self, refusal: Refusal) -> None:
        """End the stream with this error."""
        if not self._ended:
            refuse(self.call, self._member.stats_of(self.call.head.path), refusal)
            self._close()

    def _close(self) -> None:
        self._ended = True
        self._service.streams.pop(self, None)
        self._keyspace.streams.pop(self.call, None)
        if self._timer is not None:
            self._timer.cancel()
        self._watchers.cancel_progress(self)
        for watch in list(self.watches.values()):
            self._remove_watch(watch)

    def _create(self, request: etcd.WatchCreateRequest) -> None:
        revision = self._service.newest_revision
        number = request.watch_id
        access = self._member.access
        user = access.identify_for_long(self.call.head, self.call.client_name)
        if isinstance(user, Caller):
            user = access.read_refusal_now(user, request.key or b"\0", request.range_end, self._keyspace.name) or user
        if not isinstance(user, Caller):
            self._member.report_refusal(self.call, self.call.head.path, user, request)
            self._refuse(cancel_reason(user))
            return
        rejection = watch_error(request, self.watches)
        if rejection is not None:
            self._refuse(rejection)
            return
        size = WATCH_OVERHEAD_BYTES + len(request.key) + len(request.range_end)
        if sum([service.watch_bytes for service in self._member.watches]) + size > MAX_WATCH_BYTES:
            self._refuse(TOO_MANY_WATCHES)
            return
        if not number:
            while self._next_id in self.watches:
                self._next_id += 1
            number = self._next_id
            self._next_id += 1
        kinds = etcd.WatchCreateRequest
        view = EventFilter(kinds.NOPUT not in request.filters, kinds.NODELETE not in request.filters, request.prev_kv)
        interval = interval_of(request.key, request.range_end)
        watch = StreamWatch(number, interval, view, request.start_revision, revision, self, request, size, user)
        self._send(self._keyspace.packer.header(revision) + pack_watch_id(number) + CREATED)
        if self._ended:
            return
        self.watches[number] = watch
        self._service.watch_bytes += size
        barrier = self._service.barrier(request) if request.start_revision else None
        self._watchers.add(watch, is_started=barrier is None)
        if barrier is not None:
            barrier.on_passed.append(partial(self.call.attempt, self._start, watch, barrier))
        if watch.notify and self._timer is None:
            self._schedule_progress()
        self._service.schedule()

    def _start(self, watch: StreamWatch, barrier: Barrier) -> None:
        if not watch.ended:
            self._watchers.start(watch, barrier.compacted)
            self._service.schedule()

    def _refuse(self, reason: str) -> None:
        """Answer that the watch was created and canceled at once, as etcd does."""
        self._send(refused_watch(self._keyspace.packer.header(self._service.newest_revision), reason))

    def _cancel(self, number: int) -> None:
        watch = self.watches.get(number)
        if watch is not None:
            self._remove_watch(watch)
            self._send(self._keyspace.packer.header(self._watchers.revision) + pack_watch_id(number) + CANCELED)

    def cancel_forbidden_watches(self) -> None:
        """Cancel the watches whose users have lost the permission to read their range."""
        refusal_now = self._member.access.read_refusal_now
        for watch in list(self.watches.values()):
            start, stop = watch.interval
            end = OPEN_END if stop is None else stop
            refusal = None if watch.ended else refusal_now(watch.user, start, end, self._keyspace.name)
            if refusal is not None:
                request = etcd.WatchCreateRequest(key=start, range_end=b"" if end == start + b"\0" else end)
                self._member.report_refusal(self.call, self.call.head.path, refusal, request)
                self._cancel_with(watch, cancel_reason(refusal))

    def _cancel_with(self, watch: StreamWatch, reason: str) -> None:
        self._remove_watch(watch)
        self._send(canceled_watch(self._keyspace.packer.header(self._watchers.revision), watch.id, reason))

    def _remove_watch(self, watch: StreamWatch) -> None:
        if self.watches.pop(watch.id, None) is not None:
            self._service.watch_bytes -= watch.size
        self._watchers.remove(watch)
        self._watchers.cancel_progress(watch)

    def _send(self, message: bytes) -> None:
        self.call.send(self.wrap(message))

    def wrap(self, message: bytes) -> bytes:
        """The bytes to send for this message. A signed stream adds a signature."""
        return message

    # Sending events: the interface `database.watches.watch.Sink`.

    @property
    def full(self) -> bool:
        """True if the stream gets no events now. It later reads them from the history."""
        return self._must_read() or (self.flow.account.cap > 0 and self._waits_for_cap())

    def _waits_for_cap(self) -> bool:
        """Count a delivery to a capped caller, and return True if it must wait."""
        service, scheduler = self._service, self._member.host.scheduler
        service.deliveries += 1
        service.capped[self] = service.capped.get(self, 0) + 1
        if self._cap is _Cap.OPEN and scheduler.must_wait_for_cap(self.flow.account):
            self._cap = _Cap.WAITING
            scheduler.run_later(self.flow, self.call.guarded(self._grant_turn), TURN_TIME)
        return self._cap is _Cap.WAITING

    def _grant_turn(self) -> None:
        self._cap = _Cap.GRANTED
        self._watchers.resume(self)
        self._service.schedule()

    def end_turn(self) -> None:
        if self._cap is _Cap.SERVED:
            self._cap = _Cap.OPEN

    def _must_read(self) -> bool:
        """True if the client must read before it gets more events.

        If all clients together have too many unread bytes, every stream with unread bytes counts as full.
        """
        unsent = self.call.unsent
        return unsent > self._service.limits.stream_bytes or (
            unsent > 0 and self._member.unread.total > MAX_UNREAD_TOTAL
        )

    def deliver(self, watcher: Watcher, batch: ChangeBatch) -> int | None:
        """Send changes to a watch. Return the number of bytes, or None if the client must read first."""
        assert isinstance(watcher, StreamWatch), "a stream gets events only for its own watches"
        if not self.flow.account.cap:
            self._service.deliveries += 1
            self._service.payer = self.flow
        elif self._waits_for_cap():
            return None
        else:
            self._cap = _Cap.SERVED
        try:
            return self._send_events(watcher, batch)
        except Exception as error:  # noqa: BLE001
            self.call.abort(error)
            return 0

    def _send_events(self, watcher: StreamWatch, batch: ChangeBatch) -> int | None:
        view, call = watcher.filter, self.call
        made = batch.packed.get(view)
        if made is None:
            if view.prev_kv and any(is_unread(change.old) for change in view.select(batch.changes)):
                self._cancel_with(watcher, PREVIOUS_TOO_LARGE.format(batch.changes[-1].revision))
                return 0
            events = b"".join(_events(batch, view))
            made = batch.packed[view] = self._keyspace.packer.header(batch.revision), events
        header, packed = made
        if not packed:
            return 0
        start = header + pack_watch_id(watcher.id)
        size = len(start) + len(packed)
        if call.unsent and (self._must_read() or size > MAX_QUEUED_RESPONSE_BYTES):
            return None
        if not self._member.unread.admit_message(call, size, self.on_drained):
            return None
        watcher.quiet = False
        self.flow.account.sent += size
        self._service.events_sent += len(batch.changes) if batch.long is None else batch.long.count
        if watcher.fragment and size >= self._member.max_message_bytes:
            parts = split_watch_response(start, _events(batch, view), self._member.max_message_bytes)
            call.send_all([self.wrap(part) for part in parts])
        else:
            call.send(self.wrap(start + packed))
        if call.unsent:
            self._member.unread.total += size
        return size

    def compacted(self, watcher: Watcher, revision: int) -> None:
        """Tell the client that a watch has ended, because it needs a compacted revision.

        As in etcd, the header has no revision, and the watch keeps its id until the client cancels it.
        """
        assert isinstance(watcher, StreamWatch), "a stream gets events only for its own watches"
        self._watchers.cancel_progress(watcher)
        header = self._keyspace.packer.header(0)
        self._send(header + pack_watch_id(watcher.id) + CANCELED + b"(" + varint(revision))

    # Progress notifications.

    def _send_progress(self, number: int, revision: int) -> None:
        self._send(self._keyspace.packer.header(revision) + pack_watch_id(number))

    def _schedule_progress(self) -> None:
        host, every = self._member.host, self._service.progress_interval
        self._timer = host.clock.call_at(
            host.clock.now() + every + roll(host.rng, max(1, every // 10)), self.call.guarded(self._notify_progress)
        )

    def _notify_progress(self) -> None:
        """Notify the watches that got no event since the last progress check."""
        self._schedule_progress()
        for watch in self.watches.values():
            if watch.notify and watch.quiet and not watch.ended:
                send = partial(self.call.attempt, self._send_progress, watch.id)
                self._watchers.request_progress(watch, (watch,), self, send)
            watch.quiet = True
        self._service.schedule()


def _events(batch: ChangeBatch, view: EventFilter) -> list[bytes]:
    if batch.long is not None:
        return batch.long.events[view]
    return [_event(change, view.prev_kv) for change in view.select(batch.changes)]


def _event(change: Change, prev_kv: bool) -> bytes:
    old = change.old if prev_kv else None
    if change.new is None:
        return pack_delete_event(change.key, change.revision, old)
    return pack_put_event(change.new, old)
