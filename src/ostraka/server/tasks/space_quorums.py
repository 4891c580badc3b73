"""Quorums of nodes with disk space. A full node stops no puts while all its data has such a quorum without it.

Such a *dispensable* node gives up its leaderships, and stores writes until its disk takes no more. Then it is down.
Only the reports of the nodes decide this, so the log and the state machine know nothing of it.

Evidence: tests/clusters/test_full_minority.py. Reasons: docs/decisions/0099.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.node.basics.health import DiskSpace
from ostraka.server.rpc.member import Member

FIRST_REPORT_TIME: Final[Duration] = 5 * SECOND  # The time after a start within which all running nodes report.


class SpaceQuorums:
    """One node's view of the space of the others."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._started_at: Final = member.host.clock.now()

    def is_dispensable(self, has_alarm: bool) -> bool:
        """True if each group and each bucket of this node has a quorum of other nodes with ample space."""
        member = self._member
        if member.group.byzantine:  # Reports may lie. The state machine ignores the alarms of f members instead.
            return False
        # A restart changes nothing: until the others report, they count as they did before it.
        counts_unheard = not has_alarm and member.host.clock.now() < self._started_at + FIRST_REPORT_TIME

        def has_space(node: NodeId) -> bool:
            space = self._reported(node)
            return node != member.id and (counts_unheard if space is None else space == DiskSpace.AMPLE)

        for group in member.host.groups.values():
            voters = group.status().members.voters
            if member.id in voters and not group.quorum(voters)(set(filter(has_space, voters))):
                return False
        known = member.buckets.known()
        if known.ring is None or member.id not in known.ring.holders:
            return True
        lacking = sum([not has_space(node) for node in known.ring.holders])  # They may all own the same key.
        return all(bucket.replicas - lacking >= max(bucket.read, bucket.write) for bucket in known.buckets)

    def is_down_and_dispensable(self, node: NodeId) -> bool:
        """True if the link to this member is broken, and the default group has a quorum with ample space."""
        member = self._member
        own, voters = member.records.of[member.id].health, member.group.meta.members.voters
        if member.group.byzantine or own is None or own.links.get(f"{node:x}", True):
            return False
        return member.group.quorum(voters)({voter for voter in voters if self._reported(voter) == DiskSpace.AMPLE})

    def _reported(self, node: NodeId) -> str | None:
        """A node's `DiskSpace`. None: it is down, or has not reported yet."""
        health = self._member.records.of[node].health
        return None if health is None else health.disk_space
