"""The authorization of calls, before their handlers get them.

`NEEDS` has the requirement of each method. The default is the role `root`, so that a new method is protected. The
services check the permissions for keys themselves, since these depend on the request.

Evidence: tests/server/auth/test_access.py.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.database.access.users import Caller
from ostraka.database.error_messages import USER_EMPTY
from ostraka.server.auth.access import AccessControl, refusal_of
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.server import ServerCall

_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"


class Need(Enum):
    """The requirement of a method while authentication is enabled."""

    NOTHING = auto()  # No user is necessary, and the token is not checked.
    VALID_TOKEN = auto()  # No user is necessary, but an invalid token is an error.
    CALLER = auto()  # Any user.
    ROOT = auto()  # A user with the role `root`.
    SERVICE = auto()  # The service checks the call.
    SIGNATURE = auto()  # With PBFT, the service or each replica checks the key. Otherwise like `CALLER`.


NEEDS: Final[dict[str, Need]] = {
    **dict.fromkeys(
        [f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn", "Compact")]
        + [f"/etcdserverpb.Lease/Lease{name}" for name in ("Grant", "Revoke", "KeepAlive", "TimeToLive", "Leases")]
        + [f"/v3lockpb.Lock/{name}" for name in ("Lock", "Unlock")]
        + [f"/v3electionpb.Election/{name}" for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")]
        + [f"/ostraka.v1.Buckets/{name}" for name in ("Get", "Change", "Scan")]
        + ["/ostraka.v1.Objects/Call"]
        + ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Auth/UserGet", "/etcdserverpb.Auth/RoleGet"],
        Need.SERVICE,
    ),
    **dict.fromkeys(
        (
            "/etcdserverpb.Cluster/MemberList",
            "/etcdserverpb.Maintenance/Status",
            "/ostraka.v1.History/Find",
            "/ostraka.v1.Mirror/Status",
            "/ostraka.v1.Routing/LocalKeys",
            "/ostraka.v1.Sessions/Register",
            *[f"/ostraka.v1.Transactions/{name}" for name in ("Commit", "Reserve", "Run")],
            "/ostraka.v1.Buckets/List",
            "/ostraka.v1.Monitoring/Nodes",
            "/ostraka.v1.Monitoring/Samples",
        ),
        Need.CALLER,
    ),
    **dict.fromkeys([f"/ostraka.v1.Signed/{name}" for name in ("Execute", "Members", "Watch")], Need.SIGNATURE),
    _ALARM: Need.ROOT,  # Any user may list the alarms: see `Guard.refusal`.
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

METHODS_FOR_USERS: Final = frozenset(
    (
        *(f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn")),
        *(path for path in NEEDS if path.startswith(("/etcdserverpb.Lease/", "/v3lockpb.", "/v3electionpb."))),
        "/ostraka.v1.History/Find",
        "/ostraka.v1.Mirror/Status",
        "/ostraka.v1.Routing/LocalKeys",
        "/ostraka.v1.Sessions/Register",
        "/etcdserverpb.Cluster/MemberList",
        "/etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Watch/Watch",
        "/ostraka.v1.Transactions/Commit",
        "/ostraka.v1.Transactions/Reserve",
        "/ostraka.v1.Transactions/Run",
    )
)
"""Methods of sharded keyspaces that need permissions for keys, which the services check. Others need the role root."""


class Guard:
    """Authorizes the calls of one method."""

    def __init__(self, access: AccessControl, path: str) -> None:
        self._access: Final = access
        self._need: Final = NEEDS.get(path, Need.ROOT)
        self._is_alarm: Final = path == _ALARM
        self._is_for_users: Final = path in METHODS_FOR_USERS

    def refusal(self, call: ServerCall, message: bytes, is_current: bool) -> Refusal | None:
        """The reason to refuse a call, or None. It is final only if this member's state `is_current`."""
        access, need = self._access, self._need
        if not access.enabled:
            if (early := access.early_refusal(call)) is not None and need not in (Need.NOTHING, Need.VALID_TOKEN):
                return early
            # This member may lag behind, and not know that authentication is enabled. No other member checks an alarm.
            return refusal_of(USER_EMPTY) if self._is_alarm and not (is_current or _lists_alarms(message)) else None
        if need is Need.NOTHING or (is_current and need is Need.SERVICE):
            return None
        if need is Need.SIGNATURE and access.signed is not None:
            return None
        if need is Need.VALID_TOKEN:
            caller = access.identify(call)
            return None if isinstance(caller, Caller) else caller
        if need is Need.ROOT and not (self._is_alarm and _lists_alarms(message)):
            return access.root_refusal(call)
        return access.identity_refusal(call)

    def sharded_refusal(self, call: ServerCall, keyspace: str) -> Refusal | None:
        """The reason to refuse a call on this sharded keyspace, or None."""
        if not self._access.enabled:
            return self._access.early_refusal(call)
        return self._access.keyspace_refusal(call, keyspace) if self._is_for_users else self._access.root_refusal(call)


def _lists_alarms(message: bytes) -> bool:
    try:
        return bool(etcd.AlarmRequest.FromString(message).action == etcd.AlarmRequest.GET)
    except DecodeError:
        return False
