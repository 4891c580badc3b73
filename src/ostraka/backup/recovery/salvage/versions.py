"""Chooses the version of a damaged store (`storage.salvage.manifest`) that the log continues best."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from ostraka.buckets.state.store import last_record
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP, GroupId, Index
from ostraka.model.machine import TableView
from ostraka.model.placement import log_id
from ostraka.node.basics.state_location import (
    APPLIED,
    DESCRIPTORS,
    decode_meta,
    group_prefix,
    stored_descriptor,
    stored_since,
)
from ostraka.storage.log.segment import Record
from ostraka.storage.salvage.manifest import TableFile, Version, has_unlisted_files, read_versions
from ostraka.storage.salvage.readable_rows import DamagedFiles, ReadableRows
from ostraka.storage.stores import only_version
from ostraka.storage.table.backing import COMMON_FAMILY, PREFIX_BYTES, successor

GROUPS: Final = group_prefix(DEFAULT_GROUP)[:1]
"""The first byte of all groups' rows."""


class SurvivingLog:
    """The extent of a member's write-ahead log."""

    def __init__(self, runs: Sequence[Sequence[Record]], is_damaged: bool, first_index: Index) -> None:
        """`runs`: see `read_undamaged_records`. `first_index`: see `Birth.index`."""
        self._is_damaged: Final = is_damaged
        self._first_index: Final = first_index
        self.has_lost_end: Final = is_damaged and not runs[-1]
        self._first: Final[dict[GroupId, Index]] = {}  # The lowest mark of each replica's records.
        self._before_damage: Final[dict[GroupId, Index]] = {}  # The highest mark before the last damage.
        for run in runs:
            for log, _, mark in run:
                if mark:
                    self._first[log] = min(mark, self._first.get(log, mark))
                if mark and run is not runs[-1]:
                    self._before_damage[log] = max(mark, self._before_damage.get(log, mark))

    def has_gap_after(self, positions: dict[GroupId, Index]) -> bool:
        """True if entries are missing between these `log_positions` and the log."""
        return any(self._first.get(log, 0) > index + 1 for log, index in positions.items())

    def has_damage_after(self, positions: dict[GroupId, Index]) -> bool:
        """True if durable records are lost that a store with these `log_positions` can't have."""
        reached = {log: first - 1 for log, first in self._first.items()} | self._before_damage
        return bool(self._before_damage) and all(positions.get(log, 0) <= mark for log, mark in reached.items())

    def continues(self, positions: dict[GroupId, Index]) -> bool:
        """True if the log has all that was written after a store with these `log_positions`."""
        if self._is_damaged or not self._first or positions.get(DEFAULT_GROUP, 0) < self._first_index:
            return False
        return not self.has_gap_after(dict.fromkeys(self._first, 0) | positions)


class Choice(NamedTuple):
    """The rows to salvage."""

    rows: ReadableRows
    may_lack_writes: bool = False  # The store had later files. Only in a copy of a running member, the log lacks them.
    needs_log: bool = False  # The store may have had later versions, whose writes only the log has.
    is_guess: bool = False  # No version fits, so any file may be missing or obsolete.


def choose_version(directory: Path, scratch: Path, log: SurvivingLog) -> Choice:
    """Raises StorageError, OSError."""
    if (rows := only_version(directory)) is not None:
        return _judge_only_version(rows, ReadableRows(DamagedFiles(directory, scratch), ()), log)
    files, versions = DamagedFiles(directory, scratch), read_versions(directory)
    last = versions[-1] if versions else ()
    is_complete = bool(versions) and not has_unlisted_files(directory)
    may_lack_writes = not (is_complete and all(map(files.exists, last)))

    def is_whole(version: Version) -> bool:
        return all(map(files.exists, version)) and not any(map(files.holes, version))

    def has_last_flush(version: Version) -> bool:
        newest = _newest_common_file(version)
        return newest is not None and files.exists(newest)

    for is_usable in (is_whole, has_last_flush):
        # The log can't continue an older version if it can't continue this one.
        version = next((candidate for candidate in [*reversed(versions), ()] if is_usable(candidate)), None)
        if version is not None:
            rows = ReadableRows(files, version)
            positions = _certain_positions(rows)
            if log.continues(positions) or (version is last and is_complete and not log.has_gap_after(positions)):
                needs_log = version is not last or not is_complete
                return Choice(rows, may_lack_writes and version is not last, needs_log)
    # RocksDB's own order needs no MANIFEST, but it leaves out each file with a bad block.
    guesses = [files.without_manifest(), *[(files, candidate) for candidate in reversed(versions)]]
    best = max(guesses, key=lambda guess: sum([file.size for file in guess[1] if guess[0].exists(file)]))
    return Choice(ReadableRows(*best), may_lack_writes=True, is_guess=True)


def _judge_only_version(rows: ReadableRows, nothing: ReadableRows, log: SurvivingLog) -> Choice:
    if (rows.holes or rows.has_lost_end) and log.continues({}):
        return Choice(nothing, rows.has_lost_end, needs_log=True)
    positions = _certain_positions(rows)
    if log.continues(positions) or not (rows.has_lost_end or log.has_gap_after(positions)):
        return Choice(rows, rows.has_lost_end, rows.has_lost_end)
    return Choice(rows, may_lack_writes=True, is_guess=True)


def _certain_positions(rows: ReadableRows) -> dict[GroupId, Index]:
    prefixes = group_prefixes(rows.table(GROUPS))
    certain = [group for group in prefixes if all(rows.is_certain(prefix + APPLIED) for prefix in prefixes[group])]
    return log_positions(rows.table, certain)


def group_prefixes(rows: TableView) -> dict[GroupId, list[bytes]]:
    """The groups that have readable rows, with the prefix of each generation. `rows`: the table `GROUPS`."""
    groups: dict[GroupId, list[bytes]] = {}
    start = b""
    while (first := next(rows.scan(start, None), None)) is not None:
        prefix = (GROUPS + first[0])[:PREFIX_BYTES]
        groups.setdefault(int.from_bytes(prefix[1:9], "big"), []).append(prefix)
        start = successor(prefix).removeprefix(GROUPS)
    return groups


def log_positions(table_of: Callable[[bytes], TableView], groups: Iterable[GroupId]) -> dict[GroupId, Index]:
    """The last entry that each group has applied, by the id of its log. `table_of` takes a prefix."""
    descriptors = table_of(DESCRIPTORS)
    positions = {}
    for group in groups:
        table = table_of(stored_descriptor(descriptors, group).prefix(group))
        if group == BUCKETS:
            positions[group] = last_record(table)
        elif (row := table.get(APPLIED)) is not None:
            positions[log_id(group, stored_since(descriptors, group))] = decode_meta(row).index
    return positions


def _newest_common_file(version: Version) -> TableFile | None:
    return max([file for file in version if file.family == COMMON_FAMILY], key=attrgetter("newest"), default=None)
