"""A client's connection to a node without data. It gets probes, the finding and its page, in HTTP/1.1 or HTTP/2."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import h11
import msgspec

from ostraka.api.waiting import WAITING_PATH, Consent
from ostraka.database.access import revocations
from ostraka.database.access.auth import ROOT
from ostraka.errors import NotExecuted
from ostraka.model import refusal_texts
from ostraka.server.basics.loop_clock import now
from ostraka.server.connections.detector import HTTP2_START
from ostraka.server.connections.first_request import FirstRequest
from ostraka.server.connections.wrong_scheme import TLS_REQUIRED, RefusingRouter
from ostraka.server.joining.waiting import page
from ostraka.transport.certificates.revoked_keys import read_revoked
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver, Route, ServerCall, ServerConnection
from ostraka.transport.http2_bridge import Http2Bridge
from ostraka.transport.peers import wire

if TYPE_CHECKING:
    from ostraka.server.joining.waiting.ports import WaitingPorts

UNANSWERED_LIFETIME: Final = 2.0  # Seconds for which a client of gRPC is kept waiting.
LIFETIME: Final = 10.0  # Seconds. A connection that gets refusals in gRPC lasts as long as their reason.
MAX_INPUT_BYTES: Final = 4 << 20  # For each connection.
MAX_CONNECTIONS: Final = 256


class Response(NamedTuple):
    status: int
    body: bytes
    headers: Mapping[str, str] = {"content-type": "text/plain; charset=utf-8"}


class WaitingConnection(asyncio.Protocol):
    """A connection, whose first bytes choose the protocol."""

    def __init__(self, ports: WaitingPorts, monitoring: bool, lacks_tls: bool = False) -> None:
        """`monitoring`: it gets only probes. `lacks_tls`: its port requires TLS, which the client does not use."""
        self._ports: Final = ports
        self._monitoring: Final = monitoring
        self._refusal = TLS_REQUIRED if lacks_tls else ""
        self._first_finding: Final = ports.finding
        self._is_root = False
        self._transport: asyncio.Transport
        self._received = 0
        self._first_bytes = b""
        self._first_request: Final = FirstRequest()
        self._http1: _Http1Request | None = None
        self._http2: ServerConnection | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if len(self._ports.connections) >= MAX_CONNECTIONS and not self._monitoring:
            self._ports.connections.pop().close()  # Waiting applications must not keep the operator out.
        self._ports.connections.add(self)
        asyncio.get_running_loop().call_later(LIFETIME, self._expire)
        asyncio.get_running_loop().call_later(UNANSWERED_LIFETIME, self._close_unanswered)
        self._check_certificate()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ports.connections.discard(self)

    def _close_unanswered(self) -> None:
        if self._http2 is None and self._first_bytes.startswith(HTTP2_START):
            self.close()

    def _expire(self) -> None:
        is_refusing = self._http2 is not None and self._first_finding.outage and self in self._ports.connections
        if is_refusing and self._first_finding == self._ports.finding:
            asyncio.get_running_loop().call_later(LIFETIME, self._expire)
        else:
            self.close()

    def close(self) -> None:
        if self._http2 is not None:
            self._http2.close()  # Tells the client that its later calls were not executed.
            self._flush()
        self._transport.abort()  # A client that reads nothing would delay an orderly close.

    def _check_certificate(self) -> None:
        credentials, ca_file = self._ports.credentials, self._ports.config.client_tls.trusted_ca_file
        if credentials is None or self._transport.get_extra_info("ssl_object") is None:
            return
        self._refusal = credentials.rejection_reason(self._transport)
        client = None if self._refusal else credentials.client_of(self._transport)
        if client is not None and client.user == ROOT:
            revoked = read_revoked(ca_file.parent) if ca_file else {}
            self._is_root = client.generation >= revoked.get(revocations.owner(ROOT, client.issuer), 0)

    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received > MAX_INPUT_BYTES:
            self.close()
            return
        if self._http1 is None and self._http2 is None:
            self._first_bytes += data
            data = self._first_bytes
            self._choose_protocol()
        if self._http1 is not None:
            self._http1.data_received(data)
        elif self._http2 is not None:
            self._http2.feed(data, now())
            self._flush()

    def _choose_protocol(self) -> None:
        """Choose none for gRPC while other members may serve, so that the client uses those."""
        data, finding = self._first_bytes, self._ports.finding
        if HTTP2_START.startswith(data):
            return
        if not data.startswith(HTTP2_START):
            self._http1 = _Http1Request(self)
            self._http1.connection_made(self._transport)
        elif self._refusal:
            self._begin_http2(RefusingRouter(self._refusal))
        elif finding.outage or self._first_request.is_plain(data):
            self._begin_http2(RefusingRouter(f"ostraka: {self._reason()}; see `ostraka doctor`", NotExecuted))

    def _begin_http2(self, router: RefusingRouter) -> None:
        self._http2 = ServerConnection(router, self._flush_soon, now(), MAX_INPUT_BYTES)
        self._http2.plain_route = Route(None, self._serve_plain)

    def _serve_plain(self, call: ServerCall) -> Receiver:
        return Http2Bridge(call, _Http1Request(self), self._transport)

    def _flush_soon(self) -> None:
        asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        if self._http2 is not None and not self._transport.is_closing():
            self._transport.write(self._http2.take())

    def _reason(self) -> str:
        return wire.NO_DATA if self._monitoring else self._ports.finding.what

    def respond(self, request: h11.Request, body: bytes) -> Response:
        path = request.target.decode("latin-1").partition("?")[0]
        if self._refusal:
            return _text(400, self._refusal)
        if path == "/livez" or path.startswith("/livez/"):
            return _text(200, "ok")
        if path == "/health":
            return _json(503, {"health": "false", "reason": self._reason()})
        if self._monitoring:
            return _text(503, self._reason())
        if path == WAITING_PATH:
            return self._take_consent(request, body) if request.method == b"PUT" else _json(200, self._ports.finding)
        if path in ("/", "/ui", "/ui/"):
            return Response(200, page.waiting_page(self._ports.config.name, self._ports.finding), page.HEADERS)
        if path.startswith("/v3"):
            message = f"{refusal_texts.NOT_EXECUTED}{self._reason()}"
            return _json(503, {"error": message, "code": Status.UNAVAILABLE, "message": message})
        return _text(503, self._reason())

    def _take_consent(self, request: h11.Request, body: bytes) -> Response:
        if b"origin" in dict(request.headers):
            return _text(403, "a web page may not bootstrap a cluster")
        # These are the rights that the new cluster would give: it has either no users, or only root.
        if self._ports.config.requires_users and not self._is_root:
            return _text(403, "only root may bootstrap the cluster: use the administrator's present certificate")
        try:
            self._ports.take_consent(msgspec.json.decode(body, type=Consent))
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            return _text(400, f"the request is invalid: {error}")
        return _json(200, self._ports.finding)


class _Http1Request(asyncio.Protocol):
    """Reads one request, answers it, and closes."""

    def __init__(self, connection: WaitingConnection) -> None:
        self._connection: Final = connection
        self._parser: Final = h11.Connection(h11.SERVER)
        self._transport: asyncio.Transport
        self._request: h11.Request
        self._body = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._parser.receive_data(data)
        try:
            while not self._transport.is_closing() and isinstance(event := self._parser.next_event(), h11.Event):
                if isinstance(event, h11.Request):
                    self._request = event
                elif isinstance(event, h11.Data):
                    self._body += event.data
                else:
                    self._send(self._connection.respond(self._request, self._body))
        except h11.RemoteProtocolError:
            self._send(_text(400, "this is no request in HTTP: compare the URL's scheme with --listen-client-urls"))

    def _send(self, response: Response) -> None:
        lines = [
            f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}",
            *[f"{name}: {value}" for name, value in response.headers.items()],
            f"content-length: {len(response.body)}",
            "x-content-type-options: nosniff",
            "connection: close",
        ]
        self._transport.write("\r\n".join(lines).encode() + b"\r\n\r\n" + response.body)
        self._transport.close()


def _text(status: int, text: str) -> Response:
    return Response(status, f"{text}\n".encode())


def _json(status: int, content: object) -> Response:
    return Response(status, msgspec.json.encode(content), {"content-type": "application/json"})
