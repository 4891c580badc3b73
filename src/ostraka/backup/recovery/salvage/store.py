"""Copies what is readable of a damaged store to a temporary one, which `ostraka recover` then reads like a whole one.

Evidence: tests/backup/test_salvage.py.
"""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ostraka.backup.recovery.salvage.keys import KEY_ROWS, RebuiltKeys
from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.backup.recovery.salvage.versions import GROUPS, Choice, SurvivingLog, choose_version, group_prefixes
from ostraka.backup.restoring.restore import PartialCommits
from ostraka.backup.scratch import naming_full_tmpdir, scratch_directory
from ostraka.database import layout, lease, mvcc
from ostraka.database.commands import COMMAND_VERSION
from ostraka.database.digest import SAVED_HISTORY
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.database.rows.indexed import FIRST_UNINDEXED
from ostraka.database.rows.stubs import HAS_STUBS
from ostraka.database.state import STATE_KEY, DatabaseState, decode_state
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP, GroupId
from ostraka.node.basics.state_location import APPLIED, DESCRIPTORS, Descriptor, store_descriptor, stored_descriptor
from ostraka.sharding.commands import KeyRange
from ostraka.storage.read_only import ReadOnlyStore
from ostraka.storage.stores import open_store, open_without_writing
from ostraka.storage.table.backing import COMMON_FAMILY, HISTORY_FAMILY, successor
from ostraka.storage.table.table import Store, Table

LOST_LEASE_TTL: Final = 3600
"""The TTL in seconds of a lease that has keys, but whose own row is lost."""

_END: Final = b"\xff"  # No row of a group begins with this byte.
_SCRATCH: Final = b"s"  # The prefix of tables that only the salvage needs.
_CACHES: Final = (SAVED_HISTORY, FIRST_ORIGINAL, FIRST_UNINDEXED, HAS_STUBS)  # They describe the old rows of keys.


class Salvaged(NamedTuple):
    """The readable part of a store."""

    store: ReadOnlyStore
    losses: dict[GroupId, Losses]  # For the group `BUCKETS`, `Losses.keys` has ranges of rows.
    other_losses: Losses  # The losses of a group without any readable row.
    may_lack_writes: bool  # See `Choice`.
    needs_log: bool  # See `Choice`.


def salvage(directory: Path, log: SurvivingLog, is_distrusted: bool) -> Salvaged:
    """Read a store without changing it. Raises StorageError, OSError.

    `is_distrusted`: its rows may be wrong, although their checksums are right.
    """
    with naming_full_tmpdir(), scratch_directory() as scratch:
        choice = choose_version(directory, scratch, log)
        choice = choice._replace(is_guess=choice.is_guess or is_distrusted)
        prefixes = group_prefixes(choice.rows.table(GROUPS))
        with closing(open_store(scratch / "table", lambda callback: None)) as store:
            descriptors = store.table(DESCRIPTORS)
            descriptors.put_all(choice.rows.table(DESCRIPTORS).scan(b"", None))
            descriptors.commit()
            losses = {
                group: _GroupCopy(choice, store, group, prefixes.get(group, [])).write()
                for group in sorted({*prefixes, DEFAULT_GROUP, BUCKETS})
            }
        others = Losses()
        if choice.is_guess or choice.rows.holes:
            others.doubt_all_keys()
        return Salvaged(
            open_without_writing(scratch / "table"), losses, others, choice.may_lack_writes, choice.needs_log
        )


class _GroupCopy:
    """Copies the rows of one group, and finds its losses."""

    def __init__(self, choice: Choice, store: Store, group: GroupId, prefixes: list[bytes]) -> None:
        """`prefixes`: those of the group's generations that have readable rows."""
        self._rows: Final = choice.rows
        self._is_guess: Final = choice.is_guess
        self._group: Final = group
        self._losses: Final = Losses(settings=choice.is_guess, users=choice.is_guess)
        self._prefix: Final = self._choose_generation(store.table(DESCRIPTORS), prefixes)
        self._table: Final = store.table(self._prefix)
        self._scratch: Final = store.table(_SCRATCH + self._prefix)

    def write(self) -> Losses:
        if self._group == BUCKETS:
            self._write_buckets()
        else:
            self._write_keys()
        self._table.commit()
        return self._losses

    def _choose_generation(self, descriptors: Table, prefixes: list[bytes]) -> bytes:
        prefix = stored_descriptor(descriptors, self._group).prefix(self._group)
        if not prefixes or self._rows.is_certain(DESCRIPTORS + self._group.to_bytes(8, "big")):
            return prefix
        if len(prefixes) > 1:  # One of them is an unfinished snapshot, or was replaced by a snapshot.
            self._losses.doubt_all_keys()
        prefix = prefix if prefix in prefixes else prefixes[0]
        store_descriptor(descriptors, self._group, Descriptor(int.from_bytes(prefix[-4:], "big")))
        return prefix

    def _write_buckets(self) -> None:
        self._copy(b"", _END)
        for hole in self._rows.holes:
            if hole.overlaps(self._prefix, successor(self._prefix)):
                self._losses.keys.append(KeyRange(*hole.within(self._prefix, b"", _END)))

    def _write_keys(self) -> None:
        losses = self._losses
        borders = [b"", *[key for rows in KEY_ROWS for key in rows], _END]
        for start, stop in list(pairwise(borders))[::2]:
            self._copy(start, stop)
            losses.settings |= bool(self._rows.holes_in(COMMON_FAMILY, self._prefix + start, self._prefix + stop))
        start, stop = layout.span(self._prefix + layout.USERS[:1])  # Also the roles, tokens and caps.
        losses.users |= bool(self._rows.holes_in(COMMON_FAMILY, start, stop))
        for key in _CACHES:
            self._table.delete(key)
        keys = RebuiltKeys(self._rows, self._prefix, self._table, self._scratch, losses)
        keys.write(self._is_guess)
        if self._group == DEFAULT_GROUP:
            keys.finish_deletions()
        keys.remove_broken_history()
        losses.position = not self._rows.is_certain(self._prefix + APPLIED) or self._is_history_ahead()
        # Among the other rows of a keyspace's group are the writes of prepared transactions.
        if losses.position or (losses.settings and self._group != DEFAULT_GROUP):
            losses.doubt_all_keys()
        if losses.settings and self._group == DEFAULT_GROUP:
            self._complete_state()
            self._complete_leases()

    def _copy(self, start: bytes, stop: bytes) -> None:
        part = PartialCommits(self._table.commit)
        for key, row in self._rows.table(self._prefix).scan(start, stop):
            self._table.put(key, row)
            part.count(len(row))

    def _is_history_ahead(self) -> bool:
        """True if the history has a flush of which the file with the log position is lost."""
        common = max([file.newest for file in self._rows.version if file.family == COMMON_FAMILY], default=0)
        history = [file for file in self._rows.version if file.family == HISTORY_FAMILY]
        return self._is_guess and any(file.oldest > common for file in history)

    def _complete_state(self) -> None:
        """The general state may be missing, or older than the keys."""
        row = self._table.get(STATE_KEY)
        state = DatabaseState(cluster_version=COMMAND_VERSION) if row is None else decode_state(row)
        for _, change in self._table.scan(layout.HISTORY, layout.HISTORY_END, reverse=True):
            state.revision = max(state.revision, mvcc.revision_of(change))
            break
        self._table.put(STATE_KEY, msgspec.msgpack.encode(state))

    def _complete_leases(self) -> None:
        """Doubt the keys with leases, since these may have ended. Without its lease, a key would never expire."""
        for _, row in self._table.scan(layout.CURRENT, layout.CURRENT_END):
            pair = mvcc.decode_pair(row)
            if pair.lease:
                self._losses.doubt_key(pair.key)
                if not lease.exists(self._table, pair.lease):
                    self._table.put(lease.row_key(pair.lease), lease.encode(lease.Lease(LOST_LEASE_TTL, 0)))
