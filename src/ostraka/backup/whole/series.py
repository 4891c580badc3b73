"""The regular backups in a location. A backup with the name `MEMBER-20270131T235900Z` has these files:

    MEMBER-TIME.manifest.json          or MEMBER-TIME.incomplete.json, if it lacks a part
    MEMBER-TIME-REVISION.db            the default keyspace
    MEMBER@KEYSPACE-TIME-REVISION.db
    MEMBER@BUCKET-TIME.jsonl
    MEMBER-TIME.unfinished             during the save; it has the id of the member's data directory

Neither a name nor a cluster's id proves that a backup is an older one of the same data: a new cluster, or an older copy
of the disks, has those of the lost cluster. Only descent does. Each manifest lists the earlier backups that its member
knew, and a member begins with those that it has saved itself, or that a running member has named.

Evidence: tests/backup/test_series.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Final
from urllib.parse import quote

from ostraka.backup.whole.locations import Archived, Location
from ostraka.backup.whole.manifest import Manifest, Part, read_manifest
from ostraka.errors import StorageError

WHOLE: Final = ".manifest.json"
INCOMPLETE: Final = ".incomplete.json"
UNFINISHED: Final = ".unfinished"

_FILE: Final = re.compile(r"([^@]+)(?:@.+)?(-\d{8}T\d{6}Z)[-.].+")


def backup_name(member: str, time: datetime) -> str:
    return f"{quote(member, safe='')}-{time:%Y%m%dT%H%M%SZ}"


def file_name(backup: str, part: Part, revision: int) -> str:
    member, _, time = backup.rpartition("-")
    stem = backup if part.kind == "default" else f"{member}@{part.name}-{time}"
    return f"{stem}.jsonl" if part.kind == "bucket" else f"{stem}-{revision}.db"


def time_of(backup: str) -> str:
    return backup.rpartition("-")[2]


class Series:
    """The backups that a location had when this object was created. All methods raise OSError."""

    def __init__(self, location: Location) -> None:
        self._location: Final = location
        self.files: Final[dict[str, list[str]]] = {}  # By the name of their backup.
        self.unreadable: Final[set[str]] = set()  # The backups whose manifests were read in vain.
        for match in filter(None, map(_FILE.fullmatch, location.names())):
            self.files.setdefault(match[1] + match[2], []).append(match[0])

    def _having(self, suffix: str) -> list[str]:
        """The backups with such a file, the oldest first."""
        return sorted([each for each, files in self.files.items() if each + suffix in files], key=time_of)

    def _manifest(self, backup: str, ignored: type[OSError] = OSError) -> Manifest | None:
        for name in {backup + WHOLE, backup + INCOMPLETE}.intersection(self.files.get(backup, ())):
            with suppress(StorageError, ignored):
                return read_manifest(self._location, name)
            self.unreadable.add(backup)
        return None

    def ancestors(self, recorded: list[str], heard: Iterable[str]) -> list[str]:
        """The backups of this cluster's past: those of a record, those of other members, and their earlier ones."""
        known = {*recorded, *heard}
        for backup in known.difference(recorded):
            manifest = self._manifest(backup, Archived)  # A passing error must not cut the line of descent for good.
            known.update((manifest and manifest.earlier) or ())
        return sorted(known.intersection([*self._having(WHOLE), *self._having(INCOMPLETE)]))

    def delete_unfinished(self, owner: bytes) -> None:
        """Delete the remains of the saves of this data directory."""
        finished = {*self._having(WHOLE), *self._having(INCOMPLETE)}
        for backup in self._having(UNFINISHED):
            if backup not in finished:
                with self._location.reading(backup + UNFINISHED, lambda size: None) as path:
                    if path.read_bytes() != owner:
                        continue
                for name in set(self.files[backup]) - {backup + UNFINISHED}:
                    self._location.delete(name)
            self._location.delete(backup + UNFINISHED)

    def delete_old(self, name: str, new: Manifest, keep: int) -> None:
        """Keep this many whole backups among a new one and its ancestors. Incomplete ones never replace those.

        A backup with an unreadable manifest stays, and does not count.
        """
        # A later date shows that a clock is wrong, or was. The wrong one may be the present one.
        past = {each for each in (*(new.earlier or ()), name) if time_of(each) <= time_of(name)}
        own = {each: manifest for each in past if (manifest := self._manifest(each)) is not None}
        whole, incomplete = [[each for each in self._having(kind) if each in own] for kind in (WHOLE, INCOMPLETE)]
        oldest = time_of(whole[-keep]) if len(whole) >= keep else ""
        outdated = [each for each in incomplete if time_of(each) < oldest or each in incomplete[:-keep]]
        for backup in whole[:-keep] + outdated:
            if backup != name:
                self._delete(backup, _replaced_parts(own[backup], new))

    def size_of(self, own: Iterable[str]) -> int:
        """The bytes of these backups."""
        return sum(part.size for manifest in map(self._manifest, own) if manifest for part in manifest.parts)

    def make_room(self, own: Iterable[str], now: str, size: float, only_if_enough: bool) -> int:
        """Delete the oldest of these backups until `size` bytes are freed, but never the newest whole one.

        `now`: the name of the present backup. Returns the number of deleted backups.
        """
        past = {each for each in own if time_of(each) <= time_of(now)}
        whole, incomplete = [[each for each in self._having(kind) if each in past] for kind in (WHOLE, INCOMPLETE)]
        newest = self._manifest(whole[-1]) if whole else None
        chosen: dict[str, list[Part]] = {}
        for backup in sorted(whole[:-1] + incomplete[:-1], key=time_of):
            if size > 0 and newest is not None and (old := self._manifest(backup)) is not None:
                chosen[backup] = _replaced_parts(old, newest)
                size -= sum(part.size for part in chosen[backup])
        if size > 0 and only_if_enough:
            return 0
        for backup, parts in chosen.items():
            self._delete(backup, parts)
        return len(chosen)

    def _delete(self, backup: str, parts: list[Part]) -> None:
        for part in parts:
            self._location.delete(part.file)
        for name in {backup + WHOLE, backup + INCOMPLETE}.intersection(self.files[backup]):
            self._location.delete(name)  # It goes last, so that the next round continues after a crash.


def _replaced_parts(old: Manifest, new: Manifest) -> list[Part]:
    """The parts that a newer backup has, too. Any other file may be the last copy of a keyspace."""
    replaced = {(part.kind, part.id) for part in new.parts}
    return [part for part in old.parts if (part.kind, part.id) in replaced]
