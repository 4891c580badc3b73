"""The laws of expiry, in seeded histories of three replicas. `OSTRAKA_SEEDS` sets their number.

The model knows no lifetimes. It has a timer for each write, and a value consists of the last chain of writes in which
each one came before the timer of the one before it rang. So nothing expired returns, and nothing renewed is lost.
"""

from __future__ import annotations

import os
from dataclasses import replace
from functools import reduce
from random import Random

import pytest

from ostraka.buckets import expiry
from ostraka.buckets.causality import NUMBER_INTERVAL, Seen
from ostraka.buckets.contexts import seen
from ostraka.buckets.messages import Row
from ostraka.buckets.operations import Add, Delete
from ostraka.buckets.requests import Session
from ostraka.buckets.state.data import changed_by, decoded, encoded, merged
from ostraka.buckets.values import Cell, change, value
from ostraka.model.buckets import Bucket, ValueType

from . import specification
from .operations import ACTORS, operation
from .specification import Event

pytestmark = pytest.mark.medium


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "50")) // 2
TTL = 20


class World:
    """Three replicas of one key. A tick of its time is one number of a write."""

    def __init__(self, kind: ValueType, seed: int, ttl: int = TTL, max_skew: int = 0) -> None:
        print("seed", seed)
        self.rng = Random(seed)
        self.bucket = Bucket("bucket", 1, kind, 3, 1, 1, 1, ttl=ttl * NUMBER_INTERVAL)
        self.now = 1000
        self.skews = [self.rng.randint(0, max_skew) for _ in ACTORS]
        self.rows = [Row(Cell({})) for _ in ACTORS]
        self.sent: list[tuple] = []
        self.events: list[Event] = []
        self.timers: dict[Event, int] = {}  # The ticks that have passed under a TTL.
        self.rang: dict[Event, int] = {}

    def wall_clock(self, at: int) -> int:
        return (self.now + self.skews[at]) * NUMBER_INTERVAL

    def wait(self) -> None:
        ttl = self.bucket.ttl // NUMBER_INTERVAL
        for _ in range(self.rng.choice((1, 1, 2, 4, 9, 19))):
            self.now += 1
            for event in self.timers.keys() - self.rang.keys():
                self.timers[event] = self.timers[event] + 1 if ttl else 0
                if 0 < ttl <= self.timers[event]:
                    self.rang[event] = self.now

    def known(self, at: int) -> list[Event]:
        return [event for event in self.events if seen(self.rows[at].cell.context, event.dot)]

    def execute(self, at: int, todo) -> tuple[int, int]:
        row, dot = self.rows[at], (ACTORS[at], self.now + self.skews[at])
        lifetimes = ()  # As in the rows of earlier releases.
        if self.bucket.has_expiry:
            lifetimes = expiry.lifetimes_after(self.bucket, row, todo, dot[1], self.wall_clock(at))
        context = Seen(row.cell.context) if isinstance(todo, Delete) else None
        delta = change(self.bucket.type, row.cell, todo, dot, context, self.now, lifetimes=lifetimes)
        self.rows[at] = changed_by(row, delta, Session(), lifetimes)
        assert merged(row, self.rows[at]) == self.rows[at]
        self.sent.append((delta, Session(), self.rows[at].lifetimes))
        return dot

    def step(self, todo) -> None:
        """Write, pass on a row or a delta, or free space."""
        at, what = self.rng.randrange(3), self.rng.random()
        if what < 0.55:
            visible = frozenset(self.known(at))
            self.events.append(Event(todo, self.execute(at, todo), visible, None, self.now))
            self.timers[self.events[-1]] = 0
        elif what < 0.75:
            self.rows[at] = merged(self.rows[at], self.rng.choice(self.rows))
        elif what < 0.92 and self.sent:
            self.rows[at] = changed_by(self.rows[at], *self.rng.choice(self.sent[-5:])) or self.rows[at]
        else:
            self.free_space(at)

    def free_space(self, at: int) -> None:
        row = reduce(merged, self.rows)
        self.rows = [row] * 3
        is_confirmed = all(expiry.has_garbage(self.bucket, row, self.wall_clock(each)) for each in range(3))
        if is_confirmed and any(content is not None for _, _, content in row.cell.entries):
            self.execute(at, expiry.next_removal(row))

    def chain(self, at: int, slack: int = 0) -> list[Event]:
        """The live writes, if each timer rings `slack` ticks later."""
        live, later = [], self.now
        for event in reversed(self.known(at)):
            deadline = event.time + TTL + slack if slack else self.rang.get(event, later + 1)
            if deadline <= later:
                break
            live.append(event)
            later = event.time
        copies: dict[Event, Event] = {}
        for event in reversed(live):
            copies[event] = replace(event, visible=frozenset(copies[each] for each in event.visible & copies.keys()))
        return list(copies.values())

    def value(self, at: int):
        return value(self.bucket.type, expiry.live_cell(self.bucket, self.rows[at], self.wall_clock(at)))

    def check_merges(self) -> None:
        a, b, c = self.rows
        everything = merged(merged(a, b), c)
        assert encoded(merged(a, b)) == encoded(merged(b, a))
        assert encoded(merged(a, merged(b, c))) == encoded(everything) == encoded(merged(everything, a))
        assert decoded(encoded(a)) == a
        for each in self.sent:
            a = changed_by(a, *each)
        assert encoded(a) == encoded(everything)


@pytest.mark.parametrize("kind", [each for each in ValueType if each is not ValueType.BOUNDED_COUNTER])
def test_a_value_is_its_last_chain_of_renewals(kind):
    for seed in range(SEEDS):
        world = World(kind, seed, ttl=0 if seed % 4 == 1 else TTL)
        for number in range(30):
            if seed % 2 and world.rng.random() < 0.2:
                ttl = world.rng.choice((0, 5, TTL, 60))
                world.bucket = world.bucket.with_ttl(ttl * NUMBER_INTERVAL, world.wall_clock(0))
            world.wait()
            world.step(operation(kind, world.rng.randrange(16), number))
            for at in range(3):
                assert world.value(at) == specification.value(kind, world.chain(at))
        world.check_merges()


@pytest.mark.parametrize("max_skew", [3, 100])
def test_expiry_is_as_exact_as_the_clocks(max_skew):
    """Each addition has its own bit."""
    for seed in range(SEEDS):
        world = World(ValueType.COUNTER, seed, max_skew=max_skew)
        for number in range(30):
            world.wait()
            world.step(Add(1 << number))
            for at in range(3):
                least, most = (specification.counter(world.chain(at, slack)) for slack in (-max_skew, max_skew))
                assert least & ~world.value(at) == 0, "a renewed write is lost"
                assert world.value(at) & ~most == 0, "an expired write is back"
        world.check_merges()


def test_a_counter_that_expires_again_and_again_stays_small():
    world = World(ValueType.COUNTER, 0)
    for _ in range(3 * expiry.MAX_LIFETIMES):
        world.now += TTL
        world.execute(0, Add(1))
        assert world.value(0) == 1
    assert len(world.rows[0].lifetimes) == len(world.rows[0].cell.entries) == expiry.MAX_LIFETIMES
