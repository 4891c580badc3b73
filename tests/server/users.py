"""Users of a scripted member: `enable` creates them, and `log_in` gives a client its token."""

from __future__ import annotations

from typing import Any

from ostraka.api import etcd
from ostraka.database.commands import ClusterVersion, encode
from ostraka.model.requests import Request

from .scripted import World

AUTH = "/etcdserverpb.Auth/"
READ, WRITE, READWRITE = range(3)


def administer(world: World, method: str, token: str = "", **fields: Any) -> Any:
    """Call a method of the Auth service, which must succeed."""
    request = getattr(etcd, f"{'' if method.startswith('Auth') else 'Auth'}{method}Request")(**fields)
    return world.decided(AUTH + method, request, **({"token": token} if token else {}))


def grant(world: World, role: str, kind: int, key: bytes, end: bytes = b"", token: str = "") -> None:
    perm = {"permType": kind, "key": key, "range_end": end}
    administer(world, "RoleGrantPermission", token, name=role, perm=perm)


def enable(world: World) -> str:
    """Enable authentication, with the user `ann`, who may read and write from `a` to `c`. Returns root's token."""
    world.group.propose(Request(encode(ClusterVersion(11))), lambda reply, error: None)
    world.engine.decide()
    world.member.access.passwords.cost = 4
    for user, role in (("root", "root"), ("ann", "ab")):
        administer(world, "UserAdd", name=user, password="p")
        administer(world, "RoleAdd", name=role)
        administer(world, "UserGrantRole", user=user, role=role)
    grant(world, "ab", READWRITE, b"a", b"c")
    administer(world, "AuthEnable")
    return log_in(world, "root")


def log_in(world: World, user: str, password: str = "p") -> str:
    """The token of a new login."""
    outcomes = world.call(f"{AUTH}Authenticate", etcd.AuthenticateRequest(name=user, password=password))
    world.settle()
    assert outcomes and outcomes[0].status == 0, outcomes
    return str(etcd.AuthenticateResponse.FromString(outcomes[0].body).token)
