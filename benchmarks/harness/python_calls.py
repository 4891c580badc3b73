"""The client process of the benchmark `postgresql`. It imports no other benchmark, so that any release can run it.

Its arguments are `ostraka ENDPOINT` or `postgresql URL`. For each input line with the name of an operation, it prints
the microseconds of CPU time for one execution, or `nan` if the system lacks the operation.
"""

from __future__ import annotations

import asyncio
import importlib
import itertools
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import astuple, dataclass
from functools import partial
from typing import Any, Final

from ostraka.client import AsyncClient, Client, Transaction
from ostraka.recipes import Saga, Step

ROWS: Final = 1000
PAGE: Final = 100
STEPS: Final = 20
THREADS: Final = 32
WAITING_RUNS: Final = 20
WAIT_TIMEOUT: Final = 3600  # Seconds. No run waits that long.
SAVE_PAUSE: Final = 0.1  # Seconds in which a system saves the end of a step.
VALUE: Final = bytes(256)
UPSERT_PAIR: Final = "insert into pairs values (%s, %s) on conflict (key) do update set value = excluded.value"

REPETITIONS: Final = {
    "a put": 300,
    "a get": 500,
    "a transaction that reads and writes two keys": 100,
    "a transaction with 100 puts": 10,
    "a scan of 1,000 keys": 3,
    "a scan of 1,000 rows": 3,
    "a saga with one step": 10,
    "a saga with 21 steps": 5,
    "20 sagas with one wait each": 1,
    "1,000 gets by 32 threads": 1,
    "1,000 gets in turn, with asyncio": 1,
}
Operations = dict[str, Callable[[], object]]
numbers: Final = itertools.count()
steps_called: Final = threading.Semaphore(0)  # The steps before and after a wait release it.


@dataclass
class User:
    id: int
    city: str
    email: str


USERS: Final = [User(number, f"city {number % 7}", f"{number}@example.com") for number in range(ROWS)]


def next_key() -> str:
    return f"pairs/{next(numbers) % ROWS:04}"


def new_saga(steps: int) -> Saga:
    def new_step(number: int) -> Callable[[object], int]:
        def step(_: object) -> int:
            return number

        step.__name__ = f"step_{number}"
        return step

    saga = Saga(f"of-{steps}")
    for number in range(steps):
        saga.step(new_step(number))
    return saga


def start_and_signal(start: Callable[[str], object], signal: Callable[[str], object]) -> None:
    """Start runs in turn, and then send each its event. The pauses make sure that all runs wait, and that all end."""
    run_ids = [str(next(numbers)) for _ in range(WAITING_RUNS)]
    for call in (start, signal):
        for run_id in run_ids:
            call(run_id)
            if not steps_called.acquire(timeout=60):  # A failed run must not hang the benchmark.
                raise TimeoutError(f"the run {run_id} has not reached its next step")
        time.sleep(SAVE_PAUSE)


@contextmanager
def with_waiting_saga(endpoint: str) -> Iterator[Operations]:
    """The worker has a client of its own, so that its watch does not affect the other operations."""
    if not hasattr(Saga, "signal"):  # An old release.
        yield {}
        return
    saga = Saga("waiting")

    @saga.step
    def before(step: Step) -> None:
        step.wait_after("answer", timeout=WAIT_TIMEOUT)
        steps_called.release()

    @saga.step
    def after(step: Step) -> None:
        assert step.events["answer"] == 1
        steps_called.release()

    with ThreadPoolExecutor(1) as pool, Client(endpoint) as client:
        pool.submit(saga.work, client)
        start, signal = partial(saga.start, client), lambda run_id: saga.signal(client, run_id, "answer", 1)
        yield {"20 sagas with one wait each": partial(start_and_signal, start, signal)}


@contextmanager
def with_ostraka(endpoint: str) -> Iterator[Operations]:
    client = Client(endpoint)
    users = client.collection("users", User, key="id")
    for user in USERS:
        users.put(user)
    short_saga = new_saga(1)
    long_saga = new_saga(STEPS + 1)

    @client.transactional
    def swap(t: Transaction) -> None:
        one = t.get(next_key())
        other = t.get(next_key())
        assert one is not None and other is not None
        t.put(one.key, other.value)
        t.put(other.key, one.value)

    @client.transactional
    def put_many(t: Transaction) -> None:
        for _ in range(PAGE):
            t.put(next_key(), VALUE)

    def get_share(thread: int) -> None:
        for _ in range(thread, ROWS, THREADS):
            client.get(next_key())

    async def get_in_turn() -> None:
        async with AsyncClient(endpoint) as other:
            for _ in range(ROWS):
                await other.get(next_key())

    with client, ThreadPoolExecutor(THREADS) as pool, with_waiting_saga(endpoint) as waiting:
        yield waiting | {
            "a put": lambda: client.put(next_key(), VALUE),
            "a get": lambda: client.get(next_key()),
            "a transaction that reads and writes two keys": swap,
            "a transaction with 100 puts": put_many,
            "a scan of 1,000 keys": lambda: list(client.scan(prefix="pairs/")),
            "a scan of 1,000 rows": lambda: list(users.scan()),
            "a saga with one step": lambda: short_saga.run(client, str(next(numbers))),
            "a saga with 21 steps": lambda: long_saga.run(client, str(next(numbers))),
            "1,000 gets by 32 threads": lambda: list(pool.map(get_share, range(THREADS))),
            "1,000 gets in turn, with asyncio": lambda: asyncio.run(get_in_turn()),
        }


@contextmanager
def with_dbos(url: str) -> Iterator[Operations]:
    module = importlib.import_module("dbos")
    dbos = module.DBOS
    dbos(config={"name": "bench", "system_database_url": url, "log_level": "ERROR", "run_admin_server": False})

    def step(number: int) -> int:
        return number

    def run(count: int) -> None:
        for number in range(count):
            durable_step(number)

    def announce() -> None:
        steps_called.release()

    def run_with_wait() -> None:
        durable_announce()
        assert dbos.recv("answer", WAIT_TIMEOUT) == 1
        durable_announce()

    def start(run_id: str) -> None:
        with module.SetWorkflowID(run_id):
            dbos.start_workflow(waiting_workflow)

    durable_step, durable_announce = map(dbos.step(), (step, announce))
    workflow, waiting_workflow = map(dbos.workflow(), (run, run_with_wait))
    dbos.launch()
    try:
        yield {
            "a saga with one step": partial(workflow, 1),
            "a saga with 21 steps": partial(workflow, STEPS + 1),
            "20 sagas with one wait each": partial(
                start_and_signal, start, partial(dbos.send, message=1, topic="answer")
            ),
        }
    finally:
        dbos.destroy()


@contextmanager
def with_postgresql(url: str) -> Iterator[Operations]:
    connection = importlib.import_module("psycopg").connect(url, autocommit=True)
    connection.execute("create table pairs (key text primary key, value bytea)")
    connection.execute("create table users (id bigint primary key, city text, email text)")
    connection.cursor().executemany("insert into users values (%s, %s, %s)", map(astuple, USERS))

    def get() -> Any:
        return connection.execute("select * from pairs where key = %s", (next_key(),)).fetchone()

    def swap() -> None:
        with connection.transaction():
            one = get()
            other = get()
            connection.execute(UPSERT_PAIR, (one[0], other[1]))
            connection.execute(UPSERT_PAIR, (other[0], one[1]))

    def put_many() -> None:
        with connection.transaction():
            connection.cursor().executemany(UPSERT_PAIR, [(next_key(), VALUE) for _ in range(PAGE)])

    with closing(connection), with_dbos(url) as workflows:
        yield workflows | {
            "a put": lambda: connection.execute(UPSERT_PAIR, (next_key(), VALUE)),
            "a get": get,
            "a transaction that reads and writes two keys": swap,
            "a transaction with 100 puts": put_many,
            "a scan of 1,000 keys": lambda: connection.execute("select * from pairs order by key").fetchall(),
            "a scan of 1,000 rows": lambda: [
                User(*row) for row in connection.execute("select * from users order by id")
            ],
        }


def cpu_microseconds(operation: Callable[[], object], times: int) -> float:
    start = time.process_time()
    for _ in range(times):
        operation()
    return (time.process_time() - start) * 1e6 / times


def main(system: str, address: str) -> None:
    with {"ostraka": with_ostraka, "postgresql": with_postgresql}[system](address) as operations:
        cpu_microseconds(operations["a put"], ROWS)  # Creates the keys.
        for name in map(str.strip, sys.stdin):
            print(cpu_microseconds(operations[name], REPETITIONS[name]) if name in operations else math.nan, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
