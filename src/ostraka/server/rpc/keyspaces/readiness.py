"""The readiness of a whole node, from the health of its keyspaces.

Evidence: tests/server/services/keyspaces/test_keyspace_health.py.
"""

from __future__ import annotations

from collections.abc import Callable

from ostraka.database.commands import FindNode, Node
from ostraka.server.rpc.member import Member


def lag(member: Member) -> str:
    """The reason why the cluster can't rely on this node yet, so that the next one must not stop; "" if it can."""
    if member.is_stopping:
        return "this node stops"
    if not member.host.connected and _has_data_port(member):  # Its catalog may lack replicas, too.
        return "this node reaches no other node"
    if len(member.keyspaces.open()) < len(member.keyspaces.known()):
        return "this node has not opened all keyspaces yet"
    for keyspace in member.served.all():
        if reason := keyspace.lag():
            return reason
    return member.awaited_copies.reason()


def confirm_node(member: Member, done: Callable[[str], None]) -> None:
    """`ServedKeyspace.confirm` for the usual port: a member needs the default keyspace, a data node a sharded one.

    If a data node needed all of them, the loss of one keyspace would take the others out of their load balancer.
    """
    default, *sharded = member.served.all()
    has_buckets = member.buckets.known().buckets
    if not (sharded or has_buckets) or not _has_data_port(member):
        default.confirm(done)
        return
    reasons: list[str] = []

    def answered(reason: str) -> None:
        if all(reasons):
            reasons.append(reason)
            if not reason or len(reasons) == len(sharded):
                done(reason)

    for keyspace in sharded:
        keyspace.confirm(answered)
    if not sharded:
        done("")  # Buckets need no leader.


def _has_data_port(member: Member) -> bool:
    """False for a member, and for the additional processes that share its port."""
    own: Node | None = member.query(FindNode(member.id))
    return own is not None and not own.is_member and own.machine not in member.group.meta.members.everyone()
