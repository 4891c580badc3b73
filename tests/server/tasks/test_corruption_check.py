"""Corruption checks of a sharded keyspace on data nodes. Only the members have the flags."""

import pytest
from msgspec import msgpack

from ostraka.buckets.messages import Row
from ostraka.buckets.values import Cell
from ostraka.database import commands as c
from ostraka.database.cluster import repairs
from ostraka.model.ids import SECOND
from ostraka.node.tasks.runner import spawn
from ostraka.server.tasks import corruption_check
from tests.node.bucket_requests import with_bucket
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import HOLDERS, MEMBERS, SPARE, Placed
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


def start_checks(cluster, flags="--corrupt-check-time=1s"):
    """Restart the members with these flags."""
    for number in sorted(cluster.nodes.keys() & {*MEMBERS}):
        cluster.machines[number].flags += flags.split()
        member = cluster.restart(number)
        cluster.until(lambda member=member: member.is_ready)


def check_first(cluster, number, served):
    def start():
        yield from cluster.nodes[number].server.corruption_check.check_first()
        served.append(number)

    spawn(cluster.nodes[number].host, start())


def change_value(cluster, number, place=1):
    cluster.wait(1)
    table = cluster.nodes[number].host.groups[cluster.orders.data[place]].table
    for key, row in list(table.scan(b"c", b"i")):
        table.put(key, row.replace(b"100", b"999"))


def failed(cluster):
    return [number for number, node in cluster.nodes.items() if node.failures]


def alarms(cluster):
    return [member for _, member in cluster.nodes[1].default.query(c.ReadStatus()).alarms]


@pytest.mark.parametrize(("number", "place"), [(4, 0), (6, 1)])
def test_a_node_with_a_changed_value_stops_for_its_repair(number, place):
    cluster = Placed(members=3)
    start_checks(cluster)
    cluster.wait(2)
    assert not failed(cluster)
    change_value(cluster, number, place)
    assert cluster.until(lambda: failed(cluster), 3) == [number] and not alarms(cluster)
    assert "of the keyspace orders" in str(cluster.nodes[number].failures[0])


def test_a_keyspace_is_checked_after_its_own_compaction():
    cluster = Placed()
    start_checks(cluster, "--feature-gates=CompactHashCheck=true --compact-hash-check-time=1s")
    change_value(cluster, 5)
    cluster.wait(3)
    assert not failed(cluster)
    assert Port(cluster, 1).ask("/etcdserverpb.KV/Compact", revision=2).header
    assert cluster.until(lambda: failed(cluster)) == [5]


def test_a_data_node_checks_its_replicas_before_it_serves():
    cluster, serving = Placed(spares=(SPARE,)), []
    change_value(cluster, 5)
    for number in (4, 5, SPARE):
        check_first(cluster, number, serving)
    cluster.wait(2)
    assert serving == [SPARE, 4] and failed(cluster) == [5]


@pytest.mark.slow
@pytest.mark.parametrize(("groups", "alarm"), [(((4, 5), (4, 5)), 0), (((5,), HOLDERS), 5)])
def test_no_table_is_given_up_without_a_majority_for_each_of_its_groups(groups, alarm):
    cluster = Placed(groups)
    change_value(cluster, 5)
    start_checks(cluster)
    assert cluster.until(lambda: alarms(cluster)) == [alarm] and not failed(cluster)
    assert any("of the keyspace orders" in each.what for each in cluster.nodes[5].host.problems.values())


def test_no_table_is_given_up_if_an_election_needs_all_replicas():
    cluster = Placed((HOLDERS, HOLDERS), "multipaxos", "--phase2-quorum=1")
    change_value(cluster, 5)
    start_checks(cluster)
    assert cluster.until(lambda: alarms(cluster) or failed(cluster)) == [5] and not failed(cluster)


def test_no_table_is_given_up_while_another_of_its_groups_lacks_a_replica():
    cluster = Placed(((4, 5, SPARE), HOLDERS))
    cluster.kill(SPARE)
    change_value(cluster, 5)
    start_checks(cluster)
    assert cluster.until(lambda: alarms(cluster) or failed(cluster)) == [5] and not failed(cluster)


def reporting(cluster):
    return sorted(
        number
        for number, node in cluster.nodes.items()
        if not node.failures and any(key.startswith("corruption") for key in node.host.problems)
    )


@pytest.mark.slow
@pytest.mark.parametrize(("wrong", "absent"), [(5, 6), (4, 6), (6, 4)])
def test_a_difference_is_reported_until_an_absent_replica_decides_it(wrong, absent):
    cluster = Placed()
    start_checks(cluster)
    cluster.kill(absent)
    cluster.wait(4)
    assert not reporting(cluster)
    change_value(cluster, wrong)
    cluster.wait(3)
    assert reporting(cluster) == sorted({*HOLDERS} - {absent}) and not failed(cluster)
    cluster.start(absent)
    assert cluster.until(lambda: failed(cluster)) == [wrong]
    cluster.until(lambda: not reporting(cluster))
    assert not alarms(cluster)


def test_two_members_report_their_difference_while_the_third_is_down():
    cluster = InspectedCluster("raft", "--corrupt-check-time=1s")
    cluster.kill(3)
    cluster.nodes[2].default.table.put(b"\xfe", b"damage")
    cluster.until(lambda: reporting(cluster) == [1, 2])
    assert not alarms(cluster) and not failed(cluster)


@pytest.mark.slow
def test_no_table_is_given_up_with_durable_hints():
    cluster = with_bucket(Placed(members=3))
    change_value(cluster, 5)
    # No handoff removes this hint, since its bucket is unknown.
    cluster.nodes[5].buckets.driver.replica.durable_hints.keep(2, b"key", Row(Cell({1: 1})))
    start_checks(cluster)
    assert cluster.until(lambda: alarms(cluster) or failed(cluster)) == [5] and not failed(cluster)


def with_a_copy_of_node_4(before=lambda cluster: None):
    """The second group moves from node 6 to the spare one, which gets a snapshot."""
    cluster = Placed(tail=1, flush_interval=SECOND // 10, log_per_snapshot=0, spares=(SPARE,))
    before(cluster)
    cluster.wait(2)
    group = cluster.orders.data[1]
    version = cluster.nodes[1].default.query(c.ListPlacements()).groups[group].version
    cluster.do(c.BeginPlacement(group, version, (4, 5, SPARE), "a test"))
    cluster.until(lambda: group not in cluster.nodes[6].host.groups)
    return cluster


@pytest.mark.slow
def test_a_wrong_replica_and_its_copy_do_not_outvote_the_right_one():
    cluster = with_a_copy_of_node_4(lambda cluster: change_value(cluster, 4))
    cluster.restart(SPARE)
    start_checks(cluster)
    assert cluster.until(lambda: alarms(cluster) or failed(cluster)) == [0] and not failed(cluster)


@pytest.mark.slow
def test_a_copy_counts_once_it_has_agreed_with_all_replicas():
    cluster = with_a_copy_of_node_4()
    start_checks(cluster)
    cluster.wait(2)
    change_value(cluster, 5)
    assert cluster.until(lambda: failed(cluster), 3) == [5] and not alarms(cluster)


def test_no_table_is_given_up_while_copies_cannot_name_themselves():
    cluster = InspectedCluster("raft", "--corrupt-check-time=1s", version=c.VERSION_12)
    cluster.nodes[2].default.table.put(b"\xfe", b"damage")
    assert cluster.until(lambda: alarms(cluster) or failed(cluster)) == [0] and not failed(cluster)


def test_rows_in_the_format_of_an_earlier_release_are_no_corruption():
    cluster = Placed()
    table = cluster.nodes[5].host.groups[cluster.orders.ledger].table
    for key, row in list(table.scan(b"lg", b"lh")):
        table.put(key, msgpack.encode(msgpack.decode(row)[:2]))
    served = []
    check_first(cluster, 5, served)
    assert cluster.until(lambda: served, 2) and not failed(cluster)


def miss_comparisons(cluster, number, begin):
    """The node's replicas skip the entries of a comparison, as when a snapshot replaces them."""
    comparisons = cluster.nodes[number].server.corruption_check._comparisons.values()
    for each in comparisons:
        each.group.notice_observers.remove(each._observe)
    begin()
    cluster.wait(1.5)
    for each in comparisons:
        each.group.notice_observers.append(each._observe)


def test_a_replica_that_has_missed_a_comparison_does_not_hold_up_the_next():
    cluster = Placed()
    miss_comparisons(cluster, 6, lambda: start_checks(cluster))
    change_value(cluster, 6)
    assert cluster.until(lambda: failed(cluster), 4) == [6]


def test_a_starting_node_that_has_missed_its_comparison_asks_again():
    cluster, served = Placed(), []
    miss_comparisons(cluster, 6, lambda: check_first(cluster, 6, served))
    assert cluster.until(lambda: served, 4)


def two_wrong_nodes():
    """Each has a wrong value in another group, so each finds that the others could do without it."""
    cluster = Placed(((4, 6, SPARE), (5, 6, SPARE)), members=3)
    change_value(cluster, 4, 0)
    change_value(cluster, 5, 1)
    start_checks(cluster)
    cluster.until(lambda: failed(cluster))
    cluster.wait(3)
    [first] = failed(cluster)
    assert not alarms(cluster)
    return cluster, first, 4 + 5 - first


@pytest.mark.slow
def test_two_nodes_repair_one_after_the_other():
    cluster, first, second = two_wrong_nodes()
    assert any("repairs its table after" in each.advice for each in cluster.nodes[second].host.problems.values())
    cluster.restart(first)
    assert cluster.until(lambda: failed(cluster)) == [second] and not alarms(cluster)


@pytest.mark.slow
def test_a_node_raises_the_alarm_if_another_repair_never_ends(monkeypatch):
    monkeypatch.setattr(corruption_check, "PERMIT_TIMEOUT", 6 * SECOND)
    cluster, first, second = two_wrong_nodes()
    assert cluster.until(lambda: alarms(cluster)) == [second] and failed(cluster) == [first]


def test_only_its_own_end_or_the_removal_of_its_node_frees_a_permit():
    cluster = Placed(spares=(SPARE,))
    cluster.kill(SPARE)  # It would end the repair.
    assert cluster.do(c.BeginRepair(SPARE, 1)) == cluster.do(c.BeginRepair(SPARE, 2)) == c.Done()
    cluster.do(c.EndRepair(SPARE, 1))
    assert repairs.permit(cluster.nodes[1].default.table) == c.BeginRepair(SPARE, 2)
    cluster.do(c.SetNodeState(SPARE, c.NodeState.REMOVED))
    cluster.wait(1)
    assert repairs.permit(cluster.nodes[1].default.table) is None
