"""The network between members over TCP: two connections for each pair, one of them for snapshots.

The member with the lower id connects and sends a `Hello`. The other member answers with its own, and the first one
confirms with a second `Hello`. Either member may refuse with a reason, which both log. If the member with the lower id
doesn't connect for two seconds, the other one does, because the first may not know it yet, or may have removed it.
After a connection is lost, both members call at once: see `_redial`. Data nodes get their links on demand, so
whoever needs one calls at once. `Keepalive` finds connections that were dropped without notice.

All frames of one turn of the event loop are sent with one write. A connection with a full queue drops frames, because
the consensus protocols expect a network that loses messages.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from struct import Struct
from typing import Final, cast

import google_crc32c
import msgspec

from ostraka.model.ids import Index, NodeId
from ostraka.transport import wire
from ostraka.transport.dialing import dial, is_refusal, show_certificate
from ostraka.transport.join_query import open_for_client, probe
from ostraka.transport.keepalive import Keepalive
from ostraka.transport.key_proof import KeyProof
from ostraka.transport.network import Channel, Gate, PeerKeys, Receiver, Refusals, TrustedRefusals
from ostraka.transport.peer_network import TellRoster, TunnelOpened
from ostraka.transport.peer_traffic import PeerTraffic, round_trip_time, unread_bytes
from ostraka.transport.tls import Credentials, TlsConfig, uses_tls
from ostraka.transport.tls_acceptor import TLS_HANDSHAKE, TlsAcceptor, address_text, explain, is_of_unknown_authority
from ostraka.transport.urls import server_name, with_tls
from ostraka.transport.wire import Greeting, Hello, Objection, Roster

MAX_QUEUED_BYTES = 64 << 20  # Unsent bytes of one connection. Above this limit, frames are dropped.
SMALL_PIECE_BYTES: Final = 4 << 10  # Smaller pieces are joined, since TLS encrypts and sends each one on its own.
MIN_RETRY_DELAY: Final = 0.05  # Seconds before a lost connection is opened again. Doubled after each failure.
MAX_RETRY_DELAY: Final = 1.0  # The longest delay between two attempts, in seconds.
RESTART_RETRY_DELAY: Final = 0.2  # The same while the peer's port is closed: its process may be restarting.
MAX_LOGGED_PROBLEMS: Final = 1000  # Maximum number of peers whose problems are logged, to save memory and disk space.
MAX_UNIDENTIFIED: Final = 256  # Maximum accepted connections without a valid hello. One more closes the oldest.
MAX_OUTSIDER_LINKS: Final = 64  # With PBFT: maximum links to unknown ids, which anybody can invent.
REFUSAL_DELAY: Final = 1.0  # Seconds before a refused connection is closed, so that callers can't repeat quickly.
CONNECT_BACK_DELAY = 2.0  # Seconds without a connection after which the member with the higher id connects.
REDIAL_ATTEMPTS: Final = 3  # A dying process may still accept a connection, just before its port closes.
REDIAL_PAUSE: Final = 0.005  # Seconds between these attempts.
MAX_REPORT_DELAY = 0.1  # Seconds for which the report of a lost connection waits for these attempts.
CROSSING_TIME: Final = 1.0  # Two members have called each other at once if both succeed within so many seconds.
PEER_TIMEOUT: Final = 5.0  # Seconds for the handshake, and for TCP's acknowledgement of sent bytes.

FRAME_HEADER: Final = Struct(">II")  # A frame's length, and its CRC32C.
FRAME_HEADER_BYTES: Final = 8

log = logging.getLogger("ostraka.peers")


class TcpNetwork:
    """The network between members over TCP, on an asyncio loop. Implements `PeerNetwork`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        hello: Hello,
        sockets: Sequence[socket.socket],
        call_last: Callable[[Callable[[], None]], object] | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """`sockets` are listening already, so that a port in use is detected early.

        `call_last` runs a callback at the end of the event loop's turn. Default: `loop.call_soon`.
        """
        self.credentials: Final = credentials or Credentials(TlsConfig(is_peer=True))
        self.with_tls: Collection[socket.socket] = ()  # The sockets that use TLS.
        self.also_plain: Collection[socket.socket] = ()  # The TLS sockets that also accept callers without TLS.
        self.loop: Final = loop
        self.hello = msgspec.structs.replace(hello, redials=True)
        self.disk_conflict: Callable[[NodeId, int], str] = lambda node, disk: ""
        self.gate: Gate | None = None  # None before this node has a state.
        self.was_removed: Callable[[NodeId], bool] = lambda member: False
        self.refusals: Refusals = TrustedRefusals()
        self.keys: PeerKeys | None = None
        self.data_node_url: Callable[[NodeId], str] = lambda node: ""
        # Returns the server for a client of another node; None if there is none now.
        self.serve_client: Callable[[wire.ClientHello], asyncio.Protocol | None] = lambda hello: None
        self.tell_roster: TellRoster = lambda tell: tell(None)
        self.has_data: Callable[[], bool] = lambda: True
        self.has_registered_disk: Callable[[], bool] = lambda: False
        self.upgrades_to_tls = False  # True if members with http:// URLs may have TLS already, or not yet.
        self.members: Mapping[NodeId, str] = {}
        self.receiver: Receiver | None = None
        self.traffic: Final[defaultdict[NodeId, PeerTraffic]] = defaultdict(PeerTraffic)
        self.unidentified: Final[dict[_Connection, None]] = {}  # Accepted connections without a valid hello.
        self._sockets: Final = sockets
        self._servers: list[asyncio.AbstractServer | TlsAcceptor] = []
        self._links: dict[tuple[NodeId, Channel], _Connection] = {}  # Connections after the handshake.
        self._connecting: dict[tuple[NodeId, Channel], asyncio.Task[None]] = {}  # The tasks that keep links open.
        self.redials: Final[dict[NodeId, asyncio.Task[None]]] = {}
        self._unreported: Final[dict[NodeId, asyncio.TimerHandle]] = {}  # Lost links that the receiver doesn't know of.
        self._call_last: Final = call_last or loop.call_soon
        self._unflushed: list[_Connection] = []
        self._is_corked = False  # True from `cork` to `flush`: no callback for `flush` is needed.
        self._starting: asyncio.Task[None] | None = None
        self._problems: dict[str, list[str]] = {}  # The last two of each peer: its calls and ours fail in turn.

    def start(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self._starting = self.loop.create_task(self._listen())

    def start_without_data(self) -> None:
        """Listen before this member has an identity: tell new members that it has no data, and refuse all others."""
        self.has_data = lambda: False
        self.start(cast(Receiver, self))  # Without an id of a cluster, no link comes up, so nothing is received.

    def has_only_tls(self) -> bool:
        links = [self._links.get((member, Channel.CONSENSUS)) for member in self.members]
        return all(link is not None and link.has_tls for link in links)

    def connect(self, members: Mapping[NodeId, str], configured: Index = 0) -> None:
        others = {member: url for member, url in members.items() if member != self.hello.member}
        changed = {
            member
            for member, url in self.members.items()
            if member not in others or (url not in ("", others[member]) and self._upgraded(url) != others[member])
        }
        self.hello = msgspec.structs.replace(self.hello, configured=configured)
        unknown = [link for link in self._links.values() if link.peer not in others]
        changed |= {each.peer for each in unknown if not each.has_newer_configuration or self.was_removed(each.peer)}
        changed |= {each.peer for each in self._links.values() if each.find_wrong_host(others.get(each.peer, ""))}
        changed |= {each.peer for each in self._links.values() if each.proof is not None and each.proof.refusal()}
        self.members = others
        for key in sorted(key for key in self._connecting if key[0] in changed):
            self._connecting.pop(key).cancel()
        for key in sorted(key for key in self._links if key[0] in changed):
            self._links[key].close()
        for member in sorted(others):
            for channel in Channel:
                if others[member] and (member, channel) not in self._connecting:
                    self._connecting[member, channel] = self.loop.create_task(self._keep_connected(member, channel))

    def send(self, to: NodeId, frame: bytes, channel: Channel = Channel.CONSENSUS) -> None:
        link = self._links.get((to, channel))
        if link is not None:
            link.send(frame)
        else:
            self.traffic[to].send_failures += 1

    def bulk_bytes_from(self, peer: NodeId) -> int:
        return self.traffic[peer].bulk_bytes

    def call_itself(self, url: str, done: Callable[[bool], None]) -> None:
        async def call() -> None:
            try:
                connection = await self._open_connection(self.hello.member, Channel.CONSENSUS, url)
                await connection.wait_for_handshake()
            except (OSError, ValueError):
                done(False)
            else:
                done(self.gate is not None and connection.peer_life == self.gate.greeting().life)

        self._connecting[self.hello.member, Channel.CONSENSUS] = self.loop.create_task(call())

    def disconnect(self, peer: NodeId) -> None:
        for link in [*self._links.values()]:
            if link.peer == peer:
                link.close()

    def reporting_peers(self) -> set[NodeId]:
        """The connected nodes that know `wire.Report`. It came with the same release as `Hello.redials`."""
        return {link.peer for link in self._links.values() if link.channel == Channel.CONSENSUS and link.peer_redials}

    def open_tunnel(
        self, node: NodeId, user: str, address: str, protocol: asyncio.Protocol, done: TunnelOpened
    ) -> Callable[[], object]:
        async def attempt() -> None:
            try:
                transport = await self.open_for_client(node, user, address, protocol)
            except OSError as error:
                done(error)
            else:
                done(transport)

        return self.loop.create_task(attempt()).cancel

    async def open_for_client(
        self, node: NodeId, user: str, address: str, protocol: asyncio.Protocol
    ) -> asyncio.Transport:
        """Open a connection on which this node serves a client: see `wire.ClientHello`. Raises OSError."""
        url = self._url_of(node, self._links.get((node, Channel.CONSENSUS)))
        fields = msgspec.structs.asdict(self.hello)
        fields.update(channel=wire.FOR_CLIENT, user=user, address=address)
        return await open_for_client(url, wire.ClientHello(**fields), self.credentials, protocol)

    async def peer_answers(self, link: _Connection) -> bool:
        """True if the peer of this link answers on a new connection."""
        try:
            answer = await probe(self._url_of(link.peer, link), self.hello, self.credentials)
        except OSError:
            return False
        return answer.member == link.peer

    def _url_of(self, node: NodeId, link: _Connection | None) -> str:
        """The URL for a further connection to a node, beside this link. Raises OSError."""
        url = self.members.get(node)
        if not url:
            raise ConnectionRefusedError("its address is not known yet")
        url = url if link is not None and not link.has_tls else self._upgraded(url)
        self._check_scheme(url)
        return url

    def round_trip_times(self) -> dict[NodeId, float]:
        links = [link for (_, channel), link in sorted(self._links.items()) if channel == Channel.CONSENSUS]
        return {link.peer: seconds for link in links if (seconds := link.round_trip_time()) is not None}

    def unread_bytes(self) -> dict[NodeId, int]:
        """The bytes from each connected peer that the event loop has not read yet."""
        return {
            peer: link.unread_bytes() for (peer, channel), link in self._links.items() if channel == Channel.CONSENSUS
        }

    def close(self) -> None:
        """Close all connections, and stop listening and connecting."""
        self.receiver = None
        if self._starting is not None:
            self._starting.cancel()
        servers, self._servers = self._servers, []
        for server in servers:
            if isinstance(server, asyncio.Server):
                # `Server.close` would leak a connection that is accepted in this turn.
                for listening in server.sockets:
                    self.loop.remove_reader(listening)
            else:
                server.close()
        for sock in self._sockets:
            sock.close()
        for dialer in [*self._connecting.values(), *self.redials.values()]:
            dialer.cancel()
        for link in [*self._links.values(), *self.unidentified]:
            link.close()

    async def _listen(self) -> None:
        make = partial(_Connection, self, self.hello.channel)
        for sock in self._sockets:
            if sock in self.with_tls:
                plain = partial(make, needs_tls=sock not in self.also_plain)
                report, distrusted = self._log_caller, partial(self._distrusted, 0)
                self._servers.append(
                    TlsAcceptor(self.loop, sock, self.credentials, make, plain, report, MAX_UNIDENTIFIED, distrusted)
                )
            else:
                create = self.loop.create_unix_server if sock.family == socket.AF_UNIX else self.loop.create_server
                server = await create(make, sock=sock, start_serving=False)
                self._servers.append(server)  # `close` may be called before the next line has finished.
                await server.start_serving()

    async def _keep_connected(self, member: NodeId, channel: Channel) -> None:
        """Keep a connection to this member open.

        If the other member has the lower id, it is the one that connects. Then this member connects only after
        `CONNECT_BACK_DELAY` without a connection.
        """
        wait, tries_tls = MIN_RETRY_DELAY, False
        while True:
            on_demand = bool(self.data_node_url(member) or self.data_node_url(self.hello.member))
            while member < self.hello.member and not on_demand:
                may_lack_tls = self._upgraded(self.members[member]) != self.members[member]  # Then it can't call.
                await asyncio.sleep(RESTART_RETRY_DELAY if may_lack_tls else CONNECT_BACK_DELAY)
                if (member, channel) not in self._links:
                    break
            if member in self.redials:
                await asyncio.wait([self.redials[member]])
            url, tries_tls = self.members[member], not tries_tls
            try:
                connection = self._links.get((member, channel))  # `_redial` may have made it.
                if connection is None or not (connection.is_caller or on_demand) or connection.is_closed_here:
                    connection = await self._open_connection(member, channel, self._upgraded(url) if tries_tls else url)
                try:
                    await connection.closed
                finally:
                    connection.close()
                wait = MIN_RETRY_DELAY if connection.established else wait
            except ssl.SSLError as error:
                self.log_problem(self.members[member], f"cannot reach the member by TLS: {explain(error)}")
                if is_of_unknown_authority(error):
                    self._distrusted(member, url)
                    await show_certificate(self._upgraded(url), self.credentials, PEER_TIMEOUT)
            except (OSError, TimeoutError, UnicodeError) as error:  # UnicodeError: an invalid host name.
                self.log_problem(self.members[member], f"cannot reach the member: {error or 'no answer'}")
                if is_refusal(error):
                    wait = min(wait, RESTART_RETRY_DELAY)
            await asyncio.sleep(wait)
            wait = min(2 * wait, MAX_RETRY_DELAY)

    async def _redial(self, member: NodeId, url: str) -> None:
        """Call a member at once after its connection was lost, and report whether its port is closed.

        The other member does the same, if it lives. So its call arrives even if a proxy before its own port has failed.
        """
        refused = False
        for _ in range(REDIAL_ATTEMPTS):
            try:
                connection = await self._open_connection(member, Channel.CONSENSUS, url)
                await connection.wait_for_handshake()
            except (OSError, UnicodeError) as error:  # `_keep_connected` logs lasting problems.
                refused = is_refusal(error)
                if refused or isinstance(error, TimeoutError):
                    break
            await asyncio.sleep(REDIAL_PAUSE)
            if (member, Channel.CONSENSUS) in self._links:
                break
        del self.redials[member]
        if (member, Channel.CONSENSUS) not in self._links and (refused or member in self._unreported):
            self._report_down(member, refused)

    def _check_scheme(self, url: str) -> None:
        if not uses_tls(url) and self._requires_certificates and not self.upgrades_to_tls:
            raise ConnectionRefusedError(
                "its peer URL has no TLS, and this member requires certificates: it has to call this one, by TLS"
            )

    async def _open_connection(self, member: NodeId, channel: Channel, url: str) -> _Connection:
        self._check_scheme(url)
        connection = _Connection(self, channel, expected=member)
        async with asyncio.timeout(PEER_TIMEOUT):
            try:
                await dial(url, self.credentials, lambda: connection)
            except asyncio.CancelledError as error:
                connection.abandon()
                raise error
        return connection

    def _upgraded(self, url: str) -> str:
        """The URL that a member has after its upgrade to TLS, if there is such an upgrade."""
        return with_tls(url) if self.upgrades_to_tls else url

    @property
    def _requires_certificates(self) -> bool:
        """True if no member can call this one without a certificate.

        A connection carries frames in both directions. So the members that this one calls need a certificate, too.
        """
        only_tls = all(sock in self.with_tls and sock not in self.also_plain for sock in self._sockets)
        return only_tls and self.credentials.config.requires_client_certs

    def _distrusted(self, member: NodeId, address: str) -> None:
        if self.gate is not None:
            self.gate.distrusted(member, address)

    def _log_caller(self, address: str, problem: str) -> None:
        self.log_problem(f"a caller from {address}", problem)

    def log_problem(self, peer: str, problem: str) -> None:
        """Log a peer's problem, unless it was just logged for this peer. "" means that there is none now."""
        if not problem:
            self._problems.pop(peer, None)
        elif problem not in self._problems.get(peer, ()) and len(self._problems) < MAX_LOGGED_PROBLEMS:
            self._problems[peer] = [*self._problems.get(peer, ())[-1:], problem]
            log.warning("%s: %s", peer, problem)

    def add_link(self, link: _Connection) -> None:
        """Use this connection for its peer, after the handshake. It replaces an older one of the same peer."""
        key = (link.peer, link.channel)
        old = self._links.get(key)
        if old is not None and old.has_priority_over(link):
            link.close()
            return
        if old is not None:
            old.close()
            self._forget(old)
        if link.channel == Channel.CONSENSUS and link.peer in self._unreported:
            self._report_down(link.peer)
        self._links[key] = link
        outsiders = [each for each in self._links.values() if each.peer not in self.members]
        for oldest in outsiders[:-MAX_OUTSIDER_LINKS] if self.keys is not None else ():
            oldest.close()
        self.log_problem(link.name, "")
        if link.channel == Channel.CONSENSUS and self.receiver is not None:
            self.receiver.link_up(link.peer)

    def remove_link(self, link: _Connection) -> None:
        """Stop using a connection that is closed."""
        if self._links.get((link.peer, link.channel)) is link:
            self._forget(link)

    def _forget(self, link: _Connection) -> None:
        del self._links[link.peer, link.channel]
        self.traffic[link.peer].disconnections += link.channel == Channel.CONSENSUS
        if link.channel != Channel.CONSENSUS or self.receiver is None:
            return
        peer, url = link.peer, self.members.get(link.peer)
        if url and link.peer_redials and not link.is_closed_here and peer not in self.redials:
            # The report waits, because a follower gives up its forwarded requests if the link is merely broken.
            self._unreported[peer] = self.loop.call_later(MAX_REPORT_DELAY, self._report_down, peer)
            self.redials[peer] = self.loop.create_task(self._redial(peer, self._upgraded(url) if link.has_tls else url))
        else:
            self._report_down(peer)

    def _report_down(self, peer: NodeId, refused: bool = False) -> None:
        if peer in self._unreported:
            self._unreported.pop(peer).cancel()
        if self.receiver is not None:
            self.receiver.link_down(peer, refused)

    def flush_later(self, link: _Connection) -> None:
        """Write this connection's frames at the end of the event loop's turn."""
        if not self._unflushed and not self._is_corked:
            self._call_last(self.flush)
        self._unflushed.append(link)

    def cork(self) -> None:
        self._is_corked = True

    def flush(self) -> None:
        self._is_corked = False
        links, self._unflushed = self._unflushed, []
        for link in links:
            link.flush()


def _set_options(sock: socket.socket) -> None:
    """Set the socket's options: no delay, and detection of a dead peer within `PEER_TIMEOUT` seconds. Raises OSError.

    A connection for snapshots can be silent for days. So the kernel regularly checks that the peer still exists.
    """
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    milliseconds = int(1000 * PEER_TIMEOUT)
    for name, value in (("TCP_USER_TIMEOUT", milliseconds), ("TCP_KEEPIDLE", int(PEER_TIMEOUT)), ("TCP_KEEPINTVL", 1)):
        if hasattr(socket, name):  # Some systems and Python builds lack this option.
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


class _Connection(asyncio.Protocol):
    """A TCP connection to a peer. Before frames are sent, both sides identify themselves: see `_handle_hello`."""

    def __init__(self, network: TcpNetwork, channel: int, expected: NodeId = 0, needs_tls: bool = False) -> None:
        """`needs_tls`: refuse the caller, because it does not use TLS on a port that requires it."""
        self.network: Final = network
        self._needs_tls: Final = needs_tls
        self.channel = Channel(channel)
        self.peer: NodeId = expected  # The peer's id; 0 before an unknown caller's hello.
        self.is_caller: Final = expected != 0  # True if this member has opened the connection.
        self.established = False  # True after the handshake.
        self._established_at = 0.0  # By the loop's clock.
        self._handshake_ended: Final = asyncio.Event()
        self.proof: Final = None if network.keys is None else KeyProof(network.keys, network.hello.member, expected)
        self.has_tls = False
        self.peer_life: int | None = None  # See `Greeting`.
        self.peer_redials = False  # See `Hello.redials`.
        self.is_closed_here = False  # True if this member has closed the connection.
        self.closed: Final[asyncio.Future[None]] = network.loop.create_future()
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()
        self._queue: list[bytes] = []
        self._queued_bytes = 0
        self._handshake_timer: asyncio.TimerHandle | None = None
        self._keepalive: Keepalive | None = None  # None before the handshake, and with a peer of an earlier release.
        self.name = "a peer"  # The peer's URL if it is known, for the log.
        self._refused = False  # True after the peer was refused. Its further frames are ignored.
        self._hello_accepted = False  # True for an accepted connection after the caller's first hello.
        self._peer_configured: Index = 0  # The log index of the peer's configuration.

    @property
    def has_newer_configuration(self) -> bool:
        """True if the peer has a newer configuration. Then it may be a member although this one doesn't know it."""
        return self._peer_configured > self.network.hello.configured

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.has_tls = transport.get_extra_info("ssl_object") is not None
        caller = transport.get_extra_info("peername")  # None if the caller has already disconnected.
        address = "nowhere" if caller is None else address_text(caller)
        self.name = self.network.members.get(self.peer) or f"a caller from {address}"
        if self.network.receiver is None:  # The network was closed in the meantime.
            self.close()
            return
        try:
            _set_options(transport.get_extra_info("socket"))
        except OSError as error:
            self.network.log_problem(self.name, f"the connection is lost: {error.strerror}")
            self.close()
            return
        if not self.is_caller:
            unidentified = self.network.unidentified
            # Members identify themselves at once, so the oldest connection is probably not from a member.
            if len(unidentified) >= MAX_UNIDENTIFIED:
                text = f"the oldest connection is closed, since {MAX_UNIDENTIFIED} have not identified themselves"
                self.network.log_problem("the listener", text)
                first = next(iter(unidentified))
                del unidentified[first]
                first.close()
            unidentified[self] = None
        self._handshake_timer = self.network.loop.call_later(PEER_TIMEOUT, self.close)
        if self._needs_tls:
            self._refuse("this port requires TLS: begin this member's URL with https:// in all members")
        elif reason := self.network.credentials.find_objection(transport):
            self._refuse(reason)
        elif self.is_caller:
            self._send_hello("")

    async def wait_for_handshake(self) -> None:
        """Wait until the connection is established or closed."""
        try:
            await self._handshake_ended.wait()
        finally:
            if not self.established:
                self.close()

    def has_priority_over(self, newer: _Connection) -> bool:
        """True if both members have called at once, and this is the call of the lower id.

        Otherwise each member might keep another of the two connections, and both would be closed.
        """
        if self.proof is not None and newer.proof is not None and self.proof.is_proven() != newer.proof.is_proven():
            return self.proof.is_proven()  # An impostor can claim to run an earlier release.
        crossed = self.is_caller != newer.is_caller and newer._established_at < self._established_at + CROSSING_TIME
        return crossed and self.peer_redials and self.is_caller == (self.network.hello.member < self.peer)

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, ssl.SSLError) and not self.established:  # With TLS 1.3, a refusal comes after the handshake.
            self.network.log_problem(self.name, f"the TLS handshake failed: {explain(exc)}")
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if self._keepalive is not None:
            self._keepalive.stop()
        self._mark_identified()
        if not self.closed.done():
            self.closed.set_result(None)
        self.network.remove_link(self)

    def close(self) -> None:
        self.is_closed_here = True
        if self._transport is not None and not self._transport.is_closing():  # asyncio's TLS can't be closed twice.
            self._transport.close()

    def abandon(self) -> None:
        """End a connection whose transport may be closed without notice.

        uvloop closes that of a cancelled dial so, even after `connection_made`: it never calls `connection_lost`,
        `is_closing` stays false, and each write raises RuntimeError.
        """
        transport, self._transport, self.is_closed_here = self._transport, None, True
        if transport is not None:
            transport.abort()
        self.connection_lost(None)

    def _abort_as_silent(self) -> None:
        """End the connection as if the network had reset it. `close` would wait for the unsent bytes."""
        self.network.log_problem(self.name, "a connection is silent although the member answers, so it is opened again")
        if self._transport is not None:
            self._transport.abort()

    def send(self, frame: bytes) -> None:
        assert self._transport is not None, "frames go only over an established link"
        if self._queued_bytes + self._transport.get_write_buffer_size() > MAX_QUEUED_BYTES:
            self.network.log_problem(
                self.name, f"{MAX_QUEUED_BYTES >> 20} MiB wait to be sent, so frames are dropped: it is slow"
            )
            self.network.traffic[self.peer].send_failures += 1
            return
        if not self._queue:
            self.network.flush_later(self)
        self._queue.append(FRAME_HEADER.pack(len(frame), google_crc32c.value(frame)))
        self._queue.append(frame)
        self._queued_bytes += len(frame)

    def unread_bytes(self) -> int:
        return 0 if self._transport is None else unread_bytes(self._transport.get_extra_info("socket"))

    def round_trip_time(self) -> float | None:
        """The round-trip time in seconds; None if the system can't measure it."""
        return None if self._transport is None else round_trip_time(self._transport.get_extra_info("socket"))

    def flush(self) -> None:
        queue, self._queue = self._queue, []
        if self._queued_bytes < SMALL_PIECE_BYTES * len(queue):
            queue = [b"".join(queue)]
        self._queued_bytes = 0
        self.network.traffic[self.peer].sent_bytes += sum(map(len, queue))
        self._write_pieces(queue)

    def _write_pieces(self, pieces: list[bytes]) -> None:
        """Write to the transport. A failure ends this connection, and never the node."""
        if self._transport is None or self._transport.is_closing():
            return
        try:
            self._transport.writelines(pieces)  # uvloop passes them to the kernel without joining them first.
        except (RuntimeError, OSError) as error:
            self.network.log_problem(self.name, f"the connection is lost: {error}")
            self.network.loop.call_soon(self.abandon)  # No method of the network may call the receiver.

    def data_received(self, data: bytes) -> None:
        if self.network.receiver is None or self._refused:  # Without a receiver, the network is closed.
            return
        if self.established:
            traffic = self.network.traffic[self.peer]
            traffic.received_bytes += len(data)
            if self.channel is Channel.BULK:
                traffic.bulk_bytes += len(data)
        if self._keepalive is not None:
            self._keepalive.silent_ticks = 0
        received: bytes | bytearray = data
        if self._received:  # The beginning of this frame came with earlier data.
            self._received += data
            received = self._received
        start = 0
        while len(received) - start >= (head := FRAME_HEADER_BYTES if self.established else wire.LENGTH_BYTES):
            begin = start + head
            if self.established:
                size, checksum = FRAME_HEADER.unpack_from(received, start)
            else:
                size, checksum = int.from_bytes(received[start:begin], "big"), 0
            end = begin + size
            if size > wire.MAX_FRAME or (not self.established and size > 4096):
                if not self.established and received.startswith(TLS_HANDSHAKE):
                    self._refuse(
                        "the caller uses TLS, and this port does not: compare http:// and https:// in its URLs"
                    )
                    return
                self._refuse("a frame is too long: this is not an Ostraka peer")
                return
            if len(received) < end:
                break
            frame = bytes(memoryview(received)[begin:end])
            if self.established and google_crc32c.value(frame) != checksum:
                self.network.log_problem(self.name, "a received frame is damaged, so the connection is opened again")
                self.close()
                return
            start = end
            if not self._handle_frame(frame):
                return
        if received is data:
            self._received += data[start:]
        else:
            del self._received[:start]

    def _handle_frame(self, frame: bytes) -> bool:
        """Handle a received frame. Returns False if no more frames may be read from this connection."""
        if not self.established:
            return self._handle_hello(frame)
        if self.network.receiver is not None and (frame or self._keepalive is None):
            self.network.receiver.received(self.peer, frame)
        return True

    def _handle_hello(self, frame: bytes) -> bool:
        """Handle a `Hello` of the peer: its first one, or the confirmation. Returns False if the peer is refused."""
        try:
            hello = wire.decode_hello(frame)
            if hello.removed or hello.disowned:
                hello = wire.decode_refusal(frame)
            elif hello.channel == wire.FOR_CLIENT and not self.is_caller and not self._hello_accepted:
                hello = wire.decode_client_hello(frame)
            else:
                hello = wire.decode_peer_hello(frame)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return self._refuse("this is not an Ostraka peer port")
        if hello.channel == wire.NEWCOMER and not self.is_caller:
            return self._answer_newcomer(hello)
        if hello.member in self.network.members:
            self.name = self.network.members[hello.member] or f"member {hello.member:x}"
        gate, greeting = self.network.gate, self._believed_greeting(hello)
        if gate is not None and (objection := self._ask_gate(gate, hello, greeting)):
            reason = wire.OBJECTIONS[objection].format(member=hello.member, disk=hello.disk)
            return self._refuse(reason, self._own_hello(objection))
        if hello.refusal:
            self._handle_refusal(hello)
            return False
        self._peer_configured = hello.configured
        reason = wire.find_mismatch(hello, self.network.hello)
        if not reason and self.network.was_removed(hello.member):
            return self._refuse_for_good(hello, f"member {hello.member:x} was removed from the cluster", removed=True)
        reason = reason or self._check_member(hello)
        if reason:
            return self._refuse(reason)
        if reason := self.network.disk_conflict(hello.member, hello.disk):
            return self._refuse_for_good(hello, reason, removed=False)
        if isinstance(hello, wire.ClientHello):
            return self._pass_to_listener(hello)
        self.peer = hello.member
        self.channel = Channel(hello.channel)
        if self.is_caller or not self._hello_accepted:
            self._hello_accepted = True
            self._send_hello("")
            if not self.is_caller:
                return True  # The caller must still confirm or refuse.
        self._establish(hello)
        if gate is not None and greeting is not None:
            gate.linked(self.peer, greeting)
        self.network.add_link(self)
        return not self.is_closed_here

    def _believed_greeting(self, hello: Hello) -> Greeting | None:
        """The greeting of a hello, unless another member may have sent it."""
        if self.proof is not None:
            self.proof.note(hello)
            if hello.cluster == self.network.hello.cluster and not self.proof.is_proven():
                return None
        return hello.greeting if isinstance(hello, wire.PeerHello) else None

    def _establish(self, peer: Hello) -> None:
        """End the handshake, and use the features that the peer has."""
        network = self.network
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        self._mark_identified()
        self.established, self._established_at = True, network.loop.time()
        self.peer_redials = peer.redials
        if min(peer.newest, network.hello.newest) >= wire.KEEPALIVE_VERSION:
            peer_answers = partial(network.peer_answers, self)
            self._keepalive = Keepalive(network.loop, partial(self.send, b""), peer_answers, self._abort_as_silent)

    def _ask_gate(self, gate: Gate, hello: Hello, greeting: Greeting | None) -> Objection:
        """Show a hello to the gate, unless its certificate belongs to another node. Returns the gate's objection."""
        network = self.network
        if greeting is None or self._find_wrong_host_of(hello.member):
            return Objection.NONE
        self.peer_life = greeting.life
        if hello.cluster != network.hello.cluster:  # If it was called, it has taken the place of that node.
            gate.refused(self.peer or hello.member, greeting, Objection.OTHER_CLUSTER)
        elif isinstance(hello, wire.PeerHello) and hello.refusal:
            gate.refused(hello.member, greeting, hello.objection)
        elif not wire.find_mismatch(hello, network.hello):
            return gate.objection(hello.member, hello.disk, greeting)
        return Objection.NONE

    def _own_hello(self, objection: Objection = Objection.NONE) -> Hello:
        hello, gate = self.network.hello, self.network.gate
        if gate is None:
            return hello
        return wire.PeerHello(**msgspec.structs.asdict(hello), greeting=gate.greeting(), objection=objection)

    def _pass_to_listener(self, hello: wire.ClientHello) -> bool:
        """Let the server for clients continue with this connection. Returns False."""
        network = self.network
        is_known = hello.member in network.members  # Then its disk and its certificate have been checked.
        has_data_node = network.data_node_url(hello.member) or network.data_node_url(network.hello.member)
        protocol = network.serve_client(hello) if is_known and has_data_node else None
        if protocol is None or self._transport is None:
            return self._refuse("it does not serve the clients of this node now")
        self._send_hello("")
        self.connection_lost(None)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        return False

    def _mark_identified(self) -> None:
        """Stop counting this connection as unidentified, since its handshake has ended."""
        self.network.unidentified.pop(self, None)
        self._handshake_ended.set()

    def _check_member(self, hello: Hello) -> str:
        """Check that the peer is a member, and the one that this member has called. Returns the problem, or ""."""
        if hello.channel not in tuple(Channel) and not isinstance(hello, wire.ClientHello):
            return f"there is no channel {hello.channel}"
        if hello.member not in self.network.members and not self.has_newer_configuration:
            return f"{hello.member:x} is not a member of this cluster"
        if self.is_caller and hello.member != self.peer:
            return f"member {self.peer:x} was called, and {hello.member:x} answered: compare the peer URLs"
        if self.proof is not None and not self.proof.may_be_probe(hello) and (reason := self.proof.refusal()):
            return reason
        return self._find_wrong_host_of(hello.member)

    def _find_wrong_host_of(self, node: NodeId) -> str:
        return self.find_wrong_host(self.network.members.get(node) or self.network.data_node_url(node))

    def find_wrong_host(self, url: str) -> str:
        """The reason why the certificate of a caller does not belong to the member at `url`; "" if it does."""
        if self.is_caller or not url or self._transport is None:  # The handshake has checked a member that was called.
            return ""
        return self.network.credentials.find_wrong_host(self._transport, server_name(url))

    def _answer_newcomer(self, hello: Hello) -> bool:
        """Send the list of members to a new member, and close. The new member opens other connections later."""
        mine = self.network.hello
        reason = wire.find_mismatch(msgspec.structs.replace(hello, cluster=mine.cluster), mine)
        if reason:
            return self._refuse(reason)
        if self.network.has_data():
            self.network.tell_roster(self._send_roster)
        else:
            self._send_hello(wire.NO_DATA)
            self.close()
        return False

    def _send_roster(self, roster: Roster | None) -> None:
        if roster is None:
            self._send_hello("the list of members is not available now, because there is no leader")
        else:
            self._send_hello("")
            self._write(wire.encode(roster))
        self.close()

    def _handle_refusal(self, hello: Hello) -> None:
        """Log the reason why the peer refuses this member, and close the connection."""
        self.network.log_problem(self.name, f"the member refuses the connection: {hello.refusal}")
        self.close()
        mine = self.network.hello
        same = hello.magic == wire.MAGIC and hello.cluster == mine.cluster and hello.consensus == mine.consensus
        receiver = self.network.receiver
        if receiver is None or not same:  # Only a member of the same cluster can tell that this one was removed.
            return
        if self.peer in self.network.redials:  # A member that was just removed needs a moment to answer its clients.
            return
        if isinstance(hello, wire.SignedRefusal) and (hello.removed or not self.network.has_registered_disk()):
            statement = wire.refusal_statement(mine.member, mine.disk, hello.removed)
            stop = receiver.expelled if hello.removed else partial(receiver.disowned, hello.refusal)
            self.network.refusals.confirm(hello.member, statement, hello.signature, stop)

    def _refuse_for_good(self, peer: Hello, reason: str, removed: bool) -> bool:
        """Refuse a peer that was removed, or else has a wrong disk, so that it stops. Returns False."""
        signature = self.network.refusals.sign(wire.refusal_statement(peer.member, peer.disk, removed))
        fields = msgspec.structs.asdict(self.network.hello)
        fields.update(removed=removed, disowned=not removed, signature=signature)
        return self._refuse(reason, wire.SignedRefusal(**fields))

    def _refuse(self, reason: str, answer: Hello | None = None) -> bool:
        """Send and log the reason why the peer is refused, and close the connection. Returns False."""
        self._refused = True
        self.network.log_problem(self.name, f"connection refused: {reason}")
        self._send_hello(reason, answer)
        if self.is_caller or self._transport is None:
            self.close()
        else:
            self._transport.pause_reading()
            self.network.loop.call_later(REFUSAL_DELAY, self.close)
        return False

    def _send_hello(self, refusal: str, hello: Hello | None = None) -> None:
        hello = msgspec.structs.replace(hello or self._own_hello(), channel=int(self.channel), refusal=refusal)
        if self.proof is not None and isinstance(hello, wire.PeerHello):
            hello = self.proof.sign(hello)
        self._write(wire.encode(hello))

    def _write(self, frame: bytes) -> None:
        self._write_pieces([len(frame).to_bytes(wire.LENGTH_BYTES, "big") + frame])
