"""Measures the costs of the store on SQLite, as multiples of those on RocksDB. This Python needs rocksdict.

Each load is a fixed amount of work for a single new member, until it is idle. It runs with both stores in turn, and the
table has the median of the ratios. For SQLite, the member gets a module `rocksdict` that can't be imported. Written
bytes are those to files and sockets.

With `--gigabytes`, it instead fills a SQLite store without a server, and prints the longest call of each kind. The
event loop would pause for that time. It prints CPU time beside it, which other programs can't lengthen.

With `--keys`, it instead puts that many random keys into a new directory on SQLite, and ten times as many into another.
"""

from __future__ import annotations

import math
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from unittest import mock

import ostraka
from benchmarks.harness import driver
from benchmarks.harness.cluster import DATA, Cluster
from benchmarks.harness.jobs import Data, Job, run_jobs
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.usage import await_idle, cpu_us
from benchmarks.ordinary.builds import Build, find_build
from benchmarks.ordinary.running import Meter, flush, run_service
from benchmarks.ordinary.verdict import Run
from ostraka.client import Client, Put
from ostraka.model.ids import SECOND
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.server.process import platform
from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.sqlite.store import SqliteStore

KEYS = Data("/app/", 100_000, 256)
OBJECTS = Data("/app/", 20_000, 3000)
ROUNDS = 5
MAX_COMPACTION_SECONDS = 40  # Reads are timed only during this part of it.


def run_load(job: Job, data: Data | None, rounds: int, build: Build) -> Run:
    """With several rounds, each ends with a compaction of the history."""
    load_program = driver.Driver(driver.build(), seconds=0, warmup=0)
    with Cluster(build.system, 1) as cluster, Client(cluster.endpoints, timeout=60) as client:
        nodes = cluster.nodes
        if data is not None:
            data.store(load_program, nodes)
            flush(nodes)
        await_idle(nodes, driver.POSTPONED_WITHIN)
        meter = Meter([nodes[0].process.pid])
        for _ in range(rounds):
            if errors := run_jobs(load_program, nodes, [job])[job.name].errors:
                raise driver.LoadFailed(str(errors))
            if rounds > 1:
                client.compact(client.range("none").revision)
        await_idle(nodes, driver.POSTPONED_WITHIN)
        return meter.read()


def run_start(build: Build) -> Run:
    with Cluster(build.system, 1) as cluster:
        KEYS.store(driver.Driver(driver.build(), seconds=0, warmup=0), cluster.nodes)
        flush(cluster.nodes)
        cluster.stop()
        cluster.start()
        return Run(cpu_us(cluster.nodes[0].process.pid) / 1e6, 0)


LOADS: dict[str, Callable[[Build], Run]] = {
    "gets": partial(run_load, Job("gets", "get", 40_000, keys=KEYS.keys, callers=64), KEYS, 1),
    "lists": partial(run_load, Job("pages", "page", 1000, keys=KEYS.keys, limit=500, callers=4), KEYS, 1),
    "start": run_start,
    "service": partial(run_service, "service"),
    "small-puts": partial(run_load, Job("puts", "put", 100_000, keys=KEYS.keys, size=256, callers=64), None, 1),
    "large-puts": partial(run_load, Job("puts", "put", 20_000, keys=KEYS.keys, size=10_000, callers=64), None, 1),
    "overwrites": partial(
        run_load, Job("puts", "put", 10_000, keys=OBJECTS.keys, size=3000, callers=64), OBJECTS, ROUNDS
    ),
}


@contextmanager
def without_rocksdict() -> Iterator[None]:
    with TemporaryDirectory() as directory, mock.patch.dict(os.environ, PYTHONPATH=directory):
        Path(directory, "rocksdict.py").write_text("raise ImportError")
        yield


def compare(names: list[str], runs: int) -> None:
    build = find_build(sys.executable)
    print("| load | CPU time ÷ RocksDB's (lowest..highest) | written bytes ÷ RocksDB's |\n|---|---:|---:|")
    for name in names:
        pairs = []
        for _ in range(runs):
            rocksdb = LOADS[name](build)
            with without_rocksdict():
                pairs.append((LOADS[name](build), rocksdb))
            progress(f"{name}: SQLite {pairs[-1][0]}; RocksDB {rocksdb}")
        cpu = [one.cpu / other.cpu for one, other in pairs]
        written = f"{median([one.written / other.written for one, other in pairs]):.2f}" if rocksdb.written else ""
        print(f"| {name} | {median(cpu):.2f} ({min(cpu):.2f}..{max(cpu):.2f}) | {written} |", flush=True)


def measure_pauses(path: Path, gigabytes: int) -> None:
    """Rows have 1,000 bytes. A commit has 2,000 of them, which is the most that a table collects."""
    longest: dict[str, tuple[float, float]] = {}
    loop: SimpleQueue[Callable[[], None]] = SimpleQueue()
    rng, rows = Random(1), gigabytes * 10**6

    def timed(name, call, *arguments):
        began, began_cpu = time.perf_counter(), time.thread_time()
        result = call(*arguments)
        seconds, cpu = longest.get(name, (0, 0))
        longest[name] = max(seconds, time.perf_counter() - began), max(cpu, time.thread_time() - began_cpu)
        return result

    def wait_for(name, call):
        outcome = []
        timed(name, call, outcome.append)
        end = time.monotonic() + MAX_COMPACTION_SECONDS if name == "compact" else math.inf
        while loop.empty():
            if time.monotonic() > end:
                return
            timed(f"a read during `{name}`", store.read, b"b%09d" % rng.randrange(rows))
            time.sleep(0.001)
        loop.get()()
        assert outcome == [None], outcome

    def commit(name, numbers, value):
        timed(name, store.write, {b"%c%09d" % (b"ab"[number % 2], number): value for number in numbers})
        while store.stalled():
            time.sleep(0.001)

    with closing(SqliteStore(path, loop.put)) as store:
        for first in range(0, rows, 2000):
            commit("a commit of new rows", range(first, first + 2000), rng.randbytes(1000))
    with closing(timed("the opening", SqliteStore, path, loop.put)) as store:
        for value in (bytes(1000), None) * 3:
            commit("a commit of random rows", rng.sample(range(rows), 2000), value)
            wait_for("flush", store.flush)
        timed("live_size", store.live_size, b"a")
        timed("drop", store.drop, b"a")
        wait_for("compact", store.compact)
    print("| call | longest, ms | its CPU time, ms |\n|---|---:|---:|")
    for name, (seconds, cpu) in longest.items():
        print(f"| {name} | {seconds * 1000:.0f} | {cpu * 1000:.0f} |")


def load_random_keys(count: int) -> Run:
    """Values have 1,000 bytes, and a transaction has 100 of them. The costs include the client, and the last flush."""
    rng = Random(1)
    policy = FlushPolicy(flush_interval=3600 * SECOND, flush_time=3600 * SECOND)  # A busy machine adds no flushes.
    with (
        TemporaryDirectory(dir=DATA) as directory,
        mock.patch.object(rocks_library, "has_rocksdict", lambda: False),
        mock.patch.object(platform, "staggered_policy", lambda chance: policy),
    ):
        with ostraka.connect(directory) as db:
            meter = Meter([os.getpid()])
            for first in range(0, count, 100):
                keys = [f"k/{rng.getrandbits(64):016x}" for _ in range(min(100, count - first))]
                db.txn().then(*[Put(key, rng.randbytes(1000)) for key in keys]).commit()
        return meter.read()


def measure_growth(keys: int) -> None:
    small, large = load_random_keys(keys), load_random_keys(10 * keys)
    print("| keys | CPU time, s | written, MB |\n|---|---:|---:|")
    for count, run in ((keys, small), (10 * keys, large)):
        print(f"| {count:,} | {run.cpu:.1f} | {run.written / 1e6:,.0f} |")
    print(f"| ratio | {large.cpu / small.cpu:.1f} | {large.written / small.written:.1f} |")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=[*LOADS])
    parser.add_argument("--runs", type=positive_int, default=3)
    parser.add_argument("--gigabytes", type=positive_int)
    parser.add_argument("--keys", type=positive_int)
    options = parser.parse_args()
    if options.keys is not None:
        measure_growth(options.keys)
    elif options.gigabytes is None:
        compare(options.loads, options.runs)
    else:
        with TemporaryDirectory(dir=DATA) as directory:
            measure_pauses(Path(directory), options.gigabytes)
