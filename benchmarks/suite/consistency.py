"""Compares the throughput of reads at each consistency level, with 64 clients on three members.

With grpc-go, the load program takes more CPU for a read than the members do, so all levels would look alike. Therefore
it sends its requests without it, except with `--grpc-go`.

The speed of a machine changes over minutes. So each round measures all levels one after another on the same cluster.
The result is the median of the rounds' ratios to linearizable reads.
"""

from __future__ import annotations

import statistics
from dataclasses import replace

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import VALUE_BYTES, Driver, build, valid
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row
from benchmarks.harness.systems import find_ostraka
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess

ROW = Row("get-64", "get", 64)
CONNECTIONS = 6  # Two to each member.
NO_LEVEL = "linearizable"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=1.0, help="measured time of a row")
    parser.add_argument("--grpc-go", action="store_true", help="use etcd's client and grpc-go")
    options = parser.parse_args()
    lean = () if options.grpc_go else ("-lean",)
    driver = Driver(build(), options.seconds, 1.0, VALUE_BYTES, CONNECTIONS)
    rates: dict[str, list[float]] = {}
    costs: dict[str, list[tuple[float, float]]] = {}
    with Cluster(find_ostraka()) as cluster:
        driver.fill(cluster.nodes)
        for round_ in range(options.rounds):
            for level, metadata in levels(cluster.nodes).items():
                leveled = replace(driver, options=(*lean, f"-metadata={metadata}"))
                sample = valid(leveled.measure("ostraka", ROW, round_, cluster.nodes))
                rates.setdefault(level, []).append(sample.rate)
                costs.setdefault(level, []).append((sample.cpu, sample.client_cpu))
                progress(f"{level}, round {round_ + 1}: {sample.rate:,.0f}/s")
    print("| consistency | gets per second | µs of CPU: three members / client | ratio (lowest..highest) |")
    print("|---|---:|---:|---:|")
    for level, samples in rates.items():
        members, client = map(statistics.median, zip(*costs[level], strict=True))
        ratios = sorted(one / linearizable for one, linearizable in zip(samples, rates[NO_LEVEL], strict=True))
        print(
            f"| {level} | {statistics.median(samples):,.0f} | {members:.0f} / {client:.0f} | "
            f"{statistics.median(ratios):.2f} ({ratios[0]:.2f}..{ratios[-1]:.2f}) |"
        )


def levels(nodes: list[MemberProcess]) -> dict[str, str]:
    """The metadata for each level."""
    with Client([nodes[0].client_url]) as client:
        session = client.session(consistency="session")
        session.get("token")
        return {
            NO_LEVEL: "",
            "bounded, 1s": "ostraka-consistency=bounded ostraka-max-staleness=1s",
            "session": f"ostraka-consistency=session ostraka-session={session.token}",
            "eventual": "ostraka-consistency=eventual",
        }
