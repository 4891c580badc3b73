"""Checks of background work: it catches up under load, and ends soon after the load."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.model.ids import SECOND, Duration, GroupId, NodeId
from ostraka.server.assembly.node import ServerNode
from ostraka.server.monitoring.backlogs import BacklogSampler
from ostraka.simulation.cluster.base import BaseCluster

CATCHING_UP_TIMEOUT: Duration = 15 * SECOND  # Ranges move one at a time, each after a round of the clean-up.

Name = tuple[str, GroupId]  # The kind of a backlog, and its group.


class BacklogOracle:
    """Reads the same backlogs as the finding, but more often."""

    def __init__(self, world: BaseCluster) -> None:
        self._world: Final = world
        self._samplers: Final[dict[NodeId, tuple[ServerNode, BacklogSampler]]] = {}
        self._waiting: dict[Name, int] = {}  # With their last sizes.

    def wait_under_load(self) -> None:
        """Check that each backlog becomes empty while the load goes on."""
        emptied: set[Name] = set()

        def have_caught_up() -> bool:
            before, sizes = self._waiting, self._sizes()
            emptied.update(before.keys() - sizes.keys())
            self._waiting = {name: size for name, size in sizes.items() if name not in emptied}
            return not self._waiting

        self._sizes()  # Locks count from their second sample on.
        self._wait(have_caught_up, "backlogs have caught up with the load")
        for kind, _ in sorted(emptied):
            self._world.counts[f"a backlog that ended under load: {kind}"] += 1

    def wait_until_empty(self) -> None:
        """Check that all backlogs are empty soon after the load."""

        def are_empty() -> bool:
            self._waiting = self._sizes()
            return not self._waiting

        self._sizes()
        self._wait(are_empty, "backlogs are empty")

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        try:
            self._world.wait_until(condition, what, timeout=CATCHING_UP_TIMEOUT)
        except AssertionError as error:
            raise AssertionError(f"{error}\n  backlogs: {self._waiting}") from error

    def _sizes(self) -> dict[Name, int]:
        sizes: dict[Name, int] = {}
        for node in self._world.all_nodes:
            server = self._world.members[node].server
            if server is None or server.host.stopped:
                continue
            if node not in self._samplers or self._samplers[node][0] is not server:
                self._samplers[node] = server, BacklogSampler(server.member)
            sizes |= {(job.kind, job.group): size for job, size, _ in self._samplers[node][1].read() if size}
        return sizes
