"""The default keyspace as a mirror. It also gets the source's users, and a backup's objects.

The row `pn` holds the last `ReportNotCopied`. The row `pu` exists if the mirror keeps its own users.

Each check of a `Feature` lets a step in a stored log have the outcome that it had in its release.

Evidence: tests/mirror/test_steps.py.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from ostraka.database import error_messages, layout, lease, mvcc
from ostraka.database.access import revocations
from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.call_journal import OBJECT_ROWS
from ostraka.database.cluster import backup_series, buckets, keyspaces
from ostraka.database.commands import (
    Deletion,
    Failure,
    KeyValue,
    MirrorStep,
    encode,
)
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import TrackedTable
from ostraka.database.features import Feature
from ostraka.database.mirror import actions, choice
from ostraka.database.mirror.actions import Action, Phase
from ostraka.database.mirror.changes import append_changes, continues_versions, is_in_order, skips_revisions
from ostraka.database.mirror.steps import (
    INCOMPLETE,
    NOT_NEW,
    OTHER_HISTORY,
    Executed,
    MirrorSteps,
    decoded,
)
from ostraka.database.seen_keys import SeenKeys
from ostraka.database.state import DatabaseState
from ostraka.model.ids import ClusterTime
from ostraka.model.machine import Change

SEEN_BITS: Final = 1 << 26  # With these 8 MiB, a restore looks up 7 % of ten million keys.


class DefaultMirror(MirrorSteps):
    """The part of a database that a copier changes."""

    def __init__(
        self, table: TrackedTable, database: DatabaseState, leases: lease.Leases, auth: AuthState, deletions: Deletions
    ) -> None:
        super().__init__(table, leases)
        self._deletions: Final = deletions
        self._database: Final = database
        self._auth: Final = auth
        self._seen: SeenKeys | None = None  # During a restore, if this object has seen its beginning.

    @property
    def revision(self) -> int:
        return self._database.revision

    @property
    def follows_source(self) -> bool:
        """True for a closed mirror of another cluster, and not of a backup."""
        return self.is_closed and not self.state.restores

    def _raise_revision(self, revision: int) -> None:
        self._database.revision = max(self._database.revision, revision)

    def _has_fences(self) -> bool:
        return self._database.knows(Feature.MIRROR_FENCES)

    def execute(self, step: MirrorStep, now: ClusterTime, alarm: Failure | None) -> Executed | Failure:
        first = None if step.number else decoded(step.action)
        if not isinstance(first, actions.Choose) or not self._database.knows(Feature.FOUNDING_CHOICES):
            return super().execute(step, now, alarm)
        stored = choice.stored(self._table.table)
        if first == stored and first.choice is actions.Choice.EMPTY:  # Clients may have written before this repetition.
            return Executed()
        if refused := choice.refusal(first.choice, stored.choice, self.state, self._is_new(restores=True)):
            return refused
        self._table.put(layout.MIRROR_CHOICE, encode(first))
        return Executed()

    def coverage(self) -> actions.Coverage:
        row = self._table.get(layout.NOT_COPIED)
        not_copied = [] if row is None else msgspec.msgpack.decode(row)
        return actions.Coverage(not_copied, self._has_objects(), [*self.fences], self.has_own_users)

    @property
    def has_own_users(self) -> bool:
        """True if this mirror requires a login, and its source did not at the first load. Clients manage its users."""
        return self._table.get(layout.OWN_USERS) is not None

    def _has_only_root(self, or_revocations: bool = False) -> bool:
        """True if there are no other users and roles than those that `--require-users` creates at the start."""
        has_users = any(user.name != ROOT or user.password for user in self._auth.users())
        roles = [role.name for role in self._auth.roles() if role.name != ROOT]
        return not has_users and len(roles) == (len(revocations.in_roles(roles)) if or_revocations else 0)

    def _set_users(self, action: actions.SetUsers) -> None:
        auth, database = self._auth, self._database
        if self.has_own_users:
            return
        would_open = auth.enabled and not action.enabled and self.follows_source
        if would_open and self._has_only_root() and database.knows(Feature.MIRROR_LOGINS):
            self._table.put(layout.OWN_USERS, b"1")
            return
        theirs, ours = (action.revision, action.enabled), (auth.revision, auth.enabled)
        if theirs > ours or (theirs == ours and action.roles and database.knows(Feature.RESTORED_USERS)):
            before = auth.revocation_marks()
            auth.restore(action.users, action.roles, action.enabled, action.revision)
            if database.knows(Feature.KEY_ROTATION):
                auth.end_revoked_tokens(before)

    def _has_objects(self) -> bool:
        return any(self._table.table.scan(*OBJECT_ROWS))

    def _admit(self, claim: actions.Claim) -> Failure | None:
        if isinstance(claim, actions.ClaimSharded):
            return error_messages.UNKNOWN_COMMAND
        return None if self.state.epoch or self._is_new(claim.restores) else NOT_NEW

    def _is_new(self, restores: bool) -> bool:
        table, auth = self._table.table, self._auth
        has_users, feature = auth.version != 0, Feature.RESTORED_USERS if restores else Feature.MIRROR_LOGINS
        if (restores or auth.enabled) and self._database.knows(feature):
            has_users = not self._has_only_root(restores and self._database.knows(Feature.REVOKED_KEYS))
        has_others = len(self._leases) or has_users or keyspaces.known(table) or buckets.known(table).buckets
        return self._database.revision == 1 and not has_others and not self._has_objects()

    def _act(self, action: Action | None, now: ClusterTime) -> Executed | Failure:
        state, database = self.state, self._database
        match action:
            case actions.Append() if state.phase is Phase.LOADING:
                return INCOMPLETE
            case actions.Append() if is_in_order(action.pairs, database.revision) and self._continues(action.pairs):
                return Executed(self._append(action.pairs))
            case actions.Load() if is_in_order(action.pairs, database.revision):
                return self._load(action)
            case actions.Append() | actions.Load():
                return OTHER_HISTORY
            case actions.WithDeletions() if action.action.pairs and database.knows(Feature.MIRROR_DELETIONS):
                return self._act_and_delete(action, now)
            case actions.SetLeases():
                self._set_leases(action)
            case actions.MarkTtlLeases() if database.knows(Feature.TTL_LEASES):
                for lease_id in action.ids:
                    self._leases.mark(lease_id, lease.MAX_TTL, now)
            case actions.SetUsers():
                self._set_users(action)
            case actions.ReportNotCopied() if database.knows(Feature.MIRROR_COVERAGE):
                self._table.put(layout.NOT_COPIED, encode(action.parts))
            case actions.LoadObjects() if all(key.startswith(OBJECT_ROWS[0]) for key, _ in action.rows):
                for key, row in action.rows:
                    self._table.table.put(key, row)
                return Executed(has_new_objects=True)
            case actions.BeginSeries() if state.restores and database.knows(Feature.BACKUP_SERIES):
                backup_series.begin_restored(self._table, action.series)
            case actions.Restored() if state.restores:
                self._seen = None
                return self._open_at(action.revision, now)
            case _:
                return super()._act(action, now)
        return Executed()

    def _load(self, action: actions.Load) -> Executed:
        database = self._database
        if self.state.restores and database.revision == 1:
            self._seen = SeenKeys(SEEN_BITS)
        may_skip_sweep = self.state.restores and database.knows(Feature.BULK_RESTORES) and self._is_compacted()
        self.state.phase = Phase.LOADING
        changes = self._append(action.pairs)
        if may_skip_sweep and action.compact_revision == database.revision:
            new_keys = [change for change in changes if change.old is None]
            if len(new_keys) == len(action.pairs):  # A sweep would read all these rows, and find none to remove.
                database.compact_revision = database.revision
                return Executed(changes, 0, True)
        return Executed(changes, action.compact_revision, True)

    def _is_compacted(self) -> bool:
        """True if a further compaction has nothing to remove. Each leaves the deletions of its own revision."""
        if self.revision not in (1, self._database.compact_revision):
            return False
        return not any(self._table.scan(layout.DELETED, layout.DELETED_END))

    def _act_and_delete(self, action: actions.WithDeletions, now: ClusterTime) -> Executed | Failure:
        if not all(start < stop for start, stop, _ in action.ranges):
            return error_messages.UNKNOWN_COMMAND
        done = self._act(action.action, now)
        if isinstance(done, Executed):
            for number, (start, stop, owner) in enumerate(action.ranges):
                self._deletions.hide(Deletion(self._database.revision, number, start, stop, owner))
        return done

    def _continues(self, pairs: list[KeyValue]) -> bool:
        """True if these changes skip no revision, and no version of a key."""
        current_pair = partial(mvcc.current, self._deletions.table)
        return not skips_revisions(pairs, self.revision) and continues_versions(pairs, current_pair)

    def _append(self, pairs: list[KeyValue]) -> list[Change]:
        changes = append_changes(self._deletions, self._leases, pairs, self._seen if self.state.restores else None)
        if pairs:
            self._database.revision = pairs[-1].mod_revision
        self.state.last_key = next((pair.key for pair in reversed(pairs) if pair.version), self.state.last_key)
        return changes

    def _set_leases(self, action: actions.SetLeases) -> None:
        for lease_id, ttl in action.ttls:
            if lease_id:
                self._leases.hold(lease_id, ttl)
        for lease_id in action.ended:
            if self._leases.get(lease_id) is not None and not self._has_keys(lease_id):
                self._leases.remove(lease_id)

    def _has_keys(self, lease_id: int) -> bool:
        return lease.has_keys(self._table.table, lease_id)
