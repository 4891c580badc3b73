"""Linearizability searches that are made for one model: counters, queues, and transactions on registers.

They try far fewer orders than the general search, because they use special properties of each model.

Evidence: tests/checkers/test_linearizability.py compares with exhaustive search.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from heapq import heappush, heapreplace
from itertools import accumulate, chain, compress, count
from operator import attrgetter, gt, or_
from typing import Any, Final

from ostraka.checkers.history import AFTER_ALL, BEFORE_ALL, NEVER, Operation, Type, Value, ends
from ostraka.checkers.models import (
    Counter,
    Independent,
    Model,
    MultiRegister,
    Queue,
)

YIELD_EVERY: Final = 4096  # Search steps between two calls of `go_on`.

_CALLED: Final = attrgetter("called")


class ModelSearch(ABC):
    """Base class of the searches that are made for one model."""

    def __init__(self, history: Sequence[Operation]) -> None:
        self.operations: Final = sorted(history, key=_CALLED)
        self.seen: Final[set[tuple[object, ...]]] = set()  # The cache of configurations from which no order was found.
        self.found = False

    @abstractmethod
    def run(self) -> Iterator[int]:
        """Search for an order. Yields the number of steps since the last yield. At the end, `found` is the verdict."""

    @abstractmethod
    def until(self) -> int:
        """The time of the violation. The operations called up to this time are a violation by themselves."""

    @abstractmethod
    def why(self) -> str:
        """The reason for the violation."""

    def progress(self) -> str:
        return f"{len(self.seen)} configurations of {len(self.operations)} operations"


def model_search(history: Sequence[Operation], model: Model) -> ModelSearch | None:
    """The search that is made for this model. None if the model has none, or if its search can't check this history."""
    inner = model.model if isinstance(model, Independent) else model
    if type(inner) is Counter and all(map(_is_of_growing_counter, history)):
        return _CounterSearch(history, inner.initial)
    if type(inner) is Queue and not inner.initial and all(map(_is_of_queue, history)):
        return _QueueSearch(history)
    if type(inner) is MultiRegister and _are_transactions(history):
        return _TransactionSearch(history, inner.initial)
    return None


def _is_of_growing_counter(operation: Operation) -> bool:
    """True for reads, and for additions of a positive amount that do not return the new value."""
    if operation.f == "add":
        argument = operation.argument
        return type(argument) is int and argument > 0 and operation.result in (None, argument)
    return operation.f == "read" and type(operation.result) is int and operation.answered is not None


def _is_of_queue(operation: Operation) -> bool:
    return operation.f == "enqueue" or (
        operation.f == "dequeue" and (operation.type is Type.OK) == (operation.answered is not None)
    )


def _are_transactions(history: Sequence[Operation]) -> bool:
    told = [
        operation.argument if operation.answered is None else operation.result
        for operation in history
        if operation.f == "txn"
    ]
    return len(told) == len(history) and set(map(type, told)) <= {tuple}


class _CounterSearch(ModelSearch):
    """Search for the order of additions to a counter that only grows.

    Such a counter has each value during one span of time, so its reads take effect in the order of their values. The
    search goes from each value that was read to the next one, and chooses additions that make up the difference. An
    addition can come next if no other remaining addition was answered before its call.

    If two additions of the same amount can come next, only the one that is answered first is tried. This is sound. Let
    x be answered before y, and take any order that explains the history and has y first. Then x and y can be exchanged:
    the state stays the same, x can come next, and y can take the later position, because it is answered later.

    Additions have numbers in the order of their responses. A configuration has two parts: the index of the current
    value among the values that were read, and the remaining additions that were called before the response of a read of
    a later value.
    """

    def __init__(self, history: Sequence[Operation], initial: int) -> None:
        super().__init__(history)
        self._initial: Final = initial
        adds = []
        first_responses = {initial: AFTER_ALL}  # The first response of a read of each value.
        last_calls = {initial: BEFORE_ALL}  # The last call of a read of each value.
        for operation in self.operations:
            if operation.f == "add":
                adds.append(operation)
                continue
            value: Any = operation.result
            if ends(operation) < first_responses.get(value, AFTER_ALL):
                first_responses[value] = ends(operation)
            last_calls[value] = operation.called
        adds.sort(key=ends)
        self._calls: Final = [add.called for add in adds]
        self._answers: Final = [ends(add) for add in adds]
        self._amounts: Final[list[Any]] = [add.argument for add in adds]
        self._values: Final = sorted(first_responses)
        # Both lists have an item for each value, in ascending order. `_last_calls` has the last call of a read of this
        # or a smaller value. `_first_responses` has the first response of a read of this or a larger value.
        self._last_calls: Final = list(accumulate([last_calls[value] for value in self._values], max))
        answers = [AFTER_ALL, *[first_responses[value] for value in reversed(self._values)]]
        self._first_responses: Final = list(accumulate(answers, min))[::-1]
        # Each value has a list of the additions that may come next once the counter has this value, but not earlier.
        self._new: Final[list[list[int]]] = []
        by_call = sorted(range(len(adds)), key=self._calls.__getitem__)
        begun = 0
        for answered_at in self._first_responses[1:]:
            before = begun
            while begun < len(adds) and self._calls[by_call[begun]] <= answered_at:
                begun += 1
            self._new.append(by_call[before:begun])
        self._unexplained = 0  # The index of the value at which the longest attempt failed.

    def run(self) -> Iterator[int]:
        values, amounts, answers, seen = self._values, self._amounts, self._answers, self.seen
        stack = [(0, self._initial, tuple(sorted(self._new[0])), 0)]
        contrary = map(gt, self._last_calls, self._first_responses[1:])
        self._unexplained = 0 if values[0] != self._initial else next(compress(count(1), contrary), 0)
        if self._unexplained or values[0] != self._initial:
            stack.clear()  # The reads by themselves are a violation.
        steps = 0
        while stack:
            steps += 1
            if steps >= YIELD_EVERY:
                yield steps
                steps = 0
            position, value, pending, first = stack.pop()
            if pending and answers[pending[0]] < self._last_calls[position]:
                self._unexplained = max(self._unexplained, position)
                continue
            if position == len(values) - 1:
                self.found = True
                break
            index = self._choose(values[position + 1] - value, pending, first)
            if index < 0:
                self._unexplained = max(self._unexplained, position + 1)
                seen.add((position, pending))
                continue
            stack.append((position, value, pending, index + 1))
            value += amounts[pending[index]]
            pending = pending[:index] + pending[index + 1 :]
            if value == values[position + 1]:
                position += 1
                if self._new[position]:
                    pending = tuple(sorted([*pending, *self._new[position]]))
            if not seen or (position, pending) not in seen:
                stack.append((position, value, pending, 0))
        yield steps

    def _choose(self, most: int, pending: tuple[int, ...], first: int) -> int:
        """The index of the first addition, from `first` on, that can come next; -1 if there is none."""
        amounts, calls = self._amounts, self._calls
        tried = []
        for index, number in enumerate(pending):
            amount = amounts[number]
            if amount <= most and amount not in tried and calls[number] <= self._answers[pending[0]]:
                if index >= first:
                    return index
                tried.append(amount)
        return -1

    def until(self) -> int:
        position = self._unexplained
        return max(self._last_calls[position], self._first_responses[position] if position else 0)

    def why(self) -> str:
        return f"no order of the additions explains the reads of {self._values[self._unexplained]}"


class _QueueSearch(ModelSearch):
    """Search for the order of the elements that passed through a queue.

    The first dequeue returns the element of the first enqueue, and so on. So the search always chooses an enqueue
    together with a dequeue of the same element. It never chooses an order of elements that are still in the queue.

    An enqueue can come next if no other remaining enqueue or dequeue was answered before its call. A dequeue can come
    next if no other remaining dequeue was answered before its call. With these rules, the order of the enqueues and the
    order of the dequeues can always be merged into one order. The reason is that operations are intervals of time, so
    every cycle of constraints contains a pair that the rules exclude.

    A dequeue that returned nil needs an instant at which the queue was empty. There, all operations chosen so far must
    be able to come before all others. The dequeue is done at the first such instant.

    If two enqueues of the same element can come next, only the one that is answered first is tried. This is sound,
    because the two can be exchanged in any order that explains the history. The same holds for two dequeues, with one
    exception. Let dequeue x be answered before y, but called after y. If a remaining enqueue was answered before the
    call of x, both x and y are tried, because the queue may have to be empty at an instant between them.

    Enqueues and dequeues have numbers, each in the order of their responses.
    """

    def __init__(self, history: Sequence[Operation]) -> None:
        super().__init__(history)
        puts, takes, self._empty_calls, empty_answers = [], [], [], []
        for operation in self.operations:
            if operation.f == "enqueue":
                puts.append(operation)
            elif operation.result is None and operation.answered is not None:
                self._empty_calls.append(operation.called)
                empty_answers.append(operation.answered)
            else:
                takes.append(operation)
        # This list has an item for each dequeue that returned nil, in the order of their calls: the first response of
        # this or a later one.
        self._empty_answers: Final = list(accumulate([AFTER_ALL, *reversed(empty_answers)], min))[::-1]
        self._empty_calls.append(AFTER_ALL + 1)
        numbers: dict[Value, int] = {}
        self._puts: Final = _QueueOperations(puts, [numbers.setdefault(put.argument, len(numbers)) for put in puts])
        elements = [_ANY if take.answered is None else numbers.get(take.result, _UNKNOWN) for take in takes]
        self._takes: Final = _QueueOperations(takes, elements)
        self._until = self._most = 0

    def run(self) -> Iterator[int]:
        puts, takes, seen = self._puts, self._takes, self.seen
        # Each entry has: the number of elements that have passed through the queue; the open enqueues; the open
        # dequeues; the number of done dequeues that returned nil; the last call of a done dequeue; the pairs that are
        # still to be tried, or None if they are not known yet.
        stack: list[tuple[int, tuple[int, ...], tuple[int, ...], int, int, list[tuple[int, int]] | None]] = []
        stack.append((0, puts.open(0, ()), takes.open(0, ()), 0, BEFORE_ALL, None))
        steps = 0
        while stack:
            steps += 1
            if steps >= YIELD_EVERY:
                yield steps
                steps = 0
            count, put, taken, empty, latest, pairs = stack.pop()
            put_limit = puts.answers[put[0]] if put else AFTER_ALL
            limit = taken_limit = takes.answers[taken[0]] if taken else AFTER_ALL
            if pairs is None:
                if latest <= put_limit:
                    while self._empty_calls[empty] <= min(put_limit, taken_limit):
                        empty += 1
                limit = min(limit, self._empty_answers[empty])
                if limit >= NEVER:
                    self.found = True
                    break
                if seen and (count, put, taken, empty) in seen:
                    continue
                pairs = self._pairs(put, taken, min(limit, put_limit), limit, put_limit)
            if not pairs:
                seen.add((count, put, taken, empty))
                self._until = max(self._until, min(limit, self._empty_answers[empty]))
                self._most = max(self._most, count)
                continue
            first, second = pairs.pop()
            stack.append((count, put, taken, empty, latest, pairs))
            count += 1
            latest = max(latest, takes.calls[taken[second]])
            put = puts.open(count, put[:first] + put[first + 1 :])
            taken = takes.open(count, taken[:second] + taken[second + 1 :])
            stack.append((count, put, taken, empty, latest, None))
        yield steps

    def _pairs(
        self, put: tuple[int, ...], taken: tuple[int, ...], put_limit: int, limit: int, first_put: int
    ) -> list[tuple[int, int]]:
        """Pairs of an enqueue and a dequeue that can come next, as indices. The last pair is to be tried first."""
        elements, calls = self._puts.elements, self._puts.calls
        there: dict[int, int] = {}
        for index, number in enumerate(put):
            if calls[number] <= put_limit:
                there.setdefault(elements[number], index)
        elements, calls = self._takes.elements, self._takes.calls
        pairs = []
        tried: dict[int, int] = {}  # For each element, the first call of a dequeue in `pairs`.
        for index, number in enumerate(taken):
            call = calls[number]
            if call > limit:
                continue
            element = elements[number]
            for candidate in there if element == _ANY else (element,):
                if candidate in there and tried.get(candidate, AFTER_ALL) > max(call, first_put):
                    pairs.append((there[candidate], index))
                    tried[candidate] = min(call, tried.get(candidate, call))
            if element == _ANY:
                break
        pairs.reverse()
        return pairs

    def until(self) -> int:
        return self._until

    def why(self) -> str:
        return f"no order of the enqueues explains more than {self._most} dequeues"


_ANY: Final = -1  # The element of a dequeue without a response.
_UNKNOWN: Final = -2  # An element that was never enqueued.


class _QueueOperations:
    """The enqueues of a history, or its dequeues, numbered in the order of their responses."""

    def __init__(self, operations: Sequence[Operation], elements: Sequence[int]) -> None:
        order = sorted(range(len(operations)), key=lambda position: ends(operations[position]))
        self.calls: Final = [operations[position].called for position in order]
        self.answers: Final = [ends(operations[position]) for position in order]
        self.elements: Final = [elements[position] for position in order]
        self._by_call: Final = sorted(range(len(order)), key=order.__getitem__)

    def open(self, done: int, pending: tuple[int, ...]) -> tuple[int, ...]:
        """The remaining operations that were called before the first response of a remaining operation."""
        begun = done + len(pending)
        while begun < len(self.calls):
            number = self._by_call[begun]
            if pending and self.calls[number] > self.answers[pending[0]]:
                break
            pending = tuple(sorted((*pending, number)))
            begun += 1
        return pending


# Above this number of read values, several values share a bit at different times.
MAX_VALUES_WITH_OWN_BITS: Final = 500
LOOK_AHEAD: Final = 64  # Maximum number of later transactions that are searched for the write of a missing value.
_IMPOSSIBLE: Final = 1  # A bit that is always missing. A transaction that contradicts itself requires it.

_Transaction = tuple[int, int, int, int]
"""The response's time, and three sets of bits: the values that are read, the bits to clear, and the bits to set."""


class _TransactionSearch(ModelSearch):
    """Search for the order of transactions on several registers.

    Each value of a register has a bit, as long as this value can still be read. The state is the set of the bits whose
    values the registers do not have, because then a transaction can come next if `read & missing` is 0. A transaction
    that changes nothing is done as soon as possible, because this has no effect on other transactions.

    A configuration is given up if an open transaction has read a missing value that can't be written before its
    response. A write without a response is tried only where it is useful: see `_is_useful`.
    """

    def __init__(self, history: Sequence[Operation], initial: Iterable[tuple[Value, Value]]) -> None:
        super().__init__(history)
        steps: list[Any] = [
            operation.argument if operation.answered is None else operation.result for operation in self.operations
        ]
        self._calls: Final = [*[operation.called for operation in self.operations], AFTER_ALL + 1]
        self._missing = _IMPOSSIBLE  # The state at the start.
        # A bit can be used again for another value. These are the bits whose value changes, by the time of the call
        # from which on they stand for the new value.
        self._forgotten: Final[dict[int, int]] = {}
        registers = self._give_bits(steps, dict(initial))
        self._transactions: Final[list[_Transaction]] = []  # In the order of their calls.
        for operation, own_steps in zip(self.operations, steps, strict=True):
            read = cleared = new = 0
            for f, key, value in own_steps:
                register, bits = registers[key]
                bit = bits.get(value, 0)
                if f == "w":
                    if cleared & register:
                        new &= ~register
                    cleared |= register
                    new |= bit
                elif not cleared & register:
                    read |= bit
                elif not new & bit:
                    read |= _IMPOSSIBLE
            answered_at = operation.answered
            if answered_at is None:
                answered_at, read = NEVER, 0  # Its reads are unknown.
            same = read & new
            if same and same.bit_count() == len({key for f, key, _ in own_steps if f == "w"}):
                cleared = new = 0  # It writes only values that it has read.
            self._transactions.append((answered_at, read, cleared, new))
        self._until = 0

    def _give_bits(
        self, steps: Sequence[Any], initial: dict[Value, Value]
    ) -> dict[Value, tuple[int, dict[Value, int]]]:
        """Assign a bit to each value of each register. A value that is never read has no bit.

        The result has two items for each register: all its bits, and the bit of each value.
        """
        distinct = dict.fromkeys(chain.from_iterable(steps))
        values = dict.fromkeys([step[1:] for step in distinct if step[0] != "w"])
        if len(values) > MAX_VALUES_WITH_OWN_BITS:
            bits = self._share_bits(steps, values, initial)
        else:
            bits = {value: 2 << position for position, value in enumerate(values)}
        bits_by_key: dict[Value, dict[Value, int]] = {key: {} for _, key, _ in distinct}
        for (key, value), bit in bits.items():
            bits_by_key[key][value] = bit
            self._missing |= bit
        for key, key_bits in bits_by_key.items():
            self._missing &= ~key_bits.get(initial.get(key), 0)
        return {key: (reduce(or_, key_bits.values(), 0), key_bits) for key, key_bits in bits_by_key.items()}

    def _share_bits(
        self, steps: Sequence[Any], values: Iterable[tuple[Value, Value]], initial: dict[Value, Value]
    ) -> dict[tuple[Value, Value], int]:
        """Assign a bit to each of many values. Some values of a register share a bit, to keep the state short.

        After the last response of a transaction with a value, nothing can read or write this value any more. Then its
        bit can be used for another value of the same register.
        """
        first_calls: dict[tuple[Value, Value], int] = {}
        last_answers: dict[tuple[Value, Value], int] = {}
        for operation, own_steps in zip(self.operations, steps, strict=True):
            for step in own_steps:
                first_calls.setdefault(step[1:], operation.called)
                last_answers[step[1:]] = max(ends(operation), last_answers.get(step[1:], BEFORE_ALL))
        bits: dict[tuple[Value, Value], int] = {}
        used: dict[Value, list[tuple[int, int]]] = {}  # The bits of each register: (end of use, bit).
        size = 1
        for key, value in sorted(values, key=first_calls.__getitem__):
            first = BEFORE_ALL if initial.get(key) == value else first_calls[key, value]
            last = last_answers[key, value]
            ends_of_use = used.setdefault(key, [])
            if ends_of_use and ends_of_use[0][0] < first:
                bit = heapreplace(ends_of_use, (last, ends_of_use[0][1]))[1]
                self._forgotten[first] = self._forgotten.get(first, 0) | bit
            else:
                bit = 1 << size
                size += 1
                heappush(ends_of_use, (last, bit))
            bits[key, value] = bit
        return bits

    def run(self) -> Iterator[int]:
        transactions, calls, forgotten, seen = self._transactions, self._calls, self._forgotten, self.seen
        # A configuration has: the state; the number of called transactions; the open ones, in the order of their
        # calls; those that are still to be tried. The first one has a transaction without effect, to begin with.
        missing, begun, steps, limit = self._missing, 0, 0, BEFORE_ALL
        pending: list[_Transaction] = [(BEFORE_ALL, 0, 0, 0)]
        candidates = iter(pending)
        stack: list[tuple[int, int, list[_Transaction], int, Iterator[_Transaction]]] = []
        until = BEFORE_ALL  # The latest answer that no order explains. `seen` has no configuration after it.
        while True:
            steps += 1
            if steps >= YIELD_EVERY:
                yield steps
                steps = 0
            for chosen in candidates:
                answered_at, read, cleared, new = chosen
                if read & missing or (answered_at >= NEVER and not self._is_useful(chosen, missing, pending)):
                    continue
                after = (missing | cleared) ^ new
                left = pending.copy()  # The transactions that are still open after this one.
                left.remove(chosen)
                wanted, some_done = 0, False  # `wanted`: the values that they have read, and that the state lacks.
                for _, read, cleared, _ in left:
                    lacked = read & after
                    if lacked:
                        wanted |= lacked
                    elif not cleared:
                        some_done = True  # It changes nothing, and has read values of the new state.
                if some_done:
                    left = [transaction for transaction in left if transaction[1] & after or transaction[2]]
                if wanted and not self._is_possible(wanted, begun, left):
                    continue
                stack.append((missing, begun, pending, limit, candidates))
                missing, pending = after, left
                # Add the transactions that are called before the next answer.
                limit = min(pending)[0] if pending else AFTER_ALL
                while calls[begun] <= limit:
                    if forgotten:
                        missing |= forgotten.get(calls[begun], 0)
                    called = transactions[begun]
                    begun += 1
                    if called[2] or called[1] & missing:  # It writes, or reads what is missing.
                        pending.append(called)
                        if called[0] < limit:
                            limit = called[0]
                if limit >= NEVER:
                    self.found = True
                    yield steps
                    return
                is_known = limit <= until and (missing, tuple(pending)) in seen
                candidates = iter(() if is_known else pending)
                break
            else:
                seen.add((missing, tuple(pending)))
                until = max(until, limit)
                if not stack:
                    break
                missing, begun, pending, limit, candidates = stack.pop()
        self._until = until
        yield steps

    def _is_useful(self, write: _Transaction, missing: int, pending: Sequence[_Transaction]) -> bool:
        """False if a write without a response need not come next.

        It is useful if it adds a value to the state that another open transaction reads, or that is still there after
        another one has overwritten a part of the write. Otherwise, the next transaction is also possible without the
        write. So the write can follow this transaction, or be left out.
        """
        _, _, cleared, new = write
        added = new & missing
        for _, read, other_cleared, _ in pending if added else ():
            if read & added or (other_cleared & cleared and added & ~other_cleared):
                return True
        return False

    def _is_possible(self, wanted: int, begun: int, pending: Sequence[_Transaction]) -> bool:
        """False if an open transaction has read a missing value that can't be written before its response."""
        for _, _, _, new in pending:
            wanted &= ~new
        for answered_at, read, _, _ in pending if wanted else ():
            read, position = read & wanted, begun
            while read and position < begun + LOOK_AHEAD:
                if self._calls[position] > answered_at:
                    return False
                read &= ~self._transactions[position][3]
                position += 1
        return True

    def until(self) -> int:
        return self._until

    def why(self) -> str:
        return "no order of the transactions explains what they read"
