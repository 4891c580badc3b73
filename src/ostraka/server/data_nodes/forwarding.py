"""Forwarding: a data node passes the calls for the default keyspace and for the cluster to a member.

Each client connection gets its own tunnel to the member. The tunnel tells the member the client's address and
certificate. The member serves the tunnel like any other client, so it checks revocations, permissions and limits
itself. A call is never repeated here: only the client knows if that is safe.

A tunnel is a connection to the member's peer port. The member's own additional processes use their `Pipe` instead.

Evidence: tests/server/data_nodes/test_data_nodes.py, tests/server/data_nodes/test_silent_members.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.api.services import DATA_NODE, DEGRADED, METHODS
from ostraka.model.certificates import ClientCertificate
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.model.requesters import NOT_SENT
from ostraka.node.tasks.runner import Task
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.keyspaces.interface import requires_leader
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.options import SHARDED_METHODS, describes_keyspace, keyspace_named_by
from ostraka.translation.refusals import CONNECTION_LOST, NO_LEADER, SERVER_STOPPED, TIMED_OUT
from ostraka.transport.http2.client import ClientCall, ClientConnection, Outcome
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver, Router, ServerCall, StreamHandler, UnaryHandler
from ostraka.transport.peers.peer_network import PeerNetwork
from ostraka.transport.peers.pipe import PipedTunnel
from ostraka.transport.resets import discard_unsent_at_close

CHECK_INTERVAL: Duration = SECOND  # Time between two checks of a connection to a member.
SILENT_TIMEOUTS = 5  # Election timeouts after which a member that answers no ping counts as lost.
SILENT_STREAM_CHECKS: Final = 3  # Check intervals of silence after which a failover also ends streams.
IDLE_TIMEOUT: Final[Duration] = 10 * SECOND  # A connection without calls is closed after this time.

_SILENT: Final = "it does not answer"
_LOCAL: Final = frozenset(f"/ostraka.v1.Buckets/{name}" for name in ("Get", "Change", "Scan"))
_LIST_KEYSPACES: Final = "/ostraka.v1.Keyspaces/List"
_DEFRAGMENT: Final = "/etcdserverpb.Maintenance/Defragment"
_STATUS: Final = "/etcdserverpb.Maintenance/Status"
_MEMBER_LIST: Final = "/etcdserverpb.Cluster/MemberList"


def max_silence(election_timeout: Duration) -> Duration:
    """The time after which the calls to a silent member are given up."""
    return 2 * CHECK_INTERVAL + SILENT_TIMEOUTS * election_timeout


class Forwarder:
    """The forwarded calls of one data node."""

    def __init__(self, member: Member, network: PeerNetwork, target: Callable[[], NodeId]) -> None:
        """`target` returns the node that gets new calls."""
        self._member: Final = member
        self._network: Final = network
        self._target: Final = target
        self._upstreams: Final[dict[tuple[object, str, ClientCertificate | None, NodeId], _Upstream]] = {}
        member.on_stop.append(self._end_streams)

    def router(self, local: Router, has_own_port: bool) -> Router:
        """The router for clients. `local` has this node's own handlers. `has_own_port`: no member shares its port."""
        router = Router()
        router.fields, router.on_error = local.fields, local.on_error
        for path, route in local.routes.items():
            is_local = path.startswith("/grpc.") or path in _LOCAL or path == _DEFRAGMENT
            if route.unary is not None and has_own_port and path == _STATUS:
                router.unary(path, partial(self._status, route.unary))
            elif route.unary is not None:
                router.unary(path, route.unary if is_local else partial(self._unary, route.unary))
            elif route.stream is not None:
                router.stream(path, route.stream if is_local else partial(self._stream, route.stream))
        return router

    def close(self) -> None:
        for upstream in list(self._upstreams.values()):
            upstream.close("this node stops")

    def _end_streams(self) -> None:
        for relay in [stream for upstream in self._upstreams.values() for stream in upstream.streams()]:
            relay.rpc.refuse(SERVER_STOPPED)
            relay.outgoing.cancel()

    def _status(self, serve: UnaryHandler, call: ServerCall, message: bytes) -> None:
        """etcd's clients expect the revision of the default keyspace, so they get the status of a member."""
        if DATA_NODE in call.metadata:
            serve(call, message)
        else:
            self._unary(serve, call, message)

    def _unary(self, serve: UnaryHandler, call: ServerCall, message: bytes) -> None:
        if _needs_no_member(call) or self._member.host.suspends_all:
            serve(call, message)
        else:
            self._relay(call, message)

    def _stream(self, serve: StreamHandler, call: ServerCall) -> Receiver:
        return serve(call) if _needs_no_member(call) or self._member.host.suspends_all else self._relay(call)

    def _relay(self, call: ServerCall, request: bytes | None = None) -> _Relay:
        # The JSON gateway reuses its connections for other clients.
        key = call.connection, call.client_address, call.server.client_certificate, self._target()
        if key not in self._upstreams:
            self._upstreams[key] = _Upstream(
                self._member, self._network, self._target, call, lambda: self._upstreams.pop(key)
            )
        return _Relay(Rpc(self._member, self._member.stats_of(call.path), call, 0), self._upstreams[key], request)


def pass_on(network: PeerNetwork, rpc: Rpc, node: NodeId, message: bytes, metadata: tuple[str, str]) -> None:
    """Let another node answer a unary call, with this additional metadata. The connection ends when it is idle."""
    member = rpc.member
    member.host.links.need(node)
    upstream = _Upstream(member, network, lambda: node, rpc.call, lambda: None)
    _Relay(rpc, upstream, message, metadata)


def _needs_no_member(call: ServerCall) -> bool:
    if call.head.path == _LIST_KEYSPACES:  # The Python client asks this before its first call on a keyspace.
        return call.metadata.get(CONSISTENCY) == Consistency.EVENTUAL
    return (call.head.path in SHARDED_METHODS or describes_keyspace(call.head)) and keyspace_named_by(call) is not None


def _trailers_for_client(rpc: Rpc, outcome: Outcome) -> list[tuple[str, str]]:
    """The member's trailers. A reply to `MemberList` also gets the `DEGRADED` trailer if this data node is degraded.

    The Python client probes its endpoints with `MemberList`. A healthy member answers the forwarded probe quickly, even
    if this node's disk is slow. Without `DEGRADED`, the client would keep returning to this node, and would wait for
    this node's replicas each time.
    """
    trailers, member = outcome.trailers, rpc.member
    if member.id in member.host.health.avoided and rpc.call.path == _MEMBER_LIST:
        trailers = {**trailers, DEGRADED: "true"}
    return list(trailers.items())


class _Upstream(asyncio.Protocol):
    """The connection to a member for one client."""

    def __init__(
        self,
        member: Member,
        network: PeerNetwork,
        current_target: Callable[[], NodeId],
        first: ServerCall,
        on_closed: Callable[[], object],
    ) -> None:
        """`current_target` returns the node that gets new calls. This connection stays with its first result."""
        target = current_target()
        self._current_target: Final = current_target
        self._member: Final = member
        self._clock: Final = member.host.clock
        self._client: Final = first.connection
        self._on_closed: Callable[[], object] | None = on_closed
        self._heard = self._clock.now()  # When the member has last sent something, or the first open call began.
        self._awaits_response = False  # True from a call until the next bytes, even if the call times out.
        self.target: Final = target
        self.relays: Final[dict[_Relay, None]] = {}
        self.transport: asyncio.Transport | None = None  # None: no byte of a call has left this node.
        self.connection: Final = ClientConnection("member", self._write_later, self._heard)
        self.connection.hold_calls()
        self._cancel_opening: Final = network.open_tunnel(
            target, first.client_name, first.client_address, first.server.client_certificate, self, self._opened
        )
        self._checks: Final = Task(member.host, self._check, every=CHECK_INTERVAL).start(CHECK_INTERVAL)

    def _opened(self, result: asyncio.Transport | OSError) -> None:
        if isinstance(result, OSError):
            self.close(str(result))
        else:
            self.transport = result
            self.connection.release_calls(self._clock.now())
            self._write()

    def add(self, relay: _Relay) -> None:
        if not self.relays and not self._awaits_response:
            self._heard = self._clock.now()
        self._awaits_response = True
        self.relays[relay] = None

    def streams(self) -> list[_Relay]:
        return [relay for relay in self.relays if METHODS[relay.rpc.call.path].server_streaming]

    def _check(self) -> None:
        now = self._clock.now()
        silence = now - self._heard
        # A pipe checks for all its tunnels that the member is alive, so they send no pings. Such a tunnel must not wait
        # for a response after a cancelled call, because none may ever come.
        is_piped = isinstance(self.transport, PipedTunnel)
        waits = bool(self.relays) or (self._awaits_response and not is_piped)
        if self._client.closed or (not waits and silence > IDLE_TIMEOUT):
            self.close("the client needs it no more")
            return
        self.connection.expire(now)
        if not waits or is_piped:
            return
        if silence > max_silence(self._member.group.engine.settings.election_timeout):
            self.close(_SILENT)
            return
        if silence > CHECK_INTERVAL:  # Only a ping can tell an idle watch from a frozen member.
            self.connection.ping(lambda: None)
        if silence > SILENT_STREAM_CHECKS * CHECK_INTERVAL and self._current_target() != self.target:
            self._release_streams()

    def _release_streams(self) -> None:
        """End the streams whose clients prefer an error to silence, so that they continue at the new target.

        The other calls keep waiting: a write would get an unknown outcome, and not each client resumes a stream.
        """
        for relay in self.streams():
            if requires_leader(relay.rpc.call.head):
                relay.outgoing.give_up(Status.UNAVAILABLE, _SILENT)

    def _write_later(self) -> None:
        self._member.call_last(self._write)

    def _write(self) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(self.connection.take())

    def data_received(self, data: bytes) -> None:
        self._heard, self._awaits_response = self._clock.now(), False
        self.connection.feed(data, self._heard)
        if self.connection.closed:
            self.close(self.connection.reason)

    def pause_writing(self) -> None:
        self.connection.pause_writing()

    def resume_writing(self) -> None:
        self.connection.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close(str(exc or "the connection was lost"))

    def close(self, reason: str) -> None:
        """End all calls, and forget this connection."""
        on_closed, self._on_closed = self._on_closed, None
        if on_closed is not None:
            on_closed()
            self._checks.stop()
            self._cancel_opening()
            self.connection.lost(reason)
            if self.transport is not None:
                discard_unsent_at_close(self.transport.get_extra_info("socket"))
                self.transport.abort()


class _Relay:
    """A forwarded call. It passes the client's messages to the member. Implements `Receiver`."""

    def __init__(self, rpc: Rpc, upstream: _Upstream, request: bytes | None, *added: tuple[str, str]) -> None:
        """`request`: the message of a unary call; None for a stream. `added`: additional metadata."""
        call = rpc.call
        self.rpc: Final = rpc
        self.upstream: Final = upstream
        upstream.add(self)
        rpc.request = request
        if rpc.member.audit is not None:
            rpc.member.audit.forget(call)
        metadata = {**call.metadata, **dict(added)}.items()
        clock = rpc.member.host.clock
        self.outgoing: ClientCall = upstream.connection.stream(
            call.path, _Replies(self), clock.now(), call.deadline, metadata, request
        )
        if request is not None:
            call.on_cancel = self.on_cancel
            if upstream.transport is None and call.deadline is not None:
                clock.call_at(max(rpc.send_before(), clock.now()), self._drop_if_unsent)

    def _drop_if_unsent(self) -> None:
        if not self.outgoing.id:
            self.outgoing.give_up(Status.UNAVAILABLE, NOT_SENT)

    def on_message(self, message: bytes) -> None:
        self.outgoing.send(message)
        if self.outgoing.outbox is not None:
            self.rpc.call.pause()
        elif self.outgoing.unsent > self.rpc.member.max_message_bytes:  # The member has too many calls to begin it.
            self.outgoing.cancel()

    def on_half_close(self) -> None:
        self.outgoing.half_close()

    def on_cancel(self) -> None:
        self.rpc.stats.handled[Status.CANCELLED] += 1
        self.outgoing.cancel()

    def on_drained(self) -> None:
        self.outgoing.resume()


class _Replies:
    """Passes the member's messages and its status to the client. Implements `Caller`."""

    __deletable__ = ["_relay"]  # For the compiled build.  # noqa: RUF012

    def __init__(self, relay: _Relay) -> None:
        self._relay = relay

    def on_message(self, message: bytes) -> None:
        relay = self._relay
        call, unread = relay.rpc.call, relay.rpc.member.unread
        if not unread.has_capacity(call, len(message)):
            relay.rpc.refuse(TIMED_OUT, f"it was executed, but there is no room for a reply of {len(message)} bytes")
            relay.outgoing.cancel()
            return
        call.send(message)
        if call.unsent:
            unread.total += len(message)
            call.on_drained = relay.on_drained
            relay.outgoing.pause()

    def on_drained(self) -> None:
        self._relay.rpc.call.resume()

    def on_end(self, outcome: Outcome) -> None:
        relay = self._relay
        del self._relay  # This breaks a reference cycle.
        rpc, upstream = relay.rpc, relay.upstream
        del upstream.relays[relay]
        if rpc.call.over:
            return
        if outcome.answered or outcome.status == Status.DEADLINE_EXCEEDED:
            rpc.stats.handled[outcome.status] += 1
            rpc.call.finish(outcome.status, outcome.message, _trailers_for_client(rpc, outcome))
            return
        problem = f"this node forwards to node {upstream.target:x}: {outcome.message}"
        if outcome.refused or upstream.transport is None:
            if rpc.member.audit is not None:  # No other node has seen the call.
                rpc.member.audit.begin(rpc)
            rpc.refuse(NO_LEADER, f"nothing was done: {problem}")
        else:
            rpc.refuse(CONNECTION_LOST, problem)
