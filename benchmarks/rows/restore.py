"""Measures both restores of many small keys: into three running members, and into the data directory of one member.

The keys were written in no order. The CPU time of the members counts until they are idle.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.harness.cluster import Cluster, System
from benchmarks.harness.driver import POSTPONED_WITHIN, LoadFailed
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import await_idle, node_cpu_us
from benchmarks.rows.large_data import Writers
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess


def run(system: System, *arguments: object) -> float:
    """Run a command of the system, and return its CPU seconds."""
    before = os.times()
    done = subprocess.run([system.command[0], *map(str, arguments)], capture_output=True, text=True, check=False)
    if done.returncode:
        raise LoadFailed(done.stderr)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def measure(system: System, members: Sequence[MemberProcess], *arguments: object) -> None:
    """Run a restore, and print its line of the table."""
    before = sum(map(node_cpu_us, members))
    began = time.monotonic()
    command = run(system, *arguments)
    took = time.monotonic() - began
    if members:
        await_idle(members, POSTPONED_WITHIN)
    served = (sum(map(node_cpu_us, members)) - before) / 1e6
    print(f"| {system.name} | `{arguments[0]} restore` | {took:.1f} | {command:.1f} | {served:.1f} |", flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, default=1_000_000)
    parser.add_argument("--value", type=positive_int, default=100, help="bytes in a value")
    parser.add_argument("--old", type=Path, help="the program of another release, which also saves the keys")
    options = parser.parse_args()
    systems = [System("old", "", (str(options.old), "serve"))] if options.old else []
    systems.append(find_ostraka())
    with Cluster(systems[0], 1) as source:
        with Client(source.endpoints) as client:
            Writers(client, options.keys, options.value).load()
        backups = source.directory / "backups"
        snapshot = source.directory / "snapshot.db"
        run(systems[0], "backup", "save", backups, "--endpoints", *source.endpoints)
        run(systems[0], "snapshot", "save", snapshot, "--endpoints", *source.endpoints)
        source.stop()
        print("| system | command | seconds | CPU seconds of the command | of the members |")
        print("|---|---|---:|---:|---:|")
        for system in systems:
            measure(system, [], "snapshot", "restore", snapshot, "--data-dir", source.directory / system.name)
            with Cluster(system) as new, Client(new.endpoints, timeout=60) as client:
                measure(system, new.nodes, "backup", "restore", backups, "--endpoints", new.leader().endpoint)
                if client.range(prefix="", count_only=True).count != options.keys:
                    raise LoadFailed("the restored cluster has another number of keys")
