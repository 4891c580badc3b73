"""Sequential models of objects, for the linearizability checker.

A model has an initial state and a step function. The tools that record histories differ in the meaning of a nil read,
of a failed compare-and-set and of the initial value. The verdict depends on these meanings, so the models have options:
`CasRegister(initial=0, nil_reads_anything=True)` checks a register as Knossos does,
`CasRegister(failed_cas_answers=True)` checks etcd as Porcupine does.

Follows:  Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects" (1990), §2.
Words:    an operation with an unknown outcome has no result, so its step must allow every possible one.
Departs:  a failed operation is left out before the search, unless its failure gives information about the state.
Evidence: tests/checkers/test_linearizability.py.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec

from ostraka.checkers.history import Operation, OperationError, Type, Value

State = Hashable


class Impossible:
    """The result of a step if the operation can't come next."""


IMPOSSIBLE: Final = Impossible()


class Model(Protocol):
    """A sequential model of an object."""

    @property
    def initial(self) -> State: ...

    def step(self, state: State, operation: Operation) -> State | Impossible:
        """The state after this operation, or IMPOSSIBLE if the object can't give this response. A pure function."""

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        """The history without the operations that did not happen, or that can't change the verdict."""

    def parts(self, history: Sequence[Operation]) -> dict[Value, list[Operation]]:
        """The history of each independent object, by its key. Each object is checked alone (locality, §3.1)."""

    def observes(self, operation: Operation) -> bool:
        """True if the operation never changes the state."""

    def overwrites(self, operation: Operation) -> bool:
        """True if the operation is possible in every state, and the state after it is always the same."""

    @property
    def tells_processes(self) -> bool:
        """True if the step depends on the process of the operation."""


class BadOperation(OperationError):
    """An operation that the model does not have."""

    def __init__(self, model: object, operation: Operation, known: str) -> None:
        super().__init__(f"{type(model).__name__} knows {known}; the history has", operation)


class _Single:
    """Base class of models of a single object."""

    tells_processes = False

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        """The history without failed operations, and without reads that have no response."""
        failed = Type.FAIL  # Read once, because enumerations are slow to read.
        return [
            operation
            for operation in history
            if operation.type is not failed and (operation.answered is not None or not self.observes(operation))
        ]

    def parts(self, history: Sequence[Operation]) -> dict[Value, list[Operation]]:
        return {None: list(history)}

    def observes(self, operation: Operation) -> bool:
        return operation.f == "read"

    def overwrites(self, operation: Operation) -> bool:
        return False


@dataclass(frozen=True)
class Register(_Single):
    """A register with `read` → value, and `write` value."""

    initial: Value = None
    nil_reads_anything: bool = False

    def step(self, state: State, operation: Operation) -> State | Impossible:
        match operation.f:
            case "write":
                return operation.argument
            case "read":
                return state if self._allows(state, operation) else IMPOSSIBLE
        raise BadOperation(self, operation, "read and write")

    def overwrites(self, operation: Operation) -> bool:
        return operation.f == "write"

    def _allows(self, state: State, read: Operation) -> bool:
        if read.type is not Type.OK or (read.result is None and self.nil_reads_anything):
            return True
        return read.result == state

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        """Leave out also the open writes of values that were never read, because they may never have happened."""
        kept = super().relevant(history)
        if any(operation.f not in ("read", "write") for operation in kept):
            return kept
        read = {operation.result for operation in kept if operation.f == "read"}
        return [operation for operation in kept if operation.answered is not None or operation.argument in read]


@dataclass(frozen=True)
class CasRegister(Register):
    """A register with `cas` [old new].

    With `failed_cas_answers`, a failed `cas` shows that the register had another value than `old`.
    """

    failed_cas_answers: bool = False

    def step(self, state: State, operation: Operation) -> State | Impossible:
        if operation.f != "cas":
            return super().step(state, operation)
        if not isinstance(operation.argument, tuple) or len(operation.argument) != 2:
            raise BadOperation(self, operation, "cas with [old new]")
        old, new = operation.argument
        if operation.type is Type.INFO:
            return new if state == old else state
        if operation.type is Type.OK:
            return new if state == old else IMPOSSIBLE
        return IMPOSSIBLE if state == old else state

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        if not self.failed_cas_answers:
            return super().relevant(history)
        failed = [operation for operation in history if operation.f == "cas" and operation.type is Type.FAIL]
        return sorted([*super().relevant(history), *failed], key=lambda operation: operation.called)

    def observes(self, operation: Operation) -> bool:
        return operation.f == "read" or operation.type is Type.FAIL


@dataclass(frozen=True)
class Cell(CasRegister):
    """One key of a store: `get` → value, `put` value, `append` text, `delete`, and the operations of a CasRegister."""

    def step(self, state: State, operation: Operation) -> State | Impossible:
        match operation.f:
            case "put":
                return operation.argument
            case "get":
                return state if self._allows(state, operation) else IMPOSSIBLE
            case "delete":
                return self.initial
            case "append":
                return f"{'' if state is None else state}{operation.argument}"
        return super().step(state, operation)

    def observes(self, operation: Operation) -> bool:
        return operation.f == "get" or super().observes(operation)

    def overwrites(self, operation: Operation) -> bool:
        return operation.f in ("put", "delete", "write")


@dataclass(frozen=True)
class Independent:
    """Many objects of one model, each with its key: arguments and results are [key value]."""

    model: Model

    @property
    def initial(self) -> State:
        return self.model.initial

    @property
    def tells_processes(self) -> bool:
        return self.model.tells_processes

    def step(self, state: State, operation: Operation) -> State | Impossible:
        return self.model.step(state, operation)

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        return list(history)  # `parts` leaves out the irrelevant operations of each object.

    def parts(self, history: Sequence[Operation]) -> dict[Value, list[Operation]]:
        return {key: self.model.relevant(part) for key, part in by_key(history).items()}

    def observes(self, operation: Operation) -> bool:
        return self.model.observes(operation)

    def overwrites(self, operation: Operation) -> bool:
        return self.model.overwrites(operation)


def _of_key(operation: Operation) -> tuple[Value, Operation]:
    """The key of the operation's object, and the operation without the key."""
    if not isinstance(operation.argument, tuple) or len(operation.argument) != 2:
        raise OperationError(
            "many objects are told apart by values of the form [key value], or by a field `key` in each event; "
            "the history has",
            operation,
        )
    key, argument = operation.argument
    result = operation.result
    # Some tools record the result without the key.
    if isinstance(result, tuple) and len(result) == 2 and result[0] == key:
        result = result[1]
    return key, msgspec.structs.replace(operation, argument=argument, result=result)


def by_key(history: Sequence[Operation]) -> dict[Value, list[Operation]]:
    """The history of each key, where arguments and results are [key value]."""
    by_key: dict[Value, list[Operation]] = {}
    for keyed in history:
        key, operation = _of_key(keyed)
        by_key.setdefault(key, []).append(operation)
    return by_key


@dataclass(frozen=True)
class Together:
    """Many objects of one model, checked together.

    Some conditions need this, such as sequential consistency. Each object alone may satisfy them while all objects
    together do not.
    """

    model: Model
    initial: frozenset[tuple[Value, State]] = frozenset()

    @property
    def tells_processes(self) -> bool:
        return self.model.tells_processes

    def step(self, state: State, operation: Operation) -> State | Impossible:
        assert isinstance(state, frozenset)
        objects = dict(state)
        key, mine = _of_key(operation)
        after = self.model.step(objects.get(key, self.model.initial), mine)
        return after if isinstance(after, Impossible) else frozenset({**objects, key: after}.items())

    def relevant(self, history: Sequence[Operation]) -> list[Operation]:
        parts = Independent(self.model).parts(history).values()
        kept = {(operation.process, operation.called) for part in parts for operation in part}
        return [operation for operation in history if (operation.process, operation.called) in kept]

    def parts(self, history: Sequence[Operation]) -> dict[Value, list[Operation]]:
        return {None: list(history)}

    def observes(self, operation: Operation) -> bool:
        return self.model.observes(_of_key(operation)[1])

    def overwrites(self, operation: Operation) -> bool:
        return self.model.overwrites(operation)


@dataclass(frozen=True)
class GrowOnlySet(_Single):
    """A set with `add` element, and `read` → all elements."""

    initial: frozenset[Value] = frozenset()

    def step(self, state: State, operation: Operation) -> State | Impossible:
        assert isinstance(state, frozenset)
        match operation.f:
            case "add":
                return state | {operation.argument}
            case "read":
                if not isinstance(operation.result, tuple | frozenset | None):
                    raise BadOperation(self, operation, "reads of all elements")
                return (
                    state if operation.type is not Type.OK or frozenset(operation.result or ()) == state else IMPOSSIBLE
                )
        raise BadOperation(self, operation, "add and read")


@dataclass(frozen=True)
class Queue(_Single):
    """A queue with `enqueue` element, and `dequeue` → the oldest element, or nil if the queue is empty."""

    initial: tuple[Value, ...] = ()

    def step(self, state: State, operation: Operation) -> State | Impossible:
        assert isinstance(state, tuple)
        match operation.f:
            case "enqueue":
                return (*state, operation.argument)
            case "dequeue" if operation.type is not Type.OK:
                return state[1:]
            case "dequeue" if operation.result is None:
                return state if not state else IMPOSSIBLE
            case "dequeue":
                return state[1:] if state and state[0] == operation.result else IMPOSSIBLE
        raise BadOperation(self, operation, "enqueue and dequeue")

    def observes(self, operation: Operation) -> bool:
        """True for a dequeue that returned nil."""
        return operation.f == "dequeue" and operation.type is Type.OK and operation.result is None


@dataclass(frozen=True)
class Counter(_Single):
    """A counter with `add` amount (→ nothing, or the new value), and `read` → value."""

    initial: int = 0

    def step(self, state: State, operation: Operation) -> State | Impossible:
        assert isinstance(state, int)
        match operation.f:
            case "add" if isinstance(operation.argument, int):
                value = state + operation.argument
                told = operation.result if operation.result != operation.argument else None
                return value if operation.type is not Type.OK or told in (None, value) else IMPOSSIBLE
            case "read":
                return state if operation.type is not Type.OK or operation.result == state else IMPOSSIBLE
        raise BadOperation(self, operation, "add and read, with whole numbers")


@dataclass(frozen=True)
class Mutex(_Single):
    """A mutex with `acquire` and `release`. Only the process that holds the mutex can release it."""

    tells_processes = True
    initial: Value = None  # The process that holds the mutex.

    def step(self, state: State, operation: Operation) -> State | Impossible:
        match operation.f:
            case "acquire":
                return operation.process if state is None else IMPOSSIBLE
            case "release":
                return None if state == operation.process else IMPOSSIBLE
        raise BadOperation(self, operation, "acquire and release")

    def observes(self, operation: Operation) -> bool:
        return False


@dataclass(frozen=True)
class MultiRegister(_Single):
    """Registers with transactions: `txn` of [["r" key value] ["w" key value] …] takes effect at one instant.

    A read of an absent key returns nil.
    """

    initial: frozenset[tuple[Value, Value]] = frozenset()

    def step(self, state: State, operation: Operation) -> State | Impossible:
        assert isinstance(state, frozenset)
        registers = dict(state)
        told = operation.result if operation.type is Type.OK else operation.argument
        if operation.f != "txn" or not isinstance(told, tuple):
            raise BadOperation(self, operation, 'txn of [["r" key value] ["w" key value] …]')
        writes = False
        for what, key, value in told:
            if what == "w":
                registers[key] = value
                writes = True
            elif operation.type is Type.OK and registers.get(key) != value:
                return IMPOSSIBLE
        return frozenset(registers.items()) if writes else state

    def observes(self, operation: Operation) -> bool:
        argument = operation.argument
        return isinstance(argument, tuple) and all(step[0] == "r" for step in argument if isinstance(step, tuple))


MODELS: Final[dict[str, Model]] = {
    "register": Register(),
    "cas-register": CasRegister(),
    "kv": Independent(Cell()),
    "set": GrowOnlySet(),
    "queue": Queue(),
    "counter": Counter(),
    "mutex": Mutex(),
    "multi-register": MultiRegister(),
}
"""The models by their names on the command line."""
