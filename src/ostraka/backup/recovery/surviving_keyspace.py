"""Computes the most advanced state of a sharded keyspace from the data directories of the survivors.

Each group continues from its most advanced table and log, like the default group. The ledger then tells which prepared
transactions are committed. If the survivors lack a part of a transaction, the state is the one before it. So the state
contains each transaction whole.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from ostraka.backup.export import with_digest
from ostraka.backup.export_keyspace import KeyspaceState
from ostraka.backup.recovery.surviving_log import CONTINUE
from ostraka.backup.recovery.survivors import Survivor
from ostraka.database.commands import Keyspace
from ostraka.model.ids import GroupId
from ostraka.model.machine import Machine, Table
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, genesis, pack
from ostraka.node.keyspaces.sharded import machines
from ostraka.sharding.commands import (
    ABORTED,
    ListPrepared,
    Outcome,
    ReadClock,
    ReadOutcomes,
    Resolve,
    Snapshot,
    Timestamp,
    encode,
)


class SurvivingKeyspace:
    """A sharded keyspace at its last revision for which the survivors have everything."""

    def __init__(self, survivors: Sequence[Survivor], keyspace: Keyspace, first_revision: Timestamp = 0) -> None:
        """Raises StorageError."""
        self._make_machines: Final = machines(keyspace, first_revision)
        self.name: Final = keyspace.name
        self._ledger: Final = keyspace.ledger
        self._tables: Final[dict[GroupId, Table]] = {}
        self._last: Final[dict[GroupId, Entry]] = {}  # The last entry of each group.
        self._machines: Final[dict[GroupId, Machine]] = {}
        self.has_gaps = False  # True if older entries of the logs are lost, or the outcome of a transaction.
        self.revision: Timestamp = 0
        for group in reversed(keyspace.groups):  # The ledger comes last: it names log entries of the others.
            self._continue(survivors, keyspace, group)
        for group in keyspace.data:
            self._resolve(group)

    def backup(self) -> Iterator[bytes]:
        """A backup of the keyspace, in pieces, for `ostraka keyspace restore`."""
        return with_digest(KeyspaceState(self._tables.__getitem__, self._ledger, self.revision).buckets)

    def _continue(self, survivors: Sequence[Survivor], keyspace: Keyspace, group: GroupId) -> None:
        found = [each.state_of(group) for each in survivors]
        readable = [(applied, table) for table, applied in found if table is not None]
        known, table = max(readable, key=lambda each: each[0].index if each[0] else 0)
        applied = known or genesis(Members(keyspace.voters))
        runs = [run for each in survivors for run in each.runs_of(group)]
        log = CONTINUE[survivors[0].engine](applied, runs)
        self.has_gaps = self.has_gaps or bool(log.lost)
        self._tables[group], self._machines[group] = table, self._make_machines[group](table)
        self._last[group] = Entry(applied.index, applied.epoch, applied.stamp)
        if group == self._ledger:
            self.has_gaps = self.has_gaps or not self._advance()
        for entry in log.entries:  # The changes stay in memory, since the table is never committed.
            self._machines[group].apply(entry, table)
            self._last[group] = entry
            if group == self._ledger:
                self._advance()

    def _advance(self) -> bool:
        """Take the ledger's clock as the revision if the data groups have all that was committed until then."""
        snapshot: Snapshot = self._ask(self._ledger, ReadClock())
        is_complete = all(self._last[group].index >= needed for group, needed in snapshot.needed.items())
        if is_complete or not self.revision:
            self.revision = snapshot.timestamp
        return is_complete

    def _ask(self, group: GroupId, query: Any) -> Any:
        return self._machines[group].read(query, self._tables[group])

    def _resolve(self, group: GroupId) -> None:
        """Complete the prepared transactions that the ledger has committed, and abort the others."""
        holders = self._ask(group, ListPrepared())
        outcomes = self._ask(self._ledger, ReadOutcomes(holders))
        self.has_gaps = self.has_gaps or any(each is not None and not isinstance(each, Outcome) for each in outcomes)
        timestamps = [each.for_groups if isinstance(each, Outcome) else ABORTED for each in outcomes]
        last, request = self._last[group], Request(encode(Resolve(tuple(zip(holders, timestamps, strict=True)))))
        self._machines[group].apply(
            Entry(last.index + 1, last.epoch, last.stamp, Kind.REQUESTS, (Batch(1, 1, 1, pack((request,))),)),
            self._tables[group],
        )
