"""Measures 900 calls a second while a new learner copies 100 MB, in Ostraka and in etcd.

Three members have values of 1 kB. etcd's Go client sends them 450 puts and 450 gets a second, whatever becomes of
earlier calls, with a timeout of 5 s. A line without a learner comes first. In the next one, a learner starts with the
load, on the same machine. It has caught up when it has a key that was put before its start.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from benchmarks.harness.cluster import Cluster, until
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, build
from benchmarks.harness.jobs import Data, Job, run_jobs
from benchmarks.harness.options import fraction, new_parser, positive_int
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle
from benchmarks.ordinary.running import throttled
from ostraka.api import etcd
from ostraka.client import Client, Put
from ostraka.errors import NotExecuted
from ostraka.harness.cluster import MemberProcess, choose_addresses

SYSTEMS = {"ostraka": find_ostraka, "etcd": find_etcd}
RATE = 450  # Of each kind of call.
TOTAL_BYTES = 100_000_000


def lengthen_log(cluster: Cluster) -> None:
    """Write 100 MB of requests that change nothing, so that Ostraka compacts its log."""
    with Client(cluster.endpoints, timeout=60) as client:
        for _ in range(100):
            client.txn().otherwise(Put("unused", bytes(1_000_000))).commit()


def join(cluster: Cluster) -> float:
    """Add a learner, and return the seconds until it has caught up."""
    learner = MemberProcess("learner", choose_addresses(1)[0], cluster.directory)
    with Client(cluster.endpoints) as client:
        client.put("last")
        request = etcd.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
        client.call("/etcdserverpb.Cluster/MemberAdd", request)
    began = time.monotonic()
    cluster.nodes.append(learner)
    cluster.launch(learner, ["--initial-cluster-state", "existing"])

    def last_key() -> object:
        cluster.check()
        try:
            return client.get("last", serializable=True)
        except NotExecuted:
            return None

    with Client([learner.endpoint]) as client:
        until(last_key, 0.2)
    return time.monotonic() - began


def measure(cluster: Cluster, driver: Driver, data: Data, share: float, from_snapshot: bool) -> None:
    voters = list(cluster.nodes)
    count = int(RATE * driver.seconds)
    jobs = [
        Job(call, call, count, data.prefix, data.keys, data.size, rate=RATE, timeout=5, connections=len(voters))
        for call in ("put", "get")
    ]

    def run_load(label: str) -> None:
        with throttled(voters, share):
            results = run_jobs(driver, voters, jobs)
        for name, result in results.items():
            print(f"{cluster.system.name}, {label}, {name}: {result}", flush=True)

    data.store(driver, voters)
    if from_snapshot:
        lengthen_log(cluster)
    await_idle(voters, POSTPONED_WITHIN)
    run_load("no learner")
    with ThreadPoolExecutor() as threads:
        joining = threads.submit(join, cluster)
        run_load("learner")
    print(f"{cluster.system.name}: the learner has caught up after {joining.result():.1f} s", flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=positive_int, default=10, help="of each line's load")
    parser.add_argument("--value", type=positive_int, default=1000, help="bytes in a value")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--share", type=fraction, default=1, help="the part of the time in which the voters run")
    parser.add_argument("--snapshot", action="store_true", help="let Ostraka send a snapshot instead of its log")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, warmup=0)
    data = Data("/data/", TOTAL_BYTES // options.value, options.value)
    for name in options.systems:
        with Cluster(SYSTEMS[name]()) as cluster:
            measure(cluster, driver, data, options.share, options.snapshot and name == "ostraka")
