"""Measures the time of the checkers.

The histories are correct: each operation takes effect at an instant between its call and its answer. Then each history
is checked again with one stale read.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from benchmarks.harness.options import new_parser
from ostraka.checkers import linearizability
from ostraka.checkers.history import Operation
from ostraka.checkers.isolation import Level
from ostraka.checkers.lists import check_list_append
from ostraka.checkers.models import Independent, Register
from ostraka.checkers.registers import check_registers


def moments(rng: random.Random, count: int, clients: int) -> Iterator[tuple[int, int, int]]:
    """Client, call time and answer time of each operation, in the order in which they take effect."""
    plans = []
    for client in range(clients):
        now = 0
        for _ in range(count // clients):
            call = now + 1 + rng.randrange(20)
            effect = call + rng.randrange(50)
            now = effect + rng.randrange(50)
            plans.append((effect, client, call, now))
    return ((client, call, returned) for _, client, call, returned in sorted(plans))


def reads_and_writes(count: int, keys: int, clients: int) -> list[Operation]:
    """Half of the operations write one of five values."""
    rng = random.Random("registers")
    cells: dict[int, int] = {}
    history = []
    for client, call, returned in moments(rng, count, clients):
        key = rng.randrange(keys)
        if rng.getrandbits(1):
            cells[key] = rng.randrange(5)
            history.append(Operation(client, "write", (key, cells[key]), None, call, returned))
        else:
            history.append(Operation(client, "read", (key, None), (key, cells.get(key)), call, returned))
    return sorted(history, key=lambda operation: operation.called)


def transactions(count: int, clients: int) -> list[Operation]:
    """Transactions of one to four operations on five keys. Each key is used for 200 transactions."""
    rng = random.Random("lists")
    lists: dict[int, tuple[int, ...]] = {}
    history = []
    for number, (client, call, returned) in enumerate(moments(rng, count, clients)):
        steps: list[tuple[str, int, object]] = []
        for index in range(1 + rng.randrange(4)):
            key = number // 200 * 5 + rng.randrange(5)
            if rng.getrandbits(1):
                lists[key] = (*lists.get(key, ()), 10 * number + index)
                steps.append(("append", key, 10 * number + index))
            else:
                steps.append(("r", key, lists.get(key, ())))
        history.append(Operation(client, "txn", tuple(steps), tuple(steps), call, returned))
    return sorted(history, key=lambda operation: operation.called)


def on_registers(history: Sequence[Operation]) -> list[Operation]:
    """The same transactions, but reads see only the last element."""

    def last(steps: Any) -> Any:
        return tuple((f, key, value[-1:] or None) if f == "r" else ("w", key, (value,)) for f, key, value in steps)

    return [msgspec.structs.replace(op, argument=last(op.argument), result=last(op.result)) for op in history]


def with_a_stale_read(history: Sequence[Operation], stale: Callable[[Operation], object]) -> list[Operation]:
    """The same history, but one late operation returns an old value."""
    changed = list(history)
    for index in range(len(history) * 9 // 10, len(history)):
        told = stale(history[index])
        if told != history[index].result:
            changed[index] = msgspec.structs.replace(history[index], result=told)
            return changed
    raise AssertionError("nobody read anything")


def shorter(transaction: Operation) -> object:
    """The result of its reads without the last ten elements."""
    steps = transaction.result
    assert isinstance(steps, tuple)
    return tuple((f, key, value[:-10]) if f == "r" and len(value) > 20 else (f, key, value) for f, key, value in steps)


def measure(what: str, checker: Callable[[], bool | None], expected: bool) -> None:
    start = time.process_time()
    holds = checker()
    seconds = time.process_time() - start
    assert holds is expected, what
    print(f"| {what} | {'holds' if holds else 'violated'} | {seconds:.2f} |")


def main() -> None:
    new_parser(__doc__).parse_args()
    print("| history | verdict | CPU seconds |")
    print("|---|---|---:|")
    store = Independent(Register())
    plain = reads_and_writes(10_000, keys=10, clients=20)
    wrong = with_a_stale_read(plain, lambda op: (op.result[0], 7) if op.f == "read" else None)  # type: ignore[index]
    for history, holds in ((plain, True), (wrong, False)):
        measure(
            "linearizable: 10,000 operations on 10 keys by 20 clients",
            lambda history=history: linearizability.check(history, store).holds,  # type: ignore[misc]
            holds,
        )
    lists = transactions(100_000, clients=20)
    for history, holds in ((lists, True), (with_a_stale_read(lists, shorter), False)):
        measure(
            "strict serializable: 100,000 list-append transactions",
            lambda history=history: not check_list_append(history).broken,  # type: ignore[misc]
            holds,
        )
    for count in (1000, 10_000):
        registers = on_registers(transactions(count, clients=20))
        measure(
            f"strict serializable: {count:,} transactions on registers",
            lambda history=registers: check_registers(history).holds(Level.STRICT_SERIALIZABLE),  # type: ignore[misc]
            True,
        )
