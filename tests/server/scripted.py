"""A member with a scripted consensus group, and clients that talk to it in memory."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from types import SimpleNamespace
from typing import Any

from ostraka.api.services import METHODS
from ostraka.database.machine import Database
from ostraka.errors import MembersChanged, OstrakaError, StorageError
from ostraka.model.engine import Settings, Status
from ostraka.model.ids import SECOND
from ostraka.model.machine import Outcome
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, SnapshotMeta, genesis, pack
from ostraka.node.catalog.directory import Directory
from ostraka.node.group import OperationDone
from ostraka.node.metrics import NodeMetrics
from ostraka.node.reads.waiting import ReadWaiters
from ostraka.node.timeline import Timeline
from ostraka.server.process.config import WATCH_PROGRESS_INTERVAL
from ostraka.server.rpc.member import Member
from ostraka.server.services.router import router_of
from ostraka.sharding.read_memory import ReadMemory
from ostraka.storage.identity import Identity
from ostraka.storage.table.backing import Pinned
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.http2.client import Outcome as Ending
from ostraka.transport.http2.server import Router, ServerConnection

ME, OTHER, CLUSTER = 0xA1, 0xB2, 0xC3
MEMBERS = Members((ME, OTHER))
REQUEST_TIMEOUT = 7 * SECOND
LEADER_TIMEOUT = 3 * SECOND


class Timer:
    """A timer of `node.clock.Timer`'s interface."""

    def __init__(self, when: int, callback: Callable[[], None]) -> None:
        self.when, self.callback = when, callback

    def cancel(self) -> None:
        self.callback = lambda: None


class ScriptedHost:
    """The part of `node.host.Host` that the services use."""

    def __init__(self) -> None:
        self.identity = Identity(CLUSTER, ME, 0xD4)
        self.metrics = NodeMetrics()
        self.timeline = Timeline()
        self.read_memory = ReadMemory()
        self.failed: StorageError | None = None
        self.clock = self.flusher = self.links = self
        self.directory = Directory({})
        self.dice = Random(1)
        self.time = 0
        self.store = MemoryStore(self.call_soon)
        self.soon: list[Callable[[], None]] = []
        self.timers: list[Timer] = []
        self.connected: set[int] = {OTHER}
        self.groups: dict[int, object] = {}
        self.stopped = False
        self.told_removed = False
        self.is_passive = False
        self.probation: object = None
        self.suspension, self.suspends_all = "", False
        self.problems = {}

    def now(self) -> int:
        return self.time

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.soon.append(callback)

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        self.timers.append(Timer(when, callback))
        return self.timers[-1]

    def turn(self) -> None:
        """Call all callbacks that are due."""
        due = [timer.callback for timer in self.timers if timer.when <= self.time]
        self.timers = [timer for timer in self.timers if timer.when > self.time]
        due, self.soon = [*self.soon, *due], []
        for callback in due:
            callback()

    def pass_time(self, duration: int) -> None:
        """Advance the clock by this duration, and call the callbacks that are due."""
        self.time += duration
        self.turn()

    def commit_tables(self) -> None:
        """Do nothing: the scripted group commits each entry."""

    def flush(self, done: Callable[[], None]) -> None:
        self.call_soon(done)

    def flush_soon(self) -> None:
        """Do nothing: the scripted group commits each entry."""

    def compact(self, done: Callable[[OstrakaError | None], None]) -> None:
        self.store.compact(done)

    def fail(self, failure: StorageError) -> None:
        self.failed = failure
        self.stopped = True

    def expelled(self) -> None:
        self.told_removed = True

    def ask_to_check_disk(self) -> None: ...

    def ring(self) -> None:
        """Fire all timers, and run the callbacks that follow."""
        self.time = max([self.time, *(timer.when for timer in self.timers)])
        while self.soon or any(timer.when <= self.time for timer in self.timers):
            self.turn()


class ScriptedGroup:
    """`node.group.Group` with a real state machine. A proposal waits until the test commits or refuses it."""

    def __init__(self, clock: Callable[[], int] = lambda: 0) -> None:
        """`clock` gives the timestamps of the entries."""
        self.clock = clock
        self.leader = ME
        self.log_damage = ""
        self.has_partial_entry = False
        self.epoch = 3
        self.changes: list[tuple[Members, OperationDone, Members | None]] = []
        self.transfers: list[tuple[int, OperationDone]] = []
        self.meta: SnapshotMeta = genesis(MEMBERS)
        self.store = MemoryStore(lambda callback: callback())
        self.table = self.store.table(b"g")
        self.machine = Database(self.table)
        self.proposed: list[tuple[Request, Callable[[bytes | None, OstrakaError | None], None]]] = []
        self.reads: list[Callable[[OstrakaError | None], None]] = []
        self.turn_count = 0
        self.broken: StorageError | None = None
        self.role = "leader"
        self.byzantine = False
        self.engine_name = "raft"
        self.initial_members = MEMBERS.everyone()
        self.observers: list[Callable[[Entry, Outcome], None]] = []
        self.notice_observers: list[Callable[[Entry, Outcome], None]] = []
        self.on_installed: list[Callable[[], None]] = []
        self.read_waiters = ReadWaiters()
        self.engine = SimpleNamespace(settings=Settings())

    @property
    def applied(self) -> int:
        return self.meta.index

    @property
    def applied_stamp(self) -> int:
        return self.meta.stamp

    def propose(self, request: Request, answer: Callable[[bytes | None, OstrakaError | None], None]) -> None:
        self.proposed.append((request, answer))

    def read_index(self, ready: Callable[[OstrakaError | None], None], since: int | None = None) -> None:
        self.reads.append(ready)

    def query(self, query: Any) -> Any:
        if self.broken is not None:
            raise self.broken
        return self.machine.read(query, self.table)

    def live_size(self) -> int:
        return 0

    def pin(self) -> Pinned:
        if self.broken is not None:
            raise self.broken
        self.table.commit()
        return self.store.pin(b"g")

    def refresh_copies(self, done: Callable[[], None]) -> None:
        done()

    def status(self) -> Status:
        applied = self.applied
        return Status(ME, self.role, self.epoch, self.leader, 1, applied, applied, applied, self.meta.members)

    def change_members(self, members: Members, done: OperationDone, base: Members | None = None) -> None:
        self.changes.append((members, done, base))

    def transfer_leadership(self, to: int, done: OperationDone) -> None:
        self.transfers.append((to, done))

    def configure(self, members: Members) -> None:
        """Commit this configuration."""
        self._apply(Entry(self.applied + 1, self.epoch, self.clock(), Kind.MEMBERS, members=members))

    def apply_together(self, requests: Sequence[Request]) -> None:
        """Commit and execute these requests in one entry, without answers."""
        batch = Batch(ME, 1, self.applied + 1, pack(tuple(requests)))
        self._apply(Entry(self.applied + 1, self.epoch, self.clock(), Kind.REQUESTS, (batch,)))

    def _apply(self, entry: Entry) -> Outcome:
        outcome = self.machine.apply(entry, self.table)
        self.meta = SnapshotMeta(self.epoch, entry.index, entry.stamp, entry.members or self.meta.members)
        for observer in self.observers + self.notice_observers:
            observer(entry, outcome)
        return outcome

    @property
    def members(self) -> Members:
        """The present configuration."""
        return self.meta.members

    @members.setter
    def members(self, members: Members) -> None:
        self.meta = SnapshotMeta(self.meta.epoch, self.meta.index, self.meta.stamp, members)

    def decide(self) -> None:
        """Commit and execute all proposals, each in its own entry, and answer all reads."""
        self.turn_count += 1
        proposed, self.proposed = self.proposed, []
        for request, answer in proposed:
            index = self.applied + 1
            batches = (Batch(ME, 1, index, pack((request,))),)
            outcome = self._apply(Entry(index, self.epoch, self.clock(), Kind.REQUESTS, batches))
            answer(outcome.replies[0][0], None)
        changes, self.changes = self.changes, []
        for members, done, base in changes:
            if base is not None and base != self.meta.members:
                done(MembersChanged("others came first"))
                continue
            self.configure(members)
            done(None)
        reads, self.reads = self.reads, []
        if reads:
            self.read_waiters.current_at = self.clock()
        for ready in reads:
            ready(None)
        for applied in list(self.read_waiters.on_applied):
            applied()

    def refuse(self, error: OstrakaError) -> None:
        """Refuse all waiting proposals and reads with this error."""
        self.turn_count += 1
        waiting, self.proposed, self.reads = (self.proposed, self.reads), [], []
        for _, answer in waiting[0]:
            answer(None, error)
        for ready in waiting[1]:
            ready(error)


class Listening:
    """The messages of a stream, and its outcome."""

    def __init__(self, path: str) -> None:
        self.heard: list[Any] = []
        self.outcome: Ending | None = None
        self.call: Any
        self._parse = METHODS[path].response.FromString

    def on_message(self, message: bytes) -> None:
        self.heard.append(self._parse(message))

    def on_end(self, outcome: Ending) -> None:
        self.outcome = outcome

    def on_drained(self) -> None: ...


class World:
    """The member, and one client. Their bytes are exchanged only by `deliver`."""

    def __init__(
        self,
        max_request_bytes: int = 1_572_864,
        max_txn_ops: int = 128,
        progress_every: int = WATCH_PROGRESS_INTERVAL,
        **options: Any,
    ) -> None:
        self.host = ScriptedHost()
        self.group = ScriptedGroup(self.host.now)
        self.member = Member(
            self.host,
            self.group,
            {ME: "http://127.0.0.1:1", OTHER: "http://127.0.0.1:2"},
            request_timeout=REQUEST_TIMEOUT,
            leader_timeout=LEADER_TIMEOUT,
            max_request_bytes=max_request_bytes,
            max_txn_ops=max_txn_ops,
            state_size=lambda: 4096,
            **options,
        )
        self.router: Router = router_of(self.member, progress_every)
        self.watch = self.member.served.default.watch
        self.now = 0
        self.server = ServerConnection(self.router, lambda: None, 0, max_request_bytes + (512 << 10))
        self.client = ClientConnection("test", lambda: None, 0)

    def stream(self, path: str, *requests: Any, **metadata: str) -> Listening:
        """Open a stream, and send these requests on it."""
        listening = Listening(path)
        listening.call = self.client.stream(path, listening, self.now, metadata=metadata.items())
        for request in requests:
            listening.call.send(request.SerializeToString())
        self.deliver()
        return listening

    def settle(self) -> None:
        """Commit all proposals and run callbacks until there is nothing more to do."""
        while self.group.proposed or self.group.reads or self.host.soon:
            self.group.decide()
            self.host.turn()
        self.deliver()

    def call(self, path: str, request: Any, **metadata: str) -> list[Ending]:
        """Send a call. The returned list gets its outcome later."""
        outcomes: list[Ending] = []
        data = request if isinstance(request, bytes) else request.SerializeToString()
        self.client.unary(path, data, outcomes.append, self.now, metadata=metadata.items())
        self.deliver()
        return outcomes

    def deliver(self) -> None:
        """Exchange bytes in both directions until there are none left."""
        moved = True
        while moved:
            there = self.client.take()
            self.server.feed(there, self.now)
            back = self.server.take()
            self.client.feed(back, self.now)
            moved = bool(there or back)

    def decided(self, path: str, request: Any, **metadata: str) -> Any:
        """The reply to a call whose request is committed at once. Fails if there is none."""
        outcomes = self.call(path, request, **metadata)
        self.group.decide()
        self.deliver()
        assert outcomes and outcomes[0].status == 0, outcomes
        return METHODS[path].response.FromString(outcomes[0].body)

    def settled(self, path: str, request: Any) -> Ending:
        """The outcome of a call with several proposals, which are all committed at once. Fails if it doesn't end."""
        outcomes = self.call(path, request)
        for _ in range(20):
            if outcomes:
                return outcomes[0]
            self.group.decide()
            self.host.ring()
            self.deliver()
        raise AssertionError(f"{path}: no answer")

    def refused(self, path: str, request: Any, **metadata: str) -> tuple[int, str]:
        """Status and text of a call that must fail."""
        outcomes = self.call(path, request, **metadata)
        self.group.decide()
        self.deliver()
        assert outcomes, f"{path}: no answer"
        return outcomes[0].status, outcomes[0].message
