"""Builds and runs the load program (benchmarks/load), which is written in Go and uses etcd's own client."""

from __future__ import annotations

import dataclasses
import shutil
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from versus.cluster import Node
from versus.report import LoadResult, Row, Sample, why_void
from versus.usage import Usage, usage_of

SOURCE = Path(__file__).resolve().parent.parent / "load"
KEYS = 10_000
VALUE_BYTES = 256
MAX_TOTAL_BYTES = 64 << 20  # Limits the total size of all values: there are fewer keys if values are large.
ELECTS_WITHIN = 10.0

NO_GO = """\
The load program is written in Go, on etcd's own client, and no `go` was found in PATH or /usr/local/go/bin.
Install Go 1.24 or newer from https://go.dev/dl/ (unpack it into /usr/local; a distribution's package may be too old),
and run this again. Go fetches the client's source on the first build, so that needs the network once."""


class Missing(Exception):
    """Something must be installed. The text says what and how."""


class LoadFailed(Exception):
    """The load program failed. The text is its output."""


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
    """The load program, and the duration of a row."""

    program: Path
    seconds: float
    warmup: float
    value: int = VALUE_BYTES
    connections: int = 0  # 0: one for every 16 callers.
    most_keys: int = KEYS
    options: tuple[str, ...] = ()  # Further options of the load program.
    most_bytes: int = MAX_TOTAL_BYTES

    @property
    def keys(self) -> int:
        return min(self.most_keys, self.most_bytes // self.value)

    def leader_first(self, nodes: Sequence[Node]) -> tuple[list[Node], Lead]:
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

    def lead(self, nodes: Sequence[Node]) -> Lead | None:
        """The leader that all nodes agree on; None if they differ or don't all answer."""
        try:
            seen = msgspec.json.decode(self.ask(nodes, "status"), type=list[NodeStatus])
        except LoadFailed:
            return None
        found = [Lead(each.endpoint, each.term) for each in seen if {other.leader for other in seen} == {each.member}]
        return found[0] if len(found) == 1 and len({each.term for each in seen}) == 1 else None

    def fill(self, nodes: Sequence[Node]) -> None:
        """Write each key once, and wait until every node has all keys."""
        self.ask(nodes, "fill", f"-keys={self.keys}", f"-value={self.value}")

    def measure(self, system: str, row: Row, round_: int, cluster_nodes: Sequence[Node]) -> Sample:
        """Run one row. A failed reply or an election makes it void."""
        nodes, lead = self.leader_first(cluster_nodes)
        before: list[Usage] = []
        after: list[Usage] = []
        command = self._command(nodes, row.do, f"-callers={row.callers}", f"-keys={self.keys}", f"-value={self.value}")
        command += [f"-warmup={self.warmup}s", f"-measured={self.seconds}s", f"-connections={self.connections}"]
        last = ""
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            assert process.stdout is not None
            try:
                for last in process.stdout:
                    if last == "measuring\n":
                        before = usage_of(nodes)
                    elif last == "measured\n":
                        after = usage_of(nodes)
            except BaseException:
                process.kill()
                raise
        if process.returncode != 0:
            return Sample(system, row.name, round_, None, (), (), void=f"the load program failed: {last.strip()}")
        load = msgspec.json.decode(last, type=LoadResult)
        sample = Sample(system, row.name, round_, load, tuple(before), tuple(after))
        reason = why_void(row, load, sample.wal_syncs)
        if not reason and self.lead(nodes) != lead:
            reason = "the leader changed while it ran"
        return dataclasses.replace(sample, void=reason) if reason else sample

    def ask(self, nodes: Sequence[Node], do: str, *more: str) -> str:
        """Let the load program do this. Returns its output. Raises LoadFailed."""
        done = subprocess.run(self._command(nodes, do, *more), capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise LoadFailed(done.stderr.strip())
        return done.stdout

    def _command(self, nodes: Sequence[Node], do: str, *more: str) -> list[str]:
        endpoints = ",".join(node.client_url for node in nodes)
        return [str(self.program), f"-do={do}", f"-endpoints={endpoints}", *self.options, *more]


def build(directory: Path) -> Path:
    """Compile the load program into the directory. Later builds are fast because of the compiler's cache."""
    go = shutil.which("go") or shutil.which("go", path="/usr/local/go/bin")
    if go is None:
        raise Missing(NO_GO)
    program = directory / "load"
    command = [go, "build", "-o", str(program), "."]
    done = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Missing(f"the load program does not build with {go}; it needs Go 1.24 or newer:\n{done.stderr.strip()}")
    return program
