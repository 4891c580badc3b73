"""The present status of all nodes, as far as one node knows it."""

from __future__ import annotations

from msgspec.structs import replace

from ostraka.api.monitoring import Health, NodeStatus
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import DatabaseStatus, ListNodes, NodeState, ReadStatus
from ostraka.server.rpc.member import Member


def own_health(member: Member) -> Health:
    """The last reported health of this node, with the present state of its groups."""
    group, status = member.group, member.query(ReadStatus()) or DatabaseStatus(0, 0, 0)
    replicas = [each for each in member.host.groups.values() if each is not group]
    return replace(
        member.records.of[member.id].health or Health(),
        leads=group.leader == member.id,
        has_leader=group.leader != 0,
        term=member.term,
        applied=group.applied,
        revision=status.revision,
        alarms=tuple(sorted({AlarmKind(kind).name for kind, _ in status.alarms})),
        is_suspended=member.host.suspension != "",
        problems=tuple(member.host.problems.values()),
        replicas=len(replicas),
        leaderships=sum(each.role == "leader" for each in replicas),
        max_request_bytes=member.max_request_bytes,
        max_txn_ops=member.max_txn_ops,
        fenced_by=tuple([f"{each:x}" for each in member.fence.confirmed]),
    )


def node_statuses(member: Member) -> list[NodeStatus]:
    """The members and then the data nodes, by name."""
    statuses = [
        NodeStatus(
            id=f"{node.id:x}",
            name=node.name,
            url=next(iter(node.client_urls), ""),
            zone=node.zone,
            is_member=node.is_member,
            votes=node.id in member.group.meta.members.voters,
            health=own_health(member) if node.id == member.id else member.records.of[node.id].health,
            process=node.process,
        )
        for node in member.query(ListNodes()) or ()
        if node.state is not NodeState.REMOVED
    ]
    return sorted(statuses, key=lambda each: (not each.is_member, not each.name, each.name))
