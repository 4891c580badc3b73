"""Random changes of users and permissions, and random requests of users, get the same answers from a real etcd."""

from __future__ import annotations

from random import Random
from typing import Any

import grpc
import pytest

from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import NOBODY, Caller, ReadAuth
from ostraka.simulation.oracles.reference import malformed, plain
from ostraka.simulation.workloads.permissions import draw_auth_command
from tests.database.dict_table import DictTable
from tests.database.execution.real_etcd import ask_etcd, channel, comparable, random_command
from tests.database.local_database import LocalDatabase

pytestmark = pytest.mark.slow


__all__ = ["channel"]
PASSWORD = "p"
Metadata = tuple[tuple[str, str], ...]


def call(channel: grpc.Channel, method_name: str, metadata: Metadata = (), **fields: Any) -> Any:
    """Call a method of etcd's Auth service. Returns the response or the error."""
    path = f"/etcdserverpb.Auth/{method_name}"
    method = METHODS[path]
    stub = channel.unary_unary(path, method.request.SerializeToString, method.response.FromString)
    try:
        return stub(method.request(**fields), timeout=10, metadata=metadata)
    except grpc.RpcError as error:
        return (error.code().value[0], error.details())


def change_etcd(channel: grpc.Channel, command: c.Command, metadata: Metadata) -> Any:
    """Execute a command of the Auth service on etcd."""
    fields = {name: getattr(command, name) for name in command.__struct_fields__}
    match command:
        case c.UserAdd() | c.UserChangePassword():
            fields = {"name": command.name, "password": PASSWORD}
        case c.RoleGrantPermission(role, permission):
            assert permission is not None
            perm = {"permType": int(permission.kind), "key": permission.key, "range_end": permission.range_end}
            fields = {"name": role, "perm": perm}
        case c.RoleDelete():
            fields = {"role": command.name}
        case c.UserRevokeRole():
            fields = {"name": command.user, "role": command.role}
    answer = call(channel, type(command).__name__, metadata, **fields)
    return answer if isinstance(answer, tuple) else ("changed", answer.header.revision)


def is_invalid_grant(command: c.Command) -> bool:
    permission = command.permission if isinstance(command, c.RoleGrantPermission) else None
    return (
        permission is not None and permission.range_end not in (b"", b"\0") and permission.range_end <= permission.key
    )


@pytest.mark.real("etcd's server")
def test_users_and_permissions_are_those_of_etcd(channel: grpc.Channel) -> None:
    rng, store, seen = Random(3), LocalDatabase(DictTable()), set[str]()
    store.do(c.ClusterVersion(11))
    auth: AuthState = store.database.read(ReadAuth(), store.table)
    for number in range(700):
        name = rng.choice(["root", "ann", "ann", "bob", ""])
        caller, metadata = NOBODY, ()
        if auth.enabled and auth.user(name) is not None:
            caller = Caller(name, auth.revision)
            token = call(channel, "Authenticate", name=name, password=PASSWORD)
            metadata = (("token", token.token),)
        changes = rng.randrange(2) == 0
        command = draw_auth_command(rng) if changes else random_command(rng, len(store.changes) + 1)
        if is_invalid_grant(command) if changes else malformed(command):
            continue  # This etcd accepts invalid grants. Servers refuse malformed requests before checking permissions.
        reply = store.do(c.ForUser(caller.user, caller.revision, command))
        theirs = (change_etcd if changes else ask_etcd)(channel, command, metadata)
        match reply:
            case c.Failure():
                ours: Any = (int(reply.code), reply.message)
            case c.AuthDone():
                ours = ("changed", reply.revision)
            case _:
                ours = plain(reply)
        seen.add(ours[1] if isinstance(reply, c.Failure) else type(reply).__name__)
        assert comparable(command, ours) == comparable(command, theirs), f"command {number}: {command} of {caller}"
        if not auth.enabled:
            assert auth.revision == call(channel, "AuthStatus").authRevision, f"after command {number}: {command}"
    assert {"AuthDone", "PutDone", "etcdserver: permission denied", "etcdserver: user name is empty"} <= seen
