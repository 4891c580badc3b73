"""The JSON gateway: etcd's methods over HTTP/1.1, by etcd's paths.

Each request becomes a gRPC call on a connection in memory, between the client and the server of `transport.http2`. So
the services apply the same limits, deadlines and flow control as to other calls. A stream's messages are sent one on a
line, each as `{"result": ...}`. Its request body may hold several objects, and may be sent while replies come.

Departs:  an invalid document is a client error (400) in a stream, too, where etcd answers 500 or nothing. With
          `?utf8=1`, keys and values are plain text. Our additions to etcd's error texts are in `details`.
Evidence: tests/server/connections/test_gateway.py; tests/server/connections/test_gateway_against_etcd.py.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qs

from google.protobuf.message import EncodeError
from starlette.types import Receive, Scope, Send

from ostraka.api import json_mapping
from ostraka.api.gateway_paths import method_at
from ostraka.api.json_mapping import ObjectReader
from ostraka.api.services import Method
from ostraka.database.features import Feature
from ostraka.model import refusal_texts
from ostraka.model.ids import Instant
from ostraka.node.scheduling.accounts import Flow
from ostraka.node.scheduling.scheduler import ROWS_PER_CALL, ROWS_PER_TURN, SLICE_TIME
from ostraka.server.basics.loop_clock import now
from ostraka.server.rpc.backpressure import unread_bytes
from ostraka.server.rpc.calls import MESSAGE_OVERHEAD_BYTES
from ostraka.server.rpc.flows import flows_of
from ostraka.server.rpc.member import Member
from ostraka.translation.buckets import make_tokens_text
from ostraka.transport import clocks
from ostraka.transport.http2.client import ClientCall, ClientConnection, Outcome
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.frames import DEFAULT_FRAME_SIZE
from ostraka.transport.http2.headers import read_timeout
from ostraka.transport.http2.server import Router, ServerConnection, internal_error_text

MAX_HELD_BYTES: Final = 256 << 10
"""Bytes of a stream's messages that are held here for a slow client; above it, the call is paused."""

MAX_BODY_BYTES_TOTAL: Final = 64 << 20
"""Bytes of incomplete request bodies of all clients together."""

MAX_REPLY_BYTES = 128 << 20
"""Maximum size of a reply before its conversion to JSON, which needs three times as much memory."""

MAX_IDLE_CONNECTIONS: Final = 16
"""Maximum number of unused connections in memory that are kept for later requests."""

BODY_TIMEOUT: Final = 30.0
"""Seconds within which a request's body, or a stream's first object, must arrive."""

CERTIFICATE: Final = "certificate"
"""The key of the client's certificate in a request's `scope["state"]`."""

HTTP_OF: Final = {
    Status.OK: 200,
    Status.CANCELLED: 408,
    Status.UNKNOWN: 500,
    Status.INVALID_ARGUMENT: 400,
    Status.DEADLINE_EXCEEDED: 504,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.PERMISSION_DENIED: 403,
    Status.RESOURCE_EXHAUSTED: 429,
    Status.FAILED_PRECONDITION: 400,
    Status.ABORTED: 409,
    Status.OUT_OF_RANGE: 400,
    Status.UNIMPLEMENTED: 501,
    Status.INTERNAL: 500,
    Status.UNAVAILABLE: 503,
    Status.DATA_LOSS: 500,
    Status.UNAUTHENTICATED: 401,
}
"""The HTTP status for each gRPC status, as in grpc-gateway."""


class RequestRefused(Exception):
    """The gateway refuses the request before it becomes a call."""

    def __init__(self, status: Status, text: str) -> None:
        super().__init__(text)
        self.status = status


class JsonGateway:
    """Serves the paths of one member, as an ASGI application."""

    def __init__(self, member: Member, router: Router, now: Callable[[], Instant] = now) -> None:
        self.member: Final = member
        self.router: Final = router
        self.now: Final = now
        self.max_message_bytes: Final = member.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self.max_body_bytes: Final = 2 * self.max_message_bytes  # JSON is longer, because of base64.
        self.exchanges: Final[dict[Exchange, None]] = {}
        self.with_deadline: Final[dict[Exchange, None]] = {}
        self.body_bytes = 0
        self._idle: Final[list[InMemoryConnection]] = []

    @property
    def unread_bytes(self) -> dict[Any, int]:
        """Bytes of replies that clients have not read, by the client's address."""
        return {exchange.client: exchange.unread_bytes for exchange in self.exchanges}

    def tick(self) -> None:
        """End the calls whose deadline has passed."""
        moment = self.now()
        for exchange in list(self.with_deadline):
            exchange.connection.expire(moment)

    def close(self) -> None:
        """End all calls."""
        for exchange in list(self.exchanges):
            exchange.connection.close("the server is stopping")

    def _connect(self) -> InMemoryConnection:
        connection = InMemoryConnection(self.router, self.now, self.max_message_bytes)
        connection.server.on_large_request = self.member.gates.large_requests.handle
        return connection

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        method = method_at(scope["path"])
        if method is None:
            await _send_response(send, 404, b"Not Found\n", "text/plain; charset=utf-8")
        elif scope["method"] == "OPTIONS":
            await _send_response(send, 200, b"", allow=True)
        elif scope["method"] != "POST":
            await _send_response(send, 405, b"Method Not Allowed\n", "text/plain; charset=utf-8", allow=True)
        else:
            connection = self._idle.pop() if self._idle else self._connect()
            exchange = Exchange(self, connection, method, scope, receive, send)
            self.exchanges[exchange] = None
            try:
                await exchange.run()
            except Exception as error:  # noqa: BLE001
                self.router.on_error(method.path, error)
                await exchange.abort(error)
            finally:
                del self.exchanges[exchange]
                self.with_deadline.pop(exchange, None)
                if connection.idle and len(self._idle) < MAX_IDLE_CONNECTIONS:
                    self._idle.append(connection)
                else:
                    connection.close("the caller is gone")


class InMemoryConnection:
    """A gRPC connection in memory. The loop's next turn passes the output of each side to the other."""

    def __init__(self, router: Router, now: Callable[[], Instant], max_message_bytes: int) -> None:
        self._loop: Final = asyncio.get_running_loop()
        self._now: Final = now
        self._is_scheduled = False
        self.client: Final = ClientConnection(
            "gateway", self._schedule_transfer, self._now(), largest_message=MAX_REPLY_BYTES
        )
        self.server: Final = ServerConnection(router, self._schedule_transfer, self._now(), max_message_bytes)

    def _schedule_transfer(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._transfer)

    def _transfer(self) -> None:
        self._is_scheduled = False
        try:
            self._exchange_bytes()
        except Exception as error:  # noqa: BLE001
            self.server.router.on_error("the JSON gateway", error)
            self.close(internal_error_text(error))

    def _exchange_bytes(self) -> None:
        moment = self._now()
        there = self.client.take()
        if there and not self.server.closed:
            self.server.feed(there, moment)
        back = self.server.take()
        if back and not self.client.closed:
            self.client.feed(back, moment)
        if self.server.closed:
            self.client.lost(self.server.reason)

    @property
    def idle(self) -> bool:
        """True if the connection can be used for another call."""
        return not (self.client.streams or self.server.streams or self.client.closed or self.server.closed)

    def expire(self, moment: Instant) -> None:
        """End calls whose deadline has passed."""
        self.client.expire(moment)
        self.server.expire(moment)

    def close(self, reason: str) -> None:
        """Close both sides, which ends the call."""
        self.server.lost(reason)
        self.client.lost(reason)


class Exchange:
    """One HTTP request with its response: the `Caller` of the gRPC call in between."""

    def __init__(
        self,
        gateway: JsonGateway,
        connection: InMemoryConnection,
        method: Method,
        scope: Scope,
        receive: Receive,
        send: Send,
    ) -> None:
        self.gateway: Final = gateway
        self.method: Final = method
        self.connection: Final = connection
        self.client: Final = scope["client"]
        connection.server.client_address = str(self.client[0])
        # For the audit log. `client_name` stays empty, so the certificate gives no permissions, as in etcd.
        connection.server.client_certificate = scope.get("state", {}).get(CERTIFICATE)
        self._headers: Final[list[tuple[bytes, bytes]]] = list(scope["headers"])
        self._utf8: Final = parse_qs(scope["query_string"].decode("latin-1")).get("utf8", [""])[-1] in ("1", "true")
        self._receive: Final = receive
        self._send: Final = send
        self._call: ClientCall
        self._more_body = True
        self._begun = False  # True once the response has begun.
        self._messages: Final[deque[bytes]] = deque()
        self._held_bytes = 0  # The size of all messages here, including the one that is being written.
        self._outcome: Outcome | None = None
        self._disconnected = False  # True if the client has closed the connection.
        self._changed: Final = asyncio.Event()  # Set by a message, the outcome, or the client's disconnection.
        self._drained: Final = asyncio.Event()
        self._may_read: Final = asyncio.Event()  # Set when no other large requests wait: see `LargeRequests`.

    @property
    def unread_bytes(self) -> int:
        """Bytes of replies that the client has not read."""
        return self._held_bytes + unread_bytes(self.connection.server)

    @property
    def _flow(self) -> Flow:
        return flows_of(self.connection.server, self.gateway.member.host.accounts).last

    # Methods of `Caller`, for the events of the gRPC call.

    def on_message(self, message: bytes) -> None:
        self._messages.append(message)
        self._held_bytes += len(message)
        if self._held_bytes > MAX_HELD_BYTES and self.method.server_streaming:  # Other methods have one reply.
            self._call.pause()
        self._changed.set()

    def on_end(self, outcome: Outcome) -> None:
        if self._outcome is None:
            self._outcome = outcome
        self._drained.set()
        self._changed.set()

    def on_drained(self) -> None:
        self._drained.set()

    # Methods that read the HTTP request.

    async def run(self) -> None:
        """Serve the request."""
        try:
            if reason := self.gateway.member.unready:
                raise RequestRefused(Status.UNAVAILABLE, f"ostraka: {reason}")
            metadata, deadline = self._metadata()
            documents = ObjectReader(self.gateway.max_body_bytes)
            first = await self._read_first(documents)
            if self._disconnected:
                return
            requests = [self._request(document) for document in first]
        except RequestRefused as refused:
            await self._send_error(Outcome(refused.status, str(refused)))
            return
        if deadline is not None:
            self.gateway.with_deadline[self] = None
        path, now = self.method.path, self.gateway.now()
        try:
            self._call = self.connection.client.stream(path, self, now, deadline, metadata)
        except (ValueError, UnicodeError) as error:
            await self._send_error(Outcome(Status.INVALID_ARGUMENT, str(error)))
            return
        for request in requests:
            self._call.send(request)
        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(self._read_rest(documents))
            await (self._answer_stream() if self.method.server_streaming else self._answer())
            reader.cancel()

    def _metadata(self) -> tuple[list[tuple[str, str]], Instant | None]:
        """The call's metadata and its deadline, from the HTTP headers."""
        metadata, deadline = [], None
        for name, value in self._headers:
            if name == b"authorization":
                metadata.append(("token", value.decode("latin-1")))
            elif name.startswith(b"grpc-metadata-"):
                metadata.append((name[14:].decode("latin-1"), value.decode("latin-1")))
            elif name.startswith(b"ostraka-"):
                metadata.append((name.decode("latin-1"), value.decode("latin-1")))
            elif name == b"grpc-timeout":
                timeout = read_timeout(value)
                if timeout is None:
                    raise RequestRefused(Status.INVALID_ARGUMENT, f"invalid grpc-timeout: {value.decode('latin-1')}")
                deadline = self.gateway.now() + timeout
        return metadata, deadline

    async def _read_first(self, documents: ObjectReader) -> list[bytes]:
        """Read the whole body, or that of a stream until its first object is complete. Raises RequestRefused."""
        gathered = 0
        try:
            async with asyncio.timeout(BODY_TIMEOUT) as timer:
                whole: list[bytes] = []
                while self._more_body:
                    data = await self._next_data()
                    gathered += len(data)
                    self._count_body(len(data), gathered)
                    if gathered > DEFAULT_FRAME_SIZE and self.gateway.member.gates.large_requests.must_wait(
                        self, self._flow
                    ):
                        await self._wait_for_large_requests(timer)
                    if not self.method.client_streaming:
                        whole.append(data)
                        continue
                    parsed = list(_split(documents, data))
                    if parsed:
                        return parsed
        except TimeoutError:
            raise RequestRefused(
                Status.DEADLINE_EXCEEDED, f"the request did not come within {BODY_TIMEOUT:g} s"
            ) from None
        finally:
            self.gateway.body_bytes -= gathered
            self.gateway.member.gates.large_requests.forget(self)
        if not self.method.client_streaming:
            return [b"".join(whole)]
        raise RequestRefused(Status.INVALID_ARGUMENT, "the body must be JSON objects, and has no whole one")

    async def _wait_for_large_requests(self, timer: asyncio.Timeout) -> None:
        """Stop reading the body until no other large requests wait. Then the timeout of the body begins again."""
        timer.reschedule(None)
        self._may_read.clear()
        await self._may_read.wait()
        timer.reschedule(asyncio.get_running_loop().time() + BODY_TIMEOUT)

    def continue_reading(self) -> None:
        self._may_read.set()

    def _count_body(self, size: int, own: int) -> None:
        self.gateway.body_bytes += size
        if own > self.gateway.max_body_bytes:
            text = f"{refusal_texts.MESSAGE_TOO_LARGE}({own} vs. {self.gateway.max_message_bytes})"
            raise RequestRefused(Status.RESOURCE_EXHAUSTED, text)
        if self.gateway.body_bytes > MAX_BODY_BYTES_TOTAL:
            raise RequestRefused(Status.RESOURCE_EXHAUSTED, refusal_texts.TOO_MANY_REQUESTS)

    async def _next_data(self) -> bytes:
        message = await self._receive()
        if message["type"] == "http.disconnect":
            self._disconnected, self._more_body = True, False
            return b""
        self._more_body = message.get("more_body", False)
        return bytes(message.get("body", b""))

    def _request(self, document: bytes) -> bytes:
        """Convert a JSON document to a message. An empty document gives an empty message. Raises RequestRefused."""
        try:
            value = json_mapping.parse(document) if document.strip() else None
            return bytes(json_mapping.read(self.method.request, value, self._utf8).SerializeToString())
        except (ValueError, EncodeError) as error:
            raise RequestRefused(Status.INVALID_ARGUMENT, str(error)) from None

    async def _read_rest(self, documents: ObjectReader) -> None:
        """Send the rest of the body to the service, then wait until the client disconnects."""
        call = self._call
        while self._more_body:
            try:
                for document in _split(documents, await self._next_data()):
                    call.send(self._request(document))
            except RequestRefused as refused:
                self.on_end(Outcome(refused.status, str(refused)))
                call.cancel()
                break
            while call.unsent and not call.over:
                self._drained.clear()
                await self._drained.wait()
        call.half_close()
        while not self._disconnected:
            await self._next_data()
        call.cancel()
        self._changed.set()

    # Methods that write the HTTP response.

    async def abort(self, error: Exception) -> None:
        """End the response after an unexpected error."""
        await self._end(Outcome(Status.INTERNAL, internal_error_text(error)))

    async def _end(self, outcome: Outcome) -> None:
        """End a response that may have parts already. A stream's error is its last line."""
        if not self._begun and not self.method.server_streaming:
            await self._send_error(outcome)
            return
        if not self._begun:
            await self._start(HTTP_OF.get(Status(outcome.status), 500))
        if outcome.status:
            await self._send_part(_compact({"error": _stream_error(outcome)}))
        await self._send({"type": "http.response.body", "body": b""})

    async def _answer(self) -> None:
        """Send the response of a call with a single reply."""
        while self._outcome is None:
            await self._changed.wait()
            self._changed.clear()
        if self._disconnected:
            return
        if self._outcome.status or not self._messages:
            await self._send_error(self._outcome)
            return
        parts = self._parts_of(self._messages.popleft())
        first, second = await self._convert(parts, 2)
        fields = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in self._outcome.trailers.items()]
        if second is None:
            await _send_response(self._send, 200, (first or "").encode(), fields=[*self.gateway.router.fields, *fields])
            return
        await self._start(200, fields)
        part: str | None = f"{first}{second}"
        while part is not None:
            await self._send_part(part)
            [part] = await self._convert(parts, 1)
        await self._send({"type": "http.response.body", "body": b""})

    async def _answer_stream(self) -> None:
        """Send the response of a stream: one line for each message."""
        while not self._disconnected:
            while self._messages and not self._disconnected:
                if not self._begun:
                    await self._start(200)
                await self._send_line(self._messages.popleft())
            if self._outcome is not None:
                break
            self._changed.clear()
            await self._changed.wait()
        if self._disconnected:
            return
        assert self._outcome is not None, "the only other way out of the loop"
        await self._end(self._outcome)

    async def _send_line(self, message: bytes) -> None:
        """Send a message as one HTTP chunk, as etcd does: some clients take chunks for messages."""
        parts = self._parts_of(message)
        texts = await self._convert(parts, 2)
        while texts[-1] is not None:
            texts += await self._convert(parts, 1)
        await self._send_part(f'{{"result":{"".join(filter(None, texts))}}}\n')
        self._held_bytes -= len(message)
        if self._held_bytes <= MAX_HELD_BYTES // 2:
            self._call.resume()

    def _parts_of(self, message: bytes) -> Iterator[str]:
        response = self.method.response.FromString(message)
        if self._utf8 and self.gateway.member.group.supports(Feature.BUCKET_TEXT_TOKENS):
            make_tokens_text(response)
        yield from json_mapping.chunks(response, self._utf8)

    async def _convert(self, parts: Iterator[str], count: int) -> list[str | None]:
        """The next parts, in a turn of the scheduler. None stands for the end, also after the client has gone."""
        scheduler, flow = self.gateway.member.host.scheduler, self._flow
        converted: asyncio.Future[list[str | None]] = asyncio.get_running_loop().create_future()
        is_long = count == 1  # The first two parts show if a reply is long.
        slots = self.gateway.member.gates.long_reads.node  # Otherwise, replies would pile up before their conversion.
        takes_slot = is_long and not flow.account.cap

        def convert() -> None:
            slots.borrowed -= takes_slot
            if converted.cancelled():
                return
            try:
                texts = [None if self._disconnected else next(parts, None) for _ in range(count)]
            except Exception as error:  # noqa: BLE001
                converted.set_exception(error)
            else:
                scheduler.count_rows(ROWS_PER_CALL if texts[-1] is None else ROWS_PER_TURN)
                converted.set_result(texts)

        slots.borrowed += takes_slot
        if flow.account.cap and not is_long:  # It may be the reply to a renewal.
            scheduler.run_uncapped(flow, convert)
        else:
            scheduler.run(flow, convert, SLICE_TIME if is_long else 0)
        return await converted

    async def _send_error(self, outcome: Outcome) -> None:
        await send_error(self._send, outcome, self.gateway.router.fields)

    async def _start(self, status: int, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        self._begun = True
        headers = [(b"content-type", b"application/json"), *self.gateway.router.fields, *fields]
        await self._send({"type": "http.response.start", "status": status, "headers": headers})

    async def _send_part(self, text: str) -> None:
        """Send a part of the body. Waits for a slow client, and lets other tasks run."""
        await self._send({"type": "http.response.body", "body": text.encode(), "more_body": True})
        await clocks.sleep(0)


async def send_error(send: Send, outcome: Outcome, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
    """Send an error as a whole response."""
    text = outcome.message
    body = {"error": text, "code": int(outcome.status), "message": text, **_details(outcome)}
    await _send_response(send, HTTP_OF.get(Status(outcome.status), 500), _compact(body).encode(), fields=fields)


def _split(documents: ObjectReader, data: bytes) -> Iterator[bytes]:
    try:
        yield from documents.feed(data)
    except ValueError as error:
        raise RequestRefused(Status.INVALID_ARGUMENT, str(error)) from None


def _stream_error(outcome: Outcome) -> dict[str, object]:
    http = HTTP_OF.get(Status(outcome.status), 500)
    return {
        "grpc_code": int(outcome.status),
        "http_code": http,
        "message": outcome.message,
        "http_status": HTTPStatus(http).phrase,
        **_details(outcome),
    }


def _details(outcome: Outcome) -> dict[str, object]:
    """The details that we add to etcd's error text."""
    detail = outcome.trailers.get("ostraka-detail")
    return {"details": [detail]} if detail else {}


def _compact(value: object) -> str:
    """An error as JSON. It may quote a lone surrogate of the request, which UTF-8 can't encode."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode(errors="backslashreplace").decode()


async def _send_response(
    send: Send,
    status: int,
    body: bytes,
    kind: str = "application/json",
    allow: bool = False,
    fields: Sequence[tuple[bytes, bytes]] = (),
) -> None:
    """Send a whole response."""
    headers = [(b"content-type", kind.encode())] if body else []
    headers += [(b"content-length", b"%d" % len(body)), *fields]
    if allow:
        headers.append((b"allow", b"POST, OPTIONS"))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
