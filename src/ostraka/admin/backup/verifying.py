"""Verifies a backup: reads all its files with the code of the restore."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from ostraka.admin.reporter import Reporter
from ostraka.backup import bucket_file
from ostraka.backup.complete.manifest import Manifest, Part
from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import current_pairs, open_backup, revision_of
from ostraka.backup.etcd_file.key_rows import census
from ostraka.backup.etcd_file.own_buckets import restored_objects
from ostraka.database.commands import encode
from ostraka.database.mirror.actions import MAX_ACTION_BYTES, Action, Load, LoadObjects, SetUsers
from ostraka.errors import TooLarge
from ostraka.mirror.snapshots import SourceSnapshot, batches


class Contents(NamedTuple):
    """The facts about a backup that a restore needs before it loads the files."""

    users: SetUsers  # Without the permissions for sharded keyspaces.
    whole_users: SetUsers
    counts: dict[str, int]  # The keys of each part, by its title.
    revisions: dict[str, int]  # By the title of a keyspace.


def read_contents(
    manifest: Manifest, reading: Callable[[Part], AbstractContextManager[Path]], reporter: Reporter
) -> Contents:
    """Read all files of a backup. Raises OstrakaError, OSError."""
    counts, revisions = {}, {}
    for part in manifest.parts:
        if part.chain and part.chain.read_at:
            reporter.say(f"the {part.title} has the writes before {part.chain.read_at:%Y-%m-%d %H:%M:%S} UTC")
        reporter.say(f"verifying the {part.title}")
        with reading(part) as path:
            if part.kind == "bucket":
                _, counts[part.title] = bucket_file.check(path)
                continue
            file = open_backup(path)
            counts[part.title] = _count_keys(file, reporter.progress("read", 0, "keys"))
            revisions[part.title] = revision_of(file)
            snapshot = SourceSnapshot(file)
            snapshot.ttls()
            if part is manifest.parts[0]:
                _require_size(LoadObjects(list(restored_objects(file))), "the replicated objects")
                users = snapshot.users(), snapshot.whole_users()
    for name in manifest.origin.loading if manifest.origin else ():
        reporter.warn(left_out(name))
    return Contents(*users, counts, revisions)


def left_out(keyspace: str) -> str:
    return f"the backup lacks the keyspace {keyspace}, a mirror that was loading the keys of its source"


def _count_keys(file: BboltFile, advance: Callable[[int], None]) -> int:
    """Check that a restore can load all current keys, and count them."""
    counts = census(file, advance)
    if not counts.has_history and counts.largest_revision_bytes < MAX_ACTION_BYTES // 2:  # It fits in any encoding.
        return counts.changes
    count = 0
    for pairs in batches(current_pairs(file)):
        _require_size(Load(pairs, pairs[-1].mod_revision), "the keys of one revision")
        count += len(pairs)
    return count


def _require_size(action: Action, what: str) -> None:
    if len(encode(action)) > MAX_ACTION_BYTES:
        raise TooLarge(
            f"{what} exceed {MAX_ACTION_BYTES >> 20} MiB: restore the backup's files one by one, beginning with "
            "`ostraka snapshot restore`; `ostraka backup verify --extract DIR` writes them"
        )
