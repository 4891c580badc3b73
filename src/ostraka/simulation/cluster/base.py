"""The nodes of a simulated cluster, and the one queue of all its events in virtual time."""

from __future__ import annotations

import heapq
import logging
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from random import Random
from typing import Final

from ostraka.database.commands import COMMAND_VERSION
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Epoch, Instant, NodeId
from ostraka.node.snapshots.transfer import CHUNK_TIMEOUT, MAX_ATTEMPTS
from ostraka.simulation.cluster.member import SimulatedMember
from ostraka.simulation.cluster.network import SimulatedNetwork
from ostraka.simulation.cluster.recoverability import DamageLimits
from ostraka.simulation.cluster.settings import ClusterConfig
from ostraka.simulation.cluster.workload import Workload
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.trace import Note, Sink, Trace

RECOVERY_TIMEOUT: Final[Duration] = MAX_ATTEMPTS * CHUNK_TIMEOUT + 3 * SECOND
"""Maximum virtual time for each step of the recovery after the faults have ended.

The longest step is the timeout of a snapshot transfer whose source has crashed unnoticed.
"""

MAX_EVENTS: Final = 500_000
"""Maximum events in ten virtual seconds, besides those of successful operations. More mean an endless loop."""
EVENTS_PER_OPERATION: Final = 200
"""The further events that a successful operation may cause. Those of `sharded-leases` need this many: five entries."""
EVENTS_PER_CHECK: Final = 1000  # The interval at which the limit is checked.

_is_simulating: Final = ContextVar("is_simulating", default=False)
# Simulated nodes and clients don't write to the log of the real process.
for _name in ("ostraka.server", "ostraka.server.slow", "ostraka.events", "ostraka.client", "ostraka.recipes"):
    logging.getLogger(_name).addFilter(lambda record: not _is_simulating.get())


@contextmanager
def without_logging() -> Iterator[None]:
    before = _is_simulating.set(True)
    try:
        yield
    finally:
        _is_simulating.reset(before)


class BaseCluster(ABC):
    """The base of `Simulation`. Oracles know only this class, so none of them depends on the whole."""

    workload: Workload
    damage_limits: DamageLimits

    def __init__(self, scenario: Scenario, config: ClusterConfig, sink: Sink | None) -> None:
        self.scenario: Final = scenario
        self.seed: Final = scenario.seed
        self.config = config
        self.consensus: Final = config.consensus
        self.now: Instant = 0
        self.counts: Final[Counter[str]] = Counter()  # Counts of notable events, by kind, for the report.
        self.events = 0  # Count of processed events.
        self.operations = 0  # Count of successful operations in a recorded history.
        self.epoch: Epoch = 0  # The highest epoch that had a leader.
        self.faults_ended = False  # True: no more faults occur, and the cluster must recover.
        self.trace: Final[Trace] = Trace(self, config.consensus, sink)
        self._heap: list[tuple[Instant, int, Callable[[], None]]] = []
        self._sequence = 0
        self.nodes = list(config.members.voters)  # Ids of all members except Byzantine nodes.
        self.data_node_ids: Final[list[NodeId]] = []  # Without those that were removed or destroyed.
        self.destroyed: Final[set[NodeId]] = set()  # Ids of nodes whose disks are lost.
        # Ids of Byzantine nodes and their twins: see `faults.byzantine_nodes`.
        self.byzantine_nodes: Final[set[NodeId]] = set()
        self.members: Final[dict[NodeId, SimulatedMember]] = {}  # Also the data nodes.
        self.network = SimulatedNetwork(self, self.rng("network"))

    @property
    def all_nodes(self) -> list[NodeId]:
        """The members and the data nodes."""
        return self.nodes + self.data_node_ids

    @property
    def living_nodes(self) -> list[NodeId]:
        """All nodes that have their disks."""
        return [node for node in self.all_nodes if node not in self.destroyed]

    @property
    def serving_nodes(self) -> list[NodeId]:
        """The nodes that the workload's clients call. Only calls of the Python client can be forwarded."""
        return self.all_nodes if getattr(self.workload, "uses_data_nodes", False) else self.nodes

    def rng(self, concern: str) -> Random:
        """Create a random source for one purpose. Draws from it do not affect the other random sources."""
        return rng_of(self.seed, concern)

    # The event queue.

    def at(self, when: Instant, callback: Callable[[], None]) -> None:
        """Schedule a callback for a virtual time.

        Callbacks for the same time run in the order in which they were scheduled.
        """
        self._sequence += 1
        heapq.heappush(self._heap, (when, self._sequence, callback))

    def note(self, line: str) -> None:
        """Add a line of text to the trace."""
        self.trace.add(Note, line)

    def run_until(self, condition: Callable[[], bool], timeout: Duration) -> bool:
        """Run event by event until the condition holds. False: it did not hold within the timeout."""
        end = self.now + timeout
        with without_logging():
            while not condition():
                if not self._heap or self._heap[0][0] > end:
                    return False
                self._process_events(self._heap[0][0])
        return True

    def run_for(self, duration: Duration) -> None:
        """Let virtual time pass."""
        self._process_until(self.now + duration)

    def _process_until(self, until: Instant) -> None:
        with without_logging():
            self._process_events(until)

    def _process_events(self, until: Instant) -> None:
        heap, pop = self._heap, heapq.heappop
        while heap and heap[0][0] <= until:
            self.now, _, callback = pop(heap)
            self.events += 1
            callback()
            if not self.events % EVENTS_PER_CHECK:  # A loop that takes no virtual time never reaches `until`.
                self._check_events()
        self.now = until

    def _check_events(self) -> None:
        limit = MAX_EVENTS * (1 + self.now // (10 * SECOND)) + EVENTS_PER_OPERATION * self.operations
        assert self.events < limit, f"{self.events} events: some node is in an endless loop"

    def wait_until(
        self,
        condition: Callable[[], bool],
        what: str,
        excuse: Callable[[], str] = lambda: "",
        timeout: Duration | None = None,
    ) -> None:
        """Run until the condition holds. The run fails after the timeout, unless `excuse` returns a reason.

        `timeout`: None means `RECOVERY_TIMEOUT`.
        """
        timeout = timeout or RECOVERY_TIMEOUT
        end = self.now + timeout
        while not condition():
            if self.now >= end:
                reason = excuse()
                seconds = timeout / SECOND
                assert reason, (
                    f"in {seconds:g} virtual seconds without faults, not all {what}:\n{self._describe_state()}"
                )
                self.note(f"not all {what}: {reason}")
                self.counts[f"a delay: {reason}"] += 1
                return
            self._process_until(self.now + 10 * MILLISECOND)

    def _describe_state(self) -> str:
        lines = [f"  open: {call}" for call in self.workload.under_way()[:10]]
        for node in self.all_nodes:
            group = self.members[node].group
            lines.append(f"  n{node}: {'down' if group is None else group.status()}")
        return "\n".join(lines)

    # The nodes.

    def leads(self, node: NodeId) -> bool:
        """True if this node considers itself the leader."""
        group = self.members[node].group
        return group is not None and group.role == "leader"

    def crash(self, node: NodeId) -> None:
        """Crash the process of this node, if one is running."""
        self.members[node].crash()

    def upgrade_members(self, needed: int) -> None:
        """Restart the members whose command version is lower than the `needed` one with the current version."""
        for node in self.nodes:
            member = self.members[node]
            if member.version < needed:
                member.version = COMMAND_VERSION
                self.crash(node)

    def remove_node(self, node: NodeId) -> None:
        """Remove a node from the cluster. It never returns."""
        if node in self.data_node_ids:
            self.data_node_ids.remove(node)
        elif node not in self.byzantine_nodes:
            self.nodes.remove(node)
        self.workload.served.pop(node, None)

    @abstractmethod
    def add_node(self, node: NodeId) -> None:
        """Add a member with an empty disk to the cluster."""

    @abstractmethod
    def boot(self, node: NodeId) -> None:
        """Start a process on this node, unless one is running."""


def rng_of(seed: int, concern: str) -> Random:
    """See `BaseCluster.rng`."""
    return Random(f"{seed}:{concern}")
