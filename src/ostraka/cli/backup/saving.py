"""Saves a whole cluster: one part after the other, and then the manifest.

Each save has its own file names, and only one can create the manifest. So saves to one location never mix.
"""

from __future__ import annotations

import argparse
import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE, VERSION
from ostraka.backup.whole.locations import Location
from ostraka.backup.whole.manifest import FORMAT, MANIFEST, PART_FILE, Manifest, Part, size_and_digest
from ostraka.cli.backup.progress import Progress, in_keys, report
from ostraka.cli.commands.admin.bucket_backup import LIST, save_bucket
from ostraka.cli.connection import calls_of, open_client, wait_for
from ostraka.client import Client
from ostraka.client.backup import download_backup
from ostraka.database.cluster.keyspaces import MAX_SPLITS
from ostraka.errors import NotExecuted, NotSupported, OstrakaError, OutcomeUnknown, Refused
from ostraka.files import WholeFile
from ostraka.mirror.clusters import Source
from ostraka.model.consistency import CONSISTENCY, Consistency

MAX_SPLIT_KEY_BYTES: Final = 512  # The saved beginning of a split key. All of them must fit into one request.

_LINEARIZABLE: Final = ((CONSISTENCY, Consistency.LINEARIZABLE.value),)  # Otherwise a snapshot may lag behind.
_LIST_KEYSPACES: Final = "/ostraka.v1.Keyspaces/List"
_TAKEN: Final = f"this location has a backup already, with its {MANIFEST}: give a new one"


def save_cluster(options: argparse.Namespace, location: Location) -> Manifest:
    """Raises NotExecuted if no backup was saved, or OutcomeUnknown."""
    prefix, began = f"ostraka-{secrets.token_hex(8)}-", datetime.now(UTC)
    _require_free(location)
    try:
        with open_client(options, [_usable_endpoint(options)]) as client:
            parts = [_save_part(location, *each) for each in _parts(options, client, prefix)]
        _require_free(location)
    except BaseException as error:
        _delete_parts(location, lambda name: name.startswith(prefix))
        if isinstance(error, NotExecuted | OutcomeUnknown | OSError):
            raise NotExecuted(f"no backup was saved: {error}") from error
        raise
    manifest = Manifest(FORMAT, began, datetime.now(UTC), parts)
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


def _parts(options: argparse.Namespace, client: Client, prefix: str) -> Iterator[tuple[Part, Callable[[Path], object]]]:
    """Each part, with the function that writes its file. A part gets its settings after that."""
    keyspaces = client.call(_LIST_KEYSPACES, etcd.KeyspaceListRequest()).keyspaces
    buckets = client.call(LIST, etcd.BucketListRequest()).buckets
    yield Part("default", "default", f"{prefix}default.db"), partial(_download, client)
    for each in keyspaces:
        part = Part("keyspace", each.name, f"{prefix}{each.name}.db")
        with open_client(options, client.endpoints, each.name) as inner:
            yield part, partial(_download, inner)
            # A lease that has ended since then is missing. So the restore omits its keys, as the cluster has done.
            with suppress(NotSupported):  # It has no leases until all members are upgraded.
                leases = inner.call("/etcdserverpb.Lease/LeaseLeases", etcd.LeaseLeasesRequest()).leases
                part.leases = dict(wait_for(inner, Source(calls_of(inner)).ttls([lease.ID for lease in leases])))
        described = client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=each.name))
        if described.keyspace.id != each.id:
            raise Refused(f"the keyspace {each.name} was deleted and created again meanwhile: try again")
        part.groups, part.replicas, part.splits = each.data_groups, each.replicas, _splits(described.ranges)
    for each in buckets:
        write = partial(save_bucket, client, each, on_keys=Progress("read", unit=in_keys).advance)
        yield Part("bucket", each.name, f"{prefix}{each.name}.jsonl"), write


def _splits(ranges: Any) -> list[bytes]:
    """The first keys of the ranges: as many as the request for a new keyspace can have, evenly spread."""
    keys = sorted({each.key[:MAX_SPLIT_KEY_BYTES] for each in ranges} - {b""})
    return keys[:: max(len(keys) - 1, 0) // MAX_SPLITS + 1]


def _download(client: Client, path: Path) -> None:
    with WholeFile(path) as new:
        wait_for(client, download_backup(calls_of(client), new.file, Progress("received").advance, _LINEARIZABLE))
        new.finish()


def _save_part(location: Location, part: Part, write: Callable[[Path], object]) -> Part:
    report(f"saving the {part.title}")
    upload = Progress("uploaded")
    with location.writing(part.file, upload.advance) as path:
        write(path)
        part.size, part.sha256 = size_and_digest(path)
        upload.total = part.size
    return part
