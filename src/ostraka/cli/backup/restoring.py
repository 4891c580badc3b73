"""Restores a backup into a running new cluster, which is a mirror of the backup until the last step opens it.

The cluster remembers the backup. So a repetition knows that all data there is its own: it continues the default
keyspace, and replaces sharded keyspaces and buckets. Adding to a bucket's counters again would double them.

Evidence: tests/backup/test_whole.py.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.api.services import COPIER
from ostraka.backup import bucket_file
from ostraka.backup.bbolt import BboltFile
from ostraka.backup.contents import by_creation, newest_pairs
from ostraka.backup.own_buckets import restored_objects
from ostraka.backup.revisions import next_revision
from ostraka.backup.whole.manifest import Part
from ostraka.cli.backup.progress import Progress, in_keys, report
from ostraka.cli.backup.verifying import VerifiedBackup
from ostraka.cli.bulk_puts import put_all, put_with_leases
from ostraka.cli.commands.admin.bucket_backup import LIST, create_bucket, put_values
from ostraka.cli.connection import calls_of, open_client, wait_for
from ostraka.cli.request import call_when_ready
from ostraka.client import Client
from ostraka.database.access.users import is_stored_key
from ostraka.database.mirror import actions
from ostraka.database.mirror.actions import OPEN, Action, Phase
from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import Target
from ostraka.mirror.snapshots import SourceSnapshot, batches, send_leases
from ostraka.model.placement import DEFAULT_REPLICAS, MAX_GROUPS
from ostraka.server.services.keyspaces import MAX_FIRST_GROUPS

CONFIRM_INTERVAL: Final = 1.0  # Seconds between two checks that no other restore has taken over.
TAKEOVER_PAUSE = 6.0  # Seconds in which an earlier restore notices its end, and its last requests time out.

_KEYSPACES: Final = "/ostraka.v1.Keyspaces"


class Restore:
    """One attempt to restore a backup."""

    def __init__(self, options: argparse.Namespace, client: Client, backup: VerifiedBackup) -> None:
        self._options: Final = options
        self._client: Final = client
        self._backup: Final = backup
        self._target: Final = Target(calls_of(client))
        self._confirmed_at = 0.0  # When the last accepted step was sent.

    def run(self) -> None:
        """Raises NotExecuted if the cluster is unchanged, ConfigurationError, or OutcomeUnknown."""
        options, backup = self._options, self._backup
        needs_keys = backup.users.enabled and any(is_stored_key(each.password) for each in backup.users.users)
        if needs_keys or options.cluster_keys:
            raise Refused(
                "a PBFT cluster, and its users with keys, need another command: give the backup's file "
                f"{backup.manifest.parts[0].file} to `ostraka snapshot restore --consensus pbft`; nothing was done"
            )
        if backup.users.enabled and not (options.user or options.cert):
            raise ConfigurationError("the backup requires a login: give one of its users with the role root in --user")
        # Earlier releases take the first digits. They also load deleted keys, so their restores can't be continued.
        source, revision = int(backup.manifest.sha256[-16:], 16), backup.revisions[backup.manifest.parts[0].name]
        members = etcd.MemberListRequest(linearizable=True)  # The new cluster may still be starting.
        call_when_ready(self._client, "/etcdserverpb.Cluster/MemberList", members, options.timeout)
        status = wait_for(self._client, self._target.read_status())
        if status.phase != Phase.NONE and status.source != source:
            raise Refused("this cluster has data of another backup or cluster: start a new one; nothing was done")
        if status.phase in OPEN:
            raise Refused(
                "this cluster has the whole backup already, and clients may have changed it since: to restore it "
                "again, start a new cluster; nothing was done"
            )
        if wait_for(self._client, self._target.auth_version())[1] and not backup.users.enabled:
            raise Refused("the backup requires no login: start a new cluster without --require-users; nothing was done")
        wait_for(self._client, self._target.begin(actions.Claim(source, status.epoch + 1, restores=True)))
        try:
            if status.phase != Phase.NONE:
                self._take_over()
            self._load_parts()
            self._send(actions.Restored(next_revision(revision)))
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
        return [each for each in listed.nodes if each.state != "draining"]

    def _take_over(self) -> None:
        report("continuing an earlier restore")
        time.sleep(TAKEOVER_PAUSE)
        saved = {part.name for part in self._backup.manifest.parts}
        for each in self._call(f"{_KEYSPACES}/List", etcd.KeyspaceListRequest()).keyspaces:
            if each.name in saved:
                self._call(f"{_KEYSPACES}/Delete", etcd.KeyspaceDeleteRequest(name=each.name))
        for each in self._call(LIST, etcd.BucketListRequest()).buckets:
            if each.name in saved:
                self._call("/ostraka.v1.Buckets/Delete", etcd.BucketDeleteRequest(name=each.name))

    def _load_parts(self) -> None:
        """Users come first, since they protect the keys. They get access to sharded keyspaces when those are whole."""
        backup = self._backup
        revision, has_root = wait_for(self._client, self._target.auth_version())
        self._send(replace(backup.users, revision=max(backup.users.revision, revision + has_root)))
        loaders = {"default": self._load_default, "keyspace": self._load_keyspace, "bucket": self._load_bucket}
        for part in backup.manifest.parts:
            report(f"restoring the {part.title}")
            with backup.reading(part) as path:
                loaders[part.kind](part, path, Progress("wrote", backup.counts[part.name], in_keys))
        if backup.whole_roles != backup.users.roles:
            revision, _ = wait_for(self._client, self._target.auth_version())
            self._send(replace(backup.users, roles=backup.whole_roles, revision=revision + 1))

    def _load_default(self, part: Part, path: Path, progress: Progress) -> None:
        file = BboltFile(path)
        snapshot = SourceSnapshot(file)
        self._send(actions.LoadObjects(list(restored_objects(file))))
        wait_for(self._client, send_leases(self._target, self._backup.ttls, []))
        for pairs in batches(snapshot.present_pairs()):
            if missing := [pair for pair in pairs if pair.mod_revision > self._target.revision]:
                self._send(actions.Load(missing, missing[-1].mod_revision))
            progress.advance(len(pairs))

    def _load_keyspace(self, part: Part, path: Path, progress: Progress) -> None:
        nodes = self._nodes()
        groups = _fitted(part, "groups", part.groups, room_for_groups(part, self._backup.manifest.parts, len(nodes)))
        request = etcd.KeyspaceCreateRequest(
            name=part.name, sharded=True, data_groups=groups, replicas=part.replicas, splits=part.splits
        )
        self._call(f"{_KEYSPACES}/Create", request)
        revision = next_revision(self._backup.revisions[part.name])
        self._call(f"{_KEYSPACES}/Raise", etcd.KeyspaceRaiseRequest(name=part.name, revision=revision))
        with open_client(self._options, keyspace=part.name) as client:
            calls_of(client).metadata = (*calls_of(client).metadata, (COPIER, "1"))
            file = BboltFile(path)
            for count in put_all(client, (pair for pair in self._confirmed(newest_pairs(file)) if not pair.lease)):
                progress.advance(count)
            if part.leases:
                self._load_leases(client, part.leases, file, progress)

    def _load_leases(self, client: Client, ttls: dict[int, int], file: BboltFile, progress: Progress) -> None:
        leased = by_creation(pair for pair in newest_pairs(file) if pair.lease in ttls)
        for count in self._confirmed(put_with_leases(client, ttls, leased)):
            progress.advance(count)

    def _load_bucket(self, part: Part, path: Path, progress: Progress) -> None:
        settings, pairs = bucket_file.read(path)
        members = self._call("/etcdserverpb.Cluster/MemberList", etcd.MemberListRequest(linearizable=True)).members
        machines = {each.machine for each in self._nodes()} - {each.ID for each in members if each.isLearner}
        settings.replicas = _fitted(part, "replicas", settings.replicas, len(machines))
        for quorum in ("read", "write", "durable_write"):  # Quorums that have overlapped still do.
            setattr(settings, quorum, min(getattr(settings, quorum), settings.replicas))
        create_bucket(self._client, part.name, settings)
        for count in put_values(self._client, part.name, self._confirmed(pairs), is_root=True):
            progress.advance(count)

    def _confirmed(self, items: Iterable[Any]) -> Iterator[Any]:
        for item in items:
            self._confirm()
            yield item


def room_for_groups(part: Part, parts: list[Part], nodes: int) -> int:
    """The groups that a keyspace can have on these nodes. Each keyspace gets one, and its share of the other room."""
    keyspaces = [(each.groups, min(each.replicas or DEFAULT_REPLICAS, nodes)) for each in parts if each.groups]
    free = (MAX_GROUPS - 1) * nodes - sum(replicas for _, replicas in keyspaces)
    wanted = sum((groups - 1) * replicas for groups, replicas in keyspaces)
    return min(1 + (part.groups - 1) * max(free, 0) // max(wanted, 1), MAX_FIRST_GROUPS)


def _fitted(part: Part, what: str, saved: int, room: int) -> int:
    if saved > room:
        report(f"warning: the {part.title} had {saved} {what}, but this cluster has room for {room}")
    return min(saved, room)
