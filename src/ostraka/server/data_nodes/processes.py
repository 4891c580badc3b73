"""`--processes`: a server starts additional data nodes on its machine, and shares its ports for clients with them.

Process 2 of the node `a` is the node `a.2`, with its data in the folder `process-2`. The first process adds the others
to the cluster itself, so they need no credentials. Each additional process inherits two Unix sockets:

- The *lifeline* carries its configuration. The process exits as soon as this socket closes, so it never outlives the
  first process.
- Its standard input is the `Pipe` for the calls that it forwards. If the process stops sending heartbeats on the pipe,
  it is killed. Otherwise the kernel would go on giving it a share of all new connections.

Evidence: tests/process/features/test_data_nodes.py.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
import sys
from contextlib import ExitStack, suppress
from subprocess import Popen
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from ostraka import __version__
from ostraka.database.commands import (
    AddNode,
    Command,
    Failure,
    ListNodes,
    ReadStatus,
    UpdateNode,
    decode_reply,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError, OstrakaError, Refused, Unavailable
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.model.timeouts import extra_election_time
from ostraka.server.basics.config import MAX_PROCESSES, BackupSettings, ServerConfig
from ostraka.server.connections.listener import Listener
from ostraka.server.data_nodes import forwarding
from ostraka.server.data_nodes.joining import new_node, require_free_ports
from ostraka.server.data_nodes.process_pages import fetch_page
from ostraka.server.joining.bootstrap import REMOVED_FILE, JoinInfo, deletion_advice, is_new
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.peers.pipe import Pipe
from ostraka.transport.peers.tcp import TcpNetwork
from ostraka.transport.peers.wire import RosterMember
from ostraka.transport.urls import endpoint, same_endpoints

MIN_RESTART_DELAY: Final = 0.5  # Seconds. Doubled while a process ends again within `MAX_RESTART_DELAY`.
MAX_RESTART_DELAY: Final = 30.0
POLL_INTERVAL: Final = 0.2  # Seconds between two checks that a process runs.
STOP_TIMEOUT: Final = 15.0  # Seconds between SIGTERM and SIGKILL.
HANG_GROWTH: Final = 2  # The limit grows if a process hangs soon after its start: it may only replay long work.
PORT_OFFSET: Final = 10  # By default, the second process has this much higher a peer port than the first.

log = escaping_logger("ostraka.server")


def process_config(first: ServerConfig, number: int) -> ServerConfig:
    """The configuration of an additional process. Raises ConfigurationError."""
    if not first.listen_peer_urls:  # Only an embedded member may have none.
        raise ConfigurationError("further processes call the member at its peer port: give Node an address, or peers")

    def moved(urls: tuple[str, ...]) -> tuple[str, ...]:
        own = endpoint(urls[0])[1]
        port = (first.process_peer_port or own + PORT_OFFSET) + number - 2
        if not own or port > 65535:
            raise ConfigurationError("--processes: give peer URLs with ports, and a --process-peer-port below 65000")
        return tuple([f"{url.rpartition(':')[0]}:{port}" for url in urls if endpoint(url)[1] == own])

    def shared(urls: tuple[str, ...]) -> tuple[str, ...]:
        return tuple([url for url in urls if endpoint(url)[1]])  # A Unix socket has only one listener.

    folder = f"process-{number}"
    return replace(
        first,
        name=f"{first.name}.{number}",
        process=number,
        data_dir=first.data_dir / folder,
        wal_dir=first.wal_dir and first.wal_dir / folder,
        listen_peer_urls=moved(first.listen_peer_urls),
        initial_advertise_peer_urls=moved(first.initial_advertise_peer_urls),
        listen_client_urls=shared(first.listen_client_urls),
        listen_client_http_urls=shared(first.listen_client_http_urls),
        listen_keyspace_urls={name: shared(urls) for name, urls in first.listen_keyspace_urls.items()},
        listen_metrics_urls=(),
        backups=BackupSettings(),
    )


class Processes:
    """Starts, restarts and stops the additional processes of a server."""

    def __init__(self, listener: Listener, network: TcpNetwork, config: ServerConfig, dashboard: object) -> None:
        """`dashboard`: the server's `MakeDashboard`. Raises ConfigurationError."""
        self._listener: Final = listener
        self._member: Final = listener.member
        self.hung: Final[set[str]] = set()  # The names of the processes that were killed, and have not ended yet.
        self._network: Final = network
        self._dashboard: Final = dashboard
        self._peer_urls: Final = config.initial_advertise_peer_urls
        self._tasks: list[asyncio.Task[None]] = []
        self._configs: Final[list[ServerConfig]] = []
        for number in range(2, MAX_PROCESSES + 1):
            folder, is_wanted = config.data_dir / f"process-{number}", number <= config.processes
            if (folder / REMOVED_FILE).exists():
                child = process_config(config, number)
                log.warning("%s was removed from the cluster: %s", child.name, deletion_advice(child))
            elif is_wanted or folder.exists():  # Its groups could lose their majority if it were left out.
                self._configs.append(child := process_config(config, number))
                require_free_ports(("--process-peer-port", child.listen_peer_urls))
                if not is_wanted:
                    log.warning("%s exceeds --processes, and runs until `ostraka node remove` ends it", child.name)

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._supervise(config)) for config in self._configs]
        self._tasks += [
            asyncio.create_task(self._record_address(config)) for config in self._configs if not is_new(config)
        ]
        for task in self._tasks:
            task.add_done_callback(lambda ended: ended.cancelled() or ended.result())  # A fault stops the server.

    async def stop(self) -> None:
        """Stop all processes in order, and wait for them."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def liveness(self, keyspace: str = "") -> str:
        """The check of /livez. A process that waits for a broken disk survives SIGKILL, and keeps its port."""
        return f"these processes hang: {', '.join(sorted(self.hung))}" if self.hung else ""

    async def readiness(self, keyspace: str = "") -> str:
        """The check of /readyz: all additional processes are ready."""
        try:
            for config in self._configs:
                if not (config.data_dir / REMOVED_FILE).exists() and not is_new(config):  # A new one has no replicas.
                    await fetch_page(
                        self._member, self._network, str(config.process), f"/readyz?keyspace={quote(keyspace)}"
                    )
        except OSError as error:
            return f"{config.name} is not ready: {error}"
        return ""

    async def _supervise(self, config: ServerConfig) -> None:
        loop, delay = asyncio.get_running_loop(), MIN_RESTART_DELAY
        usual = max_silence = config.request_timeout() / SECOND
        while True:
            began = loop.time()
            try:
                code = await self._run(config, await self._join(config) if is_new(config) else None, max_silence)
                problem = f"has ended with code {code}"
            except (OstrakaError, OSError) as error:
                problem = f"can't start: {error}"
            hung_soon = config.name in self.hung and loop.time() - began < max_silence + MAX_RESTART_DELAY
            max_silence = HANG_GROWTH * max_silence if hung_soon else usual
            self.hung.discard(config.name)
            if (config.data_dir / REMOVED_FILE).exists():
                return
            if loop.time() - began > MAX_RESTART_DELAY:
                delay = MIN_RESTART_DELAY
            log.warning("the process %s %s; the next start is in %g s", config.name, problem, delay)
            await clocks.sleep(delay)
            delay = min(2 * delay, MAX_RESTART_DELAY)

    async def _join(self, config: ServerConfig) -> JoinInfo:
        """Add the node of a new process to the cluster. Raises OstrakaError, OSError."""
        member, group = self._member, self._member.group
        deadline = member.host.clock.now() + member.request_timeout
        while not member.ready or not group.query(ReadStatus()).knows(Feature.DATA_NODES):
            if member.host.clock.now() > deadline:
                raise Unavailable("it needs a newer command version, so all members must be upgraded and running")
            await clocks.sleep(MIN_RESTART_DELAY)
        node = new_node(config, member.id)
        await self._execute(AddNode(node))
        members = [node for node in group.query(ListNodes()) if node.is_member and node.peer_urls]
        roster = tuple([RosterMember(node.id, node.name, node.peer_urls) for node in members])
        return JoinInfo(member.cluster_id, roster, node=node)

    async def _record_address(self, config: ServerConfig) -> None:
        """Give the node of a process its new peer address, if it has one, once the cluster knows this server's.

        So a copy of this server at another address can't take over the nodes of the original.
        """
        member = self._member
        while True:
            try:
                identity = read_identity(DirectoryFiles(config.data_dir))
                nodes = {node.id: node for node in member.group.query(ListNodes())}
                own, node = nodes.get(member.id), nodes.get(identity.member if identity else 0)
                if node and same_endpoints(node.peer_urls, config.initial_advertise_peer_urls):
                    return
                if own and node and node.machine == own.id and same_endpoints(own.peer_urls, self._peer_urls):
                    await self._execute(UpdateNode(replace(node, peer_urls=config.initial_advertise_peer_urls)))
            except Refused as error:
                log.warning("the process %s can't change its address: %s", config.name, error)
                await clocks.sleep(MAX_RESTART_DELAY)
            except (OstrakaError, OSError):
                pass  # There is no leader yet, or the process itself reports the problem of its directory.
            await clocks.sleep(MIN_RESTART_DELAY)

    async def _execute(self, command: Command) -> None:
        """Execute a command in the cluster. Raises Refused, and other OstrakaErrors."""
        group = self._member.group
        replies: asyncio.Queue[bytes | OstrakaError] = asyncio.Queue()
        group.propose(Request(encode(command)), lambda reply, error: replies.put_nowait(error or reply or b""))
        if isinstance(reply := await replies.get(), OstrakaError):
            raise reply
        if isinstance(done := decode_reply(reply), Failure):
            raise Refused(done.message)

    async def _run(self, config: ServerConfig, joined: JoinInfo | None, max_silence: float) -> int:
        """Run a process until it ends, or hangs for `max_silence` seconds. Returns its exit code."""
        our_pipe, their_pipe = socket.socketpair()
        our_lifeline, their_lifeline = socket.socketpair()
        inherited = their_lifeline.fileno()
        command = sys.executable, "-P", "-m", "ostraka.server.data_nodes", __version__, config.name, str(inherited)
        with ExitStack() as opened:
            for sock in (our_pipe, their_pipe, our_lifeline, their_lifeline):
                opened.enter_context(sock)
            pipe = await open_pipe(self._listener, config, our_pipe)
            opened.callback(pipe.close)
            self._listener.pipes.add(pipe)
            opened.callback(self._listener.pipes.remove, pipe)
            process = opened.enter_context(Popen(command, stdin=their_pipe.fileno(), pass_fds=[inherited]))
            try:
                their_pipe.close()
                their_lifeline.close()
                our_lifeline.sendall(pickle.dumps((config, joined, self._dashboard)))
                if await _hangs(process, pipe, max_silence):
                    text = f"the process {config.name} has hung for {max_silence:.0f} s, and is killed"
                    self._member.host.timeline.record("process", text, True)
                    self.hung.add(config.name)
                    process.kill()
                return await _ended(process)
            finally:
                process.terminate()
                timeout = STOP_TIMEOUT + extra_election_time(config.settings) / SECOND  # It transfers its leaderships.
                with suppress(TimeoutError):
                    await asyncio.wait_for(_ended(process), timeout)
                process.kill()


async def open_pipe(listener: Listener, config: ServerConfig, sock: socket.socket) -> Pipe:
    """Open a `Pipe` on this end of the socket between two processes."""
    max_silence = forwarding.max_silence(config.settings.election_timeout) / SECOND
    pipe = Pipe(listener.loop, listener.member.call_last, listener.serve_forwarded, max_silence)
    await listener.loop.create_unix_connection(lambda: pipe, sock=sock)
    return pipe


async def open_pipe_to_first_process(listener: Listener, config: ServerConfig) -> Pipe:
    """Open the pipe that this additional process has inherited."""
    return await open_pipe(listener, config, socket.socket(fileno=os.dup(sys.stdin.fileno())))


async def _hangs(process: Popen[bytes], pipe: Pipe, max_silence: float) -> bool:
    """Wait until a process ends (False), or its heartbeats do (True). Before the first one, it has no clients."""
    while process.poll() is None:
        if pipe.has_heard and pipe.silence > max_silence:
            return True
        await clocks.sleep(POLL_INTERVAL)
    return False


async def _ended(process: Popen[bytes]) -> int:
    while (code := process.poll()) is None:
        await clocks.sleep(POLL_INTERVAL)
    return code
