"""Simulates a sharded keyspace on up to 60 members, whose groups have three replicas each.

    .venv/bin/python benchmarks/many_members.py [--members 6,12,30,60] [--put 600]

Ostraka does not support such groups: each member has a replica of every group. So this program runs the real
coordinators and state machines, and simulates the rest: CPUs, messages, and the log of each group. Three members have
only the ledger. Each other member leads one data group, is a follower in two others, and has 16 callers that put values
of 256 bytes.

`--put`: the CPU time in µs of all members for a put, as measured by `benchmarks/ranges.py --only puts`. The program
measures the part of the state machines, and assigns it to the members of their groups. The coordinator gets the rest.
"""

from __future__ import annotations

import argparse
import heapq
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from versus.main import REPOSITORY, positive

from ostraka.database.commands import VERSION_11, Put
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.machine import Machine, Table
from ostraka.model.requests import Batch, Entry, Kind, Request, pack
from ostraka.node.group import KEYSPACE_CACHE_BYTES
from ostraka.sharding.commands import Decide, Execute, KeyRange, OwnedRange, Resolve, TxnId, decode_reply, encode
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.groups.ledger import Ledger
from ostraka.sharding.groups.shard import Shard
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import Ask, Pause, Propose, Start, Work
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.rocks_store import RocksStore

LEDGER = 2
LEDGER_MEMBERS = 3
REPLICAS = 3
CALLERS = 16  # Callers of each member that has data groups.
MICROSECOND: Duration = 1_000
MESSAGE: Duration = 100 * MICROSECOND  # The time from one member to another.
SYNC: Duration = 200 * MICROSECOND
WARMUP: Duration = 30 * MILLISECOND
MEASURED: Duration = 50 * MILLISECOND
VALUE = bytes(256)
IN_ENTRY = 64  # Maximum number of commands in a log entry.


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=lambda text: [int(each) for each in text.split(",")], default=[6, 12, 30, 60])
    parser.add_argument("--put", type=positive, default=600.0, help="CPU time in µs of all members for a put")
    options = parser.parse_args()
    costs = measure()
    execute, decide, resolve = (costs[kind] for kind in (Execute, Decide, Resolve))
    coordinator = max(0.0, options.put - REPLICAS * (execute + decide + resolve))
    others = options.put - REPLICAS * decide
    print(
        f"a replica's CPU time for a put: {execute:.0f} + {resolve:.0f} µs in a data group, {decide:.0f} in the ledger"
    )
    print(f"on paper: a ledger decides {1e6 / decide:,.0f} puts/s, and each other member serves {1e6 / others:,.0f}")
    print(f"so the limit is {LEDGER_MEMBERS + others / decide:.0f} members")
    print("| members | puts/s | p50 ms | CPU of the ledger's leader | CPU of the members with data |")
    print("|---:|---:|---:|---:|---:|")
    for count in options.members:
        world = World(count, costs, coordinator)
        world.run()
        rate = len(world.latencies) * 1e9 / MEASURED
        ledger, data = world.parts()
        used = ledger[0].used / MEASURED, statistics.fmean([each.used for each in data]) / MEASURED
        p50 = statistics.median(world.latencies) / MILLISECOND
        print(f"| {count} | {rate:,.0f} | {p50:.1f} | {used[0]:.0%} | {used[1]:.0%} |", flush=True)


def measure() -> dict[type, float]:
    """The CPU time in µs that a replica needs to apply each command of a put."""
    seconds = dict.fromkeys((Execute, Decide, Resolve), 0.0)
    rounds = 100
    with tempfile.TemporaryDirectory(dir=REPOSITORY / "build" / "bench") as directory:
        store = RocksStore(Path(directory), post=lambda act: None)
        groups = [store.table(name, KEYSPACE_CACHE_BYTES) for name in (b"ledger", b"data")]
        ledger, shard = make_ledger(groups[0], 1), make_shard(groups[1], 0, 1)

        def apply(machine: Machine, table: Table, index: int, commands: Sequence[Any]) -> list[Any]:
            began = time.process_time()
            [replies] = machine.apply(entry(index, [encode(command) for command in commands]), table).replies
            table.commit()
            seconds[type(commands[0])] += time.process_time() - began
            return [decode_reply(reply) for reply in replies]

        for index in range(1, rounds + 1):
            txns = [TxnId(index, 1, 1, number) for number in range(IN_ENTRY)]
            keys = [b"%08d" % (index * IN_ENTRY * 7919 % 10_000 + number) for number in range(IN_ENTRY)]
            executes = [Execute(txn, index, Put(key, VALUE)) for txn, key in zip(txns, keys, strict=True)]
            apply(shard, groups[1], 2 * index, executes)
            outcomes = apply(ledger, groups[0], index, [Decide(txn, ((LEDGER + 1, index),)) for txn in txns])
            done = [(txn, outcome.timestamp) for txn, outcome in zip(txns, outcomes, strict=True)]
            apply(shard, groups[1], 2 * index + 1, [Resolve(tuple(done))])
        store.close()
    return {kind: spent * 1e6 / (rounds * IN_ENTRY) for kind, spent in seconds.items()}


def entry(index: int, commands: Sequence[bytes]) -> Entry:
    requests = tuple([Request(command) for command in commands])
    return Entry(index, 1, index * MILLISECOND, Kind.REQUESTS, (Batch(1, 1, index, pack(requests)),))


def split_keys(groups: int) -> list[KeyRange]:
    """One range for each data group."""
    bounds = [b"", *[b"%03d" % number for number in range(1, groups)], b""]
    return [KeyRange(*bounds[number : number + 2]) for number in range(groups)]


def make_ledger(table: Table, groups: int) -> Ledger:
    owned = [OwnedRange(*keys, 1, ((0, LEDGER + 1 + place),)) for place, keys in enumerate(split_keys(groups))]
    return Ledger(table, range(LEDGER + 1, LEDGER + 1 + groups), owned)


def make_shard(table: Table, place: int, groups: int) -> Shard:
    return Shard(table, LEDGER + 1 + place, [(split_keys(groups)[place], 1)])


Proposal = tuple[Any, Callable[[Any], None]]
"""A command, and the function that gets its reply."""


class Member:
    """A member with one CPU, which does one thing after the other."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.free_at: Instant = 0
        self.used: Duration = 0  # CPU time since the warm-up.

    def work(self, cost: float, then: Callable[[], None] = lambda: None) -> None:
        """Use the CPU for `cost` µs, as soon as it is free."""
        begin = max(self.free_at, self.world.now)
        self.free_at = begin + int(cost * MICROSECOND)
        self.used += max(0, min(self.free_at, WARMUP + MEASURED) - max(begin, WARMUP))
        self.world.after(self.free_at - self.world.now, then)


class Group:
    """A consensus group. Commands that arrive while its leader is busy share the next log entry."""

    def __init__(self, members: Sequence[Member], table: Table, machine: Machine) -> None:
        self.members = members  # The leader first.
        self.table = table
        self.machine = machine
        self.index = 0
        self.waiting: list[Proposal] = []
        self.is_busy = False

    def propose(self, command: Any, done: Callable[[Any], None]) -> None:
        self.waiting.append((command, done))
        if not self.is_busy:
            self.begin()

    def begin(self) -> None:
        self.is_busy = True
        proposed, self.waiting = self.waiting[:IN_ENTRY], self.waiting[IN_ENTRY:]
        world = self.members[0].world
        cost = sum([world.cost(command) for command, _ in proposed])
        for follower in self.members[1:]:
            follower.work(cost)
        self.members[0].work(cost, self.ended)
        self.members[0].work(0, partial(world.after, SYNC + 2 * MESSAGE, partial(self.commit, proposed)))

    def ended(self) -> None:
        self.is_busy = False
        if self.waiting:
            self.begin()

    def commit(self, proposed: Sequence[Proposal]) -> None:
        self.index += 1
        commands = [encode(command) for command, _ in proposed]
        [replies] = self.machine.apply(entry(self.index, commands), self.table).replies
        self.table.commit()
        for (_, done), reply in zip(proposed, replies, strict=True):
            done(decode_reply(reply))


class World:
    """All members, and the events to come in virtual time."""

    def __init__(self, count: int, costs: dict[type, float], coordinator: float) -> None:
        """`coordinator`: the CPU time in µs that the coordinator needs for a put."""
        self.now: Instant = 0
        self.costs = costs
        self.coordinator = coordinator
        self.latencies: list[Duration] = []
        self.events: list[tuple[Instant, int, Callable[[], None]]] = []
        self.number = 0
        self.members = [Member(self) for _ in range(count)]
        ledger, others = self.parts()
        store = MemoryStore(post=lambda act: None)
        tables = [store.table(b"%03d" % place) for place in range(len(others) + 1)]
        self.groups = {LEDGER: Group(ledger, tables[-1], make_ledger(tables[-1], len(others)))}
        for place in range(len(others)):
            replicas = [others[(place + other) % len(others)] for other in range(REPLICAS)]
            shard = make_shard(tables[place], place, len(others))
            self.groups[LEDGER + 1 + place] = Group(replicas, tables[place], shard)

    def parts(self) -> tuple[list[Member], list[Member]]:
        """The members of the ledger, and the others."""
        return self.members[:LEDGER_MEMBERS], self.members[LEDGER_MEMBERS:]

    def cost(self, command: Any) -> float:
        return self.costs[type(command)] * (len(command.outcomes) if isinstance(command, Resolve) else 1)

    def after(self, duration: Duration, act: Callable[[], None]) -> None:
        self.number += 1
        heapq.heappush(self.events, (self.now + duration, self.number, act))

    def run(self) -> None:
        others = self.parts()[1]
        for node, member in enumerate(others, start=1):
            coordinator = Coordinator(LEDGER, range(LEDGER + 1, LEDGER + 1 + len(others)), node, 1, lambda: VERSION_11)
            for caller in range(CALLERS):
                self.call(member, coordinator, node * CALLERS + caller)
        while self.now < WARMUP + MEASURED:
            self.now, _, act = heapq.heappop(self.events)
            act()

    def call(self, member: Member, coordinator: Coordinator, key: int) -> None:
        """Put a value, and then the next one. No other caller uses the same keys."""
        began = self.now

        def done(_: Any) -> None:
            if self.now > WARMUP:
                self.latencies.append(self.now - began)
            self.call(member, coordinator, key + 7919 * CALLERS * len(self.members))

        work = coordinator.execute(Put(b"%03d/%d" % (key * 7919 % (len(self.members) - LEDGER_MEMBERS), key), VALUE))
        member.work(self.coordinator, partial(self.resume, work, done))

    def resume(self, work: Work[Any], done: Callable[[Any], None], result: Any = None) -> None:
        """Run a coordinator's work up to its next step that takes time."""
        again = partial(self.resume, work, done)
        while True:
            try:
                step = work.send(result)
            except StopIteration as end:
                done(end.value)
                return
            result = None
            match step:
                case Ask(group, query) if query is READ_CLOCK:  # The ledger's replies could contain it.
                    result = self.groups[group].machine.read(query, self.groups[group].table)
                case Start(other):
                    self.resume(other, lambda _: None)
                case Pause(duration):
                    self.after(duration, again)
                    return
                case Propose(group, command):
                    answer = partial(self.answer, again)
                    self.after(MESSAGE, partial(self.groups[group].propose, command, answer))
                    return
                case _:
                    raise AssertionError(f"puts of different keys have no conflicts, and don't need {step}")

    def answer(self, again: Callable[[Any], None], reply: Any) -> None:
        self.after(MESSAGE, partial(again, reply))


if __name__ == "__main__":
    main()
