"""The deletion of regular backups. A cluster deletes only in its own series, and nothing that a copy of it may need.

Evidence: tests/backup/test_series.py, tests/backup/test_series_model.py.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from ostraka.backup.whole.branches import is_in_past
from ostraka.backup.whole.links import Chains, chain_of
from ostraka.backup.whole.locations import Location, in_parallel
from ostraka.backup.whole.manifest import Manifest, Part
from ostraka.backup.whole.names import INCOMPLETE, RETIRED, UNFINISHED, WHOLE, backup_of, files_by_backup, time_of
from ostraka.backup.whole.survey import Survey, survey
from ostraka.database.commands import Series


class Retention:
    """The deletions of one save. Each method raises OSError."""

    def __init__(self, location: Location, series: Series, backup: str, found: Survey) -> None:
        """`series`: the record of the save with the name `backup`. Before the upgrade, it has only `earlier`."""
        self.found = found
        self._location: Final = location
        self._series: Final = series
        self._backup: Final = backup
        self._markers: dict[str, bytes] = {}  # The content of each file `UNFINISHED`, by its backup.
        self._is_current = False  # True if the last `look` has succeeded, and `found` has all deletions.

    def look(self) -> None:
        """Read the location again. Listings are costly, so the deletion of backups uses the last one."""
        self._is_current = False
        self.found = survey(self._location, self.found)
        self._is_current = True
        self._markers = {}
        for name in self.found.names:
            if name.endswith(UNFINISHED):
                with suppress(OSError):  # Its save has just ended, or it is another user's.
                    self._markers[name.removesuffix(UNFINISHED)] = self._location.read(name)

    def is_own(self, name: str, manifest: Manifest) -> bool:
        series = self._series
        if not (manifest.name or manifest.parts[0].file).startswith(backup_of(name)):  # Somebody has copied a manifest.
            return False
        if manifest.series:
            return manifest.series.id == series.id and series.includes(manifest.series)
        # A cluster's first series takes over its backups from before the upgrade.
        return series.parent is None and backup_of(name) in (*series.earlier, self._backup)

    def _deletable(self) -> dict[str, Manifest]:
        """The readable backups that this save may delete, the oldest first."""
        if not self._is_current:
            self.look()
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
        self.look()
        files = files_by_backup(self.found.names)
        for backup, marker in self._markers.items():
            if not self._has_ended(marker, disk) or (is_running and backup == self._backup):
                continue
            if self.found.names.isdisjoint([backup + WHOLE, backup + INCOMPLETE]):
                for name in {*files.get(backup, ())} - {backup + UNFINISHED} - self._needed_links():
                    self._location.delete(name)
                self._is_current = False
            self._location.delete(backup + UNFINISHED)

    def _needed_links(self) -> set[str]:
        """The files that manifests need. A link may outlast its own manifest."""
        bases = Chains(self.found.names).bases
        return {*bases.values(), *[part.file for each in self.found.manifests.values() for part in each.parts]}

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
        spared = _unexpired_of_other_kind(own)
        if not is_settled:
            older = {name: each for name, each in own.items() if each.past.writer != self._series.writer}
            own = {name: each for name, each in own.items() if name not in older}
            if older and (last := [*older.values()][-1].series):
                self._keep(older, max(keep, last.keep), spared)
        self._keep(own, keep, spared)

    def _keep(self, backups: dict[str, Manifest], keep: int, spared: set[str]) -> None:
        names = list(backups)
        whole, incomplete = _by_kind(backups)
        too_old = names[: names.index(whole[-keep])] if len(whole) >= keep else []
        chosen = [name for name in dict.fromkeys(too_old + incomplete[:-keep]) if backup_of(name) != self._backup]
        chosen = [name for name in chosen if name not in spared]
        self._delete({name: _replaced_parts(backups[name], backups[names[-1]]) for name in chosen})

    def _delete(self, backups: dict[str, list[Part]]) -> None:
        self.found = delete_backups(self._location, backups, self.found)

    def size(self) -> int:
        """The bytes of the backups that this save may delete."""
        parts = _last_uses({name: each.parts for name, each in self._deletable().items()}, self.found)
        return sum(part.size for each in parts.values() for part in each)

    def make_room(self, size: float, only_if_enough: bool, is_whole: Callable[[Manifest], bool] = bool) -> int:
        """Delete the oldest backups until `size` bytes are freed, but never the newest whole one. Returns the count."""
        own = self._deletable()
        whole, incomplete = _by_kind(own)
        intact = next(([name] for name in reversed(whole) if is_whole(own[name])), [])
        names = [name for name in own if whole and name not in whole[-1:] + incomplete[-1:] + intact]
        parts = _last_uses({name: _replaced_parts(own[name], own[whole[-1]]) for name in names}, self.found)
        count = 0
        for number, name in enumerate(names, 1):
            if size > 0 and parts[name]:  # Only the last backup of a chain frees its space.
                size -= sum(part.size for part in parts[name])
                count = number
        if size > 0 and only_if_enough:
            return 0
        self._delete({name: parts[name] for name in names[:count]})
        return count


def delete_backups(location: Location, backups: dict[str, list[Part]], found: Survey) -> Survey:
    """Delete manifests in this order, with these of their parts. Returns what is left. Raises OSError."""
    if not backups:
        return found
    chains = Chains(found.names).files
    left = set(found.names)
    for manifest, parts in _last_uses(backups, found).items():
        files = [name for part in parts for name in chains.get(chain_of(part.file), [part.file])]
        in_parallel(location.delete, files)
        location.delete(manifest)  # After the parts, so that the next round continues after a crash.
        if backup_of(manifest) + RETIRED in found.names:
            location.delete(backup_of(manifest) + RETIRED)
        left.difference_update(files, [manifest, backup_of(manifest) + RETIRED])
    return Survey(left, {name: each for name, each in found.manifests.items() if name in left}, found.unreadable)


def _last_uses(backups: dict[str, list[Part]], found: Survey) -> dict[str, list[Part]]:
    """The parts whose files go with each of these backups. A chain goes as a whole, with its last manifest."""
    needed = {
        chain_of(part.file) for name, each in found.manifests.items() if name not in backups for part in each.parts
    }
    if found.unreadable:
        files = files_by_backup(found.names)
        needed.update(chain_of(file) for name in found.unreadable for file in files.get(backup_of(name), ()))
    freed = {}
    for name, parts in reversed(backups.items()):
        freed[name] = [part for part in parts if not part.chain or chain_of(part.file) not in needed]
        needed.update(chain_of(part.file) for part in parts)
    return dict(reversed(freed.items()))


def _unexpired_of_other_kind(backups: dict[str, Manifest]) -> set[str]:
    """The backups from before a switch of `--backup-incremental` that their own settings would still keep.

    Otherwise one member without the flag would cut a day to 24 minutes. Ages are sums of intervals, and need no clock.
    """
    newest_first = list(backups.items())[::-1]
    spared = set()
    age = 0
    for name, each in newest_first:
        if each.is_incremental != newest_first[0][1].is_incremental and age < each.past.keep * each.past.interval:
            spared.add(name)
        if not each.missing:
            age += each.past.interval
    return spared


def _record_in(marker: bytes) -> Series | None:
    try:
        return msgspec.json.decode(marker, type=Series)
    except (ValueError, RecursionError):
        return None


def _by_kind(backups: dict[str, Manifest]) -> tuple[list[str], list[str]]:
    """The whole backups, and the incomplete ones."""
    return [each for each in backups if each.endswith(WHOLE)], [each for each in backups if each.endswith(INCOMPLETE)]


def _replaced_parts(old: Manifest, new: Manifest) -> list[Part]:
    """The parts that a newer backup has, too. Any other file may be the last copy of a keyspace.

    Links are of no use without a manifest, so they never stay.
    """
    replaced = {(part.kind, part.id) for part in new.parts}
    return [part for part in old.parts if (part.kind, part.id) in replaced or part.chain]
