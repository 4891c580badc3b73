"""Compares collections with PostgreSQL's tables, and sagas with DBOS: the client's CPU time for one operation.

Each system is one server on loopback, with one blocking client. The table has 1,000 rows and two
indexes, one of them unique. Rows of both systems become dataclasses. A step does nothing but return a number. Its time
is the difference between runs of 21 steps and of 1, divided by 20, so it leaves out the begin and the end of a run.
The systems take turns, and the medians count. Without PostgreSQL, psycopg or DBOS, the row says how to install them.
"""

from __future__ import annotations

import importlib
import itertools
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import astuple, dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.systems import find_ostraka
from ostraka.client import Client, unique
from ostraka.harness.cluster import free_ports
from ostraka.recipes import Saga

ROWS, PAGE, STEPS = 1000, 100, 20
UPSERT = """insert into users values (%s, %s, %s)
    on conflict (id) do update set city = excluded.city, email = excluded.email"""
Operations = dict[str, Callable[[], object]]
numbers = itertools.count()


@dataclass
class User:
    id: int
    city: str
    email: str


def changed_user() -> User:
    number = next(numbers)
    return User(number % ROWS, f"city {number % 7}", f"{number}@example.org")


def operations_of_ostraka(client: Client) -> Operations:
    users = client.collection("users", User, key="id", indexes=["city", unique("email")])

    def new_step(number: int) -> Callable[[object], int]:
        def step(_: object) -> int:
            return number

        step.__name__ = f"step_{number}"
        return step

    sagas = {count: Saga(f"of-{count}") for count in (1, STEPS + 1)}
    for count, saga in sagas.items():
        for number in range(count):
            saga.step(new_step(number))
    return {
        "put": lambda: users.put(changed_user()),
        "page": lambda: users.page(PAGE, index="city", prefix="city 1"),
        "short run": lambda: sagas[1].run(client, str(next(numbers))),
        "long run": lambda: sagas[STEPS + 1].run(client, str(next(numbers))),
    }


def operations_of_postgresql(connection: Any, dbos: Any) -> Operations:
    connection.execute("create table users (id bigint primary key, city text, email text unique)")
    connection.execute("create index on users (city, id)")

    def page() -> list[User]:
        found = connection.execute("select * from users where city = %s order by id limit %s", ("city 1", PAGE))
        return [User(*row) for row in found]

    def step(number: int) -> int:
        return number

    def run(count: int) -> None:
        for number in range(count):
            durable_step(number)

    durable_step, workflow = dbos.step()(step), dbos.workflow()(run)
    dbos.launch()
    return {
        "put": lambda: connection.execute(UPSERT, astuple(changed_user())),
        "page": page,
        "short run": partial(workflow, 1),
        "long run": partial(workflow, STEPS + 1),
    }


def find_pg_ctl() -> str | None:
    folders = [os.environ["PATH"], *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    return shutil.which("pg_ctl", path=os.pathsep.join(folders))


@contextmanager
def postgresql(program: str) -> Iterator[str]:
    """Run a server, and give its URL. It refuses to run as root."""
    user, [port] = "postgres" if os.getuid() == 0 else None, free_ports(1)
    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, user)
        control = partial(subprocess.run, user=user, cwd=data, check=True, stdout=subprocess.DEVNULL)
        control([program, "init", "-D", data, "-o", "--auth trust --username postgres --encoding UTF8"])
        control([program, "start", "-D", data, "-o", f"-h 127.0.0.1 -p {port} -k {data}"])
        try:
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        finally:
            control([program, "stop", "-D", data, "-m", "immediate"])


def cpu_milliseconds(operation: Callable[[], object], times: int) -> float:
    start = time.process_time()
    for _ in range(times):
        operation()
    return (time.process_time() - start) * 1000 / times


def compare(systems: dict[str, Operations], rounds: int) -> None:
    found: dict[tuple[str, str], list[float]] = {}
    for operations in systems.values():
        cpu_milliseconds(operations["put"], ROWS)
    for _, (name, operations) in itertools.product(range(rounds), systems.items()):
        short, long = (cpu_milliseconds(operations[each], 10) for each in ("short run", "long run"))
        for row, milliseconds in {
            "a page of 100 rows by an index": cpu_milliseconds(operations["page"], 50),
            "a put with two indexes": cpu_milliseconds(operations["put"], 200),
            "a saga's step": (long - short) / STEPS,
            "a run with one step": short,
        }.items():
            found.setdefault((row, name), []).append(milliseconds)
    print(f"| CPU time of the client, ms | {' | '.join(systems)} |\n|---|---:|---:|")
    for row in dict.fromkeys(row for row, _ in found):
        print(f"| {row} |", *(f"{statistics.median(found[row, name]):.2f} |" for name in systems))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=5, help="how often each is measured (5)")
    options = parser.parse_args()
    program, has_libraries = find_pg_ctl(), all(map(find_spec, ("dbos", "psycopg")))
    if program is None:
        print("Left out: PostgreSQL is missing. On Debian, `apt-get install postgresql` installs it.")
    if not has_libraries:
        print(f"Left out: DBOS or psycopg is missing. Run `{sys.executable} -m pip install dbos 'psycopg[binary]'`.")
    if program is None or not has_libraries:
        return
    dbos, psycopg = importlib.import_module("dbos").DBOS, importlib.import_module("psycopg")
    with (
        Cluster(find_ostraka(), 1) as cluster,
        Client(cluster.endpoints) as client,
        postgresql(program) as url,
        closing(psycopg.connect(url, autocommit=True)) as connection,
    ):
        dbos(config={"name": "bench", "system_database_url": url, "log_level": "ERROR", "run_admin_server": False})
        try:
            rivals = operations_of_postgresql(connection, dbos)
            compare({"Ostraka": operations_of_ostraka(client), "PostgreSQL, DBOS": rivals}, options.rounds)
        finally:
            dbos.destroy()
