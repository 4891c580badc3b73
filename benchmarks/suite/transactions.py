"""Measures interactive transactions, beside etcd's software transactional memory.

A transaction reads some random keys one after the other, and then sets them. Both systems have three nodes, and the
same Go program drives both. For etcd, it runs the transactions of etcd's client (`concurrency.NewSTM`), with a call for
each request. For Ostraka, it uses the service `ostraka.v1.Transactions`, in the default keyspace, and in sharded ones
with one and two data groups. Each of its callers sends all requests to Ostraka on one stream (`Run`), and makes no
reservations. With low contention there are 10,000 keys, and with high contention 50. The systems alternate, one cluster
at a time.

The CPU time of all nodes and that of the load program have a column each. The load program shares the machine with the
nodes, so its CPU time limits the throughput, too.

In theory, a commit of Ostraka takes one round in the default keyspace, or if all its keys are in the ledger. Any
other commit takes two rounds before the reply: one to prepare the other group, and one to decide. A third round,
`Resolve`, follows the reply. The groups of a node share one log. So with one caller, each node syncs this log once or
three times for a transaction. With many callers, transactions share the syncs. etcd needs one round.
The benchmark `ledger` measures how many transactions one ledger can decide.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from dataclasses import replace
from itertools import product

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import KEYS, VALUE_BYTES, Driver, build, valid
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row, Sample, cpu, milliseconds, rate
from benchmarks.harness.settings import SPLITS
from benchmarks.harness.systems import find_etcd, find_ostraka
from ostraka.harness.cluster import MemberProcess

CONTENTION = {"low": KEYS, "high": 50}  # The number of keys.
KEYSPACES = {"one": (1, ()), "two": (2, SPLITS)}  # The number of groups, and the bounds of the ranges.


def numbers(text: str) -> tuple[int, ...]:
    return tuple(map(positive_int, text.split(",")))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=1.5, help="measured time of a row")
    parser.add_argument("--callers", type=numbers, default=(1, 64))
    parser.add_argument("--touched", type=numbers, default=(2,), help="keys that a transaction reads and writes")
    parser.add_argument("--contention", choices=CONTENTION, nargs="+", default=["low"])
    parser.add_argument("--keyspace", choices=["default", *KEYSPACES], help="only this one")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, 1.0, VALUE_BYTES)
    rows = list(product(options.contention, options.callers, options.touched))
    samples: dict[tuple[str, tuple[str, int, int]], list[Sample]] = {}
    for round_ in range(options.rounds):
        for system in (find_etcd(), find_ostraka()):
            with Cluster(system) as cluster:
                for name, filled in keyspaces(cluster, driver, options.keyspace):
                    for row in rows:
                        sample = measure(filled, cluster.nodes, row)
                        samples.setdefault((name, row), []).append(sample)
                        progress(f"round {round_ + 1}, {name}, {row}: {sample.rate:,.0f}/s")
    print("| contention, callers, keys | system | per second | p50 ms | p99 ms | CPU µs | client's | syncs of a node |")
    print("|---|---|---:|---:|---:|---:|---:|---:|")
    for row in rows:
        for name in dict.fromkeys(name for name, _ in samples):
            cells = [f"{statistics.median(map(value, samples[name, row])):,.{digits}f} |" for value, digits in COLUMNS]
            print(f"| {row[0]}, {row[1]}, {row[2]} | {name} |", *cells)


def keyspaces(cluster: Cluster, driver: Driver, only: str | None) -> Iterator[tuple[str, Driver]]:
    """The name of each keyspace to measure, with a driver for it. All keys are written once."""
    nodes = cluster.nodes
    if cluster.system.name == "etcd":
        driver.fill(nodes)
        yield "etcd", driver
        return
    if only in (None, "default"):
        driver.fill(nodes)
        yield "ostraka, default keyspace", replace(driver, options=("-keyspace=default",))
    for name, (groups, splits) in KEYSPACES.items():
        if only not in (None, name):
            continue
        cluster.create_sharded(name, groups, splits)
        of_keyspace = replace(driver, options=(f"-keyspace={name}",))
        of_keyspace.fill(nodes)
        yield f"ostraka, {name} data group{'s' if name == 'two' else ''}", of_keyspace


def measure(driver: Driver, nodes: list[MemberProcess], row: tuple[str, int, int]) -> Sample:
    contention, callers, touched = row
    few = replace(driver, options=(*driver.options, f"-touched={touched}"), most_keys=CONTENTION[contention])
    return valid(few.measure("", Row(f"transact-{callers}", "transact", callers), 1, nodes))


def syncs_of_a_node(sample: Sample) -> float:
    """The syncs of the log for each transaction, as the mean of all nodes."""
    return sample.per_operation(statistics.fmean([count or 0 for count in sample.wal_syncs]))


COLUMNS = (  # The value of each column, and its decimal places.
    (rate, 0),
    (milliseconds("p50_us"), 1),
    (milliseconds("p99_us"), 1),
    (cpu, 0),
    (lambda sample: sample.client_cpu, 0),
    (syncs_of_a_node, 2),
)
