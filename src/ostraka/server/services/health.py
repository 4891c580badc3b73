"""gRPC's health service, which reports whether this process can serve."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.server.rpc.calls import Rpc, parse_message
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result
from ostraka.transport.http2.errors import Status

_CHECK: Final = "/grpc.health.v1.Health/Check"
_WATCH: Final = "/grpc.health.v1.Health/Watch"
_KIND: Final = etcd.HealthCheckResponse


class Health:
    """The health service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.watchers: Final[dict[_Watcher, None]] = {}
        self._told = self.status
        member.on_stop.append(self._stop)
        member.host.health.on_changed.append(self._tell_watchers)

    def register(self, methods: Methods) -> None:
        methods.unary(_CHECK, self.check)
        methods.stream(_WATCH, partial(_Watcher, self), ServedBy.ALL)

    def check(self, rpc: Rpc, request: etcd.HealthCheckRequest) -> Result:
        """The status of the whole server, whose service name is empty. It serves unless it has failed, or stalls."""
        if request.service:
            return Status.NOT_FOUND, "unknown service"
        return bytes(_KIND(status=self.status).SerializeToString())

    @property
    def status(self) -> int:
        """The status of the whole server."""
        serves = self.member.failed is None and not self.member.host.health.is_stalled
        return int(_KIND.SERVING if serves else _KIND.NOT_SERVING)

    def _tell_watchers(self) -> None:
        if self.status != self._told:
            self._told = self.status
            for watcher in list(self.watchers):
                watcher.say(self._told)

    def _stop(self) -> None:
        for watcher in list(self.watchers):
            watcher.stop()


class _Watcher:
    """A stream that sends the status at its start, after each change, and when this member is about to stop."""

    def __init__(self, health: Health, rpc: Rpc) -> None:
        self._health: Final = health
        self._rpc: Final = rpc

    def on_message(self, message: bytes) -> None:
        """Send the status of the service that the client has named."""
        request = parse_message(etcd.HealthCheckRequest.FromString, message, self._rpc.refuse)
        if request is None:
            return
        self.say(_KIND.SERVICE_UNKNOWN if request.service else self._health.status)
        if not request.service:
            self._health.watchers[self] = None
        self._rpc.call.pause()  # A client may send only one request.

    def on_half_close(self) -> None:
        """Do nothing: the watch continues."""

    def on_cancel(self) -> None:
        """End the watch, since the client is gone."""
        self._rpc.stats.handled[Status.CANCELLED] += 1
        self._health.watchers.pop(self, None)

    def on_drained(self) -> None:
        """Do nothing: the stream needs no flow control."""

    def stop(self) -> None:
        """Report that this member no longer serves, and end the stream."""
        self.say(_KIND.NOT_SERVING)
        self._rpc.stats.handled[Status.OK] += 1
        self._rpc.call.finish()
        del self._health.watchers[self]

    def say(self, status: int) -> None:
        self._rpc.call.send(_KIND(status=status).SerializeToString())
