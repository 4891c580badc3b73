"""Compares the CPU time of small writes in a sharded keyspace with that in the default keyspace, and with etcd's.

Clusters of three members take turns in short slices, so other work on the machine affects all of them. `sharded` has
default settings. In `spread`, the groups own equal parts of 10,000 keys. The CPU time is that of all members for one
request, with postponed work. The load is etcd's Go client. Except for its STM and the loads with 1,000 connections, it
has its default settings, and so calls all members in turn. `--program` adds a spread keyspace of another build.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from typing import NamedTuple

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import KEYS, Driver, build, equal_splits, valid
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row, Sample, milliseconds, table
from benchmarks.harness.systems import find_etcd, find_ostraka


class Load(NamedTuple):
    """`do`, `options`: those of the load program. With `-untuned`, each client calls all members in turn."""

    text: str
    do: str
    callers: int = 64
    options: tuple[str, ...] = ("-untuned",)
    keys: int = KEYS
    connections: int = 0


LOADS = {
    "put-1": Load("put, one caller", "put", 1),
    "put-256": Load("put, 256 callers", "put", 256),
    "one-key": Load("put of one key", "put", keys=1),
    "txn": Load("compare a revision, then put", "txn"),
    "previous": Load("put and delete with `prev_kv`", "previous"),
    "stm": Load("transfer with etcd's STM", "stm", options=()),
    "lock": Load("lock and unlock without contention", "lock"),
    "arrivals": Load("1,000 connections put 500 keys a second", "put", 1000, ("-pause=2s",), connections=1000),
    "renew": Load("1,000 programs renew leases of 10 s", "renew", 1000, ("-pause=1ms",), connections=1000),
}
NEED_KEYS = {"put-1", "put-256", "txn", "stm"}  # Puts overwrite keys, as in the benchmark `etcd`.
SYSTEMS = ("etcd", "default", "sharded", "spread")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--groups", type=positive_int, default=3)
    parser.add_argument("--slices", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=2.0, help="measured time of a slice")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="ratios refer to the first")
    parser.add_argument("--program", nargs="+", default=(), help="the command `ostraka` of other builds")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, 0.2)
    systems = {name: find_etcd() if name == "etcd" else find_ostraka() for name in options.systems}
    systems |= {program: replace(find_ostraka(), command=(program, "serve")) for program in options.program}
    with ExitStack() as stack:
        clusters = []
        for name, system in systems.items():
            cluster, own = stack.enter_context(Cluster(system)), driver
            if name == "sharded":
                cluster.create_sharded("sharded")
            elif name not in ("etcd", "default"):
                # The first split keeps the single key out of the ledger, where it would need only one entry.
                cluster.create_sharded("sharded", options.groups, ["bench/", *equal_splits(KEYS, options.groups)])
            if name not in ("etcd", "default"):
                own = replace(driver, options=("-keyspace=sharded",))
            if NEED_KEYS.intersection(options.only):
                own.fill(cluster.nodes)
            clusters.append((cluster, own))
        results = {}
        for load in map(LOADS.__getitem__, options.only):
            progress(load.text)
            slices = [[measure(*pair, load) for pair in clusters] for _ in range(options.slices)]
            results[load.text] = [
                sorted(samples, key=lambda sample: sample.cpu)[len(samples) // 2]
                for samples in zip(*slices, strict=True)
            ]
    print_tables(list(systems), results)


def measure(cluster: Cluster, driver: Driver, load: Load) -> Sample:
    """Run one slice."""
    driver = replace(driver, options=driver.options + load.options, most_keys=load.keys, connections=load.connections)
    with driver.start(cluster.system.name, Row(load.text, load.do, load.callers), 0, cluster.nodes) as measurement:
        measurement.run_slice()
        if load.do != "renew":  # Renewals go on between slices.
            measurement.await_idle()
        return valid(measurement.finish())


def print_tables(systems: list[str], results: dict[str, list[Sample]]) -> None:
    """`results`: for each load, the median slice of each system."""
    costs, waits = [], []
    latency = milliseconds("p50_us")
    for load, samples in results.items():
        base = samples[0].cpu
        costs.append([load, f"{base:,.0f}", *[f"{sample.cpu / base:.2f}" for sample in samples[1:]]])
        waits.append([load, *[f"{latency(sample):.1f}" for sample in samples]])
    print(table(["CPU time", f"{systems[0]}, µs", *systems[1:]], costs), end="\n\n")
    print(table(["median latency, ms", *systems], waits))
