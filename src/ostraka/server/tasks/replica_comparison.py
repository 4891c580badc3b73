"""The comparison of one replica's state with those of its group's other replicas.

The command `CompareStates` makes each replica hash its rows, in their state after this log entry. Each then reports its
hash in the log, so all replicas see all hashes. A state whose hash differs from that of a majority is wrong.

A snapshot copies damage, too. So a wrong replica and its copy could outvote the only right one, which would then give
up its table. A copy therefore counts only once it has agreed with all voters, and a repair needs two that count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final
from zlib import crc32

from ostraka.database.call_journal import CHECKSUM
from ostraka.database.commands import (
    CompareStates,
    ReadApplication,
    ReadStatus,
    ReportHash,
    ReportHashOfCopy,
)
from ostraka.database.features import Feature
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Duration, Index, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.state_location import checked_generation, note_checked
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task, rest, spawn
from ostraka.node.tasks.steps import Waits, proposal
from ostraka.sharding.commands import RequestComparison
from ostraka.sharding.groups import group_layout

SHARDED_ROWS: Final[tuple[bytes, bytes]] = group_layout.DIGEST_RANGES[0]
"""The compared rows of a sharded keyspace: keys, their history and their leases."""
ROWS_PER_STEP: Final = 500
BYTES_PER_STEP: Final = 1 << 20
"""Limits for the rows that are hashed in one step, which takes about a millisecond."""
PAUSE: Final[Duration] = 3 * MILLISECOND
"""The time between two steps, in which it serves requests."""
REPORT_TIMEOUT: Final[Duration] = SECOND
MAX_SLOWDOWN: Final = 10
"""A replica waits for the others' hashes for this timeout, plus this multiple of the time that its own has taken.
Some never come: a replica misses a comparison if it joins later, or gets a snapshot instead of the entry."""


class Verdict(Enum):
    """The result of a comparison for one replica."""

    RIGHT = auto()
    WRONG = auto()
    NO_MAJORITY = auto()
    UNCONFIRMED = auto()  # It differs from a majority, which may be copies of one replica.
    UNDECIDED = auto()  # The hashes so far differ and have no majority, but some voters have not answered yet.


class ReplicaComparison:
    """The last comparison in one group."""

    def __init__(
        self,
        host: Host,
        group: Group,
        compacted: Callable[[], int],
        on_verdict: Callable[[ReplicaComparison, Verdict], None],
    ) -> None:
        """`compacted`: see `ServedKeyspace`."""
        self.group: Final = group
        self.index: Index = 0  # The log index after which states are compared.
        self.agreeing = 0  # The number of voters with the most frequent hash.
        self.is_replayed = False  # True if that entry may be from before this node's start.
        self._host: Final = host
        self._compacted: Final = compacted
        self._hashing = Task(host, self._hash)  # A new one for each comparison.
        self._on_verdict: Final = on_verdict
        self._hashes: dict[NodeId, int] = {}  # By the ids of replicas.
        self._copies: set[NodeId] = set()  # The replicas whose hashes don't count yet.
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
        return waits or self._hashing.is_running

    def silent_nodes(self) -> list[NodeId]:
        """The nodes whose hashes this replica lacks."""
        group = self.group
        return [group.ids.node_of(replica) for replica in group.meta.members.everyone() if replica not in self._hashes]

    def request(self, after_compaction: bool) -> None:
        """Begin a comparison if this replica leads."""
        is_due = not after_compaction or self._compacted() > self._compact_revision
        if is_due and self.group.role == "leader" and self.is_possible and not self.is_under_way:
            spawn(self._host, proposal(self.group, CompareStates()))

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
                self._hashing.stop()
                if self._has_all_rows():
                    self._hashing = Task(self._host, self._hash).start()
            elif isinstance(notice, ReportHash) and notice.index == self.index and notice.member != self.group.ids.own:
                if isinstance(notice, ReportHashOfCopy):
                    self._copies.add(notice.member)
                self._note(notice.member, notice.hash)

    def _has_all_rows(self) -> bool:
        """False if the checksum of the objects' replies counts, and this member doesn't execute their calls."""
        application = self.group.query(ReadApplication()) if self.group.id == DEFAULT_GROUP else None
        return application is None or application.executes or self._skips_replies()

    def _skips_replies(self) -> bool:
        """Objects that differ are the program's mistake, and must not stop the keys. Older members hash that row."""
        return self.group.id == DEFAULT_GROUP and self.group.supports(Feature.CHECKS_WITHOUT_OBJECTS)

    def _hash(self) -> Waits[None]:
        """Hash the rows of the current state, and report the hash."""
        host, group, index, own = self._host, self.group, self.index, self.group.ids.own
        skipped = CHECKSUM if self._skips_replies() else None
        pinned, crc, count, size = group.pin(), 0, 0, 0
        try:
            for key, row in pinned.scan(b"\x01", None) if group.id == DEFAULT_GROUP else pinned.scan(*SHARDED_ROWS):
                if key == skipped:
                    continue
                crc, count, size = crc32(row, crc32(key, crc)), count + 1, size + len(row)
                if count == ROWS_PER_STEP or size >= BYTES_PER_STEP:
                    count = size = 0
                    yield from rest(host, PAUSE)
                    if not host.runs(group):
                        return
        finally:
            pinned.release()
        now = host.clock.now()
        self._waits_until = now + REPORT_TIMEOUT + MAX_SLOWDOWN * (now - self._began)
        report = (ReportHashOfCopy if own in self._copies and self._knows_copies else ReportHash)(own, index, crc)
        Task(
            host, lambda: proposal(group, report) if index == self.index and host.runs(group) else None, retry=SECOND
        ).start()
        self._note(own, crc)

    def _note(self, replica: NodeId, crc: int) -> None:
        """Compare this replica's hash with those that are known so far."""
        self._hashes[replica] = crc
        own, voters = self._hashes.get(self.group.ids.own), self.group.meta.members.voters
        if own is None:
            return
        votes = Counter([self._hashes[voter] for voter in voters if voter in self._hashes])
        [(right, self.agreeing)] = votes.most_common(1) or [(own, 0)]
        if 2 * self.agreeing <= len(voters):
            if votes.total() == len(voters):
                self._on_verdict(self, Verdict.NO_MAJORITY)
            elif len(votes) > 1:
                self._on_verdict(self, Verdict.UNDECIDED)
        elif own != right:
            agreeing = [voter for voter in voters if self._hashes.get(voter) == right and voter not in self._copies]
            self._on_verdict(self, Verdict.WRONG if self._knows_copies and len(agreeing) > 1 else Verdict.UNCONFIRMED)
        else:
            if self.agreeing == len(voters) and self.group.ids.own in self._copies:
                self._host.attempt(partial(note_checked, self._host.descriptors, self.group.id, self._generation))
            self._on_verdict(self, Verdict.RIGHT)
