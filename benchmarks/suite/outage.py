"""Measures the longest wait and the errors of applications when a member's machine falls silent, beside etcd.

Three members have default timeouts, and the certificates of `ostraka init`. Each has its own network namespace. A try
starts a new cluster and its callers, and then drops all packets from and to one member for 4 s. The systems take turns.
Needs Linux with iproute2 and nftables, and root or user namespaces.

Each caller is a process that sends one put at a time, with pauses of 20 ms. It repeats a put until that succeeds. A
wait lasts from the first attempt to the success, and each failed attempt is an error.

The callers have the same settings for both systems. An attempt has a short timeout, because etcd does not answer a put
that went to a silent leader. etcd's Go client also has keepalive (10 s, with a timeout of 1 s), which closes its
connection to a silent member. A wait can last up to one timeout longer than the outage. So one more caller has a
timeout of 0.1 s, and shows how soon the servers accept writes again.
"""

from __future__ import annotations

import random
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from subprocess import PIPE, Popen

import msgspec

from benchmarks.harness import steady_caller
from benchmarks.harness.cluster import REPOSITORY, System
from benchmarks.harness.driver import Driver, LoadFailed, build
from benchmarks.harness.network import NetworkCluster, enter_private_network, silenced
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import ETCD, OSTRAKA, table
from benchmarks.harness.steady_caller import PAUSE, Report
from benchmarks.harness.systems import find_etcd, find_ostraka
from ostraka.harness.cluster import MemberProcess

WARMUP_SECONDS = 3.0  # Each try adds up to one second, so that the fault meets the members' timers in any phase.
SILENT_SECONDS = 4.0  # A put that is still waiting then goes on, and the member stays silent for it.
SHORTEST_TIMEOUT = 0.1  # Seconds.
LEADER, FOLLOWER = ROLES = ("leader", "follower")
TITLES = {OSTRAKA: "Ostraka", ETCD: "etcd"}


@dataclass(frozen=True)
class Caller:
    """A line of the tables."""

    label: str
    client: str  # "go", "blocking" or "asyncio".
    timeout: float  # Seconds for each attempt.
    calls_all: bool = True  # False: it calls only a follower that stays healthy.

    def command(self, cluster: NetworkCluster, driver: Driver, nodes: Sequence[MemberProcess]) -> list[str]:
        if self.client == "go":
            return driver.command(nodes, "outage", f"-timeout={self.timeout}s", f"-pause={PAUSE}s")
        endpoints = ",".join(node.client_url for node in nodes)
        config = str(cluster.application_folder / "client.yaml")
        return [sys.executable, "-m", steady_caller.__name__, self.client, endpoints, config, str(self.timeout)]


def callers_for(role: str, timeout: float) -> list[Caller]:
    """A silent follower concerns only those that call it."""
    callers = [
        Caller("Python, blocking", "blocking", timeout),
        Caller("Python, asyncio", "asyncio", timeout),
        Caller("Go", "go", timeout),
        Caller("Go, at one healthy member", "go", timeout, calls_all=False),
        Caller(
            f"the same, with a timeout of {1000 * SHORTEST_TIMEOUT:.0f} ms", "go", SHORTEST_TIMEOUT, calls_all=False
        ),
    ]
    return [caller for caller in callers if caller.calls_all or role == LEADER]


def try_once(system: System, driver: Driver, role: str, callers: Sequence[Caller]) -> list[Report]:
    """Silence the member with this role in a new cluster. Returns each caller's report. Raises LoadFailed."""
    with NetworkCluster(system) as cluster, ExitStack() as stack:
        driver = cluster.as_application(driver)
        (leader, follower, healthy), lead = driver.leader_first(cluster.nodes)
        processes = []
        for caller in callers:
            command = caller.command(cluster, driver, cluster.nodes if caller.calls_all else [healthy])
            process = stack.enter_context(Popen(command, cwd=REPOSITORY, stdin=PIPE, stdout=PIPE))
            stack.callback(process.kill)
            processes.append(process)
        if any(process.stdout.readline() != b"ready\n" for process in processes):
            raise LoadFailed(f"a caller of {system.name} could not begin")
        if driver.lead(cluster.nodes) != lead:
            raise LoadFailed(f"the leader of {system.name} has changed without a fault")
        time.sleep(WARMUP_SECONDS + random.random())
        with silenced((leader if role == LEADER else follower).name):
            time.sleep(SILENT_SECONDS)
            outputs = [process.communicate()[0] for process in processes]
        if any(process.returncode for process in processes):
            raise LoadFailed(f"a caller of {system.name} has given up")
        cluster.check()
    return [msgspec.json.decode(output, type=Report) for output in outputs]


def outage_table(role: str, reports: Mapping[Caller, Mapping[str, Sequence[Report]]]) -> str:
    """`reports`: those of all tries, by caller and system. The errors are the sums of all tries."""
    heads = [f"a silent {role}"]
    heads += [f"{title}: median / worst, s" for title in TITLES.values()]
    heads += [f"{title}: errors" for title in TITLES.values()]
    lines = []
    for caller, by_system in reports.items():
        waits = [[report.longest_wait for report in by_system[name]] for name in TITLES]
        errors = [sum(sum(report.errors.values()) for report in by_system[name]) for name in TITLES]
        times = [f"{statistics.median(seconds):.2f} / {max(seconds):.2f}" for seconds in waits]
        lines.append([caller.label, *times, *map(str, errors)])
    return table(heads, lines)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--tries", type=positive_int, default=5, help="for each role and system")
    parser.add_argument("--roles", nargs="+", choices=ROLES, default=ROLES, help="of the silent member")
    parser.add_argument("--timeout", type=positive, default=0.5, help="seconds for each attempt of a put")
    parser.add_argument("--consensus", choices=("raft", "multipaxos"), default="raft")
    options = parser.parse_args()
    systems = [replace(find_ostraka(), consensus=options.consensus), find_etcd()]
    driver = Driver(build(), seconds=0, warmup=0)  # The build may need the machine's own network.
    enter_private_network()
    print(f"etcd {systems[1].version}.\n")
    for role in options.roles:
        callers = callers_for(role, options.timeout)
        reports = {caller: defaultdict(list) for caller in callers}
        for number in range(1, options.tries + 1):
            for system in systems:
                progress(f"a silent {role}, try {number} of {options.tries}: {system.name}")
                for caller, report in zip(callers, try_once(system, driver, role, callers), strict=True):
                    progress(f"  {caller.label}: {report.longest_wait:.2f} s {report.errors or ''}")
                    reports[caller][system.name].append(report)
        print(outage_table(role, reports), end="\n\n", flush=True)
