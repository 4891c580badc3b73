"""The users of applications: issuing and revoking their keys. (docs/decisions/0065)"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE, MIRROR_STATUS
from ostraka.cli.init.cluster import connect, endpoints_of, members_of
from ostraka.cli.init.folders import ADMIN, CLIENT_FILE, Issuer, require_new, write_file, write_folder
from ostraka.cli.printing import shell_word
from ostraka.cli.request import DEFAULT_TIMEOUT, call_when_ready
from ostraka.client import Client
from ostraka.client.operations import prefix_end
from ostraka.database.access.auth import ROOT
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import CLOSED
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError, OutcomeUnknown, Refused
from ostraka.server.auth import revocations

_AUTH: Final = "/etcdserverpb.Auth/"
_NOT_UPGRADED: Final = "the cluster refuses revoked keys only when all its nodes are upgraded"


def add(issuer: Issuer, directory: Path, name: str, prefixes: Sequence[str], keyspace: str) -> None:
    """Write a user's folder. With prefixes, also add the user to the cluster."""
    folder = directory / name
    require_new(folder)
    with connect(directory) as client:
        if prefixes:
            endpoints = endpoints_of(members_of(client))
            if keyspace not in ("", "default"):  # A wrong name is refused before the user is added.
                client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=keyspace))
            issuer = _create(with_revocations(issuer, directory, client), directory, client, name)
            _grant(client, name, prefixes, keyspace)
        else:
            endpoints = list(client.endpoints)
            issuer, known = _ask_if_running(issuer, directory, client)
            if known is not None and name not in known:
                raise ConfigurationError(f"there is no user {name}: give --prefix ('' for all keys) to add it")
    write_folder(folder, issuer.user(name, endpoints))
    print(f"Give {folder} to the application. To use the cluster as {name}:")
    print_login(folder)


def _create(issuer: Issuer, directory: Path, client: Client, name: str) -> Issuer:
    """Add a user and its role, unless they exist. The keys of a former user with this name are revoked first."""
    if not client.call(f"{_AUTH}AuthStatus", etcd.AuthStatusRequest()).enabled:
        raise ConfigurationError("users are not enabled yet, so this one would have all rights: start all members")
    status = _status(client)
    if status.phase in CLOSED and not status.has_own_users:
        raise Refused("this cluster copies its users: add the user at the source, and omit --prefix here")
    if name in _users(client):
        print(f"User {name} exists already, and keeps its permissions and keys. To end those, use --replace-key.")
    else:
        if Feature.REVOKED_KEYS.is_in(status.command_version):
            issuer = _next_generation(issuer, directory, name)
            _publish(client, name, issuer.revoked[name])
        else:
            print(f"The keys of a former user {name} work again: {_NOT_UPGRADED}.")
        client.call(f"{_AUTH}UserAdd", etcd.AuthUserAddRequest(name=name, options={"no_password": True}))
    if name in _roles(client):
        print(f"Role {name} exists already, and keeps its permissions.")
    else:
        client.call(f"{_AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=name))
    return issuer


def _grant(client: Client, name: str, prefixes: Sequence[str], keyspace: str) -> None:
    for prefix in map(os.fsencode, prefixes):
        permission = {"permType": "READWRITE", "key": prefix or b"\0", "range_end": prefix_end(prefix)}
        request = etcd.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        client.call(f"{_AUTH}RoleGrantPermission", request, metadata=[(KEYSPACE, keyspace)] if keyspace else [])
    client.call(f"{_AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user=name, role=name))


def revoke(issuer: Issuer, directory: Path, name: str, replaces: bool) -> None:
    """Revoke all keys of a user, first in the administrator's folder. `replaces`: also give it a new key."""
    folder = directory / (ADMIN if name == ROOT else name)
    has_folder = name != ADMIN and (folder / CLIENT_FILE).exists()
    if replaces and not has_folder:
        require_new(folder)
    with connect(directory) as client:
        endpoints = list(client.endpoints)
        issuer, known = _ask_if_running(issuer, directory, client)
    if not (has_folder or name in issuer.revoked or name in (known or ())):
        raise ConfigurationError(f"no user {name} is known: check the name, or start the cluster; nothing was done")
    issuer = _next_generation(issuer, directory, name)
    if replaces and has_folder:
        for file, content in issuer.login("client", name, issuer.days).items():
            write_file(folder / file, content)
    elif replaces:
        write_folder(folder, issuer.user(name, endpoints))
    if replaces:
        print(f"{folder} has the new key of {name}: give it to the application, and restart that.")
    try:
        with connect(directory) as client:  # With root's new key, if it has one.
            if not Feature.REVOKED_KEYS.is_in(_status(client).command_version):
                raise NotExecuted(_NOT_UPGRADED)
            _publish(client, name, issuer.revoked[name])
    except OstrakaError as error:
        raise OutcomeUnknown(
            f"new clusters from {directory / ADMIN} refuse the old keys of {name}, but this one may still accept "
            f"them, so repeat the command: {error}"
        ) from error
    print(f"The old keys of {name} are revoked.")


def revoke_again(client: Client, revoked: Mapping[str, int]) -> None:
    """Give a restored cluster the revocations that are newer than its backup. Raises OutcomeUnknown."""
    if not revoked:
        return
    try:
        restored = revocations.minimums({}, _roles(client))
        for name, generation in revoked.items():
            if restored.get(name, 0) < generation:
                _publish(client, name, generation)
    except OstrakaError as error:
        raise OutcomeUnknown(
            f"the backup is restored, but revoked keys of {', '.join(revoked)} may work again, so run `ostraka init "
            f"--replace-key` or `--revoke` for each: {error}"
        ) from error


def with_revocations(issuer: Issuer, directory: Path, client: Client) -> Issuer:
    """Record the cluster's revocations, too. Another copy of the administrator's folder may have made them."""
    return issuer.revoking(directory / ADMIN, revocations.minimums(issuer.revoked, _roles(client)))


def _ask_if_running(issuer: Issuer, directory: Path, client: Client) -> tuple[Issuer, Sequence[str] | None]:
    """The result of `with_revocations`, and the cluster's users. None: it does not answer."""
    try:
        return with_revocations(issuer, directory, client), _users(client)
    except OstrakaError as error:
        print(f"Continuing without the cluster: {error}")
        return issuer, None


def _next_generation(issuer: Issuer, directory: Path, name: str) -> Issuer:
    # The generation is the time, so it also exceeds those that an old copy of the administrator's folder lacks.
    return issuer.revoking(directory / ADMIN, {name: max(int(time.time()), issuer.revoked.get(name, 0) + 1)})


def _publish(client: Client, name: str, generation: int) -> None:
    """Let the cluster refuse a user's keys below this generation. The roles of earlier revocations are deleted."""
    roles = _roles(client)
    client.call(f"{_AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=revocations.role_of(name, generation)))
    for role in roles:
        if revocations.minimums({}, [role]).get(name, generation) < generation:
            client.call(f"{_AUTH}RoleDelete", etcd.AuthRoleDeleteRequest(role=role))


def _status(client: Client) -> Any:
    return client.call(MIRROR_STATUS, etcd.MirrorStatusRequest())


def _users(client: Client) -> Sequence[str]:
    return list(client.call(f"{_AUTH}UserList", etcd.AuthUserListRequest()).users)


def _roles(client: Client) -> Sequence[str]:
    return list(call_when_ready(client, f"{_AUTH}RoleList", etcd.AuthRoleListRequest(), DEFAULT_TIMEOUT).roles)


def print_login(folder: Path) -> None:
    print(f"  export OSTRAKA_CLIENT_CONFIG={shell_word(str(folder.absolute() / CLIENT_FILE))}")
