"""Builds and runs the load program (benchmarks/load), which is written in Go and uses etcd's own client."""

from __future__ import annotations

import dataclasses
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import NamedTuple

import msgspec

from benchmarks.harness.cluster import DATA
from benchmarks.harness.report import LoadResult, Row, Sample, why_void
from benchmarks.harness.usage import await_idle, idle_cpu_us_per_second, node_cpu_us, usage_of
from ostraka.harness.cluster import MemberProcess

SOURCE = Path(__file__).resolve().parent.parent / "load"
KEYS = 10_000
VALUE_BYTES = 256
MAX_TOTAL_BYTES = 64 << 20  # Limits the total size of all values: there are fewer keys if values are large.
ELECTS_WITHIN = 10.0
IDLE_CHECK_SECONDS = 0.1
POSTPONED_WITHIN = 1.0  # Seconds. Ostraka checks once a second whether a flush is due.

NO_GO = """\
The load program is written in Go, on etcd's own client, and no `go` was found in PATH or /usr/local/go/bin.
Install Go 1.25 or newer from https://go.dev/dl/ (unpack it into /usr/local; a distribution's package may be too old),
and run this again. Go fetches the client's source on the first build, so that needs the network once."""


class Missing(Exception):
    """Something must be installed. The text says what and how."""


class LoadFailed(Exception):
    """The load program failed. The text is its output."""


def valid(sample: Sample) -> Sample:
    """Raises LoadFailed if the sample is void. Leaving it out would flatter its system."""
    if sample.void:
        raise LoadFailed(f"{sample.system} {sample.row}: {sample.void}".strip())
    return sample


class Lead(NamedTuple):
    """The client URL of the leader, and its term."""

    url: str
    term: int


class NodeStatus(msgspec.Struct, frozen=True):
    endpoint: str
    member: int
    leader: int
    version: str
    term: int


@dataclass(frozen=True)
class Driver:
    """The load program, and the duration of a slice of load."""

    program: Path
    seconds: float
    warmup: float
    value: int = VALUE_BYTES
    connections: int = 0  # 0: one for every 16 callers.
    most_keys: int = KEYS
    options: tuple[str, ...] = ()  # Additional options of the load program.
    most_bytes: int = MAX_TOTAL_BYTES

    @property
    def keys(self) -> int:
        return min(self.most_keys, self.most_bytes // self.value)

    def leader_first(self, nodes: Sequence[MemberProcess]) -> tuple[list[MemberProcess], Lead]:
        """The nodes in the order of their load, the leader first: a single connection goes to it in any system."""
        give_up = time.monotonic() + ELECTS_WITHIN
        lead = self.lead(nodes)
        while lead is None:
            if time.monotonic() > give_up:
                raise LoadFailed(f"the nodes didn't agree on a leader within {ELECTS_WITHIN:.0f} s")
            time.sleep(0.2)
            lead = self.lead(nodes)
        url = lead.url
        return sorted(nodes, key=lambda node: node.client_url != url), lead

    def lead(self, nodes: Sequence[MemberProcess]) -> Lead | None:
        """The leader that all nodes agree on; None if they differ or don't all answer."""
        try:
            seen = msgspec.json.decode(self.ask(nodes, "status"), type=list[NodeStatus])
        except LoadFailed:
            return None
        leads = [Lead(view.endpoint, view.term) for view in seen if {other.leader for other in seen} == {view.member}]
        return leads[0] if leads and len({view.term for view in seen}) == 1 else None

    def fill(self, nodes: Sequence[MemberProcess]) -> None:
        """Write each key once, and wait until every node has all keys."""
        self.ask(nodes, "fill", f"-keys={self.keys}", f"-value={self.value}")

    def measure(self, system: str, row: Row, round_: int, cluster_nodes: Sequence[MemberProcess]) -> Sample:
        """Run one benchmark in a single slice."""
        with self.start(system, row, round_, cluster_nodes) as measurement:
            measurement.run_slice()
            return measurement.finish()

    @contextmanager
    def start(
        self, system: str, row: Row, round_: int, cluster_nodes: Sequence[MemberProcess]
    ) -> Iterator[Measurement]:
        """Start the load program for one benchmark. It sends no load before the first slice."""
        nodes, lead = self.leader_first(cluster_nodes)
        command = self.command(nodes, row.do, f"-callers={row.callers}", f"-keys={self.keys}", f"-value={self.value}")
        command += [f"-warmup={self.warmup}s", f"-measured={self.seconds}s", f"-connections={self.connections}"]
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=STDOUT, bufsize=0) as process:
            try:
                yield Measurement(system, row, round_, nodes, process, lambda: self.lead(nodes) == lead)
            finally:
                process.kill()

    def ask(self, nodes: Sequence[MemberProcess], do: str, *more: str) -> str:
        """Let the load program do this. Returns its output. Raises LoadFailed."""
        done = subprocess.run(self.command(nodes, do, *more), capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise LoadFailed(done.stderr.strip())
        return done.stdout

    def command(self, nodes: Sequence[MemberProcess], do: str, *more: str) -> list[str]:
        endpoints = ",".join(node.client_url for node in nodes)
        return [str(self.program), f"-do={do}", f"-endpoints={endpoints}", *self.options, *more]


class Measurement:
    """One benchmark on one cluster. The load runs in short slices, so other clusters can be measured in between."""

    def __init__(
        self,
        system: str,
        row: Row,
        round_: int,
        nodes: Sequence[MemberProcess],
        load: subprocess.Popen[bytes],
        has_same_leader: Callable[[], bool],
    ) -> None:
        self._row, self._nodes, self._load, self._has_same_leader = row, nodes, load, has_same_leader
        self._new_sample = partial(Sample, system, row.name, round_)
        self._output = ""  # The last line of the load program.
        self._await_pause()
        self._before = tuple(usage_of(nodes))
        self._busy_seconds = 0.0  # The duration of all slices.
        self._idle_cpu: Sequence[float] = [0.0] * len(nodes)
        self._began_at, self._began_cpu = time.monotonic(), list(map(node_cpu_us, nodes))

    def measure_idle_cpu(self) -> None:
        """Measure the idle nodes' CPU use, which `finish` subtracts for the pauses. Call it before the first slice."""
        self._idle_cpu = idle_cpu_us_per_second(self._nodes)
        self._began_at, self._began_cpu = time.monotonic(), list(map(node_cpu_us, self._nodes))

    def run_slice(self) -> None:
        """Run one slice of load."""
        assert self._load.stdin is not None
        began_at = time.monotonic()
        with suppress(BrokenPipeError):  # The load program has failed, which `finish` reports.
            self._load.stdin.write(b"\n")
        self._await_pause()
        self._busy_seconds += time.monotonic() - began_at

    def await_idle(self) -> None:
        await_idle(self._nodes, IDLE_CHECK_SECONDS)

    def finish(self) -> Sample:
        """The result of all slices. A failed reply or an election makes it void."""
        paused = time.monotonic() - self._began_at - self._busy_seconds
        cpu = tuple(
            node_cpu_us(node) - began - round(idle * paused)
            for node, began, idle in zip(self._nodes, self._began_cpu, self._idle_cpu, strict=True)
        )
        last = self._load.communicate()[0].decode() or self._output
        if self._load.returncode != 0:
            return self._new_sample(None, void=f"the load program failed: {last.strip()}")
        load = msgspec.json.decode(last, type=LoadResult)
        sample = self._new_sample(load, self._before, tuple(usage_of(self._nodes)), cpu)
        reason = why_void(self._row, load, sample.wal_syncs)
        if not reason and not self._has_same_leader():
            reason = "the leader changed while it ran"
        return dataclasses.replace(sample, void=reason)

    def _await_pause(self) -> None:
        """Wait until the load program pauses or ends."""
        assert self._load.stdout is not None
        for line in self._load.stdout:
            if line == b"paused\n":
                return
            self._output = line.decode()


def take_turns(cases: Sequence[Sequence[Measurement]], slices: int) -> list[list[Sample]]:
    """Run the cases in turn, one slice at a time. The measurements of a case run in parallel. Returns their samples.

    After every case has run a slice, the order is reversed. A cluster's CPU time includes the postponed work that it
    does in the pauses, such as flushes and compactions.
    """
    everything = list(chain(*cases))
    with ThreadPoolExecutor(len(everything)) as threads:
        list(threads.map(Measurement.measure_idle_cpu, everything))
        for number in range(slices):
            for case in reversed(cases) if number % 2 else cases:
                list(threads.map(Measurement.run_slice, case))
                list(threads.map(Measurement.await_idle, case))
        time.sleep(POSTPONED_WITHIN)
        list(threads.map(Measurement.await_idle, everything))
    return [[measurement.finish() for measurement in case] for case in cases]


def equal_splits(keys: int, parts: int) -> list[str]:
    """The bounds that divide this number of the load program's keys into equal parts."""
    return [f"bench/{keys * part // parts:08}" for part in range(1, parts)]


def build(*flags: str) -> Path:
    """Compile the load program. Later builds are fast because of the compiler's cache."""
    go = shutil.which("go") or shutil.which("go", path="/usr/local/go/bin")
    if go is None:
        raise Missing(NO_GO)
    program = DATA / "load"
    command = [go, "build", *flags, "-o", str(program), "."]
    done = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Missing(f"the load program does not build with {go}; it needs Go 1.25 or newer:\n{done.stderr.strip()}")
    return program
