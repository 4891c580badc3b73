"""etcd's alerts and dashboard on Ostraka's metrics.

No alert fires on a healthy cluster, each one fires on its fault, and no panel of the dashboard is empty.

The metrics of real processes are read twice, before and after some work. `promtool` then evaluates the alerts as if the
cluster continued like that for an hour. In each interval between two scrapes, the counters grow as they did between the
two readings. The size of the database grows in the whole hour as much as between them.

OSTRAKA_TEST_ALERTS can name a file with other rules for the same alerts, such as those of etcd's repository
(`contrib/mixin`).
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Set
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.client.kv import PUT
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster, MemberProcess
from tests.conftest import CONSENSUS, size
from tests.process.conftest import COMMAND, STEADY
from tests.process.monitoring.slow_server import SLOW_FILE
from tests.process.recorder import leader, until
from tests.timeouts import DURING_FAULTS

SLOW_SERVER = (sys.executable, "-P", str(Path(__file__).with_name("slow_server.py")), "serve")
FAILED = "Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"


def slowest(histogram: str, selector: str = "") -> str:
    """The 99th percentile of a histogram over five minutes."""
    return f"histogram_quantile(0.99, rate({histogram}_bucket{{{selector}}}[5m]))"


# The conditions of etcd's alerts, and the time for which each must be true before the alert fires.
RULES = {
    "etcdMembersDown": ("count(up == 0) or count(rate(etcd_network_peer_sent_failures_total[2m]) > 0.01)", "20m"),
    "etcdInsufficientMembers": ("sum(up) < (count(up) + 1) / 2", "3m"),
    "etcdNoLeader": ("etcd_server_has_leader == 0", "1m"),
    "etcdHighNumberOfLeaderChanges": ("max(increase(etcd_server_leader_changes_seen_total[15m])) >= 4", "5m"),
    "etcdHighNumberOfFailedGRPCRequests": (
        f'sum by (instance, grpc_method) (rate(grpc_server_handled_total{{grpc_code=~"{FAILED}"}}[5m]))'
        " / sum by (instance, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.01",
        "10m",
    ),
    "etcdGRPCRequestsSlow": (
        slowest("grpc_server_handling_seconds", 'grpc_type="unary", grpc_method!="Defragment"') + " > 0.15",
        "10m",
    ),
    "etcdMemberCommunicationSlow": (slowest("etcd_network_peer_round_trip_time_seconds") + " > 0.15", "10m"),
    "etcdHighNumberOfFailedProposals": ("rate(etcd_server_proposals_failed_total[15m]) > 5", "15m"),
    "etcdHighFsyncDurations": (slowest("etcd_disk_wal_fsync_duration_seconds") + " > 0.5", "10m"),
    "etcdHighCommitDurations": (slowest("etcd_disk_backend_commit_duration_seconds") + " > 0.25", "10m"),
    "etcdDatabaseQuotaLowSpace": ("etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.95", "10m"),
    "etcdExcessiveDatabaseGrowth": (
        "predict_linear(etcd_mvcc_db_total_size_in_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes",
        "10m",
    ),
    "etcdDatabaseHighFragmentationRatio": (
        "etcd_mvcc_db_total_size_in_use_in_bytes > 100 * 2 ^ 20"
        " and etcd_mvcc_db_total_size_in_use_in_bytes / etcd_mvcc_db_total_size_in_bytes < 0.5",
        "10m",
    ),
}
# The queries of the panels in etcd's dashboard.
PANELS = (
    "etcd_server_has_leader",
    'rate(grpc_server_started_total{grpc_type="unary"}[5m])',
    f'rate(grpc_server_handled_total{{grpc_type="unary",grpc_code!~"{FAILED}"}}[5m])',
    *(
        f"sum(grpc_server_started_total{{{stream}}}) - sum(grpc_server_handled_total{{{stream}}})"
        for stream in (f'grpc_service="etcdserverpb.{name}",grpc_type="bidi_stream"' for name in ("Watch", "Lease"))
    ),
    "etcd_mvcc_db_total_size_in_bytes",
    slowest("etcd_disk_wal_fsync_duration_seconds"),
    "rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])",
    "process_resident_memory_bytes",
    *(f"rate(etcd_network_client_grpc_{way}_bytes_total[5m])" for way in ("received", "sent")),
    *(f"rate(etcd_network_peer_{way}_bytes_total[5m])" for way in ("received", "sent")),
    "changes(etcd_server_leader_changes_seen_total[1d])",
    slowest("etcd_network_peer_round_trip_time_seconds"),
)
SLOW = {"etcdGRPCRequestsSlow", "etcdHighFsyncDurations", "etcdHighCommitDurations", "etcdMemberCommunicationSlow"}
"""Alerts that also fire if the machine stalls. The tests make few calls and syncs, so a single slow one is enough."""
INTERVAL = 60  # Seconds between two scrapes.
SCRAPES = 60  # One hour.

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed"),
]

Reading = dict[str, float]
"""The value of each series, by its name and labels."""


def read(cluster: Cluster) -> Reading:
    """Scrape all nodes as Prometheus does."""
    reading: Reading = {}
    for node in cluster.nodes:
        target = f'cluster="c",instance="{node.endpoint}",job="etcd"'
        try:
            text = node.fetch("/metrics")[1]
        except OSError:
            text = ""
        reading[f"up{{{target}}}"] = float(text != "")
        for line in text.splitlines():
            if not line.startswith("#"):
                series, _, value = line.rpartition(" ")
                name, _, labels = series.rstrip("}").partition("{")
                reading[f"{name}{{{target},{labels}}}"] = float(value)
    return reading


def hour(before: Reading, after: Reading) -> dict[str, str]:
    """The values of each series in an hour like the time between two readings, in promtool's notation."""
    series = {}
    for name, value in after.items():
        first, growth = value, 0.0
        if "_total{" in name or "_bucket{" in name:
            growth = max(value - before.get(name, 0), 0)
        elif "_size_in_bytes{" in name:
            first = before.get(name, value)
            growth = (value - first) / SCRAPES
        series[name] = f"{first:f}{growth:+f}x{SCRAPES}"
    return series


def evaluated(query: str, series: dict[str, str], rules: Path, directory: Path) -> str:
    """The samples that a query gives at the end of the hour, as promtool prints them."""
    names = set(re.findall(r"(?:etcd|grpc|process)_[a-z_]+|up", query + rules.read_text()))
    used = [{"series": name, "values": values} for name, values in series.items() if name.partition("{")[0] in names]
    ask = {"expr": query, "eval_time": f"{SCRAPES * INTERVAL}s"}
    test = {"interval": f"{INTERVAL}s", "input_series": used, "promql_expr_test": [ask]}
    path = directory / "test.json"
    path.write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "60s", "tests": [test]}))
    run = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    output = run.stdout + run.stderr
    # The test expects no samples. Otherwise it fails, and lists them.
    assert run.returncode == 0 or "got:" in output, output
    return output.partition("got:")[2]


def firing(before: Reading, after: Reading, directory: Path) -> set[str]:
    """The names of the alerts that fire after an hour like the time between two readings."""
    rules = Path(os.environ.get("OSTRAKA_TEST_ALERTS", directory / "rules.json"))
    if not rules.exists():
        alerts = [{"alert": name, "expr": condition, "for": lasts} for name, (condition, lasts) in RULES.items()]
        rules.write_text(json.dumps({"groups": [{"name": "etcd", "rules": alerts}]}))
    query = 'group by (alertname) (ALERTS{alertstate="firing"})'
    return set(re.findall(r'alertname="(\w+)"', evaluated(query, hour(before, after), rules, directory)))


def empty_panels(before: Reading, after: Reading, directory: Path) -> list[str]:
    """The panels of the dashboard without data."""
    rules = directory / "no-rules.json"
    rules.write_text('{"groups": []}')
    numbered = " or ".join(
        f'label_replace(group({panel}), "panel", "{number}", "", "")' for number, panel in enumerate(PANELS)
    )
    shown = re.findall(r'panel="(\d+)"', evaluated(numbered, hour(before, after), rules, directory))
    return [panel for number, panel in enumerate(PANELS) if str(number) not in shown]


def work(client: Client) -> None:
    """Some calls of each usual kind."""
    for number in range(5):
        client.put(f"key {number}", "value")
        client.get(f"key {number}")
    with client.lease(60), client.lock("lock"), client.watch("key 1") as events:
        client.put("key 1", "seen")
        next(events)


def change_leader(cluster: Cluster) -> None:
    """Try to move the leadership to another member. A stall of either one can prevent it, so the caller repeats it."""
    first = leader(cluster)
    with Client([first.endpoint]) as client, suppress(OstrakaError):
        other = next(each.id for each in client.members() if each.name != first.name)
        client.call("/etcdserverpb.Maintenance/MoveLeader", etcd.MoveLeaderRequest(targetID=other))
    leader(cluster)


def fails(client: Client, value: bytes = b"value") -> bool:
    """Put a value, and return True if that fails."""
    try:
        client.put("key", value)
    except OstrakaError:
        return True
    return False


def start(directory: Path, *flags: str, command: tuple[str, ...] = COMMAND) -> Cluster:
    return Cluster(directory / "cluster", size(3), command=command, flags=(*STEADY, *flags))


@pytest.mark.timeout(300)  # promtool needs much CPU time.
def test_alerts_fire_only_when_leaders_change_or_members_are_lost(tmp_path: Path) -> None:
    with start(tmp_path) as cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
        cluster.start()

        def fires(act: Callable[[], object], *alerts: str, ignored: Set[str] = SLOW) -> bool:
            """True if exactly these alerts fire after an hour of such acts. Others may fire if the machine stalls."""
            before = read(cluster)
            act()
            return firing(before, read(cluster), tmp_path) - ignored == set(alerts)

        work_as_usual = partial(work, client)
        work_as_usual()
        put = partial(client.put, "key", "value")  # A put is short, so the machine probably does not stall meanwhile.
        until(lambda: fires(put, ignored=frozenset()), "a put causes no alert", cluster)
        idle = read(cluster)
        until(lambda: fires(work_as_usual), "usual work causes no alert", cluster)
        assert empty_panels(idle, read(cluster), tmp_path) == []

        if CONSENSUS != "pbft":  # It has no leadership transfer.
            until(
                lambda: fires(partial(change_leader, cluster), "etcdHighNumberOfLeaderChanges"),
                "only one alert",
                cluster,
            )

        lost = cluster.nodes[: len(cluster.nodes) // 2 + 1]
        lost[0].kill()
        until(lambda: not fails(client), "the others serve", None)
        until(lambda: fires(work_as_usual, "etcdMembersDown"), "only one alert", cluster)

        for node in lost[1:]:
            node.kill()
        until(lambda: not any(node.healthy() for node in cluster.nodes), "no leader")
        alerts = ("etcdMembersDown", "etcdInsufficientMembers", "etcdNoLeader")
        until(lambda: fires(lambda: None, *alerts), "only these alerts", cluster)
        if CONSENSUS != "pbft":  # There, the client counts the replies, and members refuse nothing.
            before = read(cluster)
            errors = asyncio.run(put_many(cluster.nodes[-1], 200))
            assert all(isinstance(error, OstrakaError) for error in errors)
            assert "etcdHighNumberOfFailedProposals" in firing(before, read(cluster), tmp_path)


async def put_many(node: MemberProcess, count: int) -> list[object]:
    """Put many values at once, as etcd's clients do. Returns the results and errors.

    With `client.put`, all would wait for one registration of a session, and never reach the member.
    """
    request = etcd.PutRequest(key=b"key", value=b"value")
    async with AsyncClient([node.endpoint], timeout=DURING_FAULTS) as client:
        return await asyncio.gather(*[client.call(PUT, request) for _ in range(count)], return_exceptions=True)


def test_alerts_fire_only_for_slow_disks_and_networks_and_a_full_quota(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = tmp_path / "slow"
    monkeypatch.setenv(SLOW_FILE, str(slow))
    flags = ("--metrics=extensive", "--quota-backend-bytes=1000000", "--election-timeout=3000")
    with start(tmp_path, *flags, command=SLOW_SERVER) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
            before = read(cluster)
            slow.touch()
            for _ in range(2):
                client.put("key", "value")
            until(lambda: flushes(before) < flushes(read(cluster)), "a slow flush", cluster)
            slow.unlink()
            assert firing(before, read(cluster), tmp_path) == SLOW

            before = read(cluster)
            value = os.urandom(960_000)  # A put that does not fit is refused, so the first one must almost fill it.
            client.put("key", value)
            until(lambda: largest_size(read(cluster)) > 950_000, "the value counts in the size", cluster)
            # An hour of growth, and then one without: the space must be low for ten minutes.
            while_growing = firing(before, read(cluster), tmp_path)
            full = read(cluster)  # Only now, since promtool takes long, and an election meanwhile would fire an alert.
            assert fails(client, value)
            assert (while_growing | firing(full, read(cluster), tmp_path)) - SLOW == {
                "etcdHighNumberOfFailedGRPCRequests",
                "etcdDatabaseQuotaLowSpace",
                "etcdExcessiveDatabaseGrowth",
            }


UNCOMPACTED = (sys.executable, "-P", str(Path(__file__).with_name("uncompacted_server.py")), "serve")


@pytest.mark.timeout(300)  # The test writes much data.
def test_an_alert_fires_for_a_fragmented_database(tmp_path: Path) -> None:
    """Most keys are deleted, and the history is compacted. Until a defragmentation, the files still contain them."""
    name = "etcdDatabaseHighFragmentationRatio"
    cluster = Cluster(tmp_path / "cluster", 1, command=UNCOMPACTED, flags=STEADY)
    with cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
        cluster.start()
        before = read(cluster)

        def write(key: str, count: int) -> None:
            for number in range(count):
                client.put(f"{key}/{number}", os.urandom(1_000_000))

        def fires() -> bool:
            now = read(cluster)
            return name in firing(now, now, tmp_path)

        write("old", 120)
        write("kept", 110)  # The alert ignores databases with less than 100 MiB of live data.
        assert name not in firing(before, read(cluster), tmp_path)
        client.compact(client.delete(prefix="old").revision, physical=True)
        client.save_backup(tmp_path / "backup")  # This flushes the table. Only then do the deletions count.
        until(fires, "it fires if that lasts an hour", cluster)
        client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())
        assert name not in firing(before, read(cluster), tmp_path)


def largest_size(reading: Reading) -> float:
    """The size of the largest member's database, in bytes."""
    return max(value for series, value in reading.items() if series.startswith("etcd_mvcc_db_total_size_in_bytes{"))


def flushes(reading: Reading) -> float:
    """The number of flushes that took longer than 0.4 s."""
    name = "etcd_disk_backend_commit_duration_seconds_"
    total = sum(value for series, value in reading.items() if f"{name}count" in series)
    return total - sum(
        value for series, value in reading.items() if f"{name}bucket" in series and 'le="0.4096"' in series
    )
