"""The stream `Transactions/Run`: it passes each read or commit to the pipeline of its unary method."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final, cast

from ostraka.api import etcd
from ostraka.api.packing import varint
from ostraka.server.rpc.calls import Rpc, parse_message
from ostraka.server.rpc.pipeline import Methods
from ostraka.translation.parsing import parse_run_request
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.batches import BatchHandler
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Route, ServerCall, ServerConnection
from ostraka.transport.http2.stream import CLOSED, HALF_CLOSED_LOCAL

NO_REQUEST: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: this message of Run has neither the field range nor the field commit; it changed nothing",
)
_RUN_FIELDS: Final = {"range": 1, "commit": 2}
_RUN_METHODS: Final = {1: "/etcdserverpb.KV/Range", 2: "/ostraka.v1.Transactions/Commit"}
"""The fields of `RunRequest` by name, and the method for each. Responses have the same fields in `RunResponse`."""
_ERROR: Final = 3  # The number of the field error in `RunResponse`.


class RunStream:
    """A stream of `Run`, which serves one request after the other. Implements `Receiver`."""

    def __init__(self, rpc: Rpc, methods: Methods, open_runs: dict[RunStream, None]) -> None:
        """`open_runs`: the open streams of this member. This one is in it until it ends."""
        self.call: Final = rpc.call
        self._rpc: Final = rpc
        self._open_runs: Final = open_runs
        # The method for each field of `RunRequest`.
        self._routes: Final = {
            field: Route(partial(methods.pipelines[path].serve_within, rpc), None)
            for field, path in _RUN_METHODS.items()
        }
        self._request: _RunRequest | None = None  # The request that is being served.
        open_runs[self] = None

    def on_message(self, message: bytes) -> None:
        """Pass a request to the handler of its method. The stream ends if its keyspace is deleted or torn."""
        if (refusal := self._rpc.keyspace.refusal()) is not None:
            self.end(refusal)
            return
        operation = parse_run_request(message)
        if operation is None:
            parsed = parse_message(etcd.RunRequest.FromString, message, self.end)
            if parsed is None:
                return
            name = parsed.WhichOneof("request")
            if name is None:
                self.end(NO_REQUEST)
                return
            operation = _RUN_FIELDS[name], getattr(parsed, name).SerializeToString()
        field, request = operation
        self.call.pause()  # Until this request has its response.
        self.call.connection.now = self._rpc.member.host.clock.now()  # The request may have waited for long.
        self._request = _RunRequest(self, field, self._routes[field])
        self._request.handle_in_turn(request)

    def respond(self, response: bytes) -> None:
        """Send the response to the current request, and allow the next one."""
        self._request = None
        self.call.send(response)
        if self._rpc.member.is_stopping:
            self.end_if_idle()
        else:
            self.on_drained()

    def end_if_idle(self) -> None:
        """End the stream, since this member is about to stop. A request under way first gets its response."""
        if self._request is None:
            self.end(SERVER_STOPPED)

    def on_drained(self) -> None:
        """Receive the next request, if the earlier responses are sent."""
        if self._request is None and not self.call.unsent:
            self.call.resume()

    def on_half_close(self) -> None:
        """End the stream. The client sends no more requests, and all have their responses."""
        self._rpc.stats.handled[Status.OK] += 1
        self._close()
        self.call.finish()

    def on_cancel(self) -> None:
        """Close the stream, since the client is gone."""
        if self in self._open_runs:
            self._rpc.stats.handled[Status.CANCELLED] += 1
            self._close()

    def end(self, refusal: Refusal) -> None:
        """End the stream with this error."""
        self._close()
        self._rpc.refuse(refusal)

    def _close(self) -> None:
        self._open_runs.pop(self, None)
        if self._request is not None:
            self._request.close()
            self._request = None


class _RunRequest(ServerCall):
    """A request on a stream of `Run`, in the form of a unary call, so that its method's handler can answer it."""

    __slots__ = ("_field", "_run")

    def __init__(self, run: RunStream, field: int, route: Route) -> None:
        """`field`: the number of the request's field in `RunRequest`, and of the response's in `RunResponse`."""
        stream = run.call
        super().__init__(cast(ServerConnection, stream.connection), stream.id, stream.head, None, route)
        self._run = run
        self._field = field

    def close(self) -> None:
        """End the call, so that the next large request can begin."""
        self.state |= CLOSED
        if self.inbox is not None:
            self.inbox.answered()

    def allow_batches(self, handler: BatchHandler) -> None:
        """Do nothing: a batch consists of unary calls."""

    def reply(self, message: bytes) -> None:
        self._respond(self._field, message)

    def reply_in_parts(self, parts: list[bytes]) -> None:
        self.reply(b"".join(parts))

    def finish(self, status: int = 0, message: str = "", trailers: Iterable[tuple[str, str]] = ()) -> None:
        error = etcd.RunError(code=status, message=message, detail=dict(trailers).get("ostraka-detail", ""))
        self._respond(_ERROR, error.SerializeToString())

    def _respond(self, field: int, message: bytes) -> None:
        if not self.over:
            self.state |= HALF_CLOSED_LOCAL  # Otherwise it would count as `cancelled`.
            self.close()
            self._run.respond(bytes((field << 3 | 2,)) + varint(len(message)) + message)
