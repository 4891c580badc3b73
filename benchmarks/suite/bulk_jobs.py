"""Measures the CPU time of backups, restores, lists and other large jobs, on three members of Ostraka and of etcd.

The data is --keys small keys of 100 bytes, and a fifth as many objects of 3 kB, each written three times in random
order. A sharded keyspace with two groups gets the same data. For its lists and locks, etcd uses its only keyspace.

All clusters run at once, and take turns with each job. A figure has the CPU seconds of the members and their children
until they are idle again, less what idle members use in that time, plus those of the job's commands. The commands' part
is also given in brackets. The Python client runs in a process of the measured build, whose start is not counted. It
also serves as etcd's client for scans and locks. The requests that this program sends itself count only in the members.

RocksDB postpones flushes and merges. So a job that writes many keys has a second line, which includes a defragmentation
of each member. That is an upper bound, since it rewrites the other data, too.
"""

from __future__ import annotations

import json
import random
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.causes import await_leaders
from benchmarks.harness.cluster import Cluster, System, until
from benchmarks.harness.driver import POSTPONED_WITHIN, LoadFailed, Missing
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.report import ETCD, table
from benchmarks.harness.restoring import RESTORE_FLAGS
from benchmarks.harness.settings import KEYSPACE
from benchmarks.harness.systems import find_etcd, find_etcdctl, find_etcdutl, find_ostraka
from benchmarks.harness.usage import await_idle, idle_cpu_us_per_second, node_cpu_us
from benchmarks.suite.checkers import transactions
from ostraka.api import etcd
from ostraka.client import Client, Put, Txn

SMALL = "/small/"
PUTS_PER_TXN = 100
REPETITIONS = 10  # Of the short jobs.
BACKUPS = 3
BACKUP_END_TIME = 0.5  # Seconds after its manifest.
LOCKERS, LOCKS_EACH = 4, 15
CALL_TIMEOUT = 300  # Seconds.

CLIENT_PROGRAM = """
import sys, time
from concurrent.futures import ThreadPoolExecutor
from ostraka.client import Client

def lock(times):
    for _ in range(times):
        with client.lock("lock"):
            pass

with Client(sys.argv[1].split(","), keyspace=sys.argv[2], timeout=60) as client:
    client.get("key")
    began = time.process_time()
    {work}
    print(time.process_time() - began)
"""
ASYNC_SCAN_PROGRAM = """
import asyncio, sys, time
from ostraka.client import AsyncClient

async def main():
    async with AsyncClient(sys.argv[1].split(","), timeout=60) as client:
        await client.get("key")
        began = time.process_time()
        for _ in range({repetitions}):
            assert len([None async for _ in client.scan(prefix={prefix!r})]) == {keys}
        print(time.process_time() - began)

asyncio.run(main())
"""


class Subject:
    """The cluster of one system, with its commands. The methods that begin with `with_` prepare a job."""

    def __init__(self, cluster: Cluster, keys: int) -> None:
        self.cluster = cluster
        self.keys = keys
        self.is_etcd = cluster.system.name == ETCD
        program = cluster.system.command[0]
        self.ctl = find_etcdctl() if self.is_etcd else program
        self.utl = find_etcdutl() if self.is_etcd else program
        self.python = sys.executable if self.is_etcd else Path(program).with_name("python")
        self.snapshot = cluster.directory / "snapshot.db"
        self.file = cluster.directory / "input.jsonl"
        self.place = cluster.directory / "backups"
        self.keyspace = ""  # The sharded one, once it exists.
        self.command_seconds = 0.0
        self._ended_seconds = 0.0  # Of members that were stopped.
        self._saves_backups = False
        self._rng = random.Random(1)

    def member_seconds(self) -> float:
        return self._ended_seconds + sum(map(node_cpu_us, self.cluster.nodes)) / 1e6

    def client(self, keyspace: str = "") -> Client:
        return Client(self.cluster.endpoints, keyspace=keyspace, timeout=CALL_TIMEOUT)

    def run(self, *command: object) -> None:
        """Run a command, and count its CPU time. No other child may end meanwhile."""
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        output_of(*command)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        self.command_seconds += after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    def control(self, *words: object) -> None:
        self.run(self.ctl, *words, "--endpoints", self.cluster.endpoints[0])

    def run_client(self, work: str, keyspace: str = "") -> None:
        """`work`: a line for `CLIENT_PROGRAM`."""
        self.run_program(CLIENT_PROGRAM.format(work=work), keyspace)

    def run_program(self, program: str, keyspace: str = "") -> None:
        """Run a Python program that prints its CPU time."""
        output = output_of(self.python, "-P", "-c", program, ",".join(self.cluster.endpoints), keyspace)
        self.command_seconds += float(output)

    def put(self, keys: Sequence[str], size: int, keyspace: str = "") -> None:
        """Put values that can be compressed to half of their size."""
        with self.client(keyspace) as client:
            for first in range(0, len(keys), PUTS_PER_TXN):
                batch = keys[first : first + PUTS_PER_TXN]
                client.commit(Txn().then(*[Put(key, self._rng.randbytes(size // 2).ljust(size)) for key in batch]))

    def small_keys(self, step: int = 1) -> list[str]:
        return [f"{SMALL}{number:08}" for number in range(0, self.keys, step)]

    def defragment(self) -> None:
        for endpoint in self.cluster.endpoints:
            with Client([endpoint], timeout=CALL_TIMEOUT) as client:
                client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())

    def stop(self) -> None:
        self._ended_seconds = self.member_seconds()
        self.cluster.stop()

    def backups(self) -> set[Path]:
        return set(self.place.glob("*.manifest.json"))

    def await_backup(self, earlier: set[Path]) -> None:
        """Wait for a new backup, and for its end. Reading the members' metrics instead would cost them CPU time."""
        until(lambda: self.backups() - earlier or None, 0.1)
        time.sleep(BACKUP_END_TIME)

    def with_data(self, keyspace: str = "") -> None:
        objects = [f"/pods/{number % 40:02}/pod-{number:07}" for number in range(self.keys // 5)]
        self.put(self.small_keys(), 100, keyspace)
        for _ in range(3):
            self.put(self._rng.sample(objects, len(objects)), 3000, keyspace)
        self.defragment()

    def with_snapshot(self) -> None:
        if not self.snapshot.exists():
            save_snapshot(self)

    def with_backups(self, are_saved: bool = True) -> None:
        """Restart the members with or without incremental backups, and wait for the first one."""
        if self.is_etcd or are_saved == self._saves_backups:
            return
        self._saves_backups = are_saved
        self.stop()
        earlier = self.backups()
        flags = [f"--backup-dir={self.place}", "--backup-incremental", "--backup-retention=7d", "--backup-interval=2s"]
        for node in self.cluster.nodes:
            self.cluster.launch(node, flags if are_saved else [])
        self.cluster.await_ready()
        await_leaders(self.cluster)
        if are_saved:
            self.await_backup(earlier)

    def with_keyspace(self) -> None:
        self.with_backups(False)
        if not self.is_etcd and not self.keyspace:
            self.keyspace = KEYSPACE
            self.cluster.create_sharded(KEYSPACE, 2, [f"{SMALL}{self.keys // 2:08}"])
            await_leaders(self.cluster)
            self.with_data(KEYSPACE)

    def with_keyspace_backups(self) -> None:
        self.with_keyspace()
        self.with_backups()

    def with_lines(self) -> None:
        lines = ({"key": f"/imported/{key}", "value": self._rng.randbytes(50).hex()} for key in range(self.keys))
        self.file.write_text("".join(f"{json.dumps(line)}\n" for line in lines))

    def with_history(self) -> None:
        events = []
        for call in transactions(self.keys, clients=20):
            asked = [(f, key, None if f == "r" else value) for f, key, value in call.argument]
            events.append((call.called, 0, {"type": "invoke", "process": call.process, "value": asked}))
            events.append((call.answered, 1, {"type": "ok", "process": call.process, "value": call.result}))
        events.sort(key=lambda event: event[:2])
        self.file.write_text("".join(f"{json.dumps({'f': 'txn', **event})}\n" for _, _, event in events))


def output_of(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, errors="replace", check=False)
    if done.returncode:
        raise LoadFailed(f"{command[0]} has failed: {done.stderr or done.stdout}")
    return done.stdout


def save_snapshot(subject: Subject) -> None:
    keyspace = ["--keyspace=default"] if subject.keyspace else []
    subject.control("snapshot", "save", subject.snapshot, *keyspace)


def save_keyspace(subject: Subject) -> None:
    subject.control("snapshot", "save", subject.snapshot.with_stem(KEYSPACE), f"--keyspace={KEYSPACE}")


def status(subject: Subject) -> None:
    subject.run(subject.utl, "snapshot", "status", subject.snapshot)


def scan(subject: Subject) -> None:
    count = f"sum(1 for _ in client.scan(prefix={SMALL!r}))"
    subject.run_client(f"for _ in range({REPETITIONS}): assert {count} == {subject.keys}")


def scan_with_asyncio(subject: Subject) -> None:
    subject.run_program(ASYNC_SCAN_PROGRAM.format(repetitions=REPETITIONS, prefix=SMALL, keys=subject.keys))


def get(subject: Subject) -> None:
    for _ in range(REPETITIONS):
        subject.control("get", f"{SMALL}{0:08}")


def compact(subject: Subject) -> None:
    with subject.client() as client:
        client.compact(client.put("key").revision, physical=True)


def import_lines(subject: Subject) -> None:
    subject.control("import", subject.file)


def save_changes(subject: Subject, keyspace: str = "") -> None:
    for _ in range(BACKUPS):
        earlier = subject.backups()
        subject.put(subject.small_keys(max(subject.keys // PUTS_PER_TXN, 1))[:PUTS_PER_TXN], 100, keyspace)
        if subject.is_etcd:
            subject.control("snapshot", "save", subject.snapshot.with_stem("scheduled"))
        else:
            subject.await_backup(earlier)


def list_keys(subject: Subject) -> None:
    with subject.client(subject.keyspace) as client:
        for _ in range(REPETITIONS):
            if len(client.range(prefix=SMALL, keys_only=True).kvs) != subject.keys:
                raise LoadFailed("a list lacks keys")


def lock(subject: Subject) -> None:
    subject.run_client(f"list(ThreadPoolExecutor({LOCKERS}).map(lock, [{LOCKS_EACH}] * {LOCKERS}))", subject.keyspace)


def restore(subject: Subject) -> None:
    cluster = subject.cluster
    subject.stop()
    for node in cluster.nodes:
        node.data.rename(node.data.with_suffix(".old"))
        flags = cluster.node_flags(node)
        identity = [f"{name}={flags[flags.index(name) + 1]}" for name in RESTORE_FLAGS]
        subject.run(subject.utl, "snapshot", "restore", subject.snapshot, *identity)
    cluster.start()
    with subject.client() as client:
        if client.range(prefix=SMALL, count_only=True).count != subject.keys:
            raise LoadFailed("the restored cluster lacks keys")


def check(subject: Subject) -> None:
    subject.run(subject.ctl, "check", subject.file, "--model=list-append", f"--seconds={CALL_TIMEOUT}")


@dataclass(frozen=True)
class BulkJob:
    title: str
    work: Callable[[Subject], None]
    prepare: Callable[[Subject], None] = lambda subject: None
    is_in_etcd: bool = True
    postpones_work: bool = False


JOBS = {
    "save": BulkJob("`snapshot save`, with history", save_snapshot),
    "status": BulkJob("`snapshot status`", status, Subject.with_snapshot),
    "scan": BulkJob(f"{REPETITIONS} scans of the small keys by the Python client", scan),
    "async-scan": BulkJob(f"{REPETITIONS} scans of the small keys by the client for asyncio", scan_with_asyncio),
    "get": BulkJob(f"{REPETITIONS} commands `get`", get),
    # The snapshot for the restore must have the history.
    "compaction": BulkJob("a compaction", compact, Subject.with_snapshot, postpones_work=True),
    "import": BulkJob("`ostraka import`", import_lines, Subject.with_lines, is_in_etcd=False, postpones_work=True),
    "backup": BulkJob(
        f"{BACKUPS} incremental backups, each after 100 puts; etcd saves snapshots", save_changes, Subject.with_backups
    ),
    "sharded-save": BulkJob("`snapshot save`, sharded", save_keyspace, Subject.with_keyspace, is_in_etcd=False),
    "lists": BulkJob(
        f"{REPETITIONS} lists of the small keys without values, sharded", list_keys, Subject.with_keyspace
    ),
    "lock": BulkJob(f"{LOCKERS} threads take a lock {LOCKS_EACH} times each, sharded", lock, Subject.with_keyspace),
    "sharded-backup": BulkJob(
        f"{BACKUPS} incremental backups, sharded",
        lambda subject: save_changes(subject, KEYSPACE),
        Subject.with_keyspace_backups,
        is_in_etcd=False,
    ),
    "restore": BulkJob("a restore with history, and the start", restore, Subject.with_snapshot, postpones_work=True),
    "check": BulkJob("`ostraka check` of as many transactions", check, Subject.with_history, is_in_etcd=False),
}


@dataclass(frozen=True)
class Cost:
    """CPU seconds."""

    total: float
    commands: float

    def __add__(self, other: Cost) -> Cost:
        return Cost(self.total + other.total, self.commands + other.commands)


def measure(subjects: Sequence[Subject], work: Callable[[Subject], None]) -> dict[Subject, Cost]:
    """The clusters must be idle, and are idle afterwards. One may finish its postponed work during the next's turn."""

    def cost_when_idle(subject: Subject, began: float, members_before: float, commands: float) -> Cost:
        await_idle(subject.cluster.nodes, POSTPONED_WITHIN)
        members = subject.member_seconds() - members_before
        seconds = time.monotonic() - began
        idle = seconds * sum(idle_cpu_us_per_second(subject.cluster.nodes)) / 1e6
        return Cost(max(members - idle, 0) + commands, commands)

    costs = {}
    with ThreadPoolExecutor() as threads:
        for subject in subjects:
            subject.command_seconds = 0
            before = time.monotonic(), subject.member_seconds()
            work(subject)
            costs[subject] = threads.submit(cost_when_idle, subject, *before, subject.command_seconds)
    return {subject: cost.result() for subject, cost in costs.items()}


def cell(cost: Cost | None) -> str:
    if cost is None:
        return ""
    return f"{cost.total:.2f}" + (f" ({cost.commands:.2f})" if cost.commands else "")


def ratio(cost: Cost, base: Cost | None) -> str:
    if base is None or not base.total:
        return ""
    return cell(Cost(cost.total / base.total, cost.commands / base.commands if base.commands else 0))


def line(title: str, subjects: Sequence[Subject], costs: dict[Subject, Cost]) -> list[str]:
    own, *others = map(costs.get, subjects)
    assert own is not None, "Ostraka has all jobs"
    cells = [title, cell(own), *[text for other in others for text in (cell(other), ratio(own, other))]]
    progress(" | ".join(cells))
    return cells


def measure_all(systems: Sequence[System], keys: int, jobs: Sequence[BulkJob]) -> str:
    lines = []
    with ExitStack() as stack, ThreadPoolExecutor() as threads:
        subjects = [Subject(stack.enter_context(Cluster(system)), keys) for system in systems]
        list(threads.map(Subject.with_data, subjects))
        for job in jobs:
            able = [subject for subject in subjects if job.is_in_etcd or not subject.is_etcd]
            list(threads.map(job.prepare, able))
            await_idle([node for subject in able for node in subject.cluster.nodes], POSTPONED_WITHIN)
            costs = measure(able, job.work)
            lines.append(line(job.title, subjects, costs))
            if job.postpones_work:
                later = measure(able, Subject.defragment)
                costs = {subject: costs[subject] + later[subject] for subject in able}
                lines.append(line("the same, with a defragmentation", subjects, costs))
    others = [head for system in systems[1:] for head in (system.name, f"Ostraka ÷ {system.name}")]
    return table([f"{keys:,} keys, CPU seconds (of commands)", "Ostraka", *others], lines)


def other_build(program: Path) -> System:
    if not (program.is_file() and program.with_name("python").is_file()):
        raise Missing(f"{program} is no program with a python beside it: give the bin/ostraka of an environment")
    version = output_of(program.absolute(), "--version").strip()
    print(f"The other build: {version}.\n", flush=True)
    return System("other", version, (str(program.absolute()), "serve"))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, nargs="+", default=[8000, 24_000], help="the sizes of the data")
    parser.add_argument("--only", nargs="+", choices=JOBS, default=JOBS, metavar="JOB", help=", ".join(JOBS))
    parser.add_argument("--also", type=Path, metavar="PROGRAM", help="the `ostraka` of another build, for a column")
    options = parser.parse_args()
    systems = [find_ostraka(), find_etcd(), *([other_build(options.also)] if options.also else [])]
    print(f"etcd {systems[1].version}.\n", flush=True)
    for keys in options.keys:
        print(measure_all(systems, keys, [job for name, job in JOBS.items() if name in options.only]), end="\n\n")
