"""Samples of a node's work, from the differences of its counters, and events for a slow disk and for overload."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from ostraka.api.monitoring import MAX_FSYNC_DURATION, MAX_LOOP_DELAY, Sample
from ostraka.model.ids import SECOND
from ostraka.node.basics.metrics import BUCKET_BOUNDS, Histogram
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.rpc.member import Member

UNCOUNTED: Final = (
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Cluster/",
    "/ostraka.v1.Monitoring/",
    "/ostraka.v1.Nodes/",
    "/grpc.",
)
"""Services for operators and their tools."""
UNTIMED: Final = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign")
"""Methods that wait for other clients."""
MAX_UNMEASURED: Final = 12  # Samples without a value after which a problem is no longer claimed.
MIN_UNFINISHED: Final = 1  # Seconds after which a sync counts although it has not ended.


class Mean:
    """The mean of the durations that some histograms have got since the last reading."""

    def __init__(self) -> None:
        self._count, self._total = 0, 0.0

    def read(self, histograms: Iterable[Histogram]) -> float | None:
        used = [histogram for histogram in histograms if histogram.total]
        count, total = self._count, self._total
        self._count, self._total = (
            sum(histogram.count for histogram in used),
            sum(histogram.total for histogram in used),
        )
        return round((self._total - total) / (self._count - count), 6) if self._count > count else None


class P99:
    """The 99th percentile of the same durations, as the upper bound of its bucket."""

    def __init__(self) -> None:
        self._counts = [0] * len(BUCKET_BOUNDS)

    def read(self, histograms: Iterable[Histogram]) -> float | None:
        before, used = self._counts, [histogram.counts for histogram in histograms if histogram.total]
        self._counts = [*map(sum, zip(*used, strict=True))] or before
        sums = [*accumulate(new - old for new, old in zip(self._counts, before, strict=True))]
        return min(BUCKET_BOUNDS[bisect_left(sums, 0.99 * sums[-1])], BUCKET_BOUNDS[-2]) if sums[-1] else None


class Threshold:
    """A problem that begins with two values in a row above a limit, and ends with two below it."""

    def __init__(self, limit: float) -> None:
        self.is_exceeded = False
        self._limit: Final = limit
        self._was_above = False
        self._unmeasured = 0

    def changes(self, value: float | None) -> bool:
        """Take the next value. True if it begins or ends the problem."""
        self._unmeasured = self._unmeasured + 1 if value is None else 0
        if value is None:
            if self._unmeasured >= MAX_UNMEASURED:
                self.is_exceeded = self._was_above = False
            return False
        was_above, self._was_above = self._was_above, value > self._limit
        if was_above != self._was_above or was_above == self.is_exceeded:
            return False
        self.is_exceeded = was_above
        return True


class Sampler:
    """Measures one node."""

    def __init__(self, member: Member, lateness: Histogram, process_stats: ProcessStats) -> None:
        """`lateness`: the delays of the event loop."""
        self.slow_disk: Final = Threshold(MAX_FSYNC_DURATION)
        self.overload: Final = Threshold(MAX_LOOP_DELAY)
        self._member: Final = member
        self._lateness: Final = lateness
        self._process_stats: Final = process_stats
        self._p99: Final = P99()
        self._calls, self._cpu = 0, process_stats.cpu_seconds()
        self._latency, self._sync, self._delay = Mean(), Mean(), Mean()

    def take(self, time: float, seconds: float) -> Sample:
        """The work since the last call, which was so many seconds before this time."""
        member, host = self._member, self._member.host
        method_stats = [stats for path, stats in member.method_stats.items() if not path.startswith(UNCOUNTED)]
        timed = [
            times for stats in method_stats if stats.path not in UNTIMED for times in (stats.successes, stats.failures)
        ]
        before, self._calls = self._calls, sum(stats.started for stats in method_stats)
        cpu, self._cpu = self._cpu, self._process_stats.cpu_seconds()
        space = member.space
        headroom = max(space.quota - space.size_in_use(), 0) if space.quota else space.disk_headroom
        sync = self._sync.read(times for point, times in host.metrics.syncs.items() if point.startswith("wal."))
        unfinished = host.log.delay(host.clock.now()) / SECOND
        sample = Sample(
            time=round(time, 3),
            requests=round((self._calls - before) / seconds, 1),
            latency=self._latency.read(timed),
            sync=round(unfinished, 6) if unfinished > max(sync or 0, MIN_UNFINISHED) else sync,
            delay=self._delay.read([self._lateness]),
            size=space.state_size() + host.store.unflushed_size(),
            applied=member.group.applied if member.id in member.group.meta.members.everyone() else 0,
            lag=sum(max(0, group.status().commit - group.applied) for group in host.groups.values()),
            p99=self._p99.read(timed),
            cpu=round((self._cpu - cpu) / seconds, 3),
            memory=self._process_stats.memory(),
            free=min(headroom, space.disk_headroom),
        )
        name = host.timeline.name(member.id)
        for threshold, value, kind, subject, measured in (
            (self.slow_disk, sample.sync, "disk", f"the disk of {name}", "slow: a sync takes"),
            (self.overload, sample.delay, "overload", name, "overloaded: its event loop is late by"),
        ):
            if threshold.changes(value):
                verb = "is" if threshold.is_exceeded else "is no longer"
                text = f"{subject} {verb} {measured} {1000 * (value or 0):.0f} ms"
                host.timeline.record(kind, text, threshold.is_exceeded)
        return sample
