"""Measures the CPU time of an incremental backup each minute, and the pause that it causes.

Three members have 100,000 keys, of which etcd's Go client overwrites random ones with random bytes. A line covers the
time from the end of one backup to the end of the next. The backup's CPU time is that of its processes. It lacks the
member's own part: its flushes, a listing, and passing the stream on. One more client puts a key 100 times a second, and
notes its slowest put.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.harness.cluster import DATA, Cluster
from benchmarks.harness.driver import Driver, build
from benchmarks.harness.jobs import Data, Job, run_jobs
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.settings import KEYSPACE
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import cpu_us, node_cpu_us
from ostraka.admin import Catalog
from ostraka.client import Client

EXIT_TIME = 1.0  # Seconds in which a backup's process ends after its manifest.


def probe_until_backup(client: Client, directory: Path) -> dict[bool, float]:
    """The seconds of the slowest put, by whether a backup was running."""
    slowest = {False: 0.0, True: 0.0}
    saved = set(directory.glob("*.manifest.json"))
    while saved.issuperset(directory.glob("*.manifest.json")):
        began = time.monotonic()
        client.put("probe")
        took = time.monotonic() - began
        is_saving = any(directory.glob("*.unfinished"))
        slowest[is_saving] = max(slowest[is_saving], took)
        time.sleep(0.01)
    time.sleep(EXIT_TIME)
    return slowest


def cpu_seconds(cluster: Cluster) -> tuple[float, float]:
    """The CPU time of all processes, and of the members' children."""
    total = sum(map(node_cpu_us, cluster.nodes))
    return total / 1e6, (total - sum(cpu_us(node.process.pid) for node in cluster.nodes)) / 1e6


def measure(cluster: Cluster, client: Client, directory: Path) -> None:
    total_before, backup_before = cpu_seconds(cluster)
    slowest = probe_until_backup(client, directory)
    total, backup = cpu_seconds(cluster)
    saved = Catalog(directory).choose()
    print(
        f"{saved.added:,} of {saved.size:,} bytes added in {(saved.ended - saved.began).total_seconds():.1f} s; "
        f"{backup - backup_before:.2f} of {total - total_before:.1f} CPU seconds, "
        f"{(backup - backup_before) / (total - total_before):.1%}; slowest put {1000 * slowest[True]:.0f} ms during "
        f"the backup, and {1000 * slowest[False]:.0f} ms before it",
        flush=True,
    )


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rate", type=positive_int, default=2000, help="puts per second")
    parser.add_argument("--value", type=positive_int, default=256, help="bytes in a value")
    parser.add_argument("--interval", type=positive_int, default=60, help="seconds between two backups")
    parser.add_argument("--lines", type=positive_int, default=3, help="number of measured backups")
    parser.add_argument("--sharded", action="store_true", help="use a sharded keyspace")
    options = parser.parse_args()
    seconds = options.lines * options.interval + 5
    driver = Driver(build(), seconds, warmup=0)
    data = Data("/data/", 100_000, options.value)
    job = Job("put", "put", options.rate * seconds, data.prefix, data.keys, data.size, rate=options.rate, connections=3)
    with TemporaryDirectory(dir=DATA) as directory, Cluster(find_ostraka()) as cluster:
        if options.sharded:
            cluster.create_sharded(KEYSPACE, 2, [f"{data.prefix}{data.keys // 2:08}"])
            driver = replace(driver, options=(f"-keyspace={KEYSPACE}",))
        data.store(driver, cluster.nodes)
        cluster.stop()  # The first backup should have the keys.
        flags = [f"--backup-dir={directory}", "--backup-incremental", f"--backup-interval={options.interval}s"]
        for node in cluster.nodes:
            cluster.launch(node, flags)
        cluster.await_ready()
        with Client(cluster.endpoints, keyspace=KEYSPACE * options.sharded) as client, ThreadPoolExecutor() as threads:
            probe_until_backup(client, Path(directory))
            load = threads.submit(run_jobs, driver, cluster.nodes, [job])
            for _ in range(options.lines):
                measure(cluster, client, Path(directory))
            print(f"the load: {load.result()[job.name]}")
