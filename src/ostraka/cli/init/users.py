"""The users of applications: issuing, rotating and revoking their keys. (docs/decisions/0065)"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.cli.init.certificates import generation_of, name_of, read_certificate, read_pair
from ostraka.cli.init.cluster import connect, endpoints_of, members_of
from ostraka.cli.init.folders import ADMIN, CLIENT_FILE, Issuer, require_new, write_file, write_folder
from ostraka.cli.options import DEFAULT_TIMEOUT
from ostraka.cli.request import call_when_ready
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.client.diagnosis import list_nodes
from ostraka.client.environment import ENDPOINTS_VARIABLE
from ostraka.client.operations import prefix_end
from ostraka.database.access import revocations
from ostraka.database.access.auth import ROOT
from ostraka.database.mirror.actions import CLOSED
from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import Side
from ostraka.server.basics.records import SAMPLE_SECONDS
from ostraka.server.monitoring.checks import old_key_in_use
from ostraka.text import shell_word

_AUTH: Final = "/etcdserverpb.Auth/"
PROBE_TIMEOUT: Final = 2.0  # Seconds for the response of a cluster that is being replaced.


def add(issuer: Issuer, directory: Path, name: str, prefixes: Sequence[str], keyspace: str) -> None:
    """Write a user's folder. With prefixes, also add the user to the cluster."""
    folder = directory / name
    if _has_folder(directory, name):
        if not _is_added(issuer, directory, name, prefixes, keyspace):
            raise ConfigurationError(
                f"{folder} has a key of {name}, and keys are never overwritten: to add this user again, first rename "
                "that folder; for a new key, use --rotate-key; for more prefixes, use `ostraka role grant-permission`; "
                "nothing was done"
            )
        print(f"User {name} exists already, with its key in {folder}; nothing was changed.")
        return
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
            issuer, users = _ask_if_running(issuer, directory, client)
            if users is not None and name not in users:
                raise ConfigurationError(f"there is no user {name}: give --prefix ('' for all keys) to add it")
    write_folder(folder, issuer.user(name, endpoints))
    print(f"Give {folder} to the application. To use the cluster as {name}:")
    print_login(folder)


def _is_added(issuer: Issuer, directory: Path, name: str, prefixes: Sequence[str], keyspace: str) -> bool:
    """True if the user's folder has a key that is not revoked, and the user has its role with these prefixes."""
    if not _has_key(issuer, directory, name, issuer.minimum(name)):
        return False
    with connect(directory) as client:
        if prefixes:
            issuer = with_revocations(issuer, directory, client)
            exists = name in _users(client) and _is_granted(client, name, prefixes, keyspace)
        else:
            issuer, users = _ask_if_running(issuer, directory, client)
            exists = users is None or name in users
    return exists and _has_key(issuer, directory, name, issuer.minimum(name))


def _create(issuer: Issuer, directory: Path, client: Client, name: str) -> Issuer:
    """Add a user and its role, unless they exist. The keys of a former user with this name are revoked first."""
    if not client.call(f"{_AUTH}AuthStatus", etcd.AuthStatusRequest()).enabled:
        raise ConfigurationError("users are not enabled yet, so this one would have all rights: start all members")
    status = _require_version(client)
    if status.phase in CLOSED and not status.has_own_users:
        raise Refused("this cluster copies its users: add the user at the source, and omit --prefix here")
    if name in _users(client):
        print(f"User {name} exists already, and keeps its permissions and keys. To end those, use --replace-key.")
    else:
        issuer = _next_generation(issuer, directory, name)
        _publish(client, issuer, name)
        client.call(f"{_AUTH}UserAdd", etcd.AuthUserAddRequest(name=name, options={"no_password": True}))
    if name in _roles(client):
        print(f"Role {name} exists already, and keeps its permissions.")
    else:
        client.call(f"{_AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=name))
    return issuer


def _grant(client: Client, name: str, prefixes: Sequence[str], keyspace: str) -> None:
    for prefix in prefixes:
        request = etcd.AuthRoleGrantPermissionRequest(name=name, perm=_permission(prefix))
        client.call(f"{_AUTH}RoleGrantPermission", request, metadata=[(KEYSPACE, keyspace)] if keyspace else [])
    client.call(f"{_AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user=name, role=name))


def _is_granted(client: Client, name: str, prefixes: Sequence[str], keyspace: str) -> bool:
    if name not in client.call(f"{_AUTH}UserGet", etcd.AuthUserGetRequest(name=name)).roles:
        return False
    metadata = [(KEYSPACE, keyspace)] if keyspace else []
    granted = client.call(f"{_AUTH}RoleGet", etcd.AuthRoleGetRequest(role=name), metadata=metadata).perm
    wanted = etcd.AuthRoleGetResponse(perm=map(_permission, prefixes)).perm
    return all(permission in granted for permission in wanted)


def _permission(prefix: str) -> dict[str, object]:
    key = os.fsencode(prefix)
    return {"permType": "READWRITE", "key": key or b"\0", "range_end": prefix_end(key)}


def rotate(issuer: Issuer, directory: Path, name: str) -> None:
    """Give a user a new key, unless it has got one in this rotation. The others work until `finish_rotation`."""
    if not _has_folder(directory, name):
        require_new(directory / name)
    with connect(directory) as client:
        issuer = with_revocations(issuer, directory, client)
        _require_version(client)
        if name not in _users(client):
            raise ConfigurationError(f"there is no user {name}: check the name; nothing was done")
        is_rotating = issuer.generation(name) > issuer.minimum(name)
        if is_rotating and _has_key(issuer, directory, name, issuer.generation(name)):
            _publish(client, issuer, name)
            print(f"{_folder(directory, name)} already has a newer key of {name}; nothing was changed.")
        else:
            issuer = _next_generation(issuer, directory, name, revokes=False)
            _publish(client, issuer, name)
            _write_key(issuer, directory, name, list(client.endpoints))
    print(
        "The old keys still work, and `ostraka doctor` names the nodes at which they are in use. To revoke them, run:"
    )
    print(f"  ostraka init --finish-rotation {name} --dir {shell_word(str(directory))}")


def finish_rotation(issuer: Issuer, directory: Path, name: str) -> None:
    """Revoke the keys of a user that are older than the last rotation, unless a client still uses one."""
    with connect(directory) as client:
        issuer = with_revocations(issuer, directory, client)
    owner, path = issuer.owner(name), _folder(directory, name) / "client.crt"
    generation = issuer.revoked.get(revocations.newest(owner))
    if generation is None:
        raise ConfigurationError(f"no key of {name} was rotated: first run --rotate-key {name}; nothing was done")
    if not path.exists() or generation_of(read_certificate(path)) < issuer.generation(name):
        raise ConfigurationError(
            f"{path} is not the newest certificate of {name}, so no working key might be left: copy the newest folder "
            f"there, or repeat --rotate-key {name}; nothing was done"
        )
    if generation > issuer.minimum(name):
        _refuse_while_in_use(directory, name)
    else:
        print("The rotation is finished already; nothing was changed.")
    _enforce(issuer.knowing([f"{owner}={generation}"]).merged_with(directory), directory, name)


def _refuse_while_in_use(directory: Path, name: str) -> None:
    """Raise Refused if `ostraka doctor` names a connection with an old key of this user."""
    time.sleep(SAMPLE_SECONDS + 2)  # Until each node has checked its connections again, and has reported that.
    with connect(directory) as client:
        findings = [finding for node in list_nodes(client) for finding in node.findings]
    if nodes := [node for finding in findings if finding.what == old_key_in_use(name) for node in finding.where]:
        raise Refused(
            f"{old_key_in_use(name)} at {', '.join(nodes)}: restart it with the new key, and repeat the command; if "
            f"the old key has leaked, use --replace-key {name}; nothing was done"
        )


def revoke(issuer: Issuer, directory: Path, name: str, replaces: bool) -> None:
    """Revoke all keys of a user, first in the administrator's folder. `replaces`: also give it a new key."""
    has_folder = _has_folder(directory, name)
    if replaces and not has_folder:
        require_new(directory / name)
    try:
        with connect(directory) as client:
            endpoints = list(client.endpoints)
            issuer, users = _ask_if_running(issuer, directory, client)
    except ConfigurationError as error:
        # Root's key may be lost or damaged. The CA's key is enough to replace it.
        if not (replaces and name == ROOT and has_folder):
            raise
        print(f"Continuing without the cluster: {error}")
        endpoints, users = [], None
    if not (has_folder or issuer.owner(name) in issuer.revoked or name in (users or ())):
        raise ConfigurationError(
            f"no user {name} is known: check the name, or start the cluster; for the key of a node, use --revoke, "
            f"with its peer.crt in {directory / name}; nothing was done"
        )
    issuer = _next_generation(issuer, directory, name)
    if replaces:
        _write_key(issuer, directory, name, endpoints)
    _enforce(issuer, directory, name)


def _folder(directory: Path, name: str) -> Path:
    return directory / (ADMIN if name == ROOT else name)


def _has_folder(directory: Path, name: str) -> bool:
    return name != ADMIN and (_folder(directory, name) / CLIENT_FILE).exists()


def _has_key(issuer: Issuer, directory: Path, name: str, generation: int) -> bool:
    """True if the user's folder has a key of this user and CA, with at least this generation."""
    try:
        certificate, _ = read_pair(_folder(directory, name), "client")
    except ConfigurationError:
        return False
    is_own = name_of(certificate) == name and certificate.issuer == issuer.clients.certificate.subject
    return is_own and generation_of(certificate) >= generation


def _write_key(issuer: Issuer, directory: Path, name: str, endpoints: Sequence[str]) -> None:
    folder = _folder(directory, name)
    if _has_folder(directory, name):
        for file, content in issuer.login("client", name, issuer.days).items():
            write_file(folder / file, content)
    else:
        write_folder(folder, issuer.user(name, endpoints))
    step = "keep it private, and back it up again" if name == ROOT else "give it to the application, and restart that"
    print(f"{folder} has the new key of {name}: {step}.")


def _enforce(issuer: Issuer, directory: Path, name: str) -> None:
    """Give the cluster a revocation that the folders have already."""
    try:
        with connect(directory) as client:  # With root's new key, if it has one.
            _require_version(client)
            _publish(client, issuer, name)
    except OstrakaError as error:
        raise OutcomeUnknown(
            f"new clusters from {directory / ADMIN} refuse the old keys of {name}, but this one may still accept "
            f"them, so repeat the command: {error}"
        ) from error
    print(f"The old keys of {name} are revoked.")


def with_revocations(issuer: Issuer, directory: Path, client: Client) -> Issuer:
    """Merge the revocations of the folders and of the cluster, in both directions."""
    issuer = issuer.knowing(revocations.in_roles(_roles(client))).merged_with(directory)
    # A cluster with only root must stay new, for a mirror. Root's key has told it the revocations of root.
    if names := {*_users(client)} - {ROOT}:
        with suppress(Refused):  # A mirror gets them from its source.
            _publish(client, issuer, *names)
    return issuer


def with_revocations_of_its_cluster(issuer: Issuer, admin: Path) -> Issuer:
    """Add the revocations that an older copy of the administrator's folder lacks, if its cluster still runs."""
    try:
        with Client(config=admin / CLIENT_FILE, timeout=PROBE_TIMEOUT) as client:
            roles = client.call(f"{_AUTH}RoleList", etcd.AuthRoleListRequest()).roles
    except OstrakaError:
        print(f"The cluster of {admin} does not answer, so only the revocations in that folder are taken over.")
        return issuer
    return issuer.knowing(revocations.in_roles(roles))


def _ask_if_running(issuer: Issuer, directory: Path, client: Client) -> tuple[Issuer, Sequence[str] | None]:
    """The result of `with_revocations`, and the cluster's users. None: it does not answer."""
    try:
        return with_revocations(issuer, directory, client), _users(client)
    except OstrakaError as error:
        print(f"Continuing without the cluster: {error}")
        return issuer, None


def _next_generation(issuer: Issuer, directory: Path, name: str, revokes: bool = True) -> Issuer:
    # The generation is the time, so it also exceeds those that an old copy of the administrator's folder lacks.
    generation = max(int(time.time()), issuer.generation(name) + 1, revocations.FIRST_GENERATION)
    record = issuer.owner(name) if revokes else revocations.newest(issuer.owner(name))
    return issuer.knowing([f"{record}={generation}"]).merged_with(directory)


def _publish(client: Client, issuer: Issuer, *names: str) -> None:
    """Let the cluster refuse the revoked keys of these users, and record their rotations."""
    owners = list(map(issuer.owner, names))
    revoked = {owner: issuer.revoked.get(owner, 0) for owner in (*owners, *map(revocations.newest, owners))}
    publish_records(client, revoked)


def publish_records(client: Client, revoked: revocations.Minimums) -> bool:
    """Give the cluster these revocations. Returns True if it lacked one."""
    missing = revocations.missing_roles(revoked, _roles(client))
    for role in missing:
        try:
            client.call(f"{_AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=role))
        except Refused:
            if role not in _roles(client):  # A member may have been faster.
                raise
    return bool(missing)


def _require_version(client: Client) -> Any:
    """Return the `MirrorStatus` of a cluster that enforces revocations. Raises OstrakaError."""
    cluster = Side(calls_of(client))
    wait_for(client, cluster.require_version())
    return cluster.status


def _users(client: Client) -> Sequence[str]:
    return list(client.call(f"{_AUTH}UserList", etcd.AuthUserListRequest()).users)


def _roles(client: Client) -> Sequence[str]:
    return list(call_when_ready(client, f"{_AUTH}RoleList", etcd.AuthRoleListRequest(), DEFAULT_TIMEOUT).roles)


def print_login(folder: Path) -> None:
    if os.environ.get(ENDPOINTS_VARIABLE):  # It would override the file.
        print(f"  unset {ENDPOINTS_VARIABLE}")
    print(f"  export OSTRAKA_CLIENT_CONFIG={shell_word(str(folder.absolute() / CLIENT_FILE))}")
