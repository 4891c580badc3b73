"""The record of the addresses whose members an operator has removed. `--auto-join` adds no node there.

The row of a removed member has neither its URLs nor the reason. So each removal first writes the row of a pending
member without URLs, whose id is a hash of the address. That member is never added. Its flag `promote` says if the next
node at the address may join automatically. All releases execute this command, so it needs no command version.

Evidence: tests/server/joining/test_removed_machines.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from collections.abc import Sequence

from ostraka.database.commands import AddMember, ListMembers
from ostraka.model.ids import NodeId
from ostraka.node.group import Group
from ostraka.server.basics.identity import member_id
from ostraka.transport.urls import endpoint


def removal_record(group: Group, node: NodeId, may_return: bool) -> AddMember | None:
    """The command that precedes the removal of this member; None if the record is right already."""
    address = dict(group.query(ListMembers()).addresses).get(node)
    if address is None or not address.peer_urls or may_join(group, address.peer_urls[:1]) == may_return:
        return None
    return AddMember(_record_id(address.peer_urls[0]), (), promote=may_return)


def may_join(group: Group, peer_urls: Sequence[str]) -> bool:
    """False if the last member at one of these URLs was removed by an operator."""
    ids = set(map(_record_id, peer_urls))
    return all(address.promote for node, address in group.query(ListMembers()).addresses if node in ids)


def _record_id(url: str) -> NodeId:
    host, port = endpoint(url)
    return member_id([f"{host}:{port}"], "removed")
