"""Prometheus metrics of the node and the services, under the names that etcd's dashboards and alerts use.

Each scrape reads the plain counters of the other modules.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from math import inf
from operator import attrgetter
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from ostraka import __version__
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.findings import find
from ostraka.api.services import METHODS
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import DatabaseStatus, ReadStatus
from ostraka.database.lease import CountLeases, LeaseCounts
from ostraka.model.ids import SECOND, NodeId
from ostraka.node.basics.metrics import (
    DEFRAGMENTATION_BOUNDS,
    GRPC_BOUNDS,
    MILLISECOND_BOUNDS,
    OWN_BOUNDS,
    RANGE_BOUNDS,
    Histogram,
)
from ostraka.node.placement.findings import NODE_STATES, missing_replicas, state_of
from ostraka.server.basics.version import CLUSTER_VERSION, SERVER_VERSION
from ostraka.server.monitoring.backlogs import WORK
from ostraka.server.monitoring.checks import closed_mirrors
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.key_count import KeyCount
from ostraka.transport.http2.errors import Status
from ostraka.transport.peers.peer_traffic import PeerTraffic

WAL_SYNC_PREFIX: Final = "wal."  # The names of the write-ahead log's sync points begin with it.
STORE_SYNC_PREFIX: Final = "table."  # The names of the table's sync points begin with it.
WAL_WRITE_POINT: Final = "wal.batch"  # The sync point at which records are written.
REQUEST_TYPES: Final = {
    **{name: name for name in ("Range", "Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke", "Alarm")},
    "Compact": "Compaction",
}
"""The label `type` of etcd's request durations, by method. For the methods of the service Auth, see `request_type`."""


def metrics_registry(member: Member, traffic: Traffic, activity: Activity) -> CollectorRegistry:
    """The metrics of this member."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    registry.register(NodeCollector(member, traffic, activity))
    return registry


class NodeCollector(Collector):
    """Reads one member's counters."""

    def __init__(self, member: Member, traffic: Traffic, activity: Activity) -> None:
        self.member: Final = member
        self.traffic: Final = traffic
        self.activity: Final = activity
        self._key_count: Final = KeyCount(member)
        self._round_trips: Final[defaultdict[NodeId, Histogram]] = defaultdict(Histogram)

    def describe(self) -> list[Metric]:
        """An empty list: Prometheus need not know the names before the first scrape."""
        return []

    def collect(self) -> Iterator[Metric]:
        yield from self._server()
        yield from self._state()
        yield from self._keys()
        yield from self._leases()
        yield from self._watches()
        yield from self._buckets()
        yield from self._placement()
        yield from self._findings()
        yield from self._backlogs()
        yield from self._disk()
        yield from self._network()
        yield from self._calls()
        yield from self._durations()

    def _server(self) -> Iterator[Metric]:
        group, counts = self.member.group, self.member.host.metrics
        leads = group.leader == self.member.id
        yield _gauge("etcd_server_has_leader", "1 if a leader is known.", int(group.leader != 0))
        yield _gauge("etcd_server_is_leader", "1 if this member leads.", int(leads))
        yield _gauge("etcd_server_is_learner", "1 if this member only learns.", int(self._learns()))
        yield _counter("etcd_server_leader_changes_seen", "Changes of the leader seen.", counts.leader_changes)
        yield _counter(
            "etcd_server_proposals_committed", "The last entry known to be committed.", group.status().commit
        )
        yield _counter("etcd_server_proposals_applied", "The last entry executed here.", group.applied)
        yield _gauge("etcd_server_proposals_pending", "Calls that wait for the group.", len(self.member.pending_calls))
        yield _counter("etcd_server_proposals_failed", "Requests that could not be ordered.", counts.proposals_failed)
        yield _counter("ostraka_requests_executed", "Requests executed here.", counts.proposals_applied)
        yield _counter(
            "ostraka_internal_errors", "Unexpected errors in calls of clients.", self.member.internal_errors.count
        )
        yield _counter("ostraka_messages_discarded", "Peers' messages that were discarded.", counts.messages_discarded)
        yield _counter(
            "ostraka_frames_undecodable", "Peers' frames that could not be decoded.", counts.frames_undecodable
        )
        yield _counter("ostraka_snapshots_taken", "Snapshots held for peers.", counts.snapshots_taken)
        yield _counter("ostraka_snapshots_installed", "Snapshots installed here.", counts.snapshots_installed)
        yield _counter("ostraka_retained_log_read_bytes", "Bytes read for lagging peers.", counts.retained_bytes_read)
        yield _counter("ostraka_backups_saved", "Scheduled backups saved.", counts.backups_saved)
        yield _counter("ostraka_backups_failed", "Scheduled backups that failed.", counts.backups_failed)
        yield _gauge("ostraka_last_backup_seconds", "Time of the last scheduled backup.", counts.last_backup)
        yield _counter("ostraka_flushes", "Flushes of the table.", counts.flushes)
        yield _gauge("ostraka_term", "The engine's epoch.", self.member.term)
        may_lie = group.max_faulty(len(group.meta.members.voters))
        yield _gauge("ostraka_members_that_may_lie", "Faulty voters that the cluster tolerates.", may_lie)
        yield _gauge("ostraka_clock_seconds", "This machine's clock: seconds since 1970.", time.time())
        for name, label, value in (
            ("etcd_server_version", "server_version", SERVER_VERSION),
            ("etcd_cluster_version", "cluster_version", CLUSTER_VERSION.rpartition(".")[0]),
            ("ostraka_version", "version", __version__),
            ("etcd_server_id", "server_id", f"{self.member.id:x}"),
        ):
            labelled = GaugeMetricFamily(name, f"Always 1. The label {label} has the value.", labels=[label])
            labelled.add_metric([value], 1)
            yield labelled

    def _learns(self) -> bool:
        return self.member.id in self.member.group.meta.members.learners

    def _state(self) -> Iterator[Metric]:
        size = self.member.space.reported_size()
        yield _gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes of the table's files.", size)
        in_use = self.member.space.size_in_use()
        yield _gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the table's files that hold live data.", in_use
        )
        revision = self.member.access.state.revision
        yield _gauge("etcd_debugging_auth_revision", "Revision of the users and roles.", revision)
        yield _gauge("etcd_server_quota_backend_bytes", "Bytes that the table may take.", self.member.space.capacity())
        yield _gauge(
            "ostraka_members_without_space",
            "Members whose alarm NOSPACE stops puts.",
            len(self.member.space.full_members),
        )
        overview: DatabaseStatus | None = None if self.member.failed else self.member.query(ReadStatus())
        if overview is not None:
            possible = {(kind, node) for kind in AlarmKind for node in self.member.group.meta.members.everyone()}
            alarms = [
                ([f"{node:x}", AlarmKind(kind).name], int((kind, node) in overview.alarms))
                for kind, node in sorted(possible | set(overview.alarms))
            ]
            labels = ["server_id", "alarm_type"]
            yield _labelled(GaugeMetricFamily, "etcd_debugging_server_alarms", "1 for alarms.", labels, alarms)
            yield _gauge("etcd_debugging_mvcc_current_revision", "The current revision.", overview.revision)
            yield _gauge("etcd_debugging_mvcc_compact_revision", "The last compaction.", overview.compact_revision)

    def _keys(self) -> Iterator[Metric]:
        activity = self.activity
        whole, streamed, transactions = [
            self.member.stats_of(f"/etcdserverpb.KV/{name}").handled[Status.OK]
            for name in ("Range", "RangeStream", "Txn")
        ]
        ranges = whole + streamed
        yield _counter("etcd_mvcc_put", "Keys set here.", activity.puts)
        yield _counter("etcd_mvcc_delete", "Keys deleted here.", activity.deletes)
        yield _counter("etcd_mvcc_range", "Ranges answered.", ranges)
        yield _counter("etcd_debugging_mvcc_range", "Ranges answered.", ranges)
        yield _counter("etcd_mvcc_txn", "Transactions answered.", transactions)
        yield _counter("etcd_debugging_mvcc_events", "Changes of keys.", activity.puts + activity.deletes)
        if (keys := self._key_count.value()) is not None:
            yield _gauge("etcd_debugging_mvcc_keys_total", "Existing keys.", keys)

    def _placement(self) -> Iterator[Metric]:
        groups = [group for group in self.member.host.groups.values() if group is not self.member.group]
        yield _gauge("ostraka_replicas", "Replicas of keyspaces' groups on this node.", len(groups))
        yield _gauge("ostraka_replicas_leading", "Replicas that lead.", sum(group.role == "leader" for group in groups))
        keyspaces = self.member.keyspaces
        if self.member.failed or not keyspaces.is_member:
            return
        overview = keyspaces.placer.overview()
        placed, states = overview.placements.groups.values(), list(map(state_of, overview.nodes.values()))
        counts = [([state], states.count(state)) for state in NODE_STATES]
        yield _labelled(GaugeMetricFamily, "ostraka_nodes", "Members and data nodes.", ["state"], counts)
        missing = sum(missing_replicas(overview).values())
        yield _gauge("ostraka_replicas_missing", "Replicas that are incomplete, or don't answer.", missing)
        yield _gauge(
            "ostraka_groups_moving", "Groups whose replicas change.", sum(placement.is_changing for placement in placed)
        )

    def _findings(self) -> Iterator[Metric]:
        member, levels = self.member, ("warning", "outage")
        if member.failed:
            return
        by_kind = Counter(
            (finding.kind, levels[finding.outage]) for finding in find(node_statuses(member, for_root=True))
        )
        kinds = [kind for kind in FindingKind if kind is not FindingKind.ENDPOINT]
        counts = [([kind.value, level], by_kind[kind, level]) for kind in kinds for level in levels]
        yield _labelled(GaugeMetricFamily, "ostraka_findings", "Problems of the cluster.", ["kind", "level"], counts)
        yield _gauge("ostraka_retained_log_bytes", "Log kept for lagging peers.", member.host.log.wal.retained_size())
        yield _gauge("ostraka_disk_free_bytes", "Bytes until the disk counts as full.", member.space.disk_headroom)
        dropped = 0 if member.audit is None else member.audit.dropped
        yield _counter("ostraka_audit_lines_dropped_total", "Lines that are missing in the audit log.", dropped)
        ends = [([flag], end) for flag, end in member.host.metrics.certificate_ends.items()]
        yield _labelled(GaugeMetricFamily, "ostraka_certificate_end_seconds", "Time of expiry.", ["flag"], ends)
        lag = GaugeMetricFamily("ostraka_mirror_lag_seconds", "The mirror has all changes that are older.")
        if times := [mirror.complete_at for mirror in closed_mirrors(member).values() if mirror.complete_at]:
            lag.add_metric([], max(time.time() - min(times) / 1000, 0))
        yield lag

    def _backlogs(self) -> Iterator[Metric]:
        backlogs = self.member.host.backlogs
        of_kind = {kind: [backlog for job, backlog in backlogs.of.items() if job.kind == kind] for kind in WORK}
        for name, text, value in (
            ("ostraka_backlog", "Background work that waits.", attrgetter("last.size")),
            ("ostraka_backlog_idle_seconds", "Time since a task's last progress.", attrgetter("idle")),
            ("ostraka_backlog_behind_seconds", "Time since a task last kept up.", attrgetter("behind")),
        ):
            values = [([kind], max(map(value, items), default=0)) for kind, items in of_kind.items()]
            yield _labelled(GaugeMetricFamily, name, text, ["task"], values)
        gap = max(backlogs.write_gaps.values(), default=0) / SECOND
        yield _gauge("ostraka_write_gap_seconds", "Time between two writes to a slowed keyspace.", gap)

    def _leases(self) -> Iterator[Metric]:
        counts: LeaseCounts | None = None if self.member.failed else self.member.query(CountLeases())
        if counts is not None:
            yield _gauge("ostraka_leases", "Existing leases.", counts.leases)
            yield _counter("etcd_debugging_lease_granted", "Leases granted.", counts.granted)
            yield _counter("etcd_debugging_lease_renewed", "Renewals of leases.", counts.renewed)
            yield _counter("etcd_debugging_lease_revoked", "Leases revoked or expired.", counts.revoked)

    def _watches(self) -> Iterator[Metric]:
        watches = self.member.watches
        streams, count = (
            sum(len(service.streams) for service in watches),
            sum(service.watchers.count for service in watches),
        )
        slow = sum(service.watchers.slow_count for service in watches)
        held = sum(service.watchers.pending_bytes for service in watches)
        yield _gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", streams)
        yield _gauge("etcd_debugging_mvcc_watcher_total", "Watches.", count)
        yield _gauge("etcd_debugging_mvcc_slow_watcher_total", "Watches that are behind, and read the history.", slow)
        yield _gauge("ostraka_watch_bytes_held", "Bytes of changes that wait to be sent.", held)
        yield _counter(
            "ostraka_watch_events_sent", "Events sent to watches.", sum(service.events_sent for service in watches)
        )

    def _buckets(self) -> Iterator[Metric]:
        """The replica of all buckets. A cluster without buckets has none."""
        status = self.member.buckets.status()
        if status is None:
            return
        yield _gauge("ostraka_bucket_hints", "Writes kept for members that can't be reached.", status.hints)
        yield _gauge("ostraka_bucket_hint_bytes", "Bytes of all hints.", status.hint_bytes)
        yield _gauge("ostraka_bucket_siblings", "Maximum number of siblings in a read.", status.siblings)
        yield _gauge("ostraka_bucket_tombstones", "Deleted keys that not all owners have confirmed.", status.tombstones)
        lag = status.repair_lag / SECOND
        yield _gauge("ostraka_bucket_repair_lag_seconds", "Time since all data were last compared.", lag)

    def _disk(self) -> Iterator[Metric]:
        syncs = self.member.host.metrics.syncs
        both = OWN_BOUNDS + MILLISECOND_BOUNDS  # Queries for etcd and for earlier releases find their buckets.
        for name, prefix, text, bounds in (
            ("wal_fsync", WAL_SYNC_PREFIX, "Syncs of the write-ahead log.", both),
            ("wal_write", WAL_WRITE_POINT, "Writes to the write-ahead log, which also sync.", MILLISECOND_BOUNDS),
            ("backend_commit", STORE_SYNC_PREFIX, "Flushes of the table.", both),
            ("backend_defrag", "defrag", "Defragmentations of the table.", OWN_BOUNDS + DEFRAGMENTATION_BOUNDS),
        ):
            parts = [syncs[point] for point in sorted(syncs) if point.startswith(prefix)]
            yield _histograms(f"etcd_disk_{name}_duration_seconds", text, [], [([], parts)], bounds)

    def _network(self) -> Iterator[Metric]:
        yield from self._peers()
        yield _counter("etcd_network_client_grpc_sent_bytes", "Bytes sent to gRPC clients.", self.traffic.sent)
        yield _counter("etcd_network_client_grpc_received_bytes", "Bytes from gRPC clients.", self.traffic.received)
        yield _gauge("ostraka_client_connections", "Clients' open connections.", self.traffic.connections)
        waiting = self.member.gates.waiting
        yield _gauge("ostraka_calls_waiting", "Calls that wait for admission.", len(waiting.calls))
        yield _counter("ostraka_calls_waited_seconds", "Time of finished waits for admission.", waiting.waited / 1e9)
        yield _counter("ostraka_calls_refused", "Calls that were refused while they waited.", waiting.refused)
        yield _histograms("ostraka_loop_lateness_seconds", "Delay of timers.", [], [([], [self.traffic.lateness])])

    def _peers(self) -> Iterator[Metric]:
        """The traffic with each other member. Each scrape measures the round-trip times once."""
        member, traffic = self.member, self.traffic.peers
        for peer, seconds in self.traffic.round_trip_times().items():
            self._round_trips[peer].observe(seconds)
        local = f"{member.id:x}"
        peers = [peer for peer in sorted(member.group.meta.members.everyone()) if peer != member.id]
        counts = [(f"{peer:x}", traffic.get(peer) or PeerTraffic()) for peer in peers]
        for name, text, label, field in (
            ("etcd_network_peer_sent_bytes", "Bytes sent to peers.", "To", "sent_bytes"),
            ("etcd_network_peer_received_bytes", "Bytes received from peers.", "From", "received_bytes"),
            ("etcd_network_peer_sent_failures", "Messages that could not be sent.", "To", "send_failures"),
        ):
            yield _labelled(CounterMetricFamily, name, text, [label], [([to], getattr(n, field)) for to, n in counts])
        both = ["Local", "Remote"]
        lost = [([local, to], count.disconnections) for to, count in counts]
        yield _labelled(CounterMetricFamily, "etcd_network_disconnected_peers", "Lost connections.", both, lost)
        active = [([local, f"{peer:x}"], int(peer in member.host.connected)) for peer in peers]
        yield _labelled(GaugeMetricFamily, "etcd_network_active_peers", "1 for connected peers.", both, active)
        health = member.records.of[member.id].health
        links = [([peer], int(works)) for peer, works in (health.links if health else {}).items()]
        yield _labelled(GaugeMetricFamily, "ostraka_link_works", "1 for nodes that are heard.", ["From"], links)
        known = [([local, f"{node:x}"], 1) for node in sorted(member.group.meta.members.everyone())]
        yield _labelled(GaugeMetricFamily, "etcd_network_known_peers", "1 for each member.", both, known)
        name, text = "etcd_network_peer_round_trip_time_seconds", "Round-trip times to peers, measured by each scrape."
        yield _histograms(name, text, ["To"], [([f"{peer:x}"], [self._round_trips[peer]]) for peer in peers])

    def _calls(self) -> Iterator[Metric]:
        labels = ["grpc_type", "grpc_service", "grpc_method"]
        started = CounterMetricFamily("grpc_server_started", "Calls begun.", labels=labels)
        handled = CounterMetricFamily("grpc_server_handled", "Calls ended.", labels=[*labels, "grpc_code"])
        requests = CounterMetricFamily(
            "etcd_server_client_requests", "Calls begun.", labels=["type", "client_api_version"]
        )
        count = {"unary": 0, "stream": 0}
        for path, stats in self.member.method_stats.items():
            _, service, method = path.split("/")
            kind = grpc_type(path)
            count["unary" if kind == "unary" else "stream"] += stats.started
            started.add_metric([kind, service, method], stats.started)
            for status, number in enumerate(stats.handled):
                if number or status == Status.OK:  # etcd's dashboard subtracts ended calls from started ones.
                    handled.add_metric([kind, service, method, code_name(status)], number)
        for kind in sorted(count):
            requests.add_metric([kind, "unknown"], count[kind])
        yield from (started, handled, requests)

    def _durations(self) -> Iterator[Metric]:
        ranges = [(["false"], [self.member.range_failures]), (["true"], [self.member.range_successes])]
        yield _histograms("etcd_server_range_duration_seconds", "Local reads.", ["success"], ranges, RANGE_BOUNDS)
        unary = {path: stats for path, stats in self.member.method_stats.items() if grpc_type(path) == "unary"}
        requests = [
            ([kind, success], [times])
            for path, stats in unary.items()
            for success, times in (("true", stats.successes), ("false", stats.failures))
            if (kind := request_type(path)) and times.count
        ]
        name, labels = "etcd_server_request_duration_seconds", ["type", "success"]
        yield _histograms(name, "Durations of requests.", labels, requests, MILLISECOND_BOUNDS)
        if self.activity.is_extensive:
            calls = [
                (["unary", *path.split("/")[1:]], [stats.successes, stats.failures])
                for path, stats in unary.items()
                if stats.successes.count or stats.failures.count
            ]
            name, labels = "grpc_server_handling_seconds", ["grpc_type", "grpc_service", "grpc_method"]
            yield _histograms(name, "Durations of unary calls.", labels, calls, OWN_BOUNDS + GRPC_BOUNDS)


def request_type(path: str) -> str:
    """A method as the label `type` of etcd's request durations; "" if etcd does not measure it."""
    _, service, method = path.split("/")
    if service == "etcdserverpb.Auth":
        return "Auth" + method.removeprefix("Auth")
    return REQUEST_TYPES.get(method, "") if service.startswith("etcdserverpb.") else ""


def grpc_type(path: str) -> str:
    """The type of a method, as gRPC's metrics name it."""
    method = METHODS[path]
    match method.client_streaming, method.server_streaming:
        case False, False:
            return "unary"
        case False, True:
            return "server_stream"
        case _:
            return "bidi_stream"


def code_name(status: int) -> str:
    """A status as grpc-go names it: `DeadlineExceeded`."""
    match status:
        case Status.OK:
            return "OK"
        case Status.CANCELLED:
            return "Canceled"
        case _:
            return Status(status).name.title().replace("_", "")


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)


def _labelled(
    family: type[CounterMetricFamily | GaugeMetricFamily],
    name: str,
    text: str,
    labels: list[str],
    values: Iterable[tuple[list[str], float]],
) -> Metric:
    metric = family(name, text, labels=labels)
    for labelled, value in values:
        metric.add_metric(labelled, value)
    return metric


def _histograms(
    name: str,
    text: str,
    labels: list[str],
    values: Iterable[tuple[list[str], list[Histogram]]],
    bounds: Iterable[float] = OWN_BOUNDS,
) -> Metric:
    """A metric with one histogram for each combination of labels. Each is the sum of its parts."""
    family = HistogramMetricFamily(name, text, labels=labels)
    texts = {bound: f"{bound:g}" for bound in sorted(bounds)} | {inf: "+Inf"}
    for labelled, parts in values:
        buckets = [(le, sum(part.count_upto(bound) for part in parts)) for bound, le in texts.items()]
        family.add_metric(labelled, buckets, sum_value=sum(part.total for part in parts))
    return family
