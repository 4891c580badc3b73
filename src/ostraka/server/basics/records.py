"""The events, samples and health that a node has of itself and of the other nodes, and their summary."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import nlargest
from itertools import islice
from math import ceil
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec.structs import astuple, replace

from ostraka.api.monitoring import (
    MAX_COUNT,
    ClusterEvent,
    Denial,
    Event,
    Finding,
    Health,
    Load,
    Sample,
    SlowCall,
    Time,
    Usage,
)
from ostraka.model.ids import Duration, Instant, NodeId
from ostraka.node.basics.backlog import Pressure
from ostraka.node.basics.health import DiskSpace
from ostraka.node.group import Group
from ostraka.server.basics.config import Retention

SAMPLE_SECONDS: Final = 5
MAX_SAMPLES: Final = 3600 // SAMPLE_SECONDS  # For each node.
MAX_EVENTS: Final = 500  # For each node.
MAX_LOADS: Final = 256  # Ranges that a node reports: the busiest ones.
MAX_CALLERS: Final = 40  # Callers that a node reports.
MAX_SLOW_CALLS: Final = 50  # For each node.
MAX_DENIALS: Final = 50  # For each node.
MAX_LISTED_CALLERS: Final = 200  # Callers, slow calls, and denials, for all nodes together.
MAX_LISTED_EVENTS: Final = 2000  # For all nodes together.
MAX_LISTED_SAMPLES: Final = 4000  # For all nodes together. If there are more, neighbours are joined.
MIN_HOT_RATE: Final = 100  # Reads and writes per second from which a range can be hot.
HOT_FACTOR: Final = 5  # A hot range has this many times the mean load of the others.
CLOCK_READINGS: Final = 10  # The number of reports by which a node's clock is judged.

T = TypeVar("T")


class BackupState(msgspec.Struct, frozen=True):
    """A member's part in the schedule of scheduled backups."""

    newest: str  # As in `BackupRecord`, like the next field.
    saved_at: Time
    failed_at: Time = 0  # 0: its last attempt has not failed.
    is_saving: bool = False
    inode: int = 0  # See `Series`.
    revisions: dict[str, int] = {}  # As in `BackupRecord`. The next backup needs the history after them.


class Details(msgspec.Struct, frozen=True):
    """The part of a node's current state that only other nodes see."""

    clock: Time
    problems: tuple[Finding, ...]  # From `Host.report`.
    settings: dict[str, str]  # See `shared_settings`.
    retention: Retention
    backups: BackupState | None = None
    pressures: tuple[Pressure, ...] = ()
    lost_backup: Time = 0  # See `backup.auto_restore`.


class Question(msgspec.Struct, frozen=True):
    """A node with a persistent delay asks if its peer is much faster: see `health_check`."""

    asked_at: Instant
    delay: Duration


class Answer(msgspec.Struct, frozen=True, order=True):
    """The answer to the `Question` of this time."""

    asked_at: Instant
    is_faster: bool


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """The news that a node sends each second. Events and samples may be repeated."""

    health: Health | None = None
    events: Sequence[Event] = ()
    samples: Sequence[Sample] = ()
    loads: Annotated[Sequence[Load], msgspec.Meta(max_length=MAX_LOADS)] | None = None  # None: unchanged.
    details: Details | None = None
    findings: tuple[Finding, ...] | None = None  # From a member to data nodes, which don't hear all other nodes.
    question: Question | None = None
    answer: Answer | None = None
    callers: Annotated[Sequence[Usage], msgspec.Meta(max_length=MAX_CALLERS)] | None = None  # None: unchanged.
    slow: Sequence[SlowCall] = ()
    denials: Annotated[Sequence[Denial], msgspec.Meta(max_length=MAX_DENIALS)] | None = None  # None: unchanged.


class NodeRecord:
    """The sum of one node's reports."""

    def __init__(self) -> None:
        self.health: Health | None = None
        self.is_disk_full = False  # By its last report. It outlasts the link, since a full disk may stop the node.
        self.events: Final[dict[Event, None]] = {}  # An ordered set, as is `samples`.
        self.samples: Final[dict[Sample, None]] = {}
        self.loads: Sequence[Load] = ()
        self.callers: Sequence[Usage] = ()
        self.slow: Final[dict[SlowCall, None]] = {}
        self.denials: Sequence[Denial] = ()
        self.details: Details | None = None
        self.findings: tuple[Finding, ...] | None = None
        self.clock_offsets: Final[deque[float]] = deque(maxlen=CLOCK_READINGS)  # Its clock minus ours, in seconds.

    def forget_current(self) -> None:
        self.health, self.details, self.findings, self.loads = None, None, None, ()
        self.callers = ()
        self.denials = ()
        self.clock_offsets.clear()

    def add(self, report: Report) -> None:
        self.health = report.health or self.health
        if report.health is not None:
            self.is_disk_full = report.health.disk_space == DiskSpace.FULL
        self.details = report.details or self.details
        if report.findings is not None:
            self.findings = report.findings
        _extend(self.events, report.events, MAX_EVENTS)
        _extend(self.samples, report.samples, MAX_SAMPLES)
        _extend(self.slow, report.slow, MAX_SLOW_CALLS)
        if report.callers is not None:
            self.callers = report.callers
        if report.denials is not None:
            self.denials = report.denials
        if report.loads is not None:
            self.loads = report.loads


class Records:
    """The records of all nodes."""

    def __init__(self, name: Callable[[NodeId], str]) -> None:
        self.of: Final[defaultdict[NodeId, NodeRecord]] = defaultdict(NodeRecord)
        self.backups: BackupState | None = None  # This node's state; None: it saves no backups.
        self.lost_backup = 0.0  # For this node's `Details`.
        self._name: Final = name

    def events(self) -> list[ClusterEvent]:
        """All events in the order of time. Equal events of different nodes are one, however late a node learns it."""
        recorded = [(event, self._name(node)) for node, record in self.of.items() for event in record.events]
        merged: list[ClusterEvent] = []
        last: dict[str, ClusterEvent] = {}  # By text.
        for event, name in sorted(recorded, key=lambda pair: pair[0].time):
            if event.text not in last or name in last[event.text].nodes:
                last[event.text] = ClusterEvent(event.time, event.kind, event.text, event.warning, [])
                merged.append(last[event.text])
            last[event.text].nodes.append(name)
        return merged[-MAX_LISTED_EVENTS:]

    def samples(self) -> dict[str, list[Sample]]:
        """The samples by the names of their nodes."""
        step = max(1, ceil(sum(len(record.samples) for record in self.of.values()) / MAX_LISTED_SAMPLES))
        by_name: dict[str, list[Sample]] = {}
        for node, record in self.of.items():
            samples = list(record.samples)
            if step > 1:
                samples = [_peak(samples[first : first + step]) for first in range(0, len(samples), step)]
            by_name.setdefault(self._name(node), []).extend(samples)  # A new node may have the name of a removed one.
        return by_name

    def loads(self) -> list[Load]:
        """The load of each busy range, on all nodes together."""
        sums: dict[tuple[str, bytes], Load] = {}
        for load in [load for record in self.of.values() for load in record.loads]:
            if (other := sums.get((load.keyspace, load.key))) is not None:
                load = replace(load, reads=load.reads + other.reads, writes=load.writes + other.writes)
            sums[load.keyspace, load.key] = load
        totals = defaultdict[str, float](float)
        for load in sums.values():
            totals[load.keyspace] += load.reads + load.writes
        return [replace(load, is_hot=_is_hot(load, totals[load.keyspace])) for load in sums.values()]

    def callers(self) -> list[Usage]:
        """The heaviest callers, on all nodes together."""
        parts = defaultdict[tuple[str, str], list[Usage]](list)
        for node, record in self.of.items():
            for usage in record.callers:
                parts[usage.kind, usage.name].append(replace(usage, node=self._name(node)))
        return heaviest([_total(part) for part in parts.values()], MAX_LISTED_CALLERS)

    def slow_calls(self) -> list[SlowCall]:
        """The last slow calls of all nodes, the newest first."""
        calls = [replace(call, node=self._name(node)) for node, record in self.of.items() for call in record.slow]
        return nlargest(MAX_LISTED_CALLERS, calls, key=lambda call: call.time)

    def denials(self) -> list[Denial]:
        """The persistent denials of all nodes, the newest first."""
        denials = [
            replace(denial, node=self._name(node)) for node, record in self.of.items() for denial in record.denials
        ]
        return nlargest(MAX_LISTED_CALLERS, denials, key=lambda denial: denial.time)


def heaviest(callers: Sequence[Usage], limit: int) -> list[Usage]:
    """The callers with the most time. A quarter of the list is for those with the most connections."""
    by_time = sorted(callers, key=lambda usage: (usage.time, usage.calls), reverse=True)
    first = limit - limit // 4
    return by_time[:first] + nlargest(limit - first, by_time[first:], key=lambda usage: usage.connections)


def _total(parts: Sequence[Usage]) -> Usage:
    fields = "calls", "received", "sent", "refused", "abandoned", "waiting", "connections"
    sums = {field: min(sum([getattr(part, field) for part in parts]), MAX_COUNT) for field in fields}
    return replace(max(parts, key=lambda part: part.time), **sums)


def trusted_details(records: Mapping[NodeId, NodeRecord], group: Group) -> dict[NodeId, Details]:
    """The reports that a node may act on. None with PBFT: a Byzantine node could slow all writes, or stop backups."""
    return {} if group.byzantine else {node: record.details for node, record in records.items() if record.details}


def _is_hot(load: Load, total: float) -> bool:
    own = load.reads + load.writes
    return own >= MIN_HOT_RATE and load.ranges > 1 and own >= HOT_FACTOR * (total - own) / (load.ranges - 1)


def _extend(kept: dict[T, None], new: Iterable[T], limit: int) -> None:
    kept.update(dict.fromkeys(new))
    for oldest in list(islice(kept, max(0, len(kept) - limit))):
        del kept[oldest]


def _peak(samples: Sequence[Sample]) -> Sample:
    """The maximum of each field, so that a short fault stays visible."""
    columns = zip(*map(astuple, samples), strict=True)
    return Sample(*[max(filter(None, column), default=column[0]) for column in columns])
