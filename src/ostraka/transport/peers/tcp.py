"""The network between members over TCP: two connections for each pair, one of them for snapshots.

The member with the lower id connects. If it doesn't for two seconds, the other one does, because the first may not know
it yet, or may have removed it. After a connection is lost, both members call at once: see `_redial`. Data nodes get
their links on demand, so whoever needs one calls at once.

Each `PeerConnection` becomes a link after its `handshake`.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, cast

import msgspec

from ostraka.model.certificates import ClientCertificate
from ostraka.model.ids import Index, NodeId
from ostraka.system.loops import serve_socket
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.peers import wire
from ostraka.transport.peers.dialing import dial, is_refusal, show_certificate
from ostraka.transport.peers.handshake import FIRST_CALLS_TIMEOUT
from ostraka.transport.peers.join_query import PeerRefusal, call_node
from ostraka.transport.peers.network import Channel, Gate, PeerKeys, Receiver, Refusals, TrustedRefusals
from ostraka.transport.peers.peer_connection import MAX_UNIDENTIFIED, PEER_TIMEOUT, PeerConnection
from ostraka.transport.peers.peer_network import TellRoster, TunnelOpened
from ostraka.transport.peers.peer_traffic import PeerTraffic
from ostraka.transport.peers.pipe import Pipe
from ostraka.transport.peers.wire import Hello
from ostraka.transport.resolver import race_addresses
from ostraka.transport.tls import Credentials, TlsConfig, uses_tls
from ostraka.transport.tls_acceptor import TlsAcceptor, explain, is_of_unknown_authority
from ostraka.transport.urls import endpoint, with_tls

MIN_RETRY_DELAY: Final = 0.05  # Seconds before a lost connection is opened again. Doubled after each failure.
MAX_RETRY_DELAY: Final = 1.0  # The longest delay between two attempts, in seconds.
RESTART_RETRY_DELAY: Final = 0.2  # The same while the peer's port is closed: its process may be restarting.
MAX_LOGGED_PROBLEMS: Final = 1000  # Maximum number of peers whose problems are logged, to save memory and disk space.
MAX_OUTSIDER_LINKS: Final = 64  # With PBFT: maximum links to unknown ids, which anybody can invent.
CONNECT_BACK_DELAY = 2.0  # Seconds without a connection after which the member with the higher id connects.
REDIAL_ATTEMPTS: Final = 3  # A dying process may still accept a connection, just before its port closes.
REDIAL_PAUSE: Final = 0.005  # Seconds between these attempts.
MAX_REPORT_DELAY = 0.1  # Seconds for which the report of a lost connection waits for these attempts.
assert FIRST_CALLS_TIMEOUT < PEER_TIMEOUT, "a handshake waits for the first calls"


log = escaping_logger("ostraka.peers")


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
        self.hello = hello
        self.disk_conflict: Callable[[NodeId, int], str] = lambda node, disk: ""
        self.gate: Gate | None = None  # None before this node has a state.
        self.was_removed: Callable[[NodeId], bool] = lambda member: False
        self.refusals: Refusals = TrustedRefusals()
        self.keys: PeerKeys | None = None
        self.data_node_url: Callable[[NodeId], str] = lambda node: ""
        # Returns the server for a client of another node; None if there is none now.
        self.serve_client: Callable[[wire.ClientHello], asyncio.Protocol | None] = lambda hello: None
        self.pipes: Final[dict[NodeId, Pipe]] = {}  # For tunnels to the first process of this server, by its id.
        # The second argument is True if the newcomer has shown a certificate of a trusted CA.
        self.on_newcomer: Callable[[wire.NewcomerHello, bool], None] = lambda hello, has_certificate: None
        self.member_url = ""  # See `PeerHello.member_url`.
        self.on_peer_hello: Callable[[wire.PeerHello], None] = lambda hello: None  # Before it is accepted or refused.
        self.tell_roster: TellRoster = lambda tell: tell(None)
        self.has_data: Callable[[], bool] = lambda: True
        self.notice = b""  # See `wire.EmptyHello`.
        self.has_registered_disk: Callable[[], bool] = lambda: False
        self.upgrades_to_tls = False  # True if members with http:// URLs may have TLS already, or not yet.
        self.members: Mapping[NodeId, str] = {}
        self.receiver: Receiver | None = None
        self.traffic: Final[defaultdict[NodeId, PeerTraffic]] = defaultdict(PeerTraffic)
        self.unidentified: Final[dict[PeerConnection, None]] = {}  # Accepted connections without a valid hello.
        self._sockets: Final = sockets
        self._servers: list[asyncio.AbstractServer | TlsAcceptor] = []
        self._links: dict[tuple[NodeId, Channel], PeerConnection] = {}  # Connections after the handshake.
        self._connecting: dict[tuple[NodeId, Channel], asyncio.Task[None]] = {}  # The tasks that keep links open.
        self._rotations: Final[dict[NodeId, int]] = {}  # Of the addresses of each peer: see `connect_tcp`.
        self.redials: Final[dict[NodeId, asyncio.Task[None]]] = {}
        self._unreported: Final[dict[NodeId, asyncio.TimerHandle]] = {}  # Lost links that the receiver doesn't know of.
        self._call_last: Final = call_last or loop.call_soon
        self._unflushed: list[PeerConnection] = []
        self._is_corked = False  # True from `cork` to `flush`: no callback for `flush` is needed.
        self._starting: asyncio.Task[None] | None = None
        self.first_calls: asyncio.Future[None] = loop.create_future()  # From `start` on: see `_call_all_members`.
        self._problems: dict[str, list[str]] = {}  # The last two of each peer: its calls and ours fail in turn.

    def start(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self.first_calls = self.loop.create_task(self._call_all_members())
        self._starting = self.loop.create_task(self._listen())

    async def _call_all_members(self) -> None:
        """At a member's restart, show the gate any nodes of other clusters that answer at the members' addresses."""

        async def call(gate: Gate, member: NodeId) -> None:
            try:
                (await self._call_beside(member, None, self.hello)).close()
            except PeerRefusal as refusal:
                hello = refusal.hello
                if hello.cluster != self.hello.cluster and isinstance(hello, wire.PeerHello) and hello.greeting:
                    gate.answered(member, hello.greeting)
            except OSError:
                pass  # `_keep_connected` logs persistent problems.

        # A data node has no `member_url`. Where members have keys, they may lie.
        if self.gate is None or not self.member_url or self.keys is not None or not self.has_registered_disk():
            return
        members = [member for member in sorted(self.members) if not self.data_node_url(member)]
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_CALLS_TIMEOUT):
                await asyncio.gather(*[call(self.gate, member) for member in members])

    def start_without_data(self) -> None:
        """Listen before this member has an identity: tell new members that it has no data, and refuse all others."""
        self.has_data = lambda: False
        self.start(cast(Receiver, self))  # Without an id of a cluster, no link comes up, so nothing is received.

    def has_link_to_lower_id(self, peer: NodeId, channel: Channel) -> bool:
        link = self._links.get((peer, channel))
        return peer < self.hello.member and link is not None and not link.is_closed_here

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
        changed |= {link.peer for link in unknown if not link.has_newer_configuration or self.was_removed(link.peer)}
        changed |= {link.peer for link in self._links.values() if link.find_wrong_host(others.get(link.peer, ""))}
        changed |= {link.peer for link in self._links.values() if link.proof is not None and link.proof.refusal()}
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

    def send_sign_of_life(self, to: NodeId) -> None:
        self.send(to, b"")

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
                done(self.gate is not None and connection.peer_incarnation == self.gate.greeting().life)

        self._connecting[self.hello.member, Channel.CONSENSUS] = self.loop.create_task(call())

    def disconnect(self, peer: NodeId) -> None:
        for link in [*self._links.values()]:
            if link.peer == peer:
                link.close()

    def open_tunnel(
        self,
        node: NodeId,
        user: str,
        address: str,
        certificate: ClientCertificate | None,
        protocol: asyncio.Protocol,
        done: TunnelOpened,
    ) -> Callable[[], object]:
        pipe = self.pipes.get(node)
        if pipe is not None:
            return pipe.open_tunnel(self._client_hello(user, address, certificate), protocol, done)

        async def attempt() -> None:
            try:
                transport = await self.open_for_client(node, user, address, protocol, certificate)
            except OSError as error:
                done(error)
            else:
                done(transport)

        return self.loop.create_task(attempt()).cancel

    async def open_for_client(
        self,
        node: NodeId,
        user: str,
        address: str,
        protocol: asyncio.Protocol,
        certificate: ClientCertificate | None = None,
    ) -> asyncio.Transport:
        """Open a connection on which this node serves a client: see `wire.ClientHello`. Raises OSError."""
        hello = self._client_hello(user, address, certificate)
        transport = await self._call_beside(node, self._links.get((node, Channel.CONSENSUS)), hello)
        if transport.is_closing():
            raise ConnectionAbortedError("it has closed the connection")
        transport.set_protocol(protocol)  # No input is lost, since the client speaks first.
        return transport

    def _client_hello(self, user: str, address: str, certificate: ClientCertificate | None) -> wire.ClientHello:
        fields = msgspec.structs.asdict(self.hello)
        fields.update(channel=wire.FOR_CLIENT, user=user, address=address, certificate=certificate)
        return wire.ClientHello(**fields)

    async def peer_answers(self, link: PeerConnection) -> bool:
        """True if the peer of this link answers on a new connection."""
        try:
            transport = await self._call_beside(link.peer, link, self.hello)
        except OSError:
            return False
        transport.close()
        return True

    async def _call_beside(self, node: NodeId, link: PeerConnection | None, hello: Hello) -> asyncio.Transport:
        """Open an additional connection to a node, beside this link. Raises OSError."""
        url = self.members.get(node)
        if not url:
            raise ConnectionRefusedError("its address is not known yet")
        url = url if link is not None and not link.has_tls else self._upgraded(url)
        self._check_scheme(url)
        return await call_node(node, url, "" if link is None else link.peer_ip, hello, self.credentials)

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
        self.first_calls.cancel()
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
        make = partial(PeerConnection, self, self.hello.channel)
        for sock in self._sockets:
            if sock in self.with_tls:
                plain = partial(make, needs_tls=sock not in self.also_plain)
                report, distrusted = self._log_caller, partial(self._distrusted, 0)
                self._servers.append(
                    TlsAcceptor(self.loop, sock, self.credentials, make, plain, report, MAX_UNIDENTIFIED, distrusted)
                )
            else:
                server = await serve_socket(self.loop, make, sock, start_serving=False)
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
                await clocks.sleep(RESTART_RETRY_DELAY if may_lack_tls else CONNECT_BACK_DELAY)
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
                self.log_problem(self.members[member], f"cannot reach the member: {str(error) or 'no answer'}")
                if is_refusal(error):
                    wait = min(wait, RESTART_RETRY_DELAY)
            await clocks.sleep(wait)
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
            except (OSError, UnicodeError) as error:  # `_keep_connected` logs persistent problems.
                refused = is_refusal(error)
                if refused or isinstance(error, TimeoutError):
                    break
            await clocks.sleep(REDIAL_PAUSE)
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

    async def _open_connection(self, member: NodeId, channel: Channel, url: str) -> PeerConnection:
        self._check_scheme(url)
        rotation = self._rotations.get(member, 0)

        async def attempt(ip: str) -> PeerConnection:
            connection = PeerConnection(self, channel, expected=member)
            try:
                await dial(url, self.credentials, lambda: connection, ip)
            except asyncio.CancelledError as error:
                connection.abandon()
                raise error
            return connection

        def rotate_unless_established(_: object) -> None:
            if not winner.established:
                self._rotations[member] = rotation + 1

        # The hellos are no part of the race: if two addresses lead to one peer, the loser would replace the link there.
        async with asyncio.timeout(PEER_TIMEOUT):
            winner = await race_addresses(endpoint(url)[0], attempt, PeerConnection.abandon, rotation)
        winner.closed.add_done_callback(rotate_unless_established)
        return winner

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

    def add_link(self, link: PeerConnection) -> None:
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
        outsiders = [other for other in self._links.values() if other.peer not in self.members]
        for oldest in outsiders[:-MAX_OUTSIDER_LINKS] if self.keys is not None else ():
            oldest.close()
        self.log_problem(link.name, "")
        if link.channel == Channel.CONSENSUS and self.receiver is not None:
            self.receiver.link_up(link.peer)

    def remove_link(self, link: PeerConnection) -> None:
        """Stop using a connection that is closed."""
        if self._links.get((link.peer, link.channel)) is link:
            self._forget(link)

    def _forget(self, link: PeerConnection) -> None:
        del self._links[link.peer, link.channel]
        self.traffic[link.peer].disconnections += link.channel == Channel.CONSENSUS
        if link.channel != Channel.CONSENSUS or self.receiver is None:
            return
        peer, url = link.peer, self.members.get(link.peer)
        if url and not link.is_closed_here and peer not in self.redials:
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

    def flush_later(self, link: PeerConnection) -> None:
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
