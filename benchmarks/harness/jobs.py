"""Jobs: programs that run side by side, each with a fixed number of calls and without retries."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from subprocess import PIPE, Popen

import msgspec

from benchmarks.harness.driver import Driver, LoadFailed
from ostraka.harness.cluster import MemberProcess


@dataclass(frozen=True)
class Job:
    """One program. Its `call` is one of these:

    put, get        one random key;
    list            the keys of the prefix;
    list-in-stream  the same, after the first part of a stream of these keys;
    page            `limit` keys of the prefix, from a random one on;
    walk            the next `limit` keys of the prefix, at each node in turn. `connections` is a multiple of the nodes;
    connect         a get on a new connection, which it then closes;
    reconnect       the same, but the connection stays open until this call of the job's next run;
    import          a Txn that puts the next `batch` keys;
    scatter         a Txn that puts `batch` random keys;
    update          the Txn with which Kubernetes changes a key;
    lock            the Txn with which etcd's client takes a free mutex.
    """

    name: str
    call: str
    count: int
    prefix: str = "/app/"
    keys: int = 1000
    size: int = 100  # Bytes in a value.
    batch: int = 100
    limit: int = 0  # Maximum keys in a list; 0: all.
    watch: int = 0  # Its watches of the prefix.
    observers: int = 0  # Additional connections that watch it with `prev_kv`. Each must get an event per call.
    callers: int = 1  # Each waits for its reply before its next call.
    rate: float = 0  # Calls per second, whatever becomes of them. It replaces `callers`.
    delay: float = 0  # Seconds before its first call.
    timeout: float = 0  # Seconds; 0: none.
    abandons: bool = False  # It cancels a call at the timeout, and sends no deadline, like an HTTP client.
    connections: int = 1  # To the nodes in turn.
    client: str = ""  # Jobs with the same name here share their connections.
    address: int = 9  # It calls from 127.0.0.ADDRESS.
    spread: bool = False  # Each connection has its own address.
    traced: bool = False  # Each call has another `traceparent` header, as with OpenTelemetry.
    unordered: bool = False  # An import jumps between the keys.


class JobResult(msgspec.Struct, frozen=True):
    """The times of a job's calls in seconds, including the failed ones, and the count of each error."""

    median: float
    p99: float
    seconds: float
    errors: dict[str, int]

    def __str__(self) -> str:
        errors = "".join(f"; {count} failed: {text}" for text, count in self.errors.items())
        return f"{self.seconds:.1f} s, median {1000 * self.median:.1f} ms, p99 {1000 * self.p99:.0f} ms{errors}"


def run_jobs(driver: Driver, nodes: Sequence[MemberProcess], jobs: Sequence[Job]) -> dict[str, JobResult]:
    """The result of each job, by its name. Raises LoadFailed."""
    output = driver.ask(nodes, "jobs", f"-jobs={msgspec.json.encode(jobs).decode()}")
    results = msgspec.json.decode(output, type=list[JobResult])
    return {job.name: result for job, result in zip(jobs, results, strict=True)}


@contextmanager
def repeatable(driver: Driver, nodes: Sequence[MemberProcess], job: Job) -> Iterator[Callable[[], JobResult]]:
    """A function that runs the job, each time on the same connections. It raises LoadFailed if a call fails."""

    def run() -> JobResult:
        print(file=load.stdin, flush=True)
        if not (line := load.stdout.readline()):
            raise LoadFailed(f"{job.name}: the load program has ended")
        [result] = msgspec.json.decode(line, type=list[JobResult])
        if result.errors:
            raise LoadFailed(f"{job.name}: {result}")
        return result

    command = driver.command(nodes, "repeat", f"-jobs={msgspec.json.encode([job]).decode()}")
    with Popen(command, stdin=PIPE, stdout=PIPE, text=True) as load:
        try:
            yield run
        finally:
            load.kill()


@dataclass(frozen=True)
class Data:
    """Keys that exist before a load begins."""

    prefix: str
    keys: int
    size: int  # Bytes in a value.
    unordered: bool = False  # False: they are written in ascending order.

    def store(self, driver: Driver, nodes: Sequence[MemberProcess]) -> None:
        """Raises LoadFailed."""
        job = Job("fill", "import", self.keys // Job.batch, self.prefix, self.keys, self.size, callers=6)
        result = run_jobs(driver, nodes, [replace(job, unordered=self.unordered)])[job.name]
        if result.errors:
            raise LoadFailed(f"the keys of {self.prefix} were not stored: {result}")
