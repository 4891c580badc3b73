"""A lost cluster's initial members serve no client until a backup is restored, or an operator lets them begin empty.

Each initial member has looked for backups before its first start, and reports the time of its newest one. They may have
separate directories, so each waits for the reports of all. The one with the newest backup runs the ordinary restore,
by an operator's order or by `--auto-restore`.

Evidence: tests/clusters/test_empty_nodes.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.waiting import (
    FAILED_RESTORE,
    FINISHED_RESTORE,
    INSTEAD,
    RESTORE_COMMAND,
    START_EMPTY_COMMAND,
)
from ostraka.database.commands import ReadStatus
from ostraka.database.mirror.actions import Choice, Phase, ReadChoice, ReadMirror
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.node.host_core import Problem
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.server.basics.records import trusted_details
from ostraka.server.rpc.member import Member

CHECK_INTERVAL: Final[Duration] = 50 * MILLISECOND
RETRY_INTERVAL: Final[Duration] = 10 * SECOND

_KEY: Final = "restore automatic"
_WARNING_KEY: Final = "restore incomplete"
_RESTORING: Final = Problem(
    FindingKind.RESTORE,
    "this cluster was lost, and serves no client until its backup is restored",
    "keep all members running, and wait",
    outage=True,
)
_ASKING: Final = Problem(
    FindingKind.RESTORE,
    "this cluster was lost, and serves no client until an operator decides",
    "if the old volumes still exist, stop all members, and mount them; "
    f"to go back to the newest backup, run `{RESTORE_COMMAND}`; to begin without data, run `{START_EMPTY_COMMAND}`",
    outage=True,
)


class PendingRestore(NamedTuple):
    """The result of an initial member's search for backups."""

    saved_at: float  # The time of its newest backup; 0: it has no reason to keep the cluster closed.
    is_automatic: bool  # True if it restores without an order.
    warning: str = ""  # Names newer, incomplete backups of any initial member.


class Restorer(Protocol):
    """The part of a platform that restores a lost cluster."""

    def restore(self, is_ordered: bool, done: Callable[[str, str], None]) -> None:
        """`done` gets the reason of a failure or "", and the description of the restored backup."""

    def stop(self) -> None:
        """Abort a running restore, without a call of `done`."""

    def end_bootstrap(self) -> None:
        """Let later starts serve at once."""


class AutoRestore:
    """The wait of one initial member. It begins with the construction."""

    def __init__(self, member: Member, pending: PendingRestore) -> None:
        self._member: Final = member
        self._found: Final[dict[NodeId, float]] = {member.id: pending.saved_at}
        self._is_automatic: Final = pending.is_automatic
        self._warning: Final = pending.warning
        self._failure: Problem | None = None
        self._next_attempt: Instant | None = 0  # None during an attempt.
        member.records.lost_backup = pending.saved_at
        if pending.warning:  # At once, since an operator's command looks for it before it gives its order.
            member.host.report(
                _WARNING_KEY,
                Problem(FindingKind.RESTORE, "the newest complete backup is not the newest one", pending.warning),
            )

    def hear_initial_members(self) -> Waits[None]:
        """Wait until all initial members have told what they have found."""
        while not self._is_filled() and None in self._reports().values():
            yield Pause(CHECK_INTERVAL)

    def run(self, restorer: Restorer) -> Waits[None]:
        """Wait until the backup is restored, if there is one. An operator may also restore another one."""
        member, host = self._member, self._member.host
        while not self._is_filled() and any((reports := self._reports()).values()):
            if not member.awaits_restore:  # The choice is made.
                host.report(_WARNING_KEY, None)
            is_ordered = member.group.query(ReadChoice()).choice is Choice.NEWEST
            restores = is_ordered or self._is_automatic
            host.report(_KEY, self._failure or (_ASKING if member.awaits_restore and not restores else _RESTORING))
            is_chosen = restores and member.id == max(sorted(reports), key=lambda node: reports[node] or 0)
            if is_chosen and self._next_attempt is not None and host.clock.now() >= self._next_attempt:
                self._next_attempt = None
                restorer.restore(is_ordered, partial(self._ended, is_ordered))
            yield Pause(CHECK_INTERVAL)
        if self._next_attempt is None and not member.group.query(ReadMirror()).epoch:  # Its location may hang.
            restorer.stop()
            yield Pause(CHECK_INTERVAL)
            self._next_attempt = 0
        while self._next_attempt is None:  # The first scheduled backup needs the same socket.
            yield Pause(CHECK_INTERVAL)
        restorer.end_bootstrap()
        host.report(_KEY, None)
        host.report(_WARNING_KEY, None)
        member.end_bootstrap()

    def _reports(self) -> dict[NodeId, float | None]:
        group = self._member.group
        for node, details in trusted_details(self._member.records.of, group).items():
            self._found.setdefault(node, details.lost_backup)
        return {node: self._found.get(node) for node in group.meta.members.voters}

    def _is_filled(self) -> bool:
        """True if a restore has ended, or if none is to begin any more."""
        member, mirror = self._member, self._member.group.query(ReadMirror())
        if mirror.phase is not Phase.NONE:
            return not mirror.restores
        if member.group.query(ReadChoice()).choice is Choice.EMPTY:
            return True
        has_keys = member.group.query(ReadStatus()).revision > 1
        return bool(has_keys or member.keyspaces.known() or member.buckets.known().buckets)

    def _ended(self, is_ordered: bool, failure: str, description: str) -> None:
        host = self._member.host
        self._next_attempt = host.clock.now() + RETRY_INTERVAL
        if failure:
            advice = (
                "correct that, and the member tries again; or give `ostraka backup restore` the manifest of a backup; "
                f"to begin without data, run `{START_EMPTY_COMMAND}`"
            )
            what = FAILED_RESTORE if is_ordered else "the automatic restore fails"
            self._failure = Problem(FindingKind.RESTORE, f"{what}: {failure}", advice, outage=True)
        else:
            if self._warning:  # Without its command, for which it is too late.
                host.timeline.record("backup", self._warning.partition(INSTEAD)[0], True)
            host.timeline.record("backup", f"{FINISHED_RESTORE} from {description}", True)
