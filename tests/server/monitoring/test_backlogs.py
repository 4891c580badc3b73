"""Background work that stops is a finding, and work that can't keep up slows the writers."""

from __future__ import annotations

from unittest import mock

import pytest

from ostraka.api import etcd
from ostraka.api.findings import find
from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND
from ostraka.node.basics import backlog
from ostraka.node.basics.backlog import Pressure
from ostraka.server.monitoring.backlogs import SWEEP_GRACE, WORK
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.process.metrics import metrics_registry
from ostraka.server.tasks.early_compaction import EarlyCompaction
from ostraka.server.tasks.lease_expiry import LeaseExpiry
from ostraka.server.tasks.sweeper import start_sweeper
from ostraka.sharding.cleanup import Cleanup
from ostraka.sharding.commands import BeginMove, CloseHistory, CompactHistory, HoldHistory, ListPrepared
from ostraka.sharding.groups import range_copy
from ostraka.sharding.leases import Leases
from ostraka.sharding.moves import PAGE_BYTES, Moves
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import PauseWork
from tests.server.placed_keyspace import PUT, RANGE
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


class Monitored(InspectedCluster):
    """Three members whose default keyspace has neither a sweeper nor an expiry of leases, until `start_tasks`."""

    has_keyspace_ports = True

    def start_all(self, numbers):
        with mock.patch.multiple("ostraka.server.assembly.node", start_sweeper=mock.DEFAULT, LeaseExpiry=mock.DEFAULT):
            return super().start_all(numbers)

    def overdue(self):
        """The texts that `ostraka doctor` shows."""
        statuses = [node_statuses(each.member, for_root=True) for each in self.nodes.values()]
        return {each.what for nodes in statuses for each in find(nodes) if each.kind == "backlog" and each.advice}

    def start_tasks(self):
        for node in self.nodes.values():
            start_sweeper(node.host, node.default)
            LeaseExpiry(node.host, node.default, SECOND).start()

    @property
    def coordinator(self):
        return self.nodes[1].keyspaces.get("orders").coordinator

    def move_first_range(self):
        first, second = self.run(1, self.coordinator.snapshot()).ranges
        self.run(1, self.coordinator.change_ranges(BeginMove(b"", first.epoch, second.owners[-1][1])))

    def is_moving(self):
        return any(each.moving_to for each in self.nodes[1].keyspaces.get("orders").snapshot_now().ranges)


def puts(count, first=0):
    return c.Txn((), tuple(c.Put(b"k%04d" % number, b"") for number in range(first, first + count)))


def large_deletion(cluster):
    cluster.do(puts(3000))
    cluster.do(c.DeleteRange(b"k", b"l"))


def compaction(cluster):
    cluster.do(puts(1000))
    cluster.do(c.Compact(cluster.do(puts(1)).revision))


def lease(cluster):
    cluster.do(c.LeaseGrant(1, 1))


def sharded_compaction(cluster):
    revision = [cluster.run(1, cluster.coordinator.execute(puts(2000))).revision for _ in range(2)][-1]
    cluster.run(1, propose(cluster.coordinator.ledger, CompactHistory(revision)))


def unswept_compaction(cluster):
    """A client's compaction only refuses old reads. The clean-up begins its sweep later."""
    revision = [cluster.run(1, cluster.coordinator.execute(puts(10))).revision for _ in range(3)][-1]
    cluster.run(1, propose(cluster.coordinator.ledger, CloseHistory(revision)))


def move(cluster):
    cluster.run(1, cluster.coordinator.execute(puts(3000)))
    cluster.move_first_range()


def sharded_lease(cluster):
    cluster.run(1, cluster.coordinator.leases.grant(c.LeaseGrant(1, 1)))


def abandoned_transaction(cluster):
    keyspace = cluster.nodes[1].keyspaces.get("orders")
    keyspace.run(cluster.coordinator.execute(c.Txn((), (c.Put(b"a"), c.Put(b"x")))), lambda *_: None)
    cluster.step_until(lambda: any(each.query(ListPrepared()) for each in keyspace.groups.values()))
    cluster.restart(1)


def nothing(*arguments):
    yield PauseWork(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "cause", "stopped"),
    [
        ("deletion", large_deletion, None),
        ("compaction", compaction, None),
        ("expiry", lease, None),
        ("compaction", sharded_compaction, (Cleanup, "_remove_compacted")),
        ("compaction", unswept_compaction, (Cleanup, "_remove_compacted")),
        ("move", move, (Moves, "run")),
        ("removal", move, (Cleanup, "_remove_compacted")),
        ("expiry", sharded_lease, (Leases, "expire")),
        ("resolution", abandoned_transaction, (Cleanup, "_release_old_locks")),
    ],
)
def test_work_that_has_stopped_is_a_finding_until_it_goes_on(kind, cause, stopped, monkeypatch):
    monkeypatch.setattr(backlog, "OVERDUE_SAMPLES", 4)
    cluster = Monitored()
    with monkeypatch.context() as patch:
        if stopped:
            cluster.create(data_groups=2)
            patch.setattr(*stopped, nothing)
        cause(cluster)
        deadline = cluster.now + 200 * SECOND
        while not cluster.overdue():
            cluster.wait(1)
            assert cluster.now < deadline
        [text] = cluster.overdue()
        assert text.startswith(WORK[kind]) and ("keyspace orders" in text) == bool(stopped)
        members = [each.member for each in cluster.nodes.values()]
        registries = [metrics_registry(each, Traffic(), Activity(each, extensive=False)) for each in members]
        behind = [each.get_sample_value("ostraka_backlog_behind_seconds", {"task": kind}) for each in registries]
        assert sorted(behind)[:2] == [0, 0] and max(behind) >= 4
    cluster.start_tasks()
    cluster.wait(10)
    assert not cluster.overdue() and not any(each.host.backlogs.of for each in cluster.nodes.values())


@pytest.mark.slow
@pytest.mark.parametrize("has_backup", [False, True])
def test_compacted_history_that_stays_for_watches_or_a_backup_is_no_backlog(has_backup):
    cluster = Monitored()
    ledger = cluster.create(data_groups=2).ledger
    cluster.run(1, propose(ledger, HoldHistory(1, int(has_backup))))
    unswept_compaction(cluster)
    for _ in range(SWEEP_GRACE + 4):
        cluster.wait(1)
        assert not any(each.host.backlogs.of for each in cluster.nodes.values())
    assert cluster.nodes[1].keyspaces.get("orders").compaction()[1] == has_backup


@pytest.mark.slow
def test_a_node_with_little_room_slows_the_moves_that_another_node_makes(monkeypatch):
    monkeypatch.setattr(EarlyCompaction, "check", lambda *_: None)  # It would replace the test's pressure.
    cluster = Monitored()
    keyspace = cluster.create(data_groups=2)
    for number in range(4):
        cluster.run(1, cluster.coordinator.execute(c.Put(b"k%d" % number, bytes(PAGE_BYTES))))
    follower = cluster.nodes[cluster.leader(keyspace.ledger).number % 3 + 1]
    follower.host.backlogs.for_space = [Pressure("space", "", 1, 0, dict.fromkeys(keyspace.data, PAGE_BYTES // 4))]
    cluster.wait(3)
    cluster.move_first_range()
    cluster.wait(8)
    assert cluster.is_moving()
    cluster.wait(12)
    assert not cluster.is_moving()


def test_a_follower_with_an_old_state_and_a_paused_leader_report_nothing(monkeypatch):
    monkeypatch.setattr(backlog, "OVERDUE_SAMPLES", 4)
    cluster = Monitored()
    large_deletion(cluster)
    cluster.wait(2)
    cluster.disconnect(cluster.leader(DEFAULT_GROUP).number % 3 + 1)
    for machine in cluster.machines.values():
        machine.pause()
    cluster.wait(3600)
    for machine in cluster.machines.values():
        machine.resume()
    cluster.start_tasks()
    cluster.wait(10)
    assert not [line for node in cluster.nodes.values() for line in node.said if "overdue" in line]
    assert sum(bool(node.default.query(c.ListDeletions())) for node in cluster.nodes.values()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("may_slow", [True, False])
def test_a_move_that_cannot_keep_up_ends_because_writers_at_other_nodes_are_slowed(may_slow, monkeypatch):
    """The copy takes 30 versions a second, and the client writes 50."""
    copy_page = Moves._copy_page

    def slowly(moves, copy):
        yield PauseWork(100 * MILLISECOND)
        yield from copy_page(moves, copy)

    monkeypatch.setattr(Moves, "_copy_page", slowly)
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", 3)
    monkeypatch.setattr(backlog, "SLOWING_SAMPLES", 2 if may_slow else 1000)
    monkeypatch.setattr(backlog, "MIN_WRITE_GAP", 50 * MILLISECOND)
    monkeypatch.setattr(backlog, "MAX_WRITE_GAP", SECOND)
    cluster = Monitored()
    ledger = cluster.create(data_groups=2).ledger
    cluster.wait(3)
    port = Port(cluster, cluster.leader(ledger).number % 3 + 1)
    cluster.run(1, cluster.coordinator.execute(puts(10)))
    cluster.move_first_range()
    end, calls = cluster.now + 25 * SECOND, []
    while cluster.is_moving() and cluster.now < end:
        if all(calls[-1:]):
            calls.append(port.call(PUT, etcd.PutRequest(key=b"k")))
        cluster.wait(0.02)
        port.deliver()
    assert not any(each.status for call in calls for each in call)
    assert cluster.is_moving() != may_slow
    cluster.wait(0 if cluster.is_moving() else 3)
    assert not port.member.host.backlogs.write_gaps


def test_writes_beyond_the_rate_wait_and_reads_do_not():
    cluster = Monitored()
    cluster.create(data_groups=2)
    port = Port(cluster, 1)
    port.ask(PUT, key=b"a")
    port.member.host.backlogs.update([], [Pressure("move", "orders", 2, SECOND)])
    calls = [port.call(PUT, etcd.PutRequest(key=b"k%d" % number)) for number in range(3)]
    assert port.ask(RANGE, key=b"a").count == 1 and not calls[1]
    assert Port(cluster, 1, "").ask(PUT, key=b"a").header and not calls[1]
    port.until(lambda: all(calls))
    assert [each.message for [each] in calls] == [""] * len(calls)
    assert port.ask(RANGE, key=b"k", range_end=b"l").count == len(calls)
