"""Simulated databases that are correct by construction, each for one consistency level. They return their histories.

A slot is the process, call and answer of an operation. To simulate a level without session order,
the slots of a history with session order are shuffled.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.sessions import Guarantee

Step = tuple[str, str, object]
History = list[Operation]

KEYS, SESSIONS = "xyz", 4


def plan_transaction(rng: random.Random, number: int, write: str, max_steps: int = 4) -> list[Step]:
    """The random steps of a transaction, without results. No value is written twice."""
    steps: list[Step] = []
    for place in range(1 + rng.randrange(max_steps)):
        written = rng.random() < 0.5
        steps.append((write if written else "r", rng.choice(KEYS), 10 * number + place if written else None))
    return steps


def operation(
    slot: tuple[int, int, int], arguments: Sequence[Step], results: Sequence[Step], kind: Type = Type.OK
) -> Operation:
    """A transaction. `arguments`: its steps before it was executed."""
    process, call, answer = slot
    return Operation(process, "txn", tuple(arguments), tuple(results) if kind is Type.OK else None, call, answer, kind)


# Transactions with a single order of commits.


@dataclass
class RunningTransaction:
    """A transaction that has not committed yet."""

    session: int
    call: int
    steps: list[Step]
    start: int  # The number of commits before it started.
    results: list[Step] = field(default_factory=list)
    written: dict[str, list[object]] = field(default_factory=dict)


def committed_history(rng: random.Random, count: int, write: str, level: str, max_steps: int = 4) -> History:
    """A history of a database with a single order of commits. Sessions execute their steps in random turns.

    `level`: "read committed": each read shows the last committed value. "snapshot": reads show the snapshot at the
    start, and a transaction aborts if another one has written the same key and committed since then. "serial": all
    steps are executed together at the commit.
    """
    commits: list[dict[str, list[object]]] = []
    running: dict[int, RunningTransaction] = {}
    history: History = []
    started = 0
    now = 0
    while running or started < count:
        now += 1
        session = rng.randrange(SESSIONS)
        current = running.get(session)
        if current is None:
            if started < count:
                started += 1
                running[session] = RunningTransaction(
                    session, now, plan_transaction(rng, started, write, max_steps), len(commits)
                )
            continue
        if level != "serial" and len(current.results) < len(current.steps):
            _next_step(current, commits[: current.start] if level == "snapshot" else commits, write)
            continue
        if level == "serial":
            for _ in current.steps:
                _next_step(current, commits, write)
        del running[session]
        conflict = level == "snapshot" and any(
            current.written.keys() & other.keys() for other in commits[current.start :]
        )
        if not conflict:
            commits.append(current.written)
        slot = (session, current.call, now)
        history.append(operation(slot, current.steps, current.results, Type.FAIL if conflict else Type.OK))
    return sorted(history, key=lambda each: each.called)


def _next_step(current: RunningTransaction, commits: Sequence[dict[str, list[object]]], write: str) -> None:
    """Execute the next step of a transaction on the state after these commits."""
    f, key, value = current.steps[len(current.results)]
    if f == write:
        current.written.setdefault(key, []).append(value)
    else:
        shown = [each for written in (*commits, current.written) for each in written.get(key, ())]
        value = tuple(shown) if write == "append" else shown[-1] if shown else None
    current.results.append((f, key, value))


def with_clock_errors(rng: random.Random, history: History) -> History:
    """The history with a wrong clock for each session. Session order remains, real-time order does not."""
    clock_errors = [rng.randrange(60) for _ in range(SESSIONS)]
    moved = [
        msgspec.structs.replace(
            each,
            called=each.called + clock_errors[int(each.process)],
            answered=(each.answered or 0) + clock_errors[int(each.process)],
        )
        for each in history
    ]
    return sorted(moved, key=lambda each: each.called)


def with_shuffled_slots(rng: random.Random, history: History) -> History:
    """The history with shuffled slots. Neither session order nor real-time order remains."""
    slots = [(each.process, each.called, each.answered) for each in history]
    rng.shuffle(slots)
    moved = [
        msgspec.structs.replace(each, process=process, called=call, answered=answer)
        for each, (process, call, answer) in zip(history, slots, strict=True)
    ]
    return sorted(moved, key=lambda each: each.called)


# Transactions whose reads may be stale.


def weakly_consistent_history(rng: random.Random, count: int, transitive: bool) -> History:
    """A history of transactions that run one after another. For each key, a read shows any version that is new enough.

    A transaction must not read a version older than those that it has seen. It has seen earlier transactions of its
    session, and those from which it reads. `transitive`: it has also seen all that these have seen.
    """
    history: History = []
    wrote: list[dict[str, object]] = []
    saw: list[set[int]] = []
    last: dict[int, set[int]] = {}
    for number in range(count):
        session = rng.randrange(SESSIONS)
        steps = plan_transaction(rng, number + 1, "w")
        seen = set(last.get(session, ()))
        source = {key: rng.randrange(-1, number) for _, key, _ in steps}
        while True:
            known = seen.union(*(saw[each] for each in seen)) if transitive else seen
            for key in source:
                writers = [each for each in range(number) if key in wrote[each]]
                source[key] = max([each for each in writers if each <= source[key] or each in known], default=-1)
            if {each for each in source.values() if each >= 0} <= seen:
                break
            seen |= {each for each in source.values() if each >= 0}
        own: dict[str, object] = {}
        results: list[Step] = []
        for f, key, value in steps:
            if f == "w":
                own[key] = value
            elif key in own:
                value = own[key]
            else:
                value = wrote[source[key]][key] if source[key] >= 0 else None
            results.append((f, key, value))
        wrote.append(own)
        saw.append(seen.union(*(saw[each] for each in seen)) if transitive else set())
        last.setdefault(session, set()).add(number)
        history.append(operation((session, 2 * number, 2 * number + 1), steps, results))
    return history


# Histories of single reads and writes.


def as_reads_and_writes(history: History) -> History:
    """The same history with a read or write instead of each transaction, which must have only one step."""
    found = []
    for each in history:
        ((f, key, value),) = each.result  # type: ignore[misc]
        arguments, results = ((key, value), None) if f == "w" else ((key, None), (key, value))
        slot = (each.process, each.called, each.answered)
        found.append(Operation(slot[0], "write" if f == "w" else "read", arguments, results, slot[1], slot[2]))
    return found


def as_transactions(history: History) -> History:
    """The same history with a transaction of one step instead of each read or write."""
    found = []
    for each in history:
        results = each.argument if each.f == "write" else each.result
        steps = ((each.f[0], *results),)  # type: ignore[misc]
        found.append(msgspec.structs.replace(each, f="txn", argument=steps, result=steps))
    return found


def guarantee_history(rng: random.Random, count: int, guarantee: Guarantee) -> History:
    """A history that fulfils one guarantee. Reads show the newest of the writes that it requires and of some others."""
    history: History = []
    sessions: dict[int, list[int]] = {process: [] for process in range(SESSIONS)}
    source: dict[int, int] = {}  # By operation: the write whose value it read, or itself if it is a write.
    before: dict[int, list[int]] = {}  # By operation: the earlier operations of its session.
    causes: dict[int, set[int]] = {}  # By operation: its causal past.
    for number in range(count):
        process, key = rng.randrange(SESSIONS), rng.choice(KEYS)
        earlier = before[number] = list(sessions[process])
        sessions[process].append(number)
        causes[number] = set(earlier).union(*(causes[each] for each in earlier))
        slot = (2 * number, 2 * number + 1)
        if rng.random() < 0.5:
            source[number] = number
            history.append(Operation(process, "write", (key, number), None, *slot))
            continue
        read = [source[each] for each in earlier if source.get(each, each) != each]
        required = {
            Guarantee.READ_YOUR_WRITES: earlier,
            Guarantee.MONOTONIC_READS: read,
            Guarantee.MONOTONIC_WRITES: [each for effect in read for each in before[effect]],
            Guarantee.WRITES_FOLLOW_READS: [
                source[each] for effect in read for each in before[effect] if source.get(each, each) != each
            ],
            Guarantee.CAUSAL_CONVERGENCE: causes[number],
        }[guarantee]
        writes = [each for each in range(number) if history[each].f == "write"]
        shown = [each for each in writes if each in required or rng.random() < 0.2]
        shown = [each for each in shown if history[each].argument[0] == key]  # type: ignore[index]
        if shown:
            source[number] = shown[-1]
            causes[number] |= {shown[-1]} | causes[shown[-1]]
        history.append(Operation(process, "read", (key, None), (key, shown[-1] if shown else None), *slot))
    return history
