"""The clients' ports, and the limits that all their connections share.

A connection begins as a `ProtocolDetector`, which passes it to a `GrpcProtocol` or to the HTTP/1.1 server. A client
that breaks the protocol gets an error, and its connection is closed only after a delay, so that it can't repeat this
quickly. When there are too many connections, `eviction` chooses one to close for a new one.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from ostraka.model.certificates import ClientCertificate
from ostraka.model.ids import SECOND
from ostraka.node.scheduling.accounts import ADDRESS, USER
from ostraka.server.basics.allocator import MAX_UNUSED_BYTES, release_unused_memory
from ostraka.server.basics.loop_clock import now
from ostraka.server.connections.decompression import DecompressionQueue
from ostraka.server.connections.detector import FIRST_BYTES_TICKS, PENALTY_TICKS, TICK_SECONDS, ProtocolDetector
from ostraka.server.connections.eviction import ConnectionTable
from ostraka.server.connections.grpc_protocol import (
    IMMEDIATE_READ_BYTES,
    MEMORY_CHECK_BYTES,
    GrpcProtocol,
)
from ostraka.server.connections.probes import Probes
from ostraka.server.connections.sockets import BACKLOG
from ostraka.server.connections.wrong_scheme import TLS_REQUIRED, Only
from ostraka.server.monitoring.counters import Traffic
from ostraka.server.rpc.calls import MESSAGE_OVERHEAD_BYTES
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import port_router
from ostraka.system.loops import serve_socket, stop_reading
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.http2.connection import MAX_INCOMPLETE_BYTES
from ostraka.transport.http2.errors import ErrorCode
from ostraka.transport.http2.server import MAX_STREAMS, Router
from ostraka.transport.peers.pipe import Pipe
from ostraka.transport.peers.wire import ClientHello
from ostraka.transport.tls import Credentials
from ostraka.transport.tls_acceptor import TlsAcceptor

if TYPE_CHECKING:
    from ostraka.server.connections.http import Http1Server

log = escaping_logger("ostraka.clients")

MAX_OPEN_CALLS = 1 << 14  # Open calls on all connections, roughly: each takes one to two kilobytes.
MEAN_CALLS_PER_CONNECTION: Final = 4  # Raises `MAX_OPEN_CALLS` on a machine with capacity for many connections.
SWEPT_PER_TICK: Final = 500  # With more connections, the checks of all of them are less frequent than ticks.
MIN_CALLS_PER_CONNECTION: Final = 16  # The number of open calls that every connection may have.
PROBLEM_LOG_INTERVAL: Final = 60.0  # Seconds before the same problem of an address is logged again.
MAX_LOGGED_PROBLEMS: Final = 1000  # Maximum number of logged problems in `PROBLEM_LOG_INTERVAL`.
RELEASE_TICKS: Final = 30  # Ticks without large replies after which their memory is returned to the system.
SHUTDOWN_SECONDS: Final = 0.5  # Open calls have this time to finish when the server stops.


class Listener:
    """All client connections of one member."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        member: Member,
        router: Router,
        make_http1: Callable[[], Http1Server],
        traffic: Traffic,
        max_connections: int,
    ) -> None:
        self.loop: Final = loop
        self.member: Final = member
        self.router: Final = router
        self.probes: Final = Probes(member)
        self.http1: Http1Server | None = None  # None until an HTTP/1.1 connection has loaded it.
        self._make_http1: Final = make_http1
        self._loading_http1: asyncio.Future[Http1Server] | None = None
        self.traffic: Final = traffic
        self.table: Final = ConnectionTable(max_connections)
        self.max_message_bytes: Final = member.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self.undecided: Final[dict[ProtocolDetector, int]] = {}
        self.grpc: Final[dict[GrpcProtocol, None]] = {}
        self.active: Final[dict[GrpcProtocol, None]] = {}  # Ticks visit connections with recent input or a deadline.
        self._ticks_until_release = 0  # See `_release_memory`.
        self._unswept_ticks = 0
        self._max_streams = MAX_STREAMS
        self.ending: Final[dict[asyncio.Transport, int]] = {}  # Connections to close soon, and their age in ticks.
        self.scheduler: Final = member.host.scheduler
        self.decompression: Final = DecompressionQueue(self.scheduler)
        self.large_requests: Final = member.gates.large_requests
        self._call_last: Final = member.call_last
        member.access.on_change.append(self._disconnect_revoked)
        member.unread.measure = self._unread_by_connection
        self._to_write: list[GrpcProtocol] = []
        self.pipes: Final[set[Pipe]] = set()  # The pipes to this server's additional processes.
        self._servers: list[asyncio.AbstractServer] = []
        self._tls_servers: list[TlsAcceptor] = []
        self._credentials: Credentials | None = None  # The certificates for connections with TLS.
        self.keyspace_routers: dict[str, Router] = {}  # The methods on the ports of single keyspaces, by their names.
        self._problems: dict[tuple[str, str], float] = {}  # When a problem is logged again, by address and text.
        self.is_stopping = False
        self._ticker: asyncio.TimerHandle | None = None

    async def start(
        self,
        sockets: Sequence[socket.socket],
        monitoring: Sequence[socket.socket] = (),
        with_tls: Collection[socket.socket] = (),
        credentials: Credentials | None = None,
        keyspaces: Mapping[socket.socket, str] = MappingProxyType({}),
        also_plain: Collection[socket.socket] = (),
        only: Mapping[socket.socket, Only] = MappingProxyType({}),
    ) -> None:
        """Accept connections on sockets that are bound. `monitoring`: sockets for metrics and health checks only.

        `with_tls`: those of these sockets that use TLS with `credentials`. `keyspaces`: sockets for one keyspace only,
        with its name. `also_plain`: sockets with TLS that also serve clients without it. `only`: sockets for one
        protocol.
        """
        self._credentials = credentials
        self.keyspace_routers = {name: port_router(self.member, self.router, name) for name in keyspaces.values()}
        for sock in (*sockets, *keyspaces, *monitoring):
            keyspace = keyspaces.get(sock, "")
            detector = partial(ProtocolDetector, self, sock in monitoring, keyspace=keyspace, only=only.get(sock))
            if sock in with_tls:
                assert credentials is not None, "a server with TLS has certificates"
                secured = partial(detector, has_tls=True)
                plain = partial(detector, refusal="" if sock in also_plain else TLS_REQUIRED)
                # A machine that reconnects thousands of clients takes seconds for each step of their handshakes. With
                # a small, fixed limit, new handshakes would keep aborting older ones, and none would finish.
                share = self.table.limit // 2 // len(with_tls) + 1
                acceptor = TlsAcceptor(self.loop, sock, credentials, secured, plain, self.log_problem, share)
                self._tls_servers.append(acceptor)
                continue
            self._servers.append(await serve_socket(self.loop, detector, sock, backlog=BACKLOG))
        self._tick()

    async def add_local(self, sock: socket.socket) -> None:
        """Also accept clients on this Unix socket."""
        if not self.is_stopping:
            detector = partial(ProtocolDetector, self, False)
            self._servers.append(await serve_socket(self.loop, detector, sock, backlog=BACKLOG))

    def serve_forwarded(self, hello: ClientHello) -> asyncio.Protocol | None:
        """The server for a connection that another node has opened for its client; None if there is none now."""
        is_served = self.member.ready and not self.is_stopping and self.admits(hello.address.removeprefix("::ffff:"))
        return ProtocolDetector(self, False, forwarded=hello) if is_served else None

    def serve_early_connections(self) -> None:
        """Serve the gRPC connections that came before this member was ready."""
        for early in list(self.undecided):
            early.start_grpc()

    def load_http1(self) -> None:
        """Load the HTTP/1.1 server, and then serve the connections that wait for it.

        Its modules take memory, which a member saves if all its clients use gRPC. Loading them takes some tenths of a
        second, and much longer from a slow disk, so a thread does it. This thread is a new one, since those of the loop
        may all be busy.
        """
        if self._loading_http1 is None:
            thread = ThreadPoolExecutor(1, "ostraka-http")
            self._loading_http1 = self.loop.run_in_executor(thread, self._make_http1)
            thread.shutdown(wait=False)  # The thread ends after this.
            self._loading_http1.add_done_callback(self._start_http1)

    def _start_http1(self, loading: asyncio.Future[Http1Server]) -> None:
        self._loading_http1 = None
        if (error := loading.exception()) is not None:  # The next connection tries again.
            log.error("can't load the HTTP/1.1 server; if Ostraka was upgraded, restart this member", exc_info=error)
            return
        self.http1 = loading.result()
        for waiting in self.undecided:
            if waiting.is_http1:
                waiting.enqueue()

    async def stop(self) -> None:
        """Accept no new connections, let open calls finish, and close.

        Calls that wait for a leader's answer have their usual timeout. Then all have `SHUTDOWN_SECONDS` more.
        """
        self.is_stopping = True
        for server in self._servers:
            # `asyncio.Server.close` would leak a connection that was accepted in this turn.
            if isinstance(server, asyncio.Server):
                for sock in server.sockets:
                    stop_reading(self.loop, sock.fileno())
        await clocks.sleep(0)
        for server in self._servers:
            server.close()
        for acceptor in self._tls_servers:
            acceptor.close()
        self.member.stop()
        for protocol in list(self.grpc):
            protocol.connection.shutdown()
        if self.http1 is not None:
            self.http1.shutdown()
        member = self.member
        await self._wait_while(
            lambda: (
                not member.failed and any(pending.rpc.keyspace.has_leader() for pending in list(member.pending_calls))
            ),
            member.request_timeout / SECOND,
        )
        await self._wait_while(
            lambda: self._http1_connections or any(protocol.connection.streams for protocol in self.grpc)
        )
        if self._ticker is not None:
            self._ticker.cancel()
        for protocol in list(self.grpc):
            protocol.connection.close()
        self._flush()
        for silent in list(self.undecided):
            silent.close()
        if self.http1 is not None:
            self.http1.close()
        await self._wait_while(lambda: self.grpc or self._http1_connections)
        for transport in self.ending:
            transport.close()

    async def _wait_while(self, busy: Callable[[], object], seconds: float = 0.0) -> None:
        """Wait until `busy` returns False, for at most these seconds; 0: `SHUTDOWN_SECONDS`."""
        deadline = self.loop.time() + (seconds or SHUTDOWN_SECONDS)
        while busy() and self.loop.time() < deadline:
            await clocks.sleep(0.01)

    def admits(self, address: str, has_tls: bool = False, monitoring: bool = False) -> bool:
        """True if one more connection from this address can be served, perhaps after another was closed.

        `has_tls`: the connection uses TLS, so it is already counted as a handshake.
        """
        table = self.table
        if len(table) + self._handshakes - has_tls < table.limit or table.free_slot(address, monitoring):
            return True
        problem = f"a connection is refused: there are {table.limit} already; `ostraka top` shows their addresses"
        self.log_problem(address or "a Unix socket", problem)
        return False

    def share_message_memory(self) -> None:
        """Divide the memory for incomplete messages: when it is scarce, each connection gets an equal share."""
        held = [protocol.connection.incomplete_bytes for protocol in self.grpc if protocol.connection.incomplete_bytes]
        scarce = sum(held) > MAX_INCOMPLETE_BYTES // 2
        share = MAX_INCOMPLETE_BYTES // len(held) if scarce else MAX_INCOMPLETE_BYTES
        for protocol in self.grpc:
            protocol.connection.max_incomplete_bytes = max(share, 2 * self.max_message_bytes)

    def _limit_calls(self) -> None:
        """Lower the limit of open calls on each connection if very many are open in all."""
        most, total = MAX_STREAMS, max(MAX_OPEN_CALLS, MEAN_CALLS_PER_CONNECTION * self.table.limit)
        if sum([len(protocol.connection.streams) for protocol in self.grpc]) > total // 2:
            while most * len(self.grpc) > total and most // 2 >= MIN_CALLS_PER_CONNECTION:
                most //= 2
        self._max_streams = most
        for protocol in self.grpc:
            protocol.connection.limit_streams(most)

    def _unread_by_connection(self) -> dict[asyncio.Transport, int]:
        """The bytes that each client leaves unread, by connection."""
        held = {protocol.transport: protocol.unread_bytes for protocol in self.grpc}
        if self.http1 is not None:
            held |= self.http1.unread_bytes
        return {transport: size for transport, size in held.items() if size}

    def _disconnect_stalled_clients(self) -> None:
        """Disconnect clients that read nothing, if unread replies take too much memory."""
        held = self._unread_by_connection()
        read = {protocol.transport: protocol.read_bytes for protocol in self.grpc}
        for transport in self.member.unread.update(held, read, self.member.gates.long_reads.lack_memory):
            reason = f"{held[transport]} bytes are unread, and the client reads almost nothing"
            log.warning("a client is disconnected: %s", reason)
            protocol = transport.get_protocol()
            if isinstance(protocol, GrpcProtocol) and transport.get_write_buffer_size() <= IMMEDIATE_READ_BYTES:
                protocol.connection.close(ErrorCode.ENHANCE_YOUR_CALM, reason)
            else:
                transport.abort()  # The client would not read an error.

    def penalize(self, transport: asyncio.Transport) -> None:
        """Stop reading from this connection, and close it after `PENALTY_TICKS`."""
        transport.pause_reading()
        self.ending[transport] = 0

    def finish(self, transport: asyncio.Transport) -> None:
        """Close this connection when the client does, or after `PENALTY_TICKS`.

        If it were closed before all input is read, the kernel would drop replies that are on their way.
        """
        with contextlib.suppress(OSError):  # The client may be gone already.
            if transport.can_write_eof():  # TLS can't close only one direction.
                transport.write_eof()
        transport.resume_reading()
        self.ending[transport] = 0

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._handshakes + len(self.undecided) + len(self.grpc) + self._http1_connections

    @property
    def _handshakes(self) -> int:
        return sum(len(server.handshakes) for server in self._tls_servers)

    def connections_by_caller(self) -> dict[tuple[str, str], int]:
        """The number of connections of each address, and that of gRPC connections of each user."""
        counts = {(ADDRESS, address): count for address, count in self.table.counts().items()}
        for protocol in self.grpc:
            flows = protocol.connection.flows
            if flows is not None and flows.last.account.kind == USER:
                user = USER, flows.last.account.name
                counts[user] = counts.get(user, 0) + 1
        return counts

    def transports(self) -> list[asyncio.Transport]:
        """The connections that have calls, or may have."""
        return [connection.transport for connection in self.grpc] + (
            [] if self.http1 is None else self.http1.transports()
        )

    @property
    def _http1_connections(self) -> int:
        return 0 if self.http1 is None else self.http1.connections

    def log_problem(self, client: str, problem: str) -> None:
        """Log a problem with a client, at most once in `PROBLEM_LOG_INTERVAL` for the same address and problem."""
        moment = self.loop.time()
        if moment < self._problems.get((client, problem), 0):
            return
        if len(self._problems) >= MAX_LOGGED_PROBLEMS:
            self._problems = {key: until for key, until in self._problems.items() if until > moment}
        if len(self._problems) < MAX_LOGGED_PROBLEMS:
            self._problems[client, problem] = moment + PROBLEM_LOG_INTERVAL
            log.warning("%s: %s", client, problem)

    def rejection_reason(self, transport: asyncio.BaseTransport) -> str:
        """The reason why the settings for TLS refuse a client; "" if they accept it. See also `revocation_of`."""
        assert self._credentials is not None, "a server with TLS has certificates"
        return self._credentials.rejection_reason(transport)

    def client_of(self, transport: asyncio.BaseTransport) -> ClientCertificate | None:
        """A client's certificate; None without one, or without --client-cert-auth."""
        return None if self._credentials is None else self._credentials.client_of(transport)

    def revocation_of(self, client: ClientCertificate | None) -> str:
        """The reason to refuse a client whose key is revoked; "" for others."""
        if client is None or not self.member.access.is_revoked(client):
            return ""
        return f"this key of the user {client.user} was revoked: use the newest folder from `ostraka init`"

    def client_certificates(self) -> set[ClientCertificate]:
        """The certificates of the connected clients."""
        return set(self.table.certificates.values())

    def _disconnect_revoked(self) -> None:
        """Close the connections of revoked keys. Their calls lose the user at once, also those that are repeated."""
        for protocol, certificate in list(self.table.certificates.items()):
            reason = self.revocation_of(certificate)
            if reason and isinstance(protocol, GrpcProtocol):
                protocol.connection.client_name = ""
                protocol.connection.close(ErrorCode.INADEQUATE_SECURITY, reason)
            elif reason:
                protocol.abort()

    def write_later(self, protocol: GrpcProtocol) -> None:
        """Write the connection's output at the end of this turn of the loop."""
        if not self._to_write:
            self._call_last(self._flush)
        self._to_write.append(protocol)

    def _flush(self) -> None:
        dirty, self._to_write = self._to_write, []
        for protocol in dirty:
            protocol.flush()
        for pipe in self.pipes:  # Otherwise a pipe would write only in the next turn, after this turn's sync.
            pipe.flush()

    def _sweep(self) -> None:
        """Check the memory and the silence of all connections."""
        self._release_memory()
        if self.member.unread.total:
            self._disconnect_stalled_clients()
        self.share_message_memory()
        self._limit_calls()
        if self.http1 is not None:
            self.http1.tick(self._unswept_ticks)
        self._unswept_ticks = 0

    def _release_memory(self) -> None:
        """Return the memory of large replies to the system, unless further ones follow soon and reuse it."""
        if self.member.unread.total > MAX_UNUSED_BYTES:
            self._ticks_until_release = RELEASE_TICKS
        elif self._ticks_until_release > 0:
            self._ticks_until_release -= self._unswept_ticks
            if self._ticks_until_release <= 0:
                release_unused_memory()

    def _tick(self) -> None:
        moment = now()
        self._ticker = self.loop.call_later(TICK_SECONDS, self._tick)
        self.traffic.connections = self.connections
        self.table.tick()
        self._unswept_ticks += 1
        if self._unswept_ticks * SWEPT_PER_TICK >= len(self.table):
            self._sweep()
        elif self.member.unread.total > MEMORY_CHECK_BYTES:
            self._disconnect_stalled_clients()
        for protocol in list(self.active):
            protocol.note_calls(moment)
            protocol.connection.limit_streams(self._max_streams)
            protocol.connection.send_ping_acks()
            deadline = protocol.connection.next_deadline()
            if deadline is not None and deadline <= moment:
                protocol.connection.expire(moment)
            elif deadline is None:
                self.active.pop(protocol, None)
        if self.http1 is not None:
            self.http1.expire_calls()
        for transport in list(self.ending):
            self.ending[transport] += 1
            if self.ending[transport] > PENALTY_TICKS:
                del self.ending[transport]
                transport.close()
        for silent in list(self.undecided):
            self.undecided[silent] += not silent.is_early
            if self.undecided[silent] > FIRST_BYTES_TICKS:
                silent.close()
