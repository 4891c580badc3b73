"""Chooses the log with which a new cluster continues after the loss of a majority.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §5.3 (Log Matching), §5.4.1 (the
          more up-to-date log); van Renesse and Altinbuken, "Paxos Made Moderately Complex", `pmax`.
Departs:  there is no quorum of promises. So the chosen log may contain entries that were never committed, and committed
          entries may be missing.
Evidence: tests/backup/test_surviving_log.py.

A run is a sequence of records of one member, without gaps. A damaged log has several runs. Entries that are in no
run are replaced by empty entries, so that the entries after them can be applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.consensus.multipaxos import messages as multipaxos
from ostraka.consensus.quorum import Quorum, phases, quorum_of
from ostraka.consensus.raft import messages as raft
from ostraka.model.ids import Epoch, Index, NodeId, Position
from ostraka.model.requests import Entry, Members, SnapshotMeta

Runs = Iterable[Sequence[Any]]
"""The records of all survivors, in runs."""


class Continuation(NamedTuple):
    """The entries with which the log continues after the state."""

    entries: list[Entry]  # Without gaps.
    lost: list[tuple[Index, Index]]  # The first and last index of each gap that was filled.
    members: list[Members]  # All configurations that may have decided these entries, or later ones.
    lacks_writes: bool  # True if a gap has had an entry. In Multi-Paxos, a slot may also have stayed empty.

    @property
    def last(self) -> Index:
        """The last index; 0 if there are no entries."""
        return self.entries[-1].index if self.entries else 0


def continue_raft(state: SnapshotMeta, runs: Runs) -> Continuation:
    """The log whose last entry has the highest term, and then the highest index. (Raft §5.4.1)

    `state`: the most advanced applied state. A log contains its last entry if a later entry has no lower term (Leader
    Completeness), so all such entries continue the state. The position of an entry determines all entries before it
    (Log Matching), so they may be taken from any member.
    """
    entries: dict[Position, Entry] = {}
    previous: dict[Position, Position] = {}
    for run in runs:
        terms: dict[Index, Epoch] = {}  # The terms of the entries in this member's log.
        for record in run:
            if isinstance(record, raft.Installed):
                terms[record.position.index] = record.position.epoch
            elif isinstance(record, raft.Logged):
                entry = record.entry
                terms[entry.index] = entry.epoch
                if entry.index > state.index and entry.epoch >= state.epoch:
                    entries[entry.position] = entry
                    if (term := terms.get(entry.index - 1)) is not None:
                        previous[entry.position] = Position(term, entry.index - 1)
    chosen: dict[Index, Entry] = {}
    at: Position | None = max(entries, default=None)
    while at is not None:
        chosen[at.index] = entries[at]
        if at.index == state.index + 1:
            break
        before: Position | None = previous.get(at, Position(at.epoch, at.index - 1))
        if before not in entries:  # It is lost: continue with the most advanced log before it.
            before = max(
                (entry for entry in entries if entry.index < at.index and entry.epoch <= at.epoch), default=None
            )
        at = before
    return _without_gaps(state, chosen, [state.members], max(chosen, default=0))


def continue_multipaxos(state: SnapshotMeta, runs: Runs) -> Continuation:
    """For each slot, the value that was accepted under the highest ballot. (PMMC, `pmax`)"""
    best: dict[Index, multipaxos.PValue] = {}
    members = [state.members]
    decided = 0
    for run in runs:
        schedule: multipaxos.Schedule = ()
        for record in run:
            if isinstance(record, multipaxos.HardState):
                schedule = record.schedule
                decided = max(decided, record.chosen)
            elif isinstance(record, multipaxos.Voted):
                pvalue, slot = record.pvalue, record.pvalue.value.index
                if slot > state.index and (slot not in best or pvalue.ballot > best[slot].ballot):
                    best[slot] = pvalue
        ends = [first for first, _ in schedule[1:]]
        members += [
            members for (_, members), end in zip(schedule, [*ends, None], strict=False) if not end or end > state.index
        ]
    return _without_gaps(state, {slot: pvalue.value for slot, pvalue in best.items()}, members, decided)


CONTINUE: Final = {"raft": continue_raft, "multipaxos": continue_multipaxos}
"""The engines whose logs can be continued, with their rules."""


def _without_gaps(
    state: SnapshotMeta, chosen: Mapping[Index, Entry], members: list[Members], written: Index
) -> Continuation:
    """Fill gaps with empty entries. Epochs and time stamps never decrease, as when Multi-Paxos delivers entries.

    `written`: each index up to this one is known to have had an entry.
    """
    entries: list[Entry] = []
    lost: list[tuple[Index, Index]] = []
    epoch, stamp, expected = state.epoch, state.stamp, state.index + 1
    for index in sorted(chosen):
        if index > expected:
            lost.append((expected, index - 1))
            entries += [Entry(missing, epoch, stamp) for missing in range(expected, index)]
        entry, expected = chosen[index], index + 1
        if entry.epoch >= epoch:
            epoch, stamp = entry.epoch, max(stamp, entry.stamp)
        entries.append(msgspec.structs.replace(entry, epoch=epoch, stamp=stamp))
        if entry.members is not None:
            members.append(entry.members)
    return Continuation(entries, lost, members, any(first <= written for first, _ in lost))


def have_all_commits(protocol: str, members: Iterable[Members], survivors: set[NodeId]) -> bool:
    """Return True if the survivors have all committed entries: they could elect a leader in each configuration.

    `protocol`: see `ServerConfig.protocol`. `members`: see `Continuation`. `survivors`: those with an undamaged log.
    """
    return all(_quorums(protocol, config)[0](survivors) for config in members)


def may_commit_without(protocol: str, members: Iterable[Members], survivors: set[NodeId]) -> bool:
    """Return True if some quorum could commit an entry that none of the survivors has. See `have_all_commits`."""
    return any(_quorums(protocol, config)[1]({*config.everyone()} - survivors) for config in members)


def _quorums(protocol: str, config: Members) -> tuple[Quorum, Quorum]:
    """The quorums that elect a leader, and that commit an entry."""
    if size := int(protocol.partition(":")[2] or 0):
        return phases(config.voters, min(size, len(config.voters) // 2 + 1))
    return quorum_of(config), quorum_of(config)
