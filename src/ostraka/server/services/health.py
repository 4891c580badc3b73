"""gRPC's health service, which reports whether this process can serve."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.server.rpc.calls import local_handler, malformed, refuse
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall

_CHECK: Final = "/grpc.health.v1.Health/Check"
_WATCH: Final = "/grpc.health.v1.Health/Watch"
_KIND: Final = etcd.HealthCheckResponse


class Health:
    """The health service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.watchers: Final[dict[_Watcher, None]] = {}
        member.on_stop.append(self._stop)

    def register(self, router: Router) -> None:
        router.unary(_CHECK, local_handler(self.member, _CHECK, etcd.HealthCheckRequest, self.check))
        router.stream(_WATCH, lambda call: _Watcher(self, call))

    def check(self, ask: Any) -> bytes | Refusal:
        """The status of the whole server, whose service name is empty. As in etcd, it serves unless it has failed."""
        if ask.service:
            return Status.NOT_FOUND, "unknown service"
        return bytes(_KIND(status=self.status).SerializeToString())

    @property
    def status(self) -> int:
        """The status of the whole server."""
        return int(_KIND.SERVING if self.member.failed is None else _KIND.NOT_SERVING)

    def _stop(self) -> None:
        for watcher in list(self.watchers):
            watcher.stop()


class _Watcher:
    """A stream that sends the status twice: at its start, and when this member is about to stop."""

    def __init__(self, health: Health, call: ServerCall) -> None:
        self._health: Final = health
        self._call: Final = call
        self._tally: Final = health.member.tally(_WATCH)
        self._tally.started += 1

    def on_message(self, message: bytes) -> None:
        """Send the status of the service that the client has named."""
        try:
            ask = etcd.HealthCheckRequest.FromString(message)
        except DecodeError as error:
            refuse(self._call, self._tally, malformed(error))
            return
        self._say(_KIND.SERVICE_UNKNOWN if ask.service else self._health.status)
        if not ask.service:
            self._health.watchers[self] = None
        self._call.pause()  # A client may send only one request.

    def on_half_close(self) -> None:
        """Do nothing: the watch continues."""

    def on_cancel(self) -> None:
        """End the watch, since the client is gone."""
        self._tally.handled[Status.CANCELLED] += 1
        self._health.watchers.pop(self, None)

    def on_drained(self) -> None:
        """Do nothing: the stream needs no flow control."""

    def stop(self) -> None:
        """Report that this member no longer serves, and end the stream."""
        self._say(_KIND.NOT_SERVING)
        self._tally.handled[Status.OK] += 1
        self._call.finish()
        del self._health.watchers[self]

    def _say(self, status: int) -> None:
        self._call.send(_KIND(status=status).SerializeToString())
