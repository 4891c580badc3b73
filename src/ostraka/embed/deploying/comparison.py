"""The comparison of the members' objects: after each start, and regularly while there are calls.

A difference is reported, and stops no member. If a majority with the active code agrees, a member that differs gives up
its objects, and asks for theirs. Without an active code that would be wrong, since a deploy changes the majority.

Design:   docs/decisions/0073-only-its-own-code-executes-a-call.md.
Evidence: tests/embed/test_deploys.py, tests/embed/test_different_objects.py.
"""

from __future__ import annotations

from typing import Final
from weakref import ref

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import CompareObjects, ReportObjects
from ostraka.embed.deploying.checkpointer import IDLE_BYTES
from ostraka.embed.deploying.deploy_context import STEP_TIMEOUT
from ostraka.embed.deploying.deploys import Deploys
from ostraka.embed.replica.executor import Diverged, Executor
from ostraka.embed.replica.mode import Rules
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.model.ids import SECOND, Duration, Index, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Wait, proposal, within

INTERVAL: Duration = 10 * SECOND  # Each `IDLE_BYTES` in the objects add this again, which bounds the share of CPU time.
ROUTINE_FACTOR: Final = 6  # The interval is this much longer if there is an active code, and all have agreed last time.

_ADVICE: Final = (
    "an edit has changed the effect of a method, or a method is not deterministic. Pause the calls, and see "
    "docs/reference/class-changes.md#if-members-differ"
)
_ROLLBACK_ADVICE: Final = "check the object's state, and see docs/use/embedding.md#rules-for-replicated-classes"
_OTHER_OUTCOME: Final = Problem(
    FindingKind.OBJECTS,
    "this member has repeated answered calls of replicated objects with another outcome",
    "that is harmless if a method returns the time, for example. If you have changed a class or a setting, check the "
    "objects' state, and see docs/reference/class-changes.md#repeated-calls",
)


class ObjectComparison:
    """Reports the finding `objects` on one member."""

    def __init__(self, host: Host, group: Group, deploys: Deploys) -> None:
        self._host: Final = host
        self._group: Final = group
        self._deploys: Final = deploys
        self._started: Final = host.clock.now()
        self._began: Instant | None = None  # The time of the last comparison,
        self._index: Index = 0  # its log entry,
        self._replies = -1  # and the checksum of all replies up to there.
        self._own: dict[str, int] = {}
        self._executor: ref[Executor] | None = None  # The one whose objects these checksums describe.
        self._reported: Final[dict[int, dict[str, int]]] = {}
        self._differences: Final[dict[int, str]] = {}  # One attribute for each member whose last report differed.
        if deploys.objects.program.signatures:
            group.notice_observers.append(self._observe)
            Task(host, self._round, every=INTERVAL // 10).wake()

    def _is_possible(self) -> bool:
        return self._deploys.objects.executes and len(self._group.meta.members.everyone()) > 1

    def _interval(self) -> Duration:
        return INTERVAL * (1 + self._deploys.objects.journal.checkpoint_size // IDLE_BYTES)

    def _round(self) -> Wait | None:
        if self._deploys.objects.executor.has_other_outcome:
            self._host.report("objects repeated", _OTHER_OUTCOME)
        self._report_rollbacks()
        if not self._is_possible():
            self._differences.clear()
            self._report()
            return None
        if not self._is_due():
            return None
        return self._proposal(CompareObjects(self._host.identity.member))

    def _report_rollbacks(self) -> None:
        for name, obj in self._deploys.objects.objects.items():
            if obj.rollback_error:
                what = f"a failed call of {name} was not rolled back: repeating its past raised {obj.rollback_error}"
                self._host.report(f"objects rollback {name}", Problem(FindingKind.OBJECTS, what, _ROLLBACK_ADVICE))

    def _is_due(self) -> bool:
        objects = self._deploys.objects
        if not (objects.journal.size or objects.journal.checkpoint_size):
            return False
        expected = self._host.connected.intersection(self._group.meta.members.voters)
        has_agreed = expected <= self._reported.keys() and not self._differences
        if has_agreed and objects.checksum == self._replies:
            return False
        factor = ROUTINE_FACTOR if has_agreed and objects.mode.active_code else 1
        return self._host.clock.now() >= (self._began or self._started) + factor * self._interval()

    def _proposal(self, command: CompareObjects | ReportObjects) -> Wait:
        return within(self._host.clock, STEP_TIMEOUT, proposal(self._group, command))

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, CompareObjects) and self._is_possible():
                self._begin(entry.index)
            elif isinstance(notice, ReportObjects) and notice.index == self._index:
                self._compare(notice)

    def _begin(self, index: Index) -> None:
        now, objects = self._host.clock.now(), self._deploys.objects
        # Several members may ask at once, a start repeats old entries, and a faulty member may ask all the time.
        if self._began is not None and now < self._began + self._interval() // 2:
            return
        self._began = now
        self._index = index
        self._replies = objects.checksum
        self._own = _checksums(objects)
        self._executor = ref(objects.executor)
        self._reported.clear()
        spawn(self._host, self._proposal(ReportObjects(self._host.identity.member, index, self._own)))

    def _compare(self, report: ReportObjects) -> None:
        """Attributes that only one of the two codes has don't count."""
        self._reported[report.member] = report.checksums
        self._differences.pop(report.member, None)
        names = [name for name, own in self._own.items() if report.checksums.get(name, own) != own]
        if names and report.member != self._host.identity.member:
            self._differences[report.member] = names[0]
            if self._is_outvoted(report):
                self._deploys.give_up_objects(Diverged(f"{names[0]} has another value here than on most members"))
        self._report()

    def _is_outvoted(self, report: ReportObjects) -> bool:
        """True if a majority has made this report. A member of PBFT takes the next confirmed checkpoint instead."""
        objects, voters = self._deploys.objects, self._group.meta.members.voters
        is_replaced = self._executor is None or self._executor() is not objects.executor
        if is_replaced or not objects.executes or objects.mode.rules is not Rules.ACTIVE_CODE:
            return False
        return 2 * sum(self._reported.get(voter) == report.checksums for voter in voters) > len(voters)

    def _report(self) -> None:
        members = self._group.meta.members
        for removed in self._differences.keys() - set(members.everyone()):
            del self._differences[removed]
        problem = None
        if len(self._differences) > self._group.max_faulty(len(members.voters)):
            others = ", ".join(sorted(map(self._host.timeline.name, self._differences)))
            problem = Problem(
                FindingKind.OBJECTS,
                f"{min(self._differences.values())} has another value here than on {others}",
                _ADVICE,
            )
        elif isinstance(failure := self._deploys.objects.executor.failure, Diverged):
            problem = Problem(
                FindingKind.OBJECTS, f"this member passes its calls to the others, since {failure}", _ADVICE
            )
        self._host.report("objects", problem)


def _checksums(objects: ReplicatedObjects) -> dict[str, int]:
    checksums: dict[str, int] = {}
    for obj in objects.objects.values():
        own = obj.checksums()
        checksums |= {"the checksum of all results": objects.checksum} if own is None else own
    return checksums
