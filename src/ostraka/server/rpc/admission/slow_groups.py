"""Finding the calls that need a slow group. They have slots of their own, so that they delay no other group's calls.

All slow groups share these slots. A full link or an overloaded node makes every group look slow, and with a window for
each group, the queue on that link would grow with their number.

Evidence: tests/server/services/keyspaces/test_slow_groups.py.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.database.commands import DeleteRange, Put, Range, Txn
from ostraka.model.ids import DEFAULT_GROUP, GroupId
from ostraka.server.rpc.calls import Rpc
from ostraka.sharding.commands import KeyRange
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.routing import keys_of, parts_of, subranges_of


def slow_groups(rpc: Rpc) -> set[GroupId]:
    """The slow groups of a call's keyspace. The default group is slow while it has no leader."""
    if rpc.keyspace.name:
        return rpc.sharded.routes.times.slow_groups()
    return set() if rpc.member.has_leader else {DEFAULT_GROUP}


def slow_group_of(rpc: Rpc, request: object) -> GroupId:
    """A slow group that a parsed request needs; 0: none."""
    slow = slow_groups(rpc)
    return min(slow & needed_groups(rpc, request), default=0) if slow else 0


def needed_groups(rpc: Rpc, request: object) -> set[GroupId]:
    """The groups that a parsed request may need, by the last range map that this node has seen."""
    if not rpc.keyspace.name:
        return {DEFAULT_GROUP}
    groups = {rpc.sharded.keyspace.ledger}
    ranges = rpc.sharded.ledger.last_snapshot().ranges
    if ranges:
        for keys in _keys_in(request):
            groups.update([group for group, _ in subranges_of(ranges, keys)])
    return groups


def _keys_in(request: object) -> list[KeyRange]:
    if isinstance(request, tuple):  # A transaction, with what its parser has found out.
        return _keys_in(request[0])
    if isinstance(request, (Put, Range, DeleteRange, Txn)):
        return [keys_of(part) for part in parts_of(request)]
    if isinstance(request, etcd.DeleteRangeRequest):
        return [range_of(request.key, request.range_end)]
    return _keys_in_commit(request) if isinstance(request, bytes) else []


def _keys_in_commit(message: bytes) -> list[KeyRange]:
    try:
        commit = etcd.CommitRequest.FromString(message)
    except DecodeError:
        return []  # Its handler refuses it.
    reads = [range_of(read.key, read.range_end) for read in commit.reads]
    return reads + [range_of(write.key, write.range_end) for write in commit.writes]
