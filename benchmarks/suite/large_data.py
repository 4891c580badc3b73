"""Measures the routine jobs of three members with 10 GB of values: restarts, a new member, backups and a restore.

The values are random, and are loaded by transactions, in no order of their keys. From then on, callers overwrite random
keys at a fixed rate. Each member is stopped for a while; the second one by SIGKILL. One member is replaced by a learner
that is then promoted. The restored member must have all keys. The disk needs space for six times the values.

A job's CPU time is that of all members, their children and the restore's command. It includes the puts meanwhile. To
compare with etcd, give `--rate 0`: then each job lasts until the members are idle. Memory is the highest resident size
of a member's own process. The benchmark fails if a put has failed or was refused, or if a member has needed 1 GB. A put
is repeated once if its connection ends, since a member that is killed can't answer.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from benchmarks.harness.cluster import DATA, NODES, Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, LoadFailed, Missing
from benchmarks.harness.filling import key
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.report import ETCD
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle, memory_kib, node_cpu_us
from ostraka.api import etcd
from ostraka.api.services import WITHOUT_HISTORY
from ostraka.client import Client, Put
from ostraka.client.access import calls_of, wait_for
from ostraka.client.backup import download_backup
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.harness.cluster import MemberProcess
from ostraka.transport.http2.errors import Status

GB = 10**9
MAX_MEMORY = GB
COPIES = 6  # Three members, the backup, the restored member, and one for logs, history and compactions.
CALLERS = 4
TXN_BYTES, TXN_PUTS = 250_000, 100  # The limits of a transaction that loads keys.
JOB_TIMEOUT = 3600.0  # Seconds.
NOISE = random.Random(0).randbytes(16 << 20)
MEMBER = "/etcdserverpb.Cluster/Member"


class Writers:
    """Loads the keys, overwrites them, and counts the results. A key always gets the same value."""

    def __init__(self, client: Client, keys: int, size: int) -> None:
        self.client, self.keys, self.size = client, keys, size
        self.took: list[float] = []  # Seconds for each request of the current job.
        self.failures: Counter[str] = Counter()
        calls_of(client).on_attempt = lambda *_: self._count_refusal

    def value(self, number: int) -> bytes:
        start = number * 2_654_435_761 % (len(NOISE) - self.size)
        return NOISE[start : start + self.size]

    def load(self) -> None:
        count = max(min(TXN_BYTES // self.size, TXN_PUTS), 1)

        def caller(index: int) -> None:
            for first in range(index * count, self.keys, CALLERS * count):
                puts = [Put(key(number), self.value(number)) for number in range(first, min(first + count, self.keys))]
                if not self._send(self.client.txn().then(*puts).commit):
                    raise LoadFailed(f"a transaction has failed: {self.failures}")

        with ThreadPoolExecutor(CALLERS) as threads:
            list(threads.map(caller, range(CALLERS)))

    @contextmanager
    def overwriting(self, rate: int) -> Iterator[None]:
        def caller() -> None:
            due = time.monotonic()
            while rate and not ended.wait(due - time.monotonic()):
                number = random.randrange(self.keys)
                self._send(partial(self._put, number))
                due += CALLERS / rate

        ended = threading.Event()
        with ThreadPoolExecutor(CALLERS) as threads:
            callers = [threads.submit(caller) for _ in range(CALLERS)]
            try:
                yield
            finally:
                ended.set()
        for each in callers:
            each.result()

    def _put(self, number: int) -> None:
        try:
            self.client.put(key(number), self.value(number))
        except OutcomeUnknown as error:
            if "the connection ended" not in str(error):
                raise
            self.client.put(key(number), self.value(number))

    def _send(self, request: Callable[[], object]) -> bool:
        began = time.monotonic()
        try:
            request()
        except OstrakaError as error:
            self.failures[f"failed: {error}"] += 1
            return False
        finally:
            self.took.append(time.monotonic() - began)
        return True

    def _count_refusal(self, outcome: object) -> None:
        """A member that is busy or full counts, even if the client's next attempt succeeds."""
        if getattr(outcome, "status", None) == Status.RESOURCE_EXHAUSTED:
            self.failures[f"refused: {outcome.message}"] += 1


class Jobs:
    """The jobs on one cluster."""

    def __init__(self, cluster: Cluster, writers: Writers, is_quiet: bool) -> None:
        self.cluster, self.writers, self.is_quiet = cluster, writers, is_quiet
        self.backup = cluster.directory / "backup.db"
        self.peak_memory = 0

    def measure(self, name: str, job: Callable[[], object]) -> None:
        """Run a job, and print its line of the table."""
        nodes, writers = self.cluster.nodes, self.writers
        writers.took, failures = [], writers.failures.copy()
        began, cpu = time.monotonic(), self._cpu_seconds()
        job()
        lasted = time.monotonic() - began
        if self.is_quiet:
            await_idle(nodes, POSTPONED_WITHIN)
        memory = max(memory_kib(node.process.pid)[1] << 10 for node in nodes)
        self.peak_memory = max(self.peak_memory, memory)
        print(
            f"| {name} | {lasted:.1f} | {self._cpu_seconds() - cpu:.2f} | {memory / 1e6:.0f} "
            f"| {max(disk_bytes(node.data) for node in nodes) / GB:.2f} | {len(writers.took)} "
            f"| {max(writers.took, default=0):.2f} | {writers.failures.total() - failures.total()} |",
            flush=True,
        )
        for text, count in (writers.failures - failures).most_common(5):
            progress(f"{count} writes {text}")

    def _cpu_seconds(self) -> float:
        ended = os.times()
        return sum(map(node_cpu_us, self.cluster.nodes)) / 1e6 + ended.children_user + ended.children_system

    def restart(self, node: MemberProcess, how: signal.Signals, downtime: float) -> None:
        node.signal(how)
        node.process.wait()
        time.sleep(downtime)
        self.cluster.launch(node)
        self._await_caught_up(node)

    def replace(self) -> None:
        leader = self.cluster.leader()
        node = next(node for node in self.cluster.nodes if node is not leader)
        with Client([leader.endpoint]) as admin, Client([node.endpoint]) as leaving:
            removal = etcd.MemberRemoveRequest(ID=leaving.status().member)
            self._repeat(partial(admin.call, f"{MEMBER}Remove", removal), leader)
            node.kill()
            shutil.rmtree(node.data)
            addition = etcd.MemberAddRequest(peerURLs=[node.peer_url], isLearner=True)
            promotion = etcd.MemberPromoteRequest(ID=admin.call(f"{MEMBER}Add", addition).member.ID)
            self.cluster.launch(node, ("--initial-cluster-state", "existing"))
            self._await_caught_up(node)
            self._repeat(partial(admin.call, f"{MEMBER}Promote", promotion), node)

    def save(self, *metadata: tuple[str, str]) -> None:
        with Client([self.cluster.nodes[0].endpoint]) as client, self.backup.open("wb") as file:
            wait_for(client, download_backup(calls_of(client), file, metadata=metadata))

    def restore(self, new: Cluster) -> None:
        (node,) = new.nodes
        program = Path(new.command[0]).with_name("etcdutl" if new.system.name == ETCD else "ostraka")
        flags = ["--name", node.name, "--data-dir", node.data, "--initial-cluster", f"{node.name}={node.peer_url}"]
        flags += ["--initial-advertise-peer-urls", node.peer_url, "--initial-cluster-token", "loopback"]
        done = subprocess.run([program, "snapshot", "restore", self.backup, *flags], capture_output=True, check=False)
        if done.returncode:
            raise LoadFailed(done.stderr.decode())

    def verify(self, node: MemberProcess) -> None:
        """Check the number of a member's keys, and some of their values."""
        writers = self.writers
        with Client([node.endpoint], timeout=JOB_TIMEOUT) as client:
            numbers = random.choices(range(writers.keys), k=200)
            has_values = all(client.range(key(number)).kvs[0].value == writers.value(number) for number in numbers)
            if not has_values or client.range(prefix="key/", count_only=True).count != writers.keys:
                raise LoadFailed(f"{node.data} has other keys or values than were put")

    def _await_caught_up(self, node: MemberProcess) -> None:
        """Wait until a member has all writes that had ended before it was asked."""
        others = [other.endpoint for other in self.cluster.nodes if other is not node]
        with Client(others) as ahead, Client([node.endpoint]) as behind:
            self._repeat(lambda: ahead.status().revision <= behind.status().revision, node)

    def _repeat(self, attempt: Callable[[], object], node: MemberProcess) -> None:
        give_up = time.monotonic() + JOB_TIMEOUT
        while time.monotonic() < give_up:
            with suppress(OstrakaError):
                if attempt():
                    return
            self.cluster.check([node])
            time.sleep(0.25)
        raise LoadFailed(f"the job has not ended within {JOB_TIMEOUT:.0f} s\n{node.log_tail()}")


def disk_bytes(directory: Path) -> int:
    size = 0
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):
            size += file.stat().st_blocks * 512
    return size


def main() -> str | None:
    parser = new_parser(__doc__)
    parser.add_argument("--gigabytes", type=float, default=10, help="the size of all values")
    parser.add_argument("--value", type=positive_int, default=10_000, help="bytes in a value")
    parser.add_argument("--rate", type=int, default=50, help="puts in a second during the jobs")
    parser.add_argument("--downtime", type=float, default=20, help="seconds for which a member is stopped")
    parser.add_argument("--etcd", action="store_true", help="measure etcd instead")
    options = parser.parse_args()
    size = int(options.gigabytes * GB)
    if (available_bytes := shutil.disk_usage(DATA).free // COPIES) < size:
        raise Missing(f"{DATA} has too little room: give at most --gigabytes {available_bytes * 10 // GB / 10}")
    system = find_etcd() if options.etcd else find_ostraka()
    # Without the second flag, etcd's new member would replay the whole log instead of getting a snapshot.
    flags = [f"--quota-backend-bytes={4 * size + GB}", "--snapshot-count=100", "--snapshot-catchup-entries=100"]
    flags = flags if options.etcd else []
    print("| job | seconds | CPU seconds | memory, MB | disk, GB | writes | slowest, s | failed or refused |")
    print("|---|" + "---:|" * 7)
    with (
        Cluster(system, NODES, flags=flags) as cluster,
        Cluster(system, 1, flags=flags, starts=False) as restored,
        Client(cluster.endpoints) as client,
    ):
        writers = Writers(client, size // options.value, options.value)
        jobs = Jobs(cluster, writers, not options.rate)
        jobs.measure(f"load {writers.keys:,} keys", writers.load)
        with writers.overwriting(options.rate):
            for node, how in zip(cluster.nodes, (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM), strict=True):
                jobs.measure(f"restart after {how.name}", partial(jobs.restart, node, how, options.downtime))
            jobs.measure("replace a member", jobs.replace)
            if not options.etcd:
                jobs.measure("save the present keys", partial(jobs.save, (WITHOUT_HISTORY, "1")))
            jobs.measure("save with the history", jobs.save)
            jobs.measure("restore", partial(jobs.restore, restored))
        restored.start()
        for node in cluster.nodes + restored.nodes:
            jobs.verify(node)
    problems = [f"{writers.failures.total()} writes have failed or were refused"] if writers.failures else []
    if jobs.peak_memory >= MAX_MEMORY and not options.etcd:
        problems.append(f"a member has needed {jobs.peak_memory} bytes of memory")
    return "\n".join(problems) or None
