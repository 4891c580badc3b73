"""Faster removal of the default keyspace's compacted rows."""

from __future__ import annotations

from ostraka.database.commands import ListDeletions, Sweep, encode
from ostraka.database.compaction import IDLE_SWEEPS
from ostraka.model.requests import Request
from ostraka.node.group import Group


def add_sweeps(group: Group, total: int = 0) -> None:
    """Propose sweeps that share an entry with the caller's next one. Its reply tells if more are needed.

    `total`: the number of sweeps with that one; 0: as many as while no client writes.
    """
    # Each sweep also takes a step of the deletions, which is much longer.
    for _ in range((total or (1 if group.query(ListDeletions()) else IDLE_SWEEPS)) - 1):
        group.propose(Request(encode(Sweep())), lambda reply, error: None)
