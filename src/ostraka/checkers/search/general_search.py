"""The general search for linearizations, for any model.

Follows:  Wing and Gong, "Testing and Verifying Concurrent Objects" (1993), and Lowe, "Testing for
          linearizability" (2017).
Evidence: tests/checkers/test_linearizability.py compares with exhaustive search.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from ostraka.checkers.history import Operation, Value, show
from ostraka.checkers.models import Impossible, Independent, Model, Register
from ostraka.checkers.search.model_search import YIELD_EVERY

# An operation is a read if it never changes the state, and a write if it always replaces the state. Others have kind 0.
_READ, _WRITE = 2, 1
_NEVER: Final = 1 << 201
_CALLED: Final = attrgetter("called")


class GeneralSearch:
    """The WGL search, for any model.

    The search is depth first, and goes through the responses in time order. If an answered operation has not been
    done yet, the search does it at its response, perhaps after other open operations. It need not try all orders:
    - A read is done as soon as the state allows it.
    - When a write is done, other writes may be open. Each of them may have taken effect just before, without a read of
      its value. Such a write becomes *hidden*: it may still be done later, but need not be.
    - A write is done before its response only if an open operation can read its value.
    - Of equal operations, the one that is answered first is done first.

    States and operations have numbers. A set of open operations is a number with a bit for each operation. Two
    operations that are never open at the same time may have the same bit. The position of the bit shows the kind of the
    operation.
    """

    def __init__(self, part: Sequence[Operation], model: Model) -> None:
        self._model: Final = model
        closed = [operation for operation in part if operation.answered is not None]
        opened = [operation for operation in part if operation.answered is None]
        for some in (closed, opened):
            some.sort(key=_CALLED)
        self.operations: Final = [*closed, *opened]
        self.seen: Final[set[int]] = set()
        self.found = False
        # This is the latest answer that no order explains, with the state and the open operations before it.
        self._stuck = (-1, 0, 0)
        self._states: Final[list[Value]] = [model.initial]
        self._numbers: Final[dict[Value, int]] = {model.initial: 0}
        # Each operation has a map from the state before it to the state after it, or to -1 if it is impossible. Equal
        # operations share one map.
        self._moves: Final[list[dict[int, int]]] = []
        self._kinds: Final[list[int]] = []
        self._classify()
        self._ends: Final = [operation.answered or 0 for operation in closed]  # The time of each operation's answer.
        # These are the numbers of the answered operations, in the order of their responses.
        self._answers: Final = sorted(range(len(closed)), key=self._ends.__getitem__)
        # The next three lists have one item for each response, in the same order. Let n and m be the items of the first
        # two lists. The operations called before this response are `operations[:n]`, which have a response, and
        # `operations[len(closed):m]`, which have none. The item of `_under_way` has the index of this response or of a
        # recent one, and the operations that were open there.
        self._calls: Final[list[int]] = []
        self._open_calls: Final[list[int]] = []
        self._under_way: Final[list[tuple[int, tuple[int, ...]]]] = []
        self._bits: Final[list[int]] = []
        self._answer_index: Final = [len(closed)] * len(self.operations)  # The index of each operation's answer.
        self._width: Final = self._arrange()
        # The choices of the current attempt: the index, the state, the open operations and the hidden ones before each,
        # and the number of the next candidate.
        self._path: Final[list[tuple[int, int, int, int, int]]] = []
        self._reads: Final = sum([1 << index for index in range(_READ, self._width, 3)])
        self._writes: Final = sum([1 << index for index in range(_WRITE, self._width, 3)])
        self._readable_cache: Final[dict[int, tuple[int, int]]] = {}
        self._candidates: Final[dict[int, list[tuple[int, int, int]]]] = {}

    def _classify(self) -> None:
        model = self._model
        is_known_model = is_known(model)
        with_process = model.tells_processes
        classes: dict[Value, tuple[dict[int, int], int]] = {}
        all_moves, kinds = self._moves, self._kinds
        for operation in self.operations:
            alike = (
                operation.f,
                operation.argument,
                operation.result,
                operation.type,
                with_process and operation.process,
            )
            entry = classes.get(alike)
            if entry is None:
                kind = (
                    _READ
                    if is_known_model and model.observes(operation)
                    else _WRITE
                    if is_known_model and model.overwrites(operation)
                    else 0
                )
                entry = classes[alike] = ({}, kind)
            moves, kind = entry
            all_moves.append(moves)
            kinds.append(kind)

    def _arrange(self) -> int:
        """Go through the history, and give each operation its bit. Returns the number of bits."""
        ends, kinds, bits = self._ends, self._kinds, self._bits
        closed = len(ends)
        calls = [operation.called for operation in self.operations]
        calls.insert(closed, _NEVER)
        calls.append(_NEVER)
        unused: tuple[list[int], list[int], list[int]] = ([], [], [])
        widths = [0, 1, 2]
        now: dict[int, None] = {}
        entry: tuple[int, tuple[int, ...]] = 0, ()
        begun, waiting, next_copy = 0, closed + 1, 0
        indexes, all_calls, all_open_calls, under_way = (
            self._answer_index,
            self._calls,
            self._open_calls,
            self._under_way,
        )
        for index, number in enumerate(self._answers):
            end = ends[number]
            while calls[begun] <= end:
                kind = kinds[begun]
                if unused[kind]:
                    bits.append(unused[kind].pop())
                else:
                    bits.append(1 << widths[kind])
                    widths[kind] += 3
                now[begun] = None
                begun += 1
            while calls[waiting] <= end:
                waiting += 1
            indexes[number] = index
            all_calls.append(begun)
            all_open_calls.append(waiting - 1)
            if index >= next_copy:
                next_copy = index + 4 + len(now) // 16
                entry = index, tuple(now)
            under_way.append(entry)
            unused[kinds[number]].append(bits[number])
            del now[number]
        width = max(widths) // 3 * 3 + 3
        opened = len(self.operations) - closed
        bits += [0] * (closed - len(bits)) + [1 << width + 3 * n for n in range(opened)]
        return width + 3 * opened

    def step(self, number: int, state: int) -> int:
        """The state after this operation; -1 if the operation is impossible in `state`."""
        after = self._model.step(self._states[state], self.operations[number])
        if isinstance(after, Impossible):
            found = -1
        else:
            found = self._numbers.setdefault(after, len(self._states))
            if found == len(self._states):
                self._states.append(after)
        self._moves[number][state] = found
        return found

    def run(self) -> Iterator[int]:
        """Search for an order. Yields the number of steps since the last yield. At the end, `found` is the verdict."""
        moves, bits, kinds, seen, width = self._moves, self._bits, self._kinds, self.seen, self._width
        demands = [bits[number] for number in self._answers]
        closed = len(demands)
        stack = self._path
        index = -1
        state = pending = hidden = 0  # The current state, the open operations, and the hidden ones among them.
        begun, waiting = 0, closed
        steps = 0
        while True:
            while index < 0 or not pending & demands[index]:
                index += 1
                if index == closed:
                    self.found = True
                    yield steps
                    return
                for number in range(begun, self._calls[index]):
                    if kinds[number] == _READ:
                        after = moves[number].get(state)
                        if (self.step(number, state) if after is None else after) >= 0:
                            continue
                    pending |= bits[number]
                begun = self._calls[index]
                if waiting < self._open_calls[index]:
                    for number in range(waiting, self._open_calls[index]):
                        pending |= bits[number]
                    waiting = self._open_calls[index]
            configuration = ((index << 32 | state) << width | pending) << width | hidden
            successor = None
            if configuration not in seen:
                seen.add(configuration)
                successor = self._choose(index, state, pending, hidden, 0)
            while successor is None:
                if not stack:
                    yield steps
                    return
                index, state, pending, hidden, choice = stack.pop()
                successor = self._choose(index, state, pending, hidden, choice)
                begun, waiting = self._calls[index], self._open_calls[index]
                steps += 1
            steps += 1
            if steps >= YIELD_EVERY:
                yield steps
                steps = 0
            stack.append((index, state, pending, hidden, successor[0]))
            _, state, pending, hidden = successor

    def _choose(
        self, index: int, state: int, pending: int, hidden: int, first: int
    ) -> tuple[int, int, int, int] | None:
        """Do the first open operation that is possible. The search tries the candidates from number `first` on.

        Returns the number of the next candidate to try, the new state, the operations that are still open, and the
        hidden ones among them. Returns None if no candidate is possible.
        """
        number = self._answers[index]
        demanded = self._bits[number]
        if not first and demanded & self._writes:
            after = self._moves[number].get(state)
            if after is None:
                after = self.step(number, state)
            left = pending ^ demanded
            if left & self._reads:
                left &= ~self._readable(index, after)[0]
            return 1, after, left, left & self._writes
        if not first and not self._kinds[number]:
            after = self._moves[number].get(state)
            if after is None:
                after = self.step(number, state)
            if after >= 0:  # The answered operation is tried first, because this is most often enough.
                left = pending ^ demanded
                if left & self._reads:
                    left &= ~self._readable(index, after)[0]
                return 1, after, left, hidden & left
        candidates = self._candidates.get(index)
        if candidates is None:
            candidates = self._candidates[index] = self._find_candidates(index)
        for choice in range(first, len(candidates)):
            number, bit, alike = candidates[choice]
            if not pending & bit or pending & alike:
                continue
            after = self._moves[number].get(state)
            if after is None:
                after = self.step(number, state)
            if after < 0 or (after == state and number >= len(self._answers)):
                continue
            left = pending ^ bit
            if self._kinds[number] != _WRITE:
                if left & self._reads:
                    left &= ~self._readable(index, after)[0]
                return choice + 1, after, left, hidden & left & ~demanded
            reads, possible = self._readable(index, after)
            if left & possible:
                left &= ~reads
                return choice + 1, after, left, left & self._writes & ~demanded
        if first <= len(candidates) and hidden & demanded:
            return len(candidates) + 1, state, pending ^ demanded, hidden ^ demanded
        if index > self._stuck[0]:
            self._stuck = index, state, pending
        return None

    def _around(self, index: int) -> list[int]:
        """The operations that are open before this response. Operations without a response come last."""
        since, numbers = self._under_way[index]
        around = [*numbers, *range(self._calls[since], self._calls[index])]
        if since < index:
            around = [number for number in around if self._answer_index[number] >= index]
        return [*around, *range(len(self._answers), self._open_calls[index])]

    def _find_candidates(self, index: int) -> list[tuple[int, int, int]]:
        """The open operations that can change the state.

        Each has its number, its bit, and the bits of the equal operations that are answered earlier.
        """
        alike: dict[int, int] = {}
        candidates = []
        for number in sorted(self._around(index), key=self._answer_index.__getitem__):
            if self._kinds[number] != _READ:
                bit, moves = self._bits[number], id(self._moves[number])
                candidates.append((number, bit, alike.get(moves, 0)))
                alike[moves] = alike.get(moves, 0) | bit
        return candidates

    def _readable(self, index: int, state: int) -> tuple[int, int]:
        """The open operations that are possible in this state: first the reads alone, then all but writes."""
        cached = self._readable_cache.get(index << 32 | state)
        if cached is None:
            reads = possible = 0
            for number in self._around(index):
                if self._kinds[number] == _READ or (self._writes and self._kinds[number] != _WRITE):
                    after = self._moves[number].get(state)
                    if (self.step(number, state) if after is None else after) >= 0:
                        possible |= self._bits[number]
                        if self._kinds[number] == _READ:
                            reads |= self._bits[number]
            cached = self._readable_cache[index << 32 | state] = reads, possible
        return cached

    def undone(self) -> list[Operation]:
        """The operations that were open before the latest answer that no order explains."""
        index, _, pending = self._stuck
        return [self.operations[number] for number in self._around(index) if pending & self._bits[number]]

    def until(self) -> int:
        """The time of the latest answer that no order explains. The operations called before it are a violation."""
        return self._ends[self._answers[self._stuck[0]]]

    def state(self) -> Value:
        """The state of the object at the point where the search found no further order."""
        return self._states[self._stuck[1]]

    def why(self) -> str:
        """The reason for the violation."""
        index, state, _ = self._stuck
        done = self._calls[index] + self._open_calls[index] - len(self._answers) - len(self.undone())
        after = show(self._states[state])
        return f"after an order of {done} operations, the state is {after}, and no other operation is possible"

    def progress(self) -> str:
        index = self._stuck[0]
        done = self._calls[index] - len(self.undone()) if index >= 0 else 0
        return f"{done} of {len(self.operations)} operations, {len(self.seen)} configurations"

    def explained(self) -> int:
        """The number of responses that an order explains, after a violation was found."""
        return self._stuck[0]

    def order(self) -> list[tuple[Operation, Value]]:
        """The order that was found: each operation, and the state after it."""
        order: list[tuple[int, int]] = []
        reads: dict[int, None] = {}  # The open ones.
        state = begun = latest_write = 0
        for index, _, _, _, choice in [*self._path, (len(self._answers) - 1, 0, 0, 0, 0)]:
            if index < 0:
                break  # No operation has a response.
            called, begun = range(begun, self._calls[index]), self._calls[index]
            reads.update(dict.fromkeys([number for number in called if self._kinds[number] == _READ]))
            if choice:
                order += self._possible(reads, state)
                candidates = self._find_candidates(index)
                if choice <= len(candidates):
                    number = candidates[choice - 1][0]
                    if self._kinds[number] == _WRITE:
                        latest_write = len(order)
                    state = self.step(number, state)
                    order.append((number, state))
                else:  # This write took effect just before the latest write, which hid it.
                    number = self._answers[index]
                    order.insert(latest_write, (number, self.step(number, 0)))
                    latest_write += 1
            order += self._possible(reads, state)
        return [(self.operations[number], self._states[after]) for number, after in order]

    def _possible(self, reads: dict[int, None], state: int) -> list[tuple[int, int]]:
        """Take the reads that are possible in this state out of the open ones."""
        done = [number for number in reads if self.step(number, state) >= 0]
        for number in done:
            del reads[number]
        return [(number, state) for number in done]


def is_known(model: Model) -> bool:
    """True for the models of `ostraka.checkers.models`. A subclass in another module may break their rules."""
    return type(model.model if isinstance(model, Independent) else model).__module__ == Register.__module__
