"""The members' logs in the trace: an event for each change of a log, of a position in it, or of a vote."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.consensus.multipaxos.replica import Replica as PaxosReplica
from ostraka.consensus.pbft.replica import Replica as PbftReplica
from ostraka.consensus.pbft.roles import Changing
from ostraka.consensus.raft.replica import Replica as RaftReplica
from ostraka.database import commands
from ostraka.model.ids import Index, NodeId, SaveToken
from ostraka.model.requests import Entry, Kind, unpack
from ostraka.simulation.trace import LogChanged, LogEntry, Trace, node_name

MAX_REQUESTS_SHOWN: Final = 3  # In the description of one entry.
MAX_TEXT: Final = 24  # Characters of a key or a value that are shown.


class _Slot(NamedTuple):
    """An entry that a replica has in its log. `entry` is None if it is not in memory."""

    position: Index
    epoch: str
    entry: Entry | None
    phase: str = ""


class _Seen(NamedTuple):
    """The state of a node at the last call. Its log has changed only if one of these values has."""

    replica: Any
    save: SaveToken
    base: Index
    last: Index
    committed: Index
    applied: Index
    vote: str


class LogRecorder:
    """Adds the changes of the logs to a trace. It is used only if the trace is kept."""

    def __init__(self, trace: Trace) -> None:
        self._trace: Final = trace
        # For each node, the epoch and the phase of each entry that the trace contains.
        self._logs: Final[dict[NodeId, dict[Index, tuple[str, str]]]] = {}
        self._seen: Final[dict[NodeId, _Seen]] = {}

    def observe(self, node: NodeId, replica: Any) -> None:
        """Add the changes since the last call for this node. The log of a user's own engine is unknown."""
        if not isinstance(replica, RaftReplica | PaxosReplica | PbftReplica):
            return
        now, before = _state(replica), self._seen.get(node)
        if now == before:
            return
        self._seen[node] = now
        log = self._logs.setdefault(node, {})
        slots = _raft_slots(replica, log) if isinstance(replica, RaftReplica) else _slots(replica, before)
        entries = []
        for slot in slots:
            if log.get(slot.position) != (slot.epoch, slot.phase):
                log[slot.position] = (slot.epoch, slot.phase)
                entries.append(LogEntry(slot.position, slot.epoch, describe(slot.entry), slot.phase))
        if before is not None:
            for index in range(now.last + 1, before.last + 1):
                log.pop(index, None)
            for index in range(before.committed + 1, min(now.base, before.last) + 1):
                if log.pop(index, None) is not None:  # An installed snapshot has replaced an uncommitted entry.
                    entries.append(LogEntry(index, "", "in a snapshot"))
        if entries or before is None or before[3:] != now[3:]:
            entries.sort(key=lambda entry: entry.index)
            self._trace.add(LogChanged, node, now.last, now.committed, now.applied, tuple(entries), now.vote)


def _state(replica: RaftReplica | PaxosReplica | PbftReplica) -> _Seen:
    match replica:
        case RaftReplica():
            voted = replica.voted_for
            vote = "" if voted is None else f"voted for {node_name(voted)} in term {replica.term}"
            return _Seen(
                replica,
                replica.last_save,
                replica.log.base.index,
                replica.log.last.index,
                replica.commit,
                replica.applied,
                vote,
            )
        case PaxosReplica():
            vote = f"promised {_ballot(replica.promised)}" if replica.promised.round else ""
            return _Seen(
                replica, replica.last_save, replica.log.base, replica.log.last, replica.chosen, replica.applied, vote
            )
        case PbftReplica():
            vote = f"{'changing to' if isinstance(replica.role, Changing) else 'in'} view {replica.view}"
            return _Seen(
                replica, replica.last_save, replica.log.base, replica.log.last, replica.executed, replica.applied, vote
            )


def _raft_slots(replica: RaftReplica, recorded: dict[Index, tuple[str, str]]) -> Iterator[_Slot]:
    """The entries from the end back to the first one that is known. All entries before it are known, too."""
    log = replica.log
    for index in range(log.last.index, log.base.index, -1):
        position = log.position_at(index)
        assert position is not None, "the log has no gaps"
        if recorded.get(index) == (str(position.epoch), ""):
            return
        entry = log.entries(index, index)[0] if index > log.evicted.index else None
        yield _Slot(index, str(position.epoch), entry)


def _slots(replica: PaxosReplica | PbftReplica, before: _Seen | None) -> Iterator[_Slot]:
    """The entries after those that were committed at the last call."""
    start = max(replica.log.base, 0 if before is None or before.replica is not replica else before.committed)
    if isinstance(replica, PaxosReplica):
        for pvalue in replica.log.after(start):
            yield _Slot(pvalue.value.index, _ballot(pvalue.ballot), pvalue.value)
        return
    for index, slot in replica.log.after(start):
        proof = slot.committed or slot.accepted or slot.prepared
        if proof is not None:
            prepared = slot.prepared is not None and slot.prepared.digest == proof.digest
            phase = "committed" if slot.committed is not None else "prepared" if prepared else ""
            yield _Slot(index, str(proof.view), slot.entries.get(proof.digest), phase)


def _ballot(ballot: Any) -> str:
    return f"{ballot.round}.{ballot.node}"


def describe(entry: Entry | None) -> str:
    """A short description of an entry, such as "put k1 2.7"."""
    if entry is None:
        return "not in memory"
    if entry.members is not None:
        return f"members {' '.join(map(node_name, entry.members.everyone()))}"
    if entry.kind is Kind.NOOP:
        return "no-op"
    return ", ".join(filter(None, (_describe_requests(batch.requests) for batch in entry.batches))) or "no requests"


def name_both(entry: Entry, other: Entry) -> str:
    """Two different entries in a sentence, such as "1.9 put x a, but 1.9 put x b"."""
    names = [f"{named.epoch}.{named.index} {describe(named)}" for named in (entry, other)]
    return ", but ".join(names if names[0] != names[1] else map(str, (entry, other)))


@lru_cache(maxsize=4096)
def _describe_requests(packed: bytes) -> str:
    try:
        requests = unpack(packed)
    except msgspec.DecodeError:
        return "invalid requests"
    shown = [_describe_command(request.payload) for request in requests[:MAX_REQUESTS_SHOWN]]
    more = len(requests) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")


def _describe_command(payload: bytes) -> str:
    try:
        command: Any = commands.decode_command(payload)
    except (msgspec.DecodeError, ValueError):
        return short_text(payload)  # The command of a user's own state machine.
    while isinstance(command, commands.ForUser):
        command = command.command
    match command:
        case commands.Put():
            value = command.value.split(maxsplit=1)[0] if command.value else b""
            return f"put {short_text(command.key)} {short_text(value)}"
        case commands.DeleteRange():
            return f"delete {short_text(command.key)}"
        case _:
            return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", type(command).__name__).lower()


def short_text(data: bytes) -> str:
    """The beginning of a key or a value as text."""
    text = data[:MAX_TEXT].decode(errors="replace")
    return text if text.isprintable() else f"{len(data)} bytes"
