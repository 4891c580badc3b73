"""Compares the blocking client with psycopg, and sagas with DBOS: the client's CPU time for one operation.

Each client is a process with its own server on loopback, without TLS. There are 1,000 keys with values of 256 bytes.
The table has 1,000 rows. Rows of both systems become dataclasses. A step only returns a number. The clients take turns,
and the medians count. Without PostgreSQL, psycopg or DBOS, the benchmark says how to install them.

A saga with a wait has one step before it and one after it. It is started for the background, and gets its event when it
already waits: by `signal`, or by DBOS's `send` and `recv`. The same process starts, executes and signals all runs.
"""

from __future__ import annotations

import importlib
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.harness import python_calls
from benchmarks.harness.cluster import Cluster
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import family_cpu_us
from benchmarks.ordinary.builds import find_build
from ostraka.harness.cluster import free_ports

Measure = Callable[[str], float]
"""Returns the microseconds for the operation with this name."""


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


@contextmanager
def client_process(python: str | Path, system: str, address: str) -> Iterator[Measure]:
    command = [python, "-P", python_calls.__file__, system, address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def measure(operation: str) -> float:
            assert process.stdout is not None
            print(operation, file=process.stdin, flush=True)
            return float(process.stdout.readline())

        measure("a get")  # Waits until it has stored its data.
        yield measure


def postgresql_pid(url: str) -> int:
    """The main process of the server."""
    with importlib.import_module("psycopg").connect(url) as connection:
        return int(connection.execute("select pg_read_file('postmaster.pid')").fetchone()[0].split()[0])


def with_server(measure: Measure, server_pid: int) -> Measure:
    """Add the CPU time of the server's processes to that of the client."""

    def measure_both(operation: str) -> float:
        before = family_cpu_us(server_pid)
        client_us = measure(operation)
        return client_us + (family_cpu_us(server_pid) - before) / python_calls.REPETITIONS[operation]

    return measure_both


def compare(clients: dict[str, Measure], measured: str, rounds: int, only: list[str]) -> None:
    print(f"| CPU time of {measured}, µs | {' | '.join(clients)} |\n|---|{'---:|' * len(clients)}")
    for operation in python_calls.REPETITIONS:
        if not any(word in operation for word in only):
            continue
        samples = [[measure(operation) for measure in clients.values()] for _ in range(rounds)]
        medians = map(statistics.median, zip(*samples, strict=True))
        print(
            f"| {operation} |", *("|" if math.isnan(median) else f"{median:,.0f} |" for median in medians), flush=True
        )


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=5, help="how often each is measured (5)")
    parser.add_argument("--old", metavar="BUILD", help="also the client of this build, as in the row regressions")
    parser.add_argument("--only", nargs="+", default=[""], metavar="WORD", help="only operations with one of these")
    parser.add_argument("--with-server", action="store_true", help="add the CPU time of the server's processes")
    options = parser.parse_args()
    program, has_libraries = find_pg_ctl(), all(map(find_spec, ("dbos", "psycopg")))
    if program is None:
        print("Left out: PostgreSQL is missing. On Debian, `apt-get install postgresql` installs it.")
    if not has_libraries:
        print(f"Left out: DBOS or psycopg is missing. Run `{sys.executable} -m pip install dbos 'psycopg[binary]'`.")
    if program is None or not has_libraries:
        return
    pythons = {"Ostraka": Path(sys.executable)}
    if options.old:
        old = find_build(options.old)
        pythons[f"client of {old.version}"] = old.python
    with ExitStack() as stack:
        clients, server_pids = {}, {}
        for name, python in pythons.items():
            cluster = stack.enter_context(Cluster(find_ostraka(), 1))
            clients[name] = stack.enter_context(client_process(python, "ostraka", cluster.nodes[0].endpoint))
            server_pids[name] = cluster.nodes[0].process.pid
        url = stack.enter_context(postgresql(program))
        clients["psycopg, DBOS"] = stack.enter_context(client_process(sys.executable, "postgresql", url))
        server_pids["psycopg, DBOS"] = postgresql_pid(url)
        if options.with_server:
            clients = {name: with_server(measure, server_pids[name]) for name, measure in clients.items()}
        compare(clients, "client and server" if options.with_server else "the client", options.rounds, options.only)
