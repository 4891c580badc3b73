"""The usual causes of a long wait during a run: a slow sync, an election, or a transfer of leadership.

The members count only all changes of leaders together. A change counts as a transfer if a group has ended the run with
the leader that its placement prefers, or if its former leader has reported itself as degraded. Any other counts as an
election, so a leadership that moves away and back within one run counts as two. The first election of a new group
counts, too: call `await_leaders` after creating a keyspace.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from math import inf

import msgspec

from benchmarks.harness.cluster import NODES, Cluster, until
from benchmarks.harness.report import ETCD
from benchmarks.harness.usage import metric
from ostraka.api import etcd
from ostraka.api.monitoring import EVENTS, ClusterEvent
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess
from ostraka.model.ids import DEFAULT_GROUP

COLUMNS = "longest sync | elections | transfers"
UNKNOWN = "– | – | –"
SYNC_BUCKET = re.compile(r'^etcd_disk_wal_fsync_duration_seconds_bucket\{le="(.+)"\} (\S+)$', re.MULTILINE)
LEADER_CHANGES = "etcd_server_leader_changes_seen_total"
LIST_NODES = "/ostraka.v1.Nodes/List"


@dataclass(frozen=True)
class Leaders:
    """The ids of nodes. The keys are those of groups."""

    current: Mapping[int, int] = field(default_factory=dict)  # 0: none is known.
    preferred: Mapping[int, int] = field(default_factory=dict)
    degraded: Set[int] = frozenset()  # The nodes that have given up their leaderships at some time.


@dataclass(frozen=True)
class Reading:
    """The state of a cluster before or after a run."""

    syncs: Counter[float]  # For each bound in seconds, the syncs of all members' logs that took at most so long.
    changes: Sequence[int]  # The changes of leaders that each member has seen.
    leaders: Leaders


def read(cluster: Cluster) -> Reading:
    """Only the initial members count, since a later one may have left again."""
    pages = [node.fetch("/metrics")[1] for node in cluster.nodes[:NODES]]
    leaders = Leaders() if cluster.system.name == ETCD else _leaders_seen_by(cluster.nodes[0])
    return reading_of(pages, leaders)


def reading_of(pages: Sequence[str], leaders: Leaders) -> Reading:
    """`pages`: the metrics of each member."""
    syncs: Counter[float] = Counter()
    for page in pages:
        for bound, count in SYNC_BUCKET.findall(page):
            syncs[float(bound)] += int(float(count))
    changes = [metric(page, LEADER_CHANGES) for page in pages]
    assert syncs and None not in changes, "a member lacks a metric"
    return Reading(syncs, changes, leaders)


def cells(before: Reading, after: Reading) -> str:
    """The cells below `COLUMNS`."""
    changes = max(now - then for now, then in zip(after.changes, before.changes, strict=True))
    transfers = _count_transfers(before.leaders, after.leaders)
    return f"{_longest_sync(before, after)} | {changes - transfers} | {transfers}"


def _longest_sync(before: Reading, after: Reading) -> str:
    """The bound of its bucket in the members' histograms, in milliseconds."""
    syncs = after.syncs - before.syncs
    if not syncs:
        return "–"
    *bounds, _ = sorted(after.syncs)  # The last one is infinite.
    for bound in bounds:
        if syncs[bound] == syncs[inf]:
            return f"≤ {1000 * bound:,.1f}"
    return f"> {1000 * bounds[-1]:,.1f}"


def _count_transfers(before: Leaders, after: Leaders) -> int:
    transfers = 0
    for group, former in before.current.items():
        leader = after.current.get(group)
        has_moved = former and leader and leader != former
        if has_moved and (leader == after.preferred.get(group) or former in after.degraded):
            transfers += 1
    return transfers


def await_leaders(cluster: Cluster) -> None:
    """Wait until each member knows the leaders of all groups. Raises ClusterFailed."""

    def knows_all_leaders() -> bool | None:
        seen = [_leaders_seen_by(node).current for node in cluster.nodes]
        return all(leaders == seen[0] and all(leaders.values()) for leaders in seen) or None

    until(knows_all_leaders, 0.1)


def _leaders_seen_by(node: MemberProcess) -> Leaders:
    with Client([node.endpoint]) as client:
        listed = client.call(LIST_NODES, etcd.NodeListRequest())
        current = {DEFAULT_GROUP: client.status().leader}
        # The list has leaders, too, but only from the last reports.
        for keyspace in {group.keyspace for group in listed.groups}:
            described = client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=keyspace))
            current |= {group.id: group.leader for group in described.groups}
        events = msgspec.json.decode(client.call(EVENTS, etcd.MonitoringRequest()).json, type=list[ClusterEvent])
    degraded_names = {name for event in events if event.kind == "health" and event.warning for name in event.nodes}
    preferred = {group.id: group.nodes[0] for group in listed.groups}
    return Leaders(current, preferred, {node.id for node in listed.nodes if node.name in degraded_names})
