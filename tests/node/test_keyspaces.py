"""Groups of sharded keyspaces in a cluster: opening, restarts, lost tables, members, leaders."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Members
from ostraka.node.durable_log import MAX_SEGMENTS, MAX_SEGMENTS_FOR_SHORT_LOGS
from ostraka.server.tasks.member_lifecycle import was_removed
from tests.conftest import replaces_compiled_code
from tests.stores import STORE
from tests.virtual.inside import InspectedCluster, close_clusters, flip_bit  # noqa: F401

pytestmark = pytest.mark.medium


@pytest.fixture(params=["raft", "multipaxos"])
def cluster(request):
    return InspectedCluster(request.param)


def test_all_nodes_open_a_new_keyspace_and_serve_it(cluster):
    keyspace = cluster.create()
    assert (keyspace.groups, keyspace.splits, keyspace.voters) == ((2, 3, 4), (b"m",), (1, 2, 3))
    for node, key in ((1, b"a"), (2, b"z")):
        assert cluster.put(node, key, b"1").revision
        assert [cluster.get(each, key) for each in (1, 2, 3)] == [b"1"] * 3


@pytest.mark.slow
def test_a_killed_node_opens_its_groups_again(cluster):
    cluster.create()
    cluster.put(1, b"a", b"1")
    for number in (1, 2, 3):
        node = cluster.restart(number)
        assert sorted(node.host.groups) == [1, 2, 3, 4], "before it takes part in the cluster"
        cluster.until(lambda: all(cluster.leader(group) for group in (1, 2, 3, 4)))
        assert cluster.get(number, b"a") == b"1"


def change_members(cluster, members):
    cluster.change_members(members)
    await_members(cluster, members)


def await_members(cluster, members):
    """Wait until all groups have these members."""
    wanted = {*members.voters}, {*members.learners}

    def all_groups_have_them():
        groups = [group for node in cluster.nodes.values() for group in node.host.groups.values()]
        found = [group.status().members for group in groups if group.role == "leader"]
        return all(({*each.voters}, {*each.learners}) == wanted and not each.outgoing for each in found)

    cluster.until(all_groups_have_them)


@pytest.mark.slow
def test_all_groups_follow_the_members_of_the_default_group(cluster):
    cluster.create()
    cluster.put(1, b"a", b"1")
    node = cluster.add_member(4)
    await_members(cluster, Members((1, 2, 3), (4,)))
    cluster.until(lambda: node.keyspaces.get("orders"))
    cluster.until(lambda: all(4 in group.status().everyone for group in node.host.groups.values()))
    assert cluster.get(4, b"a") == b"1", "a learner gets the state of all groups"
    change_members(cluster, Members((1, 2, 3, 4)))
    change_members(cluster, Members((2, 3, 4)))
    cluster.until(lambda: all(1 not in group.status().everyone for group in cluster.nodes[2].host.groups.values()))
    cluster.kill(1)
    cluster.kill(2)
    cluster.until(lambda: all(cluster.leader(group) for group in (1, 2, 3, 4)))
    cluster.put(4, b"a", b"2")
    assert cluster.get(3, b"a") == b"2"


def test_a_removed_member_votes_until_all_groups_have_removed_it(cluster):
    """Otherwise the groups of a cluster that shrinks from two members to one would never have a leader again."""
    cluster.create()
    change_members(cluster, Members((1, 2)))
    cluster.kill(3)
    leader = cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    other = cluster.nodes[3 - leader.number]
    cluster.change_members(Members((leader.number,)))
    assert not was_removed(leader.host, leader.default, other.number)
    cluster.until(lambda: was_removed(leader.host, leader.default, other.number))
    cluster.kill(other.number)
    cluster.put(leader.number, b"a", b"1")


@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_the_only_voter_of_all_groups_is_replaced(consensus, monkeypatch):
    """The new one belongs to none of the groups when the old one is removed from the default group."""
    cluster = InspectedCluster(consensus, members=1)
    keyspace = cluster.create()
    cluster.put(1, b"a", b"1")
    with monkeypatch.context() as patch:
        patch.setattr(cluster.nodes[1].keyspaces, "_follow_default_group", lambda: None)
        patch.setattr(cluster.nodes[1].keyspaces, "change_refusal", lambda: "")  # It waits for the groups.
        cluster.add_member(2)
        cluster.change_members(Members((2,)))
        assert all(cluster.nodes[1].host.groups[group].status().everyone == (1,) for group in keyspace.groups)
    cluster.until(lambda: was_removed(cluster.nodes[2].host, cluster.nodes[2].default, 1))
    cluster.kill(1)
    assert cluster.get(2, b"a") == b"1"


def test_leaders_are_spread_over_the_members(cluster):
    cluster.create(data_groups=5)
    expected = {2: 3, 3: 1, 4: 2, 5: 3, 6: 1}
    cluster.until(lambda: all(cluster.leader(group) is cluster.nodes[expected[group]] for group in expected))
    cluster.restart(1)
    cluster.until(lambda: all(cluster.leader(group) for group in expected))
    cluster.until(lambda: all(cluster.leader(group) is cluster.nodes[expected[group]] for group in expected))


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_a_node_without_its_table_keeps_the_log_of_all_groups_until_it_knows_them_again(consensus):
    """Its rows come back with the log of the default group. Until then, segments of the log may begin and end."""
    cluster = InspectedCluster(consensus, segment_size=1000)
    cluster.create()
    for number in range(20):
        cluster.put(1, b"a", b"%d" % number)
    cluster.flush()
    cluster.wait(2)  # The log drops what the table has.
    cluster.do(c.Put(b"k", bytes(2000)))  # So the next record begins a new segment.
    nodes = [cluster.kill(number) for number in (1, 2, 3)]
    nodes[0].lose_table()
    one = cluster.start(1)
    assert sorted(one.host.groups) == [1]
    cluster.start_all((2, 3))
    cluster.until(lambda: one.keyspaces.get("orders") and all(cluster.leader(group) for group in (1, 2, 3, 4)))
    assert cluster.get(1, b"a") == b"19"
    cluster.restart(1)
    cluster.until(lambda: all(cluster.leader(group) for group in (1, 2, 3, 4)))
    assert cluster.get(1, b"a") == b"19"
    assert not one.failures


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_a_group_with_few_writes_keeps_no_old_segments_of_the_log(consensus):
    """The other group's puts fill the log. After a restart, both logs and states are complete."""
    cluster = InspectedCluster(consensus, tail=40, flush_interval=SECOND, segment_size=2000)
    cluster.create()
    cluster.put(1, b"z", b"1")
    for number in range(300):
        cluster.do(c.Put(b"k", b"%d" % number * 50))
    cluster.wait(3)
    for number in (1, 2, 3):
        assert len(cluster.nodes[number].segments()) <= MAX_SEGMENTS + 2
        node = cluster.restart(number)
        cluster.until(lambda: all(cluster.leader(group) for group in (1, 2, 3, 4)))
        assert cluster.get(number, b"z") == b"1"
        assert not node.said and not node.failures


def test_a_start_reads_few_segments_if_the_other_groups_have_short_logs():
    cluster = InspectedCluster(tail=4, flush_interval=SECOND, segment_size=100_000)
    cluster.create()
    cluster.put(1, b"z", b"1")
    for _ in range(60):
        cluster.do(c.Put(b"k", bytes(10_000)))
    cluster.wait(3)
    assert len(cluster.nodes[1].segments()) <= MAX_SEGMENTS_FOR_SHORT_LOGS + 1
    cluster.restart(1)
    assert cluster.get(1, b"z") == b"1"


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
@pytest.mark.parametrize("lost", ["table", "log"])
def test_a_node_recovers_all_groups_from_the_others(consensus, lost):
    """The logs of busy groups were compacted, so their states can't be filled from them."""
    cluster = InspectedCluster(consensus, tail=1, flush_interval=SECOND, segment_size=500)
    cluster.create()
    for number in range(100):
        cluster.put(1, b"a", b"%d" % number)
        cluster.do(c.Put(b"k"))
        if number % 25 == 0:
            cluster.flush()  # Otherwise the ledger's whole log would be appended again before its first compaction.
    cluster.wait(5)
    cluster.put(1, b"a", b"last")
    node = cluster.kill(1)
    if lost == "log":
        flip_bit(node.segments()[0], 400)
    else:
        node.lose_table()
    one = cluster.start(1)
    cluster.until(lambda: len(one.host.groups) == 4)
    assert len([line for line in one.said if "recovers its log" in line]) >= (4 if lost == "log" else 2)
    cluster.until(lambda: not any(group.log_damage for group in one.host.groups.values()))
    cluster.kill(2)
    cluster.until(lambda: all(cluster.leader(group) for group in (1, 2, 3, 4)))
    assert cluster.get(1, b"a") == b"last"
    assert not one.failures


def test_a_member_that_leads_groups_is_removed(cluster):
    """The default group tells it nothing any more, so it can't know that it was removed."""
    keyspace = cluster.create()
    default = cluster.leader(DEFAULT_GROUP)
    removed = next(led for group in keyspace.groups if (led := cluster.leader(group)) is not default)
    rest = [each for each in (1, 2, 3) if each != removed.number]
    default.default.change_members(Members(tuple(rest)), lambda error: None)
    cluster.until(
        lambda: all(
            cluster.nodes[each].host.groups[group].status().members.voters == tuple(rest)
            for each in rest
            for group in keyspace.groups
        )
    )


def test_each_member_of_a_group_can_replace_a_leader_that_was_removed(cluster, monkeypatch):
    """The removed leader did not hear of its removal, and the default group's leader can't request the change.

    A new member that leads the default group is in this position, because it does not belong to the other groups yet.
    """
    keyspace = cluster.create()
    default = cluster.leader(DEFAULT_GROUP)
    removed = next(led for group in keyspace.groups if (led := cluster.leader(group)) is not default)
    monkeypatch.setattr(default.keyspaces, "_follow_default_group", lambda: None)
    monkeypatch.setattr(removed.default, "received", lambda sender, message: None)
    rest = tuple(each for each in (1, 2, 3) if each != removed.number)
    default.default.change_members(Members(rest), lambda error: None)
    groups = [default.host.groups[group] for group in keyspace.groups]
    cluster.until(lambda: all(group.status().everyone == rest for group in groups))


def gone(node, groups):
    """True if a node has no data of these groups."""
    return not any(map(node.has_rows, groups)) and not node.host.groups.keys() & {*groups}


@pytest.mark.slow
def test_a_deleted_keyspace_ends_on_all_nodes_and_its_name_can_be_used_again(cluster):
    first = cluster.create()
    cluster.put(1, b"a", b"old")
    cluster.disconnect(3)
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP) not in (None, cluster.nodes[3]))
    open_there = cluster.nodes[3].keyspaces.get("orders")
    assert cluster.do(c.DeleteKeyspace("orders")) == c.Done()
    assert cluster.do(c.DeleteKeyspace("orders")).code == c.Code.NOT_FOUND
    cluster.until(lambda: all(gone(cluster.nodes[number], first.groups) for number in (1, 2)))
    assert not gone(cluster.nodes[3], first.groups)
    cluster.connect(3)
    second = cluster.create()
    assert not {*first.groups} & {*second.groups} and second.number > first.number
    cluster.until(lambda: gone(cluster.nodes[3], first.groups))
    assert open_there.is_deleted and cluster.nodes[3].keyspaces.get("orders") is not open_there
    assert [cluster.get(number, b"a") for number in (1, 2, 3)] == [None] * 3
    cluster.put(1, b"a", b"new")
    for number in (1, 2, 3):
        node = cluster.restart(number)
        cluster.until(lambda: cluster.leader(DEFAULT_GROUP) and all(map(cluster.leader, second.groups)))
        assert cluster.get(number, b"a") == b"new" and gone(node, first.groups) and not node.failures


@pytest.mark.slow
@replaces_compiled_code
def test_a_node_that_died_during_a_deletion_completes_it(cluster):
    """It has the row that says so, and still has the groups' states and logs."""
    keyspace = cluster.create()
    cluster.put(1, b"a", b"1")
    node = cluster.nodes[1]
    node.host.delete_group = lambda group: False
    cluster.do(c.DeleteKeyspace("orders"))
    cluster.until(lambda: node.keyspaces.get("orders") is None)
    assert not gone(node, keyspace.groups)
    node = cluster.restart(1)
    cluster.until(lambda: gone(node, keyspace.groups))
    cluster.wait(5)
    assert not node.failures and not node.host.log.hard_states.groups.keys() & {*keyspace.groups}


@pytest.mark.slow
def test_a_restart_does_not_compact_the_store_for_an_earlier_deletion(cluster, monkeypatch):
    """The log may have old records of the deleted groups for a long time."""
    cluster.create()
    cluster.do(c.DeleteKeyspace("orders"))
    cluster.wait(1)
    cluster.do(c.Put(b"k"))
    cluster.flush()
    cluster.wait(2)  # The log drops what the table has.
    compactions = []
    monkeypatch.setattr(STORE, "compact", lambda store, done: compactions.append(done))
    cluster.restart(1)
    cluster.wait(1)
    assert not compactions


def test_a_change_of_users_is_acknowledged_though_a_keyspace_is_deleted_meanwhile(cluster):
    cluster.create()
    for command in (c.UserAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable()):
        cluster.do(command)
    cluster.do(c.ForUser("root", 3, c.RoleAdd("new")))
    default = [node.host.groups[DEFAULT_GROUP] for node in cluster.nodes.values()]
    cluster.until(lambda: len({group.applied for group in default}) == 1)
    cluster.disconnect(3)
    acknowledged = []
    cluster.nodes[3].keyspaces.end_old_permissions(lambda: acknowledged.append(True))
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP) not in (None, cluster.nodes[3]))
    assert cluster.do(c.DeleteKeyspace("orders")) == c.Done()
    assert not acknowledged
    cluster.connect(3)
    cluster.until(lambda: acknowledged)


def turns(cluster):
    """The number of turns of all replicas so far. Each turn costs CPU time, even if it does little."""
    return sum(group.turn_count for node in cluster.nodes.values() for group in node.host.groups.values())


@pytest.mark.slow
def test_idle_groups_and_single_writes_need_few_turns(cluster):
    def idle_turns():
        before = turns(cluster)
        cluster.wait(3)
        return turns(cluster) - before

    default = idle_turns()
    keyspace = cluster.create(data_groups=4, splits=())
    cluster.wait(6)  # The leaders move to the preferred members.
    replicas = 3 * len(keyspace.groups)
    assert idle_turns() - default < 3 * replicas * 5, "fewer than five per second"
    before = turns(cluster)
    for key in (b"a", b"b", b"c", b"d"):
        cluster.put(cluster.leader(keyspace.ledger).number, key, b"1")
    assert turns(cluster) - before < 4 * 15


def test_removed_members_that_only_reach_each_other_end():
    cluster = InspectedCluster()
    cluster.create()
    node = cluster.nodes[1]
    for group in node.host.groups.values():  # Like a learner, which never forgets its last leader.
        group.role, group.leader = "follower", 9
    node.host.links.expelled()
    cluster.until(lambda: node.failures)
    assert "was removed" in str(node.failures[0])
