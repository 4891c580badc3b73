"""Checks of liveness: a watch delivers or ends, and a ready node serves.

The Python client hides a node that hangs, since it moves on to another one. These checks stay with their node.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.model.ids import NodeId
from ostraka.server.rpc.keyspaces.readiness import confirm_node, lag
from ostraka.simulation.cluster.base import RECOVERY_TIMEOUT
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.keyspaces import KEYS
from ostraka.simulation.workloads.mix.plain_calls import CALL_TIMEOUT, PlainCall, PlainCalls
from ostraka.transport.http2.errors import Status

MARKER: Final = b"marker"  # A key that no program uses.
ATTEMPTS: Final = 3  # A single failure may come from an election.


class Liveness:
    """The checks of one run."""

    def __init__(self, world: Simulation, calls: PlainCalls, keyspaces: Sequence[str]) -> None:
        self.keyspaces: Final = keyspaces
        self._world: Final = world
        self._calls: Final = calls
        self._watches: Final[dict[tuple[NodeId, str], PlainCall]] = {}

    def watch(self, node: NodeId, needs_leader: bool) -> None:
        """Watch all keys of each keyspace at this node."""
        request = etcd.WatchRequest(create_request={"key": b"\0", "range_end": b"\0"})
        for name in self.keyspaces:
            self._watches[node, name] = self._calls.begin(node, "Watch/Watch", request, name, needs_leader=needs_leader)

    def wait_for_watches(self) -> None:
        """Check that each watch is created or refused."""
        watches = self._watches.values()
        self._world.wait_until(lambda: all(watch.replies or watch.outcome for watch in watches), "watches have begun")

    def check_watches(self, revisions: dict[str, int]) -> None:
        """Check that each watch delivers the given revision of its keyspace, or ends. Then close it."""
        for (node, name), watch in list(self._watches.items()):
            if name in revisions:
                self._world.run_until(partial(_is_alive, watch, revisions[name]), RECOVERY_TIMEOUT)
                assert _is_alive(watch, revisions[name]), (
                    f"a watch of the keyspace {name!r} at n{node} neither delivers revision {revisions[name]} nor ends"
                )
                self._world.counts[f"a judged watch that has {'ended' if watch.outcome else 'delivered'}"] += 1
            watch.close()
        self._watches.clear()

    def check_after_faults(self) -> None:
        """Check the watches that have lived through the faults, that all nodes serve, and that backups go on."""
        self.wait_for_watches()
        put = etcd.PutRequest(key=MARKER)
        puts = {name: self._calls.insist("KV/Put", put, name, done=[Status.NOT_FOUND]) for name in self.keyspaces}
        self.check_watches({name: done.header.revision for name, done in puts.items() if done is not None})
        self._world.wait_until(lambda: self._ready(self._calls.nodes) == self._calls.nodes, "nodes are ready")
        self.check_ready_nodes()
        if self._world.config.flags.backups.directory:
            counts, before = self._world.counts, self._world.counts["a scheduled backup"]
            self._world.wait_until(lambda: counts["a scheduled backup"] > before, "scheduled backups have begun")

    def check_ready_nodes(self) -> None:
        """Check that no node stays ready while all its linearizable reads fail."""
        suspects = self._ready(self._calls.nodes)
        for _ in range(ATTEMPTS):
            suspects = self._ready([node for node in suspects if not self._serves(node)])
        assert not suspects, f"the nodes {suspects} are ready, but answer no read"

    def _serves(self, node: NodeId) -> bool:
        member, calls = self._world.members[node], self._calls
        if not member.is_member and member.buckets is not None and member.buckets.known().buckets:
            return True  # Buckets need no leader.
        reads = [  # One in each range.
            ("", MARKER),
            *[(name, key) for name in self.keyspaces if name and not member.is_member for key in (b"\0", *KEYS)],
        ]
        return bool(
            calls.finish([calls.begin(node, "KV/Range", etcd.RangeRequest(key=key), name) for name, key in reads])
        )

    def _ready(self, nodes: Sequence[NodeId]) -> list[NodeId]:
        """The nodes that pass the checks of /readyz."""
        reasons: dict[NodeId, str] = {}
        for node in nodes:
            member = self._world.members[node]
            if member.server is not None and member.server.member.ready and not lag(member.server.member):
                member.post(partial(confirm_node, member.server.member, partial(reasons.__setitem__, node)))
        self._world.run_until(lambda: len(reasons) == len(nodes), CALL_TIMEOUT)
        return [node for node in nodes if reasons.get(node) == ""]


def _is_alive(watch: PlainCall, revision: int) -> bool:
    return watch.outcome is not None or any(
        reply.canceled or (reply.events and reply.events[-1].kv.mod_revision >= revision)
        for reply in watch.replies[::-1]
    )
