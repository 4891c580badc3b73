"""Loads the keys of a snapshot into a keyspace of a running cluster.

A restore sends the steps of a mirror, for both kinds of keyspace. So keys keep their revisions, versions and leases,
and clients see no key before all are there. Only a keyspace that is open already gets ordinary writes.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from ostraka.admin.backup.comparing import have_same_rows
from ostraka.admin.bulk_puts import in_batches, put_all, put_with_leases
from ostraka.admin.reporter import LOG, Reporter
from ostraka.api import etcd
from ostraka.api.services import COPIER
from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import (
    by_creation,
    current_pairs,
    lease_ttls,
    newest_pairs,
    open_backup,
    summary,
    ttl_leases,
)
from ostraka.backup.restoring.revisions import next_revision
from ostraka.client import Client, Transaction
from ostraka.client.access import another_client, calls_of, wait_for
from ostraka.database.mirror.actions import OPEN, ClaimSharded, FailOver, Load, Loaded, MarkTtlLeases, Phase
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import Target
from ostraka.mirror.snapshots import BATCH_CHANGES, batches, send_leases

KEYSPACES: Final = "/ostraka.v1.Keyspaces"
CLOSED_CLUSTER_SCALE: Final = 8  # No client waits while the default keyspace is loaded, so its steps are larger.


def load_keys(client: Client, target: Target, file: BboltFile, ttls: Iterable[tuple[int, int]]) -> Iterator[int]:
    """Send the leases, and the keys that a claimed mirror lacks. Yields the number of keys after each step."""
    wait_for(client, send_leases(target, list(ttls), []))
    marked = ttl_leases(file)
    for start in range(0, len(marked), BATCH_CHANGES):
        wait_for(client, target.send(MarkTtlLeases(marked[start : start + BATCH_CHANGES])))
    for pairs in batches(current_pairs(file), target, 1 if target.keyspace else CLOSED_CLUSTER_SCALE):
        loaded = target.revision
        if missing := [pair for pair in pairs if pair.mod_revision > loaded]:
            wait_for(client, target.send(Load(missing, missing[-1].mod_revision)))
        yield len(pairs)


class ClosedKeyspace:
    """A sharded keyspace that was created as a mirror, and gets the keys of a snapshot."""

    def __init__(self, client: Client, name: str) -> None:
        self._client: Final = client
        self.target: Final = Target(calls_of(client)).in_keyspace(name)
        self.target.calls.metadata = (*self.target.calls.metadata, (COPIER, "1"))

    def load(self, source: int, file: BboltFile, ttls: Iterable[tuple[int, int]], revision: int) -> Iterator[int]:
        """Load a snapshot's keys. See `load_keys`. It continues an earlier load with the same `source`."""
        client, target = self._client, self.target
        status = wait_for(client, target.read_status())
        wait_for(client, target.begin(ClaimSharded(source, status.epoch + 1)))
        yield from load_keys(client, target, file, ttls)
        wait_for(client, target.send(Loaded(revision, revision)))

    def open(self) -> None:
        """Let clients in, and let the leases expire."""
        wait_for(self._client, self.target.begin(FailOver(next_revision(self.target.revision))))


def restore_keyspace(client: Client, name: str, file: str | os.PathLike[str], *, reporter: Reporter = LOG) -> int:
    """Restore a snapshot of any keyspace, or of etcd, as a new sharded keyspace. Returns the number of its keys.

    An existing keyspace must be empty, and gives the keys new revisions, unless it was created as a mirror.
    If the keyspace was restored from this snapshot before, and still has exactly its keys, it only warns.
    Raises OutcomeUnknown if a part was written; OstrakaError, OSError.
    """
    snapshot, closed = open_backup(Path(file)), ClosedKeyspace(client, name)
    totals, ttls = summary(snapshot), lease_ttls(snapshot)
    source, revision = totals.hash, max(totals.revision, 1)
    if not _is_closed_for(client, closed.target, source, reporter):
        with another_client(client, keyspace=name) as inner:
            status = closed.target.status
            was_loaded = status.phase in OPEN and status.source == source
            if inner.range(prefix="", limit=1).kvs and has_keys_of(inner, snapshot, 0 if was_loaded else revision):
                reporter.warn("the keyspace has exactly the keys of this snapshot already, so nothing was changed")
                return totals.total_key
            return _fill_open_keyspace(inner, name, snapshot, revision)
    advance = reporter.progress("wrote", totals.total_key, "keys")
    try:
        for count in closed.load(source, snapshot, ttls, revision):
            advance(count)
        closed.open()
    except (OstrakaError, OSError) as error:
        raise OutcomeUnknown(f"the restore was interrupted, so run it again. Its last request: {error}") from error
    return totals.total_key


def _is_closed_for(client: Client, target: Target, source: int, reporter: Reporter) -> bool:
    """True if the keyspace waits for this snapshot, or for any. A missing keyspace is created closed."""
    try:
        exists = not target.keyspace or wait_for(client, target.exists())
    except Refused:  # The user may only write some keys.
        return False
    wait_for(client, target.in_keyspace("").require_version())
    if not exists:
        client.call(f"{KEYSPACES}/Create", etcd.KeyspaceCreateRequest(name=target.keyspace, sharded=True, mirror=True))
        reporter.warn(
            f"a snapshot has no settings, so the keyspace {target.keyspace} gets the default replicas and groups, and "
            "no leader zones or permissions: see `ostraka keyspace update`. `ostraka backup restore` keeps them all"
        )
        return True
    status = target.status
    return bool(status.phase in (Phase.LOADING, Phase.FOLLOWING) and (not status.epoch or status.source == source))


def has_keys_of(client: Client, file: BboltFile, after: int = 0) -> bool:
    """True if the client's keyspace has exactly the snapshot's keys and values, all written after this revision."""
    saved = ((pair.key, pair.value, bool(pair.lease), True) for pair in newest_pairs(file))
    current = ((pair.key, pair.value, bool(pair.lease), pair.mod_revision > after) for pair in client.scan(prefix=""))
    return have_same_rows(saved, current)


def _fill_open_keyspace(client: Client, name: str, file: BboltFile, revision: int) -> int:
    count = 0
    try:
        for written in put_keys(client, name, file, dict(lease_ttls(file)), revision):
            count += written
    except OstrakaError as error:
        if not count:
            raise
        raise OutcomeUnknown(
            f"{error}; {count} keys of the backup were written before, so restore it into a new keyspace"
        ) from error
    return count


def put_keys(client: Client, name: str, file: BboltFile, ttls: dict[int, int], revision: int) -> Iterator[int]:
    """Fill the client's keyspace, which is open and empty, by ordinary writes. Yields the number of keys after each."""

    def require_empty(reader: Client | Transaction) -> None:
        if reader.range(prefix="", limit=1).kvs:
            raise Refused(f"the keyspace {name} has keys already: give a new name; nothing was written")

    require_empty(client)
    try:
        client.call(f"{KEYSPACES}/Raise", etcd.KeyspaceRaiseRequest(name=name, revision=next_revision(revision)))
    except Refused as error:
        reason = str(error).removesuffix("; nothing was done")
        raise Refused(
            f"the keys would get lower revisions than clients have seen, since {reason}: restore them with the role "
            "root, or copy them with `ostraka export` and `import`; nothing was written"
        ) from error
    # Of two restores at the same time, only one may begin.
    without_leases = ((pair.key, pair.value) for pair in newest_pairs(file) if not pair.lease)
    yield from put_all(client, in_batches(without_leases), require_empty)
    if ttls:
        yield from put_with_leases(client, ttls, by_creation(pair for pair in newest_pairs(file) if pair.lease in ttls))
