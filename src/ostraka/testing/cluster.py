"""A local cluster for the tests of programs that use Ostraka, with faults. It needs neither root nor containers."""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from ostraka.client import AsyncClient, Client
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import HOST, START_TIMEOUT, ClusterFailed, MemberProcess
from ostraka.harness.proxies import Proxied
from ostraka.harness.recording import Recorder, Recording
from ostraka.simulation.trace import Sink
from ostraka.system import files
from ostraka.testing.server import delay_file
from ostraka.transport.keys import CLUSTER_KEYS_FILE

SERVER: Final = (sys.executable, "-P", "-m", "ostraka.testing.server", "serve")
PROGRAM: Final = (sys.executable, "-u", "-P", "-m", "ostraka.testing.program")
TIMING: Final = ("--heartbeat-interval", "60", "--election-timeout", "400", "--log-level", "warn")
LEADER_CHECK_INTERVAL: Final = 0.05  # Seconds.

Argument = str | os.PathLike[str] | Callable[[MemberProcess], object]
"""An argument of a program, or a function that returns it for each member."""

AnyClient = TypeVar("AnyClient", Client, AsyncClient)


class ClusterUnderTest(Proxied):
    """A cluster of real processes on free ports of this machine, with faults.

    cluster.partition([cluster.leader()])     # The leader alone, the others together.
    cluster.heal()
    """

    def __init__(self, directory: Path, nodes: int = 3, consensus: str = "raft", flags: Sequence[str] = ()) -> None:
        """`consensus`: `raft`, `multipaxos` or `pbft`. `flags`: additional flags of `ostraka serve`."""
        super().__init__(directory, nodes, consensus, [*TIMING, *flags], SERVER)
        self._input, self._lifeline = os.pipe()  # The members end when this process ends, which closes the pipe.
        self._clients: Final = contextlib.ExitStack()
        self._recording: Recorder | None = None

    @contextlib.contextmanager
    def record(self, to: str | Path | Sink, load: str = "a test") -> Iterator[Recorder]:
        """Record this cluster until the context ends, as a page if the file ends with `.html`: see `Recording`.

        It contains the calls of the clients that `client` and `async_client` create during the recording. `to`: a file,
        or a function that gets the events. `load`: a name for the work of the clients.
        """
        with Recorder(self, to, load) if callable(to) else Recording(self, to, load) as recording:
            self._recording = recording
            try:
                yield recording
            finally:
                self._recording = None

    def client(self, *nodes: MemberProcess, **options: Any) -> Client:
        """A client of these members, or of all, for threads. It is closed after the test. `options`: see `Client`."""
        return self._recorded(self._clients.enter_context(Client(**self._client_options(nodes, options))))

    def async_client(self, *nodes: MemberProcess, **options: Any) -> AsyncClient:
        """A client of these members, or of all, for asyncio: use it in `async with`. `options`: see `AsyncClient`."""
        return self._recorded(AsyncClient(**self._client_options(nodes, options)))

    def _recorded(self, client: AnyClient) -> AnyClient:
        if self._recording is not None:
            self._recording.observe(client)
        return client

    def _client_options(self, nodes: Sequence[MemberProcess], options: dict[str, Any]) -> dict[str, Any]:
        keys = {}
        if self.keys is not None and len(self.nodes) not in (2, 3):  # A verifying client refuses so few keys.
            keys["cluster_keys"] = self.keys / CLUSTER_KEYS_FILE
        return {"endpoints": [node.endpoint for node in nodes or self.nodes], **keys, **options}

    def leader(self, *nodes: MemberProcess, within: float = START_TIMEOUT) -> MemberProcess:
        """The leader of the latest term among these members, or among all.

        Waits until there is one, and raises ClusterFailed after `within` seconds.
        """
        deadline = time.monotonic() + within
        while time.monotonic() < deadline:
            claims = []
            for node in nodes or self.nodes:
                if node.pid is not None:
                    with contextlib.suppress(OstrakaError), Client([node.endpoint], timeout=1.0) as client:
                        status = client.status()
                        if status.leads:
                            claims.append((status.term, node))
            if claims:
                return max(claims, key=lambda claim: claim[0])[1]
            time.sleep(LEADER_CHECK_INTERVAL)
        raise ClusterFailed(f"no member leads after {within:.0f} s: is a majority running and connected?")

    def kill(self, *nodes: MemberProcess) -> None:
        """Kill these members, as a power cut does: what is not synced is lost."""
        for node in nodes:
            node.kill()

    def restart(self, *nodes: MemberProcess) -> None:
        """Start these members again, or all that do not run, and wait until they serve."""
        started = [node for node in nodes or self.nodes if node.pid is None]
        for node in started:
            self.launch(node)
        self.await_ready(nodes=started)

    def pause(self, *nodes: MemberProcess) -> None:
        """Suspend these members until `heal`. It simulates a long stall of their machines."""
        for node in nodes:
            node.set_paused(True)

    def slow_disk(self, node: MemberProcess, seconds: float = 0.1) -> None:
        """Delay each sync of this member's log by this number of seconds, until `heal`."""
        delay_file(node.data).write_text(str(seconds))

    def heal(self) -> None:
        """End all pauses, partitions and slow disks, and wait until all running members serve."""
        self.mend()
        for node in self.nodes:
            files.delete(delay_file(node.data))
            node.set_paused(False)
        self.await_ready(nodes=[node for node in self.nodes if node.pid is not None])

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        node.stdin = self._input
        super().launch(node, flags)

    def close(self) -> None:
        """Close the clients, and stop all processes."""
        try:
            self._clients.close()
        finally:
            for node in self.nodes:  # Their data is not needed any more, so no orderly stop is worth its time.
                node.kill()
            super().close()
            os.close(self._input)
            os.close(self._lifeline)


class ProgramUnderTest(ClusterUnderTest):
    """A cluster whose members are processes of a program with an `ostraka.Node`. It has the same faults."""

    def __init__(self, directory: Path, command: Sequence[Argument], nodes: int = 3, consensus: str = "raft") -> None:
        """`command`: a file, or `-m` and a module, and then the program's arguments."""
        self._program: Final = command
        super().__init__(directory, nodes, consensus)

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        options = {
            "name": node.name,
            "data_dir": node.data,
            "peers": [f"{member.name}={member.peer_url}" for member in self.nodes],
            "listen_peer_urls": [f"http://{HOST}:{self._ports[node.name]}"],
            "client_address": node.endpoint,
            "token": "loopback",
            "consensus": self.consensus,
        }
        if self.keys is not None:
            options |= {"node_key": self.keys / f"{node.name}.key", "cluster_keys": self.keys / CLUSTER_KEYS_FILE}
        arguments = [str(argument(node) if callable(argument) else argument) for argument in self._program]
        node.stdin = self._input
        node.launch([*PROGRAM, json.dumps(options, default=str), *arguments, *flags])
