"""Workloads that record a history of operations. The checkers of `ostraka check` then verify this history.

Each operation of a client is a *program*: a generator that yields database commands one by one, receives the replies,
and returns the result. Only the last command of a program may write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final, cast

from ostraka.checkers import domain
from ostraka.checkers.history import Event, FrozenMap, Operation, Type, Value, operations
from ostraka.checkers.isolation import Level
from ostraka.checkers.lists import check_list_append
from ostraka.database import commands
from ostraka.database.commands import Compare, DeleteRange, Put, Range, RangeDone, Txn, TxnDone
from ostraka.database.etcd_enums import CompareResult, CompareTarget, SortOrder, SortTarget
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.ids import MILLISECOND, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.simulation import Simulation

Program = Generator[commands.Command, Any, Value]


class OperationFailed(Exception):
    """Raised in a program: the operation has failed, and has changed nothing."""


class Call:
    """One execution of a client's operation, at one node."""

    def __init__(self, client: int, node: NodeId, f: str, argument: Value, program: Program) -> None:
        self.client: Final = client
        self.node: Final = node
        self.f: Final = f
        self.argument: Final = argument
        self.program: Final = program
        self.trace_id = 0  # The call's id in the trace.
        self.writes = False  # True: the last command writes. It may be executed even if no reply arrives.
        self.over = False  # True: the client has the result, or has stopped waiting.

    def __str__(self) -> str:
        return f"client {self.client}: {self.f} {self.argument} at n{self.node}"


class RecordedWorkload:
    """The base class of the workloads that record a history. Implements `Workload`.

    Subclasses define the operations of the clients, and the check of the history.
    """

    def __init__(self, world: Simulation, rng: Rng) -> None:
        self.served: Final[dict[NodeId, int]] = {}
        self.history: Final[list[Event]] = []
        self._world: Final = world
        self._rng: Final = rng
        self._pause: Final = min(world.paced((2, 10, 40)[roll(rng, 3)] * MILLISECOND), 60 * MILLISECOND)
        self._response_timeout: Final = (50, 200, 700)[roll(rng, 3)] * MILLISECOND
        self._open: Final[dict[NodeId, list[Call]]] = defaultdict(list)
        self._clients = 0  # Count of client ids. After an unknown outcome, a client continues under a new id.
        self._called = 0
        self._elements = 0
        self._over = False

    # Methods that subclasses define.

    def operation(self) -> tuple[str, Value, Program]:
        """Choose a client's next operation. Returns its name, argument and program."""
        raise NotImplementedError

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        """The last reads, after all other operations. Their programs may not write."""
        return ()

    def check_history(self, history: Sequence[Operation]) -> None:
        """Check the history. Raises AssertionError if it is wrong."""
        raise NotImplementedError

    def _element(self) -> int:
        """Create a new element. All elements are different numbers."""
        self._elements += 1
        return self._elements

    # Clients.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Do nothing: the clients of this workload need no service."""

    def begin(self) -> None:
        clients = range(2 + roll(self._rng, 5))
        for _ in clients[: self._world.scenario.clients or None]:
            self._schedule_call(self._new_client())

    def end(self) -> None:
        self._over = True

    def under_way(self) -> list[Call]:
        return [call for calls in self._open.values() for call in calls]

    def at_rest(self) -> bool:
        return True

    def _is_served(self, node: NodeId) -> bool:
        """True if a call to this node can have a reply."""
        return self._world.members[node].group is not None

    def _new_client(self) -> int:
        self._clients += 1
        return self._clients

    def _schedule_call(self, client: int) -> None:
        self._world.at(self._world.now + 1 + roll(self._rng, 2 * self._pause), partial(self._call, client))

    def _call(self, client: int) -> None:
        nodes = self._world.serving_nodes
        if self._world.faults_ended and self._world.scenario.data_nodes:  # The run waits for these.
            nodes = [node for node in nodes if node not in self.served] or nodes
        node = nodes[roll(self._rng, len(nodes))]
        if self._over:
            return
        if not self._is_served(node) or not self._world.allows_call(self._called):
            self._schedule_call(client)
            return
        self._called += 1
        call = Call(client, node, *self.operation())
        if self._world.is_left_out(self._called):
            self._schedule_call(client)
            return
        self._begin(call)
        self._world.at(self._world.now + self._response_timeout, partial(self._give_up, call))

    def _begin(self, call: Call) -> None:
        """Record a call, and start its program at the node."""
        self._record(call, Type.INVOKE, call.argument)
        call.trace_id = self._world.trace.called(f"client {call.client}", call.node, f"{call.f} {call.argument}")
        self._open[call.node].append(call)
        self._world.members[call.node].post(partial(self._continue_program, call, None))

    def _continue_program(self, call: Call, reply: Any) -> None:
        """Continue the program until it yields a command or returns."""
        group = self._world.members[call.node].group
        assert group is not None, "called in a turn of its process"
        try:
            command = call.program.send(reply)
        except StopIteration as done:
            self._answered(call, Type.OK, done.value)
            return
        except OperationFailed:
            self._answered(call, Type.FAIL)
            return
        assert not call.writes, f"{call} has sent a command after its write"
        if _only_reads(command):
            self._begin_read(call, command)
        else:
            call.writes = True
            request = Request(commands.encode(command))
            self._world.trace.proposed(call.trace_id, request)
            self._world.oracle.effects.propose(group, request, partial(self._executed, call))

    def _begin_read(self, call: Call, command: commands.Command) -> None:
        """Let the call wait until the node's state is recent enough. By default, the reads are linearizable."""
        group = self._world.members[call.node].group
        assert group is not None, "called in a turn of its process"
        group.read_index(partial(self._read_index_ready, call, command))

    def _read_index_ready(self, call: Call, command: commands.Command, error: OstrakaError | None) -> None:
        group = self._world.members[call.node].group
        if error is not None or group is None:
            self._answered(call, Type.FAIL)
        else:
            self._world.trace.has_read(call.trace_id, group.applied)
            self._continue_program(call, _read(group, command))

    def _executed(self, call: Call, reply: bytes | None, error: OstrakaError | None) -> None:
        if reply is None:
            self._answered(call, Type.FAIL if isinstance(error, NotExecuted) else Type.INFO)
            return
        call.writes = False
        self._continue_program(call, commands.decode_reply(reply))

    def _answered(self, call: Call, outcome: Type, result: Value = None) -> None:
        self._open[call.node].remove(call)
        self._world.trace.answered(call.trace_id, f"{outcome} {result}", {Type.OK: True, Type.FAIL: False}.get(outcome))
        if call.over:
            return
        self._world.counts[f"{call.f}: {outcome}"] += 1
        if outcome is Type.OK:
            self.served[call.node] = self.served.get(call.node, 0) + 1
            self._world.operations += 1
        self._end(call, outcome, result)

    def _give_up(self, call: Call) -> None:
        if not call.over:
            self._world.trace.given_up(call.trace_id)
            self._end(call, Type.INFO)

    def died(self, node: NodeId) -> None:
        for call in self._open.pop(node, []):
            self._world.trace.answered(call.trace_id, "the node died", None)
            if not call.over:
                self._end(call, Type.INFO)

    def _end(self, call: Call, outcome: Type, result: Value = None) -> None:
        call.over = True
        self._record(call, outcome, result if outcome is Type.OK else call.argument)
        self._schedule_call(self._new_client() if outcome is Type.INFO else call.client)

    def _record(self, call: Call, outcome: Type, value: Value) -> None:
        self.history.append(Event(outcome, call.client, call.f, value, self._world.now))

    # Methods that the oracle and the world call.

    def applied(self, outcome: Outcome) -> None:
        """Do nothing: the oracle has already checked the entry."""

    def verdict(self) -> None:
        """Execute the last reads, and check the history.

        One node is enough for the reads, because all have the same state.
        """
        group = self._world.members[self._world.nodes[0]].group
        assert group is not None, "all nodes are running"
        for f, argument, program in self.final():
            call = Call(self._new_client(), self._world.nodes[0], f, argument, program)
            self._record(call, Type.INVOKE, argument)
            reply = None
            while True:
                try:
                    reply = _read(group, program.send(reply))
                except StopIteration as done:
                    self._record(call, Type.OK, done.value)
                    break
        self.check_history(operations(self.history))


def _only_reads(command: commands.Command) -> bool:
    if isinstance(command, Txn):
        return all(isinstance(operation, Range) for operation in command.success + command.failure)
    return isinstance(command, Range)


def _assert_no_failures(check: domain.Check, history: Sequence[Operation]) -> None:
    failures = check(history)
    assert not failures, f"{len(failures)} failures: {failures[0]}"


class Bank(RecordedWorkload):
    """A workload of transfers between bank accounts. The total of all balances must never change."""

    ACCOUNTS = tuple(b"account%d" % number for number in range(4))
    INITIAL_BALANCE = 10

    def operation(self) -> tuple[str, Value, Program]:
        if roll(self._rng, 3) == 0:
            return "read", None, self._read()
        source = roll(self._rng, len(self.ACCOUNTS))
        to = (source + 1 + roll(self._rng, len(self.ACCOUNTS) - 1)) % len(self.ACCOUNTS)
        amount = 1 + roll(self._rng, 5)
        return "transfer", (source, to, amount), self._transfer(self.ACCOUNTS[source], self.ACCOUNTS[to], amount)

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        return [("read", None, self._read())]

    def check_history(self, history: Sequence[Operation]) -> None:
        _assert_no_failures(domain.bank, history)
        last = history[-1].result
        assert isinstance(last, FrozenMap), "the last operation reads all accounts"
        amount = sum(value for _, value in last if isinstance(value, int))
        assert amount == self.INITIAL_BALANCE * len(self.ACCOUNTS), f"the total is {amount}: {last}"

    def _read(self) -> Program:
        reply: TxnDone = yield Txn(success=tuple(Range(account) for account in self.ACCOUNTS))
        return FrozenMap(
            (a.decode(), self._balance(read)) for a, read in zip(self.ACCOUNTS, _reads_of(reply), strict=True)
        )

    def _transfer(self, source: bytes, to: bytes, amount: int) -> Program:
        reply: TxnDone = yield Txn(success=(Range(source), Range(to)))
        here, there = (self._balance(read) for read in _reads_of(reply))
        if here < amount:
            raise OperationFailed
        unchanged = tuple(
            Compare(account, target=CompareTarget.MOD, number=read.kvs[0].mod_revision if read.kvs else 0)
            for account, read in zip((source, to), _reads_of(reply), strict=True)
        )
        done: TxnDone = yield Txn(unchanged, (Put(source, b"%d" % (here - amount)), Put(to, b"%d" % (there + amount))))
        if not done.succeeded:
            raise OperationFailed
        return (source.decode(), to.decode(), amount)

    def _balance(self, read: commands.RangeDone) -> int:
        return int(read.kvs[0].value) if read.kvs else self.INITIAL_BALANCE


class GrowingSet(RecordedWorkload):
    """A workload that adds elements to a set. Each element is a key."""

    def operation(self) -> tuple[str, Value, Program]:
        if roll(self._rng, 3) == 0:
            return "read", None, self._read()
        element = self._element()
        return "add", element, self._add(element)

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        return [("read", None, self._read())]

    def check_history(self, history: Sequence[Operation]) -> None:
        _assert_no_failures(domain.set_full, history)

    def _add(self, element: int) -> Program:
        yield Put(b"set/%d" % element)
        return element

    def _read(self) -> Program:
        reply: RangeDone = yield Range(b"set/", b"set0", keys_only=True)
        return tuple(int(pair.key.removeprefix(b"set/")) for pair in reply.kvs)


class IncrementedCounter(RecordedWorkload):
    """A workload that increments a counter. The counter is the version of a key, which grows with each put."""

    def operation(self) -> tuple[str, Value, Program]:
        return ("add", 1, self._add()) if roll(self._rng, 2) else ("read", None, self._read())

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        return [("read", None, self._read())]

    def check_history(self, history: Sequence[Operation]) -> None:
        _assert_no_failures(domain.counter, history)

    def _add(self) -> Program:
        yield Put(b"tally")
        return 1

    def _read(self) -> Program:
        reply: RangeDone = yield Range(b"tally")
        return reply.kvs[0].version if reply.kvs else 0


class Queue(RecordedWorkload):
    """A workload that enqueues and dequeues elements. Each element is a key; dequeuing deletes the oldest one."""

    def operation(self) -> tuple[str, Value, Program]:
        if roll(self._rng, 2):
            return "dequeue", None, self._dequeue()
        element = self._element()
        return "enqueue", element, self._enqueue(element)

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        """Read the remaining elements. The history records each read as a dequeue."""
        dequeued = {
            operation.value for operation in self.history if operation.f == "dequeue" and operation.type is Type.OK
        }
        return [
            ("dequeue", None, self._read_element(element))
            for element in range(1, self._elements + 1)
            if element not in dequeued
        ]

    def check_history(self, history: Sequence[Operation]) -> None:
        _assert_no_failures(domain.total_queue, history)
        dequeued = {operation.result for operation in history if operation.f == "dequeue" and operation.type is Type.OK}
        lost = [
            operation
            for operation in history
            if operation.f == "enqueue" and operation.type is Type.OK and operation.argument not in dequeued
        ]
        unknown = sum(operation.f == "dequeue" and operation.type is Type.INFO for operation in history)
        assert len(lost) <= unknown, (
            f"{len(lost)} elements are lost, but only {unknown} dequeues had no answer: {lost[0]}"
        )

    def _enqueue(self, element: int) -> Program:
        yield Put(b"queue/%d" % element)
        return element

    def _dequeue(self) -> Program:
        reply: RangeDone = yield Range(b"queue/", b"queue0", 1, 0, SortOrder.ASCEND, SortTarget.CREATE)
        if not reply.kvs:
            return None
        key = reply.kvs[0].key
        done: TxnDone = yield Txn(
            (Compare(key, target=CompareTarget.VERSION, relation=CompareResult.GREATER),), (DeleteRange(key),)
        )
        if not done.succeeded:
            raise OperationFailed
        return int(key.removeprefix(b"queue/"))

    def _read_element(self, element: int) -> Program:
        reply: RangeDone = yield Range(b"queue/%d" % element)
        return element if reply.kvs else None


Step = tuple[str, int, int | None]


class AppendedLists(RecordedWorkload):
    """A workload of transactions that append to lists and read them. Each element of a list is a key."""

    LIST_COUNT = 3

    def operation(self) -> tuple[str, Value, Program]:
        steps: list[Step] = []
        for _ in range(1 + roll(self._rng, 4)):
            name = roll(self._rng, self.LIST_COUNT)
            steps.append(("append", name, self._element()) if roll(self._rng, 2) else ("r", name, None))
        return "txn", tuple(steps), self._txn(steps)

    def final(self) -> Sequence[tuple[str, Value, Program]]:
        steps = [("r", name, None) for name in range(self.LIST_COUNT)]
        return [("txn", tuple(steps), self._txn(steps))]

    def check_history(self, history: Sequence[Operation]) -> None:
        verdict = check_list_append(history)
        broken = verdict.broken.get(Level.STRICT_SERIALIZABLE)
        assert broken is None, f"not strictly serializable: {broken}"

    def _txn(self, steps: Sequence[Step]) -> Program:
        operations: list[Put | Range] = []
        for what, name, element in steps:
            if what == "append":
                operations.append(Put(b"list%d/%06d" % (name, element or 0)))
            else:
                key = b"list%d/" % name
                operations.append(Range(key, key[:-1] + b"0", 0, 0, SortOrder.ASCEND, SortTarget.CREATE))
        done: TxnDone = yield Txn(success=tuple(operations))
        return tuple(
            step
            if step[0] == "append"
            else ("r", step[1], tuple(int(pair.key.partition(b"/")[2]) for pair in read.kvs))
            for step, read in zip(steps, _reads_of(done), strict=True)
        )


HISTORIES: Final[dict[str, Callable[[Simulation, Rng], RecordedWorkload]]] = {
    "bank": Bank,
    "set": GrowingSet,
    "counter": IncrementedCounter,
    "queue": Queue,
    "list-append": AppendedLists,
}


def _read(group: Group, command: commands.Command) -> commands.Reply:
    assert isinstance(command, commands.Range | commands.Txn), f"{command} is no read"
    return group.query(command)


def _reads_of(done: TxnDone) -> tuple[RangeDone, ...]:
    """A transaction's responses, for a caller that uses only those of its reads."""
    return cast(tuple[RangeDone, ...], done.responses)
