"""One member's part in deploys without an active code: see `database.object_methods`."""

from __future__ import annotations

from typing import Final

from ostraka.database import object_methods
from ostraka.database.commands import AnnounceMethods, SaveObjects
from ostraka.database.features import Feature
from ostraka.database.object_code import member_ids
from ostraka.embed.deploys import CHECK_INTERVAL, RETRY_PAUSE, STEP_TIMEOUT, Deploys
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
        self._own: Final = deploys.objects.signatures
        # Until its own announcement is applied, this member may lack earlier ones.
        self.are_known = not self._own
        self._has_saved = False
        if self._own:
            Task(host, self._round, every=CHECK_INTERVAL, retry=RETRY_PAUSE).wake()

    def may_arrive(self) -> bool:
        """True while a call should wait for a missing method."""
        return self._host.clock.now() < self._grace_end

    def missing(self) -> set[str]:
        """The keys of this member's methods that it must not call now."""
        if self._deploys.objects.has_one_code:
            return set()
        members = object_methods.announced(self._group.table)
        if object_methods.are_same(members):
            return set()
        if self._deploys.is_on:  # Envelopes adapt a call to other parameters.
            return {key for key in self._own if any(key not in each.present for each in members.values())}
        liars = self._group.max_liars(len(self._group.meta.members.voters))
        return {key for key, count in self._own.items() if object_methods.is_missing(members, (key, count), liars)}

    def _round(self) -> Waits[None]:
        group, member = self._group, self._host.identity.member
        is_certified = group.supports(Feature.COMMON_METHODS)
        members = object_methods.announced(group.table)
        listed = object_methods.certified(group.table) if is_certified else members
        is_listed = member in listed and listed[member].present == self._own
        has_removed = not members.keys() <= {member, *member_ids(group.table)}
        if not self.are_known or not is_listed or has_removed:
            yield within(self._host.clock, STEP_TIMEOUT, proposal(group, AnnounceMethods(member, self._own)))
            self.are_known = True
            self._grace_end = self._host.clock.now() + self._grace
        elif is_certified and object_methods.are_same(members):
            yield from self._replace_journal()

    def _replace_journal(self) -> Waits[None]:
        """With PBFT, a new member or a backup gets no state from a stop, and so needs a checkpoint."""
        if self._deploys.objects.depends_on_stop and not self._has_saved:
            yield within(self._host.clock, STEP_TIMEOUT, proposal(self._group, SaveObjects()))
            self._has_saved = True
