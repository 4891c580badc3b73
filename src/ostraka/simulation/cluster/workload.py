"""The interface of all workloads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ostraka.model.ids import NodeId
from ostraka.model.machine import Outcome
from ostraka.node.group import Group
from ostraka.node.host import Host


class Workload(Protocol):
    """The interface of a workload: the clients of a simulated cluster, as the world and the oracle use them."""

    @property
    def served(self) -> dict[NodeId, int]:
        """Count of successful replies by node.

        The world clears it, and then waits until every node has served a client.
        """

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Start the services that the workload needs on a node whose process has just started."""

    def begin(self) -> None: ...
    def end(self) -> None:
        """Let the clients make no more calls."""

    def under_way(self) -> Sequence[object]:
        """The requests that running nodes have not answered yet."""

    def at_rest(self) -> bool:
        """True if the run need not wait for the workload any more, for example until its leases have expired."""

    def died(self, node: NodeId) -> None:
        """Forget the open requests of a crashed node. Its replies will never arrive."""

    def applied(self, outcome: Outcome) -> None:
        """Process the outcome of a newly decided entry."""

    def verdict(self) -> None:
        """Check the replies of the whole run. Raises AssertionError."""
