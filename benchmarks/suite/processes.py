"""Measures what `--processes 2` saves the member's event loop, if all clients are connected to the second process.

Two single members take turns, one with that flag and one without. The method is that of the benchmark `cores`, with TLS
and the default keyspace. The kernel is told to give all connections to the second process, instead of half of them: see
harness/second_process.py. The benchmark fails if the first process has a client after a slice.
"""

from __future__ import annotations

from functools import partial
from statistics import median

import psutil

from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, LoadFailed, build
from benchmarks.harness.jobs import Data, Job
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.second_process import await_second_process, count_sockets, send_clients_to_second_process
from benchmarks.harness.secured import SecuredCluster
from benchmarks.harness.slices import in_batch_mode, measure, ratio_cell
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import await_idle, cpu_us, main_thread_cpu_us
from ostraka.harness.cluster import free_ports

DATA = Data("/small/", 10_000, 256)

_job = partial(Job, prefix=DATA.prefix, keys=DATA.keys, size=DATA.size, callers=256, connections=2, timeout=30)
JOBS = {
    "connect": _job("a new TLS connection with one get", "connect", 300, callers=32, connections=1),
    "many-gets": _job("a get on 333 connections", "get", 6000, callers=333, connections=333),
    "watchers": _job("a put with 50 watching connections", "put", 100, callers=1, connections=1, observers=50),
    "put": _job("a put on two connections", "put", 6000),
    "get": _job("a get on two connections", "get", 10_000),
}


def read_processes(cluster: SecuredCluster) -> list[int]:
    """The CPU time of the member's event loop, and of its second process if it has one. Raises LoadFailed."""
    [node] = cluster.nodes
    additional = [child.pid for child in psutil.Process(node.pid).children()]
    times = [main_thread_cpu_us(node.pid), *map(cpu_us, additional)]
    if additional and count_sockets(node.pid, node, psutil.CONN_ESTABLISHED):
        raise LoadFailed("a client is connected to the first process")
    return times


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--slices", type=positive_int, default=7)
    options = parser.parse_args()
    system = in_batch_mode(find_ostraka())
    driver = Driver(build(), 0, 0)
    flags = "--processes=2", f"--process-peer-port={free_ports(1)[0]}"
    with SecuredCluster(system, 1) as single, SecuredCluster(system, 1, flags=flags) as double:
        for cluster in (single, double):
            DATA.store(cluster.as_application(driver), cluster.nodes)
        await_second_process(double.nodes[0])
        send_clients_to_second_process(double.nodes[0])
        await_idle(single.nodes + double.nodes, POSTPONED_WITHIN)
        print(
            "| request, callers | loop alone, µs | with a second process | ratio (lowest..highest) "
            "| the second process, µs |"
        )
        print("|---|---:|---:|---:|---:|")
        for job in [JOBS[name] for name in options.only]:
            without, with_second = measure([single, double], driver, job, options.slices, read_processes)
            [alone] = zip(*without, strict=True)
            loop, second = zip(*with_second, strict=True)
            cells = f"{median(alone):,.1f} | {median(loop):,.1f} | {ratio_cell(loop, alone, 2)} | {median(second):,.1f}"
            print(f"| {job.name}, {job.callers} | {cells} |", flush=True)
