"""The deletion of scheduled backups. A cluster deletes only in its own series, and nothing that a copy of it may need.

This module finds the backups that a save may delete. `rules` chooses among them, and `files` deletes.

If daily backups of several days have the same chains, they go only after all older ones. If only some keyspaces are
idle, a new chain of theirs may thus wait for some days.

Evidence: tests/backup/test_series.py, tests/backup/test_series_model.py, tests/backup/test_retention_model.py.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from typing import Final

import msgspec

from ostraka.backup.complete.branches import is_in_past
from ostraka.backup.complete.links import chain_of
from ostraka.backup.complete.locations import Directory, Location
from ostraka.backup.complete.manifest import Manifest, Part
from ostraka.backup.complete.names import (
    COMPLETE,
    EVICTED,
    INCOMPLETE,
    REPLACED,
    UNFINISHED,
    backup_of,
    date_of,
    files_by_backup,
    time_of,
)
from ostraka.backup.complete.schedule import SeenBackups
from ostraka.backup.complete.series_time import DAY, times_of
from ostraka.backup.complete.survey import Survey, survey
from ostraka.backup.keeping.coverage import Coverage, shown
from ostraka.backup.keeping.files import ChainUses, beside_unreadable, delete_backups
from ostraka.backup.keeping.held_files import has_hard_links
from ostraka.backup.keeping.rules import Point, Rule, eviction_order, kept, protected
from ostraka.database.commands import Series


class Retention:
    """The deletions of one save, or of a pruning between two saves. Each method raises OSError."""

    def __init__(
        self, location: Location, series: Series, backup: str, found: Survey, rule: Rule, midnights: int = 0
    ) -> None:
        """`series`: the record of the save with the name `backup`. Before the upgrade, it has only `earlier`.

        `midnights`: see `BackupJob`.
        """
        self.found = found
        self.evicted = 0  # The number of backups that have gone for space.
        self._location: Final = location
        self._series: Final = series
        self._backup: Final = backup
        self._midnights: Final = midnights
        self._still_protected: set[str] | None = None  # The result of `unprotect`.
        self._asked_period: Final = rule.period
        self._rule: Final = _in_effect(rule, list(self.own().values()))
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

    def own(self) -> dict[str, Manifest]:
        """The readable backups of this series, the oldest first."""
        return backups_of(self._series, self.found, self._backup)

    def _deletable(self) -> dict[str, Manifest]:
        """The backups of this series that this save may delete."""
        if not self._is_current:
            self.look()
        own = self.own().items()
        if not self._series.id:
            # Only dates give an order. A later one shows that a clock is wrong, and it may be the current clock.
            return {name: backup for name, backup in own if time_of(name) <= time_of(self._backup)}
        twins = self._twins()
        return {name: backup for name, backup in own if not any(is_in_past(name, backup, twin) for twin in twins)}

    def _twins(self) -> list[Series]:
        """The records of other saves, unless they say that they come from a restore or a copy.

        Their cluster may be the original, and this one its copy. So neither deletes the common past.
        """
        series = self._series
        others = [backup.past for name, backup in self.found.unretired.items() if not is_in_past(name, backup, series)]
        others += [
            record for record in map(_record_in, self._markers.values()) if record and not series.includes(record)
        ]
        return [
            other for other in others if other.id == series.id or not other.parent or other.parent.cause == "diverged"
        ]

    def delete_unfinished(self, disk: bytes, is_running: bool) -> None:
        """Delete the remains of saves that have ended. `is_running`: this save has not."""
        self.look()
        files = files_by_backup(self.found.names)
        for backup, marker in self._markers.items():
            if not self._has_ended(marker, disk) or (is_running and backup == self._backup):
                continue
            if self.found.names.isdisjoint([backup + COMPLETE, backup + INCOMPLETE]):
                for name in {*files.get(backup, ())} - {backup + UNFINISHED} - self._needed_links():
                    self._location.delete(name)
                self._is_current = False
            self._location.delete(backup + UNFINISHED)

    def _needed_links(self) -> set[str]:
        """The files that manifests need. A link may outlast its own manifest."""
        bases = self.found.chains.bases
        return {*bases.values(), *[part.file for manifest in self.found.manifests.values() for part in manifest.parts]}

    def _has_ended(self, marker: bytes, disk: bytes) -> bool:
        series, other = self._series, _record_in(marker)
        if other is None:
            return marker == disk and series.parent is None
        if other.id != series.id or not series.includes(other):
            return False
        if other.member == series.member:
            return True
        # Another member may still be saving. Its files stay for a day, or until its backup would be too old to keep.
        later = [backup for backup in self.own().values() if not backup.missing and backup.past.number > other.number]
        if self._rule.period:
            times = times_of(later)
            return bool(times) and times[-1] - times[0] >= min(self._rule.period, DAY)
        return len(later) >= series.keep

    def _points(self, backups: dict[str, Manifest]) -> list[Point]:
        """With a period, a backup that lacks a file counts as incomplete, so that another one stands for its day."""

        def is_complete(backup: Manifest) -> bool:
            return not backup.missing and (not self._rule.period or self.found.has_files(backup))

        times = times_of(list(backups.values()))
        return [
            Point(name, time, is_complete(backup), backup.began.toordinal())
            for (name, backup), time in zip(backups.items(), times, strict=True)
        ]

    def delete_old(self, is_settled: bool) -> None:
        """Delete the backups that no rule keeps.

        `is_settled`: false while this writer is so new that a twin may not have noticed it. Then its backups replace
        only each other, and the older ones stay as their own writer would have kept them.
        """
        own = self._deletable()
        points = [point for point in self._points(own) if backup_of(point.name) + EVICTED not in self.found.names]
        staying = kept(points, self._rule)
        if not self._rule.period:
            staying |= _kept_by_own_settings(points, own)
        if not is_settled and (
            older := [point for point in points if own[point.name].past.writer != self._series.writer]
        ):
            last = own[older[-1].name]
            staying |= kept(older, self._rule) | kept(older, Rule(last.past.keep or len(older), last.period))
        spared = {point.name for point in staying} | beside_unreadable(self.found)
        names = [name for name in own if name not in spared and backup_of(name) != self._backup]
        self._delete({name: _replaced_parts(own[name], own[points[-1].name]) for name in names})
        for backup in [name.removesuffix(EVICTED) for name in self.found.names if name.endswith(EVICTED)]:
            if self.found.names.isdisjoint([backup + COMPLETE, backup + INCOMPLETE]):
                self._location.delete(backup + EVICTED)
        if self._backup + COMPLETE in self.found.names:
            for marker in self._replacements():
                self._location.delete(marker)

    def _delete(self, backups: dict[str, list[Part]]) -> None:
        self._is_current = False
        self.found = delete_backups(self._location, backups, self.found)
        self._is_current = True

    def _evict(self, backups: dict[str, list[Part]]) -> None:
        """Delete backups that the rule would keep. Without markers, a crash would leave them broken for days."""
        markers = [backup_of(name) + EVICTED for name in backups]
        for marker in markers:
            with suppress(OSError):  # It exists, or the disk is completely full.
                self._location.create(marker, b"")
        self._delete(backups)
        for marker in markers:
            self._location.delete(marker)

    def _evictable(self, is_restorable: Callable[[Manifest], bool]) -> dict[str, list[Part]]:
        """The backups that may go for space, in that order. The newest complete one and protected ones never do."""
        assert isinstance(self._location, Directory), "only a directory lacks space"
        directory = self._location.path
        own = self._deletable()
        complete, incomplete = _by_kind(own)
        if not complete:
            return {}
        with_files = (name for name in reversed(complete) if self.found.has_files(own[name]))
        intact = next(([name] for name in with_files if is_restorable(own[name])), [])
        spared = {*complete[-1:], *incomplete[-1:], *intact, *beside_unreadable(self.found)}
        spared.add(self._series.newest + COMPLETE)  # A running save continues it, even if a later one was not recorded.
        spared |= self._protected(own)
        spared |= {name for name in own if all(has_hard_links(directory / part.file) for part in own[name].parts)}
        names = [point.name for point in eviction_order(self._points(own), self._rule) if point.name not in spared]
        return {name: _replaced_parts(own[name], own[complete[-1]]) for name in names}

    def _protected(self, backups: dict[str, Manifest]) -> set[str]:
        """See `protected`. A backup that would not restore the data leaves its day to the next one."""
        assert isinstance(self._location, Directory), "only a directory lacks space"
        if self._still_protected is not None:
            return self._still_protected
        sizes = {}
        for point in self._points(backups):
            backup = backups[point.name]
            if point.is_complete and not backup.is_empty and self.found.has_files(backup):
                sizes[point] = _sizes_by_chain(backup)
        return {point.name for point in protected(sizes, self._rule, shutil.disk_usage(self._location.path).total)}

    def unprotect(self, size: int, is_restorable: Callable[[Manifest], bool]) -> None:
        """Let this save replace the oldest daily backups, one for each midnight, if `spare_size` then reaches `size`.

        Daily backups with the same chains count as one, since none of them frees its space alone.
        """
        own = self._deletable()
        complete, _ = _by_kind(own)
        if not complete or not self._midnights:
            return
        # A member that has just started counts a midnight even if it was down for a second.
        days = abs(date.fromisoformat(date_of(self._backup)).toordinal() - own[complete[-1]].began.toordinal())
        allowed = min(self._midnights, days) - len(self._replacements())
        before, staying = self._still_protected, self._protected(own)
        copies: dict[frozenset[str], list[str]] = {}
        for name in complete:
            if name in staying:
                copies.setdefault(frozenset(_sizes_by_chain(own[name])), []).append(name)
        by_age = [*copies.values()]
        # The oldest may be too small, as after an import. Then a later one goes, or the saves would wait for days.
        # But it must stand for only one day: the price is one day, and the oldest ones will soon be enough.
        single_days = [names for names in by_age[1:] if len({own[name].began.date() for name in names}) == 1]
        choices = [[names] for names in by_age[:1] + single_days] if allowed > 0 else []
        choices += [by_age[:count] for count in range(2, min(allowed, len(by_age)) + 1)]
        for choice in choices:
            self._still_protected = staying.difference(*choice)
            if self.spare_size(is_restorable) >= size:
                # Without markers, each retry of a save that fails later would replace another one.
                for names in choice:
                    self._note_replacement(names[0])
                return
        self._still_protected = before

    def _note_replacement(self, manifest: str) -> None:
        with suppress(FileExistsError):
            self._location.create(f"{REPLACED}{self._series.id}-{time_of(manifest)}", b"")

    def _replacements(self) -> list[str]:
        """A marker for each daily backup that this series has replaced since its last complete backup."""
        return [name for name in self.found.names if name.startswith(f"{REPLACED}{self._series.id}-")]

    def size(self) -> int:
        """An upper bound for the bytes of the series' files."""
        uses = ChainUses(self.found)
        return sum(uses.release(part) for backup in self.own().values() for part in backup.parts)

    def spare_size(self, is_restorable: Callable[[Manifest], bool]) -> int:
        """The most bytes that `free_up` can free."""
        evictable = self._evictable(is_restorable)
        uses = ChainUses(self.found)
        return sum(uses.release(part) for parts in evictable.values() for part in parts)

    def free_up(self, size: int, is_restorable: Callable[[Manifest], bool]) -> int:
        """Delete backups until their files have `size` bytes. Returns the bytes that they had."""
        evictable = self._evictable(is_restorable)
        uses = ChainUses(self.found)
        chosen: dict[str, list[Part]] = {}
        released = 0
        for name, parts in evictable.items():
            if released < size:
                chosen[name] = parts
                listed = sum(map(uses.release, parts))
                if self.found.has_files(self.found.manifests[name]):  # An interrupted deletion has freed them already.
                    released += listed
        # A backup whose links all stay for later ones costs nothing.
        chosen = {name: parts for name, parts in chosen.items() if not all(uses.is_needed(part.file) for part in parts)}
        self._evict(chosen)
        self.evicted += len(chosen)
        return released

    def pending_change(self) -> str:
        """A text for users while a shorter period waits."""
        if self._rule.period == self._asked_period:
            return ""
        return (
            f"--backup-retention is shortened from {shown(self._rule.period)} to {shown(self._asked_period)}, which "
            "deletes the older backups within a day"
        )

    def coverage(self, seen: SeenBackups | None) -> Coverage:
        return Coverage(self._series.id, self.own(), self._rule._replace(period=self._asked_period), seen)


def backups_of(series: Series, survey: Survey, running: str = "") -> dict[str, Manifest]:
    """The readable backups of a series, the oldest first. `running`: the name of the current save."""

    def is_own(name: str, manifest: Manifest) -> bool:
        if not (manifest.name or manifest.parts[0].file).startswith(backup_of(name)):  # Somebody has copied a manifest.
            return False
        if manifest.series:
            return manifest.series.id == series.id and series.includes(manifest.series)
        # A cluster's first series takes over its backups from before the upgrade.
        return series.parent is None and backup_of(name) in (*series.earlier, running)

    own = [(name, backup) for name, backup in survey.manifests.items() if is_own(name, backup)]
    own.sort(key=lambda pair: (pair[1].past.number, time_of(pair[0])))
    return dict(own)


def _in_effect(rule: Rule, backups: list[Manifest]) -> Rule:
    """The rule with the longest period that a backup of the last day has recorded.

    Each member deletes by its own flags. Without this delay, one with a mistyped or outdated period would delete
    the week as soon as it stands in for another, as in a rolling restart.
    """
    if not rule.period:
        return rule
    times = times_of(backups)
    recent = [backup.period for backup, time in zip(backups, times, strict=True) if times[-1] - time < DAY]
    return rule._replace(period=max([rule.period, *recent]))


def _kept_by_own_settings(points: list[Point], backups: dict[str, Manifest]) -> set[Point]:
    """The backups from before a switch of `--backup-incremental`, or to a count, that their own settings still keep.

    Otherwise one member without the flags would cut a week to 24 minutes.
    """
    staying: set[Point] = set()
    for point in points:
        backup, newest = backups[point.name], points[-1]
        is_other_kind = backup.is_incremental != backups[newest.name].is_incremental
        if newest.time - point.time < (backup.period or is_other_kind * backup.past.keep * backup.past.interval):
            staying.add(point)
    return staying


def _sizes_by_chain(backup: Manifest) -> dict[str, int]:
    """The bytes that a backup needs from the start of each chain or plain file."""
    return {chain_of(part.file) or part.file: part.size for part in backup.parts}


def _record_in(marker: bytes) -> Series | None:
    try:
        return msgspec.json.decode(marker, type=Series)
    except (ValueError, RecursionError):
        return None


def _by_kind(backups: dict[str, Manifest]) -> tuple[list[str], list[str]]:
    """The complete backups, and the incomplete ones."""
    return [backup for backup in backups if backup.endswith(COMPLETE)], [
        backup for backup in backups if backup.endswith(INCOMPLETE)
    ]


def _replaced_parts(old: Manifest, new: Manifest) -> list[Part]:
    """The parts that a newer backup has, too. Any other file may be the last copy of a keyspace.

    Links are of no use without a manifest, so they never stay.
    """
    replaced = {(part.kind, part.id) for part in new.parts}
    return [part for part in old.parts if (part.kind, part.id) in replaced or part.chain]
