"""Restores a backup into a running new cluster, which is a mirror of the backup until the last step opens it.

The cluster remembers the backup. So a repetition knows that all data there is its own: it continues the default
keyspace, and replaces sharded keyspaces and buckets. Adding to a bucket's counters again would double them.

Evidence: tests/backup/test_whole.py, tests/backup/test_newest_data.py.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from ostraka.admin.backup.buckets import create_bucket, has_exactly, put_values
from ostraka.admin.backup.catalog import Backup, Catalog
from ostraka.admin.backup.data_nodes import await_data_nodes, is_lost, load_with_moves
from ostraka.admin.backup.empty_cluster import POLL_TIMEOUT, allow_bootstrap, begun_source
from ostraka.admin.backup.keyspaces import KEYSPACES, ClosedKeyspace, has_keys_of, load_keys
from ostraka.admin.clusters import cluster_of
from ostraka.admin.reporter import LOG, Reporter
from ostraka.api import etcd
from ostraka.api.waiting import Consent
from ostraka.backup import bucket_file
from ostraka.backup.chains.merging import with_saved_settings
from ostraka.backup.complete.manifest import FENCES_SETTING, Part
from ostraka.backup.complete.series import after_restore
from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import lease_ttls
from ostraka.backup.etcd_file.own_buckets import restored_fences, restored_objects
from ostraka.backup.restoring.revisions import next_revision
from ostraka.client import Client
from ostraka.client.access import another_client, arguments_of, calls_of, wait_for
from ostraka.client.bucket_creation import LIST
from ostraka.database.access.auth import ROOT
from ostraka.database.access.revocations import missing_roles
from ostraka.database.access.users import Role, User, is_stored_key
from ostraka.database.mirror import actions
from ostraka.database.mirror.actions import OPEN, Action, Phase
from ostraka.database.mirror.steps import STILL_FENCED
from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import Target
from ostraka.model.placement import DEFAULT_REPLICAS, MAX_FIRST_GROUPS, MAX_GROUPS
from ostraka.transport.certificates.revoked_keys import read_revoked

CONFIRM_INTERVAL: Final = 1.0  # Seconds between two checks that no other restore has taken over.
TAKEOVER_PAUSE = 6.0  # Seconds in which an earlier restore notices its end, and its last requests time out.


def restore_backup(
    client: Client, backup: Backup | str | Path, *, incomplete: bool = False, reporter: Reporter = LOG
) -> None:
    """Verify a backup, and restore it into the client's cluster, which must be new. It needs the role root.

    `backup`: also a location, for `Catalog.choose`. `incomplete`: accept `Backup.missing` parts.
    If the cluster was restored from this backup before, and still has exactly its data, it only warns.
    Raises OutcomeUnknown if it is interrupted: call it again. After other errors, the cluster is unchanged.
    """

    def choose(source: int) -> Backup:
        if isinstance(backup, Backup):
            return backup
        chosen = Catalog(backup)._continue_or_choose(source, reporter)
        chosen._require_newest()
        return chosen

    choose_and_restore(client, choose, lambda own: allow_bootstrap(own, Consent(), reporter), incomplete, reporter)


def choose_and_restore(
    client: Client,
    choose: Callable[[int], Backup],
    bootstrap: Callable[[Client], None],
    incomplete: bool,
    reporter: Reporter,
) -> Backup:
    """Returns the restored backup. `choose` gets the `begun_source`. `bootstrap` ends the wait of empty members."""
    with another_client(client, keyspace="") as own:
        source = 0
        with suppress(OstrakaError):  # Waiting members don't answer, and must go on waiting if the backup is damaged.
            source = begun_source(own, POLL_TIMEOUT)
        while True:
            backup = choose(source)
            with backup._open(keeps=True):
                backup.verify(incomplete=incomplete, reporter=reporter)
                bootstrap(own)
                restore = Restore(own, backup, reporter)
                status = wait_for(own, Target(calls_of(own)).read_status())
                if not backup._is_outdated and restore.is_done(status):
                    reporter.warn("this cluster has exactly the data of this backup already, so nothing was changed")
                    return backup
                if status.source in (source, backup._source):
                    restore.run()
                    return backup
            source = status.source  # The cluster has not answered at first, perhaps since it was restarting.


class Restore:
    """One attempt to restore a backup."""

    def __init__(self, client: Client, backup: Backup, reporter: Reporter, replaces: bool = False) -> None:
        """`replaces`: this cluster takes the place of the saved one, even if it has another id."""
        self._replaces: Final = replaces
        self._client: Final = client
        self._backup: Final = backup
        self._parts: Final = backup._manifest.parts
        self._contents: Final = backup._verified(reporter)
        self._reporter: Final = reporter
        self._target: Final = Target(calls_of(client))
        self._source: Final = backup._source
        ca_file = arguments_of(client)["ca_cert"]
        self._revoked: Final = read_revoked(Path(ca_file).parent) if ca_file else {}
        self._closed: Final[list[ClosedKeyspace]] = []
        self._confirmed_at = 0.0  # When the last accepted step was sent.
        self._require_fitting_client()

    def _require_fitting_client(self) -> None:
        login, users = arguments_of(self._client), self._contents.users
        if login["cluster_keys"] or (users.enabled and any(is_stored_key(user.password) for user in users.users)):
            first = self._parts[0]
            file = f"{first.plain_name}, from `ostraka backup verify --extract DIR`," if first.chain else first.file
            raise Refused(
                "a PBFT cluster, and its users with keys, need another command: give the backup's file "
                f"{file} to `ostraka snapshot restore --consensus pbft`; nothing was done"
            )
        if users.enabled and not (
            login["user"] or login["cert"] or login["token"] or not isinstance(login["verify"], bool)
        ):
            raise ConfigurationError("the backup requires a login: give one of its users with the role root in --user")

    def is_done(self, status: Any) -> bool:
        """True if the cluster with this `MirrorStatus` was restored from the backup, and still has exactly its data."""
        if status.phase not in OPEN or status.source != self._source:
            return False
        if status.has_objects:  # Only their programs can read replicated objects.
            return False
        call, saved = self._client.call, self._contents.whole_users
        keyspaces = call(f"{KEYSPACES}/List", etcd.KeyspaceListRequest()).keyspaces
        buckets = call(LIST, etcd.BucketListRequest()).buckets
        users = call("/etcdserverpb.Auth/UserList", etcd.AuthUserListRequest()).users
        roles = call("/etcdserverpb.Auth/RoleList", etcd.AuthRoleListRequest()).roles
        return (
            {part.name for part in self._parts if part.kind == "keyspace"} == {keyspace.name for keyspace in keyspaces}
            and {part.name for part in self._parts if part.kind == "bucket"} == {bucket.name for bucket in buckets}
            and {user.name for user in saved.users} <= set(users)  # A restore may add root, and revocations.
            and {role.name for role in saved.roles} <= set(roles)
            and all(map(self._has_part, self._parts))
        )

    def _has_part(self, part: Part) -> bool:
        with self._backup._reading(part, self._reporter) as path:
            if part.kind == "bucket":
                return has_exactly(self._client, part.name, bucket_file.read(path)[1])
            with another_client(self._client, keyspace=part.name if part.kind == "keyspace" else "") as client:
                return has_keys_of(client, BboltFile(path))

    def run(self) -> None:
        """Restore the backup. Raises NotExecuted if nothing has changed, ConfigurationError, or OutcomeUnknown."""
        source = self._source
        wait_for(self._client, self._target.require_version())
        status = self._target.status
        if status.phase == Phase.LOADING and status.source != source:
            raise Refused(
                "this cluster has data of another backup or cluster: to finish an interrupted restore, repeat its "
                "command; for this backup, or if that one is gone, start a new cluster; nothing was done"
            )
        if status.phase != Phase.NONE and status.source != source:
            raise Refused("this cluster has data of another backup or cluster: start a new one; nothing was done")
        if status.phase in OPEN:
            raise Refused(
                "this cluster was restored from this backup before, and its data may have changed since: to restore "
                "it again, start a new cluster; nothing was done"
            )
        saved = self._backup._manifest.data_nodes
        if saved and (self._replaces or (status.phase == Phase.NONE and is_lost(self._client))):
            await_data_nodes(self._client, saved.count, self._reporter)
        wait_for(self._client, self._target.begin(actions.Claim(source, status.epoch + 1, restores=True)))
        try:
            if status.phase != Phase.NONE:
                self._take_over()
            self._begin_series()
            self._load_parts()
            self._send(actions.Restored(next_revision(self._contents.revisions[self._parts[0].title])))
        except (OstrakaError, OSError) as error:
            raise OutcomeUnknown(f"the restore was interrupted, so run it again. Its last request: {error}") from error

    def _send(self, action: Action) -> None:
        sent_at = time.monotonic()
        wait_for(self._client, self._target.send(action))
        self._confirmed_at = sent_at

    def _confirm(self) -> None:
        """Raise if another restore has taken over. Only steps check that, and not the writes to other parts."""
        if time.monotonic() - self._confirmed_at >= CONFIRM_INTERVAL:
            self._send(actions.ReportLag(0, 0))

    def _call(self, path: str, request: Any) -> Any:
        self._confirm()
        return self._client.call(path, request)

    def _nodes(self) -> list[Any]:
        listed = self._call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())
        return [node for node in listed.nodes if node.state != "draining"]

    def _take_over(self) -> None:
        self._reporter.say("continuing an earlier restore")
        time.sleep(TAKEOVER_PAUSE)
        saved = {part.name for part in self._parts}
        for existing in self._call(f"{KEYSPACES}/List", etcd.KeyspaceListRequest()).keyspaces:
            if existing.name in saved:
                self._call(f"{KEYSPACES}/Delete", etcd.KeyspaceDeleteRequest(name=existing.name))
        for existing in self._call(LIST, etcd.BucketListRequest()).buckets:
            if existing.name in saved:
                self._call("/ostraka.v1.Buckets/Delete", etcd.BucketDeleteRequest(name=existing.name))

    def _begin_series(self) -> None:
        backup = self._backup
        continues = self._replaces or backup.cluster == cluster_of(self._client)
        last = (backup._last._name, backup._last._manifest) if continues and backup.series else None
        self._send(actions.BeginSeries(after_restore(backup._name, backup._manifest, last)))

    def _load_parts(self) -> None:
        """Load the users first, since they protect the keys. They get access to sharded keyspaces at the end."""
        users, whole_users = map(self._with_revocations, (self._contents.users, self._contents.whole_users))
        revision, has_root = wait_for(self._client, self._target.auth_version())
        if has_root and not users.enabled:
            self._reporter.warn("this cluster requires a login, unlike the backup's: use `ostraka init --add-user`")
            users, whole_users = _with_login(users), _with_login(whole_users)
        self._send(replace(users, revision=max(users.revision, revision + has_root)))
        loaders = {"default": self._load_default, "keyspace": self._load_keyspace, "bucket": self._load_bucket}
        for part in self._parts:
            self._reporter.say(f"restoring the {part.title}")
            with self._backup._reading(part, self._reporter) as path:
                advance = self._reporter.progress("wrote", self._contents.counts[part.title], "keys")
                for count in self._confirmed(loaders[part.kind](part, path)):
                    advance(count)
        if whole_users != users:
            revision, _ = wait_for(self._client, self._target.auth_version())
            self._send(replace(whole_users, revision=revision + 1))
        for keyspace in self._confirmed(self._closed):  # Last, since their leases begin to expire.
            keyspace.open()

    def _with_revocations(self, saved: actions.SetUsers) -> actions.SetUsers:
        """Add the revocations in the client's folder. They may be newer than the backup and the nodes' folders."""
        missing = missing_roles(self._revoked, [role.name for role in saved.roles])
        return replace(saved, roles=[*saved.roles, *map(Role, missing)]) if missing else saved

    def _load_default(self, part: Part, path: Path) -> Iterator[int]:
        file = BboltFile(path)
        self._send(actions.LoadObjects(list(restored_objects(file))))
        yield from load_keys(self._client, self._target, file, lease_ttls(file))
        self._raise_fences(part, self._target, restored_fences(file))

    def _raise_fences(self, part: Part, target: Target, fences: list[int]) -> None:
        """Keep a keyspace stopped whose data has moved. Otherwise forgotten programs would write to it again."""
        if not fences:
            return
        for fence in fences:
            wait_for(self._client, target.set_fence(fence, True))
        self._reporter.warn(f"the {part.title} {STILL_FENCED}")

    def _load_keyspace(self, part: Part, path: Path) -> Iterator[int]:
        file, revision = BboltFile(path), self._contents.revisions[part.title]
        part = with_saved_settings(part, file)
        groups = self._fitted(part, "groups", part.groups, group_capacity(part, self._parts, len(self._nodes())))
        request = etcd.KeyspaceCreateRequest(
            name=part.name, sharded=True, data_groups=groups, replicas=part.replicas, splits=part.splits, mirror=True
        )
        self._call(f"{KEYSPACES}/Create", request)
        settings = dict(self._backup._manifest.settings_of(part.name))
        fences = settings.pop(FENCES_SETTING, [])
        for warning in wait_for(self._client, self._target.copy_settings(part.name, settings)):
            self._reporter.warn(warning)
        closed = ClosedKeyspace(self._client, part.name)
        self._closed.append(closed)
        load = partial(closed.load, self._source, file, part.leases.items(), revision)
        yield from load_with_moves(self._client, load)
        self._raise_fences(part, closed.target, fences)

    def _load_bucket(self, part: Part, path: Path) -> Iterator[int]:
        settings, pairs = bucket_file.read(path)
        members = self._call("/etcdserverpb.Cluster/MemberList", etcd.MemberListRequest(linearizable=True)).members
        machines = {node.machine for node in self._nodes()} - {member.ID for member in members if member.isLearner}
        settings.replicas = self._fitted(part, "replicas", settings.replicas, len(machines))
        for quorum in ("read", "write", "durable_write"):  # Quorums that have overlapped still do.
            setattr(settings, quorum, min(getattr(settings, quorum), settings.replicas))
        create_bucket(self._client, part.name, settings)
        yield from put_values(self._client, part.name, self._confirmed(pairs), is_root=True)

    def _fitted(self, part: Part, what: str, saved: int, capacity: int) -> int:
        if saved > capacity:
            self._reporter.warn(f"the {part.title} had {saved} {what}, but this cluster has room for {capacity}")
        return min(saved, capacity)

    def _confirmed(self, items: Iterable[Any]) -> Iterator[Any]:
        for item in items:
            self._confirm()
            yield item


def _with_login(saved: actions.SetUsers) -> actions.SetUsers:
    """The saved users, enabled, with the root of `--require-users`."""
    users = [user for user in saved.users if user.name != ROOT] + [User(ROOT, roles=(ROOT,), no_password=True)]
    roles = [role for role in saved.roles if role.name != ROOT] + [Role(ROOT)]
    return replace(saved, users=users, roles=roles, enabled=True)


def group_capacity(part: Part, parts: list[Part], nodes: int) -> int:
    """The groups that a keyspace can have on these nodes. Each keyspace gets one, and its share of the rest."""
    keyspaces = [(other.groups, min(other.replicas or DEFAULT_REPLICAS, nodes)) for other in parts if other.groups]
    free = (MAX_GROUPS - 1) * nodes - sum(replicas for _, replicas in keyspaces)
    requested = sum((groups - 1) * replicas for groups, replicas in keyspaces)
    return min(1 + (part.groups - 1) * max(free, 0) // max(requested, 1), MAX_FIRST_GROUPS)
