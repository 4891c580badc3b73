"""Compares PySyncObj and Ostraka with the least work that any replicated object needs, on the same machine.

    .venv/bin/pip install pysyncobj; .venv/bin/python benchmarks/embedded_floor.py

The load is that of `embedded_calls.py`: coroutines in the leader's process, the callers, set keys of a replicated dict
to values of 256 bytes.

The least work has no consensus, table, session, checkpoint or error handling. The leader encodes the calls of all
callers, and sends them together to two other processes, the followers. All three processes write the calls to a log,
sync it, decode the calls and execute them. The callers continue once the leader and one follower have synced their
calls.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec
from embedded_calls import compare, measure_ostraka, measure_rival
from lone_put import connection
from pysyncobj_put import VALUE
from versus.driver import KEYS
from versus.main import positive_int

from ostraka.server.process.main import loop_factory

LOG = 16 << 20  # Size of the log in bytes. It is filled first, because overwriting a file syncs faster than appending.

Call = tuple[str, tuple[str, str]]
encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(tuple[Call, ...]).decode


class Member:
    """One copy of the dict, and the log of its changes."""

    def __init__(self, path: Path) -> None:
        self.data: dict[str, str] = {}
        self.log = os.open(path, os.O_RDWR | os.O_CREAT)
        self.end = 0
        os.pwrite(self.log, bytes(LOG), 0)
        os.fsync(self.log)

    def sync(self, calls: bytes) -> None:
        if self.end + len(calls) > LOG:
            self.end = 0
        os.pwritev(self.log, [calls], self.end, os.RWF_DSYNC)
        self.end += len(calls)

    def execute(self, calls: bytes) -> None:
        for _, (key, value) in decode(calls):
            self.data[key] = value


def follow(leader: socket.socket, path: Path) -> None:
    """The main function of a follower's process."""
    member = Member(path)
    while size := leader.recv(4, socket.MSG_WAITALL):
        calls = leader.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)
        member.sync(calls)
        leader.sendall(b"\1")
        member.execute(calls)


async def lead(
    followers: list[socket.socket], path: Path, callers: int, groups: int, seconds: float
) -> tuple[int, float]:
    """Run the leader and its callers. Returns the number of calls, and their time in seconds."""
    loop, member, done, sent = asyncio.get_running_loop(), Member(path), 0, 0
    answers = dict.fromkeys(followers, 0)
    answered, sending, disk = asyncio.Event(), asyncio.Lock(), ThreadPoolExecutor(1)

    async def call(number: int, waiting: list[tuple[bytes, asyncio.Future[None]]]) -> None:
        nonlocal done
        while True:
            future = loop.create_future()
            waiting.append((encode(("set", (f"bench/{number % KEYS:08}", VALUE))), future))
            await future
            number += callers
            done += 1

    async def replicate(waiting: list[tuple[bytes, asyncio.Future[None]]]) -> None:
        nonlocal sent
        while True:
            await asyncio.sleep(0)  # First, all callers of the group make their next call.
            calls = b"".join((b"\xdd", len(waiting).to_bytes(4, "big"), *[encoded for encoded, _ in waiting]))
            async with sending:
                sent += 1
                number = sent
                for each in followers:
                    await loop.sock_sendall(each, len(calls).to_bytes(4, "big") + calls)
            if groups == 1:
                member.sync(calls)
            else:
                await loop.run_in_executor(disk, member.sync, calls)
            while max(answers.values()) < number:
                answered.clear()
                await answered.wait()
            member.execute(calls)
            futures = [future for _, future in waiting]
            waiting.clear()
            for future in futures:
                future.set_result(None)

    def on_answer(follower: socket.socket) -> None:
        answers[follower] += len(follower.recv(1 << 10))
        answered.set()

    for each in followers:
        each.setblocking(False)
        loop.add_reader(each, on_answer, each)
    tasks = []
    for group in range(groups):  # Each group of callers waits only for log entries with its own calls.
        waiting: list[tuple[bytes, asyncio.Future[None]]] = []
        tasks += [asyncio.create_task(call(number, waiting)) for number in range(group, callers, groups)]
        tasks.append(asyncio.create_task(replicate(waiting)))
    await asyncio.sleep(1.0)
    before, begin = done, time.monotonic()
    await asyncio.sleep(seconds)
    result = done - before, time.monotonic() - begin
    for task in tasks:
        task.cancel()
    return result


def measure_floor(groups: int, directory: Path, callers: int, seconds: float) -> str:
    links = [connection() for _ in range(2)]
    members = [
        multiprocessing.get_context("fork").Process(target=follow, args=(theirs, directory / str(number)), daemon=True)
        for number, (_, theirs) in enumerate(links)
    ]
    for each in members:
        each.start()
    try:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            log = directory / "leader"
            count, took = runner.run(lead([ours for ours, _ in links], log, callers, groups, seconds))
    finally:
        for each in members:
            each.kill()
            each.join()
    return f"{count / took:,.0f} calls/s"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=5.0, help="measured time (5)")
    parser.add_argument("--callers", type=positive_int, nargs="+", default=[256, 1024], help="calls at once (256 1024)")
    parser.add_argument("--rounds", type=positive_int, default=3, help="how often each is measured (3)")
    options = parser.parse_args()
    systems = {
        "PySyncObj": measure_rival,
        "Ostraka": measure_ostraka,
        "the least work": partial(measure_floor, 1),
        "the least work, two groups of callers": partial(measure_floor, 2),
    }
    return compare(systems, options)


if __name__ == "__main__":
    sys.exit(main())
