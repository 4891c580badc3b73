"""Faster removal of the default keyspace's compacted rows while no client writes."""

from __future__ import annotations

from ostraka.database.commands import ListDeletions, Sweep, encode
from ostraka.database.compaction import IDLE_SWEEPS
from ostraka.model.requests import Request
from ostraka.node.group import Group


def add_sweeps(group: Group) -> None:
    """Propose sweeps that share an entry with the caller's next one. Its reply tells if more are needed."""
    if not group.query(ListDeletions()):  # Each sweep would also take a step of the deletions, which is much longer.
        for _ in range(IDLE_SWEEPS - 1):
            group.propose(Request(encode(Sweep())), lambda reply, error: None)
