"""Checks of the replies that clients got from keyspaces, against the versions that the groups have written.

A name stands for another keyspace after each deletion. A client can't tell which one has answered, so a reply must be
right for one of the keyspaces that could have given it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from ostraka.checkers import watch
from ostraka.checkers.watch import Event, Pair
from ostraka.database.commands import (
    CreateKeyspace,
    CreatePlacedKeyspace,
    DeleteClosedKeyspace,
    DeleteKeyspace,
    ReadFirstRevision,
)
from ostraka.model.ids import GroupId, Instant, NodeId
from ostraka.model.machine import Change, Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.sharding.commands import CLOSED, ListHeldRanges, ListPrepared, ReadClock
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.oracles.oracle import Oracle

DEFAULT: Final = ""  # The name of the default keyspace, as clients give it.
PREFIX: Final = b"k"  # Only keys with this prefix are checked.
NEVER: Final = 1 << 62  # Later than all instants and revisions.

Span = tuple[bytes, bytes]
"""The keys from the first one up to the second one, which is excluded."""


@dataclass
class KeyspaceCall:
    """A client's call to a keyspace, and its reply."""

    name: str  # All values that the call puts are this text.
    keyspace: str
    node: NodeId  # The member that got all attempts. 0: the client has chosen among all members.
    called: Instant
    answered: Instant = NEVER
    is_linearizable: bool = True
    may_go_back: bool = False  # True: the member may show an older state than it has shown before.
    revision: int = 0  # The revision of the writes, or the newest one at the time of the reads.
    old_revision: int = 0  # The revision that was read, if the call has asked for one.
    reads: dict[Span, Sequence[Pair]] = field(default_factory=dict)  # The pairs before the call's own writes.
    puts: Sequence[bytes] = ()
    deletions: Sequence[Span] = ()
    watch: watch.Watch | None = None  # A watch is answered when it is created.

    def __str__(self) -> str:
        return f"{self.name} [{self.called}…{self.answered}]{f' at n{self.node}' if self.node else ''}"


def deletion_name(keyspace: str, key: bytes) -> str:
    """The name of all calls that only delete this key."""
    return f"a deletion of {key.decode()} in {keyspace or 'the default keyspace'}"


def creation_name(keyspace: str, deletes: bool) -> str:
    """The name of all calls that create this keyspace, or delete it."""
    return f"a {'deletion' if deletes else 'creation'} of the keyspace {keyspace}"


class KeyspaceHistory:
    """The versions of one keyspace, from its creation to its deletion."""

    def __init__(self, name: str, number: int, opened: Instant) -> None:
        self.name: Final = name
        self.number: Final = number
        self.opened: Final = opened
        self.gone: Instant = NEVER  # From then on, a client knows that the keyspace is deleted.
        self.changes: Final[dict[int, dict[bytes, bytes | None]]] = {}  # The new values of each revision.
        # For each data group, the start of its oldest transaction with locks. Later revisions may be incomplete.
        self.locked_since: Final[dict[GroupId, int]] = {}
        self.events: Final[list[Event]] = []
        self._revisions: Final[list[int]] = [0]
        self._states: Final[list[Mapping[bytes, Pair]]] = [{}]
        self._answered: Final[list[KeyspaceCall]] = []  # Checked calls that no other keyspace can have answered.

    def add(self, changes: Iterable[Change]) -> None:
        for change in changes:
            if change.key.startswith(PREFIX):
                value = None if change.new is None else change.new.value
                self.changes.setdefault(change.revision, {})[change.key] = value

    def replay(self) -> None:
        """Compute all states and events. Only keys and values are taken from the groups."""
        for revision in sorted(self.changes):
            state = dict(self._states[-1])
            for key, value in sorted(self.changes[revision].items()):
                old = state.pop(key, None)
                if value is not None:
                    created, version = (revision, 0) if old is None else (old.create_revision, old.version)
                    state[key] = Pair(key, value, created, revision, version + 1)
                self.events.append(Event(revision, key, state.get(key), old))
            self._revisions.append(revision)
            self._states.append(state)

    def has_answered(self, call: KeyspaceCall) -> None:
        self._answered.append(call)

    def violation(self, call: KeyspaceCall, compacted: int) -> str:
        """The reason why this keyspace can't have given the reply to this call; "": it can."""
        if call.is_linearizable and self.gone < call.called:
            return f"the keyspace was deleted before, at {self.gone}"
        if call.watch is not None:
            return self._watch_violation(call, call.watch, compacted)
        writes = bool(call.puts or call.deletions)
        newest = self._newest_before(call)
        if newest is not None and call.revision < newest.revision + bool(call.puts):
            return f"it has revision {call.revision}, after {newest} had {newest.revision}"
        if call.revision > min(self.locked_since.values(), default=NEVER):
            return ""  # The keyspace was deleted before its groups had written all versions.
        read = call.old_revision or call.revision - writes
        for span, pairs in call.reads.items():
            if list(pairs) != self._pairs(span, read):
                return f"it has read {pairs} of {span}, but revision {read} has {self._pairs(span, read)}"
        expected: dict[bytes, bytes | None] = {
            pair.key: None for span in call.deletions for pair in self._pairs(span, read)
        }
        expected.update(dict.fromkeys(call.puts, call.name.encode()))
        if writes and expected != self.changes.get(call.revision):
            return f"it has written {expected}, but revision {call.revision} has {self.changes.get(call.revision)}"
        return ""

    def _newest_before(self, call: KeyspaceCall) -> KeyspaceCall | None:
        """The earlier reply with the highest revision, of those that this call must not go back behind."""
        if call.may_go_back:
            return None
        earlier = [
            earlier
            for earlier in self._answered
            if earlier.answered < call.called and (call.is_linearizable or earlier.node == call.node != 0)
        ]
        return max(earlier, key=attrgetter("revision"), default=None)

    def _pairs(self, span: Span, revision: int) -> list[Pair]:
        state = self._states[bisect_right(self._revisions, revision) - 1]
        return [state[key] for key in sorted(state) if span[0] <= key < span[1]]

    def _watch_violation(self, call: KeyspaceCall, record: watch.Watch, compacted: int) -> str:
        """A watch without a start revision begins after all that its member has shown, and before all later writes."""
        if not record.request.start:
            if not record.responses:
                return ""
            first, newest = record.responses[0].events[0], self._newest_before(call)
            if newest is not None and first.revision <= newest.revision:
                return f"it got the old {first}, after {newest} had revision {newest.revision}"
            later = [other.revision for other in self._answered if other.puts and other.called > call.answered]
            record = replace(record, request=replace(record.request, start=min([first.revision, *later])))
        record = replace(record, responses=[watch.Response(0, created=True), *record.responses])
        return str(watch.check(record, self.events, compacted=compacted) or "")


class KeyspaceOracle:
    """Observes all keyspaces, and checks the clients' calls at the end of a run."""

    def __init__(self, world: BaseCluster, oracle: Oracle) -> None:
        self.calls: Final[list[KeyspaceCall]] = []  # The calls that have succeeded.
        # The revisions of the compactions that were not refused, by the name of the keyspace. The revisions before the
        # first one of a keyspace count as compacted, too.
        self.compactions: Final[dict[str, list[int]]] = {}
        # The names of transactions without reads. They have no revision that binds them to one keyspace, so a retry is
        # executed again in a new keyspace of the same name. Only one effect in each keyspace is allowed.
        self.unbound: Final[set[str]] = set()
        self._world: Final = world
        self._oracle: Final = oracle
        self._histories: Final = {0: KeyspaceHistory(DEFAULT, 0, 0)}  # By the number of the keyspace.
        self._observed: Final[dict[tuple[NodeId, GroupId], Group]] = {}  # The last replica of each node and group.
        self._repeatable: set[str] = set()  # The part of `unbound` that an earlier keyspace has executed.
        self._executed: Final[dict[GroupId, list[Sequence[Change]]]] = {}  # The changes of each entry.
        self._closed: Final[set[int]] = set()  # The numbers of the keyspaces whose ledgers refuse all requests.

    def applied(self, outcome: Outcome) -> None:
        """Record a newly decided entry of the default group."""
        self._histories[0].add(outcome.changes)
        self._note_compaction(DEFAULT, self._oracle.replay.compacted)
        for notice in outcome.notices:
            if isinstance(notice, CreateKeyspace | CreatePlacedKeyspace | DeleteKeyspace | DeleteClosedKeyspace):
                name = creation_name(notice.name, isinstance(notice, DeleteKeyspace | DeleteClosedKeyspace))
                self._oracle.effects.took_effect(name, f"in entry {self._oracle.length}")
            if isinstance(notice, DeleteClosedKeyspace):  # No workload forces a deletion.
                assert notice.number in self._closed, f"keyspace {notice.number} is deleted, but its ledger is open"

    def observe(self, node: NodeId) -> None:
        """Begin to observe the groups that a node has opened in its last turn."""
        member = self._world.members[node]
        if member.group is None or member.keyspaces is None:
            return
        for opened in member.keyspaces.open():
            keyspace_record = opened.keyspace
            if keyspace_record.number not in self._histories:
                self._histories[keyspace_record.number] = KeyspaceHistory(
                    keyspace_record.name, keyspace_record.number, self._world.now
                )
                self.compactions[keyspace_record.name].append(
                    member.group.query(ReadFirstRevision(keyspace_record.name))
                )
            for group in [
                group for group in opened.groups.values() if group is not self._observed.get((node, group.id))
            ]:
                self._observed[node, group.id] = group
                history = self._histories[keyspace_record.number]
                group.observers.append(
                    partial(self._applied_in_group, history, group, group.id == keyspace_record.ledger)
                )

    def _applied_in_group(
        self, history: KeyspaceHistory, group: Group, is_ledger: bool, entry: Entry, outcome: Outcome
    ) -> None:
        """Check that all replicas of a data group make the same changes in each entry."""
        executed = self._executed.setdefault(group.id, [])
        changes = [replace(change, old=None) for change in outcome.changes]
        if entry.index == len(executed) + 1:
            executed.append(changes)
            history.add(changes)
            history.locked_since[group.id] = min(
                [prepared.start for prepared in group.query(ListPrepared())], default=NEVER
            )
            self._note_compaction(history.name, group.query(ListHeldRanges()).compacted)
            if is_ledger and group.query(ReadClock()).permissions == CLOSED:
                self._closed.add(history.number)
        first = executed[entry.index - 1]
        assert changes == first, f"entry {entry.index} of group {group.id} changes {changes}, but elsewhere {first}"

    def _note_compaction(self, keyspace: str, revision: int) -> None:
        """Accept a compaction that no client has asked for, if the flags or a full disk allow it."""
        revisions = self.compactions.setdefault(keyspace, [])
        was_full = any(member.low_space_until for member in self._world.members.values())
        if (was_full or not self._world.config.flags.retention.only_when_full) and revision > max(revisions, default=0):
            self._world.counts["an automatic compaction"] += 1
            revisions.append(revision)

    def replaced(self, keyspace: str, called: Instant) -> None:
        """Record the success of a call that has deleted or created a keyspace. All older ones of this name are gone."""
        for history in self._histories.values():
            if history.name == keyspace and history.opened < called:
                history.gone = min(history.gone, self._world.now)

    def is_complete(self) -> bool:
        """True if the last keyspace of each name has written the versions of all its transactions."""
        last = {history.name: history for _, history in sorted(self._histories.items())}
        return all(since == NEVER for history in last.values() for since in history.locked_since.values())

    def verdict(self) -> None:
        """Check that each reply agrees with the versions of its keyspace, and with the order of the calls."""
        for history in self._histories.values():
            history.replay()
            self._report_effects(history)
        for call in sorted(self.calls, key=lambda call: (call.watch is not None, call.called)):
            # A watch from revision 1 that has seen nothing yet may resume in a later keyspace, from its beginning.
            latest = NEVER if call.watch is not None and call.watch.request.start == 1 else call.answered
            possible = [
                history
                for history in self._histories.values()
                if history.name == call.keyspace and history.opened <= latest
            ]
            compacted = max(self.compactions.get(call.keyspace, ()), default=-1)
            reasons = {history.number: history.violation(call, compacted) for history in reversed(possible)}
            right = [number for number, reason in reasons.items() if not reason]
            assert right, f"{call}: " + "; ".join(f"in keyspace {number}, {why}" for number, why in reasons.items())
            if len(right) == 1 and call.watch is None:
                self._histories[right[0]].has_answered(call)

    def _report_effects(self, history: KeyspaceHistory) -> None:
        effects, seen = self._oracle.effects, set[str]()
        for revision, values in sorted(history.changes.items()):
            names = {value.decode() for value in values.values() if value is not None}
            if not names and revision <= min(history.locked_since.values(), default=NEVER):
                names = {deletion_name(history.name, key) for key in values}
            for name in sorted(names):
                if name not in self._repeatable or name in seen:
                    effects.took_effect(name, f"in revision {revision} of keyspace {history.number}")
            seen |= names
        self._repeatable |= seen & self.unbound
