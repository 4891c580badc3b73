"""A local cluster of server processes, for `ostraka demo` and for tests.

The servers are started with etcd's flags, and listen on loopback. The directory of a cluster has the data and the log
file of each node, and a file with their addresses. So the cluster can be restarted with the same addresses.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import random
import shutil
import signal
import socket
import ssl
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from subprocess import DEVNULL, STDOUT, Popen, TimeoutExpired
from typing import Final, Self

import msgspec

from ostraka.consensus.engines import find_engine
from ostraka.errors import OstrakaError
from ostraka.system.processes import OWN_GROUP, ask_to_stop, child_options, needs_posix, set_paused
from ostraka.system.sockets import is_port_taken
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys

SERVE: Final = (sys.executable, "-P", "-m", "ostraka.cli", "serve")
"""The command that starts a server, without its flags."""
ADDRESSES: Final = "addresses.json"
HOST: Final = "127.0.0.1"
START_TIMEOUT: Final = 30.0  # Seconds until all nodes must serve.
STOP_TIMEOUT: Final = 5.0  # Seconds between SIGTERM and SIGKILL.
CHECK_INTERVAL: Final = 0.05  # Seconds.
CHECK_TIMEOUT: Final = 2.0  # Seconds to wait for the answer of a node that may be down.
START_ATTEMPTS: Final = 4  # Maximum attempts to start with other ports, if a port is taken.
LOG_TAIL_LINES: Final = 15  # Lines of a node's log in an error message.
_MIN_PORT: Final = 10_000
_USUAL_EPHEMERAL_START: Final = 32_768  # The default of Linux. The ephemeral ports of macOS and Windows begin above it.
_MAX_RESERVED_PORTS: Final = 100  # Each takes a file descriptor, of which a process on macOS has 256 by default.
_reserved: Final[deque[int]] = deque()  # File descriptors of the sockets that reserve ports, the oldest first.
_EPHEMERAL_PORTS: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")


class ClusterFailed(OstrakaError):
    """The cluster did not start, or a node has ended. The message has the next step, and the end of the node's log."""


class PortTaken(ClusterFailed):
    """Another process uses a port of the cluster."""


class Address(msgspec.Struct, frozen=True):
    """The addresses of a node: a port for clients and a port for peers, on one host."""

    client: int
    peer: int
    host: str = HOST


class MemberProcess:
    """One member of the cluster: its directory, its address, and its process."""

    def __init__(self, name: str, address: Address, directory: Path, tls: ssl.SSLContext | None = None) -> None:
        """`tls`: for a node whose URLs begin with `https://`."""
        self.tls: Final = tls
        self.name: Final = name
        self.address: Final = address
        self.data: Final = directory / name
        self.log: Final = directory / f"{name}.log"
        self.zone = ""
        self.process: Popen[bytes] | None = None
        self.stdin: int = DEVNULL  # The file descriptor of the process's standard input.
        self.is_paused = False  # True while the process is suspended by `signal`.
        self._log_start = 0  # Offset in the log file where the output of the last process begins.

    @property
    def endpoint(self) -> str:
        return f"{self.address.host}:{self.address.client}"

    @property
    def client_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.endpoint}"

    @property
    def peer_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address.host}:{self.address.peer}"

    @property
    def pid(self) -> int | None:
        """The process id, while the process runs."""
        return self.process.pid if self.process is not None and self.process.poll() is None else None

    def launch(self, command: Sequence[str]) -> None:
        """Start the process. Its output is appended to the log file."""
        assert self.pid is None, f"{self.name} is already running"
        with self.log.open("ab") as output:
            self._log_start = output.tell()
            self.is_paused = False
            options = child_options(command, environment())
            self.process = Popen(
                options["args"],
                env=options["env"],
                stdin=self.stdin,
                stdout=output,
                stderr=STDOUT,
                **OWN_GROUP,  # So that Ctrl-C reaches only this process, which then stops the nodes.
            )

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, if it is running."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(number)
            self.is_paused = {"SIGSTOP": True, "SIGCONT": False}.get(signal.Signals(number).name, self.is_paused)

    def set_paused(self, is_paused: bool) -> None:
        """Suspend the process, or let it continue. Raises ClusterFailed on Windows."""
        if is_paused and (refusal := needs_posix("pausing a node", "cut its links or kill it instead")):
            raise ClusterFailed(refusal)
        if self.process is not None and self.process.poll() is None:
            set_paused(self.process, is_paused)
            self.is_paused = is_paused

    def kill(self) -> None:
        """Kill the process, and wait for its end. Its unsynced data are lost, as in a power cut: see `storage.disk`."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def output(self) -> str:
        """The output of the node's last process, which may have ended."""
        with self.log.open("rb") as file:
            file.seek(self._log_start)
            return file.read().decode(errors="replace")

    def log_tail(self) -> str:
        """The last lines of the output, for an error message."""
        lines = self.output().splitlines()[-LOG_TAIL_LINES:] or ["(nothing)"]
        return "\n".join([f"The end of {self.log}:", *(f"    {line}" for line in lines)])

    def healthy(self) -> bool:
        """True if the node answers, and knows a leader."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.fetch("/health", CHECK_TIMEOUT)[0] == 200
        return False

    def fetch(self, path: str, timeout: float = 30.0) -> tuple[int, str]:
        """The status code and text of a page, by HTTP/1.1. Raises OSError, HTTPException."""
        host, port = self.address.host, self.address.client
        if self.tls is None:
            connection = http.client.HTTPConnection(host, port, timeout=timeout)
        else:
            connection = http.client.HTTPSConnection(host, port, timeout=timeout, context=self.tls)
        try:
            connection.request("GET", path)
            reply = connection.getresponse()
            return reply.status, reply.read().decode()
        finally:
            connection.close()


class Cluster:
    """A cluster in a directory. Leaving the context stops the processes, and keeps the directory."""

    def __init__(
        self,
        directory: Path,
        size: int,
        *,
        consensus: str = "raft",
        command: Sequence[str] = SERVE,
        flags: Sequence[str] = (),
        sleep: Callable[[float], None] = time.sleep,
        tls: ssl.SSLContext | None = None,
        zones: Sequence[str] = (),
    ) -> None:
        """`command`: starts a server, with etcd's flags added. `flags`: additional flags for all nodes.

        `tls`: use `https://`, and check the nodes with this context. Then `flags` must contain their certificates.

        `sleep`: called for each wait; an exception from it ends the wait. `zones`: the nodes get these in turn.

        Raises ClusterFailed if `directory` has a cluster with another number of nodes.
        """
        self.directory: Final = directory
        self.consensus: Final = consensus
        self.command: Final = tuple(command)
        self.flags: Final = tuple(flags)
        self.sleep: Final = sleep
        self.tls: Final = tls
        directory.mkdir(parents=True, exist_ok=True)
        addresses = self._saved_addresses()
        self.fresh: Final = addresses is None  # True for a new cluster, whose ports may still be changed.
        if addresses is not None and len(addresses) != size:
            raise ClusterFailed(
                f"{directory} has a cluster of {len(addresses)} nodes, not of {size}: "
                f"request {len(addresses)} nodes, or give another directory"
            )
        self.zones: Final = tuple(zones)
        self.nodes: list[MemberProcess] = []  # The members.
        self.data_nodes: list[MemberProcess] = []
        self._create_nodes(addresses or choose_addresses(size))
        self.keys: Final = self._make_keys() if find_engine(consensus).signs else None
        if self.fresh and (existing := [str(node.data) for node in self.nodes if node.data.exists()]):
            raise ClusterFailed(f"{existing[0]} exists, but {ADDRESSES} is missing: give another directory")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def endpoints(self) -> list[str]:
        return [node.endpoint for node in self.nodes]

    @property
    def all_nodes(self) -> list[MemberProcess]:
        return self.nodes + self.data_nodes

    def add_data_node(self, zone: str = "", flags: Sequence[str] = ()) -> MemberProcess:
        """Start the next data node, without waiting for it. In a restarted cluster, it has its former data.

        `zone`: default: the next of `zones`. `flags`: as for `launch`.
        """
        name = f"d{len(self.data_nodes) + 1}"
        saved = self.directory / f"{name}.{ADDRESSES}"
        if not (saved.exists() and (self.directory / name).exists()):
            saved.write_bytes(msgspec.json.encode(choose_addresses(1)[0]))
        node = MemberProcess(name, msgspec.json.decode(saved.read_bytes(), type=Address), self.directory, self.tls)
        node.zone = zone or self._zone_of(len(self.all_nodes))
        self.data_nodes.append(node)
        self.launch(node, flags)
        return node

    def _zone_of(self, index: int) -> str:
        return self.zones[index % len(self.zones)] if self.zones else ""

    def start(self) -> None:
        """Start all nodes and wait until each serves. Raises ClusterFailed, PortTaken."""
        self._save_addresses()
        for attempt in range(1, START_ATTEMPTS + 1):
            try:
                for node in self.nodes:
                    self.launch(node)
                self.await_ready()
                break
            except PortTaken:
                self.stop()
                if not self.fresh or attempt == START_ATTEMPTS:
                    raise
                for node in self.nodes:  # A new cluster has no acknowledged data yet.
                    shutil.rmtree(node.data, ignore_errors=True)
                    node.log.unlink()
                self._create_nodes(choose_addresses(len(self.nodes)))
                self._save_addresses()

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        """Start one node, without waiting for it. `flags`: additional flags, which override all others."""
        node.launch([*self.command, *self.node_flags(node), *self.flags, *flags])

    def await_ready(self, within: float = START_TIMEOUT, nodes: Sequence[MemberProcess] | None = None) -> None:
        """Wait up to `within` seconds until these nodes serve; None: all nodes.

        Raises ClusterFailed; PortTaken if a node has ended because another process uses its port.
        """
        deadline = time.monotonic() + within
        awaited = self.all_nodes if nodes is None else nodes
        while waiting := [node for node in awaited if not node.healthy()]:
            self.check(awaited)
            if time.monotonic() > deadline:
                names = ", ".join(node.name for node in waiting)
                tails = "\n".join(node.log_tail() for node in waiting)
                raise ClusterFailed(f"{names} did not serve within {within:.0f} s.\n{tails}")
            self.sleep(CHECK_INTERVAL)

    def check(self, nodes: Sequence[MemberProcess] | None = None) -> None:
        """Raise ClusterFailed if one of these nodes has ended; None: any node."""
        for node in self.all_nodes if nodes is None else nodes:
            if node.process is None or node.process.poll() is None:
                continue
            tail = node.log_tail()
            if "address already in use" in tail.lower():
                raise PortTaken(
                    f"{node.name} can't listen on {node.endpoint} or {HOST}:{node.address.peer}: another process uses "
                    "the port. Stop that process (it may be a cluster with the same directory), or give another "
                    f"directory.\n{tail}"
                )
            raise ClusterFailed(f"{node.name} ended with code {node.process.returncode}.\n{tail}")

    def stop(self) -> None:
        """Send SIGTERM to all processes. Kill those that have not ended after `STOP_TIMEOUT`."""
        for node in self.all_nodes:
            if node.process is not None and node.pid is not None:
                ask_to_stop(node.process)
            node.set_paused(False)
        deadline = time.monotonic() + STOP_TIMEOUT
        for node in self.all_nodes:
            if node.process is not None:
                with contextlib.suppress(TimeoutExpired):
                    node.process.wait(timeout=max(0.0, deadline - time.monotonic()))
            node.kill()

    def node_flags(self, node: MemberProcess) -> list[str]:
        """The flags of a node for etcd's or Ostraka's server."""
        members = ",".join(f"{member.name}={member.peer_url}" for member in self.nodes)
        bootstrap_flags = "--initial-cluster", members, "--initial-cluster-token", "loopback"
        return [
            *("--name", node.name, "--data-dir", str(node.data)),
            *("--listen-client-urls", node.client_url, "--advertise-client-urls", node.client_url),
            *("--listen-peer-urls", node.peer_url, "--initial-advertise-peer-urls", node.peer_url),
            *(
                ("--join", ",".join(member.client_url for member in self.nodes))
                if node in self.data_nodes
                else bootstrap_flags
            ),
            *(("--zone", node.zone) if node.zone else ()),
            *(("--consensus", self.consensus) if self.consensus != "raft" else ()),
            *(("--node-key", f"{self.keys}/{node.name}.key") if self.keys else ()),
            *(("--cluster-keys", f"{self.keys}/{CLUSTER_KEYS_FILE}") if self.keys else ()),
        ]

    def _make_keys(self) -> Path:
        keys = self.directory / "keys"
        if not keys.exists():
            make_keys(keys, [node.name for node in self.nodes])
        return keys

    def _create_nodes(self, addresses: Sequence[Address]) -> None:
        self.nodes[:] = [
            MemberProcess(f"n{number}", address, self.directory, self.tls)
            for number, address in enumerate(addresses, start=1)
        ]
        for index, node in enumerate(self.nodes):
            node.zone = self._zone_of(index)

    def _saved_addresses(self) -> list[Address] | None:
        path = self.directory / ADDRESSES
        try:
            return msgspec.json.decode(path.read_bytes(), type=list[Address])
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise ClusterFailed(
                f"{path} can't be read ({error}): restore the file, or give another directory"
            ) from error

    def _save_addresses(self) -> None:
        path = self.directory / ADDRESSES
        written = path.with_suffix(".new")
        written.write_bytes(msgspec.json.encode([node.address for node in self.nodes]))
        written.replace(path)


def choose_addresses(count: int) -> list[Address]:
    """Addresses with free ports for this number of nodes."""
    ports = free_ports(2 * count)
    return [Address(client, peer) for client, peer in zip(ports[:count], ports[count:], strict=True)]


def free_ports(count: int) -> list[int]:
    """Free ports on loopback.

    They are below the ephemeral ports, which the kernel assigns to outgoing connections. With an ephemeral port, a peer
    that connects to a stopped node could get the node's own port for its side: then it would be connected to itself,
    and the node could not listen on the port again.
    """
    with contextlib.suppress(OSError):  # Only Linux has this file.
        limit = int(_EPHEMERAL_PORTS.read_text().split()[0])
        if limit >= _MIN_PORT + 100 * count:
            return _free_below(limit, count)
    return _free_below(_USUAL_EPHEMERAL_START, count)


def _free_below(limit: int, count: int) -> list[int]:
    """Random free ports between `_MIN_PORT` and `limit`."""
    ports: set[int] = set()
    random_ports = random.Random()
    while len(ports) < count:
        port = random_ports.randrange(_MIN_PORT, limit)
        if _reserve(port):
            ports.add(port)
    return sorted(ports)


def _reserve(port: int) -> bool:
    """Reserve a port against other processes that call `free_ports`. False if it is in use, or already reserved.

    The reservation binds the UDP port with the same number, which is not used otherwise. The oldest reservations are
    released.
    """
    with socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as reservation:
        try:
            reservation.bind((HOST, port))
            probe.bind((HOST, port))
        except OSError as error:
            if is_port_taken(error):
                return False
            raise
        _reserved.append(reservation.detach())
    if len(_reserved) > _MAX_RESERVED_PORTS:
        socket.close(_reserved.popleft())
    return True


def environment() -> dict[str, str]:
    """The environment of a server: that of this process, without variables that would override the flags."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("ETCD_", "OSTRAKA_")) or name.startswith("OSTRAKA_TEST_")
    }
