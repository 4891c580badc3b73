"""The deletion of regular backups. A cluster deletes only in its own series, and nothing that a copy of it may need.

Evidence: tests/backup/test_series.py, tests/backup/test_series_model.py.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from ostraka.backup.whole.branches import is_in_past
from ostraka.backup.whole.locations import Location
from ostraka.backup.whole.manifest import Manifest, Part
from ostraka.backup.whole.names import INCOMPLETE, RETIRED, UNFINISHED, WHOLE, backup_of, files_by_backup, time_of
from ostraka.backup.whole.survey import Survey, survey
from ostraka.database.commands import Series


class Retention:
    """The deletions of one save. Each method looks at the location anew, and raises OSError."""

    def __init__(self, location: Location, series: Series, backup: str, found: Survey) -> None:
        """`series`: the record of the save with the name `backup`. Before the upgrade, it has only `earlier`."""
        self.found = found
        self._location: Final = location
        self._series: Final = series
        self._backup: Final = backup
        self._markers: dict[str, bytes] = {}  # The content of each file `UNFINISHED`, by its backup.

    def _look(self) -> None:
        self.found = survey(self._location, self.found)
        self._markers = {}
        for name in self.found.names:
            if name.endswith(UNFINISHED):
                with suppress(OSError):  # Its save has just ended, or it is another user's.
                    self._markers[name.removesuffix(UNFINISHED)] = self._location.read(name)

    def is_own(self, name: str, manifest: Manifest) -> bool:
        series = self._series
        if not manifest.parts[0].file.startswith(backup_of(name)):  # Somebody has copied a manifest.
            return False
        if manifest.series:
            return manifest.series.id == series.id and series.includes(manifest.series)
        # A cluster's first series takes over its backups from before the upgrade.
        return series.parent is None and backup_of(name) in (*series.earlier, self._backup)

    def _deletable(self) -> dict[str, Manifest]:
        """The readable backups that this save may delete, the oldest first."""
        self._look()
        own = [(name, each) for name, each in self.found.manifests.items() if self.is_own(name, each)]
        own.sort(key=lambda pair: (pair[1].past.number, time_of(pair[0])))
        if not self._series.id:
            # Only dates give an order. A later one shows that a clock is wrong, and it may be the present clock.
            return {name: each for name, each in own if time_of(name) <= time_of(self._backup)}
        twins = self._twins()
        return {name: each for name, each in own if not any(is_in_past(name, each, twin) for twin in twins)}

    def _twins(self) -> list[Series]:
        """The records of other saves, unless they say that they come from a restore or a copy.

        Their cluster may be the original, and this one its copy. So neither deletes the common past.
        """
        series = self._series
        others = [each.past for name, each in self.found.unretired.items() if not is_in_past(name, each, series)]
        others += [each for each in map(_record_in, self._markers.values()) if each and not series.includes(each)]
        return [each for each in others if each.id == series.id or not each.parent or each.parent.cause == "diverged"]

    def delete_unfinished(self, disk: bytes, is_running: bool) -> None:
        """Delete the remains of saves that have ended. `is_running`: this save has not."""
        self._look()
        files = files_by_backup(self.found.names)
        for backup, marker in self._markers.items():
            if not self._has_ended(marker, disk) or (is_running and backup == self._backup):
                continue
            if self.found.names.isdisjoint([backup + WHOLE, backup + INCOMPLETE]):
                for name in {*files.get(backup, ())} - {backup + UNFINISHED}:
                    self._location.delete(name)
            self._location.delete(backup + UNFINISHED)

    def _has_ended(self, marker: bytes, disk: bytes) -> bool:
        series, other = self._series, _record_in(marker)
        if other is None:
            return marker == disk and series.parent is None
        if other.id != series.id or not series.includes(other):
            return False
        # Another member may still be saving. Its files stay until its backup would be too old to keep.
        whole = [each for name, each in self.found.manifests.items() if self.is_own(name, each) and not each.missing]
        return other.member == series.member or sum(each.past.number > other.number for each in whole) >= series.keep

    def delete_old(self, keep: int, is_settled: bool) -> None:
        """Keep this many whole backups. Incomplete ones never replace those.

        `is_settled`: false while this writer is so new that a twin may not have noticed it. Then its backups replace
        only each other, and the older ones stay as their own writer would have kept them.
        """
        own = self._deletable()
        if not is_settled:
            older = {name: each for name, each in own.items() if each.past.writer != self._series.writer}
            own = {name: each for name, each in own.items() if name not in older}
            if older and (last := [*older.values()][-1].series):
                self._keep(older, max(keep, last.keep))
        self._keep(own, keep)

    def _keep(self, backups: dict[str, Manifest], keep: int) -> None:
        names = list(backups)
        whole, incomplete = _by_kind(backups)
        too_old = names[: names.index(whole[-keep])] if len(whole) >= keep else []
        for name in dict.fromkeys(too_old + incomplete[:-keep]):
            if backup_of(name) != self._backup:
                delete_backup(self._location, name, _replaced_parts(backups[name], backups[names[-1]]), self.found)

    def size(self) -> int:
        """The bytes of the backups that this save may delete."""
        return sum(part.size for each in self._deletable().values() for part in each.parts)

    def make_room(self, size: float, only_if_enough: bool) -> int:
        """Delete the oldest backups until `size` bytes are freed, but never the newest whole one. Returns the count."""
        own = self._deletable()
        whole, incomplete = _by_kind(own)
        chosen: dict[str, list[Part]] = {}
        for name, each in own.items():
            if size > 0 and whole and name not in whole[-1:] + incomplete[-1:]:
                chosen[name] = _replaced_parts(each, own[whole[-1]])
                size -= sum(part.size for part in chosen[name])
        if size > 0 and only_if_enough:
            return 0
        for name, parts in chosen.items():
            delete_backup(self._location, name, parts, self.found)
        return len(chosen)


def delete_backup(location: Location, manifest: str, parts: list[Part], found: Survey) -> None:
    """Delete a manifest and these of its parts. Raises OSError."""
    for part in parts:
        location.delete(part.file)
    location.delete(manifest)  # After the parts, so that the next round continues after a crash.
    if backup_of(manifest) + RETIRED in found.names:
        location.delete(backup_of(manifest) + RETIRED)


def _record_in(marker: bytes) -> Series | None:
    try:
        return msgspec.json.decode(marker, type=Series)
    except (ValueError, RecursionError):
        return None


def _by_kind(backups: dict[str, Manifest]) -> tuple[list[str], list[str]]:
    """The whole backups, and the incomplete ones."""
    return [each for each in backups if each.endswith(WHOLE)], [each for each in backups if each.endswith(INCOMPLETE)]


def _replaced_parts(old: Manifest, new: Manifest) -> list[Part]:
    """The parts that a newer backup has, too. Any other file may be the last copy of a keyspace."""
    replaced = {(part.kind, part.id) for part in new.parts}
    return [part for part in old.parts if (part.kind, part.id) in replaced]
