"""The launcher of all measured clusters: that of `ostraka demo`, with temporary data on a real disk."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self, TypeVar

from ostraka.client import Client
from ostraka.harness import cluster as local
from ostraka.harness.cluster import ClusterFailed, MemberProcess

REPOSITORY = Path(__file__).resolve().parents[2]
DATA = REPOSITORY / "build" / "bench"  # The system's temporary directory may be in memory.
NODES = 3
MAX_WAIT = 180.0  # Seconds.
T = TypeVar("T")


@dataclass(frozen=True)
class System:
    """The system to measure: its name in the report, its version, and its command without the flags of a node."""

    name: str
    version: str
    command: tuple[str, ...]
    consensus: str = "raft"
    tls: bool = False  # Clients and nodes use TLS, with generated certificates.
    node_flags: Callable[[Cluster, MemberProcess], list[str]] | None = None  # None: it takes etcd's flags.


class Cluster(local.Cluster):
    """Entering the context starts the nodes, unless `starts` is false. Leaving it kills them and removes their data."""

    def __init__(
        self,
        system: System,
        size: int = NODES,
        *,
        zones: Sequence[str] = (),
        flags: Sequence[str] = (),
        starts: bool = True,
    ) -> None:
        self.system, self._starts = system, starts
        super().__init__(
            Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=DATA)),
            size,
            consensus=system.consensus,
            command=system.command,
            flags=flags,
            tls=ssl._create_unverified_context() if system.tls else None,
            zones=zones,
        )

    def __enter__(self) -> Self:
        try:
            if self._starts:
                self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))  # A second Ctrl-C waits.
        try:
            self.stop()
            shutil.rmtree(self.directory, ignore_errors=True)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def stop(self) -> None:
        """Kill the nodes and their children. After SIGTERM, etcd's leader would wait seven seconds for a successor."""
        for node in self.all_nodes:
            if (pid := node.pid) is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(pid, signal.SIGKILL)
            node.kill()

    def node_flags(self, node: MemberProcess) -> list[str]:
        if self.system.node_flags is not None:
            node.data.mkdir(exist_ok=True)
            return self.system.node_flags(self, node)
        certificates = ("--auto-tls", "--peer-auto-tls") if self.tls else ()
        return [*super().node_flags(node), "--log-level", "warn", *certificates]

    def add_data_nodes(self, count: int) -> None:
        for _ in range(count):
            self.await_ready(nodes=[self.add_data_node()])

    def ostraka(self, *arguments: str) -> str:
        """Run Ostraka's command line on this cluster, and return its output."""
        command = [sys.executable, "-P", "-m", "ostraka.cli", *arguments, "--endpoints", self.nodes[0].client_url]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def create_sharded(self, name: str, groups: int = 0, splits: Sequence[str] = ()) -> None:
        """`groups` 0: the default settings."""
        count = ("--groups", str(groups)) if groups else ()
        ranges = ("--split", *splits) if splits else ()
        self.ostraka("keyspace", "create", name, "--sharded", *count, *ranges)

    def leader(self) -> MemberProcess:
        def leads(node: MemberProcess) -> bool:
            with Client([node.endpoint]) as client:
                return client.status().leads

        return until(lambda: next(filter(leads, self.nodes), None))


def until(look: Callable[[], T | None], interval: float = 0.002) -> T:
    """Wait until `look` returns a value, and return that. Raises ClusterFailed."""
    give_up = time.monotonic() + MAX_WAIT
    while (outcome := look()) is None:
        if time.monotonic() > give_up:
            raise ClusterFailed(f"{look.__qualname__} had no result within {MAX_WAIT:.0f} s")
        time.sleep(interval)
    return outcome
