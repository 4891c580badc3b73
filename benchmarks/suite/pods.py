"""Measures the lists of Kubernetes' API servers at its limit of 150,000 pods, on one member of etcd and of Ostraka.

The systems run one after the other, and need 8 GB of disk. Each figure is one run of load/pods.go, which checks the
number and the sizes of the listed pods. A stream is a RangeStream of all pods, so etcd must be 3.7 or newer. A third of
the pods are updated once, under three watches with previous values. The old revision is the one before these updates.

A reboot stops the member, evicts its files from the page cache, and starts it again. Its figures include the start,
because etcd reads its whole database then. The start lasts until the keyspace has answered a read.

CPU time, disk reads, memory and renewals count until the member is idle again. A renewal is a put, as that of a
controller's lease, ten times a second. Memory is the peak of the anonymous memory, which excludes the page cache.
"""

from __future__ import annotations

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from subprocess import PIPE

import msgspec

from benchmarks.harness.cluster import MAX_WAIT, Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, LoadFailed, build
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.report import table
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import anonymous_bytes, await_idle, disk_read_bytes, node_cpu_us

SYSTEMS = ("etcd", "default", "sharded")
ETCD_FLAGS = ("--quota-backend-bytes", str(30 << 30))
MEMORY_INTERVAL = 0.1  # Seconds between two samples.
MAX_WARMING_STREAMS = 3
MAX_WARM_READS = 0.01  # The share of the pods' bytes that a stream from the page cache may read from the disk.


@dataclass(frozen=True)
class Work:
    """A line of the tables. `operation`: its name in load/pods.go."""

    text: str
    operation: str
    runs: int = 1
    warms: bool = False
    reboots: bool = False


WORKS = {
    "first": Work("the first stream after the load", "stream"),
    "updates": Work("update a third, with three watchers", "updates"),
    "busy": Work("stream beside 500 updates a second", "busy-stream", runs=3),
    "three": Work("three streams at once", "three-streams"),
    "pages": Work("pages of 10,000", "pages"),
    "warm": Work("stream from the page cache", "stream", warms=True),
    "reboot": Work("reboot, and stream", "stream", reboots=True),
    "old": Work("reboot, and pages of 500 at an old revision", "old-pages", reboots=True),
    "resume": Work("reboot, and resume a watch with `prev_kv`", "watch", reboots=True),
}


class LoadReport(msgspec.Struct, frozen=True):
    seconds: float
    slowest_renewal: float
    updates: int
    revision: int  # Before the operation.


@dataclass(frozen=True)
class Figures:
    seconds: float  # With the start.
    start: float
    cpu_seconds: float
    read_bytes: int
    memory_bytes: int
    load: LoadReport


COSTS: dict[str, Callable[[Figures], str]] = {
    "CPU seconds": lambda figures: f"{figures.cpu_seconds:.1f}",
    "MB from the disk": lambda figures: f"{figures.read_bytes / 1e6:,.0f}",
    "slowest renewal, seconds": lambda figures: f"{figures.load.slowest_renewal:.2f}",
    "memory, MB": lambda figures: f"{figures.memory_bytes / 1e6:,.0f}",
    "updates a second": lambda figures: f"{figures.load.updates / figures.seconds:,.0f}",
}


class PodStore:
    """The member that stores the pods."""

    def __init__(self, cluster: Cluster, driver: Driver, is_sharded: bool, pods: int) -> None:
        self._cluster, self._node, self._driver = cluster, cluster.nodes[0], driver
        self._pod_bytes = pods * driver.value
        self._options = ["-untuned", f"-keys={pods}", f"-value={driver.value}"]
        if is_sharded:
            cluster.create_sharded("k")
            self._options.append("-keyspace=k")

    def measure(self, work: Work) -> Figures:
        if work.warms:
            self._warm()
        cpu_us, read = (0, 0) if work.reboots else (node_cpu_us(self._node), disk_read_bytes(self._node))
        start = self._reboot() if work.reboots else 0.0
        with self._sampling_memory() as memory:
            load = self._run(work.operation, awaits_idle=True)
        if work.operation == "updates":
            self._options.append(f"-older={load.revision}")
        cpu_seconds = (node_cpu_us(self._node) - cpu_us) / 1e6
        return Figures(start + load.seconds, start, cpu_seconds, disk_read_bytes(self._node) - read, max(memory), load)

    @contextmanager
    def _sampling_memory(self) -> Iterator[list[int]]:
        samples, ended = [0], threading.Event()

        def sample() -> None:
            while not ended.wait(MEMORY_INTERVAL):
                with suppress(OSError):  # A thread of the member has just ended.
                    samples.append(anonymous_bytes(self._node))

        threading.Thread(target=sample).start()
        try:
            yield samples
        finally:
            ended.set()

    def _run(self, operation: str, *more: str, awaits_idle: bool = False) -> LoadReport:
        command = self._driver.command([self._node], "pods", f"-operation={operation}", *self._options, *more)
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, bufsize=0) as process:
            try:
                if process.stdout.readline() and awaits_idle:
                    await_idle([self._node], POSTPONED_WITHIN)
                output, errors = process.communicate()
            finally:
                process.kill()
        if process.returncode != 0:
            raise LoadFailed(f"{errors.decode().strip()}\n{self._node.log_tail()}")
        return msgspec.json.decode(output, type=LoadReport)

    def _warm(self) -> None:
        for _ in range(MAX_WARMING_STREAMS):
            before = disk_read_bytes(self._node)
            self._run("stream")
            if disk_read_bytes(self._node) - before <= MAX_WARM_READS * self._pod_bytes:
                return
        progress("The pods do not stay in the page cache: see the bytes from the disk.")

    def _reboot(self) -> float:
        """Returns the seconds of the start. Only a stop frees the pages that etcd has mapped."""
        self._node.signal(signal.SIGTERM)
        self._node.process.wait()
        for path in self._node.data.rglob("*"):
            if path.is_file():
                with path.open("rb") as file:
                    os.fsync(file.fileno())
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        began = time.monotonic()
        self._cluster.launch(self._node)
        self._cluster.await_ready(MAX_WAIT)
        return time.monotonic() - began + self._run("nothing", "-keys=1").seconds  # It prepares no values.


def measure_system(name: str, works: Sequence[Work], driver: Driver, pods: int) -> Iterator[tuple[str, Figures]]:
    system, flags = (find_etcd(), ETCD_FLAGS) if name == "etcd" else (find_ostraka(), ())
    print(f"{name}: {system.version}", flush=True)
    with Cluster(system, 1, flags=flags) as cluster:
        store = PodStore(cluster, driver, name == "sharded", pods)
        for work in [Work("create the pods", "create"), *works]:
            for run in range(1, work.runs + 1):
                yield f"{work.text}, run {run}" if work.runs > 1 else work.text, store.measure(work)


def seconds_cell(figures: Figures, etcd: Figures | None) -> str:
    ratio = f" ({figures.seconds / etcd.seconds:.2f})" if etcd else ""
    return f"{figures.seconds:.1f}{ratio}"


def tables(results: dict[str, dict[str, Figures]]) -> str:
    """`results`: the figures by line and system."""
    names = list(next(iter(results.values())))
    times, costs = [], []
    for text, line in results.items():
        times.append(
            [text, *(seconds_cell(line[name], None if name == "etcd" else line.get("etcd")) for name in names)]
        )
        if any(figures.start for figures in line.values()):
            times.append(["of which the start", *(f"{figures.start:.1f}" for figures in line.values())])
        costs.append([text, *(" / ".join(map(show, line.values())) for show in COSTS.values())])
    return f"{table(['seconds (÷ etcd)', *names], times)}\n\n{table([' / '.join(names), *COSTS], costs)}"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--pods", type=positive_int, default=150_000)
    parser.add_argument("--size", type=positive_int, default=10_000, help="bytes of a pod")
    parser.add_argument("--only", nargs="+", choices=WORKS, default=WORKS, help="the updates always run")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    options = parser.parse_args()
    driver = Driver(build(), 0, 0, options.size)
    works = [work for name, work in WORKS.items() if name in options.only or name == "updates"]
    results: dict[str, dict[str, Figures]] = {}
    for name in options.systems:
        for text, figures in measure_system(name, works, driver, options.pods):
            line = results.setdefault(text, {})
            start = f", start: {figures.start:.1f}" if figures.start else ""
            costs = "; ".join(f"{head}: {show(figures)}" for head, show in COSTS.items())
            progress(f"{name}, {text}: {seconds_cell(figures, line.get('etcd'))}{start}; {costs}")
            line[name] = figures
    print(f"\n{tables(results)}")
