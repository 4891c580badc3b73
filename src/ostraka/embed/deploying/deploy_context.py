"""One member's access to its objects and to the log, which all parts of `deploys` share."""

from __future__ import annotations

from typing import Final, cast

from ostraka.database.commands import Command, ReadApplication
from ostraka.database.objects.transfer import ObjectTransfer
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.model.ids import SECOND, Duration
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.steps import Wait, proposal, within

STEP_TIMEOUT: Final[Duration] = 2 * SECOND


class DeployContext:
    """One member, and the group that has the objects."""

    def __init__(self, host: Host, group: Group) -> None:
        self.host: Final = host
        self.group: Final = group
        self.member: Final = host.identity.member

    @property
    def objects(self) -> ReplicatedObjects:
        return cast("ReplicatedObjects", self.group.query(ReadApplication()))

    @property
    def max_faulty(self) -> int:
        return self.group.max_faulty(len(self.group.meta.members.voters))

    def reachable(self) -> set[int]:
        """This member, and those to which it has a link."""
        return {self.member, *self.host.connected}

    def proposal(self, command: Command) -> Wait:
        return within(self.host.clock, STEP_TIMEOUT, proposal(self.group, command))

    def transfer(self) -> ObjectTransfer:
        codes = self.objects.codes
        active = codes.active()
        assert active is not None, "its row is never deleted"
        return codes.transfer(active)
