"""One member's part in deploys before command version 15: see `database.objects.methods`."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import AnnounceMethods
from ostraka.database.objects import methods
from ostraka.database.objects.code import member_ids
from ostraka.embed.deploying.deploy_context import STEP_TIMEOUT
from ostraka.embed.deploying.deploys import CHECK_INTERVAL, RETRY_PAUSE, Deploys
from ostraka.model.ids import Duration, Instant
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Waits, proposal, within


class CommonMethods:
    """Announces this member's methods, and finds those that another member lacks."""

    def __init__(self, host: Host, group: Group, deploys: Deploys, grace: Duration) -> None:
        """`grace`: the time that members which start together with this one get for their announcements."""
        self._grace: Final = grace
        self._grace_end: Instant = 0
        self._host: Final = host
        self._group: Final = group
        self._deploys: Final = deploys
        self._own: Final = deploys.objects.program.signatures
        self._is_announced = not self._own
        if self._own:
            Task(host, self._round, every=CHECK_INTERVAL, retry=RETRY_PAUSE).wake()

    @property
    def are_known(self) -> bool:
        """Until its own announcement is applied, this member may lack earlier ones."""
        return self._is_announced or self._deploys.is_on

    def may_arrive(self) -> bool:
        """True while a call should wait for a missing method."""
        return self._host.clock.now() < self._grace_end

    def missing(self) -> set[str]:
        """The keys of this member's methods that it must not call now."""
        members = {} if self._deploys.is_on else methods.announced(self._group.table)
        if methods.are_same(members):
            return set()
        max_faulty = self._deploys.max_faulty
        return {key for key, count in self._own.items() if methods.is_missing(members, (key, count), max_faulty)}

    def _round(self) -> Waits[None]:
        if self._deploys.is_on:
            return
        group, member = self._group, self._host.identity.member
        members = methods.announced(group.table)
        is_listed = member in members and members[member].present == self._own
        has_removed = not members.keys() <= {member, *member_ids(group.table)}
        if not self._is_announced or not is_listed or has_removed:
            yield within(self._host.clock, STEP_TIMEOUT, proposal(group, AnnounceMethods(member, self._own)))
            self._is_announced = True
            self._grace_end = self._host.clock.now() + self._grace
