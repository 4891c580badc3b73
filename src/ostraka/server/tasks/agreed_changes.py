"""The task that makes PBFT's agreed membership changes: see `database.cluster.member_changes`.

Each voter requests the next agreed change from its engine, also after a restart, until it is made. So all correct
voters replace a primary that withholds it.

Evidence: tests/simulation/workloads/test_membership_of_pbft.py.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database.cluster.member_changes import ListAgreedChanges, target_of
from ostraka.database.commands import ChangeMembership, ReadStatus
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Members
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.server.tasks.member_lifecycle import membership_view


class AgreedChanges:
    """The task of one member."""

    def __init__(self, host: Host, group: Group) -> None:
        self._host: Final = host
        self._group: Final = group
        self._requested: Members | None = None  # The members that the engine is working on.
        self._task: Final = Task(host, self._check)

    def start(self) -> None:
        """Check now, after each change of the state's members, and at each heartbeat while a change is agreed."""
        self._group.notice_observers.append(self._applied)
        self._group.on_installed.append(self._task.wake)
        self._task.start()

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.members_changed:
            self._task.start()

    def _check(self) -> None:
        group, engine = self._group, self._group.engine
        if not engine.settings.follows_consents:
            if not group.query(ReadStatus()).knows(Feature.LOGGED_CONSENT):
                return
            engine.settings = replace(engine.settings, follows_consents=True)
        changes = group.query(ListAgreedChanges())
        self._task.every = engine.settings.heartbeat if changes else 0
        target = self._next_target(changes)
        if target is not None and target != self._requested:
            self._requested = target
            group.change_members(target, partial(self._answered, target), group.meta.members)

    def _next_target(self, changes: list[ChangeMembership]) -> Members | None:
        """The oldest change that leaves a quorum of started voters. So a replacement waits for the one before."""
        now = self._group.meta.members
        view = membership_view(self._host, self._group) if changes else None
        if view is None or self._host.identity.member not in now.voters:
            return None
        targets = [target_of(change, now) for change in changes]
        return next(
            (target for target in targets if target is not None and view.quorum(target.voters)(view.started)), None
        )

    def _answered(self, target: Members, error: OstrakaError | None) -> None:
        if self._requested is target:
            self._requested = None  # The next check sees the result.
