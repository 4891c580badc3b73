"""Programs that use the recipes in simulated clusters. Each class checks what its recipe promises.

To run one of them with many seeds:

    ostraka simulate --workload tests.simulation.programs.recipe_programs:Locking --seeds 100
"""

from __future__ import annotations

import asyncio
import contextlib

from ostraka.client import Put
from ostraka.client.locks import wait_for_any
from ostraka.database import commands
from ostraka.errors import Lost, NotExecuted, Undone
from ostraka.recipes import (
    AsyncBarrier,
    AsyncConfiguration,
    AsyncCounter,
    AsyncDoubleBarrier,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadWriteLock,
    AsyncRegistry,
    AsyncSemaphore,
)
from ostraka.recipes.saga import Impossible, Saga
from ostraka.simulation.workloads.locks import Resource
from ostraka.simulation.workloads.programs import Programs

TTL = 1


class Recipe(Programs):
    """Base of the programs. `results`: the number of times that the recipe has worked."""

    results_after_faults = 1

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.results = 0
        self.held = {}  # The locks and other things that each program has acquired, by its number.
        self.resource = Resource()

    async def _probe(self):
        """Members count as serving only when the recipe works again. The faults may leave it no time before."""
        while not self.world.faults_ended:
            await asyncio.sleep(0.1)
        needed = self.results + self.results_after_faults
        while self.results < needed and self.can_work():
            await asyncio.sleep(0.1)
        await super()._probe()

    def can_work(self):
        return True

    def acquired(self, number, owned, excludes=lambda other: True):
        """Record that a program owns something, and check that all others know about their loss."""
        for other, theirs in self.held.items():
            assert other == number or not excludes(theirs) or theirs.lost.is_set(), f"{other} and {number} are owners"
        self.held[number] = owned
        self.results += 1

    async def use(self, number, owned, resource=None):
        """Use what a program owns for some time. The resource refuses a former owner."""
        accepted = (resource or self.resource).write(owned.token)
        assert accepted or owned.lost.is_set()
        await asyncio.sleep(self.rng.random() / 8)
        if (resource or self.resource).write(owned.token):
            assert (resource or self.resource).highest_token == owned.token

    def check(self):
        assert self.results or not self.can_work(), "the recipe has never worked"

    def items(self):
        """The values of all items of the queue `jobs` after the run."""
        prefixes = (b"jobs/", b"__jobs/taken/", b"__jobs/delayed/", b"__jobs/failed/")
        return [pair.value for prefix in prefixes for pair in self.pairs(prefix).values()]

    def pairs(self, prefix):
        """The pairs in the database after the run, by key."""
        group = self.world.members[self.world.nodes[0]].group
        found = group.query(commands.Range(prefix, prefix[:-1] + bytes([prefix[-1] + 1])))
        return {pair.key: pair for pair in found.kvs}


class Locking(Recipe):
    async def program(self, client, number):
        async with AsyncLock(client, "lock", ttl=TTL) as lock:
            self.acquired(number, lock)
            await self.use(number, lock)


class Electing(Recipe):
    async def program(self, client, number):
        election = AsyncElection(client, "chief", ttl=TTL)
        async with election.campaign(str(number)) as leadership:
            self.acquired(number, leadership)
            await self.use(number, leadership)
            leader = await election.leader()
            assert leadership.lost.is_set() or leader.create_revision == leadership.token


class ReadingAndWriting(Recipe):
    async def program(self, client, number):
        lock = AsyncReadWriteLock(client, "table", ttl=TTL)
        if self.rng.getrandbits(1):
            async with lock.write() as held:
                self.acquired(number, held)
                await self.use(number, held)
        else:
            async with lock.read() as held:
                self.acquired(number, held, excludes=lambda other: b"/write/" in other.key)
                await asyncio.sleep(self.rng.random() / 8)


class SharingSlots(Recipe):
    processes = 4

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.slots = [Resource(), Resource()]

    async def program(self, client, number):
        async with AsyncSemaphore(client, "slots", 2, ttl=TTL) as held:
            self.acquired(number, held, excludes=lambda other: other.slot == held.slot)
            await self.use(number, held, self.slots[held.slot])


class WaitingAtBarrier(Recipe):
    closed_at = None  # The time since which the barrier is certainly closed.

    async def program(self, client, number):
        loop, barrier = asyncio.get_running_loop(), AsyncBarrier(client, "gate")
        if number == 1:
            await barrier.close()
            self.closed_at = loop.time()
            await asyncio.sleep(self.rng.random() / 5)
            self.closed_at = None
            await barrier.open()
            await asyncio.sleep(self.rng.random() / 8)
        else:
            began = loop.time()
            await barrier.wait()
            assert self.closed_at is None or self.closed_at >= began, "a client has passed a closed barrier"
            self.results += 1
            await asyncio.sleep(0.02)


class MeetingTwice(Recipe):
    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.arrived = {}  # The programs on their way into a round, with the time until which they may count.

    async def program(self, client, number):
        loop = asyncio.get_running_loop()
        barrier = AsyncDoubleBarrier(client, "round", 3, ttl=TTL, timeout=4)
        self.arrived[number] = float("inf")
        try:
            await barrier.enter()
            assert sum(until > loop.time() for until in self.arrived.values()) == 3, f"{number} has entered alone"
            self.held[number] = barrier
            self.results += 1
            await asyncio.sleep(self.rng.random() / 15)
            mates = [other for other in self.held.values() if other._opened == barrier._opened]
            del self.held[number]
            await barrier.leave()
            assert all(each.lost.is_set() or each not in self.held.values() for each in mates), "one is still inside"
        finally:
            self.held.pop(number, None)
            self.arrived[number] = loop.time() + 2 * TTL + 2  # If it has died, its lease must expire first.


class Queueing(Recipe):
    processes = 4

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.added = set()
        self.number = 0

    async def program(self, client, number):
        async with AsyncQueue(client, "jobs", ttl=TTL) as queue:
            while True:
                if number == 1:
                    self.number += 1
                    job = b"%d" % self.number
                    await queue.put(job)
                    self.added.add(job)
                    await asyncio.sleep(self.rng.random() / 8)
                    continue
                async with queue.take() as item:
                    await asyncio.sleep(self.rng.random() / 15)
                    await item.done(Put(b"results/" + item.value))
                    self.results += 1

    def check(self):
        super().check()
        done = self.pairs(b"results/")
        assert all(pair.version == 1 for pair in done.values()), "a job was done twice"
        waiting = set(self.items())
        finished = {key.removeprefix(b"results/") for key in done}
        assert self.added <= waiting | finished, f"lost: {self.added - waiting - finished}"
        assert not waiting & finished, f"would be done twice: {waiting & finished}"


class Counting(Recipe):
    unknown = 0

    async def program(self, client, number):
        began = False
        try:
            while True:
                began = True
                value = await AsyncCounter(client, "count", timeout=3).add()
                began = False
                self.results += 1
                assert value <= self.results + self.unknown + self.processes
                await asyncio.sleep(self.rng.random() / 10)
        finally:
            self.unknown += began

    def check(self):
        super().check()
        value = int(self.pairs(b"count")[b"count"].value)
        assert self.results <= value <= self.results + self.unknown, (self.results, value, self.unknown)


class Configuring(Recipe):
    """The first program counts, and sometimes compacts. The others must see each number, or learn about the gap."""

    async def program(self, client, number):
        if number == 1:
            value = await AsyncCounter(client, "app/count").add()
            if value % 10 == 0:
                await client.compact((await client.get("app/count")).mod_revision)
            await asyncio.sleep(self.rng.random() / 8)
            return

        def on_change(change):
            self.results += 1
            if change.key == "count":
                before, after = int(change.previous or 0), int(change.value)
                assert after == before + 1 if not change.after_gap else after > before, change
            if self.results % 7 == 0:
                raise ValueError("a callback that raises must not end the updates")

        async with AsyncConfiguration(client, "app/", on_change) as settings:
            await settings.lost.wait(self.rng.random() * 5)
            latest = await client.get("app/count")
            while latest is not None and int(settings.get("count", 0)) < int(latest.value):
                await asyncio.sleep(0.01)


class Registering(Recipe):
    async def program(self, client, number):
        address = f"10.0.0.{number}:80"
        async with asyncio.timeout(5), AsyncRegistry(client, "web") as web:
            async with web.register(address, ttl=TTL) as registration:
                self.acquired(number, registration, excludes=lambda other: False)
                while address not in [each.address for each in web.instances()]:
                    await asyncio.sleep(0.01)
                    if registration.lost.is_set():
                        raise Lost(registration.lost.reason)
                await asyncio.sleep(self.rng.random() / 10)
            while registration.key in web.pairs:
                await asyncio.sleep(0.01)


class SharingLease(Recipe):
    """Each program has two tasks, whose locks have one lease."""

    async def program(self, client, number):
        async def work(task):
            async with client.lock("lock", lease=lease) as lock:
                self.acquired((number, task), lock)
                await self.use(number, lock)

        async with client.lease(TTL) as lease:
            for error in await asyncio.gather(work(1), work(2), return_exceptions=True):
                if error is not None:
                    raise error


class Ordering(Recipe):
    """Sagas pay and ship. A run that was not executed has paid nothing, and each write happens once."""

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.saga, self.number, self.paid, self.refused = Saga("order", ttl=TTL), 0, set(), set()

        @self.saga.step
        async def pay(step):
            self.paid.add(step.data)
            step.put(f"paid/{step.data}", "")

        @pay.undo
        async def refund(step):
            step.delete(f"paid/{step.data}")

        @self.saga.step
        async def ship(step):
            await asyncio.sleep(self.rng.random() / 8)
            if step.data % 3 == 0:
                raise Impossible("sold out")

    async def program(self, client, number):
        with contextlib.suppress(ExceptionGroup):
            await self.saga.resume(client)
        self.number = order = self.number + 1
        try:
            await self.saga.run(client, str(order), order)
            self.results += 1
        except Undone:
            assert await client.get(f"paid/{order}") is None
        except NotExecuted:
            self.refused.add(order)

    def check(self):
        super().check()
        assert not self.refused & self.paid, f"not executed, but paid: {self.refused & self.paid}"
        assert all(pair.version == 1 for pair in self.pairs(b"paid/").values()), "a payment was written twice"


class Committing(Recipe):
    """Base of the programs with transactions, which a cluster with an old member refuses."""

    results_after_faults = 10

    def can_work(self):
        return all(self.world.members[node].version >= commands.VERSION_12 for node in self.world.nodes)


class Background(Committing):
    """A leader starts sagas, whose steps count, sleep and add items. Items count, or fail. Each count happens once."""

    results_after_faults = 1
    number, had_two_leaders = 0, False

    async def program(self, client, number):
        saga, queue = Saga("s", ttl=TTL), AsyncQueue(client, "jobs", ttl=TTL, attempts=2, retry_delay=0.05)

        @saga.step
        async def count(step, t):
            await t.add(f"counts/step/{step.data}", 1)
            step.sleep_after(0.05)

        @saga.step
        async def send(step, t):
            await t.add(f"counts/sent/{step.data}", 1)
            await queue.put(str(step.data), delay=step.data % 2 / 10, transaction=t)

        async def start(leadership):
            self.had_two_leaders |= not all(each.lost.is_set() for each in self.held.values())  # `lead` catches errors.
            self.held[number] = leadership
            while True:
                self.number += 1
                await saga.start(client, str(self.number), self.number)
                await asyncio.sleep(0.25)

        async with queue:
            leading = AsyncElection(client, "chief", ttl=TTL).lead(start)
            await wait_for_any(leading, saga.work(client), self.consume(client, queue))

    async def consume(self, client, queue):
        while True:
            with contextlib.suppress(ZeroDivisionError):
                async with queue.take() as item, client.transaction() as t:
                    assert item.attempt <= 2
                    await t.add(b"counts/done/" + item.value, 1)
                    await item.done(transaction=t)
                    _ = 1 / (int(item.value) % 3)
                self.results += 1

    def check(self):
        assert not self.had_two_leaders, "two functions ran with a leadership"
        assert all(pair.value == b"1" for pair in self.pairs(b"counts/").values()), "something was counted twice"
        sent, done = ([key[len(each) :] for key in self.pairs(each)] for each in (b"counts/sent/", b"counts/done/"))
        assert sorted(done + self.items()) == sorted(sent), "an item is lost or doubled"
        assert done or not self.can_work(), "the recipe has never worked"


PROGRAMS = [
    each
    for each in vars().copy().values()
    if isinstance(each, type) and issubclass(each, Recipe) and each not in (Recipe, Committing)
]
