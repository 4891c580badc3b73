"""The clients' port. The first bytes of a connection decide between gRPC and HTTP/1.1.

gRPC connections wait until this member is ready to serve clients, as etcd's do. So clients use other members meanwhile.
Other requests don't wait, also in HTTP/2 (`http2_bridge`).

The output of a gRPC connection is collected and written once in each turn of the loop. The server stops reading from a
client that does not read, so its unread replies are bounded. Large input is processed in parts, by the scheduler. A
client that breaks the protocol gets an error, and its connection is closed only after a delay, so that it can't repeat
this quickly. When there are too many connections, `eviction` chooses one to close for a new one.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import socket
import sys
import termios
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, cast

import msgspec

from ostraka.api.waiting import WAITING_PATH
from ostraka.errors import NotExecuted
from ostraka.model.certificates import ClientCertificate
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.scheduling.accounts import ADDRESS, USER, Flow
from ostraka.node.scheduling.scheduler import SLICE_TIME
from ostraka.server.connections.decompression import DecompressionQueue
from ostraka.server.connections.eviction import IDLE_SECONDS, ConnectionTable, Evictable, Use
from ostraka.server.connections.first_request import FirstRequest
from ostraka.server.connections.plain_http import read_get, text_response
from ostraka.server.connections.probes import Probes
from ostraka.server.connections.sockets import BACKLOG
from ostraka.server.connections.wrong_scheme import TLS_REQUIRED, TLS_UNSUPPORTED, Only, RefusingRouter
from ostraka.server.monitoring.status import waiting_finding
from ostraka.server.process.counters import Traffic
from ostraka.server.process.loop_clock import now
from ostraka.server.rpc.backpressure import unread_bytes
from ostraka.server.rpc.calls import MESSAGE_OVERHEAD_BYTES
from ostraka.server.rpc.flows import flows_of
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import port_router
from ostraka.transport.http2.connection import MAX_INCOMPLETE_BYTES
from ostraka.transport.http2.errors import ErrorCode
from ostraka.transport.http2.frames import PREFACE
from ostraka.transport.http2.server import MAX_STREAMS, Receiver, Route, Router, ServerCall, ServerConnection
from ostraka.transport.tls import Credentials
from ostraka.transport.tls_acceptor import MAX_HANDSHAKES, TLS_HANDSHAKE, TlsAcceptor, address_text
from ostraka.transport.wire import ClientHello

if TYPE_CHECKING:
    from ostraka.server.connections.http import Http1Server

log = logging.getLogger("ostraka.clients")

HTTP2_START: Final = PREFACE[:14]  # "PRI * HTTP/2.0" is enough to recognise HTTP/2.
TICK_SECONDS: Final = 0.1  # The interval at which deadlines are checked.
FIRST_BYTES_TICKS: Final = 100  # A connection without a request is closed after this number of ticks.
MAX_EARLY_BYTES: Final = 64 << 10  # Bytes that are read from a gRPC client before this member is ready, roughly.
PENALTY_TICKS: Final = 10  # Ticks before a connection with a protocol error is closed. It is not read meanwhile.
IMMEDIATE_READ_BYTES: Final = 2 << 10  # Input up to this size is processed at once, and larger input in parts.
QUEUED_READ_BYTES: Final = 128 << 10  # Input above this size is always queued.
PART_TIME: Final = MILLISECOND // 4
MIN_PART_BYTES: Final = 256  # The smallest part in which queued input is processed.
MAX_PART_BYTES: Final = 4 << 10  # The largest part. Parts shrink if one takes longer than `PART_TIME`.
MAX_IMMEDIATE_CALLS: Final = 32  # The input of a connection with more open calls is queued.
MEMORY_CHECK_BYTES: Final = MAX_INCOMPLETE_BYTES // 8  # Growth of incomplete messages that causes a check.
MAX_OPEN_CALLS = 1 << 14  # Open calls on all connections, roughly: each takes one to two kilobytes.
MEAN_CALLS_PER_CONNECTION: Final = 4  # Raises `MAX_OPEN_CALLS` on a machine with room for many connections.
SWEPT_PER_TICK: Final = 500  # With more connections, the checks of all of them are less frequent than ticks.
MIN_CALLS_PER_CONNECTION: Final = 16  # The number of open calls that every connection may have.
PROBLEM_LOG_INTERVAL: Final = 60.0  # Seconds before the same problem of an address is logged again.
MAX_LOGGED_PROBLEMS: Final = 1000  # Maximum number of logged problems in `PROBLEM_LOG_INTERVAL`.
SHUTDOWN_SECONDS: Final = 0.5  # Open calls have this time to finish when the server stops.
_ASKS_IF_WAITING: Final = f"GET {WAITING_PATH} ".encode()
_TIOCOUTQ: Final[int] = getattr(termios, "TIOCOUTQ", 0) if sys.platform == "linux" else 0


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
            create = self.loop.create_unix_server if sock.family == socket.AF_UNIX else self.loop.create_server
            keyspace = keyspaces.get(sock, "")
            detector = partial(ProtocolDetector, self, sock in monitoring, keyspace=keyspace, only=only.get(sock))
            if sock in with_tls:
                assert credentials is not None, "a server with TLS has certificates"
                secured = partial(detector, has_tls=True)
                plain = partial(detector, refusal="" if sock in also_plain else TLS_REQUIRED)
                share = min(MAX_HANDSHAKES, self.table.limit // 2) // len(with_tls) + 1
                acceptor = TlsAcceptor(self.loop, sock, credentials, secured, plain, self.log_problem, share)
                self._tls_servers.append(acceptor)
                continue
            self._servers.append(await create(detector, sock=sock, backlog=BACKLOG))
        self._tick()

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
                    self.loop.remove_reader(sock.fileno())
        await asyncio.sleep(0)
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
            lambda: not member.failed and any(each.rpc.keyspace.has_leader() for each in list(member.pending_calls)),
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
            await asyncio.sleep(0.01)

    def admits(self, address: str, has_tls: bool = False, monitoring: bool = False) -> bool:
        """True if one more connection from this address can be served, perhaps after another was closed.

        `has_tls`: the connection uses TLS, so it is already counted as a handshake.
        """
        table = self.table
        if len(table) + self._handshakes - has_tls < table.limit or table.make_room(address, monitoring):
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
        return {each: size for each, size in held.items() if size}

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
        return [each.transport for each in self.grpc] + ([] if self.http1 is None else self.http1.transports())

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

    def find_objection(self, transport: asyncio.BaseTransport) -> str:
        """The reason why a client with TLS is refused; "" if it is accepted."""
        assert self._credentials is not None, "a server with TLS has certificates"
        return self._credentials.find_objection(transport) or self.revocation_of(self.client_of(transport))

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

    def _sweep(self) -> None:
        """Check the memory and the silence of all connections."""
        if self.member.unread.total:
            self._disconnect_stalled_clients()
        self.share_message_memory()
        self._limit_calls()
        if self.http1 is not None:
            self.http1.tick(self._unswept_ticks)
        self._unswept_ticks = 0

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


class ProtocolDetector(asyncio.Protocol):
    """A new connection: its first bytes decide between gRPC and HTTP/1.1."""

    def __init__(
        self,
        listener: Listener,
        monitoring: bool,
        has_tls: bool = False,
        refusal: str = "",
        keyspace: str = "",
        only: Only | None = None,
        forwarded: ClientHello | None = None,
    ) -> None:
        """`monitoring`: the connection gets only metrics and health checks.

        `refusal`: the error that the client gets for every request; "" if it is served. `keyspace`: the name of the
        keyspace to which the port belongs; "": the client names it. `forwarded`: the client behind a data node.
        """
        self._listener: Final = listener
        self._monitoring: Final = monitoring
        self._has_tls: Final = has_tls
        self._refusal = refusal
        self._keyspace: Final = keyspace
        self._only: Final = only
        self._forwarded: Final = forwarded
        self._transport: asyncio.Transport
        self._address = ""
        self._certificate: ClientCertificate | None = None  # None also if it is refused.
        self.is_early = False  # True for a gRPC connection while this member isn't ready.
        self._first_request: FirstRequest | None = None  # Reads the input while `is_early`.
        self._data = b""
        self.is_http1 = False
        self._probing: asyncio.Task[None] | None = None  # Answers a health probe without the HTTP/1.1 server.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._listener.is_stopping:  # The connection was accepted just before.
            self._transport.abort()
            return
        peer = transport.get_extra_info("peername")
        if self._forwarded is not None:
            self._address = self._forwarded.address.removeprefix("::ffff:")
        elif isinstance(peer, tuple):
            self._address = address_text(peer)
        if not self._listener.admits(self._address, self._has_tls, self._monitoring):
            self._transport.abort()
            return
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self._listener.undecided[self] = 0
        if self._has_tls:
            self._refusal = self._listener.find_objection(transport)
            self._certificate = None if self._refusal else self._listener.client_of(transport)
        elif self._forwarded is not None:
            self._refusal = self._listener.revocation_of(self._forwarded.certificate)
            self._certificate = None if self._refusal else self._forwarded.certificate
        self._listener.table.add(self, self._address, self._certificate)
        if self._refusal:
            self._listener.log_problem(address_text(transport.get_extra_info("peername")), self._refusal)

    def data_received(self, data: bytes) -> None:
        if self not in self._listener.undecided:
            return  # The client already has its answer, and the connection will be closed soon.
        self._data += data
        if self.is_http1:
            return
        if self._refusal:
            self._refuse(self._refusal)
            return
        if self._data.startswith(HTTP2_START):
            self._begin_http2()
        elif data[:1] == TLS_HANDSHAKE and len(self._data) == len(data):
            self._listener.log_problem(address_text(self._transport.get_extra_info("peername")), TLS_UNSUPPORTED)
            self._refuse(TLS_UNSUPPORTED)
        elif not data[:1].isalpha() and len(self._data) == len(data):  # Noise, not a request.
            self._transport.pause_reading()
            self._listener.undecided[self] = FIRST_BYTES_TICKS - PENALTY_TICKS
        elif not HTTP2_START.startswith(self._data):
            if self._data.startswith(_ASKS_IF_WAITING) and not self._monitoring:
                self._answer(200, msgspec.json.encode(waiting_finding(self._listener.member)).decode())
                return
            if self._only is Only.GRPC:
                self._answer(404, f"{Only.GRPC.value}\n")
                return
            self.is_http1 = True
            self._transport.pause_reading()
            self.enqueue()

    def enqueue(self) -> None:
        """Wait for a turn to begin with HTTP/1.1."""
        address = _address_of(self._transport)
        self._listener.scheduler.enqueue(Flow(self._listener.member.host.accounts.of(ADDRESS, address), address), self)

    def _begin_http2(self) -> None:
        """Serve this connection, unless it is one for gRPC, and this member is not ready."""
        member = self._listener.member
        if self._only is Only.HTTP:
            self._switch_to(self._grpc(RefusingRouter(Only.HTTP.value, NotExecuted)))
            return
        if self._monitoring or member.ready:
            self._switch_to(self._grpc())
            return
        self.is_early = True
        self._first_request = self._first_request or FirstRequest()
        if self._first_request.is_plain(self._data):
            self._refuse_calls(RefusingRouter(f"ostraka: {member.unready}", NotExecuted))
        elif len(self._data) > MAX_EARLY_BYTES:
            self._transport.pause_reading()

    def _refuse(self, reason: str) -> None:
        """Answer with this error, in gRPC or HTTP/1.1."""
        if self._data.startswith(HTTP2_START):
            self._refuse_calls(RefusingRouter(reason))
        elif not HTTP2_START.startswith(self._data):
            # A client that expects TLS can't read this text. But most clients then report that the server has no TLS.
            self._answer(400, f"{reason}\n")

    def _refuse_calls(self, router: RefusingRouter) -> None:
        """Refuse the calls of this connection, and end it soon, since the client's next one may be accepted."""
        protocol = self._grpc(router)
        self._switch_to(protocol)
        self._listener.loop.call_later(PENALTY_TICKS * TICK_SECONDS, protocol.connection.shutdown)

    def _answer(self, status: int, text: str) -> None:
        """Answer in HTTP/1.1, and close the connection, unless the client is gone."""
        if self in self._listener.undecided:
            del self._listener.undecided[self]
            self._transport.write(text_response(status, text))
            self._listener.finish(self._transport)

    async def _answer_probe(self, path: str, query: str) -> None:
        self._answer(*await self._listener.probes.respond(path, query, self._keyspace))

    def _grpc(self, refusing: Router | None = None) -> GrpcProtocol:
        listener = self._listener
        router = refusing or (Router() if self._monitoring else listener.keyspace_routers.get(self._keyspace))
        make_plain = partial(
            ProtocolDetector, listener, self._monitoring, False, self._refusal, self._keyspace, self._only
        )
        return GrpcProtocol(listener, router, make_plain)

    def start_grpc(self) -> None:
        """Serve this connection if it is a gRPC connection, because the member is ready now."""
        if self.is_early:
            self._transport.resume_reading()
            self._switch_to(self._grpc())

    def process_next(self) -> bool:
        """Start to serve HTTP/1.1, which takes about a millisecond. If the server is not loaded yet, load it first.

        A health probe is answered without the server, since its client may give up after a second.
        """
        http1 = self._listener.http1
        if self._probing is not None:
            return False  # The server was loaded meanwhile, but `_answer_probe` already answers this client.
        if http1 is None:
            path, query = read_get(self._data)
            if path in self._listener.probes.paths:
                self._probing = self._listener.loop.create_task(self._answer_probe(path, query))
            else:
                self._listener.load_http1()
        elif self in self._listener.undecided:
            self._transport.resume_reading()
            self._switch_to(http1.protocol(self._listener.table, self._monitoring, self._keyspace))
        return False

    def _switch_to(self, protocol: asyncio.Protocol) -> None:
        del self._listener.undecided[self]
        self._listener.table.remove(self)
        self._listener.table.add(cast(Evictable, protocol), self._address, self._certificate)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if self._forwarded is not None and isinstance(protocol, GrpcProtocol):  # Never use the node's own certificate.
            protocol.connection.client_name = self._forwarded.user
            protocol.connection.client_certificate = self._certificate
            protocol.connection.client_address = self._forwarded.address
        protocol.data_received(self._data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._listener.undecided.pop(self, None)
        self._listener.table.remove(self)
        if self._probing is not None:
            self._probing.cancel()

    def close(self) -> None:
        if not self._transport.is_closing():  # asyncio's TLS can't be closed twice.
            self._transport.close()

    def use(self) -> Use:
        return Use.BUSY if self.is_http1 else Use.SILENT

    def abort(self) -> None:
        """Close this connection at once, to make room for another."""
        self._listener.undecided.pop(self, None)
        self._transport.abort()


class GrpcProtocol(asyncio.Protocol):
    """The connection of a gRPC client."""

    def __init__(self, listener: Listener, router: Router | None, make_plain: Callable[[], asyncio.Protocol]) -> None:
        """`router`: the methods for this client, if not all. `make_plain` makes the server of any other request."""
        self._listener: Final = listener
        self._make_plain: Final = make_plain
        self._router: Final = router or listener.router
        self._traffic: Final = listener.traffic
        self.transport: asyncio.Transport
        self.connection: ServerConnection
        self._congested = False  # True while the socket's write buffer is full, because the client doesn't read.
        self._input = b""
        self._processed = 0  # Bytes of `_input` that are processed.
        self._part_bytes = MIN_PART_BYTES
        self._calls_seen = 0
        self._called_at = 0  # The time of the last call, to within a tick.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        listener = self._listener
        self.transport = cast(asyncio.Transport, transport)
        listener.grpc[self] = None
        self.connection = ServerConnection(
            self._router, lambda: listener.write_later(self), now(), listener.max_message_bytes
        )
        self.connection.client_address = _address_of(transport)
        self.connection.on_large_message = self._wait_for_decompression
        self.connection.on_large_request = listener.large_requests.handle
        self.connection.plain_route = Route(None, self._serve_plain)
        self.connection.client_certificate = certificate = listener.client_of(transport)
        self.connection.client_name = "" if certificate is None else certificate.user
        self.connection.delays_ping_acks = True  # `Listener._tick` sends the acknowledgements.

    @property
    def flow(self) -> Flow:
        """The flow that pays for the input."""
        return flows_of(self.connection, self._listener.member.host.accounts).last

    def _serve_plain(self, call: ServerCall) -> Receiver:
        from ostraka.transport.http2_bridge import Http2Bridge  # A late import saves memory with only gRPC.

        return Http2Bridge(call, self._make_plain(), self.transport)

    def data_received(self, data: bytes) -> None:
        self._traffic.received += len(data)
        connection = self.connection
        if connection.closed:
            return
        moment = now()
        at_once = (
            not self._input
            and len(connection.streams) <= MAX_IMMEDIATE_CALLS
            and len(data) <= QUEUED_READ_BYTES
            and self._listener.scheduler.may_run_now()
        )
        must_wait = connection.incomplete_bytes and self._listener.large_requests.must_wait(self, self.flow)
        if at_once and len(data) <= IMMEDIATE_READ_BYTES and not must_wait:
            self._feed(data, moment)
            return
        if self._input or len(data) > MAX_PART_BYTES:
            self.transport.pause_reading()
        self._input, self._processed = self._input[self._processed :] + data, 0
        end = now() + SLICE_TIME if at_once else 0
        while at_once and now() < end:
            at_once = self.process_next()
        if self._input:
            self._listener.scheduler.enqueue(self.flow, self)

    def _feed(self, data: bytes, moment: Instant) -> Duration:
        """Process these bytes, and return the time that it took."""
        scheduler, connection = self._listener.scheduler, self.connection
        began, before = moment - scheduler.charged, connection.incomplete_bytes
        self._listener.active[self] = None
        try:
            self.connection.feed(data, moment)
        except Exception as error:  # Not in a call, so the state of the connection is unknown.  # noqa: BLE001
            self._listener.router.on_error("a client's connection", error)
            self.transport.abort()
        flow = self.flow
        took = scheduler.finish_input(flow, began, MILLISECOND)
        if connection.batched_calls:
            flow.account.calls += connection.batched_calls
            connection.batched_calls = 0
        if flow.account.cap:
            connection.batched_head = None  # A batch passes no gate.
        if self.connection.incomplete_bytes // MEMORY_CHECK_BYTES > before // MEMORY_CHECK_BYTES:
            self._listener.share_message_memory()
        return took

    def process_next(self) -> bool:
        """Process the next part of the input. Returns False if there is no more for now.

        The rest of the input may have to wait: until the client has read its replies, until its messages are
        decompressed, or until fewer large requests are in progress.
        """
        if self._congested or self.connection.decompressing or self.transport.is_closing():
            return False
        if self.connection.incomplete_bytes and self._listener.large_requests.must_wait(self, self.flow):
            return False
        start, self._processed = self._processed, self._processed + self._part_bytes
        took = self._feed(self._input[start : self._processed], now())
        if took > PART_TIME:
            self._part_bytes = max(self._part_bytes // 2, MIN_PART_BYTES)
        elif 2 * took < PART_TIME:
            self._part_bytes = min(self._part_bytes * 2, MAX_PART_BYTES)
        if self._processed < len(self._input) and not self.connection.closed:
            return True
        self._input = b""
        if not self.transport.is_reading():
            self.continue_reading()
        return False

    def continue_reading(self) -> None:
        """Continue with the input, unless the client must read first, or its messages are being decompressed."""
        if self._congested or self.connection.decompressing:
            return
        if self._input:
            self._listener.scheduler.enqueue(self.flow, self)
        elif not self.connection.closed:
            self.transport.resume_reading()

    def _wait_for_decompression(self) -> None:
        """Stop reading until the large messages of this connection are decompressed."""
        self.transport.pause_reading()
        self._listener.decompression.add(self, self.flow)

    def decompress_next(self) -> bool:
        """Decompress the next part of a large message. Returns False if no message is left."""
        began = self._listener.scheduler.begin()
        self.connection.decompress_next(now())
        self._listener.scheduler.finish(self.flow, began, MILLISECOND)
        if self.connection.decompressing:
            return True
        self.continue_reading()
        return False

    def flush(self) -> None:
        """Write the connection's output."""
        transport = self.transport
        if transport.is_closing() or transport in self._listener.ending:
            return
        data = self.connection.take()
        self._traffic.sent += len(data)
        transport.write(data)
        if self.connection.at_fault:
            self._listener.penalize(transport)
        elif self.connection.closed:
            self._listener.finish(transport)

    @property
    def unread_bytes(self) -> int:
        """Bytes of output that the client has not read."""
        return unread_bytes(self.connection) + self.transport.get_write_buffer_size()

    @property
    def read_bytes(self) -> int:
        """Bytes that the client has read after they had to wait for it."""
        transport = self.transport
        return self.connection.queued_bytes_sent - transport.get_write_buffer_size() - unacknowledged_bytes(transport)

    @property
    def is_reading(self) -> bool:
        """True while the server reads from this client."""
        return self.transport.is_reading()

    def pause_writing(self) -> None:
        """Stop reading from the client, since it doesn't read."""
        self._congested = True
        self.connection.pause_writing()
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        self._congested = False
        self.connection.resume_writing()
        self.continue_reading()

    def note_calls(self, moment: int) -> None:
        """Record the time if there were new calls. Pings don't count, since a leaked client sends them, too."""
        if self.connection.opened() != self._calls_seen:
            self._calls_seen = self.connection.opened()
            self._called_at = moment

    def use(self) -> Use:
        if self.transport.is_closing():
            return Use.SILENT
        if self.connection.streams or self._input or self.connection.out or self.transport.get_write_buffer_size():
            return Use.BUSY
        if not self.connection.opened():
            return Use.UNUSED
        self.note_calls(now())
        return Use.IDLE if now() - self._called_at >= IDLE_SECONDS * SECOND else Use.RECENT

    def abort(self) -> None:
        """Close this connection at once, to make room for another. GOAWAY lets the client repeat calls on their way."""
        del self._listener.grpc[self]
        if not self.transport.is_closing() and self.transport not in self._listener.ending:
            self.connection.close(ErrorCode.NO_ERROR, "this node has too many connections")
            self.transport.write(self.connection.take())
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._listener.grpc.pop(self, None)
        self._listener.active.pop(self, None)
        self._listener.table.remove(self)
        self._listener.scheduler.remove(self)
        self._listener.decompression.remove(self)
        self._listener.large_requests.forget(self)
        self.connection.plain_route = None  # It refers to this object.
        self.connection.lost("the client is gone" if exc is None else str(exc))


def _address_of(transport: asyncio.BaseTransport) -> str:
    address = transport.get_extra_info("peername")
    return str(address[0]) if isinstance(address, tuple) else ""


def unacknowledged_bytes(transport: asyncio.Transport) -> int:
    """Bytes in the kernel's send buffer that the peer has not acknowledged. Known on Linux only, else 0."""
    if not _TIOCOUTQ or transport.is_closing():
        return 0
    return int.from_bytes(fcntl.ioctl(transport.get_extra_info("socket").fileno(), _TIOCOUTQ, bytes(4)), "little")
