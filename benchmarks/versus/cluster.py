"""Nodes of one system on loopback, started with etcd's flags, and stopped by their process ids."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys

NODES = 3
READY_WITHIN = 30.0
PORT_ATTEMPTS = 3
LOG_TAIL_LINES = 25
UNVERIFIED = ssl._create_unverified_context()  # For generated certificates.


class ClusterFailed(Exception):
    """The cluster did not start, or one of its nodes ended. The text ends with that node's log."""


class PortTaken(ClusterFailed):
    """Another program took a port after we had found it free."""


@dataclass(frozen=True)
class System:
    """The system to measure: its name in the report, its version, and its command without etcd's flags."""

    name: str
    version: str
    command: tuple[str, ...]
    signs: bool = False  # Its nodes need keys: see `ostraka keys`.
    tls: bool = False  # Clients and nodes use TLS, with generated certificates.


@dataclass(frozen=True)
class Node:
    name: str
    client_url: str
    log: Path
    process: subprocess.Popen[bytes]

    def log_tail(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        return "\n".join([f"the end of {self.name}'s log:", *(f"    {line}" for line in lines)])


class Cluster:
    """A running cluster in its own directory under `root`. At its end it is stopped, and its data are removed."""

    def __init__(self, system: System, root: Path, size: int = NODES, zones: Sequence[str] = ()) -> None:
        self.zones = zones  # The nodes get them in turn.
        self.system = system
        self.size = size
        self.directory = Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=root))
        self.nodes: list[Node] = []
        self.keys: Path | None = None  # The file with the nodes' public keys, if they sign.

    def __enter__(self) -> Cluster:
        try:
            for attempt in range(1, PORT_ATTEMPTS + 1):
                try:
                    self._start()
                    break
                except PortTaken:
                    self._stop()
                    if attempt == PORT_ATTEMPTS:
                        raise
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Stop the nodes and remove their data. A second Ctrl-C waits for that, so that nothing is left."""
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
        try:
            self._stop()
            shutil.rmtree(self.directory, ignore_errors=True)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def check(self) -> None:
        """Raise ClusterFailed if a node's process has ended."""
        for node in self.nodes:
            code = node.process.poll()
            if code is not None:
                text = f"{self.system.name}: {node.name} ended with code {code}\n{node.log_tail()}"
                raise (PortTaken if "address already in use" in node.log_tail().lower() else ClusterFailed)(text)

    def _start(self) -> None:
        names = [f"n{number}" for number in range(1, self.size + 1)]
        ports = free_ports(2 * self.size)
        urls = [f"{'https' if self.system.tls else 'http'}://127.0.0.1:{port}" for port in ports]
        clients, peers = urls[: self.size], urls[self.size :]
        everyone = ",".join(f"{name}={peer}" for name, peer in zip(names, peers, strict=True))
        keys = None
        if self.system.signs:
            keys = self.directory / f"keys-{ports[0]}"
            make_keys(keys, names)
            self.keys = keys / CLUSTER_KEYS_FILE
        for name, client, peer in zip(names, clients, peers, strict=True):
            shutil.rmtree(self.directory / name, ignore_errors=True)
            command = [*self.system.command, *node_flags(name, self.directory / name, client, peer, everyone)]
            if self.system.tls:
                command += ["--auto-tls", "--peer-auto-tls"]
            if keys is not None:
                command += ["--node-key", str(keys / f"{name}.key"), "--cluster-keys", str(keys / CLUSTER_KEYS_FILE)]
            self._launch(name, client, command)
        self._await_ready()

    def add_data_nodes(self, count: int) -> None:
        """Let data nodes join a cluster of Ostraka without TLS."""
        for _ in range(count):
            name = f"n{len(self.nodes) + 1}"
            client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
            flags = node_flags(name, self.directory / name, client, peer, "")
            self._launch(name, client, [*self.system.command, *flags, "--join", self.nodes[0].client_url])
            self._await_ready()

    def _launch(self, name: str, client: str, command: Sequence[str]) -> None:
        zone = ("--zone", self.zones[len(self.nodes) % len(self.zones)]) if self.zones else ()
        log = self.directory / f"{name}.log"
        self.nodes.append(Node(name, client, log, launch([*command, *zone], log)))

    def _await_ready(self) -> None:
        give_up = time.monotonic() + READY_WITHIN
        for node in self.nodes:
            while not healthy(node):
                self.check()
                if time.monotonic() > give_up:
                    logs = "\n".join(each.log_tail() for each in self.nodes)
                    raise ClusterFailed(
                        f"{self.system.name}: {node.name} was not healthy within {READY_WITHIN:.0f} s\n{logs}"
                    )
                time.sleep(0.1)

    def _stop(self) -> None:
        """Kill the nodes. Their data are not needed, and etcd's leader would wait seven seconds for a successor."""
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(node.process.pid, signal.SIGKILL)
            node.process.wait()
        self.nodes.clear()


def launch(command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a node, which writes its output to a new file."""
    with log.open("wb") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environment(),
            start_new_session=True,  # Ctrl-C reaches only this process, which then stops the nodes.
        )


def node_flags(name: str, data: Path, client: str, peer: str, everyone: str) -> Iterator[str]:
    yield from ("--name", name, "--data-dir", str(data))
    yield from ("--listen-client-urls", client, "--advertise-client-urls", client)
    yield from ("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer)
    yield from ("--log-level", "warn")
    if everyone:
        yield from ("--initial-cluster", everyone, "--initial-cluster-state", "new")
        yield from ("--initial-cluster-token", "benchmark")


def environment() -> dict[str, str]:
    """The environment without variables that override or contradict the flags."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "OSTRAKA_"))}


def free_ports(count: int) -> list[int]:
    """Free ports on loopback. All are held until the last is found, so they differ."""
    with contextlib.ExitStack() as held:
        sockets = [held.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in sockets]


def healthy(node: Node) -> bool:
    """True if `/health` answers 200: the node knows a leader and can serve."""
    try:
        with urllib.request.urlopen(f"{node.client_url}/health", timeout=2.0, context=UNVERIFIED) as reply:
            return bool(reply.status == 200)
    except (urllib.error.URLError, OSError):
        return False


def metrics_text(node: Node) -> str:
    with urllib.request.urlopen(f"{node.client_url}/metrics", timeout=5.0, context=UNVERIFIED) as reply:
        return str(reply.read().decode())
