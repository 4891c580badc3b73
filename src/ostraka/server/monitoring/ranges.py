"""The load of the ranges of sharded keyspaces, and events for their splits, moves and compactions.

A node counts the reads of its own clients, and the changes in the groups that it leads. So each is counted once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import nlargest
from typing import Final

from ostraka.api.monitoring import Load
from ostraka.model.ids import GroupId
from ostraka.node.sharding.range_load import RangeLoad
from ostraka.server.basics.records import MAX_LOADS
from ostraka.server.rpc.member import Member
from ostraka.sharding.commands import ListHeldRanges, OwnedRange
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import ask


class Ranges:
    """Observes the keyspaces of one node."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._seen: dict[GroupId, tuple[Sequence[OwnedRange], int]] = {}  # Ranges and compaction, by local ledger.

    def check(self) -> None:
        """Record the changes since the last call, in the keyspaces whose ledger has a replica here."""
        before, self._seen, record = self._seen, {}, self._member.host.timeline.record
        for keyspace in self._member.keyspaces.open():
            name, ledger = keyspace.keyspace.name, keyspace.groups.get(keyspace.keyspace.ledger)
            if ledger is None or ledger.read_waiters.is_behind:
                continue
            ranges, compacted = ledger.query(READ_CLOCK).ranges, ledger.query(ListHeldRanges()).compacted
            self._seen[ledger.id] = ranges, compacted
            old_ranges, old_compacted = before.get(ledger.id, (ranges, compacted))
            for text in range_changes(name, old_ranges, ranges) if ranges != old_ranges else ():
                record("range", text)
            if compacted != old_compacted:
                record("compaction", f"the history of {name} before revision {compacted} is compacted")

    def take_loads(self, seconds: float) -> list[Load]:
        """The loads since the last call, which was so many seconds ago."""
        loads = []
        for keyspace in self._member.keyspaces.open():
            starts = [key_range.start for key_range in keyspace.ledger.last_snapshot().ranges]
            counted, keyspace.load = keyspace.load, RangeLoad(starts)
            loads += [
                Load(keyspace.keyspace.name, start, reads / seconds, writes / seconds, len(counted.starts))
                for start, reads, writes in zip(counted.starts, counted.reads, counted.writes, strict=False)
                if reads or writes
            ]
            if any(counted.writes):  # A node without clients would not learn of new ranges.
                keyspace.run(ask(keyspace.keyspace.ledger, READ_CLOCK), lambda snapshot, error: None)
        return nlargest(MAX_LOADS, loads, key=lambda load: load.reads + load.writes)


def range_changes(keyspace: str, before: Sequence[OwnedRange], now: Sequence[OwnedRange]) -> Iterator[str]:
    """The differences between two range maps. They name ranges by their position, because keys may be secret."""
    old = {key_range.start: key_range for key_range in before}
    if old.keys() - {key_range.start for key_range in now}:
        yield f"ranges of {keyspace} were merged: it has {len(now)}"
    parent = before[0]
    for number, owned in enumerate(now, 1):
        parent = old.get(owned.start, parent)
        what, source, owner = f"range {number} of {keyspace}", parent.owners[-1][1], owned.owners[-1][1]
        if owned.start not in old:
            yield f"{what} was split from range {number - 1}"
        if owner != source:
            yield f"{what} has moved from group {source} to group {owner}"
        if owned.moving_to not in (0, parent.moving_to):
            yield f"{what} begins to move from group {owner} to group {owned.moving_to}"
