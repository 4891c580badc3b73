"""The oracle of the service under one sustained fault: it bounds latency, elections, lost leases and bytes sent.

With one degraded node, clients are back within twice their usual latency after `REACTION_TIME`. If all nodes are
equally slow, no leadership moves, and no node refuses. In both cases, no living owner loses its lock. A burst of writes
crosses a thin link about once, at nearly its full speed. The bounds are for clusters that tolerate a failed member.

Evidence: tests/simulation/faults/test_sustained_faults.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from typing import ClassVar, Final, NamedTuple, Protocol

from ostraka.api.findings import find
from ostraka.database.commands import ReadStatus
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Epoch, GroupId, Instant, NodeId
from ostraka.node.basics.health import Condition
from ostraka.server.monitoring.status import node_statuses
from ostraka.simulation.cluster.base import BaseCluster

REACTION_TIME: Final[Duration] = 5 * SECOND
LATENCY_FACTOR: Final = 2
PERCENTILE: Final = 90
MAX_NEW_LEADERS: Final = 2  # For each group: the victim's successor, and one more, since the victim may return.
BURST_BYTES: Final = 2_400_000
MAX_RECEIVED_BYTES: Final = 5 * BURST_BYTES // 4 + 1_000_000  # The rest is for the steady calls, with PBFT's votes.
BYTES_PER_ADDITIONAL_VOTER: Final = 250_000  # Extra bytes allowed per PBFT member beyond four: each sends votes to all.
TRANSFER_TIME_FACTOR: Final = 1.5  # The time of a transfer, as a multiple of the shortest possible one.


class CheckedFault(Protocol):
    """The parts of `faults.sustained.SustainedFault` that the oracle reads."""

    hits_all: ClassVar[bool]
    hits_disks: ClassVar[bool]
    added_latency: ClassVar[Duration]
    bandwidth: ClassVar[int]
    absence: ClassVar[Duration]
    victims: tuple[NodeId, ...]
    began: Instant
    ended_at: Instant


class TimedCall(NamedTuple):
    """A client's call."""

    kind: str  # Calls of one kind have the same usual latency.
    node: NodeId  # 0: the client has chosen among all nodes.
    called: Instant
    lasted: Duration
    error: str  # "": it has succeeded.


class ServiceOracle:
    """Collects what clients and nodes do before and during the fault."""

    def __init__(self, world: BaseCluster) -> None:
        self.calls: Final[list[TimedCall]] = []
        self.lost_locks: Final[list[str]] = []
        self._world: Final = world
        self._leaders: Final[dict[tuple[GroupId, Epoch], Instant]] = {}  # The time at which each was first seen.
        self._leading_nodes: Final[dict[tuple[GroupId, Epoch], NodeId]] = {}
        self._first_priorities: Final[dict[tuple[GroupId, NodeId], int]] = {}
        self._degraded: Final[dict[NodeId, Condition]] = {}  # The nodes that have ever called themselves degraded.

    def observe(self, node: NodeId) -> None:
        """Call this after each turn of a node."""
        host = self._world.members[node].host
        if host is not None and not self._world.faults_ended:
            for group in host.groups.values():
                if group.can_transfer_leadership:
                    self._first_priorities.setdefault((group.id, node), group.engine.settings.priority)
                if group.role == "leader":
                    self._leaders.setdefault((group.id, group.epoch), self._world.now)
                    self._leading_nodes[group.id, group.epoch] = node
            if host.health.condition is not Condition.HEALTHY:
                self._degraded[node] = host.health.condition

    def check_findings(self, fault: CheckedFault) -> None:
        """Check that each healthy member tells the operator of a stalled node."""
        for node in self._world.nodes:
            if node not in fault.victims and (server := self._world.members[node].server) is not None:
                findings = find(node_statuses(server.member, for_root=True))
                named = {name for finding in findings if finding.what.startswith("stalled") for name in finding.where}
                assert named == {f"n{victim}" for victim in fault.victims}, f"the findings of n{node} are {findings}"

    def check_transfer(self, fault: CheckedFault, revision: int) -> None:
        """Check that the victims have the burst, which ends with this revision. Call this at `transfer_deadline`."""
        for node in sorted({*fault.victims} & {*self._world.nodes}):  # Data nodes don't store the default keyspace.
            group = self._world.members[node].group
            assert group is None or group.query(ReadStatus()).revision >= revision, f"n{node} lacks the burst"

    def verdict(self, fault: CheckedFault) -> None:
        """Check the bounds. Raises AssertionError."""
        wrong = {
            node: condition.value
            for node, condition in self._degraded.items()
            if fault.hits_all or node not in fault.victims
        }
        assert not wrong, f"nodes that are no slower than the others call themselves sick: {wrong}"
        assert not self.lost_locks, f"living owners have lost their locks: {self.lost_locks}"
        # PBFT's backups know the speed of disks from their own. Any other delay may be that of a faulty primary.
        limit = 0 if fault.hits_all and (fault.hits_disks or not self._world.consensus.signs) else MAX_NEW_LEADERS
        for group in sorted({group for group, _ in self._leaders}):
            count = self._count_new_leaders(group, fault)
            assert count <= limit, f"group {group} has had {count} new leaders"
        for node in fault.victims:
            self._check_received_bytes(node)
        self._check_latency(fault)

    def _count_new_leaders(self, group: GroupId, fault: CheckedFault) -> int:
        """Count the changes of leader during the fault, except those to a healthy node with a higher priority.

        Any replica can win a new group's first election, or the election that replaces the victim. Handovers then move
        the leadership to the replica with the highest priority. Their number depends on the order in which replicas
        claim the leadership. These handovers follow the configuration, and are not a reaction to the fault.

        The oracle compares only the first priority that it saw for each replica, so a series of handovers must end.
        It also means that a change counts if the planner prefers another leader because of the fault.
        """
        count = 0
        for before, after in pairwise(sorted(epoch for group_id, epoch in self._leaders if group_id == group)):
            old, new = self._leading_nodes.get((group, before), 0), self._leading_nodes.get((group, after), 0)
            is_healthy = fault.hits_all or new not in fault.victims
            climbs = self._first_priorities.get((group, new), 0) > self._first_priorities.get((group, old), 0)
            if self._leaders[group, after] > fault.began and not (is_healthy and climbs):
                count += 1
        return count

    def _check_received_bytes(self, node: NodeId) -> None:
        world = self._world
        additional_voters = len(world.nodes) - 4 if world.consensus.signs else 0
        limit = MAX_RECEIVED_BYTES + additional_voters * BYTES_PER_ADDITIONAL_VOTER
        sent = sum(size for (_, to), size in world.network.sent_bytes.items() if to == node)
        assert sent <= limit, f"n{node} was sent {sent} bytes for a burst of {BURST_BYTES}"

    def _check_latency(self, fault: CheckedFault) -> None:
        usual, checked = defaultdict[str, list[TimedCall]](list), defaultdict[str, list[TimedCall]](list)
        for call in self.calls:
            if call.called + call.lasted < fault.began:
                usual[call.kind].append(call)
            elif call.called < fault.ended_at and (
                fault.hits_all or (call.called >= fault.began + REACTION_TIME and call.node not in fault.victims)
            ):
                checked[call.kind].append(call)
        for kind in sorted(usual):
            assert checked[kind], f"no {kind} has ended during the fault"
            failed = [call for call in checked[kind] if call.error]
            assert not failed, f"{len(failed)} of {len(checked[kind])} calls have failed, first {failed[0]}"
            before, during = _percentile(usual[kind]), _percentile(checked[kind])
            assert during <= LATENCY_FACTOR * before + fault.added_latency, (
                f"a {kind} takes {during / MILLISECOND:.1f} ms during the fault, and usually {before / MILLISECOND:.1f}"
            )


def transfer_deadline(fault: CheckedFault) -> Instant:
    """The time by which the victims must have the burst. They get a second to find out what they lack."""
    return fault.began + fault.absence + SECOND + int(TRANSFER_TIME_FACTOR * BURST_BYTES * SECOND / fault.bandwidth)


def _percentile(calls: Sequence[TimedCall]) -> Duration:
    return sorted(call.lasted for call in calls)[len(calls) * PERCENTILE // 100]
