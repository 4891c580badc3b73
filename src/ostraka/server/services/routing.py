"""Ostraka's Routing service: the keys that this node serves at the lowest cost."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter

from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS
from ostraka.database.etcd_enums import PermissionKind
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result
from ostraka.server.services.sharding.commands import caller_of
from ostraka.sharding.commands import OwnedRange
from ostraka.sharding.routing import NOW, owner_at


class Routing:
    """The Routing service of one node. It needs no other node."""

    def register(self, methods: Methods) -> None:
        methods.unary(LOCAL_KEYS, self.local_keys)

    def local_keys(self, rpc: Rpc, request: etcd.LocalKeysRequest) -> Result:
        # With all replicas, a node saves nothing by being the leader, and few leaders would get all calls.
        if not rpc.keyspace.name or rpc.sharded.has_all_replicas:
            return bytes(etcd.LocalKeysResponse(reads=[b""], writes=[b""]).SerializeToString())
        member, keyspace, caller = rpc.member, rpc.sharded, caller_of(rpc)
        hidden = member.access.state.forbidden_ranges(caller, PermissionKind.READ, rpc.keyspace.name) if caller else []
        leaders = {group: route.leader for group in keyspace.groups if (route := keyspace.routes.to(group)).local()}
        ranges = keyspace.ledger.last_snapshot().ranges if rpc.keyspace.knows_permissions() else ()
        reads = [key_range for key_range in ranges if leaders.get(owner_at(key_range, NOW))]
        writes = [key_range for key_range in reads if leaders[owner_at(key_range, NOW)] == member.id]
        response = etcd.LocalKeysResponse(reads=bounds_of(reads, hidden), writes=bounds_of(writes, hidden))
        return bytes(response.SerializeToString())


def bounds_of(ranges: Sequence[OwnedRange], hidden: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    """The keys at which these ranges begin and end. Adjacent ranges are joined.

    Ranges are split at stored keys. A bound among keys that the user may not read is therefore moved to their start.
    """

    def shown(key: bytes) -> bytes:
        index = bisect_right(hidden, key, key=itemgetter(0)) - 1
        return hidden[index][0] if index >= 0 and (not hidden[index][1] or key < hidden[index][1]) else key

    bounds: set[bytes] = set()
    for key_range in ranges:
        for key in (key_range.start, key_range.end) if key_range.end else (key_range.start,):
            bounds ^= {shown(key)}
    return sorted(bounds)
