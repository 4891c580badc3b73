"""The laws of all value types, in random histories of three replicas.

Merges are commutative, associative and idempotent. Deltas that are lost, repeated and reordered give the same states as
merges. After each step, the value is what `specification` says. Bounded counters never fall below zero.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ostraka.buckets.causality import Seen
from ostraka.buckets.contexts import seen
from ostraka.buckets.values import Cell, applied, change, merge, value
from ostraka.buckets.values.bounded_counters import rights
from ostraka.errors import NotExecuted
from ostraka.model.buckets import ValueType as T

from . import specification
from .operations import ACTORS, operation
from .specification import Event

pytestmark = pytest.mark.slow


@dataclass
class World:
    """Three replicas of one key, and all deltas that were ever sent."""

    kind: T
    cells: list[Cell] = field(default_factory=lambda: [Cell({}) for _ in ACTORS])
    deltas: list = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    reads: list[Seen | None] = field(default_factory=lambda: [None])

    def known(self, cell: Cell) -> list[Event]:
        return [event for event in self.events if seen(cell.context, event.dot)]

    def write(self, at: int, choice: int, read: int) -> None:
        """A client writes through a replica. It has read the key earlier, from any replica, or not at all."""
        before, context = self.cells[at], self.reads[-1 - read % len(self.reads)]
        number = 3 * len(self.deltas) + 1  # Other keys of the partition have the numbers between.
        dot, todo = (ACTORS[at], number), operation(self.kind, choice, number)
        try:
            delta = change(self.kind, before, todo, dot, context, time=choice)
        except NotExecuted:
            return
        own = None if context is None else frozenset(event for event in self.events if context.contains(event.dot))
        self.events.append(Event(todo, dot, frozenset(self.known(before)), own, choice))
        self.deltas.append(delta)
        self.cells[at] = applied(before, delta)
        assert merge(before, self.cells[at]) == self.cells[at]
        if self.kind == T.MULTI_VALUE_REGISTER:
            self.reads.append(Seen(context.context if context else {}, dot))

    def deliver(self, at: int, which: int) -> None:
        """Any delta arrives, for the first time or again. After a gap it is ignored."""
        if self.deltas:
            self.cells[at] = applied(self.cells[at], self.deltas[-1 - which % len(self.deltas)]) or self.cells[at]

    def step(self, what: int, at: int, choice: int, other: int) -> None:
        if what == 0:
            self.cells[at] = merge(self.cells[at], self.cells[other % 3])
        elif what == 1:
            self.reads.append(Seen(self.cells[at].context))
        elif what < 6:
            self.write(at, choice, other)
        else:
            self.deliver(at, other)
        self.check(self.cells[at])

    def check(self, cell: Cell) -> None:
        assert value(self.kind, cell) == specification.value(self.kind, self.known(cell))
        if self.kind == T.BOUNDED_COUNTER:
            assert value(self.kind, cell) >= 0
            assert rights(cell.entries).get(ACTORS[0], 0) >= 0


quick = settings(max_examples=60, database=None, derandomize=True)


def pairs(history: bytes):
    """Each step takes two bytes."""
    return zip(history[::2], history[1::2], strict=False)


@pytest.mark.parametrize("kind", list(T))
def test_replicas_converge_to_the_specified_value(kind):
    @quick
    @given(st.binary(min_size=30, max_size=60))
    def run(history):
        world = World(kind)
        for first, second in pairs(history):
            world.step(first % 9, first // 9 % 3, second % 16, second // 16 % 6)
        a, b, c = world.cells
        encoded = msgspec.msgpack.encode
        assert merge(a, a) == a
        assert encoded(merge(a, b)) == encoded(merge(b, a))
        assert encoded(merge(merge(a, b), c)) == encoded(merge(a, merge(b, c)))
        world.check(merge(merge(a, b), c))
        for delta in world.deltas:  # In the order of the writes, no delta is missing.
            a = applied(a, delta) or a
        assert encoded(a) == encoded(merge(merge(a, b), c))
        assert msgspec.msgpack.decode(encoded(a), type=Cell) == a

    run()
