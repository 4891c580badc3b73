"""The authorization of calls, before their handlers get them.

`api.policies` has the requirement of each method. The services check the permissions for keys themselves, since these
depend on the request.

Evidence: tests/server/auth/test_access.py.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.policies import POLICIES
from ostraka.database.access.users import Caller
from ostraka.database.error_messages import USER_EMPTY
from ostraka.server.auth.access import AccessControl, refusal_of
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.server import ServerCall

_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"  # It needs the role root, but any user may list the alarms.
_COMPACT: Final = "/etcdserverpb.KV/Compact"  # Its service requires the role root only in the default keyspace.


class Guard:
    """Authorizes the calls of one method."""

    def __init__(self, access: AccessControl, path: str) -> None:
        self._access: Final = access
        policy = POLICIES[path]
        self._need: Final = policy.need
        self._is_alarm: Final = path == _ALARM
        self._is_for_users: Final = policy.scope in ("keyspace", "port") and policy.need != "root" and path != _COMPACT

    def refusal(self, call: ServerCall, message: bytes, is_current: bool) -> Refusal | None:
        """The reason to refuse a call, or None. It is final only if this member's state `is_current`."""
        access, need = self._access, self._need
        if not access.enabled:
            if (early := access.early_refusal(call)) is not None and need not in ("nothing", "valid token"):
                return early
            # This member may lag behind, and not know that authentication is enabled. No other member checks an alarm.
            return refusal_of(USER_EMPTY) if self._is_alarm and not (is_current or _lists_alarms(message)) else None
        if need == "nothing" or (is_current and need == "service"):
            return None
        if need == "signature" and access.signed is not None:
            return None
        if need == "valid token":
            caller = access.identify(call)
            return None if isinstance(caller, Caller) else caller
        if need == "root" and not (self._is_alarm and _lists_alarms(message)):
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
