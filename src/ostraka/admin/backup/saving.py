"""Saves a whole cluster: the default keyspace, the others as they were at its moment, the buckets, and the manifest.

Each save has its own file names, and only one can create the manifest. So saves to one location never mix.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import UNSET

from ostraka.admin.backup.buckets import bucket_lines, hint_warning, save_bucket
from ostraka.admin.backup.catalog import Backup
from ostraka.admin.backup.data_nodes import saved_data_nodes
from ostraka.admin.backup.holds import HistoryHolds
from ostraka.admin.backup.verifying import left_out
from ostraka.admin.clusters import cluster_of
from ostraka.admin.reporter import LOG, Reporter, receiving
from ostraka.api import etcd
from ostraka.api.services import AT_REVISION, KEYSPACE, UNCONFIRMED, VERSION, WITH_MOMENT
from ostraka.backup.complete.locations import Location, location_of
from ostraka.backup.complete.manifest import (
    FENCES_SETTING,
    FORMAT,
    MANIFEST,
    PART_FILE,
    SECOND_FORMAT,
    Manifest,
    Origin,
    Part,
    SavedSettings,
    size_and_digest,
)
from ostraka.backup.complete.moment import MOMENT_BUCKET, KeyspaceMoment, Moment
from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import lease_ttls, revision_of
from ostraka.backup.etcd_file.own_buckets import OBJECTS
from ostraka.client import Client
from ostraka.client.access import another_client, calls_of, wait_for
from ostraka.client.backup import NOT_CONFIRMED, download_backup
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.client.bucket_creation import LIST
from ostraka.database.cluster.keyspaces import MAX_SPLITS
from ostraka.database.mirror.actions import Phase
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import Side, settings_of
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.paths import spelling_doubt
from ostraka.system.whole_files import WholeFile

MAX_SPLIT_KEY_BYTES: Final = 512  # The saved beginning of a split key. All of them must fit into one request.

_LINEARIZABLE: Final = ((CONSISTENCY, Consistency.LINEARIZABLE.value),)  # Otherwise a snapshot may lag behind.
_LIST_KEYSPACES: Final = "/ostraka.v1.Keyspaces/List"
_NO_MOMENT: Final = "its keyspaces are from different moments, since not all nodes are upgraded"
_TAKEN: Final = f"this location has a backup already, with its {MANIFEST}: give a new one"


def save_backup(client: Client, location: str | Path, *, reporter: Reporter = LOG) -> Backup:
    """Save the client's cluster to a directory or `s3://BUCKET/PREFIX` that has no backup yet. It needs the role root.

    If sharded keyspaces or buckets fail, it saves the rest, and raises Refused: `Catalog` shows that incomplete backup.
    Raises NotExecuted if no backup was saved, ConfigurationError for a wrong location, or OutcomeUnknown.
    """
    storage, prefix = location_of(str(location)), f"ostraka-{secrets.token_hex(8)}-"
    if doubt := spelling_doubt(str(location), "the location"):
        raise ConfigurationError(f"{doubt}; no backup was saved")

    def file_name(part: Part, revision: int) -> str:
        return f"{prefix}{part.name}.{'jsonl' if part.kind == 'bucket' else 'db'}"

    _require_free(storage)
    try:
        endpoints = [] if isinstance(calls_of(client), QuorumCalls) else [_usable_endpoint(client)]
        with another_client(client, endpoints, keyspace="") as member:
            manifest = ClusterSave(member, storage, file_name, reporter).run()
        _require_free(storage)
    except BaseException as error:
        _delete_parts(storage, lambda name: name.startswith(prefix))
        if isinstance(error, NotExecuted | OutcomeUnknown | OSError):
            raise NotExecuted(f"no backup was saved: {error}") from error
        raise
    for part in manifest.parts:
        part.id = 0  # The first format has none.
    try:
        storage.create(MANIFEST, manifest.encode())
    except FileExistsError:
        raise Refused(f"no backup was saved: {_TAKEN}") from None
    except OSError as error:
        raise OutcomeUnknown(f"{error}; `ostraka backup verify` shows if the backup was saved") from error
    _delete_parts(storage, lambda name: not name.startswith(prefix))  # They are left from saves that were killed.
    backup = Backup(f"{str(location).rstrip('/')}/{MANIFEST}", storage, manifest.sealed())
    if backup.missing:
        raise Refused(backup._incompleteness())
    return backup


def _require_free(location: Location) -> None:
    if MANIFEST in location.names():
        raise Refused(_TAKEN)


def _delete_parts(location: Location, is_unused: Callable[[str], bool]) -> None:
    with suppress(OSError):  # They only take space, and a user who saves backups often may not delete any.
        for name in location.names():
            if PART_FILE.fullmatch(name) and is_unused(name):
                location.delete(name)


def _usable_endpoint(cluster: Client) -> str:
    """The first endpoint that runs this version, reaches a majority, and has all data."""
    failures = []
    for endpoint in cluster.endpoints:
        with another_client(cluster, [endpoint], keyspace="") as client:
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
    """The save of all parts, for `save_backup` and for scheduled backups. The caller stores the manifest."""

    _metadata: tuple[tuple[str, str], ...] = _LINEARIZABLE  # The metadata of each snapshot request.

    def __init__(
        self, client: Client, location: Location, name: Callable[[Part, int], str], reporter: Reporter
    ) -> None:
        """`name` names the file of a part with a revision."""
        self.is_empty = False  # True if the cluster has never had data.
        self._client: Final = client
        self._location: Final = location
        self._name: Final = name
        self._reporter: Final = reporter
        self._listed: dict[str, int] = {}  # The id of each sharded keyspace.
        self._states: dict[str, KeyspaceMoment | str] = {}  # As in a `Moment`. The revision 0 means the newest one.
        self._parts: Final[list[Part]] = []
        self._missing: Final[dict[str, str]] = {}
        self._settings: Final[dict[str, dict[str, Any]]] = {}

    def run(self) -> Manifest:
        """Save all parts.

        Raises OstrakaError or OSError if the default keyspace fails, since it has the users of all parts.
        """
        client, began = self._client, datetime.now(UTC)
        origin = Origin(cluster_of(client))
        if isinstance(calls := calls_of(client), QuorumCalls):  # PBFT has no other parts.
            self._save(Part("default", "default", ""), partial(_write_certified, client, calls))
            return Manifest(FORMAT, began, datetime.now(UTC), self._parts, origin=origin)
        self._listed, holds = _keyspace_ids(client), HistoryHolds(client._wrapped)
        try:
            self._began_at(wait_for(client, holds.begin(*self._listed)))
            self._save_default(Part("default", "default", ""))
            for name in sorted(self._states):
                self._try(part := Part("keyspace", name, ""), self._save_keyspace)
                wait_for(client, holds.end(name))
                if part.title in self._missing and _is_loading(client, name):  # Its source has the keys.
                    del self._missing[part.title]
                    origin.loading.append(name)
                    self._reporter.warn(left_out(name))
        finally:
            wait_for(client, holds.end())
        for bucket in client.call(LIST, etcd.BucketListRequest()).buckets:
            self._try(Part("bucket", bucket.name, "", id=bucket.id), partial(self._save_bucket, bucket))
        version = SECOND_FORMAT if self._missing else FORMAT
        origin.leader_zones = {
            name: settings["leader_zones"] for name, settings in self._settings.items() if "leader_zones" in settings
        }
        return Manifest(
            version,
            began,
            datetime.now(UTC),
            self._parts,
            missing=self._missing or UNSET,
            origin=origin,
            settings=SavedSettings(self._settings) if self._settings else UNSET,
            data_nodes=saved_data_nodes(client) if self._parts[1:] else UNSET,
        )

    def _began_at(self, revisions: dict[str, int]) -> None:
        """Gets the result of `HistoryHolds.begin`, before any key is read."""

    def _try(self, part: Part, save: Callable[[Part], None]) -> None:
        self.is_empty = False
        try:
            save(part)
        except (OstrakaError, OSError) as error:
            self._missing[part.title] = str(error)

    def _save_default(self, part: Part) -> None:
        self._save(part, partial(self._write_default, self._client))

    def _save_keyspace(self, part: Part) -> None:
        self._save(part, partial(self._write_keyspace, self._client))

    def _save_bucket(self, bucket: Any, part: Part) -> None:
        self._save(part, partial(self._write_bucket, self._client, bucket))

    def _save(self, part: Part, write: Callable[[Part, Path], int]) -> None:
        """Save one part. `write` writes the file, completes the part's settings, and returns its revision."""
        self._reporter.say(f"saving the {part.title}")
        with self._location.staging() as directory:
            path = directory / f"{self._name(part, 0)}.new"
            try:
                part.file = self._name(part, write(part, path))
                part.size, part.sha256 = size_and_digest(path)
                self._location.store(path, part.file, self._reporter.progress("uploaded", part.size, "bytes"))
            finally:
                path.unlink(missing_ok=True)
        self._parts.append(part)

    def _write_default(self, client: Client, part: Part, path: Path) -> int:
        file = self._download(client, path, (WITH_MOMENT, "1"))
        if not self._take_moment(dict(file.rows(MOMENT_BUCKET)).get(b"moment", b"")):
            return self._write_default(client, part, path)
        revision = revision_of(file)
        self.is_empty = revision == 1 and not any(file.rows(OBJECTS))
        return revision

    def _take_moment(self, moment: bytes) -> bool:
        """Note the keyspaces at the default one's snapshot. False: they are not known, so it must be repeated."""
        if moment:
            self._states = msgspec.msgpack.decode(moment, type=Moment).keyspaces
        elif (listed := _keyspace_ids(self._client)) != self._listed:  # The first one may be older than the snapshot.
            self._listed = listed
            return False
        elif listed:
            self._states = {name: KeyspaceMoment(number, 0, {}) for name, number in listed.items()}
            self._reporter.warn(_NO_MOMENT)
        return True

    def _state_of(self, part: Part) -> KeyspaceMoment:
        state = self._states[part.name]
        if isinstance(state, str):
            raise NotExecuted(state)
        return state

    def _write_keyspace(self, client: Client, part: Part, path: Path) -> int:
        state = self._state_of(part)
        part.id, metadata = state.id, [(AT_REVISION, str(state.revision))] if state.revision else []
        with another_client(client, keyspace=part.name) as inner:
            file = self._download(inner, path, *metadata)
        part.splits = self._describe(part)
        part.leases = state.leases if state.revision else dict(lease_ttls(file))
        return revision_of(file)

    def _describe(self, part: Part) -> list[bytes]:
        """Note the settings of a keyspace whose keys were just read by its name. Returns its split keys."""
        described = self._client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=part.name))
        if described.keyspace.id != part.id:
            raise Refused("it was deleted and created again meanwhile")
        part.groups, part.replicas = described.keyspace.data_groups, described.keyspace.replicas
        settings = settings_of(described.keyspace)
        with suppress(Refused):  # A cluster that is not upgraded has no fences.
            if fences := _mirror_status(self._client, part.name).fences:
                settings[FENCES_SETTING] = list(fences)
        if settings:
            self._settings[part.name] = settings
        return _splits(described.ranges)

    def _write_bucket(self, client: Client, bucket: Any, part: Part, path: Path) -> int:
        saved_keys = 0

        def on_keys(count: int) -> None:
            nonlocal saved_keys
            saved_keys += count
            if not self._has_space(path.parent, 0):  # No backup may go for a file that still would not fit.
                rest = islice(bucket_lines(client, bucket), 1 + saved_keys, None)
                self._require_space(path.parent, sum(map(len, rest)))
            advance(count)

        if warning := hint_warning(client, bucket):
            self._reporter.warn(warning)
        advance = self._reporter.progress("read", 0, "keys")
        save_bucket(client, bucket, path, on_keys=on_keys)
        return 0

    def _download(self, client: Client, path: Path, *metadata: tuple[str, str]) -> BboltFile:
        def on_data(size: int, remaining: int) -> None:
            self._require_space(path.parent, remaining)
            new.sync_evenly()
            report(size, remaining)

        with WholeFile(path) as new, receiving(self._reporter) as report:
            trailers = wait_for(client, download_backup(calls_of(client), new.file, on_data, self._metadata + metadata))
            new.finish()
        if UNCONFIRMED in trailers:
            self._reporter.warn(NOT_CONFIRMED)
        return BboltFile(path)

    def _has_space(self, directory: Path, size: int) -> bool:
        """True if `_require_space` would do nothing."""
        return True

    def _require_space(self, directory: Path, size: int) -> None:
        """Check the free space while a file grows, for its remaining bytes as far as they are known. Raises OSError."""


def _is_loading(client: Client, keyspace: str) -> bool:
    with suppress(OstrakaError):
        return bool(_mirror_status(client, keyspace).phase == Phase.LOADING)
    return False


def _mirror_status(client: Client, keyspace: str) -> Any:
    return wait_for(client, Side(calls_of(client)).in_keyspace(keyspace).read_status())


def _write_certified(client: Client, calls: QuorumCalls, part: Part, path: Path) -> int:
    from ostraka.admin.backup.certified import save_certified  # Only for PBFT: it imports all the database code.

    wait_for(client, save_certified(calls, path))
    return revision_of(BboltFile(path))


def _keyspace_ids(client: Client) -> dict[str, int]:
    return {
        keyspace.name: keyspace.id for keyspace in client.call(_LIST_KEYSPACES, etcd.KeyspaceListRequest()).keyspaces
    }


def _splits(ranges: Any) -> list[bytes]:
    """The first keys of the ranges: as many as the request for a new keyspace can have, evenly spread."""
    keys = sorted({key_range.key[:MAX_SPLIT_KEY_BYTES] for key_range in ranges} - {b""})
    return keys[:: max(len(keys) - 1, 0) // MAX_SPLITS + 1]
