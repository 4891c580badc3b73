"""Compares linearizable reads by ReadIndex with those under a leader lease. The clusters run in turns."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import Driver, build
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row, Sample
from benchmarks.harness.systems import find_ostraka
from benchmarks.suite.failover import LEASE

WAYS: dict[str, tuple[str, ...]] = {"ReadIndex": (), "lease": LEASE}
READS = (
    *(Row(f"get, {callers}", "get", callers) for callers in (1, 16, 64, 256)),
    Row("mix 90:10, 64", "mix", 64),
)


def reads_table(rounds: int, seconds: float) -> str:
    driver = Driver(build(), seconds=seconds, warmup=1.0)
    ostraka = find_ostraka()
    samples: dict[tuple[str, str], list[Sample]] = {}
    for round_ in range(1, rounds + 1):
        for way, flags in WAYS.items():
            progress(f"reads, round {round_} of {rounds}: {way}")
            with Cluster(ostraka, flags=flags) as cluster:
                driver.fill(cluster.nodes)
                for row in READS:
                    sample = driver.measure(way, row, round_, cluster.nodes)
                    if sample.load is None or sample.void:
                        progress(f"  {row.name}: VOID: {sample.void}")
                        continue
                    samples.setdefault((row.name, way), []).append(sample)
                    progress(f"  {row.name}: {sample.rate:,.0f}/s, {sample.cpu:.0f} µs")
    lines = [
        "| row | ReadIndex/s | lease/s | ratio | p50/p99 ms, ReadIndex | p50/p99 ms, lease | CPU µs, three nodes |"
    ]
    lines.append("|---|---:|---:|---:|---|---|---|")
    for row in READS:
        by_way = [samples.get((row.name, way), []) for way in WAYS]
        if not all(by_way):
            continue
        rates = [statistics.median(sample.rate for sample in samples) for samples in by_way]
        waits = [
            " / ".join(f"{median_of(samples, name) / 1000:.1f}" for name in ("p50_us", "p99_us")) for samples in by_way
        ]
        cpu = " / ".join(f"{statistics.median(sample.cpu for sample in samples):.0f}" for samples in by_way)
        lines.append(
            f"| {row.name} | {rates[0]:,.0f} | {rates[1]:,.0f} | {rates[1] / rates[0]:.2f} "
            f"| {waits[0]} | {waits[1]} | {cpu} |"
        )
    return "\n".join(lines)


def median_of(samples: Sequence[Sample], name: str) -> float:
    return statistics.median(getattr(sample.load, name) for sample in samples)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=4.0)
    options = parser.parse_args()
    print(reads_table(options.rounds, options.seconds))
