"""Short programs start, end and are killed, while the machine reboots and its clock steps.

What they see is compared with a dictionary of deadlines, in real time.
"""

import contextlib
import random
import time
from collections import Counter
from typing import NamedTuple

import pytest

from ostraka.client.lease import MAX_TTL
from ostraka.recipes import AsyncQueue
from tests.embed.short_programs import Program
from tests.seeds import until_seen
from tests.virtual.loopback import virtual_loopback

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(5)]
TTLS = [None, 2, 5, 20, MAX_TTL, 14 * 86_400]
STEPS = [-30 * 86_400, -3600, -3, 3, 3600, 30 * 86_400]  # Seconds by which the wall clock is set.
HOLDER_TTL = 8
MAX_LATENESS = 0.5  # Seconds by which the openings may delay a deadline.
RUNNING_LATENESS = 1.5  # The same for the checks of a running member.
LONG_PAUSE = 7200
NEVER = float("inf")


class Deadline(NamedTuple):
    """A key, lock or taken item must exist until `earliest`, and be gone after `latest`."""

    earliest: float
    latest: float


class Model:
    def __init__(self, rng, seen, machine):
        self.rng = rng
        self.machine = machine
        self.seen = seen
        self.deadlines = {}  # By the name of a key, "lock" or "item".
        self.held = set()  # The running program renews these.
        self.opened_at = self.ended_at = 0.0
        self.lowest_error = machine.clock_error  # That of the wall clock, since the last complete opening.
        self.has_stepped = self.has_rebooted = False

    def step_clock(self, _run=None):
        self.machine.clock_error += self.rng.choice(STEPS)
        self.lowest_error = min(self.lowest_error, self.machine.clock_error)
        self.has_stepped = True

    def reboot(self):
        self.machine.boots += 1
        self.has_rebooted = True

    def begin_opening(self):
        """Only a reboot moves a deadline. Across it, nothing tells a step ahead from the time without power."""
        self.opened_at = time.monotonic()
        if self.has_rebooted and self.has_stepped:
            gained = self.machine.clock_error - self.lowest_error
            for name, (earliest, latest) in self.deadlines.items():
                self.deadlines[name] = Deadline(earliest - gained, latest + self.opened_at - self.ended_at)
        if self.deadlines:
            self.seen["step within a boot"] += self.machine.clock_error > self.lowest_error and not self.has_rebooted
            self.seen["reboot with a right clock"] += self.has_rebooted and not self.has_stepped
            self.seen["reboot after a step"] += self.has_rebooted and self.has_stepped

    def end_opening(self):
        self.lowest_error = self.machine.clock_error
        self.has_rebooted = False

    def check(self, name, exists, asked_at):
        """`asked_at`: the time before the call that has shown `exists`."""
        earliest, latest = self.deadlines.get(name, Deadline(0, 0))
        kind = "key" if name in KEYS else name
        if exists:
            assert self.opened_at < latest + MAX_LATENESS, f"{name} has expired before this program"
            assert asked_at < latest + RUNNING_LATENESS, f"{name} has expired"
            self.seen[f"{kind} survives"] += name not in self.held
        else:
            assert time.monotonic() >= earliest, f"{name} has ended early"
            self.seen[f"{kind} expires"] += self.deadlines.pop(name, None) is not None

    def hold(self, name):
        self.held.add(name)
        self.deadlines[name] = Deadline(NEVER, NEVER)

    def end(self, is_killed):
        now = self.ended_at = time.monotonic()
        for name in self.held:  # A holder renews its lease after a third of the TTL.
            self.deadlines[name] = Deadline(now + HOLDER_TTL * 0.6, now + HOLDER_TTL) if is_killed else Deadline(0, 0)
        self.held.clear()

    def read(self, run):
        asked_at = time.monotonic()
        keys = run.keys("k")
        for key in KEYS:
            self.check(key, key in keys, asked_at)
            earliest, latest = self.deadlines.get(key, Deadline(0, 0))
            if time.monotonic() + 1 < earliest < NEVER:
                left = run.seconds_left(key)  # It is rounded down.
                assert earliest - time.monotonic() - 1 < left <= latest + MAX_LATENESS - asked_at, key

    def put(self, run):
        key, ttl, sent = self.rng.choice(KEYS), self.rng.choice(TTLS), time.monotonic()
        run.do(run.db.put(key, "", ttl=ttl))
        self.deadlines[key] = Deadline(sent + (ttl or NEVER), time.monotonic() + (ttl or NEVER) * 1.02)

    def delete(self, run):
        key = self.rng.choice(KEYS)
        run.do(run.db.delete(key))
        self.deadlines.pop(key, None)

    def lock(self, run):
        lock, asked_at = run.db.lock("lock", ttl=HOLDER_TTL), time.monotonic()
        is_free = run.do(lock.acquire(False))
        self.check("lock", not is_free, asked_at)
        if is_free:
            run.held.push_async_callback(lock.release)
            self.hold("lock")

    def take(self, run):
        """The queue always has one item: a program that has taken it adds the next one when it is done."""

        async def take():
            queue = AsyncQueue(run.db, "queue", ttl=HOLDER_TTL, timeout=0, attempts=None)
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(queue)
                try:
                    await stack.enter_async_context(queue.take())
                except TimeoutError:
                    return False
                stack.push_async_callback(queue.put, "item")
                run.held.push_async_exit(stack.pop_all())
                return True

        asked_at = time.monotonic()
        is_ready = run.do(take())
        self.check("item", not is_ready, asked_at)
        if is_ready:
            self.hold("item")

    def check_leases(self, run):
        """After a long pause, each lease has a key."""
        self.read(run)
        assert run.leases() == sum(self.deadlines[key].latest < NEVER for key in KEYS if key in self.deadlines)

    def wait(self, run):
        time.sleep(self.rng.choice([0.1, 1, 3]))


def live_through(model, world, directory, keyspace, sets_clock):
    rng = model.rng
    with Program(world, directory) as run:
        if keyspace:
            run.create_keyspace(keyspace)
    with Program(world, directory, keyspace) as run:
        run.do(AsyncQueue(run.db, "queue").put("item"))
    steps = [model.put, model.put, model.put, model.delete, model.read, model.wait]
    steps += [model.step_clock] * sets_clock
    for _ in range(12):
        pause = rng.choice([0, 0.5, 2, 5, 30, LONG_PAUSE])
        time.sleep(pause)
        if sets_clock and rng.random() < 0.5:
            model.step_clock()
        if rng.random() < 0.25:
            model.reboot()
        model.begin_opening()
        run = Program(world, directory, keyspace)
        if rng.random() < 0.2:
            time.sleep(rng.uniform(0, 0.04))
            run.kill()
            continue
        with run:
            model.end_opening()
            if pause == LONG_PAUSE and not keyspace:
                model.check_leases(run)
            for step in [model.read, model.lock, model.take, *rng.choices(steps, k=rng.randrange(6))]:
                step(run)
            is_killed = rng.random() < 0.6
            model.end(is_killed)
            if is_killed:
                run.kill()
    model.begin_opening()
    with Program(world, directory, keyspace) as run:
        model.end_opening()
        run.do(run.db.put("unused", "", ttl=TTLS[-1]))
        run.do(run.db.delete("unused"))
        time.sleep(3)  # A sharded keyspace searches for unused leases only while a program runs.
    time.sleep(LONG_PAUSE)
    model.begin_opening()
    with Program(world, directory, keyspace) as run:
        model.check_leases(run)


@pytest.mark.parametrize("keyspace", ["", "sharded"])
def test_keys_locks_and_items_end_at_their_deadlines(tmp_path, keyspace):
    seen = Counter()
    wanted = [f"{kind} {event}" for kind in ("key", "lock", "item") for event in ("survives", "expires")]
    wanted += ["step within a boot", "reboot with a right clock", "reboot after a step"]
    for seed in until_seen(range(6), seen, wanted):
        print("seed", seed)
        with virtual_loopback() as world:
            model = Model(random.Random(seed), seen, world.process.machine)
            live_through(model, world, tmp_path / str(seed), keyspace, sets_clock=seed % 3 > 0)
    assert all(seen[what] for what in wanted), seen
