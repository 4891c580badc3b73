"""Saves a whole cluster: the default keyspace, the others as they were at its moment, the buckets, and the manifest.

Each save has its own file names, and only one can create the manifest. So saves to one location never mix.
"""

from __future__ import annotations

import argparse
import secrets
import shutil
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import UNSET

from ostraka.api import etcd
from ostraka.api.services import AT_REVISION, KEYSPACE, UNCONFIRMED, VERSION, WITH_MOMENT
from ostraka.backup.bbolt import BboltFile
from ostraka.backup.contents import lease_ttls, revision_of
from ostraka.backup.own_buckets import OBJECTS
from ostraka.backup.whole.locations import Location
from ostraka.backup.whole.manifest import FORMAT, MANIFEST, NEWEST_FORMAT, PART_FILE, Manifest, Part, size_and_digest
from ostraka.backup.whole.moment import MOMENT_BUCKET, KeyspaceMoment, Moment
from ostraka.cli.backup.certified import save_certified
from ostraka.cli.backup.holds import HistoryHolds
from ostraka.cli.backup.progress import Progress, in_keys, report
from ostraka.cli.commands.admin.bucket_backup import LIST, save_bucket
from ostraka.cli.connection import calls_of, open_client, wait_for
from ostraka.client import Client
from ostraka.client.backup import NOT_CONFIRMED, download_backup
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.database.cluster.keyspaces import MAX_SPLITS
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, Refused
from ostraka.files import WholeFile
from ostraka.model.consistency import CONSISTENCY, Consistency

MAX_SPLIT_KEY_BYTES: Final = 512  # The saved beginning of a split key. All of them must fit into one request.

_LINEARIZABLE: Final = ((CONSISTENCY, Consistency.LINEARIZABLE.value),)  # Otherwise a snapshot may lag behind.
_LIST_KEYSPACES: Final = "/ostraka.v1.Keyspaces/List"
_NO_MOMENT: Final = "its keyspaces are from different moments, since not all nodes are upgraded"
_TAKEN: Final = f"this location has a backup already, with its {MANIFEST}: give a new one"


def save_cluster(options: argparse.Namespace, location: Location) -> Manifest:
    """Raises NotExecuted if no backup was saved, or OutcomeUnknown."""
    prefix = f"ostraka-{secrets.token_hex(8)}-"

    def file_name(part: Part, revision: int) -> str:
        return f"{prefix}{part.name}.{'jsonl' if part.kind == 'bucket' else 'db'}"

    _require_free(location)
    try:
        endpoints = [] if options.cluster_keys else [_usable_endpoint(options)]
        manifest = ClusterSave(partial(open_client, options, endpoints), location, file_name).run()
        _require_free(location)
    except BaseException as error:
        _delete_parts(location, lambda name: name.startswith(prefix))
        if isinstance(error, NotExecuted | OutcomeUnknown | OSError):
            raise NotExecuted(f"no backup was saved: {error}") from error
        raise
    for part in manifest.parts:
        part.id = 0  # The first format has none.
    try:
        location.create(MANIFEST, manifest.encode())
    except FileExistsError:
        raise Refused(f"no backup was saved: {_TAKEN}") from None
    except OSError as error:
        raise OutcomeUnknown(f"{error}; `ostraka backup verify` shows if the backup was saved") from error
    _delete_parts(location, lambda name: not name.startswith(prefix))  # They are left from saves that were killed.
    return manifest


def _require_free(location: Location) -> None:
    if MANIFEST in location.names():
        raise Refused(_TAKEN)


def _delete_parts(location: Location, is_unused: Callable[[str], bool]) -> None:
    with suppress(OSError):  # They only take space, and a user who saves backups often may not delete any.
        for name in location.names():
            if PART_FILE.fullmatch(name) and is_unused(name):
                location.delete(name)


def _usable_endpoint(options: argparse.Namespace) -> str:
    """The first endpoint that runs this version, reaches a majority, and has all data."""
    failures = []
    for endpoint in options.endpoints:
        with open_client(options, [endpoint]) as client:
            try:
                _, trailers = client.call_with_trailers("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
                if VERSION not in trailers:  # Its snapshot would silently lack objects and permissions.
                    raise Refused(f"{endpoint} is etcd, or an older Ostraka: use `ostraka snapshot save`")
                # Its refusal names the role root. The port of a sharded keyspace refuses the metadata.
                client.call(_LIST_KEYSPACES, etcd.KeyspaceListRequest(), metadata=((KEYSPACE, "default"),))
                client.get(b"\0")
                return str(endpoint)
            except OstrakaError as error:
                failures.append(str(error))
    raise NotExecuted("; ".join(failures))


class ClusterSave:
    """The save of all parts, for the command and for regular backups. The caller stores the manifest."""

    def __init__(
        self, connect: Callable[..., Client], location: Location, name: Callable[[Part, int], str], spare: float = 0
    ) -> None:
        """`name` names the file of a part with a revision. `spare`: the part of the disk that must stay free."""
        self.is_empty = False  # True if the cluster has never had data.
        self.warnings: Final[list[str]] = []
        self._connect: Final = connect
        self._location: Final = location
        self._name: Final = name
        self._spare: Final = spare
        self._listed: dict[str, int] = {}  # The id of each sharded keyspace.
        self._states: dict[str, KeyspaceMoment | str] = {}  # As in a `Moment`. The revision 0 means the newest one.
        self._parts: Final[list[Part]] = []
        self._missing: Final[dict[str, str]] = {}

    def run(self) -> Manifest:
        """Raises OstrakaError or OSError if the default keyspace can't be saved: it has the users of all parts."""
        began = datetime.now(UTC)
        with self._connect() as client:
            if isinstance(calls := calls_of(client), QuorumCalls):  # PBFT has no other parts.
                self._save(Part("default", "default", ""), partial(_write_certified, client, calls))
                return Manifest(FORMAT, began, datetime.now(UTC), self._parts)
            self._listed, holds = _keyspace_ids(client), HistoryHolds(client._wrapped)
            try:
                wait_for(client, holds.begin(*self._listed))
                self._save(Part("default", "default", ""), partial(self._write_default, client))
                for name in sorted(self._states):
                    self._try(Part("keyspace", name, ""), partial(self._write_keyspace, client))
                    wait_for(client, holds.end(name))
            finally:
                wait_for(client, holds.end())
            for each in client.call(LIST, etcd.BucketListRequest()).buckets:
                self._try(Part("bucket", each.name, "", id=each.id), partial(self._write_bucket, client, each))
        version = NEWEST_FORMAT if self._missing else FORMAT
        return Manifest(version, began, datetime.now(UTC), self._parts, missing=self._missing or UNSET)

    def _try(self, part: Part, write: Callable[[Part, Path], int]) -> None:
        self.is_empty = False
        try:
            self._save(part, write)
        except (OstrakaError, OSError) as error:
            self._missing[part.title] = str(error)

    def _save(self, part: Part, write: Callable[[Part, Path], int]) -> None:
        """`write` writes the file, completes the part's settings, and returns its revision."""
        report(f"saving the {part.title}")
        with self._location.staging() as directory:
            path = directory / f"{self._name(part, 0)}.new"
            try:
                part.file = self._name(part, write(part, path))
                part.size, part.sha256 = size_and_digest(path)
                self._location.store(path, part.file, Progress("uploaded", part.size).advance)
            finally:
                path.unlink(missing_ok=True)
        self._parts.append(part)

    def _write_default(self, client: Client, part: Part, path: Path) -> int:
        file = self._download(client, path, (WITH_MOMENT, "1"))
        if rows := list(file.rows(MOMENT_BUCKET)):
            self._states = msgspec.msgpack.decode(rows[0][1], type=Moment).keyspaces
        elif (listed := _keyspace_ids(client)) != self._listed:  # The first one may be older than the snapshot.
            self._listed = listed
            return self._write_default(client, part, path)
        elif listed:
            self._states = {name: KeyspaceMoment(number, 0, {}) for name, number in listed.items()}
            self._warn(_NO_MOMENT)
        revision = revision_of(file)
        self.is_empty = revision == 1 and not any(file.rows(OBJECTS))
        return revision

    def _write_keyspace(self, client: Client, part: Part, path: Path) -> int:
        state = self._states[part.name]
        if isinstance(state, str):
            raise NotExecuted(state)
        part.id, metadata = state.id, [(AT_REVISION, str(state.revision))] if state.revision else []
        with self._connect(keyspace=part.name) as inner:
            file = self._download(inner, path, *metadata)
        described = client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=part.name))
        if described.keyspace.id != part.id:
            raise Refused("it was deleted and created again meanwhile")
        part.groups, part.replicas = described.keyspace.data_groups, described.keyspace.replicas
        part.splits, part.leases = _splits(described.ranges), state.leases if state.revision else dict(lease_ttls(file))
        return revision_of(file)

    def _write_bucket(self, client: Client, bucket: Any, part: Part, path: Path) -> int:
        def on_keys(count: int) -> None:
            self._require_space(path.parent, 0)
            progress.advance(count)

        progress = Progress("read", unit=in_keys)
        save_bucket(client, bucket, path, on_keys=on_keys)
        return 0

    def _download(self, client: Client, path: Path, *metadata: tuple[str, str]) -> BboltFile:
        def on_data(size: int, remaining: int) -> None:
            self._require_space(path.parent, remaining)
            new.sync_evenly()
            progress.advance(size, remaining)

        progress = Progress("received")
        with WholeFile(path) as new:
            trailers = wait_for(client, download_backup(calls_of(client), new.file, on_data, _LINEARIZABLE + metadata))
            new.finish()
        if UNCONFIRMED in trailers:
            self._warn(NOT_CONFIRMED)
        return BboltFile(path)

    def _warn(self, text: str) -> None:
        self.warnings.append(text)
        report(f"warning: {text}")

    def _require_space(self, directory: Path, size: int) -> None:
        if self._spare and (disk := shutil.disk_usage(directory)).free < (needed := size + self._spare * disk.total):
            raise OSError(
                f"the backup must leave {self._spare:.0%} of the disk free: this needs {int(needed) >> 20} MiB, and "
                f"{directory} has {disk.free >> 20} MiB; make room, or lower --backup-keep"
            )


def _write_certified(client: Client, calls: QuorumCalls, part: Part, path: Path) -> int:
    wait_for(client, save_certified(calls, path))
    return revision_of(BboltFile(path))


def _keyspace_ids(client: Client) -> dict[str, int]:
    return {each.name: each.id for each in client.call(_LIST_KEYSPACES, etcd.KeyspaceListRequest()).keyspaces}


def _splits(ranges: Any) -> list[bytes]:
    """The first keys of the ranges: as many as the request for a new keyspace can have, evenly spread."""
    keys = sorted({each.key[:MAX_SPLIT_KEY_BYTES] for each in ranges} - {b""})
    return keys[:: max(len(keys) - 1, 0) // MAX_SPLITS + 1]
