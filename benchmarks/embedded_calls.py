"""Compares calls of a replicated object with PySyncObj's: three members each on loopback, in turns.

The callers run in the process of the leader, as coroutines. Each sets a key of a replicated dict, 256 bytes at a time.
PySyncObj never syncs its journal, which is an advantage for it: Ostraka syncs its disks.

    .venv/bin/pip install pysyncobj; .venv/bin/python benchmarks/embedded_calls.py
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import importlib.util
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from pysyncobj_put import VALUE, measure
from versus.cluster import free_ports
from versus.driver import KEYS
from versus.main import bench_directory, positive_int
from versus.usage import cpu_us, describe_machine

import ostraka
from ostraka.server.process.main import SWITCH_INTERVAL, loop_factory

NAMES = ("a", "b", "c")
START_SECONDS = 3.0
LIMIT_SECONDS = 60.0  # On a busy machine, start and election take longer.


class Store:
    """The same object as `ReplDict` of PySyncObj."""

    def __init__(self) -> None:
        self.data: dict[str, str] = {}

    def set(self, key: str, value: str) -> None:
        self.data[key] = value


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=5.0, help="measured time (5)")
    parser.add_argument("--callers", type=positive_int, nargs="+", default=[256, 1024], help="calls at once (256 1024)")
    parser.add_argument("--rounds", type=positive_int, default=3, help="how often each is measured (3)")
    parser.add_argument("--member", nargs=4, metavar=("NAME", "A", "B", "C"), help="be a member of Ostraka's")
    options = parser.parse_args()
    if options.member:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            runner.run(be_member(options.member[0], options.member[1:], options.callers[0], options.seconds))
        return 0
    return compare({"PySyncObj": measure_rival, "Ostraka": measure_ostraka}, options)


def compare(systems: dict[str, Callable[[Path, int, float], str]], options: argparse.Namespace) -> int:
    """Measure the systems in turns. PySyncObj is the first one, and the others are compared with it."""
    if importlib.util.find_spec("pysyncobj") is None:
        print(
            f"{Path(sys.argv[0]).name}: PySyncObj is not installed, so nothing was measured: run `pip install "
            "pysyncobj` first",
            file=sys.stderr,
        )
        return 2
    disk = bench_directory()
    print(f"Machine: {describe_machine(disk)}.")
    for callers in options.callers:
        rates: dict[str, list[float]] = {name: [] for name in systems}
        for _ in range(options.rounds):
            for name, run in systems.items():
                with tempfile.TemporaryDirectory(dir=disk) as directory:
                    said = run(Path(directory), callers, options.seconds)
                print(f"{name}, {callers} callers: {said}", flush=True)
                if found := re.match(r"[\d,]+", said):
                    rates[name].append(float(found[0].replace(",", "")))
        if all(rates.values()):
            rival, *others = map(statistics.median, rates.values())
            times = ", ".join(
                f"{name} {rate / rival:.1f}" for name, rate in zip(list(systems)[1:], others, strict=True)
            )
            print(f"{callers} callers, calls relative to PySyncObj (medians): {times}", flush=True)
    return 0


def measure_rival(directory: Path, callers: int, seconds: float) -> str:
    return measure("leader", directory, argparse.Namespace(callers=callers, seconds=seconds))


def measure_ostraka(directory: Path, callers: int, seconds: float) -> str:
    """Start three members. The leader runs the load, and prints two lines: one at the beginning of the measured time,
    and one after it, with the number of calls.
    """
    peers = [f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)]
    with contextlib.ExitStack() as stack:
        output = stack.enter_context((directory / "output").open("w+"))
        members = []
        for name in NAMES:
            command = [sys.executable, __file__, f"--seconds={seconds}", "--callers", str(callers), "--member", name]
            member = stack.enter_context(subprocess.Popen([*command, *peers], stdout=output, cwd=directory))
            stack.callback(member.kill)
            members.append(member)
        limit = time.monotonic() + LIMIT_SECONDS + seconds
        used = -1
        while time.monotonic() < limit:
            lines = (directory / "output").read_text().splitlines()
            if lines and used < 0:
                used = sum(cpu_us(each.pid) for each in members)
            if len(lines) > 1:
                done, rate = lines[1].split()
                used = sum(cpu_us(each.pid) for each in members) - used
                return f"{rate} calls/s; all members use {used / max(1, int(done)):.1f} µs of CPU for a call"
            if any(each.poll() is not None for each in members):
                return "a member has ended"
            time.sleep(0.05)
        return "no result"


async def be_member(name: str, peers: list[str], callers: int, seconds: float) -> None:
    """One member. The leader runs the load."""
    gc.set_threshold(5_000, 50, 100)
    sys.setswitchinterval(SWITCH_INTERVAL)
    store, done = ostraka.replicate(Store), 0

    async def call(number: int) -> None:
        nonlocal done
        while True:
            await store.set(f"bench/{number % KEYS:08}", VALUE)
            number += callers
            done += 1

    async with ostraka.Node(store, name=name, peers=peers, timeout=LIMIT_SECONDS) as node:
        await node.wait_until_ready()
        await asyncio.sleep(START_SECONDS)  # Until all are members.
        while not node.is_leader:
            await asyncio.sleep(0.1)
        tasks = [asyncio.create_task(call(number)) for number in range(callers)]
        await asyncio.sleep(1.0)
        before, begin = done, time.monotonic()
        print("begin", flush=True)
        await asyncio.sleep(seconds)
        count = done - before
        print(f"{count} {count / (time.monotonic() - begin):,.0f}", flush=True)
        await asyncio.gather(*tasks)  # Until this process is killed. It ends if a call has failed.


if __name__ == "__main__":
    sys.exit(main())
