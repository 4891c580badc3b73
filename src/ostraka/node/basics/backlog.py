"""Backlogs: one rule that lets all background work catch up, and tells when it does not.

A backlog *keeps up* while its work makes progress, and it is no larger than at any time since its first seconds. So one
large job keeps up, however long it takes. A backlog that is behind gets three remedies, one after the other:

1. Its task gets a larger share of the event loop.
2. If it still grows, the writers of its keyspace are slowed.
3. It is reported as overdue.

The first two last until the backlog is empty. Otherwise it would grow again, and a move might never end.

Time is counted in samples, one each second. So a pause of the process makes no work overdue.

Follows:  RocksDB's write stalls, whose rate of writes falls as long as the compactions' debt grows.
Evidence: tests/node/test_tasks.py, tests/server/monitoring/test_backlogs.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from ostraka.model.ids import MILLISECOND, Duration, GroupId

GATHERING_SAMPLES: Final = 3  # In its first samples, a backlog may grow: a job can arrive in parts.
MAX_SHARE: Final = 16  # The share doubles with each sample in which the backlog is behind.
SLOWING_SAMPLES: Final = 10  # Samples behind, after which writers are slowed.
OVERDUE_SAMPLES = 60  # Samples behind, after which the work is overdue.
MIN_WRITE_GAP: Final[Duration] = MILLISECOND // 10
MAX_WRITE_GAP: Final[Duration] = 25 * MILLISECOND
"""The limits for the time between two writes that one node admits to a slowed keyspace."""


class Job(NamedTuple):
    """Names a backlog."""

    kind: str
    keyspace: str
    group: GroupId
    part: object = None  # Tells jobs apart whose sizes can't be compared.


class Pending(NamedTuple):
    """A sample of a backlog. It is read from the state, so it also shows a task that has stopped."""

    job: Job
    size: int  # In any unit. 0: there is nothing to do.
    position: object  # It changes whenever the work makes progress.


class Pressure(msgspec.Struct, frozen=True):
    """The needs of a backlog. Nodes tell them to each other, since its task and its writers may run anywhere."""

    kind: str
    keyspace: str
    share: int
    write_gap: Duration
    copy_rates: dict[GroupId, int] = {}  # The bytes per second that moves may copy to each of these groups.


class Backlog:
    """A backlog, since it was last empty."""

    def __init__(self, first: Pending) -> None:
        self.last = first
        self.behind = 0  # Samples since it last kept up.
        self.idle = 0  # Samples since its last progress.
        self.share = 1
        self.write_gap: Duration = 0
        self._samples = 0
        self._lowest = first.size

    @property
    def is_overdue(self) -> bool:
        return self.behind >= OVERDUE_SAMPLES

    def add(self, sample: Pending) -> None:
        before, self.last = self.last, sample
        self._samples += 1
        self.idle = 0 if sample.position != before.position else self.idle + 1
        self._lowest = sample.size if self._samples <= GATHERING_SAMPLES else min(self._lowest, sample.size)
        self.behind = 0 if sample.size == self._lowest and not self.idle else self.behind + 1
        if self.behind:
            self.share = min(2 * self.share, MAX_SHARE)
        if self.idle >= GATHERING_SAMPLES:  # Slower writers would not help work that is stuck.
            self.write_gap = self.write_gap // 2 if self.write_gap > MIN_WRITE_GAP else 0
        elif self.behind >= SLOWING_SAMPLES and sample.size > before.size:
            self.write_gap = min(max(2 * self.write_gap, MIN_WRITE_GAP), MAX_WRITE_GAP)


class Backlogs:
    """The backlogs of the groups that one node leads, and the pressure of all that it knows of."""

    def __init__(self) -> None:
        self.of: dict[Job, Backlog] = {}
        self.write_gaps: dict[str, Duration] = {}  # For each slowed keyspace.
        self.copy_rates: dict[GroupId, int] = {}  # For each group, the lowest rate in any `Pressure`.
        self.for_space: list[Pressure] = []  # While history fills this node's quota: see `tasks.early_compaction`.
        self.space_returns = False  # True while a compaction frees a part of this node's tight space.
        self._shares: dict[tuple[str, str], int] = {}

    def update(self, samples: Iterable[Pending], of_others: Iterable[Pressure]) -> None:
        """Take one sample of each backlog. Those without a sample are forgotten."""
        before, self.of = self.of, {}
        for sample in [sample for sample in samples if sample.size > 0]:
            self.of[sample.job] = before.get(sample.job) or Backlog(sample)
            if sample.job in before:
                before[sample.job].add(sample)
        pressures = [*self.pressures(), *of_others]
        self._shares = {
            (pressure.kind, pressure.keyspace): pressure.share
            for pressure in sorted(pressures, key=lambda pressure: pressure.share)
        }
        slowing = sorted(
            [pressure for pressure in pressures if pressure.write_gap], key=lambda pressure: pressure.write_gap
        )
        self.write_gaps = {pressure.keyspace: pressure.write_gap for pressure in slowing}
        rates = [(rate, group) for pressure in pressures for group, rate in pressure.copy_rates.items()]
        self.copy_rates = {group: rate for rate, group in sorted(rates, reverse=True)}

    def pressures(self) -> tuple[Pressure, ...]:
        """The needs of this node's backlogs."""
        pressing = [(job, backlog) for job, backlog in self.of.items() if backlog.share > 1]
        own = [Pressure(job.kind, job.keyspace, backlog.share, backlog.write_gap) for job, backlog in pressing]
        return (*own, *self.for_space)

    def share(self, kind: str, keyspace: str = "") -> int:
        """The factor by which this kind of work should run faster than usual."""
        return self._shares.get((kind, keyspace), 1)
