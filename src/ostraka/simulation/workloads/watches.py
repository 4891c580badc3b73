"""A workload of watches, and of writes to the watched keys. At the end, each watch must have received all its events.

A watcher opens a stream to any node, and creates watches that start at a past, present or future revision. Some
watchers read slowly. When a stream breaks, and sometimes without a reason, the watcher connects to another node. Each
watch then continues after the last revision that it has received.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.checkers.watch import Event, Pair, Request, Response, Watch, check
from ostraka.database import commands
from ostraka.database.watches.watch import WatchLimits
from ostraka.errors import OstrakaError
from ostraka.model import requests
from ostraka.model.ids import MILLISECOND, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.server.rpc.member import ServedBy
from ostraka.server.services.watch import service as production
from ostraka.simulation.simulation import Simulation
from ostraka.translation import watches
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import Router, ServerCall, ServerConnection

KEYS: Final = (b"", b"\0", b"a", b"a\0", b"ab", b"b", b"\xff")


class WatchCall:
    """A client's stream to the watch service. It replaces `ServerCall`, and buffers the messages to the client."""

    def __init__(self, counts: Counter[str], node: NodeId, incarnation: int, wants_leader: bool) -> None:
        self.head = RequestHead("/etcdserverpb.Watch/Watch", {"hasleader": "true"} if wants_leader else {})
        self.server: Final = ServerConnection(Router(), lambda: None, 0)  # It only names the account to charge.
        self.node: Final = node
        self.incarnation: Final = incarnation  # The number of the process that serves the stream.
        self.buffer: Final[deque[bytes]] = deque()
        self.client_name = ""
        self.unsent = 0
        self.over = False
        self.receiver: production.WatchStream | None = None
        self.asked: Final[list[Any]] = []  # Requests that the service has not received yet.
        self.watches: Final[dict[int, Watch]] = {}
        self.requests: Final[deque[Request]] = deque()  # Watches that the service has not created yet.
        self._counts: Final = counts
        self._paused = False

    def send(self, message: bytes) -> None:
        if not self.over:
            self.buffer.append(message)
            self.unsent += len(message)

    def send_all(self, messages: list[bytes]) -> None:
        for message in messages:
            self.send(message)

    def fail(self, code: int, message: str, trailers: Any = ()) -> None:
        self.over = True
        self._counts[f"a stream ended: {message}"] += 1

    def attempt(self, callback: Callable[..., object], *arguments: object) -> None:
        callback(*arguments)  # An error fails the run.

    def guarded(self, callback: Callable[..., object]) -> Callable[..., object]:
        return callback

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        self.listen()

    def listen(self) -> None:
        """Pass the client's requests to the service. Call this in a turn of the node's process."""
        while self.asked and not self._paused and not self.over:
            assert self.receiver is not None, "the stream is open"
            self.receiver.on_message(self.asked.pop(0).SerializeToString())

    def drained(self) -> None:
        """Tell the service that the client has read all messages."""
        if not self.over and self.receiver is not None and not self.unsent:
            self.receiver.on_drained()

    def hang_up(self) -> None:
        """Close the stream from the client's side."""
        if not self.over:
            self.over = True
            if self.receiver is not None:
                self.receiver.on_cancel()


class Watcher:
    """A client that watches keys. It has one stream at a time."""

    def __init__(self, number: int, lazy: bool) -> None:
        self.number: Final = number
        self.lazy: Final = lazy  # True: the watcher reads rarely.
        self.call: WatchCall | None = None
        self.next_watches: list[Request] = []  # Watches to create on the next stream.

    def __str__(self) -> str:
        return f"watcher {self.number}"


class Watches:
    """The workload of writers and watchers. Implements `Workload`."""

    def __init__(self, world: Simulation, rng: Rng) -> None:
        self.served: Final[dict[NodeId, int]] = {}
        self.records: Final[list[Watch]] = []
        self.history: Final[list[Event]] = []
        self._world: Final = world
        self._rng: Final = rng
        self._writers: Final = 1 + roll(rng, 3)
        self._pause: Final = (3, 20)[roll(rng, 2)]  # Mean milliseconds between two requests of a writer.
        watchers = [Watcher(number, roll(rng, 3) == 0) for number in range(2 + roll(rng, 4))]
        self._watchers: Final = watchers[: world.scenario.clients or None]
        world.config.flags = replace(world.config.flags, watch_progress_interval=production.MIN_PROGRESS_INTERVAL)
        world.config.watch_limits = WatchLimits(
            deliveries_per_turn=(1, 10, 256)[roll(rng, 3)],
            history_changes=(1, 5, 500)[roll(rng, 3)],
            stream_bytes=(100, 1000, 1 << 20)[roll(rng, 3)],
            batch_bytes=(200, 256 << 10)[roll(rng, 2)],
            pending_bytes=(500, 64 << 20)[roll(rng, 2)],
        )
        self._services: Final[dict[NodeId, production.Watch]] = {}
        # Open requests of each node, with their ids in the trace.
        self._open: Final[dict[NodeId, dict[str, int]]] = defaultdict(dict)
        self._requested_writes = 0
        self._compacted = -1
        self._writes = True
        self._over = False

    # Methods that the world and the oracle call.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        server = self._world.members[node].server
        assert server is not None, "its process has just started"
        self._services[node] = server.member.served.default.watch

        def installed() -> None:
            self._world.counts["a snapshot install with open watches"] += bool(self._services[node].watchers.count)

        group.on_installed.append(installed)

    def begin(self) -> None:
        for _ in range(self._writers)[: self._world.scenario.clients or None]:
            self._schedule(1 + roll(self._rng, 2 * self._pause), self._write)
        for watcher in self._watchers:
            self._schedule(roll(self._rng, 50), partial(self._connect, watcher))

    def end(self) -> None:
        self._writes = False

    def under_way(self) -> list[str]:
        return [write for writes in self._open.values() for write in writes]

    def at_rest(self) -> bool:
        """True if every watcher has received all events. From then on, no watcher connects again."""
        self._over = all(self._has_received_all(watcher) for watcher in self._watchers)
        return self._over

    def died(self, node: NodeId) -> None:
        self._services.pop(node, None)
        self._open[node].clear()
        for watcher in self._watchers:
            call = watcher.call
            if call is not None and call.node == node and not call.over:
                # The later messages were still in flight when the node crashed.
                for _ in range(roll(self._rng, len(call.buffer) + 1)):
                    self._receive(watcher, call, call.buffer.popleft())
                call.buffer.clear()
                call.over = True

    def applied(self, outcome: Outcome) -> None:
        for change in outcome.changes:
            self.history.append(Event(change.revision, change.key, _pair(change.new), _pair(change.old)))

    def verdict(self) -> None:
        """Check that each watch has received all events once and in order."""
        for record in self.records:
            violation = check(record, self.history, compacted=self._compacted)
            assert violation is None, violation
            self._world.counts["a watch checked"] += 1
            events = sum(len(response.events) for response in record.responses)
            self._world.counts["an event received"] += events

    # Writers.

    def _schedule(self, milliseconds: int, callback: Any) -> None:
        self._world.at(self._world.now + milliseconds * MILLISECOND + 1, callback)

    def _pick(self) -> NodeId | None:
        node = self._world.nodes[roll(self._rng, len(self._world.nodes))]
        return node if self._world.members[node].group is not None else None

    def _key(self) -> bytes:
        return b"w" + KEYS[roll(self._rng, len(KEYS))]

    def _write(self) -> None:
        if not self._writes:
            return
        self._schedule(1 + roll(self._rng, 2 * self._pause), self._write)
        node = self._pick()
        if node is None or not self._world.allows_call(self._requested_writes):
            return
        command = self._command()
        self._requested_writes += 1
        if self._world.is_left_out(self._requested_writes):
            return
        write = f"{type(command).__name__} at n{node} (#{self._requested_writes})"
        self._open[node][write] = self._world.trace.called("writer", node, write)

        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            assert write in self._open[node], f"{write}: answered twice, or after a crash of the node"
            self._world.trace.answered(self._open[node].pop(write), "done" if error is None else type(error).__name__)
            if reply is not None:
                self.served[node] = self.served.get(node, 0) + 1

        def send() -> None:
            group = self._world.members[node].group
            assert group is not None, "called in a turn of its process"
            request = requests.Request(commands.encode(command))
            self._world.trace.proposed(self._open[node][write], request)
            self._world.oracle.effects.propose(group, request, answered)

        self._world.members[node].post(send)

    def _command(self) -> commands.Command:
        draw, value = roll(self._rng, 20), b"%d" % self._requested_writes
        if draw < 10:
            return commands.Put(self._key(), value)
        if draw < 13:
            return commands.DeleteRange(self._key(), (b"", b"x", self._key())[roll(self._rng, 3)])
        if draw < 14 and self.history:
            last = self.history[-1].revision
            revision = max(1, last - roll(self._rng, 10))
            self._compacted = max(self._compacted, revision)
            return commands.Compact(revision)
        keys = sorted({self._key() for _ in range(3)})
        return commands.Txn(success=tuple(commands.Put(key, value) for key in keys))

    # Watchers.

    def _connect(self, watcher: Watcher) -> None:
        """Open a stream to a random node. The watcher continues its earlier watches, or creates new ones."""
        if self._over:
            return
        node = self._pick()
        if node is None:
            self._schedule(20, partial(self._connect, watcher))
            return
        member = self._world.members[node]
        call = watcher.call = WatchCall(self._world.counts, node, member.computer.incarnation, roll(self._rng, 4) == 0)
        for request in watcher.next_watches or [self._request() for _ in range(1 + roll(self._rng, 3))]:
            self._create(call, request)
        watcher.next_watches = []
        self._world.note(f"{watcher}: connects to n{node}")

        def open_() -> None:
            call.receiver = self._services[node].open(cast(ServerCall, call))
            if refusal := self._services[node].member.admission_refusal(call.head, ServedBy.VOTERS):
                call.receiver.end(refusal)
            call.listen()

        member.post(open_)
        self._read_later(watcher, call)

    def _request(self) -> Request:
        last = self.history[-1].revision if self.history else 1
        kind = roll(self._rng, 4)
        start = (0, 0, 1 + roll(self._rng, last), last + roll(self._rng, 6))[kind]
        end = (b"", b"x", self._key(), b"\0")[roll(self._rng, 4)]
        key = self._key()
        if end not in (b"", b"\0") and end <= key:
            end = b"x"
        bits = self._rng.getrandbits(4)
        return Request(key, end, start, bits & 3 != 0, bits & 3 != 1, bits & 4 != 0, bits & 8 != 0)

    def _create(self, call: WatchCall, request: Request) -> None:
        kinds = etcd.WatchCreateRequest
        filters = [kinds.NOPUT] * (not request.puts) + [kinds.NODELETE] * (not request.deletions)
        call.requests.append(request)
        create = kinds(
            key=request.key,
            range_end=request.range_end,
            start_revision=request.start,
            filters=filters,
            prev_kv=request.prev_kv,
            fragment=request.fragment,
            progress_notify=roll(self._rng, 2) == 0,
        )
        call.asked.append(etcd.WatchRequest(create_request=create))

    def _read_later(self, watcher: Watcher, call: WatchCall) -> None:
        wait = roll(self._rng, 200) if watcher.lazy and self._writes else roll(self._rng, 10)
        self._schedule(wait, partial(self._read, watcher, call))

    def _read(self, watcher: Watcher, call: WatchCall) -> None:
        """Read some messages.

        The watcher may also send a request, or close the stream; if the stream has ended, it reconnects.
        """
        count = len(call.buffer) if roll(self._rng, 2) else roll(self._rng, len(call.buffer) + 1)
        for _ in range(count):
            message = call.buffer.popleft()
            call.unsent -= len(message)
            self._receive(watcher, call, message)
        if call.over and not call.buffer:
            self._world.counts["a stream that broke"] += 1
            self._reconnect(watcher, call)
            return
        member = self._world.members[call.node]
        if call.receiver is not None and call.receiver.full:
            self._world.counts["a full stream"] += 1
        if not call.over and self._writes:
            draw = roll(self._rng, 60)
            if draw == 0:
                member.post(call.hang_up)
                call.buffer.clear()
                self._reconnect(watcher, call)
                return
            if draw < 4:
                call.asked.append(etcd.WatchRequest(progress_request=etcd.WatchProgressRequest()))
            elif draw == 4:
                self._create(call, self._request())
            elif draw == 5 and call.watches:
                number = sorted(call.watches)[roll(self._rng, len(call.watches))]
                call.asked.append(etcd.WatchRequest(cancel_request={"watch_id": number}))
        if not call.over:
            member.post(call.listen)
            if count and not call.unsent:
                member.post(call.drained)
        self._read_later(watcher, call)

    def _reconnect(self, watcher: Watcher, call: WatchCall) -> None:
        """Reconnect.

        Each watch continues after its last received revision; watches that were not created are requested again.
        """
        for watch in call.watches.values():
            if not watch.responses[-1].canceled:
                watcher.next_watches.append(_resumed_request(watch))
            elif watch.responses[-1].compact_revision:
                self._world.counts["a watch ended by compaction"] += 1
        watcher.next_watches += call.requests
        watcher.call = None
        self._schedule(roll(self._rng, 50), partial(self._connect, watcher))

    def _receive(self, watcher: Watcher, call: WatchCall, message: bytes) -> None:
        received = etcd.WatchResponse.FromString(message)
        if received.created:
            watch = Watch(call.requests.popleft(), [], f"{watcher} at n{call.node}, watch {received.watch_id}")
            call.watches[received.watch_id] = watch
            self.records.append(watch)
        numbers = list(call.watches) if received.watch_id == watches.ALL_WATCHES else [received.watch_id]
        if not (received.events or received.created or received.canceled):
            self._world.counts["a progress notification"] += 1
        response = Response(
            received.header.revision,
            tuple(map(_event, received.events)),
            received.created,
            received.canceled,
            received.compact_revision,
            received.fragment,
        )
        for number in numbers:
            responses = call.watches[number].responses
            if not responses or not responses[-1].canceled or not (received.canceled or number != received.watch_id):
                responses.append(response)  # A watch that a compaction has canceled may be canceled again, as in etcd.

    def _has_received_all(self, watcher: Watcher) -> bool:
        call = watcher.call
        if call is None or call.over or call.asked or call.requests or call.buffer:
            return False
        if self._world.members[call.node].computer.incarnation != call.incarnation:
            return False
        revision = self.history[-1].revision if self.history else 1
        return all(
            check(watch, self.history, complete_to=revision, compacted=self._compacted) is None
            for watch in call.watches.values()
        )


def _resumed_request(watch: Watch) -> Request:
    reached = watch.request.start - 1 if watch.request.start else watch.responses[0].revision
    for response in watch.responses[1:]:
        if response.events:
            reached = response.events[-1].revision
        elif not response.canceled:
            reached = max(reached, response.revision)
    request = watch.request
    return Request(
        request.key,
        request.range_end,
        reached + 1,
        request.puts,
        request.deletions,
        request.prev_kv,
        request.fragment,
    )


def _pair(pair: Any) -> Pair | None:
    if pair is None:
        return None
    return Pair(pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease)


def _event(event: Any) -> Event:
    put = event.type == 0
    return Event(
        event.kv.mod_revision,
        event.kv.key,
        _pair(event.kv) if put else None,
        _pair(event.prev_kv) if event.HasField("prev_kv") else None,
    )
