"""A host with a scripted engine. The test controls its clock, its disk and its network."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from ostraka.model.effects import Effect, Record
from ostraka.model.engine import Consensus, Settings, Status
from ostraka.model.events import Event, Message
from ostraka.model.machine import Outcome, Table
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack, unpack
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.storage.disk import Loaded
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel, Receiver
from ostraka.transport.peers.peer_traffic import PeerTraffic

MEMBERS = Members((1, 2, 3))


class Note(Record, frozen=True, tag=1):
    text: str
    index: int = 0
    entry: Entry | None = None

    def mark(self) -> int:
        return self.index


class Word(Message, frozen=True, tag=1):
    text: str


class ManualClock:
    def __init__(self) -> None:
        self.time = 0
        self.soon: list[Callable[[], None]] = []
        self.timers: list[ManualTimer] = []

    def now(self) -> int:
        return self.time

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.soon.append(callback)

    def call_at(self, when: int, callback: Callable[[], None]) -> ManualTimer:
        timer = ManualTimer(when, callback)
        self.timers.append(timer)
        return timer

    def run(self) -> None:
        """Run all callbacks that are due."""
        while self.soon:
            callbacks, self.soon = self.soon, []
            for callback in callbacks:
                callback()

    def advance(self, to: int) -> None:
        while due := sorted((t for t in self.timers if t.when <= to), key=lambda t: t.when):
            self.timers.remove(due[0])
            self.time = max(self.time, due[0].when)
            if due[0].callback is not None:
                due[0].callback()
            self.run()
        self.time = max(self.time, to)


class ManualTimer:
    def __init__(self, when: int, callback: Callable[[], None]) -> None:
        self.when = when
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class ManualDisk:
    """A disk whose reads are immediate, and whose syncs end when the test calls `finish`."""

    def __init__(self) -> None:
        self.files: dict[str, bytearray] = {}
        self.waiting: list[Callable[[OSError | None], None]] = []
        self.reading: list[Callable[[], None]] = []

    def create(self, name: str, size: int = 0, reuse: bool = False) -> ManualFile:
        self.files[name] = bytearray()
        return ManualFile(self, self.files[name])

    def open(self, name: str, at: int, size: int = 0) -> ManualFile:
        del self.files[name][at:]
        return ManualFile(self, self.files[name])

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        content = bytes(self.files[name][offset:])
        return content if size < 0 else content[:size]

    def load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        self.reading.append(lambda: done(bytes(self.files[name][offset : offset + size]), None))

    def names(self) -> list[str]:
        return sorted(self.files)

    def overwrite(self, name: str, data: bytes, failed: Callable[[OSError], None]) -> None:
        self.files[name] = bytearray(data)

    def rename(self, old: str, new: str) -> None:
        self.files[new] = self.files.pop(old)

    def remove(self, name: str) -> None:
        del self.files[name]

    def sync_dir(self, done: Callable[[OSError | None], None], point: str) -> None:
        self.waiting.append(done)

    def flush_dir(self, point: str) -> None: ...

    def close(self) -> None: ...

    def finish(self, error: OSError | None = None) -> None:
        """End all pending syncs, successfully or with this error."""
        waiting, self.waiting = self.waiting, []
        for done in waiting:
            done(error)


class ManualFile:
    def __init__(self, disk: ManualDisk, data: bytearray) -> None:
        self.disk, self.data = disk, data

    def append(self, data: bytes) -> None:
        self.data += data

    def sync(self, done: Callable[[OSError | None], None], point: str) -> None:
        self.disk.waiting.append(done)

    def flush(self, point: str) -> None: ...

    def close(self) -> None: ...


class ManualNetwork:
    def __init__(self) -> None:
        self.sent: list[tuple[int, wire.AnyFrame, Channel]] = []
        self.members: Mapping[int, str] = {}
        self.configured = 0
        self.traffic = defaultdict(PeerTraffic)

    def start(self, receiver: Receiver) -> None: ...

    def connect(self, members: Mapping[int, str], configured: int = 0) -> None:
        self.members, self.configured = members, configured

    def send(self, to: int, frame: bytes, channel: Channel = Channel.CONSENSUS) -> None:
        self.sent.append((to, wire.decode_frame(frame), channel))

    def send_sign_of_life(self, to: int) -> None: ...

    def round_trip_times(self) -> dict[int, float]:
        return {}

    def bulk_bytes_from(self, peer: int) -> int:
        return 0

    def cork(self) -> None: ...

    def flush(self) -> None: ...

    def words(self) -> list[tuple[int, str]]:
        """The messages of the engines, with their receivers."""
        import msgspec

        said = [(to, frame) for to, frame, _ in self.sent if isinstance(frame, wire.ConsensusMessage)]
        return [(to, msgspec.msgpack.decode(frame.message, type=Word).text) for to, frame in said]


class ScriptedEngine:
    """An engine that records its events. `script` has one list of effects for each step."""

    def __init__(self) -> None:
        self.settings = Settings()
        self.happened: list[Event] = []
        self.script: list[list[Effect]] = []
        self.deadline: int | None = None
        self.records: Sequence[Record] = ()
        self.applied_at_start = 0
        self.members, self.configured = MEMBERS, 0
        self.everyone: tuple[int, ...] = ()  # All possible voters, if others may join.
        self.hard = Note("carried")
        self.recovering_log = False  # True if the engine was restored from a damaged log.
        self.still_recovering_log = False

    def step(self, events: Sequence[Event], now: int) -> list[Effect]:
        self.happened += events
        if self.deadline is not None and self.deadline <= now:
            self.deadline = None
        return self.script.pop(0) if self.script else []

    def status(self) -> Status:
        everyone = self.everyone or self.members.everyone()
        return Status(1, "leader", 1, 1, 1, 0, 0, 0, self.members, everyone, self.configured, self.still_recovering_log)

    def hard_state(self) -> tuple[Record, ...]:
        return (self.hard,)


class Echo:
    """A state machine that replies with the payload, and counts in its table."""

    def __init__(self, table: Table) -> None:
        self.made_over = table
        self.moves = False

    def apply(self, entry: Entry, table: Table, awaited: object = None) -> Outcome:
        replies = []
        for batch in entry.batches:
            requests = unpack(batch.requests)
            for request in requests:
                table.put(b"k" + request.payload, b"%d" % entry.index)
            replies.append([b"did " + request.payload for request in requests])
        return Outcome(replies, (), self.moves)

    def read(self, query: bytes, table: Table) -> bytes | None:
        return table.get(b"k" + query)


class Scene:
    """One host with one scripted group. To restart it, pass the `disk` and `store` of an earlier scene."""

    def __init__(
        self,
        disk: ManualDisk | None = None,
        store: MemoryStore | None = None,
        members: Members = MEMBERS,
        can_recover_log: bool = True,
        largest_row: int = 0,
        **flush_policy: int,
    ) -> None:
        self.clock = ManualClock()
        self.disk = disk or ManualDisk()
        self.store = store or MemoryStore(self.clock.call_soon)
        self.network = ManualNetwork()
        self.engine = ScriptedEngine()
        self.can_recover_log = can_recover_log
        self.failures: list[Exception] = []
        self.said: list[str] = []
        self.host = Host(
            identity=Identity(7, 1, 100),
            clock=self.clock,
            disk=self.disk,
            store=self.store,
            network=self.network,
            rng=random.Random(1),
            addresses={member: f"http://{member}" for member in members.voters},
            flush_policy=FlushPolicy(**flush_policy),
            largest_row=largest_row,
            say=self.said.append,
            on_failure=self.failures.append,
        )
        consensus = Consensus("scripted", Word, Note, self._restore, self.can_recover_log)
        self.group: Group = self.host.open_group(1, consensus, Echo, members, Settings())
        self.host.start()
        self.clock.run()

    def _restore(self, own_id, settings, rng, sign, records, applied, now, damaged):  # type: ignore[no-untyped-def]
        self.engine.settings = settings
        self.engine.records = records
        self.engine.applied_at_start = applied.index
        self.engine.recovering_log = self.engine.still_recovering_log = damaged
        return self.engine

    def does(self, *effects: Effect) -> None:
        """Let the engine's next step, which happens now, return these effects."""
        self.engine.script.append(list(effects))
        self.host.turns.schedule(self.group)
        self.clock.run()

    def happened(self, kind: type) -> list[Event]:
        return [event for event in self.engine.happened if isinstance(event, kind)]


def entry(index: int, *payloads: bytes, epoch: int = 1, origin: int = 1, life: int = 5) -> Entry:
    batch = Batch(origin, life, index, pack(tuple(Request(payload) for payload in payloads)))
    return Entry(index, epoch, index * 10, Kind.REQUESTS, (batch,))
