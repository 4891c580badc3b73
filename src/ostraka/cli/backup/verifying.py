"""Verifies a backup: reads all its files with the code of the restore."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ostraka.backup import bucket_file
from ostraka.backup.contents import open_backup, summary
from ostraka.backup.own_buckets import restored_objects, with_keyspace_permissions
from ostraka.backup.whole.locations import Location, location_of
from ostraka.backup.whole.manifest import MANIFEST, Part, read_manifest, size_and_digest
from ostraka.backup.whole.series import INCOMPLETE, WHOLE, Series
from ostraka.cli.backup.progress import Progress, in_keys, report
from ostraka.database.commands import encode
from ostraka.database.mirror.actions import MAX_ACTION_BYTES, Action, Load, LoadObjects
from ostraka.errors import Corruption, Refused, TooLarge
from ostraka.mirror.snapshots import SourceSnapshot, batches


class VerifiedBackup:
    """A backup whose files were all read without an error. All methods raise OstrakaError, OSError."""

    def __init__(self, text: str) -> None:
        """`text`: a backup's location or manifest, or a location of regular backups."""
        location, name = _find(text)
        self._location: Final = location
        self.counts: Final[dict[str, int]] = {}  # By the name of a part: its keys.
        self.revisions: Final[dict[str, int]] = {}  # By the name of a keyspace.
        names = location.names()
        if name not in names:
            raise Refused(f"this location has no {name}: it is no backup, or its save has not finished")
        self.manifest: Final = read_manifest(location, name)
        if missing := [part.file for part in self.manifest.parts if part.file not in names]:
            raise Corruption(f"the backup lacks {', '.join(missing)}: copy it again, or use another one")
        for part in self.manifest.parts:
            report(f"verifying the {part.title}")
            with self.reading(part) as path:
                if part.kind == "default":
                    self._read_default(part.name, path)
                elif part.kind == "keyspace":
                    found = summary(open_backup(path))
                    self.counts[part.name], self.revisions[part.name] = found.total_key, found.revision
                else:
                    _, self.counts[part.name] = bucket_file.check(path)

    @contextmanager
    def reading(self, part: Part) -> Iterator[Path]:
        """The file of a part, if it is still the saved one."""
        with self._location.reading(part.file, Progress("downloaded", part.size).advance) as path:
            if size_and_digest(path) != (part.size, part.sha256):
                raise Corruption(f"{part.file} is damaged: its SHA-256 is wrong; copy it again, or use another backup")
            yield path

    def _read_default(self, name: str, path: Path) -> None:
        file = open_backup(path)
        snapshot, progress = SourceSnapshot(file), Progress("read", unit=in_keys)
        self.users = snapshot.users()
        self.whole_roles = with_keyspace_permissions(file, self.users.roles)
        self.ttls = snapshot.ttls()
        _require_size(LoadObjects(list(restored_objects(file))), "the replicated objects")
        self.counts[name] = 0
        for pairs in batches(snapshot.present_pairs()):
            _require_size(Load(pairs, snapshot.compact_revision), "the keys of one revision")
            self.counts[name] += len(pairs)
            progress.advance(len(pairs))
        self.revisions[name] = max(summary(file).revision, 1)


def names_manifest(text: str) -> bool:
    return Path(text).name == MANIFEST or text.endswith((WHOLE, INCOMPLETE))


def _find(text: str) -> tuple[Location, str]:
    """The location of a backup, and the name of its manifest."""
    if names_manifest(text):
        return location_of(text.removesuffix(Path(text).name) or "."), Path(text).name
    location = location_of(text)
    series = Series(location)
    whole, incomplete = series.newest(WHOLE), series.newest(INCOMPLETE)
    if MANIFEST in location.names():
        if whole:
            report(f"warning: using {MANIFEST}; for the newest regular backup, give the path of {whole}")
        return location, MANIFEST
    if whole:
        report(f"using {whole}, the newest whole backup in {text}; for another one, give the path of its manifest")
    if incomplete:
        report(f"the newest incomplete backup is {incomplete}")
    return location, whole or incomplete or MANIFEST


def _require_size(action: Action, what: str) -> None:
    if len(encode(action)) > MAX_ACTION_BYTES:
        raise TooLarge(
            f"{what} exceed {MAX_ACTION_BYTES >> 20} MiB: restore the backup's files one by one, beginning with "
            "`ostraka snapshot restore`"
        )
