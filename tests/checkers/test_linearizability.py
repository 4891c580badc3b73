"""Tests of the linearizability checker: histories with known verdicts, and comparison with exhaustive search."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from ostraka.checkers.history import Operation, Type, ends
from ostraka.checkers.linearizability import check
from ostraka.checkers.models import (
    IMPOSSIBLE,
    CasRegister,
    Cell,
    Counter,
    GrowOnlySet,
    Independent,
    Model,
    MultiRegister,
    Mutex,
    Queue,
    Register,
)

pytestmark = pytest.mark.medium


def op(f: str, argument: object, result: object, call: int, answer: int | None, process: int = 1) -> Operation:
    return Operation(process, f, argument, result, call, answer, Type.INFO if answer is None else Type.OK)


def write(value: str, call: int, answer: int | None, client: int = 1) -> Operation:
    return op("write", value, None, call, answer, client)


def read(value: str | None, call: int, answer: int | None, client: int = 2) -> Operation:
    return op("read", None, value, call, answer, client)


GOOD = {
    "nothing happened": [],
    "a read before any write": [read(None, 1, 2), write("a", 3, 4)],
    "a read during a write sees the old value": [write("a", 1, 4), read(None, 2, 3)],
    "a read during a write sees the new value": [write("a", 1, 4), read("a", 2, 3)],
    "concurrent writes in either order": [write("a", 1, 4), write("b", 2, 3, 3), read("a", 5, 6)],
    "an open write that took effect late": [write("a", 1, None), read(None, 2, 3), read("a", 8, 9)],
    "an open write that never did": [write("a", 1, None), write("b", 2, 3), read("b", 4, 5), read("b", 6, 7)],
    "answer and call at the same instant count as concurrent": [write("a", 1, 3), read(None, 3, 4)],
}
BAD = {
    "a stale read": [write("a", 1, 2), write("b", 3, 4), read("a", 5, 6)],
    "a value from nowhere": [write("a", 1, 2), read("z", 3, 4)],
    "a lost write": [write("a", 1, 2), read(None, 3, 4)],
    "new, then old": [write("a", 1, 9), read("a", 2, 3), read(None, 4, 5)],
    "a read of a write that was not yet called": [read("a", 1, 2), write("a", 3, 4)],
    "an open write that comes and goes": [write("a", 1, None), write("b", 2, 3), read("a", 4, 5), read("b", 6, 7)],
}
REGISTERS = {"by zones": Register(), "by search": CasRegister()}


@pytest.mark.parametrize("model", REGISTERS.values(), ids=REGISTERS)
@pytest.mark.parametrize("name", sorted(GOOD))
def test_good(name: str, model: Model) -> None:
    verdict = check(GOOD[name], model)
    assert verdict.holds, verdict


@pytest.mark.parametrize("model", REGISTERS.values(), ids=REGISTERS)
@pytest.mark.parametrize("name", sorted(BAD))
def test_bad(name: str, model: Model) -> None:
    verdict = check(BAD[name], model)
    assert verdict.holds is False
    assert verdict.culprits, "a violation names the operations"
    assert check(verdict.culprits, model).holds is False, "which are one by themselves"


def test_what_an_adapter_means_is_part_of_the_model() -> None:
    refused = Operation(1, "cas", ("a", "b"), None, 3, 4, Type.FAIL)
    history = [op("write", "a", None, 1, 2), refused]
    assert check(history, CasRegister()).holds, "it did not happen, and says no more"
    assert check(history, CasRegister(failed_cas_answers=True)).holds is False, "it found another value than a"
    assert check([write("a", 1, 2), read(None, 3, 4)], CasRegister(nil_reads_anything=True)).holds
    assert check([read("0", 1, 2)], CasRegister(initial="0")).holds


# Random histories.


def exhaustive(history: list[Operation], model: Model) -> bool:
    """Reference checker: tries every operation that can come next, without any reduction."""
    happened = [each for each in history if each.type is not Type.FAIL]
    seen = set()

    def leads(left: frozenset[int], state: object) -> bool:
        if all(happened[number].answered is None for number in left):
            return True
        if (left, state) in seen:
            return False
        seen.add((left, state))
        limit = min(ends(happened[number]) for number in left)
        for number in left:
            if happened[number].called <= limit:
                after = model.step(state, happened[number])
                if after is not IMPOSSIBLE and leads(left - {number}, after):
                    return True
        return False

    return leads(frozenset(range(len(happened))), model.initial)


Draw = Callable[[random.Random], tuple[str, object, object]]


def some_register(rng: random.Random) -> tuple[str, object, object]:
    value = rng.choice("ab")
    return ("write", value, None) if rng.getrandbits(1) else ("read", None, rng.choice(("a", "b", None)))


def some_cas(rng: random.Random) -> tuple[str, object, object]:
    if rng.getrandbits(1):
        return some_register(rng)
    pair = (rng.choice(("a", None)), rng.choice("ab"))
    return "cas", pair, pair


def some_cell(rng: random.Random) -> tuple[str, object, object]:
    f = rng.choice(("put", "get", "append", "delete", "get"))
    return f, rng.choice("ab"), rng.choice(("a", "b", "ab", "aa", None)) if f == "get" else None


def some_set(rng: random.Random) -> tuple[str, object, object]:
    told = tuple(x for x in (1, 2) if rng.getrandbits(1))
    return ("add", rng.choice((1, 2)), None) if rng.getrandbits(1) else ("read", None, told)


def some_queue(rng: random.Random) -> tuple[str, object, object]:
    return ("enqueue", rng.choice((1, 2)), None) if rng.getrandbits(1) else ("dequeue", None, rng.choice((1, 2, None)))


def some_counter(rng: random.Random) -> tuple[str, object, object]:
    if rng.getrandbits(1):
        return "add", 1, rng.choice((None, 2, 3))
    return "read", None, rng.choice((0, 1, 2))


def some_mutex(rng: random.Random) -> tuple[str, object, object]:
    return rng.choice(("acquire", "release")), None, None


def some_transaction(rng: random.Random) -> tuple[str, object, object]:
    asked = tuple((rng.choice("rw"), rng.choice("xy"), rng.choice((1, 2))) for _ in range(2))
    told = tuple((f, key, rng.choice((1, 2, None)) if f == "r" else value) for f, key, value in asked)
    return "txn", asked, told


KINDS: dict[str, tuple[Model, Draw]] = {
    "register": (Register(), some_register),
    "cas-register": (CasRegister(), some_cas),
    "cell": (Cell(), some_cell),
    "set": (GrowOnlySet(), some_set),
    "queue": (Queue(), some_queue),
    "counter": (Counter(), some_counter),
    "mutex": (Mutex(), some_mutex),
    "multi-register": (MultiRegister(), some_transaction),
}


@pytest.fixture(params=["written once", "search"])
def way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Some histories need no search, and some objects have a search of their own: `search` tests the general one."""
    if request.param == "search":
        monkeypatch.setattr("ostraka.checkers.linearizability.check_written_once", lambda *_: None)
        monkeypatch.setattr("ostraka.checkers.linearizability.model_search", lambda *_: None)
    return str(request.param)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_agrees_with_exhaustive_search_on_small_random_histories(kind: str, way: str) -> None:
    model, draw = KINDS[kind]
    rng = random.Random(f"linearizability of a {kind}")
    verdicts = {True: 0, False: 0}
    for _ in range(600):
        history = []
        for process in range(1 + rng.getrandbits(2) + rng.getrandbits(1)):
            call = rng.getrandbits(3)
            answer = None if rng.getrandbits(2) == 0 else call + rng.getrandbits(2)
            owner = process % 2 if model.tells_processes else process
            history.append(op(*draw(rng), call, answer, owner))
        verdict = check(history, model)
        assert verdict.holds == exhaustive(history, model), "\n".join(map(str, history))
        if not verdict.holds:
            assert not exhaustive(list(verdict.culprits), model), "the culprits alone are a violation"
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 50, f"the histories are too much alike: {verdicts}"


def test_agrees_with_exhaustive_search_where_registers_are_written_once(way: str) -> None:
    rng = random.Random("zones")
    verdicts = {True: 0, False: 0}
    for _ in range(1000):
        free = ["a", "b", "c", "d"]
        history = []
        for client in range(5):
            call = rng.getrandbits(3)
            answer = None if rng.getrandbits(2) == 0 else call + rng.getrandbits(2)
            value = rng.choice(["a", "b", "c", "d", None])
            if value in free and rng.getrandbits(1):
                free.remove(value)
                history.append(write(value, call, answer, client))
            else:
                history.append(read(value, call, answer, client))
        verdict = check(history)
        assert verdict.holds == exhaustive(history, Register()), "\n".join(map(str, history))
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 50, f"the histories are too much alike: {verdicts}"


@pytest.mark.parametrize("kind", ["queue", "set"])
def test_agrees_with_exhaustive_search_where_elements_are_written_once(kind: str, way: str) -> None:
    """The operations take effect in an order, and some results are wrong."""
    model = KINDS[kind][0]
    rng = random.Random(f"once: {kind}")
    verdicts = {True: 0, False: 0}
    for _ in range(600):
        elements: list[int] = []
        history = []
        for number in range(6 - (kind == "set")):
            call = 2 * number - rng.randrange(8)
            answer: int | None = 2 * number + rng.randrange(6)
            if rng.random() < 0.5:
                elements.append(number)
                answer = None if rng.randrange(8) == 0 else answer
                history.append(op("enqueue" if kind == "queue" else "add", number, None, call, answer, number))
            elif kind == "queue":
                shown = elements.pop(-rng.getrandbits(1)) if elements and rng.randrange(5) else None
                history.append(op("dequeue", None, shown, call, answer, number))
            else:
                seen = tuple([each for each in elements if rng.randrange(8)])
                history.append(op("read", None, seen, call, answer, number))
        verdict = check(history, model)
        assert verdict.holds == exhaustive(history, model), "\n".join([*map(str, history), str(verdict)])
        if not verdict.holds:
            assert not exhaustive(list(verdict.culprits), model), "the culprits alone are a violation"
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 50, f"the histories are too much alike: {verdicts}"


# Histories that are nearly right.


Act = Callable[[random.Random, dict[object, object]], tuple[str, object, object]]
"""A function that does an operation on the state of an object, and returns `f`, the argument and the result."""


def on_register(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    if rng.getrandbits(1):
        return "read", None, state.get(0)
    old, state[0] = state.get(0), rng.randrange(3)
    return ("cas", (old, state[0]), None) if rng.getrandbits(1) else ("write", state[0], None)


def on_queue(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    queue = state.setdefault(0, [])
    assert isinstance(queue, list)
    if rng.getrandbits(1):
        queue.append(rng.randrange(3))
        return "enqueue", queue[-1], None
    return "dequeue", None, queue.pop(0) if queue else None


def on_set(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    if rng.getrandbits(1):
        state[new := rng.randrange(4)] = True
        return "add", new, None
    return "read", None, tuple(state)


def on_counter(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    value = state.get(0, 0)
    assert isinstance(value, int)
    if rng.getrandbits(1):
        return "read", None, value
    amount = rng.choice((1, 2, 2, 3))
    state[0] = value + amount
    return "add", amount, rng.choice((None, amount))


def on_signed_counter(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    """Additions may be negative, and some of them return the new value."""
    f, argument, result = on_counter(rng, state)
    if f == "add" and rng.randrange(3) == 0:
        assert isinstance(argument, int)
        assert isinstance(state[0], int)
        state[0] -= 2 * argument
        return f, -argument, rng.choice((None, state[0]))
    return f, argument, result


def on_registers(rng: random.Random, state: dict[object, object]) -> tuple[str, object, object]:
    asked, told = [], []
    for _ in range(rng.randrange(1, 4)):
        key = rng.choice("xyz")
        f = rng.choice("rrw")
        if f == "w":
            state[key] = rng.randrange(2)
        asked.append((f, key, state[key] if f == "w" else None))
        told.append((f, key, state.get(key)))
    return "txn", tuple(asked), tuple(told)


ACTS: dict[str, tuple[Model, Act]] = {
    "cas-register": (CasRegister(), on_register),
    "queue": (Queue(), on_queue),
    "set": (GrowOnlySet(), on_set),
    "counter": (Counter(), on_counter),
    "signed counter": (Counter(), on_signed_counter),
    "multi-register": (MultiRegister(), on_registers),
}


def nearly_right(rng: random.Random, act: Act) -> list[Operation]:
    """A history of a few clients. Some calls fail or have no answer, and one answer may come from another state."""
    state: dict[object, object] = {}
    other: dict[object, object] = {}
    moments = []
    for client in range(rng.randrange(2, 5)):
        now = -10
        for _ in range(rng.randrange(1, 5)):
            call = now + rng.randrange(1, 4)
            effect = call + rng.randrange(8)
            now = effect + rng.randrange(8)
            moments.append((effect, client, call, now))
    history = []
    wrong = rng.randrange(2 * len(moments))
    for number, (_, client, call, answer) in enumerate(sorted(moments)):
        fate = rng.randrange(12)
        if fate == 0:
            f, argument, _ = act(rng, other)
            history.append(Operation(client, f, argument, None, call, answer, Type.FAIL))
            continue
        f, argument, result = act(rng, other if number == wrong else state)
        if fate == 1:
            history.append(Operation(10 + number, f, argument, None, call, None, Type.INFO))
        else:
            history.append(Operation(client, f, argument, result, call, answer))
    return history


@pytest.mark.slow
@pytest.mark.parametrize("kind", ACTS)
def test_agrees_with_exhaustive_search_on_nearly_right_histories(kind: str, way: str) -> None:
    model, act = ACTS[kind]
    rng = random.Random(f"nearly right: {kind}")
    verdicts = {True: 0, False: 0}
    for _ in range(1500):
        history = nearly_right(rng, act)
        verdict = check(history, model)
        assert verdict.holds == exhaustive(history, model), "\n".join([*map(str, history), str(verdict)])
        if not verdict.holds:
            assert not exhaustive(list(verdict.culprits), model), "the culprits alone are a violation"
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 100, f"the histories are too much alike: {verdicts}"


@pytest.mark.parametrize("many_values", [0, 500])
def test_agrees_with_exhaustive_search_on_transactions_without_an_answer(
    many_values: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A third of the calls have no answer. Half of these took effect, and a few of the others did not."""
    monkeypatch.setattr("ostraka.checkers.search.model_search.MAX_VALUES_WITH_OWN_BITS", many_values)
    rng = random.Random(f"transactions without an answer: {many_values}")
    verdicts = {True: 0, False: 0}
    for _ in range(300):
        state: dict[object, object] = {}
        history = []
        for number in range(8):
            lost = rng.randrange(3) == 0
            _, asked, told = on_registers(rng, state if rng.randrange(2 if lost else 5) else dict(state))
            call, answer = 3 * number - rng.randrange(8), 3 * number + rng.randrange(8)
            history.append(op("txn", asked, None if lost else told, call, None if lost else answer, number))
        verdict = check(history, MultiRegister())
        assert verdict.holds == exhaustive(history, MultiRegister()), "\n".join([*map(str, history), str(verdict)])
        if not verdict.holds:
            assert not exhaustive(list(verdict.culprits), MultiRegister()), "the culprits alone are a violation"
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 30, f"the histories are too much alike: {verdicts}"


def test_agrees_with_exhaustive_search_on_mutexes(way: str) -> None:
    """Processes acquire and release the mutex in turns; some do not wait, or never release it."""
    rng = random.Random("mutexes")
    verdicts = {True: 0, False: 0}
    for _ in range(3000):
        history = []
        now = 0
        free = [0] * 3
        for _ in range(rng.randrange(1, 5)):
            process = rng.randrange(3)
            now = max(now - rng.choice((0, 0, 0, 4)), free[process])
            for f in ("acquire", "release") if rng.randrange(8) else ("acquire",):
                call, effect = max(now - rng.randrange(4), free[process] + 1), now + rng.randrange(1, 3)
                now = max(effect, call)
                free[process] = now + rng.randrange(4)
                fate = rng.randrange(16)
                lost = fate == 0
                kind = Type.FAIL if fate == 1 else Type.INFO if lost else Type.OK
                history.append(Operation(process, f, None, None, call, None if lost else free[process], kind))
                if lost:
                    free[process] = 1000
        verdict = check(history, Mutex())
        assert verdict.holds == exhaustive(history, Mutex()), "\n".join([*map(str, history), str(verdict)])
        if not verdict.holds:
            assert not exhaustive(list(verdict.culprits), Mutex()), "the culprits alone are a violation"
        verdicts[bool(verdict.holds)] += 1
    assert min(verdicts.values()) > 100, f"the histories are too much alike: {verdicts}"


# Long histories.


def atomic_history(rng: random.Random, keys: int, clients: int, count: int, loses: int) -> list[Operation]:
    """A linearizable history of a store: each operation takes effect at an instant between its call and its answer."""
    cells: dict[int, object] = {}
    history: list[Operation] = []
    plans = []  # (instant, client, call, answer)
    for client in range(clients):
        now = rng.getrandbits(6)
        for _ in range(count // clients):
            now += 1 + rng.getrandbits(5)
            call, effect = now, now + rng.getrandbits(7)
            now = effect + rng.getrandbits(7)
            plans.append((effect, client, call, None if loses and rng.randrange(loses) == 0 else now))
    for number, (_, client, call, answer) in enumerate(sorted(plans)):
        key = rng.randrange(keys)
        f = rng.choice(("get", "put", "cas"))
        old = cells.get(key)
        value: object = None
        result: object = None
        if f == "get":
            result = old
        elif f == "put":
            value = cells[key] = rng.randrange(5)
        else:
            value = (old, number)
            cells[key] = number
        # An open operation may have taken effect or not; here all have, and the checker must find out.
        told = None if answer is None else (key, result)
        history.append(op(f, (key, value), told, call, answer, client))
    return history


def test_ten_thousand_operations_on_ten_keys_are_checked_without_a_false_alarm() -> None:
    history = atomic_history(random.Random(1), keys=10, clients=20, count=10_000, loses=0)
    assert check(history, Independent(Cell())).holds


def test_a_stale_read_is_found_among_thousands() -> None:
    history = atomic_history(random.Random(2), keys=10, clients=20, count=5_000, loses=200)
    assert check(history, Independent(Cell())).holds
    wrong = next(i for i, each in enumerate(history) if i > 4000 and each.f == "get" and each.result)
    history[wrong] = op(
        "get", (7, None), (7, "a value from nowhere"), history[wrong].called, history[wrong].answered, 0
    )
    verdict = check(history, Independent(Cell()))
    assert verdict.holds is False
    assert verdict.why.startswith("7: ")
    assert any(each.result == "a value from nowhere" for each in verdict.culprits)


def test_a_hard_part_does_not_hide_a_violation_in_another() -> None:
    """Key 1 has so many concurrent appends that its search would take for ever."""
    hard = [op("append", (1, c), None, 0, 1000, i) for i, c in enumerate("abcdefghijklmnopqrstuvwx")]
    hard.append(op("get", (1, None), (1, "xwvutsrqponmlkjihgfedcb"), 1001, 1002, 99))
    bad = [op("put", (2, "a"), None, 0, 1), op("get", (2, None), (2, None), 2, 3)]
    verdict = check(hard + bad, Independent(Cell()), most_configurations=400_000)
    assert verdict.holds is False, verdict
    verdict = check(hard, Independent(Cell()), most_steps=100_000)
    assert verdict.holds is None
    assert "of 1 was ended" in verdict.why


def test_the_counterexample_of_a_stale_read_is_small() -> None:
    history = []
    for n in range(1000):
        history += [write("abc"[n % 3], 4 * n, 4 * n + 7, n % 2), read("abc"[n % 3], 4 * n + 6, 4 * n + 9, 2 + n % 2)]
    assert check(history).holds
    history[-1] = read("b", 4000, 4002)
    verdict = check(history)
    assert history[-1] in verdict.culprits
    assert len(verdict.culprits) < 12
    assert check(verdict.culprits).holds is False


def test_the_search_ends_when_it_is_told_to() -> None:
    history = [op("append", c, None, 0, 1000, i) for i, c in enumerate("abcdefghijklmnopqrstuvwx")]
    history.append(op("get", None, "nothing like it", 1001, 1002, 99))
    assert check(history, Cell(), go_on=lambda: False).holds is None


def test_a_long_history_with_many_open_writes_is_checked_quickly() -> None:
    history = []
    expected = None
    for i in range(600):
        lost = i % 7 == 0
        history.append(write(f"v{i}", 10 * i, None if lost else 10 * i + 14, i % 3))
        expected = expected if lost else f"v{i}"
        history.append(read(expected, 10 * i + 15, 10 * i + 16, 4))
    assert check(history).holds
    assert check(history, CasRegister()).holds
