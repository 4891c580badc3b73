"""Compares gets and puts of buckets with those of the default keyspace, with 64 clients on three members.

The buckets have last-writer-wins registers on all three members, once with R = W = durable W = 2, and once with 1.
Their writes are synced, like those of the default keyspace. The speed of a machine changes over minutes. So each round
measures all of them one after another on the same cluster. The table divides a bucket's figures by those of the default
keyspace. It has the medians of the rounds' ratios, and their range for the throughput.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import product

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import VALUE_BYTES, Driver, build
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import UNKNOWN, Results, Row, cpu, milliseconds, table
from benchmarks.harness.systems import find_ostraka
from benchmarks.suite.etcd import describe
from ostraka.api import etcd
from ostraka.client import Client

ROWS = (Row("put-64", "put", 64), Row("get-64", "get", 64))
CONNECTIONS = 6  # Two to each member.
KEYSPACE = "default keyspace"
HEADS = ("request, clients", "keyspace", "throughput ratio", "p50 ratio", "p99 ratio", "CPU ratio")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=2)
    parser.add_argument("--seconds", type=positive, default=1.0, help="measured time of a row")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, 1.0, VALUE_BYTES, CONNECTIONS)
    samples = []
    with Cluster(find_ostraka()) as cluster:
        keyspaces = {KEYSPACE: driver}
        for quorum in (2, 1):
            create([cluster.nodes[0].client_url], f"bench{quorum}", quorum)
            keyspaces[f"bucket, R = W = {quorum}"] = replace(driver, options=(f"-bucket=bench{quorum}",))
        for keyspace in keyspaces.values():
            keyspace.fill(cluster.nodes)
        for round_, row, name in product(range(1, options.rounds + 1), ROWS, keyspaces):
            samples.append(keyspaces[name].measure(name, row, round_, cluster.nodes))
            progress(f"round {round_}:{describe(samples[-1])}")
    results = Results(samples)
    print(table(HEADS, [figures(results, row.name, name) for row in ROWS for name in keyspaces if name != KEYSPACE]))


def create(endpoints: Sequence[str], name: str, quorum: int) -> None:
    """Create a bucket of last-writer-wins registers with R = W = durable W = `quorum`."""
    with Client(endpoints) as client:
        request = etcd.BucketCreateRequest(
            name=name, type="last-writer-wins-register", replicas=3, read=quorum, write=quorum, durable_write=quorum
        )
        client.call("/ostraka.v1.Buckets/Create", request)


def figures(results: Results, row: str, keyspace: str) -> list[str]:
    """The line of a bucket in the table."""
    throughput = results.ratio(row, keyspace, KEYSPACE)
    cells = [row.replace("-", ", "), keyspace, UNKNOWN if throughput is None else throughput.show(2)]
    for figure in milliseconds("p50_us"), milliseconds("p99_us"), cpu:
        ratio = results.ratio(row, keyspace, KEYSPACE, figure)
        cells.append(UNKNOWN if ratio is None else f"{ratio.middle:.1f}")
    return cells
