"""Compares replicated puts with PySyncObj's: three members each on loopback, in turns.

The callers run in the process of a member, the leader or a follower, without a client in between. PySyncObj never syncs
its journal, which is an advantage for it: Ostraka syncs its disks.

    .venv/bin/pip install pysyncobj; .venv/bin/python benchmarks/pysyncobj_put.py --callers 256
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from versus.cluster import Cluster, System, free_ports
from versus.driver import KEYS, VALUE_BYTES
from versus.main import REPOSITORY, positive_int
from versus.usage import describe_machine

from ostraka.cli.serve.command import configure
from ostraka.database.commands import Put, encode
from ostraka.errors import OstrakaError
from ostraka.model.requests import Request
from ostraka.server.process.main import SWITCH_INTERVAL, loop_factory, tune_garbage_collector
from ostraka.server.process.server import Server

VALUE = "v" * VALUE_BYTES


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=5.0, help="measured time (5)")
    parser.add_argument("--callers", type=int, default=64, help="puts under way at once (64)")
    parser.add_argument("--rounds", type=positive_int, default=1, help="how often each is measured (1)")
    parser.add_argument("--member", nargs=4, metavar=("DRIVES", "JOURNAL", "ADDRESS", "OTHERS"), help="be PySyncObj's")
    parser.add_argument("--serve", nargs=argparse.REMAINDER, metavar="DRIVES FLAG", help="be a member of Ostraka's")
    options = parser.parse_args()
    if importlib.util.find_spec("pysyncobj") is None:
        print("pysyncobj_put.py: PySyncObj is missing: pip install pysyncobj, then run this again", file=sys.stderr)
        return 2
    if options.member:
        be_member(*options.member, options.callers, options.seconds)
        return 0
    if options.serve:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            runner.run(serve(options.serve[0], options.serve[1:], options.callers, options.seconds))
        return 0
    disk = REPOSITORY / "build" / "bench"
    disk.mkdir(parents=True, exist_ok=True)
    print(f"Machine: {describe_machine(disk)}; {options.callers} callers.")
    for _ in range(options.rounds):
        for drives in ("leader", "follower"):
            with tempfile.TemporaryDirectory(dir=disk) as directory:
                print(f"PySyncObj, at the {drives}: {measure(drives, Path(directory), options)}", flush=True)
            print(f"Ostraka, at the {drives}: {measure_ostraka(drives, disk, options)}", flush=True)
    return 0


def measure(drives: str, directory: Path, options: argparse.Namespace) -> str:
    """Start three members. The first that gets the role `drives` runs the load, and reports the result."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    members = []
    for address in addresses:
        others = ",".join(each for each in addresses if each != address)
        journal = str(directory / address.rpartition(":")[2])
        command = [sys.executable, __file__, f"--seconds={options.seconds}", f"--callers={options.callers}"]
        command += ["--member", drives, journal, address, others]
        members.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=directory))
    try:
        while True:
            for member in members:
                assert member.stdout is not None
                os.set_blocking(member.stdout.fileno(), False)
                said = member.stdout.readline()
                if said:
                    return said.strip()
                if member.poll() is not None:
                    return "a member has ended"
            time.sleep(0.1)
    finally:
        for member in members:
            member.kill()
            member.wait()


def measure_ostraka(drives: str, disk: Path, options: argparse.Namespace) -> str:
    """Start three members of Ostraka, and report the result of the first that gets the role `drives`."""
    command = (sys.executable, __file__, f"--seconds={options.seconds}", f"--callers={options.callers}")
    with Cluster(System("ostraka", "", (*command, "--serve", drives)), disk) as cluster:
        while True:
            for node in cluster.nodes:
                said = [line for line in node.log.read_text().splitlines() if "puts/s" in line]
                if said:
                    return said[0]
            cluster.check()
            time.sleep(0.1)


async def serve(drives: str, flags: Sequence[str], callers: int, seconds: float) -> None:
    """One member, started as by `ostraka serve`. The driver (leader or follower of lowest id) prints its rate."""
    config, _ = configure(flags, {})
    sys.setswitchinterval(SWITCH_INTERVAL)
    server = Server(asyncio.get_running_loop(), config)
    tune_garbage_collector()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, server.stop)
    driving = asyncio.ensure_future(drive(server, drives, callers, seconds))
    try:
        await server.run()
    finally:
        driving.cancel()
        server.close()


async def drive(server: Server, drives: str, callers: int, seconds: float) -> None:
    group, done = server.group, 0
    await asyncio.sleep(3.0)  # Wait until all are members and there is a leader.
    leader = group.leader
    followers = sorted({*group.meta.members.voters} - {leader})
    if server.member.id != (leader if drives == "leader" else followers[0]):
        return

    def put(number: int) -> None:
        command = encode(Put(f"bench/{number % KEYS:08}".encode(), VALUE.encode(), 0, False, False, False))
        group.propose(Request(command), partial(answered, number + callers))

    def answered(number: int, reply: object, error: OstrakaError | None) -> None:
        nonlocal done
        if error is not None:
            raise error
        done += 1
        put(number)

    for number in range(callers):
        put(number)
    await asyncio.sleep(1.0)
    before, begin = done, time.monotonic()
    await asyncio.sleep(seconds)
    print(f"{(done - before) / (time.monotonic() - begin):,.0f} puts/s", flush=True)


def be_member(drives: str, journal: str, address: str, others: str, callers: int, seconds: float) -> None:
    """One member. The driver prints its rate; it is the leader or the follower with the lowest address."""
    from pysyncobj import SyncObj, SyncObjConf
    from pysyncobj.batteries import ReplDict

    table = ReplDict()
    member = SyncObj(address, others.split(","), consumers=[table], conf=SyncObjConf(journalFile=journal))
    while not (member.isReady() and member._getLeader()):
        time.sleep(0.05)
    time.sleep(1.0)  # Wait until the others have joined.
    leader = str(member._getLeader())
    followers = sorted({address, *others.split(",")} - {leader})
    if address != (leader if drives == "leader" else followers[0]):
        time.sleep(3600)
    done = failed = 0
    stopped = threading.Event()

    def put(number: int) -> None:
        table.set(f"bench/{number % KEYS:08}", VALUE, callback=lambda _, error: answered(number + callers, error))

    def answered(number: int, error: int) -> None:  # This runs on the member's own thread, so the counts need no lock.
        nonlocal done, failed
        done += not error
        failed += bool(error)
        if not stopped.is_set():
            put(number)

    for number in range(callers):
        put(number)
    time.sleep(1.0)
    before, begin = done, time.monotonic()
    time.sleep(seconds)
    rate = (done - before) / (time.monotonic() - begin)
    stopped.set()
    print(f"{rate:,.0f} puts/s" + (f", {failed} failed" if failed else ""), flush=True)
    time.sleep(3600)


if __name__ == "__main__":
    sys.exit(main())
