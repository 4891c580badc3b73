"""Counts the instructions of a put in each of three members, with valgrind's callgrind.

256 callers overwrite random keys with values of 256 bytes, over 15 connections to all members. Callgrind counts only
during the measured puts. Meanwhile, the members' clocks run as much slower as their code, so that batches keep their
usual size. Reading such a clock adds about one per cent. The counts leave out the kernel, and the flushes and
compactions that RocksDB does later. With 3,000 keys, the table has no key index.

The profiles stay in build/bench. `callgrind_annotate --inclusive=yes FILE` lists their functions.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks.harness import slow_clock
from benchmarks.harness.cluster import DATA, MAX_WAIT, Cluster, System
from benchmarks.harness.driver import Driver, Missing, build
from benchmarks.harness.jobs import Data, Job, repeatable
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import OSTRAKA
from benchmarks.harness.secured import SecuredCluster
from ostraka.harness.cluster import MemberProcess

KEYS = 3000
SLOWDOWN = 100  # Of the clocks.
DEADLINE = 60  # Seconds.
TIMING = ("--election-timeout=5000", "--heartbeat-interval=100")  # Valgrind also slows a member while it doesn't count.

COPY_IN_LOOPS = f"GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold={1 << 30}"
"""Callgrind would count each byte that `rep movsb` copies as an instruction."""


class SlowCluster(Cluster):
    def await_ready(self, within: float = MAX_WAIT, nodes: Sequence[MemberProcess] | None = None) -> None:
        super().await_ready(within, nodes)


class SlowSecuredCluster(SlowCluster, SecuredCluster):
    pass


def under_callgrind(python: str) -> System:
    if shutil.which("valgrind") is None:
        raise Missing("valgrind is missing: install it (on Debian: apt install valgrind)")
    callgrind = ("valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={DATA}/callgrind.%p")
    member = (python, "-P", slow_clock.__file__, str(SLOWDOWN), "serve")
    return System(OSTRAKA, "", ("env", COPY_IN_LOOPS, *callgrind, *member))


def tell_callgrind(nodes: Sequence[MemberProcess], command: str) -> None:
    for node in nodes:
        subprocess.run(["vgdb", f"--pid={node.pid}", *command.split()], check=True, capture_output=True)


def profile(cluster: Cluster, driver: Driver, job: Job) -> dict[str, Path]:
    """Run the job. Returns the file with the profile of each member, by its role."""
    nodes, _ = driver.leader_first(cluster.nodes)
    Data(job.prefix, job.keys, job.size).store(driver, nodes)
    with repeatable(driver, nodes, job) as run:
        run()  # It opens the connections, and fills the caches.
        for node in nodes:
            node.signal(signal.SIGUSR2)
        tell_callgrind(nodes, "instrumentation on")
        run()
        tell_callgrind(nodes, "dump")
    return {
        role: (DATA / f"callgrind.{node.pid}.1").replace(DATA / f"callgrind.{role}")
        for role, node in zip(("leader", "follower-1", "follower-2"), nodes, strict=True)
    }


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--puts", type=positive_int, default=4000)
    parser.add_argument("--secured", action="store_true", help="with TLS, a user, and a deadline in each call")
    parser.add_argument("--python", default=sys.executable, help="that of another installation of Ostraka")
    options = parser.parse_args()
    timeout = DEADLINE if options.secured else 0
    job = Job("put", "put", options.puts, keys=KEYS, size=256, callers=256, connections=15, timeout=timeout)
    system, driver = under_callgrind(options.python), Driver(build(), 0, 0)
    with (SlowSecuredCluster if options.secured else SlowCluster)(system, flags=TIMING) as cluster:
        if isinstance(cluster, SecuredCluster):
            driver = cluster.as_application(driver)
        files = profile(cluster, driver, job)
    print("| member | instructions per put | profile |\n|---|---:|---|")
    for role, file in files.items():
        [total] = re.findall(r"^totals: (\d+)", file.read_text(), re.MULTILINE)
        print(f"| {role} | {int(total) // job.count:,} | {file} |")
