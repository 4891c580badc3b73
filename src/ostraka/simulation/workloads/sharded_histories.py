"""Workloads of transactions in a sharded keyspace, each with the check that finds its anomalies.

A seed chooses one of them for `ostraka simulate --workload sharded`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from ostraka.checkers import domain
from ostraka.checkers.history import FrozenMap, Operation, Value
from ostraka.checkers.isolation import Level
from ostraka.checkers.lists import check_list_append
from ostraka.checkers.registers import check_registers
from ostraka.database.commands import (
    Command,
    CreateKeyspace,
    DeleteKeyspace,
    Done,
    Put,
    ReadStatus,
    decode_reply,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.ids import Rng, roll
from ostraka.model.requests import Request
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.histories import OperationFailed
from ostraka.simulation.workloads.sharded import Program, ShardedWorkload, Transaction

Step = tuple[str, int, int | None]


class ShardedLists(ShardedWorkload):
    """Transactions that append to lists and read them. Finds all cycles of dependencies."""

    KEYS = (b"list0", b"list1", b"list2")

    def operation(self) -> tuple[str, Value, Any]:
        steps: list[Step] = []
        for _ in range(1 + roll(self._rng, 4)):
            name = roll(self._rng, len(self.KEYS))
            append = not self._only_reads and roll(self._rng, 2)
            steps.append(("append", name, self._element()) if append else ("r", name, None))
        return "txn", tuple(steps), self._transact(partial(self._run, steps))

    def check_history(self, history: Sequence[Operation]) -> None:
        broken = check_list_append(history).broken.get(Level.STRICT_SERIALIZABLE)
        assert broken is None, f"not strictly serializable: {broken}"

    def _run(self, steps: Sequence[Step], transaction: Transaction) -> Program:
        done: list[Value] = []
        for f, name, element in steps:
            key = self.KEYS[name]
            value = yield from transaction.get(key)
            if element is None:
                done.append((f, name, tuple(map(int, value.split()))))
            else:
                transaction.writes[key] = b"%s %d" % (value, element)
                done.append((f, name, element))
        return tuple(done)


class DeletedKeyspaces(ShardedLists):
    """The workload `ShardedLists`, while another keyspace is created and deleted again and again."""

    NAME = "short-lived"

    def _change_range(self, node: int) -> None:
        super()._change_range(node)
        member = self._world.members[node]
        if member.group is None or member.keyspaces is None:
            return
        keyspace = member.keyspaces.get(self.NAME)
        if keyspace is not None and roll(self._rng, 2):
            keyspace.run(keyspace.coordinator.execute(Put(b"k", bytes(100))), lambda result, error: None)
            return
        command: Command = DeleteKeyspace(self.NAME)
        if keyspace is None:
            if self._world.member_churn.may_remove_one_of_two(member.group.meta.members.voters):
                return  # As in `_propose_keyspace`.
            command = CreateKeyspace(self.NAME, 1, (), member.group.meta.members.voters)
        if member.group.query(ReadStatus()).knows(Feature.SHARDED_KEYSPACES):
            member.group.propose(Request(encode(command)), self._replied)

    def _replied(self, reply: bytes | None, error: OstrakaError | None) -> None:
        self._world.counts["a deleted keyspace"] += reply is not None and decode_reply(reply) == Done()


class ShardedRegisters(ShardedWorkload):
    """Transactions that read registers, and write others without reading them. Finds write skew and long forks."""

    KEYS = (b"register0", b"register1", b"register2")

    def operation(self) -> tuple[str, Value, Any]:
        names = list(range(len(self.KEYS)))
        steps: list[Step] = []
        for _ in range(1 + roll(self._rng, len(names))):
            name = names.pop(roll(self._rng, len(names)))
            write = not self._only_reads and roll(self._rng, 2)
            steps.append(("w", name, self._element()) if write else ("r", name, None))
        return "txn", tuple(steps), self._transact(partial(self._run, steps))

    def check_history(self, history: Sequence[Operation]) -> None:
        verdict = check_registers(history, level=Level.STRICT_SERIALIZABLE)
        assert verdict.holds(Level.STRICT_SERIALIZABLE), f"not strictly serializable: {verdict}"

    def _run(self, steps: Sequence[Step], transaction: Transaction) -> Program:
        done: list[Value] = []
        for f, name, element in steps:
            if element is None:
                value = yield from transaction.get(self.KEYS[name])
                done.append((f, name, int(value) if value else None))
            else:
                transaction.writes[self.KEYS[name]] = b"%d" % element
                done.append((f, name, element))
        return tuple(done)


class ShardedBank(ShardedWorkload):
    """Transfers between accounts. Each read must show the same total."""

    KEYS = (b"account0", b"account1", b"account2", b"account3")
    INITIAL_BALANCE = 10

    def operation(self) -> tuple[str, Value, Any]:
        if self._only_reads or not roll(self._rng, 3):
            return "read", None, self._transact(self._read)
        source = roll(self._rng, len(self.KEYS))
        to = (source + 1 + roll(self._rng, len(self.KEYS) - 1)) % len(self.KEYS)
        amount = 1 + roll(self._rng, 5)
        return "transfer", (source, to, amount), self._transact(partial(self._transfer, source, to, amount))

    def check_history(self, history: Sequence[Operation]) -> None:
        failures = domain.bank(history)
        assert not failures, str(failures[0])
        reads = [operation.result for operation in history if isinstance(operation.result, FrozenMap)]
        totals = {sum([int(str(balance)) for _, balance in read]) for read in reads}
        assert totals == {self.INITIAL_BALANCE * len(self.KEYS)}, f"the reads show the totals {totals}"

    def _read(self, transaction: Transaction) -> Program:
        balances = yield from transaction.range(self.KEYS[0], b"accounts")
        return FrozenMap((key.decode(), int(balances.get(key, self.INITIAL_BALANCE))) for key in self.KEYS)

    def _transfer(self, source: int, to: int, amount: int, transaction: Transaction) -> Program:
        balances = []
        for name in (source, to):
            balances.append(int((yield from transaction.get(self.KEYS[name])) or self.INITIAL_BALANCE))
        if balances[0] < amount:
            raise OperationFailed
        transaction.writes[self.KEYS[source]] = b"%d" % (balances[0] - amount)
        transaction.writes[self.KEYS[to]] = b"%d" % (balances[1] + amount)
        return source, to, amount


class ShardedBookings(ShardedWorkload):
    """Guests book a room if its range of bookings is empty. A phantom is a second booking that was not seen."""

    KEYS = (b"room0/", b"room0/4", b"room1/", b"room1/4")
    GUESTS = 8

    def operation(self) -> tuple[str, Value, Any]:
        if self._only_reads or not roll(self._rng, 3):
            return "read", None, self._transact(self._read)
        room = b"room%d/" % roll(self._rng, 2)
        if roll(self._rng, 2):
            guest = roll(self._rng, self.GUESTS)
            return "book", (room.decode(), guest), self._transact(partial(self._book, room, b"%d" % guest))
        return "leave", room.decode(), self._transact(partial(self._leave, room))

    def check_history(self, history: Sequence[Operation]) -> None:
        for read in history:
            keys = read.result if read.f == "read" and isinstance(read.result, tuple) else ()
            for room in ("room0/", "room1/"):
                bookings = [key for key in keys if str(key).startswith(room)]
                assert len(bookings) <= 1, f"{room} is booked twice: {read}"

    def _read(self, transaction: Transaction) -> Program:
        return tuple([key.decode() for key in (yield from transaction.range(b"room", b"rooms"))])

    def _book(self, room: bytes, guest: bytes, transaction: Transaction) -> Program:
        if (yield from transaction.range(room, room + b"9")):
            raise OperationFailed
        transaction.writes[room + guest] = b"booked"
        return room.decode(), int(guest)

    def _leave(self, room: bytes, transaction: Transaction) -> Program:
        for booking in (yield from transaction.range(room, room + b"9")):
            transaction.writes[booking] = None
        return room.decode()


WORKLOADS: Final[Sequence[Callable[[Simulation, Rng], ShardedWorkload]]] = (
    ShardedLists,
    ShardedRegisters,
    ShardedBank,
    ShardedBookings,
)


def any_sharded(world: Simulation, rng: Rng) -> ShardedWorkload:
    """One of the workloads."""
    return WORKLOADS[roll(rng, len(WORKLOADS))](world, rng)
