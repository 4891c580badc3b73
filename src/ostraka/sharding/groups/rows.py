"""Rows of the groups of a sharded keyspace. `group_layout` declares their keys.

Fields are only added at the end, with a default: members of earlier versions have written these rows.
They drop the fields that `find_tear` compares. So those may differ between replicas, and no command depends on them.
"""

from __future__ import annotations

import msgspec

from ostraka.model.ids import Index
from ostraka.sharding.commands import (
    BatchPrepared,
    DeletedRange,
    Executed,
    KeyRange,
    LockedFirst,
    Prepared,
    Reserved,
    Timestamp,
    TxnId,
    Write,
)


class LedgerState(msgspec.Struct, array_like=True):
    """The ledger's clock and limits. They never decrease."""

    clock: Timestamp = 1  # The last timestamp that was assigned. An empty keyspace has revision 1, as in etcd.
    swept: Timestamp = 0  # The safe point that data groups are asked to take as their floor.
    forgotten: Timestamp = 0  # The outcomes of transactions that began earlier are forgotten.
    expired: Timestamp = 0  # Requests whose first attempt began earlier are refused.


class DataGroup(msgspec.Struct, array_like=True):
    """The ledger's record of a data group."""

    needed: Index = 0  # The entry with the newest `Prepare` of a committed transaction.
    floor: Timestamp = 0  # The group refuses transactions that began earlier, and has no locks of them.
    last_commit: TxnId | None = None  # The last committed transaction with locks in the group.
    changed: Timestamp | None = None  # The clock after that commit, or after a later move to the group. None: unknown.


class ShardState(msgspec.Struct, array_like=True):
    """The limits of a data group, and its progress. They never decrease."""

    floor: Timestamp = 0  # Transactions that began earlier are refused.
    compacted: Timestamp = 0  # Reads at older timestamps are refused.
    sweep_from: bytes | None = None  # The change id at which the removal of compacted versions continues.
    retained: int = 0  # The number of the last compacted revisions of which nothing is removed yet.
    # No later entry has prepared a transaction or loaded versions. Unlike the log, it does not grow in an election.
    prepared: Index | None = None  # None: unknown.
    last_commit: tuple[TxnId, Timestamp] | None = None  # The resolved transaction with the highest timestamp.
    sweeps_copies: bool = False  # True after `SweepCopies`.
    kept_from: bytes | None = None  # The change id from which sweeps may have kept deletions for a copy.
    has_narrow_sweeps: bool = False  # True after `NarrowSweeps`.

    @property
    def removable(self) -> Timestamp:
        """The timestamp from which the history is complete."""
        return self.compacted - self.retained

    def compact(self, compacted: Timestamp, removable: Timestamp) -> None:
        """Raise both limits to at least these."""
        removable = max(self.removable, removable)
        self.compacted = max(self.compacted, compacted)
        self.retained = self.compacted - removable

    def sweep_back_to(self, start: bytes) -> None:
        """Move the sweep back to this change id, unless it already continues at an earlier one."""
        self.sweep_from = min(self.sweep_from or start, start)


class PreparedTxn(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A transaction with locks in this group, as stored in its row `p`."""

    first_start: Timestamp
    reads: tuple[KeyRange, ...]
    writes: tuple[Write, ...]  # In the order of `sub`.
    reply: Prepared | LockedFirst | BatchPrepared | Executed | Reserved  # The reply to its command, for repetitions.
    deletions: tuple[DeletedRange, ...] = ()  # The parts whose keys are not removed yet.


def saved_compaction(compacted: Timestamp, retained: int, timestamp: Timestamp) -> Timestamp:
    """The compacted revision of a group in a backup. It exceeds the backup's timestamp if versions are missing."""
    return max(min(compacted, timestamp), compacted - retained)
