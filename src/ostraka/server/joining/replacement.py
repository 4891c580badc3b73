"""The removal of a member at whose address an empty node asks to join.

Its disk may only be unmounted, and a removal is final. So it waits while a group or a bucket may need that disk.

Evidence: tests/server/joining/test_auto_join.py. Design: docs/decisions/0083.
"""

from __future__ import annotations

from ostraka.api.finding_kinds import FindingKind
from ostraka.buckets.ring_changes import drop
from ostraka.database.cluster.buckets import size_error
from ostraka.database.commands import ChangeRing, Failure, ListNodes, NodeState, SetNodeState, decode_reply
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.placement import Placements
from ostraka.node.basics.rejections import REPLACE_KEYSPACE_ADVICE
from ostraka.node.host_core import Problem
from ostraka.node.placement.overview import current_nodes
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.member_changes import MemberRemove


def remove_lost(member: Member, old: NodeId) -> Waits[str]:
    """Try once to remove this member with its additional processes. Returns the refusal of a step, or ""."""
    yield Wait(member.group.read_index)
    if not _is_absent(member, old):
        return ""
    if _risk(member, old):
        yield from _report_risk(member, old)
        return ""  # The disk may be back by now, so the empty node must ask again.
    ring = member.buckets.known().ring
    if ring is not None and old in ring.holders:
        reply = decode_reply((yield proposal(member.group, ChangeRing(drop(ring, old)))))
        if isinstance(reply, Failure):
            return reply.message
    for process in sorted(_processes(member, old) - {old}):  # The new server needs their names and URLs.
        yield proposal(member.group, SetNodeState(process, NodeState.REMOVED))

    def blocker() -> str:
        risk = _risk(member, old)
        return risk.what if risk else member.buckets.removal_refusal(old)

    change = MemberRemove(member.host, member.group, old, may_return=True)
    change.blocker = blocker
    refusal = yield from change.run(member.request_timeout // 50)
    return refusal[1] if refusal else ""


def _report_risk(member: Member, old: NodeId) -> Waits[None]:
    """Show a finding for as long as the removal must wait."""
    key = f"replacement {old:x}"
    while _is_absent(member, old) and (risk := _risk(member, old)):
        name = member.keyspaces.placer.overview().name(old)
        what = f"{name} has started without its data, and is not replaced, since {risk.what}"
        member.host.report(key, Problem(FindingKind.REPLACEMENT, what, risk.advice))
        yield Pause(member.group.engine.settings.election_timeout)
    member.host.report(key, None)


def _running(member: Member) -> set[NodeId]:
    return {*member.host.connected, member.id}


def _processes(member: Member, server: NodeId) -> set[NodeId]:
    return {node.id for node in current_nodes(member.group.query(ListNodes())) if node.machine == server}


def _is_absent(member: Member, old: NodeId) -> bool:
    return old in member.group.meta.members.everyone() and _running(member).isdisjoint(_processes(member, old))


def _risk(member: Member, old: NodeId) -> Problem | None:
    return _risk_to_groups(member, old) or _risk_to_buckets(member, old)


def _risk_to_groups(member: Member, old: NodeId) -> Problem | None:
    overview = member.keyspaces.placer.overview()
    ending = _processes(member, old)
    staying = _running(member) - ending
    for keyspace in overview.keyspaces:
        for group in keyspace.groups:
            for voters in _possible_voters(member, overview.placements, group):
                working = staying.intersection(overview.intact(group, voters))
                if ending.intersection(voters) and 2 * len(working) <= len(voters):
                    return Problem(
                        FindingKind.REPLACEMENT,
                        f"group {group} of the keyspace {keyspace.name} has no quorum without its former disk",
                        "mount that disk, or start the group's other nodes; if their disks are lost, "
                        f"{REPLACE_KEYSPACE_ADVICE}",
                    )
    return None


def _possible_voters(member: Member, placements: Placements, group: GroupId) -> list[tuple[NodeId, ...]]:
    """A group's voters before and after its current change. It may need a quorum of both."""
    if (placement := placements.groups.get(group)) is not None:
        return [placement.source, placement.target]
    if (replica := member.host.groups.get(group)) is not None:
        return [replica.status().members.voters, replica.status().members.outgoing]
    return [member.group.meta.members.voters]


def _risk_to_buckets(member: Member, old: NodeId) -> Problem | None:
    known = member.buckets.known()
    ring = known.ring
    if ring is None or old not in ring.holders:
        return None
    # A dropped member counts until the handover has replaced its copies.
    nodes = {owner.member for owner in (*ring.members, *ring.before)}
    absent = len(nodes - _running(member).difference(ring.lost))
    for bucket in known.buckets:
        if bucket.fewest_copies <= absent:
            return Problem(
                FindingKind.REPLACEMENT,
                f"its former disk may have the last copy of a write to the bucket {bucket.name}",
                f"mount that disk, or, if it is lost, run `ostraka bucket ring --drop {old:x}`",
            )
    for bucket in known.buckets:
        if not ring.before and size_error((bucket,), ring, drop(ring, old)):
            return Problem(
                FindingKind.REPLACEMENT,
                f"the bucket {bucket.name} has no quorum without its former disk",
                f"mount that disk, or, if it is lost, lower the quorums with `ostraka bucket update {bucket.name}`",
            )
    return None
