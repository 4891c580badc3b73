"""Compares the README's web service on a directory with the same one on SQLite, on PostgreSQL, and without a store.

FastAPI runs under uvicorn. Its table has a key and one index, and all stores sync each write. PostgreSQL has its
default settings, and each worker a pool of psycopg. A round inserts ten rows for each guest, gets each row, and finds
as many guests. The services take turns, the first round warms up, and the medians count. The CPU time is that of the
workers and the store together. The callers share their cores, and check each answer.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from statistics import median

import psutil

from benchmarks.harness.cluster import DATA, REPOSITORY, until
from benchmarks.harness.driver import LoadFailed
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.service_load import Request, requests_of_round, send_all
from benchmarks.harness.slices import ratio_cell
from benchmarks.harness.usage import IN_MEMORY, cpu_us, file_system
from benchmarks.suite.postgresql import find_pg_ctl, postgresql
from ostraka.harness.cluster import HOST, free_ports

STORES = {"none": "no store", "sqlite": "SQLite", "postgresql": "PostgreSQL", "directory": "a directory"}
SCHEMA = "create table bookings (seat integer primary key, guest text); create index guests on bookings (guest)"
WORKER_STARTED = "Application startup complete"

Figures = Mapping[str, Mapping[str, list[float]]]
"""For each kind of request and each store, the figures of all rounds."""


@dataclass(frozen=True)
class Service:
    port: int
    parents: list[psutil.Process]  # uvicorn, and the store's server if it has one.

    def measure(self, requests: Sequence[Request], callers: int) -> tuple[float, float]:
        """The microseconds of CPU time for a request, and the requests per second."""
        before, began = self._cpu_times(), time.monotonic()
        asyncio.run(send_all(self.port, requests, callers))
        seconds = time.monotonic() - began
        used = sum(now - before.get(pid, 0) for pid, now in self._cpu_times().items())
        return used / len(requests), len(requests) / seconds

    def _cpu_times(self) -> dict[int, int]:
        times = {}
        for parent in self.parents:
            for process in (parent, *parent.children(recursive=True)):
                with suppress(OSError):  # PostgreSQL has processes that soon end.
                    times[process.pid] = cpu_us(process.pid)
        return times


@contextmanager
def running_service(store: str, workers: int) -> Iterator[Service]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="service-", dir=DATA)))
        address, parents = str(folder / "data"), []
        if store == "sqlite":
            with closing(sqlite3.connect(address)) as connection:
                connection.executescript(f"pragma journal_mode = wal; {SCHEMA}")
        elif store == "postgresql":
            address, server = start_postgresql(stack)
            parents.append(server)
        [port], log = free_ports(1), folder / "log"
        command = [sys.executable, "-m", "uvicorn", "benchmarks.harness.service_app:app", "--no-access-log"]
        process = subprocess.Popen(
            [*command, f"--port={port}", f"--workers={workers}"],
            cwd=REPOSITORY,
            env=os.environ | {"SERVICE_STORE": store, "SERVICE_ADDRESS": address},
            stderr=stack.enter_context(log.open("w")),
        )
        stack.callback(process.wait)
        stack.callback(process.terminate)
        until(lambda: is_serving(process, log, workers, port) or None, 0.05)
        yield Service(port, [psutil.Process(process.pid), *parents])


def is_serving(uvicorn: subprocess.Popen[bytes], log: Path, workers: int, port: int) -> bool:
    """Raises LoadFailed."""
    text = log.read_text()
    if uvicorn.poll() is not None or "Traceback" in text:
        raise LoadFailed(f"the service did not start:\n{text}")
    with socket.socket() as probe:  # A worker listens only after it has logged its start.
        return text.count(WORKER_STARTED) >= workers and probe.connect_ex((HOST, port)) == 0


def needs_of_postgresql() -> Iterator[str]:
    """Each reason for which PostgreSQL can't be measured, with the next step."""
    if find_pg_ctl() is None:
        yield "PostgreSQL is missing. On Debian, `apt-get install postgresql` installs it."
    if find_spec("psycopg_pool") is None:
        yield f"psycopg's pool is missing. Run `{sys.executable} -m pip install 'psycopg[binary,pool]'`."
    if file_system(Path(tempfile.gettempdir())) in IN_MEMORY:
        yield "PostgreSQL's data would be in memory, where syncs cost nothing. Set TMPDIR to a real disk."


def start_postgresql(stack: ExitStack) -> tuple[str, psutil.Process]:
    """The URL of a server with the table, and its main process."""
    program = find_pg_ctl()
    assert program is not None, "`main` has checked it"
    url = stack.enter_context(postgresql(program))
    with importlib.import_module("psycopg").connect(url) as connection:
        connection.execute(SCHEMA)
        return url, psutil.Process(psutil.Process(connection.info.backend_pid).ppid())


def print_table(title: str, figures: Figures, stores: Sequence[str]) -> None:
    has_ratio = {"directory", "postgresql"} <= set(stores)
    heads = [STORES[store] for store in stores]
    if has_ratio:
        heads.append("a directory ÷ PostgreSQL (lowest..highest)")
    print(f"| {title} | {' | '.join(heads)} |\n|---|{'---:|' * len(heads)}")
    for kind, rounds in figures.items():
        cells = [f"{median(rounds[store]):,.0f}" for store in stores]
        if has_ratio:
            cells.append(ratio_cell(rounds["directory"], rounds["postgresql"]))
        print(f"| {kind} | {' | '.join(cells)} |")
    print(flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--guests", type=positive_int, default=100, help="new guests in each round (100)")
    parser.add_argument("--rounds", type=positive_int, default=7, help="how often each is measured (7)")
    parser.add_argument("--workers", type=positive_int, default=3, help="processes of uvicorn (3)")
    parser.add_argument("--callers", type=positive_int, default=16, help="requests at once (16)")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES), help="only these")
    options = parser.parse_args()
    if "postgresql" in options.stores and (needs := list(needs_of_postgresql())):
        print(*(f"Left out: {need}" for need in needs), sep="\n")
        return
    costs: Figures = defaultdict(lambda: defaultdict(list))
    rates: Figures = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        services = {store: stack.enter_context(running_service(store, options.workers)) for store in options.stores}
        for number in range(1 + options.rounds):
            progress(f"Round {number} of {options.rounds}" if number else "Warming up")
            for kind, requests in requests_of_round(number, options.guests).items():
                for store, service in services.items():
                    cost, rate = service.measure(requests, options.callers)
                    if number:
                        costs[kind][store].append(cost)
                        rates[kind][store].append(rate)
    print_table("CPU time of a request, µs", costs, list(services))
    print_table("requests per second", rates, list(services))
