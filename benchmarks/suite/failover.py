"""Measures the failover of each engine, and of etcd, after `kill -9` of the leader.

The members have etcd's default timeouts, and one client sends the next put after each reply. The leader is killed
repeatedly. Its port is then closed, which the others can notice at once; the benchmark `outage` has a silent leader.
The results are the time until another node leads, and the time until a put is answered that began after the kill.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from benchmarks.harness.cluster import NODES, Cluster, System, until
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.suite.engines import size_of
from ostraka.client import Client
from ostraka.consensus.engines import ENGINES
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import MemberProcess

ELECTION_TIMEOUT = 1.0  # Seconds: the default of `--election-timeout`.
LEASE = ("--leader-lease", "1000")  # The maximal length.


class Failover(NamedTuple):
    """The durations of a failover, in seconds."""

    elected: float
    served: float


class Writer(threading.Thread):
    """Sends the next put after each reply."""

    def __init__(self, endpoints: Sequence[str], timeout: float = 5.0) -> None:
        super().__init__(daemon=True)
        self.timeout = timeout
        self.sent = 0.0  # The start of the last put that was answered.
        self.endpoints = endpoints
        self.stopping = False

    def run(self) -> None:
        with Client(self.endpoints, timeout=self.timeout) as client:
            while not self.stopping:
                try:
                    sent = time.monotonic()
                    client.put("key", b"x" * 100)
                    self.sent = sent
                except OstrakaError:
                    time.sleep(0.002)


def leader_of(clients: dict[MemberProcess, Client], after: int = -1) -> tuple[MemberProcess, int] | None:
    """The node that leads in a term later than `after`, and its term."""
    for node, client in clients.items():
        try:
            status = client.status()
        except OstrakaError:
            continue
        if status.leader == status.member and status.term > after:
            return node, status.term
    return None


def fail_over(cluster: Cluster, clients: dict[MemberProcess, Client], writer: Writer) -> Failover:
    """Kill the leader, and restart it after a new one serves."""
    leader, term = until(lambda: leader_of(clients))
    others = {node: client for node, client in clients.items() if node is not leader}
    failed = time.monotonic()
    leader.kill()
    ended = time.monotonic()
    until(lambda: leader_of(others, term))
    elected = time.monotonic() - failed
    until(lambda: writer.sent > ended or None)  # The old leader may have committed an earlier put.
    failover = Failover(elected, time.monotonic() - failed)
    progress(
        f"  {leader.name} failed: another leads after {failover.elected:.2f} s, serves after {failover.served:.2f} s"
    )
    cluster.launch(leader)
    cluster.await_ready()
    return failover


def elections(kills: int, system: System) -> list[Failover]:
    """Kill the leader `kills` times."""
    failovers: list[Failover] = []
    with Cluster(system, size_of(system.consensus, NODES)) as cluster:
        clients = {node: Client([node.endpoint], timeout=0.5) for node in cluster.nodes}
        writer = Writer(cluster.endpoints, timeout=0.25)  # etcd does not answer a put that went to a dead leader.
        writer.start()
        for _ in range(kills):
            time.sleep(2 * ELECTION_TIMEOUT)
            failovers.append(fail_over(cluster, clients, writer))
        writer.stopping = True
        writer.join(10)
        for client in clients.values():
            client.close()
    return failovers


def elections_table(kills: int, systems: Mapping[str, System]) -> str:
    lines = [
        f"| seconds after `kill -9` of the leader, {kills} times | another leads: median / worst "
        "| the next write: median / worst |",
        "|---|---:|---:|",
    ]
    for name, system in systems.items():
        progress(f"elections, {name}")
        failovers = elections(kills, system)
        columns = [f"{statistics.median(times):.3f} / {max(times):.3f}" for times in zip(*failovers, strict=True)]
        lines.append(f"| {name} | {columns[0]} | {columns[1]} |")
    return "\n".join(lines)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--kills", type=positive_int, default=4)
    options = parser.parse_args()
    ostraka, peer = find_ostraka(), find_etcd()
    systems = {name: replace(ostraka, consensus=name) for name in ENGINES}
    systems["raft, lease of 1 s"] = replace(ostraka, command=(*ostraka.command, *LEASE))
    systems[f"etcd {peer.version}"] = peer
    print(elections_table(options.kills, systems))
