"""A simulated cluster of bucket replicas: disks, messages and clocks, in virtual time.

- A message may be lost, delayed, duplicated and reordered. It is encoded, so the bytes can be counted.
- A crash loses all records whose save has not ended, and all changes of the table since its last flush.
- `replace` is a lost disk: the member never comes back, and another one joins with an empty disk.
- `configure` stands for the default group. Members get its newest state late, or not at all while they are cut off.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from random import Random
from typing import Any, NamedTuple

import msgspec

from ostraka.buckets.engine import BucketEngine
from ostraka.buckets.messages import AnyMessage, Beat, Bundle
from ostraka.buckets.requests import BucketReply, BucketRequest, ClientReply, ClientRequest, Configure
from ostraka.errors import OstrakaError
from ostraka.model.buckets import Bucket, Ring, RingMember
from ostraka.model.effects import Save, Send
from ostraka.model.events import LinkDown, LinkUp, Receive, Saved, Wake
from ostraka.model.ids import MILLISECOND, SECOND

Result = BucketReply | OstrakaError
encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(AnyMessage).decode


class Faults(NamedTuple):
    """The faults of the network. Probabilities are for each message."""

    lost: float = 0.0
    doubled: float = 0.0
    slow: float = 0.0  # The message takes up to 3 seconds, so others overtake it.


class SortedTable:
    """A `model.machine.Table` in memory, with a snapshot of its last flush."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.keys: list[bytes] = []

    def copy(self) -> SortedTable:
        copied = SortedTable()
        copied.rows, copied.keys = dict(self.rows), list(self.keys)
        return copied

    def get(self, key: bytes) -> bytes | None:
        return self.rows.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        if key not in self.rows:
            insort(self.keys, key)
        self.rows[key] = value

    def delete(self, key: bytes) -> None:
        if self.rows.pop(key, None) is not None:
            del self.keys[bisect_left(self.keys, key)]

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        assert stop is not None and not reverse
        for key in self.keys[bisect_left(self.keys, start) : bisect_left(self.keys, stop)]:
            yield key, self.rows[key]


class Member:
    """One member: its disk, and its replica while it runs."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster = cluster
        self.id = number
        self.disk = cluster.rng.getrandbits(62)
        self.table = SortedTable()
        self.flushed = SortedTable()
        self.records: list[Any] = []  # The durable log.
        self.skew = 0
        self.life = 0  # Changes with each start and crash, so that earlier callbacks are ignored.
        self.waiting: dict[int, Callable[[Result], None]] = {}
        self.replica: BucketEngine | None = None
        self.alarm: int | None = None
        self.saves: dict[int, tuple[int, Save]] = {}  # Saves in progress, with the times of their ends.

    def start(self) -> None:
        self.cluster.note(f"member {self.id} starts")
        self.life += 1
        self.table = self.flushed.copy()
        self.replica = BucketEngine(
            self.id, self.disk, self.cluster.rng, self.table, tuple(self.records), self.cluster.now
        )
        self.cluster.tell(self)
        self.step()

    def crash(self) -> None:
        """Kill the process. Its clients get no answers. A part of its last saves may be on the disk."""
        self.cluster.note(f"member {self.id} crashes")
        for _, save in self.saves.values():
            if self.cluster.rng.random() < 0.5:
                break
            self.records += save.records
        self.saves.clear()
        self.life += 1
        self.replica = self.alarm = None
        self.waiting.clear()

    def copy_disk(self) -> tuple[SortedTable, list[Any]]:
        """A volume snapshot."""
        return self.flushed.copy(), list(self.records)

    def restart(self, disk: tuple[SortedTable, list[Any]] | None = None) -> None:
        """Crash, and start with the present disk or with a copy."""
        self.crash()
        if disk is not None:
            self.flushed, self.records = disk
        self.start()

    def flush(self) -> None:
        """Make the table durable, and release the records that it has."""
        if self.replica is not None:
            self.flushed, written = self.table.copy(), self.replica.written
            self.records = [record for record in self.records if record.mark() > written]

    def step(self, *events: Any) -> None:
        """Run one turn of the replica, and carry out its effects."""
        if self.replica is None:
            return
        cluster = self.cluster
        self.replica.peers.set_time(self.wall_clock(), cluster.now)
        for effect in self.replica.step(events, cluster.now):
            match effect:
                case Save():
                    delay = cluster.rng.randint(1, 20 if cluster.rng.random() < 0.95 else 1000) * MILLISECOND // 10
                    last, _ = next(reversed(self.saves.values()), (0, None))
                    end = max(cluster.now + delay, last)  # Saves end in order.
                    self.saves[effect.token] = end, effect
                    cluster.at(end, self._saved, self.life, effect)
                case Send():
                    end, _ = self.saves.get(effect.after, (cluster.now, None))
                    cluster.at(end, self._send, self.life, effect)
                case ClientReply():
                    if (then := self.waiting.pop(effect.token, None)) is not None:
                        then(effect.reply)
        self._set_alarm()

    def wall_clock(self) -> int:
        return self.cluster.now + self.skew + 10**18

    def _set_alarm(self) -> None:
        deadline = self.replica.deadline if self.replica is not None else None
        if deadline is not None and (self.alarm is None or deadline < self.alarm):
            self.alarm = deadline
            self.cluster.at(max(deadline, self.cluster.now), self._wake, self.life, deadline)

    def _wake(self, life: int, alarm: int) -> None:
        if life == self.life and alarm == self.alarm:
            self.alarm = None
            self.step(Wake())

    def _saved(self, life: int, save: Save) -> None:
        if life == self.life:
            del self.saves[save.token]
            self.records += save.records
            self.step(Saved(save.token))

    def _send(self, life: int, send: Send) -> None:
        if life == self.life:
            assert self.replica.is_upgraded or not isinstance(send.message, Bundle)
            for receiver in send.to:
                for message in send.message.messages if isinstance(send.message, Bundle) else [send.message]:
                    self.cluster.send(self.id, receiver, encode(message))

    def ask(self, request: BucketRequest, then: Callable[[Result], None]) -> None:
        """Send a client's request to this member. A crashed member never answers."""
        if self.replica is not None:
            token = next(self.cluster.tokens)
            self.waiting[token] = then
            self.step(ClientRequest(token, request, self.wall_clock()))


class Cluster:
    """Members, network and time."""

    def __init__(self, seed: int, members: int, *buckets: Bucket, faults: Faults | None = None) -> None:
        self.rng = Random(seed)
        self.now = 0
        self.faults = faults or Faults()
        self.tokens = count(1)
        self.is_upgraded = True
        self.records_lifetimes = True
        self.is_lost: Callable[[Any], bool] = lambda message: False
        self.counts: Counter[str] = Counter()
        self.trace: list[str] = []  # The events of members and network.
        self.bytes: Counter[str] = Counter()  # The size of all sent messages by type, without signs of life.
        self.bandwidth = 0  # Bytes in a second on each link, whose messages then keep their order. 0: no limit.
        self._busy_until: Counter[tuple[int, int]] = Counter()
        self.cut: set[frozenset[int]] = set()  # Pairs of members that can't reach each other.
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = count()
        self.members = {number: Member(self, number) for number in range(1, members + 1)}
        self.gone: set[int] = set()
        self.buckets: tuple[Bucket, ...] = ()
        self.ring = Ring(1, tuple(RingMember(number) for number in self.members))
        for member in self.members.values():
            member.start()
        self.buckets = buckets
        self.tell_all()

    def note(self, what: str) -> None:
        self.trace.append(f"{self.now / SECOND:.3f} {what}")

    # ---- Time --------------------------------------------------------------------------------------------------------

    def at(self, time: int, call: Callable[..., None], *arguments: Any) -> None:
        heapq.heappush(self._queue, (time, next(self._order), call, arguments))

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Let time pass, until the condition is true. Returns whether it became true."""
        end = self.now + int(seconds * SECOND)
        while self._queue and self._queue[0][0] <= end:
            self.now, _, call, arguments = heapq.heappop(self._queue)
            call(*arguments)
            if until():
                return True
        self.now = end
        return until()

    # ---- Network -----------------------------------------------------------------------------------------------------

    def send(self, sender: int, receiver: int, data: bytes) -> None:
        message, rng = decode(data), self.rng
        if not isinstance(message, Beat):
            self.bytes[type(message).__name__] += len(data)
        if self.is_lost(message):
            return
        for _ in range(2 if rng.random() < self.faults.doubled else 1):
            if frozenset((sender, receiver)) in self.cut or rng.random() < self.faults.lost:
                continue
            slow = rng.random() < self.faults.slow
            delay = rng.randint(1, 3000 if slow else 10) * MILLISECOND
            if self.bandwidth:
                end = max(self.now, self._busy_until[sender, receiver]) + len(data) * SECOND // self.bandwidth
                self._busy_until[sender, receiver], delay = end, end - self.now
            self.at(self.now + delay, self._deliver, sender, receiver, message)

    def _deliver(self, sender: int, receiver: int, message: Any) -> None:
        if frozenset((sender, receiver)) not in self.cut and receiver in self.members:
            self.members[receiver].step(Receive(sender, message))

    def divide(self, *sides: Iterable[int], noticed: bool = True) -> None:
        """Cut the network between these groups of members. `noticed`: the members see their connections break."""
        place = {number: side for side, numbers in enumerate(sides) for number in numbers}
        pairs = {frozenset((a, b)) for a in place for b in place if place[a] != place[b]}
        for pair in sorted(map(sorted, pairs ^ self.cut)):
            event = LinkDown if frozenset(pair) in pairs else LinkUp
            for own, other in (pair, reversed(pair)):
                if (noticed or event is LinkUp) and own in self.members:
                    self.members[own].step(event(other))
        self.cut = pairs
        self.note(f"partition: {[list(side) for side in sides]}")

    def lose(self, *kinds: type) -> None:
        """From now on, lose all messages of these kinds, and no others."""
        self.is_lost = lambda message: isinstance(message, kinds)

    def heal(self) -> None:
        """End all partitions of the network."""
        self.divide()
        self.tell_all()

    # ---- The default group -------------------------------------------------------------------------------------------

    def configure(self, ring: Ring) -> None:
        """Commit a new ring, and tell it to the members late."""
        self.ring = ring
        self.note(f"ring {ring.epoch}: {[each.member for each in ring.members]}, before {len(ring.before)}")
        self.tell_all()

    def tell_all(self) -> None:
        for member in list(self.members.values()):
            self.at(self.now + self.rng.randint(0, 300) * MILLISECOND, self.tell, member)

    def has_majority(self, number: int) -> bool:
        """True if the member reaches most others, so that it gets the newest state of the default group."""
        reached = [other for other in self.members if frozenset((number, other)) not in self.cut]
        return 2 * len(reached) > len(self.members)

    def tell(self, member: Member) -> None:
        """Tell a member the newest ring and buckets."""
        if member.id in self.members and self.has_majority(member.id):
            features = True, self.is_upgraded, self.records_lifetimes
            member.step(Configure(self.ring, self.buckets, tuple(sorted(self.members)), *features))

    def change_ring(self, numbers: Iterable[int]) -> None:
        """Begin a change to these members."""
        assert not self.ring.before
        ring = Ring(self.ring.epoch + 1, tuple(map(RingMember, sorted(numbers))), self.ring.members)
        self.configure(ring)

    def update(self, count: int = 1, **settings: Any) -> None:
        """Begin a change of the settings of the first buckets."""
        changed = [
            msgspec.structs.replace(each, earlier=each.as_earlier(with_lowest=True), **settings)
            for each in self.buckets[:count]
        ]
        self.buckets = (*changed, *self.buckets[count:])
        self.change_ring(each.member for each in self.ring.members)

    def finish_ring_change(self) -> bool:
        """Commit the end of a change, if a member says that all data are handed over."""
        for member in self.members.values():
            if self.ring.before and member.replica is not None and self.has_majority(member.id):
                status = member.replica.status()
                if status.epoch == self.ring.epoch and status.handed_over:
                    self.buckets = tuple(msgspec.structs.replace(each, earlier=None) for each in self.buckets)
                    self.configure(Ring(self.ring.epoch + 1, self.ring.members))
        return not self.ring.before

    def replace(self, number: int) -> int:
        """Lose a member's disk. Another member with an empty disk takes its place."""
        self.members.pop(number).crash()
        new = max([*self.members, *self.gone, number]) + 1
        self.gone.add(number)
        self.members[new] = Member(self, new)
        self.members[new].start()
        self.change_ring({each.member for each in self.ring.members} - {number} | {new})
        return new

    # ---- Requests ----------------------------------------------------------------------------------------------------

    def ask(self, number: int, request: BucketRequest, seconds: float = 10) -> Result:
        """Send a request, and run the cluster until it is answered."""
        results: list[Result] = []
        self.members[number].ask(request, results.append)
        assert results or self.run(seconds, lambda: bool(results)), f"no answer to {request}"
        return results[0]
