"""Executes the steps of a copier. A refused step changes nothing.

Rows: `ps` holds the `MirrorState`. `pp` and a step's number hold a part of an incomplete action. `pn` holds the
last `ReportNotCopied`.

Evidence: tests/mirror/test_steps.py; docs/decisions/0039-a-mirror-is-fed-through-the-log.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.database import error_messages, lease, mvcc, txn
from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.call_journal import OBJECT_ROWS
from ostraka.database.cluster import buckets, keyspaces
from ostraka.database.commands import (
    MAX_RAISED_REVISION,
    VERSION_13,
    Code,
    Command,
    Deletion,
    Failure,
    ForServer,
    ForUser,
    KeyValue,
    LeaseTimeToLive,
    MirrorStep,
    Range,
    Txn,
    encode,
)
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import TrackedTable
from ostraka.database.mirror import actions
from ostraka.database.mirror.actions import CLOSED, OPEN, Action, MirrorState, Phase
from ostraka.database.state import DatabaseState
from ostraka.model.ids import ClusterTime
from ostraka.model.machine import Change, TableView

_NOT_COPIED: Final = b"pn"
_PARTS: Final = b"pp"
_PARTS_END: Final = b"pq"


def _refusal(reason: str, code: Code = Code.FAILED_PRECONDITION) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")


READ_ONLY: Final = _refusal("this cluster is a mirror: write to its source, or run `ostraka mirror switch`")
RESTORING: Final = _refusal("this cluster's restore is incomplete: wait for `ostraka backup restore`, or run it again")
NOT_NEW: Final = _refusal("a mirror or a restore needs a new cluster, but this one has had data or users: start one")
NO_MIRROR: Final = _refusal("this cluster is no mirror: check --endpoints")
OTHER_SOURCE: Final = _refusal("this cluster is the mirror of another source: check --from")
OTHER_HISTORY: Final = _refusal(
    "the source's history differs from the mirror's, so it was restored or replaced: start a new mirror, or open this "
    "one with `ostraka mirror failover`"
)
INCOMPLETE: Final = _refusal("the mirror has only a part of the keys: let `ostraka mirror follow` load the others")
STILL_LOADING: Final = _refusal(
    "this cluster has only a part of its data: let `ostraka backup restore` or `ostraka mirror follow` load the rest"
)
NOT_SWITCHED: Final = _refusal("the mirror is not open yet: run `ostraka mirror switch` first")
ACTION_TOO_LARGE: Final = _refusal(
    f"a mirror copies revisions of at most {actions.MAX_ACTION_BYTES >> 20} MiB: compact the source, and start a new "
    "mirror"
)
SUPERSEDED: Final = _refusal("another `ostraka mirror` command or restore has taken over", Code.ABORTED)


class Executed(msgspec.Struct, frozen=True):
    """The effects of a step that the database must still carry out."""

    changes: Sequence[Change] = ()
    compact_revision: int = 0  # 0: no compaction.
    skips_revisions: bool = False  # True if `changes` may not be the whole history of the new revisions.
    has_new_objects: bool = False


def is_write(command: Command) -> bool:
    """True if a closed mirror must refuse this command of a client."""
    if isinstance(command, ForUser | ForServer):
        command = command.command
    if isinstance(command, Txn):
        return txn.is_too_deep(command) or not txn.is_read_only(command)
    return not isinstance(command, Range | LeaseTimeToLive | MirrorStep)


def stored_state(table: TableView) -> MirrorState:
    """The progress of the mirror that has this table."""
    row = table.get(actions.MIRROR_KEY)
    return MirrorState() if row is None else msgspec.msgpack.decode(row, type=MirrorState)


class MirrorSteps:
    """The part of a database that a copier changes."""

    def __init__(
        self, table: TrackedTable, database: DatabaseState, leases: lease.Leases, auth: AuthState, deletions: Deletions
    ) -> None:
        self._deletions: Final = deletions
        self._table: Final = table
        self._database: Final = database
        self._leases: Final = leases
        self._auth: Final = auth
        self.state: Final = stored_state(table.table)

    @property
    def is_closed(self) -> bool:
        """True if only the copier may write."""
        return self.state.phase in CLOSED

    @property
    def write_refusal(self) -> Failure:
        """The error for a client's write while the mirror is closed."""
        return RESTORING if self.state.restores else READ_ONLY

    def coverage(self) -> actions.Coverage:
        row = self._table.get(_NOT_COPIED)
        return actions.Coverage([] if row is None else msgspec.msgpack.decode(row), self._has_objects())

    def _has_objects(self) -> bool:
        return any(self._table.table.scan(*OBJECT_ROWS))

    def execute(self, step: MirrorStep, now: ClusterTime, alarm: Failure | None) -> Executed | Failure:
        """Execute a step. `alarm`: the reason why this cluster accepts no new data now."""
        state = self.state
        if state.epoch and (step.copier, step.number) == (state.copier, state.number):
            return Executed()  # A repetition.
        done = self._next_step(step, now, alarm) if step.number else self._first_step(step, now)
        if isinstance(done, Executed):
            state.copier, state.number = step.copier, step.number
            if state.stored_bytes and not (step.more and step.number):
                state.stored_bytes = 0
                for key, _ in self._table.scan(_PARTS, _PARTS_END):
                    self._table.delete(key)
            self._table.put(actions.MIRROR_KEY, encode(state))
        return done

    def _first_step(self, step: MirrorStep, now: ClusterTime) -> Executed | Failure:
        state = self.state
        match action := _decode(step.action):
            case actions.Claim():
                return self._claim(action, step.copier)
            case actions.Finish() | actions.FailOver() if state.phase is Phase.NONE:
                return NO_MIRROR
            case actions.Finish() | actions.FailOver() if state.restores:
                return RESTORING
            case actions.Finish() | actions.FailOver() if state.phase in OPEN:
                if state.phase is Phase.SWITCHED:
                    state.phase = Phase.FINISHED
                    self._leases.release(now)
                return Executed()
            case actions.Finish():
                return NOT_SWITCHED
            case actions.FailOver() if state.phase is Phase.LOADING:
                return INCOMPLETE
            case actions.FailOver():
                return self._open_at(action.revision, now)
        return error_messages.UNKNOWN_COMMAND

    def _open_at(self, revision: int, now: ClusterTime) -> Executed:
        self.state.phase, self.state.restores = Phase.FAILED_OVER, False
        self._leases.release(now)
        self._database.revision = max(self._database.revision, revision)
        return Executed((), self._database.revision, True)

    def _claim(self, claim: actions.Claim, copier: int) -> Executed | Failure:
        state = self.state
        if state.phase in OPEN or claim.epoch != state.epoch + 1:
            return SUPERSEDED
        if state.phase is Phase.NONE:
            if not self._is_new(claim.restores):
                return NOT_NEW
            state.phase, state.source, state.first_copier = Phase.LOADING, claim.source, copier
            state.restores = claim.restores
        elif claim.source != state.source:
            return OTHER_SOURCE
        state.epoch = claim.epoch
        return Executed()

    def _is_new(self, restores: bool) -> bool:
        table, auth = self._table.table, self._auth
        has_users = auth.version != 0
        if restores and self._database.cluster_version >= VERSION_13:  # `--require-users` creates root at the start.
            has_users = any(each.name != ROOT or each.password for each in auth.users())
            has_users = has_users or any(each.name != ROOT for each in auth.roles())
        has_others = len(self._leases) or has_users or keyspaces.known(table) or buckets.known(table).buckets
        return self._database.revision == 1 and not has_others and not self._has_objects()

    def _next_step(self, step: MirrorStep, now: ClusterTime, alarm: Failure | None) -> Executed | Failure:
        state = self.state
        if not self.is_closed or (step.copier, step.number) != (state.copier, state.number + 1):
            return SUPERSEDED
        if state.stored_bytes + len(step.action) > actions.MAX_ACTION_BYTES:
            return ACTION_TOO_LARGE
        if step.more and step.action:
            if alarm is None:
                self._table.put(_PARTS + step.number.to_bytes(8, "big"), step.action)
                state.stored_bytes += len(step.action)
            return alarm or Executed()
        parts = [part for _, part in self._table.scan(_PARTS, _PARTS_END)] if state.stored_bytes else []
        action = None if step.more else _decode(b"".join([*parts, step.action]))
        if alarm is not None and not isinstance(action, actions.CompactHistory | actions.ReportLag):
            return alarm
        return self._act(action, now)

    def _act(self, action: Action | None, now: ClusterTime) -> Executed | Failure:
        state, database = self.state, self._database
        match action:
            case actions.Append() | actions.Switch() if state.phase is Phase.LOADING:
                return INCOMPLETE
            case actions.Append() if self._is_in_order(action.pairs) and self._continues(action.pairs):
                return Executed(self._append(action.pairs))
            case actions.Load() if self._is_in_order(action.pairs):
                state.phase = Phase.LOADING
                return Executed(self._append(action.pairs), action.compact_revision, True)
            case actions.Loaded() if action.revision >= database.revision:
                state.phase, database.revision = Phase.FOLLOWING, action.revision
                return Executed((), action.compact_revision, True)
            case actions.Switch() if action.revision == database.revision:
                state.phase = Phase.SWITCHED
            case actions.Append() | actions.Load() | actions.Loaded() | actions.Switch():
                return OTHER_HISTORY
            case actions.WithDeletions() if action.action.pairs and database.cluster_version >= VERSION_13:
                return self._act_and_delete(action, now)
            case actions.CompactHistory():
                return Executed((), action.revision)
            case actions.SetLeases():
                self._set_leases(action)
            case actions.SetUsers():
                if (action.revision, action.enabled) > (self._auth.revision, self._auth.enabled):
                    self._auth.restore(action.users, action.roles, action.enabled, action.revision)
            case actions.ReportLag():
                state.source_revision, state.complete_at = action.source_revision, action.complete_at
            case actions.ReportNotCopied() if database.cluster_version >= VERSION_13:
                self._table.put(_NOT_COPIED, encode(action.parts))
            case actions.LoadObjects() if all(key.startswith(OBJECT_ROWS[0]) for key, _ in action.rows):
                for key, row in action.rows:
                    self._table.table.put(key, row)
                return Executed(has_new_objects=True)
            case actions.Restored() if state.restores:
                return self._open_at(action.revision, now)
            case _:
                return error_messages.UNKNOWN_COMMAND
        return Executed()

    def _act_and_delete(self, action: actions.WithDeletions, now: ClusterTime) -> Executed | Failure:
        if not all(start < stop for start, stop, _ in action.ranges):
            return error_messages.UNKNOWN_COMMAND
        done = self._act(action.action, now)
        if isinstance(done, Executed):
            for number, (start, stop, owner) in enumerate(action.ranges):
                self._deletions.hide(Deletion(self._database.revision, number, start, stop, owner))
        return done

    def _is_in_order(self, pairs: list[KeyValue]) -> bool:
        """True if these changes are well-formed, in the order of revisions, and after the present revision."""
        lowest = self._database.revision + 1
        for pair in pairs:
            if not (pair.key and lowest <= pair.mod_revision <= MAX_RAISED_REVISION and pair.lease < 1 << 63):
                return False
            lowest = pair.mod_revision
            if not (0 <= pair.create_revision <= lowest and 0 <= pair.version <= MAX_RAISED_REVISION):
                return False
        return True

    def _continues(self, pairs: list[KeyValue]) -> bool:
        """True if these changes skip no revision, and no version of a key."""
        revision = self._database.revision
        latest: dict[bytes, KeyValue | None] = {}
        for pair in pairs:
            old = latest[pair.key] if pair.key in latest else mvcc.current(self._deletions.table, pair.key)
            expected = (pair.mod_revision, 1) if old is None else (old.create_revision, old.version + 1)
            fits = (pair.create_revision, pair.version) == expected if pair.version else old is not None
            if not fits or pair.mod_revision > revision + 1:
                return False
            revision, latest[pair.key] = pair.mod_revision, pair if pair.version else None
        return True

    def _append(self, pairs: list[KeyValue]) -> list[Change]:
        table, database = self._deletions.table, self._database
        changes, sub = [], 0
        for pair in pairs:
            sub = sub + 1 if pair.mod_revision == database.revision else 0
            database.revision = pair.mod_revision
            self._deletions.prepare_put(pair.key)
            old, new = mvcc.current(table, pair.key), pair if pair.version else None
            mvcc.append_change(table, pair, sub)
            if pair.lease and self._leases.get(pair.lease) is None:
                self._leases.hold(pair.lease, 1)  # It has ended in the source. A later change detaches its keys.
            if new is not None:
                self.state.last_key = pair.key
            if old is not None or new is not None:
                changes.append(Change(pair.mod_revision, pair.key, mvcc.kept(old), new))
        return changes

    def _set_leases(self, action: actions.SetLeases) -> None:
        for each, ttl in action.ttls:
            if each:
                self._leases.hold(each, ttl)
        for each in action.ended:
            if self._leases.get(each) is not None and lease.next_attached_key(self._table.table, each, b"") is None:
                self._leases.remove(each)


def _decode(data: bytes) -> Action | None:
    try:
        return actions.decode_action(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
