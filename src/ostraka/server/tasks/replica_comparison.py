"""The comparison of one replica's state with those of its group's other replicas.

The command `CompareStates` makes each replica hash its rows, in their state after this log entry. Each then reports its
hash in the log, so all replicas see all hashes. A state whose hash differs from that of a majority is wrong.

A snapshot copies damage, too. So a wrong replica and its copy could outvote the only right one, which would then give
up its table. A copy is therefore no witness until it has once agreed with all voters, and a repair needs two witnesses.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import partial
from typing import Final
from zlib import crc32

from ostraka.database.commands import (
    Command,
    CompareStates,
    ReadStatus,
    ReportHash,
    ReportHashOfCopy,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Duration, Index, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.snapshots.state_location import checked_generation, note_checked
from ostraka.sharding.commands import RequestComparison
from ostraka.storage.table.backing import Pair, Pinned

SHARDED_ROWS: Final = b"c", b"l"
"""The compared rows of a sharded keyspace: keys, their history and their leases. The rows about transactions have
more fields if a later release has written them, so they differ between correct replicas after an upgrade."""
ROWS_PER_STEP: Final = 500
BYTES_PER_STEP: Final = 1 << 20
"""Limits for the rows that are hashed in one step, which takes about a millisecond."""
PAUSE: Final[Duration] = 3 * MILLISECOND
"""The time between two steps of a node, in which it serves requests."""
REPORT_TIMEOUT: Final[Duration] = SECOND
MAX_SLOWDOWN: Final = 10
"""A replica waits for the others' hashes for this timeout, plus this multiple of the time that its own has taken.
Some never come: a replica misses a comparison if it joins later, or gets a snapshot instead of the entry."""


class Verdict(Enum):
    """The result of a comparison for one replica."""

    RIGHT = auto()
    WRONG = auto()
    NO_MAJORITY = auto()
    NO_WITNESSES = auto()  # It differs from a majority, which may be copies of one replica.


class ReplicaComparison:
    """The last comparison in one group."""

    def __init__(
        self,
        host: Host,
        group: Group,
        compacted: Callable[[], int],
        hashing: set[ReplicaComparison],
        judged: Callable[[ReplicaComparison, Verdict], None],
    ) -> None:
        """`compacted`: see `ServedKeyspace`. `hashing`: the node's comparisons that read rows, and share its time."""
        self.group: Final = group
        self.index: Index = 0  # The log index after which states are compared.
        self.agreeing = 0  # The number of voters with the most frequent hash.
        self.is_replayed = False  # True if that entry may be from before this node's start.
        self._host: Final = host
        self._compacted: Final = compacted
        self._hashing: Final = hashing
        self._judged: Final = judged
        self._hashes: dict[NodeId, int] = {}  # By the ids of replicas.
        self._copies: set[NodeId] = set()  # The replicas that are no witnesses.
        self._knows_copies = True  # False below version 13, where any replica may be one.
        self._generation = 0  # That of the hashed state. A snapshot may replace it meanwhile.
        self._began: Instant = 0
        self._waits_until: Instant = 0
        self._compact_revision = 0  # The compacted revision at the last comparison.
        group.notice_observers.append(self._observe)

    @property
    def is_possible(self) -> bool:
        return self._host.runs(self.group) and len(self.group.meta.members.voters) > 1

    @property
    def is_under_way(self) -> bool:
        """True while hashes are expected. A new comparison would replace this one, which then never ends."""
        host = self._host
        waits = host.clock.now() < self._waits_until and not host.connected.isdisjoint(self.silent_nodes())
        return waits or self in self._hashing

    def silent_nodes(self) -> list[NodeId]:
        """The nodes whose hashes this replica lacks."""
        group = self.group
        return [group.ids.node_of(each) for each in group.meta.members.everyone() if each not in self._hashes]

    def request(self, after_compaction: bool) -> None:
        """Begin a comparison if this replica leads."""
        is_due = not after_compaction or self._compacted() > self._compact_revision
        if is_due and self.group.role == "leader" and self.is_possible and not self.is_under_way:
            propose_while(self._host, self.group, CompareStates(), lambda: False)

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, RequestComparison):
                self.request(notice.after_compaction)
            elif isinstance(notice, CompareStates) and self.is_possible and entry.index != self.index:
                self.index, self._hashes, self._compact_revision = entry.index, {}, self._compacted()
                self.is_replayed, self._began = self.group.read_waiters.is_behind, self._host.clock.now()
                self._generation = self.group.snapshots.generation
                is_checked = self._generation == checked_generation(self._host.descriptors, self.group.id)
                self._copies = set() if is_checked else {self.group.ids.own}
                if self.group.id == DEFAULT_GROUP:  # Other groups are not compared before version 13.
                    self._knows_copies = self.group.query(ReadStatus()).knows(Feature.REPAIRS)
                self._hashing.add(self)
                pinned = self.group.pin()
                rows = pinned.scan(b"\x01", None) if self.group.id == DEFAULT_GROUP else pinned.scan(*SHARDED_ROWS)
                self._hash(entry.index, pinned, rows, 0)
            elif isinstance(notice, ReportHash) and notice.index == self.index and notice.member != self.group.ids.own:
                if isinstance(notice, ReportHashOfCopy):
                    self._copies.add(notice.member)
                self._note(notice.member, notice.hash)

    def _hash(self, index: Index, pinned: Pinned, rows: Iterator[Pair], crc: int) -> None:
        """Hash the next rows, and continue later. Report the hash at the end."""
        host, own, size = self._host, self.group.ids.own, 0
        if host.stopped or not host.runs(self.group):
            self._hashing.discard(self)
        if self not in self._hashing or index != self.index:
            pinned.release()
            return
        try:
            for _ in range(ROWS_PER_STEP):
                key, row = next(rows)
                crc, size = crc32(row, crc32(key, crc)), size + len(row)
                if size >= BYTES_PER_STEP:
                    break
        except StopIteration:
            pinned.release()
            self._hashing.remove(self)
            now = host.clock.now()
            self._waits_until = now + REPORT_TIMEOUT + MAX_SLOWDOWN * (now - self._began)
            report = ReportHashOfCopy if own in self._copies and self._knows_copies else ReportHash
            propose_while(host, self.group, report(own, index, crc), lambda: index == self.index)
            self._note(own, crc)
        except StorageError as failure:
            pinned.release()
            host.fail(failure)
        else:
            pause = PAUSE * len(self._hashing)
            host.clock.call_at(host.clock.now() + pause, partial(self._hash, index, pinned, rows, crc))

    def _note(self, replica: NodeId, crc: int) -> None:
        """Compare this replica's hash with those that are known so far."""
        self._hashes[replica] = crc
        own, voters = self._hashes.get(self.group.ids.own), self.group.meta.members.voters
        if own is None:
            return
        votes = Counter([self._hashes[each] for each in voters if each in self._hashes])
        [(right, self.agreeing)] = votes.most_common(1) or [(own, 0)]
        if 2 * self.agreeing <= len(voters):
            if votes.total() == len(voters):
                self._judged(self, Verdict.NO_MAJORITY)
        elif own != right:
            witnesses = [each for each in voters if self._hashes.get(each) == right and each not in self._copies]
            self._judged(self, Verdict.WRONG if self._knows_copies and len(witnesses) > 1 else Verdict.NO_WITNESSES)
        else:
            if self.agreeing == len(voters) and self.group.ids.own in self._copies:
                self._host.attempt(partial(note_checked, self._host.descriptors, self.group.id, self._generation))
            self._judged(self, Verdict.RIGHT)


def propose_while(host: Host, group: Group, command: Command, is_needed: Callable[[], bool]) -> None:
    """Propose a command, and repeat it after each error while it is needed."""

    def answered(reply: bytes | None, error: OstrakaError | None) -> None:
        if error is not None and is_needed():
            host.clock.call_at(host.clock.now() + SECOND, partial(propose_while, host, group, command, is_needed))

    if not host.stopped and host.runs(group):
        group.propose(Request(encode(command)), answered)
