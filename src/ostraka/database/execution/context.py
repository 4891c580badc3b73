"""The state on which commands are executed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.database import error_messages, lease, mvcc
from ostraka.database.access.auth import AuthState
from ostraka.database.cluster import keyspaces, members
from ostraka.database.cluster.alarms import AlarmKind, Alarms
from ostraka.database.cluster.consent import Consent
from ostraka.database.cluster.expiry_reports import ExpiryReports
from ostraka.database.commands import (
    COMMAND_VERSION,
    RELEASED_VERSIONS,
    Command,
    Done,
    Failure,
    Range,
    Reply,
)
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import StateDigest, TrackedTable
from ostraka.database.features import Feature
from ostraka.database.mirror.default import DefaultMirror
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.results import ResultBudget
from ostraka.database.sessions import Sessions
from ostraka.database.state import FIRST_REVISION_KEY, STATE_KEY, USES_TRANSACTIONS_KEY, DatabaseState, decode_state
from ostraka.errors import NewerFormat, unreleased_format
from ostraka.model.ids import ClusterTime
from ostraka.model.machine import Application, Change, Table

Handler = Callable[["Context", Any], Reply]

MakeApplication = Callable[[TrackedTable, bool], Application]
"""Loads an `Application` from this table. The second argument is `byzantine`."""

_STEPS_VERSION: Final = Feature.DELETION_IN_STEPS.version  # Each transaction asks, and `knows` is not compiled.


class Context:
    """The cached state of one table, and the effects of the entry that is being applied to it."""

    def __init__(self, table: Table, version: int, byzantine: bool, make_application: MakeApplication | None) -> None:
        """`version`: the newest version of the commands that this member knows."""
        self.version, self.byzantine, self.make_application = version, byzantine, make_application
        self.table, self.tracked = table, TrackedTable(table)
        row = table.get(STATE_KEY)
        self.state = DatabaseState() if row is None else decode_state(row)
        self.require_supported(self.state.cluster_version)
        self.first_revision = int(table.get(FIRST_REVISION_KEY) or b"-1")
        keyspaces.require_released(table)
        self.digest = StateDigest(self.tracked)
        self.leases, self.auth = lease.Leases(self.tracked), AuthState(self.tracked)
        self.sessions = Sessions(self.tracked, clock=self.leases.clock)
        self.alarms, self.deletions = Alarms(self.tracked), Deletions(self.tracked)
        self.consent = Consent(self.tracked)
        self.expiry_reports = ExpiryReports(self.tracked, self.leases, self.consent)
        self.auth.visible_rows = partial(getattr, self.deletions, "table")
        self.mirror = DefaultMirror(self.tracked, self.state, self.leases, self.auth, self.deletions)
        self.application = None if make_application is None else make_application(self.tracked, byzantine)
        self.indexes: RangeIndexes | None = None  # None until a query needs them.
        self.handlers: dict[type[Command], Handler] = {}  # Set by `handlers.choose`.
        self.client_handlers: dict[type[Command], Handler] = {}  # For commands whose permissions have been checked.

        self.origin = self.submitter = 0  # The members that sent the current batch and command; 0: a client.
        self.index = self.position = 0  # The current entry, and the position of the current request in it, from 1.
        self.epoch = 0  # The epoch of the current entry.
        self.now: ClusterTime = 0  # The cluster time of the current entry.
        self.changes: list[Change] = []
        self.indexed_changes = 0  # The number of `changes` that the indexes include.
        self.efforts: dict[int, int] | None = None  # See `Outcome`.
        self.budget = ResultBudget()  # The budget of the current entry.
        self.members_changed = False  # True if the current entry has changed members or their addresses.
        self.notices: list[Command] = []
        self.user = ""  # The user of the current command; "" if it has none.

    def notify(self, command: Command) -> Reply:
        """Pass a command to the observers of the log."""
        self.notices.append(command)
        return Done()

    def add_effort(self, puts: int) -> None:
        """Report that the current request does additional work, as much as this number of puts."""
        if puts > 0:
            self.efforts = self.efforts or {}
            self.efforts[self.position] = self.efforts.get(self.position, 0) + puts

    def take_efforts(self) -> dict[int, int] | None:
        """Remove and return the efforts so far. Queries between two entries also add some, which belong to neither."""
        efforts = self.efforts
        self.efforts = None
        return efforts

    def current_indexes(self) -> RangeIndexes:
        """The indexes, with the changes of the current entry so far."""
        if self.indexes is None:
            self.indexes = RangeIndexes(self.state.revision)
        elif self.changes:
            self.indexes.note_changes(self.changes[self.indexed_changes :])
        self.indexed_changes = len(self.changes)
        self.indexes.note_compaction(self.state.compact_revision)
        return self.indexes

    def count_keys(self, query: Range, most: int) -> int | None:
        """The current number of keys in a range, or any number above `most` if it has more. None: read them."""
        if self.deletions.pending or self.deletions.removed or not self.state.knows(Feature.INDEXED_COUNTS):
            return None  # The indexes include hidden keys. In an older log, large values count against the limit.
        counts, total = self.current_indexes().keys, 0
        start, stop = mvcc.current_row_bounds(query.key, query.range_end)
        while start and total <= most:
            counted, start = counts.count(self.table, start, stop, self.state.revision)
            total += counted
        return total

    def supports(self, feature: Feature) -> bool:
        """True if the cluster has a feature, with its engine and its current command version."""
        return feature.is_on(self.state.cluster_version, self.byzantine)

    def needs_consent(self) -> bool:
        """True if members may lie, and the log has the rules of `cluster.consent` and `cluster.expiry_reports`."""
        return self.supports(Feature.CONSENT)

    def lists_consents(self) -> bool:
        """True if members may lie, and the log has the rules of `execution.consents`."""
        return self.supports(Feature.LOGGED_CONSENT)

    def is_full(self) -> bool:
        """True if commands that need disk space are refused: members lack space, or a client has raised NOSPACE."""
        if self.needs_consent():
            reported = self.consent.is_enough(self.state.full_members)
        else:
            reported = len(self.state.full_members) > (members.max_faulty(self.table) if self.byzantine else 0)
        return reported or self.alarms.has(AlarmKind.NOSPACE)

    def keeps_leases(self) -> bool:
        """True if no lease may expire, since the keys must not change."""
        return self.alarms.has(AlarmKind.CORRUPT) or bool(self.mirror.fences)

    def alarm_error(self) -> Failure | None:
        """The error for a command that adds data, if an alarm forbids that."""
        if self.alarms.has(AlarmKind.CORRUPT):
            return error_messages.CORRUPT
        return error_messages.NO_SPACE if self.is_full() else None

    def is_sweeping(self) -> bool:
        return self.state.sweep_from is not None or bool(self.deletions.pending)

    def may_hide_keys(self) -> bool:
        """True if a large deletion may run in steps. In an older log, it has removed all keys in one entry."""
        if self.byzantine:  # A restored cluster of release 77ad1288 has version 12, but no steps.
            return self.needs_consent()
        return self.state.cluster_version >= _STEPS_VERSION

    def has_transactions(self) -> bool:
        """True if commits are executed at this point of the log."""
        if self.byzantine and not self.state.knows(Feature.TRANSACTIONS):  # Release 77ad1288 has them at version 1.
            return self.table.get(USES_TRANSACTIONS_KEY) is not None or members.all_know_version_12(self.table)
        return self.state.knows(Feature.TRANSACTIONS)

    def require_supported(self, version: int) -> None:
        if version > self.version:
            raise NewerFormat(
                f"the cluster has gone on to version {version} of its commands, and this version of Ostraka knows "
                f"{self.version}: start the newer version; install the release that `ostraka status` shows for the "
                "other members, and keep the data directory; nothing was changed"
            )
        if 1 < version < COMMAND_VERSION and version not in RELEASED_VERSIONS:
            raise unreleased_format(f"the cluster has version {version} of its commands")
