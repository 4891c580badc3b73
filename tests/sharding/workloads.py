"""Workloads for the worlds. Each chooses operations, and checks their history with a checker of its own."""

from __future__ import annotations

from random import Random
from typing import Any

from ostraka.checkers import domain
from ostraka.checkers.history import FrozenMap, Type, operations
from ostraka.checkers.isolation import Level
from ostraka.checkers.lists import check_list_append
from ostraka.checkers.registers import check_registers
from ostraka.database.commands import Put

from .clients import Clients, GivenUp, Program, Transaction

KEYS = (b"a", b"b", b"c")


class Workload:
    """The base class. `KEYS` are in two groups: `a` in the first one, `b` and `c` in the second one."""

    splits: tuple[bytes, ...] = (b"b",)

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.elements = 0

    def element(self) -> int:
        self.elements += 1
        return self.elements

    def choose(self) -> tuple[str, Any, Any]:
        """The next operation: its name, its argument, and its function or command."""
        raise NotImplementedError

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        """Check the history. `last`: all values at the end."""


class Together(Workload):
    """The model's world `together`: two writers on both groups, and a range read."""

    def choose(self) -> tuple[str, Any, Any]:
        reads, writes = (((b"a",), b"b"), ((b"b", b"d"), b"ab"), ((b"a", b"b", b"d"), b""))[self.element() % 3]

        def run(transaction: Transaction) -> Program:
            for first in reads:
                if first != b"d":
                    yield from transaction.range(first, b"d" if first == b"b" else b"")
            for key in writes:
                transaction.put(bytes([key]), b"")

        return "txn", self.elements % 3, run


class ListAppend(Workload):
    def choose(self) -> tuple[str, Any, Any]:
        steps = tuple(
            ("append", self.rng.choice("abc"), self.element())
            if self.rng.random() < 0.5
            else ("r", self.rng.choice("abc"), None)
            for _ in range(self.rng.randint(1, 4))
        )

        def run(transaction: Transaction) -> Program:
            done = []
            for f, key, element in steps:
                value = yield from transaction.get(key.encode())
                if f == "r":
                    done.append((f, key, tuple(map(int, value.split()))))
                else:
                    done.append((f, key, element))
                    transaction.put(key.encode(), b"%s %d" % (value, element))
            return tuple(done)

        return "txn", steps, run

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        verdict = check_list_append(operations(clients.history), level=Level.STRICT_SERIALIZABLE)
        assert verdict.holds(Level.STRICT_SERIALIZABLE), f"not strictly serializable: {verdict}"


class Registers(Workload):
    """Reads and blind writes. Some writes are single puts."""

    def choose(self) -> tuple[str, Any, Any]:
        if self.rng.random() < 0.3:
            key, value = self.rng.choice("abc"), self.element()
            return "txn", (("w", key, value),), Put(key.encode(), b"%d#put" % value)
        steps = tuple(
            ("w", key, self.element()) if self.rng.random() < 0.5 else ("r", key, None)
            for key in self.rng.sample("abc", self.rng.randint(1, 3))
        )

        def run(transaction: Transaction) -> Program:
            done = []
            for f, key, value in steps:
                if f == "w":
                    transaction.put(key.encode(), b"%d" % value)
                else:
                    found = yield from transaction.get(key.encode())
                    value = int(found) if found else None
                done.append((f, key, value))
            return tuple(done)

        return "txn", steps, run

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        verdict = check_registers(operations(clients.history), level=Level.STRICT_SERIALIZABLE)
        assert verdict.holds(Level.STRICT_SERIALIZABLE), f"not strictly serializable: {verdict}"


class Bank(Workload):
    """Transfers between accounts. An account without a row has 10."""

    def choose(self) -> tuple[str, Any, Any]:
        source, to = self.rng.sample(KEYS, 2)
        amount = self.rng.randint(1, 5)

        def read(transaction: Transaction) -> Program:
            found = yield from transaction.range(b"a", b"d")
            return FrozenMap((key.decode(), int(found.get(key, 10))) for key in KEYS)

        def transfer(transaction: Transaction) -> Program:
            here = int((yield from transaction.get(source)) or 10)
            there = int((yield from transaction.get(to)) or 10)
            if here < amount:
                raise GivenUp
            transaction.put(source, b"%d" % (here - amount))
            transaction.put(to, b"%d" % (there + amount))

        return ("read", None, read) if self.rng.random() < 0.3 else ("transfer", (source, to, amount), transfer)

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        assert not domain.bank(operations(clients.history))
        total = sum(int(last.get(key, b"10").split(b"#")[0]) for key in KEYS)
        assert total == 10 * len(KEYS), f"the accounts hold {total}"


class LongFork(Workload):
    """Each key is written once, and read with its neighbour, which is in the other group."""

    splits = tuple(b"%02d" % number for number in range(1, 27))

    def choose(self) -> tuple[str, Any, Any]:
        if self.rng.random() < 0.4:
            key = b"%02d" % self.element()

            def write(transaction: Transaction) -> Program:
                transaction.put(key, b"1")
                yield from ()
                return (("w", key.decode(), 1),)

            return "txn", (("w", key.decode(), 1),), self.rng.choice((write, Put(key, b"1#%s" % key)))
        pair = max(1, self.elements - self.rng.randint(0, 1))

        def read(transaction: Transaction) -> Program:
            done = []
            for number in (pair, pair + 1):
                found = yield from transaction.get(b"%02d" % number)
                done.append(("r", f"{number:02}", int(found) if found else None))
            return tuple(done)

        return "txn", (), read

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        assert not domain.long_fork(operations(clients.history))


class WriteSkew(Workload):
    """Doctors on call: one may leave only if another one stays."""

    def choose(self) -> tuple[str, Any, Any]:
        key = self.rng.choice(KEYS)

        def leave(transaction: Transaction) -> Program:
            absent = 0
            for each in KEYS:
                absent += (yield from transaction.get(each)) == b"absent"
            if absent == len(KEYS) - 1:
                raise GivenUp
            transaction.put(key, b"absent")

        def come(transaction: Transaction) -> Program:
            transaction.put(key, b"present")
            yield from ()

        return ("leave", key, leave) if self.rng.random() < 0.6 else ("come", key, come)

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        states = (clients.world.state_at(revision) for revision in range(1, clients.world.clock() + 1))
        for state in states:
            assert any(not state.get(key, b"").startswith(b"absent") for key in KEYS), f"all doctors are gone: {state}"


class Phantoms(Workload):
    """Rooms that are booked by one guest at a time: the range of a room's bookings must be empty before."""

    splits = (b"room1/3", b"room2/3")

    def choose(self) -> tuple[str, Any, Any]:
        room, guest = b"room%d/" % self.rng.randint(1, 2), b"%d" % self.rng.randint(0, 5)

        def book(transaction: Transaction) -> Program:
            if (yield from transaction.range(room, room + b"9")):
                raise GivenUp
            transaction.put(room + guest, b"")

        def leave(transaction: Transaction) -> Program:
            for booking in (yield from transaction.range(room, room + b"9")):
                transaction.delete(booking)

        return ("book", guest, book) if self.rng.random() < 0.6 else ("leave", room, leave)

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        for revision in range(1, clients.world.clock() + 1):
            state = clients.world.state_at(revision)
            for room in (b"room1/", b"room2/"):
                assert sum(key.startswith(room) for key in state) <= 1, f"{room} is booked twice: {state}"


class HotKey(Workload):
    """All clients increment one key."""

    def choose(self) -> tuple[str, Any, Any]:
        def increment(transaction: Transaction) -> Program:
            value = int((yield from transaction.get(b"a")) or 0)
            transaction.put(b"a", b"%d" % (value + 1))

        return "add", 1, increment

    def judge(self, clients: Clients, last: dict[bytes, bytes]) -> None:
        kinds = [each.type for each in clients.operations]
        value = int(last.get(b"a", b"0").split(b"#")[0])
        least = kinds.count(Type.OK)
        assert least <= value <= least + kinds.count(Type.INFO), f"{value} after {least} increments"


WORKLOADS = (Together, ListAppend, Registers, Bank, LongFork, WriteSkew, Phantoms, HotKey)


class Scattered(Workload):
    """Small transactions on many keys, so that they form batches. `check_order` judges them."""

    def choose(self):
        read, *written = [b"%c%d" % (self.rng.choice(b"abc"), self.rng.randrange(8)) for _ in range(3)]
        if self.rng.random() < 0.4:
            return "put", read, Put(read, b"%d" % self.rng.getrandbits(60))

        def copy(transaction):
            value = yield from transaction.get(read)
            for key in written:
                transaction.put(key, value)

        return "copy", (read, written), copy
