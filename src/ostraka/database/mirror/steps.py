"""Executes the steps of a copier: the rules that both kinds of keyspace share. A refused step changes nothing.

Rows: `ps` holds the `MirrorState`. `pp` and a step's number hold a part of an incomplete action. `pf` holds the ids of
the fences of a source.

Evidence: tests/mirror/test_steps.py; docs/decisions/0039-a-mirror-is-fed-through-the-log.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.database import error_messages, layout, lease, txn
from ostraka.database.commands import (
    Code,
    Command,
    Failure,
    ForServer,
    ForUser,
    LeaseId,
    LeaseTimeToLive,
    MirrorStep,
    Range,
    Txn,
    encode,
)
from ostraka.database.digest import TrackedTable
from ostraka.database.mirror import actions
from ostraka.database.mirror.actions import CLOSED, OPEN, Action, MirrorState, Phase
from ostraka.model import refusal_texts
from ostraka.model.ids import ClusterTime
from ostraka.model.machine import Change, TableView


def _refusal(reason: str, code: Code = Code.FAILED_PRECONDITION) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")


READ_ONLY: Final = _refusal("this cluster is a mirror: write to its source, or run `ostraka mirror switch`")
KEYSPACE_READ_ONLY: Final = _refusal("this keyspace is a mirror: use its source, or run `ostraka mirror switch`")
STILL_FENCED: Final = (
    "refuses writes and reads, as since `ostraka mirror switch`: use its mirror, or run `ostraka mirror unfence`"
)
FENCED: Final = _refusal("`ostraka mirror switch` has stopped this keyspace's writes: use the mirror that replaces it")
SWITCHED: Final = _refusal("`ostraka mirror switch` has stopped this keyspace's reads: use the mirror that replaces it")
FINISHED: Final = _refusal("`ostraka mirror finish` has ended this keyspace's watches: use the mirror that replaces it")
NO_MIRROR_KEYSPACE: Final = _refusal(
    "this keyspace was not created as a mirror: give --keyspace a name that is not in use"
)
RESTORING: Final = _refusal("this cluster's restore is incomplete: wait for `ostraka backup restore`, or run it again")
NOT_NEW: Final = _refusal(refusal_texts.NOT_NEW)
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


def stored_fences(table: TableView) -> list[int]:
    row = table.get(layout.FENCES)
    return [] if row is None else msgspec.msgpack.decode(row, type=list[int])


class MirrorSteps(ABC):
    """The epochs, phases and fences of a keyspace. Each kind of keyspace adds the actions that change its data."""

    def __init__(self, table: TrackedTable, leases: lease.Leases) -> None:
        self._table: Final = table
        self._leases: Final = leases
        self.state: Final = stored_state(table.table)
        self.fences: Final = stored_fences(table.table)

    @property
    @abstractmethod
    def revision(self) -> int:
        """The keyspace's revision."""

    @abstractmethod
    def _raise_revision(self, revision: int) -> None:
        """Continue at this revision, if it is higher."""

    @abstractmethod
    def _admit(self, claim: actions.Claim) -> Failure | None:
        """Make the last check of a claim. Returns its refusal, or None."""

    @abstractmethod
    def _has_keys(self, lease_id: LeaseId) -> bool:
        """False if a lease is known to have no key."""

    def _has_fences(self) -> bool:
        """True if the log's version has the action `Fence`."""
        return True

    @property
    def is_closed(self) -> bool:
        """True if only the copier may write."""
        return self.state.phase in CLOSED

    @property
    def write_refusal(self) -> Failure:
        """The error for a client's write while the mirror is closed."""
        return RESTORING if self.state.restores else READ_ONLY

    def execute(self, step: MirrorStep, now: ClusterTime, alarm: Failure | None) -> Executed | Failure:
        """Execute a step. `alarm`: the reason why this cluster accepts no new data now."""
        if self.state.is_last(step.copier, step.number):
            return Executed()
        first = None if step.number else decoded(step.action)
        if isinstance(first, actions.Fence) and self._has_fences():
            self.fences[:] = sorted({*self.fences, first.id} if first.raised else {*self.fences} - {first.id})
            self._table.put(layout.FENCES, encode(self.fences))
            return Executed()
        done = self._next_step(step, now, alarm) if step.number else self._first_step(first, step.copier, now)
        if isinstance(done, Executed):
            self._record(step.copier, step.number, step.more)
        return done

    def _record(self, copier: int, number: int, more: bool = False) -> None:
        state = self.state
        state.copier, state.number = copier, number
        if state.stored_bytes and not (more and number):
            state.stored_bytes = 0
            for key, _ in self._table.scan(*layout.span(layout.MIRROR_PARTS)):
                self._table.delete(key)
        self._table.put(actions.MIRROR_KEY, encode(state))

    def part(self, number: int) -> bytes | None:
        """The part of an incomplete action that came with this step."""
        return self._table.get(layout.MIRROR_PARTS + number.to_bytes(8, "big"))

    def _first_step(self, action: Action | None, copier: int, now: ClusterTime) -> Executed | Failure:
        state = self.state
        match action:
            case actions.Claim():
                return self._claim(action, copier)
            case actions.Finish() | actions.FailOver() if state.phase is Phase.NONE:
                return NO_MIRROR
            case actions.Finish() | actions.FailOver() if state.restores:
                return RESTORING
            case actions.Finish() | actions.FailOver() if state.phase in OPEN:
                if state.phase is Phase.SWITCHED:
                    state.phase = Phase.FINISHED
                    self._leases.release(now, self._has_keys)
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
        self._leases.release(now, self._has_keys)
        self._raise_revision(revision)
        return Executed((), self.revision, True)

    def _claim(self, claim: actions.Claim, copier: int) -> Executed | Failure:
        state = self.state
        if state.phase in OPEN or claim.epoch != state.epoch + 1:
            return SUPERSEDED
        if state.epoch and claim.source != state.source:
            return OTHER_SOURCE
        if refused := self._admit(claim):
            return refused
        if not state.epoch:
            state.phase, state.source, state.first_copier = Phase.LOADING, claim.source, copier
            state.restores = claim.restores
        state.epoch = claim.epoch
        return Executed()

    def _next_step(self, step: MirrorStep, now: ClusterTime, alarm: Failure | None) -> Executed | Failure:
        state = self.state
        if not state.is_next(step.copier, step.number):
            return SUPERSEDED
        if state.stored_bytes + len(step.action) > actions.MAX_ACTION_BYTES:
            return ACTION_TOO_LARGE
        if step.more and step.action:
            if alarm is None:
                self._table.put(layout.MIRROR_PARTS + step.number.to_bytes(8, "big"), step.action)
                state.stored_bytes += len(step.action)
            return alarm or Executed()
        action = None if step.more else decoded(self._whole_action(step.action))
        return alarm if alarm is not None and adds_data(action) else self._act(action, now)

    def _whole_action(self, last: bytes) -> bytes:
        if not self.state.stored_bytes:
            return last
        parts = [part for _, part in self._table.scan(*layout.span(layout.MIRROR_PARTS))]
        return b"".join([*parts, last])

    def _act(self, action: Action | None, now: ClusterTime) -> Executed | Failure:
        state = self.state
        match action:
            case actions.Switch() if state.phase is Phase.LOADING:
                return INCOMPLETE
            case actions.Loaded() if action.revision >= self.revision:
                state.phase = Phase.FOLLOWING
                self._raise_revision(action.revision)
                return Executed((), action.compact_revision, True)
            case actions.Switch() if action.revision == self.revision:
                state.phase = Phase.SWITCHED
            case actions.Loaded() | actions.Switch():
                return OTHER_HISTORY
            case actions.CompactHistory():
                return Executed((), action.revision)
            case actions.ReportLag():
                state.source_revision, state.complete_at = action.source_revision, action.complete_at
            case _:
                return error_messages.UNKNOWN_COMMAND
        return Executed()


def adds_data(action: Action | None) -> bool:
    """False for the actions that a mirror still executes under an alarm."""
    return not isinstance(action, actions.CompactHistory | actions.ReportLag | actions.NoteSettings)


def decoded(data: bytes) -> Action | None:
    """The action with this encoding; None if it is malformed."""
    try:
        return actions.decode_action(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
