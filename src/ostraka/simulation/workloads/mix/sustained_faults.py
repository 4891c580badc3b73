"""Sustained faults: each lasts until the nodes have reacted. They hit the recovered cluster at the end of a run.

Among many short faults, each error and each delay has an excuse. Under one sustained fault, the parts that work must go
on, and the others must refuse.
"""

from __future__ import annotations

from typing import Any, Final

from ostraka.api import etcd
from ostraka.model.ids import SECOND, Duration, NodeId, Rng, roll
from ostraka.node.group import Group
from ostraka.server.rpc.keyspaces.readiness import lag
from ostraka.simulation.cluster.network import Link
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import pick
from ostraka.simulation.workloads.mix.keyspaces import KEYS
from ostraka.simulation.workloads.mix.liveness import ATTEMPTS, Liveness
from ostraka.simulation.workloads.mix.plain_calls import PlainCall, PlainCalls
from ostraka.simulation.workloads.mix.users import permit_app

ELECTION_TIME: Final[Duration] = SECOND  # The time for all groups to elect leaders in a new partition.
WRITTEN, ALTERED = b"call ", b"cell "  # The beginning of all values that programs put, and its damaged form.


class SustainedPartition:
    """A random partition, in which every node is asked to serve every keyspace."""

    def __init__(self, world: Simulation, calls: PlainCalls, liveness: Liveness) -> None:
        self._world: Final = world
        self._calls: Final = calls
        self._liveness: Final = liveness
        self._rng: Final = world.rng("lasting partition")

    def run(self) -> None:
        world, calls, liveness = self._world, self._calls, self._liveness
        if calls.tokens:
            permit_app(calls, liveness.keyspaces)  # Some may be new.
        keys = {name: pick(self._rng, KEYS) for name in liveness.keyspaces}
        for node in calls.nodes:
            liveness.watch(node, needs_leader=True)
        liveness.wait_for_watches()
        world.counts["a lasting partition"] += 1
        world.network.cut(self._draw_links())
        world.run_for(ELECTION_TIME)
        revisions = {}
        for name, key in keys.items():
            puts = self._call_all("KV/Put", etcd.PutRequest(key=key), name)
            if working := [node for node, put in puts.items() if put.replies]:
                revisions[name] = max(puts[node].replies[0].header.revision for node in working)
                self._check_leases(pick(self._rng, working), name, key)
        liveness.check_watches(revisions)
        liveness.check_ready_nodes()
        if calls.tokens:
            self._check_deleted_user()
        world.network.heal()

    def _draw_links(self) -> list[Link]:
        """Two sides, or one node that lacks only its links to the members, or only that to their leader."""
        world, nodes = self._world, self._world.all_nodes
        if roll(self._rng, 2):
            side = sorted(nodes, key=lambda node: self._rng.getrandbits(30))[: len(nodes) // 2]
            others = [node for node in nodes if node not in side]
        else:
            side = [pick(self._rng, nodes)]
            others = [node for node in world.nodes if world.leads(node) or side[0] not in world.nodes]
        return [link for a in side for b in others if a != b for link in ((a, b), (b, a))]

    def _call_all(self, method: str, request: Any, keyspace: str = "") -> dict[NodeId, PlainCall]:
        begun = {node: self._calls.begin(node, method, request, keyspace) for node in self._calls.nodes}
        self._calls.finish(begun.values())
        return begun

    def _check_leases(self, node: NodeId, keyspace: str, key: bytes) -> None:
        """Check that a node that can write a key can also renew and revoke a lease with only this key."""

        def call(method: str, request: Any) -> list[Any]:
            return self._calls.finish([self._calls.begin(node, method, request, keyspace, "app")])

        for _ in range(ATTEMPTS):
            lease = 1 + self._rng.getrandbits(60)
            call("Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=60))
            if not call("KV/Put", etcd.PutRequest(key=key, lease=lease)):
                return
            is_renewed = call("Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=lease))
            if is_renewed and call("Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=lease)):
                self._world.counts["a lease in a lasting partition"] += 1
                return
        raise AssertionError(f"n{node} writes {key!r} in {keyspace!r}, but can't renew and revoke a lease of this key")

    def _check_deleted_user(self) -> None:
        """Check that a deleted user gets no current data, also from a node that has not heard of the deletion."""
        calls = self._calls
        deletions = self._call_all("Auth/UserDelete", etcd.AuthUserDeleteRequest(name="guest"))
        if not any(deletion.replies for deletion in deletions.values()):
            return
        self._world.counts["a deleted user"] += 1
        key = pick(self._rng, KEYS)
        current = {"KV/Range": etcd.RangeRequest(key=key), "KV/Put": etcd.PutRequest(key=key)}
        # In the default keyspace, these methods show only the node's own state, in which the user still exists.
        current_if_sharded = {
            "Lease/LeaseLeases": etcd.LeaseLeasesRequest(),
            "Maintenance/HashKV": etcd.HashKVRequest(),
            "Maintenance/Snapshot": etcd.SnapshotRequest(),
        }
        asked = {
            f"{method} in {name!r} at n{node}": calls.begin(node, method, request, name, "guest")
            for name in self._liveness.keyspaces
            for method, request in (current | current_if_sharded if name else current).items()
            for node in calls.nodes
        }
        calls.finish(asked.values())
        served = [what for what, call in asked.items() if call.replies]
        assert not served, f"a deleted user is served: {served}"


def alter_values(world: Simulation, rng: Rng) -> None:
    """Change the values of any replica, with valid checksums. Check that its node repairs it, or raises the alarm.

    If the group has lost voters and the correct ones are no longer a majority, the node must report the difference.
    """
    hosts = {node: host for node in world.all_nodes if (host := world.members[node].host) is not None}
    replicas = [
        (node, group)
        for node, host in hosts.items()
        for group in host.groups.values()
        if group.role == "follower" and len(group.meta.members.voters) > 1 and _rows_with(group, WRITTEN)
    ]
    if not replicas:
        return
    node, group = pick(rng, replicas)
    world.oracle.has_one_lineage = False  # The oracle would notice it before the nodes do.
    world.note(f"n{node}: the values of group {group.id} are altered")
    world.counts["a replica with altered values"] += 1
    for key, row in _rows_with(group, WRITTEN):
        group.table.put(key, row.replace(WRITTEN, ALTERED))

    def lacks_right_majority() -> bool:
        voters = {group.ids.node_of(voter) for voter in group.meta.members.voters}
        lost = voters - {*world.all_nodes}
        return bool(lost) and 2 * len(voters - lost - {node}) <= len(voters)

    def is_handled() -> bool:
        server = world.members[node].server
        return server is not None and (
            bool(server.member.fence.alarms)
            or (f"corruption {group.id}" in server.host.problems and lacks_right_majority())
            or (
                server.member.ready
                and not lag(server.member)
                and not any(_rows_with(group, ALTERED) for group in server.host.groups.values())
            )
        )

    world.wait_until(is_handled, f"altered values of group {group.id} at n{node} were noticed")


def _rows_with(group: Group, text: bytes) -> list[tuple[bytes, bytes]]:
    return [(key, row) for key, row in group.table.scan(b"\x01", None) if text in row]
