"""Checks of a recorded run of real processes: the entries that the members execute, and the replies to clients."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import SECOND, Epoch, Index, Instant, NodeId
from ostraka.model.requests import Entry
from ostraka.simulation.oracles.log_recorder import name_both
from ostraka.simulation.trace import node_name


class RecordedRunOracle:
    """Gets the events in the order of their times. Raises AssertionError if a rule is violated."""

    def __init__(self) -> None:
        # The first execution of each entry: the node, the entry, and the checksum of the results.
        self._order: Final[dict[Index, tuple[NodeId, Entry, int]]] = {}
        self._leaders: Final[dict[Epoch, NodeId]] = {}

    def executed(self, node: NodeId, entry: Entry, results: int) -> None:
        """Check that all nodes execute the same entries in the same order, with the same results. (Raft, Figure 3)"""
        first, first_entry, first_results = self._order.setdefault(entry.index, (node, entry, results))
        assert entry == first_entry, (
            f"{node_name(node)} executes {name_both(entry, first_entry)} was executed before, by {node_name(first)}"
        )
        assert results == first_results, (
            f"{node_name(node)} and {node_name(first)} have executed entry {entry.index} with different results"
        )

    def leads(self, node: NodeId, term: Epoch) -> None:
        """Check that at most one leader is elected in a given term. (Raft, Figure 3)"""
        first = self._leaders.setdefault(term, node)
        assert first == node, f"term {term}: {node_name(first)} and {node_name(node)} both lead"

    def read(self, what: str, called: Instant, outdated: Instant) -> None:
        """Check that a read returns no state that was outdated before the call. (Herlihy and Wing, Linearizability, §2)

        `outdated`: the time at which the next change of any key was executed.
        """
        assert called <= outdated, (
            f"{what} has returned a state that was outdated {(called - outdated) / SECOND:.6f} s before the call"
        )
