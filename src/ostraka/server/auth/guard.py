"""The authorization interceptor: it checks each call before the service gets it.

`NEEDS` has the requirement of each method. The default is the role `root`, so that a new method is protected. The
services check the permissions for keys themselves, since these depend on the request.

Evidence: tests/server/test_access.py.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.database.users import Caller
from ostraka.server.auth.second_check import SecondCheck, WaitingStream
from ostraka.server.kv.leveled_kv import names_level
from ostraka.server.rpc.catching_up import LOCAL_READS, call_after_catching_up, stream_after_catching_up
from ostraka.server.rpc.keyspace_calls import DEFAULT
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.server import Receiver, Route, Router, ServerCall, UnaryHandler

_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"


class Need(Enum):
    """The requirement of a method while authentication is enabled."""

    NOTHING = auto()  # No user is necessary, and the token is not checked.
    VALID_TOKEN = auto()  # No user is necessary, but an invalid token is an error.
    CALLER = auto()  # Any user.
    ROOT = auto()  # A user with the role `root`.
    SERVICE = auto()  # The service checks the call.


NEEDS: Final[dict[str, Need]] = {
    **dict.fromkeys(
        [f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn", "Compact")]
        + [f"/etcdserverpb.Lease/Lease{name}" for name in ("Grant", "Revoke", "KeepAlive", "TimeToLive", "Leases")]
        + [f"/v3lockpb.Lock/{name}" for name in ("Lock", "Unlock")]
        + [f"/v3electionpb.Election/{name}" for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")]
        + [f"/ostraka.v1.Buckets/{name}" for name in ("Get", "Change", "Scan")]
        + ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Auth/UserGet", "/etcdserverpb.Auth/RoleGet"],
        Need.SERVICE,
    ),
    **dict.fromkeys(
        (
            "/etcdserverpb.Cluster/MemberList",
            "/etcdserverpb.Maintenance/Status",
            "/ostraka.v1.Sessions/Register",
            "/ostraka.v1.Buckets/List",
        ),
        Need.CALLER,
    ),
    _ALARM: Need.ROOT,  # Any user may list the alarms: see `_refusal`.
    "/etcdserverpb.Auth/AuthStatus": Need.VALID_TOKEN,
    **dict.fromkeys(
        (
            "/etcdserverpb.Auth/Authenticate",
            "/grpc.health.v1.Health/Check",
            "/grpc.health.v1.Health/Watch",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        ),
        Need.NOTHING,
    ),
}
"""The requirement of each method. Default: `Need.ROOT`."""


class Guard:
    """The authorization interceptor of one member."""

    def __init__(self, member: Member, sharded: Mapping[str, Route], leveled: Mapping[str, UnaryHandler]) -> None:
        """`sharded`: the handlers, by method, for calls that name a sharded keyspace.

        `leveled`: the handlers, by method, for calls that name a consistency level.
        """
        self.member: Final = member
        self._sharded: Final = sharded
        self._leveled: Final = leveled

    def install(self, router: Router) -> None:
        """Check all calls of the methods that the router has now."""
        for path, route in router.routes.items():
            need = NEEDS.get(path, Need.ROOT)
            if need is not Need.NOTHING:
                special = self._sharded.get(path), self._leveled.get(path)
                guarded = _GuardedMethod(self.member, path, need, route, *special)
                route.unary = route.unary and guarded.serve
                route.stream = route.stream and guarded.open


class _GuardedMethod:
    """One method, with the handler of its service."""

    def __init__(
        self,
        member: Member,
        path: str,
        need: Need,
        route: Route,
        sharded: Route | None,
        leveled: UnaryHandler | None,
    ) -> None:
        self.tally: Final = member.tally(path)
        self.member: Final = member
        self._access: Final = member.access
        self._need: Final = need
        self._waiters: Final = member.group.read_waiters if path in LOCAL_READS else None
        self._is_alarm: Final = path == _ALARM
        self.unary: Final = route.unary
        self._stream: Final = route.stream
        self._sharded: Final = sharded
        self._leveled: Final = leveled

    def serve(self, call: ServerCall, message: bytes) -> None:
        """Serve a unary call."""
        unary = self.unary
        assert unary is not None, "`Guard.install` replaces only existing handlers"
        if self._waiters is not None and self._waiters.is_behind and not self._is_leveled(call):
            call_after_catching_up(self.member, call, (self.member.group,), partial(self.serve, call, message))
            return
        if call.head.has_options:
            if KEYSPACE in call.head.metadata and (sharded := self._sharded_route(call)) is not None:
                assert sharded.unary is not None, "the method is unary in all keyspaces"
                sharded.unary(call, message)
                return
            if self._leveled is not None and names_level(call.head):
                unary = self._leveled
        if self._access.enabled:
            is_permitted = self._refusal(call, message) is None
        else:
            # This member may lag behind, and not know that authentication is enabled. No other member checks an alarm.
            is_permitted = not self._is_alarm or _lists_alarms(message)
        if is_permitted:
            unary(call, message)
        else:
            self._check_again(call, message, partial(unary, call, message))

    def open(self, call: ServerCall) -> Receiver:
        """Serve a new stream."""
        assert self._stream is not None, "`Guard.install` replaces only existing handlers"
        if self._waiters is not None and self._waiters.is_behind:
            return stream_after_catching_up(self.member, call, (self.member.group,), self.open)
        if KEYSPACE in call.head.metadata and (sharded := self._sharded_route(call)) is not None:
            assert sharded.stream is not None, "the method is a stream in all keyspaces"
            return sharded.stream(call)
        if not self._access.enabled or self._refusal(call, b"") is None:
            return self._stream(call)
        waiting = WaitingStream(call, self._stream)
        self._check_again(call, b"", waiting.begin)
        return waiting

    def _is_leveled(self, call: ServerCall) -> bool:
        return self._leveled is not None and names_level(call.head)

    def _sharded_route(self, call: ServerCall) -> Route | None:
        """The handler for the sharded keyspace that the call names. None: the method is the same for all keyspaces."""
        return None if call.head.metadata[KEYSPACE] == DEFAULT else self._sharded

    def _check_again(self, call: ServerCall, message: bytes, pass_on: Callable[[], None]) -> None:
        """Check the call again after a read index. If it is permitted, `pass_on` gives it to its service."""
        SecondCheck(self.member, self.tally, call, lambda: self._last_refusal(call, message), pass_on).begin()

    def _last_refusal(self, call: ServerCall, message: bytes) -> Refusal | None:
        """The reason to refuse a call at its second check. The service may have further reasons."""
        return None if self._need is Need.SERVICE else self._refusal(call, message)

    def _refusal(self, call: ServerCall, message: bytes) -> Refusal | None:
        if not self._access.enabled:
            return None
        if self._need is Need.VALID_TOKEN:
            caller = self._access.identify(call)
            return None if isinstance(caller, Caller) else caller
        if self._need is Need.ROOT and not (self._is_alarm and _lists_alarms(message)):
            return self._access.root_refusal(call)
        return self._access.identity_refusal(call)


def _lists_alarms(message: bytes) -> bool:
    try:
        return bool(etcd.AlarmRequest.FromString(message).action == etcd.AlarmRequest.GET)
    except DecodeError:
        return False
