"""The monitor of a server process: each second it looks for changes, and reports them to the other nodes.

Evidence: tests/server/monitoring/test_monitoring.py, tests/clusters/test_events.py.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from ostraka.api.findings import SETTLING_TIME, of_health
from ostraka.api.monitoring import MAX_TEXT_LENGTH, Event, Finding, Load, Sample
from ostraka.database.commands import ListNodes, NodeState, ReadStatus
from ostraka.model.ids import SECOND, NodeId
from ostraka.node.basics.health import DiskSpace
from ostraka.node.basics.metrics import Histogram
from ostraka.node.tasks.runner import Task, spawn
from ostraka.server.basics.config import ServerConfig
from ostraka.server.basics.records import SAMPLE_SECONDS, Details, Report
from ostraka.server.monitoring.backlogs import BacklogSampler
from ostraka.server.monitoring.callers import CallerSampler
from ostraka.server.monitoring.changes import Changes
from ostraka.server.monitoring.checks import Checks
from ostraka.server.monitoring.denials import DenialLog
from ostraka.server.monitoring.event_file import EventFile
from ostraka.server.monitoring.health_check import HealthCheck
from ostraka.server.monitoring.peers import Peers
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.monitoring.ranges import Ranges
from ostraka.server.monitoring.restarts import report_restarts, start_text
from ostraka.server.monitoring.sampling import Sampler
from ostraka.server.monitoring.shared_settings import shared_settings
from ostraka.server.monitoring.slow_calls import SlowCallLog
from ostraka.server.monitoring.status import node_statuses, own_health, own_problems
from ostraka.server.rpc.member import Member
from ostraka.system.error_texts import mentions
from ostraka.text import escaping_logger
from ostraka.transport.peers.peer_network import PeerNetwork

MAX_REMOVED: Final = 16  # Removed nodes whose records are kept.

log = escaping_logger("ostraka.events")


class Monitor:
    """Logs and keeps the events of one node, and takes its samples."""

    def __init__(
        self,
        member: Member,
        config: ServerConfig,
        process_stats: ProcessStats,
        network: PeerNetwork,
        file: EventFile | None,
        wall_clock: Callable[[], int],
        lateness: Histogram,
    ) -> None:
        """`lateness` gets the delays of the event loop."""
        self._member: Final = member
        self._host: Final = member.host
        self._file: Final = file
        self._wall_clock: Final = wall_clock
        self._own: Final = member.records.of[member.id]
        self._changes: Final = Changes(member)
        self._ranges: Final = Ranges(member)
        self._peers: Final = Peers(member, network, wall_clock)
        self.health: Final = HealthCheck(
            member, self._peers, config.settings.election_timeout, process_stats.cpu_seconds, lateness
        )
        self._sampler: Final = Sampler(member, lateness, process_stats)
        self._checks: Final = Checks(member, config.backups, process_stats)
        self._backlogs: Final = BacklogSampler(member)
        self._callers: Final = CallerSampler(member, process_stats)
        self._slow: Final = SlowCallLog(member, wall_clock)
        self._denials: Final = DenialLog(member, wall_clock)
        self._settings: Final = shared_settings(config, member.access.tokens.description), config.retention
        self._sampled_at = self._led_at = member.host.clock.now()
        self._ticks = 0
        self._unsent: list[Event] = []
        self._started: list[NodeId] = []  # The nodes of the cluster, without those that have never run.

    def start(self, name: str, is_script: bool) -> None:
        """Begin to monitor the node with this name. `is_script`: see `start_text`."""
        earlier = [] if self._file is None else self._file.read()
        self._own.add(Report(events=earlier))
        if not is_script:
            spawn(self._host, report_restarts(self._host, earlier, self._wall_clock() / SECOND))
        self._host.timeline.names[self._member.id] = name
        self._host.timeline.observers.append(self._keep)
        self._host.timeline.record("process", start_text(name, is_script))
        self._member.group.on_role_changed += [self._peers.check_connections, self._changes.check_leader]
        self._member.fence.on_confirmed.append(lambda: self._peers.send(Report(own_health(self._member))))
        self._host.links.on_link_up.append(self._greet)
        Task(self._host, self._tick, every=SECOND).start()

    def report_stop(self, reason: str) -> None:
        """Tell the other nodes why this process ends. `reason` is empty for an orderly stop."""
        if not reason:
            self._host.attempt(self.check)
        text = f"{self._host.timeline.name(self._member.id)} stops" + (f": {reason}" if reason else " on request")
        self._add("process", text, bool(reason))  # The server logs the reason itself.
        if mentions(reason, errno.ENOSPC):  # The disk may have filled since the last check.
            self.report_space(DiskSpace.FULL)
        self._peers.send(Report(events=self._unsent))

    def report_space(self, space: DiskSpace) -> None:
        """Tell the others of a change at once. Nodes that fill together must not count on each other's space."""
        if space is not self._host.health.disk_space:
            self._host.health.disk_space = space
            report = Report(own_health(self._member))
            self._own.add(report)
            self._peers.send(report)

    def _greet(self, peer: NodeId) -> None:
        """The same for a new link, since all nodes may have restarted on full disks."""
        if self._host.health.disk_space is not DiskSpace.AMPLE:
            self._peers.send_to({peer}, Report(own_health(self._member)))

    def check(self) -> None:
        """Record the changes of the state since the last check."""
        nodes, status = self._member.query(ListNodes()), self._member.query(ReadStatus())
        if nodes is None or status is None:
            return
        self._host.timeline.names.update({node.id: node.name for node in nodes if node.name})
        self._changes.check(nodes, status)
        self._ranges.check()
        removed, records = {node.id for node in nodes if node.state is NodeState.REMOVED}, self._member.records.of
        self._started = [node.id for node in nodes if node.name and node.id not in removed]
        for node in [node for node in records if node in removed][:-MAX_REMOVED]:
            del records[node]

    def _keep(self, kind: str, text: str, warning: bool) -> None:
        log.log(logging.WARNING if warning else logging.INFO, "%s", text[:MAX_TEXT_LENGTH])
        self._add(kind, text, warning)
        if self._member.is_departing:  # It may be removed before its next report.
            events, self._unsent = self._unsent, []
            self._peers.send(Report(events=events))

    def _add(self, kind: str, text: str, warning: bool) -> None:
        text = text.encode(errors="backslashreplace").decode()  # The name of a file need not be UTF-8.
        event = Event(self._wall_clock() / SECOND, kind, text[:MAX_TEXT_LENGTH], warning)
        self._unsent.append(event)
        self._own.add(Report(events=[event]))
        if self._file is not None:
            self._file.add(event, self._own.events)

    def _tick(self) -> None:
        self.check()
        self._backlogs.sample()
        self._peers.listen(self._started)
        samples, loads = self._sample_if_due()
        self._callers.follow_caps()
        callers, slow = (self._callers.take(), self._slow.take()) if samples else (None, ())
        denials = self._denials.take() if samples else None
        if samples and self._member.ready:
            self._checks.run(samples[0].time)
        health, now = own_health(self._member), self._host.clock.now()
        if health.has_leader:
            self._led_at = now
        health = replace(
            health,
            links={f"{peer:x}": works for peer, works in self._peers.links.items()},
            watches=sum(service.watchers.count for service in self._member.watches),
            sample=samples[0] if samples else health.sample,
            has_slow_disk=self._sampler.slow_disk.is_exceeded,
            is_overloaded=self._sampler.overload.is_exceeded,
            had_leader=now - self._led_at < SETTLING_TIME * SECOND,
            has_new_links=now - self._peers.changed_at < SETTLING_TIME * SECOND,
        )
        time = max(self._wall_clock(), 0) / SECOND
        backups, pressures = self._member.records.backups, self._host.backlogs.pressures()
        details = Details(time, own_problems(self._member), *self._settings, backups, pressures)
        details = replace(details, lost_backup=self._member.records.lost_backup)
        report = Report(health, (), samples, loads, details, callers=callers, slow=slow, denials=denials)
        self._own.add(report)
        events, self._unsent = self._unsent, []
        self._peers.send(replace(report, events=events, findings=self._for_data_nodes() if samples else None))

    def _for_data_nodes(self) -> tuple[Finding, ...] | None:
        """A member's findings, without those of the links, which each node checks itself."""
        keyspaces = self._member.keyspaces
        if not (keyspaces.is_member and keyspaces.placer.has_data_nodes):
            return None
        nodes = node_statuses(self._member, for_root=True)
        return (*[finding for node in nodes for finding in node.findings], *of_health(nodes))

    def _sample_if_due(self) -> tuple[list[Sample], list[Load] | None]:
        self._ticks += 1
        if self._ticks % SAMPLE_SECONDS != 2:  # The first sample covers one second, so that the dashboard has figures.
            return [], None
        before, self._sampled_at = self._sampled_at, self._host.clock.now()
        seconds = (self._sampled_at - before) / SECOND
        return [self._sampler.take(self._wall_clock() / SECOND, seconds)], self._ranges.take_loads(seconds)
