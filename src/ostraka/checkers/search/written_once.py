"""Linearizability checks without a search, for mutexes, and for registers, queues and sets with unique values.

Follows:  Gibbons and Korach, "Testing Shared Memories" (1997), for registers; Henzinger, Sezgin and Vafeiadis,
          "Aspect-Oriented Linearizability Proofs" (2013), for queues: each violation is one of four patterns.
Evidence: tests/checkers/test_linearizability.py compares with exhaustive search.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from ostraka.checkers.history import AFTER_ALL, BEFORE_ALL, Operation, Type, Value, ends, show
from ostraka.checkers.models import (
    CasRegister,
    Cell,
    GrowOnlySet,
    Independent,
    Model,
    Mutex,
    Queue,
    Register,
)

Reason = tuple[str, tuple[Operation, ...]]
"""The reason why a history is not linearizable, and the operations that show it."""

HOLDS: Final[Reason] = ("", ())  # The history is linearizable.

_CALLED: Final = attrgetter("called")


def check_written_once(history: Sequence[Operation], model: Model) -> Reason | None:
    """Check the history of one object in O(n log n) time. Returns None if the history needs a search."""
    inner = model.model if isinstance(model, Independent) else model
    if type(inner) in (Register, CasRegister, Cell):
        assert isinstance(inner, Register)
        return _register(history, inner)
    if type(inner) is Queue and not inner.initial:
        return _queue(history)
    if type(inner) is GrowOnlySet and not inner.initial:
        return _set(history)
    if type(inner) is Mutex and inner.initial is None:
        return _mutex(history)
    return None


# Registers.


class _Zone:
    """The operations on one value. No operation on another value takes effect between them."""

    def __init__(self, value: Value) -> None:
        self.value: Final = value
        self.first_response = ends(_UNANSWERED)
        self.last_call = BEFORE_ALL
        self.operations: list[Operation] = []

    def add(self, operation: Operation) -> None:
        self.operations.append(operation)
        self.first_response = min(self.first_response, ends(operation))
        self.last_call = max(self.last_call, operation.called)

    def culprits(self) -> tuple[Operation, ...]:
        """The operations with the first response and the last call, and the write of the value."""
        first = min(self.operations, key=ends, default=None)
        last = max(self.operations, key=lambda operation: operation.called, default=None)
        write = next((operation for operation in self.operations if operation.f in ("write", "put")), None)
        return tuple(dict.fromkeys(operation for operation in (first, last, write) if operation is not None))


_UNANSWERED: Final = Operation(0, "write", None, None, 0, None)


def _register(history: Sequence[Operation], model: Register) -> Reason | None:
    """Check a register by the zones of its values.

    The zone of a value lasts from the first response of an operation on this value to the last call of one.
    Value x must come before y if an operation on x is answered before an operation on y is called. The history is a
    violation if two values must come before each other. Longer cycles need no check, because each of them contains such
    a pair: the value with the last call, and the next value in the cycle.
    """
    writes: dict[Value, Operation] = {}
    for recorded in history:
        if recorded.f in ("write", "put"):
            if writes.setdefault(recorded.argument, recorded) is not recorded:
                return None
        elif recorded.f not in ("read", "get"):
            return None
    if model.initial in writes or model.nil_reads_anything:
        return None
    before_all = _Zone(model.initial)
    before_all.first_response = BEFORE_ALL
    zones: dict[Value, _Zone] = {model.initial: before_all}
    for operation in history:
        value = operation.argument if operation.f in ("write", "put") else operation.result
        write = writes.get(value)
        if write is not None and ends(operation) < write.called:
            return ("the value was read before it was written", (operation, write))
        if write is None and value != model.initial:
            return ("no operation wrote the value", (operation,))
        zones.setdefault(value, _Zone(value)).add(operation)
    clash = _find_clash(zones.values())
    if clash is None:
        return HOLDS
    one, other = clash
    why = f"{show(one.value)} would have to come both before and after {show(other.value)}"
    return why, one.culprits() + other.culprits()


def _find_clash(zones: Iterable[_Zone]) -> tuple[_Zone, _Zone] | None:
    """Find two zones that must come before each other.

    Such zones clash. The zones are sorted by their first responses. Each zone z is compared only with zone m,
    which has the last call of all earlier zones. This is enough: if z clashes with another earlier zone, and not with
    m, then m and that other zone clash as well.
    """
    furthest = _Zone(None)
    for zone in sorted(zones, key=lambda zone: zone.first_response):
        if furthest.first_response < zone.last_call and zone.first_response < furthest.last_call:
            return furthest, zone
        if zone.last_call > furthest.last_call:
            furthest = zone
    return None


# Queues.


def _queue(history: Sequence[Operation]) -> Reason | None:
    puts: dict[Value, Operation] = {}
    takes: dict[Value, Operation] = {}
    empty = []
    again = None
    for operation in history:
        if operation.f == "enqueue":
            if operation.argument is None or puts.setdefault(operation.argument, operation) is not operation:
                return None
        elif operation.f != "dequeue" or operation.type is not Type.OK:
            return None  # An open dequeue may have taken anything.
        elif operation.result is None:
            empty.append(operation)
        elif takes.setdefault(operation.result, operation) is not operation:
            again = operation
    if again is not None:
        return f"{show(again.result)} was dequeued twice", (takes[again.result], again)
    for value, take in takes.items():
        if value not in puts:
            return f"{show(value)} was dequeued, and never enqueued", (take,)
        if ends(take) < puts[value].called:
            return f"{show(value)} was dequeued before it was enqueued", (take, puts[value])
    # Each value has the time from which on it was surely in the queue, and the time at which its dequeue was called.
    inside = [
        (ends(put), takes[value].called if value in takes else AFTER_ALL, value)
        for value, put in puts.items()
        if value in takes or put.answered is not None
    ]
    inside.sort(key=lambda span: span[0])
    return _overtaken(inside, puts, takes) or _never_empty(inside, empty, puts, takes) or HOLDS


Inside = Sequence[tuple[int, int, Value]]


def _overtaken(inside: Inside, puts: dict[Value, Operation], takes: dict[Value, Operation]) -> Reason | None:
    """Find two values that were not dequeued in the order of their enqueues."""
    earlier = iter(inside)
    candidate = next(earlier, None)
    last: tuple[int, int, Value] = (0, BEFORE_ALL, None)  # The earlier value that was dequeued last.
    for value, put in sorted(puts.items(), key=lambda item: item[1].called):
        while candidate is not None and candidate[0] < put.called:
            last = max(last, candidate, key=lambda item: item[1])
            candidate = next(earlier, None)
        if value in takes and ends(takes[value]) < last[1]:
            why = f"{show(last[2])} was enqueued before {show(value)}, and not dequeued before it"
            culprits = [puts[last[2]], put, takes[value], takes.get(last[2])]
            return why, tuple([culprit for culprit in culprits if culprit is not None])
    return None


def _never_empty(
    inside: Inside, empty: Sequence[Operation], puts: dict[Value, Operation], takes: dict[Value, Operation]
) -> Reason | None:
    """Find a dequeue that returned nil although the queue was never empty while it was open."""
    spans: list[list[tuple[int, int, Value]]] = []  # Groups of values whose times in the queue overlap.
    reach = BEFORE_ALL
    for span in inside:
        if span[0] < span[1]:
            if span[0] < reach:
                spans[-1].append(span)
            else:
                spans.append([span])
            reach = max(reach, span[1])
    begins = [span[0][0] for span in spans]
    for take in empty:
        index = bisect_left(begins, take.called) - 1
        if index >= 0 and max(end for _, end, _ in spans[index]) > ends(take):
            needed = [value for begin, end, value in spans[index] if end > take.called and begin < ends(take)]
            culprits = [take, *[puts[value] for value in needed], *[takes[value] for value in needed if value in takes]]
            return "a dequeue returned nil, and the queue was never empty while it was open", tuple(culprits)
    return None


# Sets that only grow.


def _set(history: Sequence[Operation]) -> Reason | None:
    """Check a set by the order of its additions, which the reads show.

    The reads are ordered by their number of elements. An addition comes just before the first read with its element.
    """
    adds: dict[Value, Operation] = {}
    reads = []
    for operation in history:
        if operation.f == "add":
            if adds.setdefault(operation.argument, operation) is not operation:
                return None
        elif (
            operation.f != "read"
            or operation.type is not Type.OK
            or not isinstance(operation.result, tuple | frozenset)
        ):
            return None
        else:
            reads.append((frozenset(operation.result), operation))
    reads.sort(key=lambda item: len(item[0]))
    order: list[list[Operation]] = []  # Groups in order. The operations of a group may come in any order.
    known: frozenset[Value] = frozenset()
    before: Operation | None = None
    for elements, read in reads:
        if before is None or elements != known:
            if not known <= elements:
                assert before is not None
                return "each of two reads has an element that the other one lacks", (before, read)
            new = elements - known
            if not new <= adds.keys():
                return f"{show(next(iter(new - adds.keys())))} was read, and never added", (read,)
            order += [[adds.pop(element) for element in new], []]
            known, before = elements, read
        order[-1].append(read)
    order.append(list(adds.values()))
    latest: Operation | None = None  # Of all operations in earlier groups, the one with the last call.
    for rank, some in enumerate(order):
        for operation in some:
            if latest is not None and ends(operation) < latest.called:
                culprits = [operation, latest, *[read for read in order[rank - 1][:1] if read.f == "read"]]
                why = f"the reads show that {latest} came before {operation}, which was answered before that call"
                return why, tuple(dict.fromkeys(culprits))
        latest = max([*some, *([latest] if latest else [])], key=lambda operation: operation.called, default=None)
    return HOLDS


# Mutexes.


def _mutex(history: Sequence[Operation]) -> Reason | None:
    """Check a mutex by zones, like a register: each acquire is a zone, together with the next release of its process.

    This requires that no process has two open operations at the same time. Otherwise the history needs a search. An
    acquire without a response is left out. Its process does nothing more, so it would never release the mutex, and the
    acquire would not make more orders possible. A release without a response may come after all other operations.
    """
    held: dict[Value, _Zone] = {}
    zones: list[_Zone] = []
    latest: dict[Value, int] = {}  # The response of each process's latest operation.
    reason: Reason | None = None
    for operation in sorted(history, key=_CALLED):
        process = operation.process
        if latest.get(process, BEFORE_ALL) >= operation.called or operation.f not in ("acquire", "release"):
            return None
        latest[process] = ends(operation)
        zone = held.get(process)
        if operation.f == "release":
            if zone is not None:
                zone.add(operation)
                del held[process]
            elif operation.answered is not None:
                reason = reason or (f"process {show(process)} released the mutex, and did not hold it", (operation,))
        elif operation.answered is not None:
            if zone is not None:
                why = f"process {show(process)} acquired the mutex twice, without a release between"
                reason = reason or (why, (*zone.operations, operation))
            zone = held[process] = _Zone(process)
            zone.add(operation)
            zones.append(zone)
    if reason is not None:
        return reason
    for zone in held.values():
        zone.last_call = AFTER_ALL
    clash = _find_clash(zones)
    if clash is None:
        return HOLDS
    one, other = clash
    why = f"processes {show(one.value)} and {show(other.value)} held the mutex at the same time"
    return why, (*one.operations, *other.operations)
