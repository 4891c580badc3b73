"""Users of the mix: `root`, `app` with only the keys of the programs, and `guest`, a root who is deleted later."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from typing import Any, Final

from ostraka.api import etcd
from ostraka.simulation.workloads.mix.caller import PASSWORD
from ostraka.simulation.workloads.mix.plain_calls import PlainCalls
from ostraka.transport.http2.errors import Status

ROLES: Final = {"root": "root", "app": "app", "guest": "root"}
PASSWORD_HASH: Final = b"$2a$04$34VqRA0Hb4OeN1U5gxYpbuKj5IAW2RaJbkvVprWvqSohs3fYks3pm"  # A node would draw a real salt.


def enable_users(calls: PlainCalls, keyspaces: Sequence[str]) -> None:
    """Create the users, and log them in."""

    def change(method: str, request: Any) -> None:
        calls.insist(f"Auth/{method}", request, done=(Status.FAILED_PRECONDITION, Status.INVALID_ARGUMENT))

    change("RoleAdd", etcd.AuthRoleAddRequest(name="app"))
    permit_app(calls, keyspaces)
    for user, role in ROLES.items():
        change("UserAdd", etcd.AuthUserAddRequest(name=user, hashedPassword=b64encode(PASSWORD_HASH).decode()))
        change("UserGrantRole", etcd.AuthUserGrantRoleRequest(user=user, role=role))
    change("AuthEnable", etcd.AuthEnableRequest())
    for user in ROLES:
        login = etcd.AuthenticateRequest(name=user, password=PASSWORD)
        calls.tokens[user] = calls.insist("Auth/Authenticate", login).token


def permit_app(calls: PlainCalls, keyspaces: Sequence[str]) -> None:
    """Let `app` read and write its keys in these keyspaces."""
    keys = {"permType": "READWRITE", "key": b"a", "range_end": b"p"}
    for keyspace in keyspaces:
        calls.insist("Auth/RoleGrantPermission", etcd.AuthRoleGrantPermissionRequest(name="app", perm=keys), keyspace)
