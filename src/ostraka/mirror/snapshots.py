"""Loads a snapshot of the source into a mirror, which may already have an older state, or a part of one."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice, repeat
from math import ceil
from typing import Final

from msgspec.structs import replace

from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import changes, lease_ttls
from ostraka.backup.etcd_file.key_rows import read_pair, stored_pair, whole_revisions
from ostraka.backup.etcd_file.own_buckets import with_keyspace_permissions
from ostraka.backup.etcd_file.users import read_users
from ostraka.client.backup import download_backup
from ostraka.database.commands import KeyValue
from ostraka.database.mirror.actions import Load, Loaded, Phase, SetLeases, SetUsers
from ostraka.database.mirror.steps import OTHER_HISTORY
from ostraka.errors import NotExecuted, Refused
from ostraka.mirror.clusters import FIRST_PART_BYTES, Source, Target
from ostraka.mirror.deletions import MAX_LISTED_DELETIONS, send_changes
from ostraka.system.files import path_of_temporary

BATCH_CHANGES: Final = 500  # Changes or leases in one action, unless one revision has more.
ENCODING_BYTES: Final = 64 << 10  # The part of a step that is left for all but keys and values.


class SourceSnapshot:
    """The content of a snapshot. All methods raise Corruption."""

    def __init__(self, file: BboltFile) -> None:
        self._file: Final = file
        meta = dict(self._file.rows(b"meta"))
        self.compact_revision: Final = max(
            int.from_bytes(meta.get(name, b"")[:8], "big") for name in (b"scheduledCompactRev", b"finishedCompactRev")
        )
        self.revision = max(self.compact_revision, 1)  # It is final once `pairs` has ended.

    def pairs(self) -> Iterator[KeyValue]:
        """The history, in order."""
        for name, value in self._file.rows(b"key"):
            pair = read_pair(self._file, name, value)
            self.revision = max(self.revision, pair.mod_revision)
            if pair.key:
                yield pair

    async def pairs_after(self, revision: int) -> Iterator[KeyValue]:
        """The history after this revision. A thread skips the older changes, which may take seconds."""
        later = (pair for pair in self.pairs() if pair.mod_revision > revision)
        return chain(await asyncio.to_thread(list, islice(later, 1)), later)

    def deleted_at_compaction(self) -> set[bytes]:
        """The keys whose history begins with their deletion at the compact revision, if there are many."""
        prefix = self.compact_revision.to_bytes(8, "big")
        rows = [row for row in self._file.rows(b"key") if row[0].startswith(prefix)] if self.compact_revision else []
        keys = {change.pair.key for change in changes(self._file, iter(rows)) if change.is_deletion}
        if len(keys) <= MAX_LISTED_DELETIONS:
            return set()
        return keys.difference(pair.key for pair in self.pairs() if pair.mod_revision < self.compact_revision)

    def ttls(self) -> list[tuple[int, int]]:
        return lease_ttls(self._file)

    def users(self) -> SetUsers:
        auth, roles, users = [list(self._file.rows(name)) for name in (b"auth", b"authRoles", b"authUsers")]
        return SetUsers(*read_users(self._file, auth, roles, users))

    def whole_users(self) -> SetUsers:
        """The same, with the permissions for sharded keyspaces."""
        users = self.users()
        return replace(users, roles=with_keyspace_permissions(self._file, users.roles))

    def keys_at(self, revision: int) -> dict[bytes, tuple[int, int | None]]:
        """The keys that are known to have existed at this revision, which may be compacted.

        Each has its create revision, and the hash of its pair at that time; None if only later versions remain.
        """
        keys: dict[bytes, tuple[int, int | None]] = {}
        for pair in self.pairs():
            if pair.mod_revision > revision:
                if pair.version and pair.create_revision <= revision:
                    keys.setdefault(pair.key, (pair.create_revision, None))
            elif pair.version:
                keys[pair.key] = pair.create_revision, hash(pair)
            else:
                keys.pop(pair.key, None)
        return keys


async def download(source: Source) -> SourceSnapshot:
    """Fetch a snapshot. Its file has no name, so a killed copier leaves no secrets behind."""
    with tempfile.TemporaryFile() as file:
        await download_backup(source.calls, file)
        file.flush()
        await source.read_revision()  # A snapshot has no cluster id, so check that the source is still the same.
        await source.read_status()
        return SourceSnapshot(BboltFile(path_of_temporary(file)))


async def load(snapshot: SourceSnapshot, target: Target) -> None:
    """Bring the mirror to the snapshot's state."""
    current = target.revision
    deleted = await _deleted_keys(snapshot, target) if current > 1 else []
    if target.keyspace:
        await target.send(Load([], 0))
    else:
        await target.send(snapshot.whole_users())  # First, since they protect the keys.
    await send_leases(target, snapshot.ttls(), [])
    # Only keys that exist can be deleted as ranges, in steps. So those of a large deletion get a placeholder.
    compacted = snapshot.compact_revision
    doomed = await asyncio.to_thread(snapshot.deleted_at_compaction) if current < compacted else set()
    added = {key: 0 for key in deleted if key not in doomed}
    added |= dict.fromkeys(sorted(doomed.difference(deleted)) if current + 1 < compacted else (), 1)
    pairs = _with_hidden_changes(await snapshot.pairs_after(current), added, current + 1, compacted)
    for part in batches(pairs, target):
        await send_changes(target, Load(part, snapshot.compact_revision))
    await target.send(Loaded(snapshot.revision, snapshot.compact_revision))


def _with_hidden_changes(
    pairs: Iterable[KeyValue], versions: dict[bytes, int], first: int, compacted: int
) -> Iterator[KeyValue]:
    """Add deletions (version 0) and empty values (version 1) at revisions that no client can read.

    They are spread over the compacted revisions from `first` on, since one large revision would stall the members.
    """
    together = max(BATCH_CHANGES, ceil(len(versions) / max(compacted - first, 1)))
    added = (
        (KeyValue(key, first if version else 0, first + index // together, version, b""), True)
        for index, (key, version) in enumerate(versions.items())
    )
    waiting = set(versions)
    for pair, is_added in merge(added, zip(pairs, repeat(False)), key=lambda item: item[0].mod_revision):
        if not is_added or pair.key in waiting:  # Otherwise a later version has replaced the key already.
            yield pair
        waiting.discard(pair.key)


async def _deleted_keys(snapshot: SourceSnapshot, target: Target) -> list[bytes]:
    """The mirror's keys that have left no trace in the snapshot. Raises Refused if the two contradict each other."""
    expected = await asyncio.to_thread(snapshot.keys_at, target.revision)
    if snapshot.revision < target.revision or snapshot.compact_revision < target.status.compact_revision:
        raise NotExecuted("the snapshot came from a member that lags behind")
    deleted = []
    async for _, _, page in target.pages():
        for pair in page.kvs:
            state = expected.pop(pair.key, None)
            digest = hash(stored_pair(pair, pair.mod_revision, False))
            if state is None and snapshot.compact_revision > target.revision:
                deleted.append(pair.key)
            elif state not in ((pair.create_revision, None), (pair.create_revision, digest)):
                raise other_history()
    if expected and target.status.phase != Phase.LOADING:
        raise other_history()
    return deleted


def other_history() -> Refused:
    return Refused(OTHER_HISTORY.message.removeprefix("ostraka: "))


async def send_leases(target: Target, ttls: list[tuple[int, int]], ended: list[int]) -> None:
    for start in range(0, max(len(ttls), len(ended)), BATCH_CHANGES):
        await target.send(SetLeases(ttls[start : start + BATCH_CHANGES], ended[start : start + BATCH_CHANGES]))


def batches(pairs: Iterable[KeyValue], target: Target | None = None, scale: int = 1) -> Iterator[list[KeyValue]]:
    """Divide changes into lists of whole revisions, each for one step. An action in several parts is written twice.

    `scale` multiplies `BATCH_CHANGES`.
    """

    def byte_limit() -> int:
        return (FIRST_PART_BYTES if target is None else target.part_bytes) - ENCODING_BYTES

    return whole_revisions(pairs, scale * BATCH_CHANGES, byte_limit)
