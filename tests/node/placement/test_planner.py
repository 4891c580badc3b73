"""The planner and the catalog's rows together. Changes end at once, and no replica exists."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database.cluster import keyspaces, nodes, placement
from ostraka.database.cluster.settings import set_leader_zones
from ostraka.database.digest import TrackedTable
from ostraka.model.placement import MAX_GROUPS, ReplicaState
from ostraka.node.placement.findings import missing_replicas, problems
from ostraka.node.placement.overview import Contact, GroupUsage, NodeView, Overview, current_nodes
from ostraka.node.placement.planner import GROWTH_BYTES, MAX_TRANSFERS, blockers, first_nodes, plan
from ostraka.storage.table.memory_store import MemoryStore
from tests.seeds import share

EXECUTE = {
    c.BeginPlacement: placement.begin,
    c.AddDataGroup: keyspaces.add_group,
    c.SetFullNodes: placement.set_full_nodes,
}


class Catalog:
    """Nodes with the ids 1, 2 and so on, one for each letter of `zones`. All groups have one size."""

    def __init__(self, zones, size=1):
        self.table = TrackedTable(MemoryStore(lambda done: done()).table(b"t"))
        self.contact, self.capacity, self.zones, self.size = {}, {}, {}, size
        self.degraded = frozenset()
        self.join(zones)

    def join(self, zones, machine=0):
        for zone in zones:
            node = len(self.zones) + 1
            self.zones[node] = zone
            nodes.add(self.table, c.AddNode(c.Node(node, f"n{node}", (), (), zone, machine or node)))

    def create(self, groups, replicas=3, name="orders"):
        chosen = tuple(first_nodes(self.overview(), groups, replicas))
        assert keyspaces.create_placed(self.table, c.CreatePlacedKeyspace(name, (), replicas, chosen)).keyspace
        return self

    def set_state(self, node, state):
        nodes.set_state(self.table, c.SetNodeState(node, state))

    @property
    def groups(self):
        return list(placement.known(self.table.table).groups.values())

    @property
    def counts(self):
        return placement.replica_counts(placement.known(self.table.table))

    def overview(self):
        views, counts, placements = {}, self.counts, placement.known(self.table.table)
        for node in current_nodes(nodes.known(self.table.table)):
            size = counts[node.id] * self.size
            free_bytes = max(self.capacity.get(node.id, 1 << 50) - size, 0)
            views[node.id] = NodeView(node, self.contact.get(node.id, Contact.ALIVE), 0, size, free_bytes)
        usage = {group: GroupUsage(each.leader, self.size) for group, each in placements.groups.items()}
        return Overview(views, keyspaces.known(self.table.table), placements, usage, degraded=self.degraded)

    def plan(self):
        commands = plan(self.overview())
        for command in commands:
            assert EXECUTE[type(command)](self.table, command) == c.Done()
        return commands

    def settle(self):
        """Plan until nothing is left to do. Returns the number of copied replicas."""
        copied = 0
        for _ in range(100):
            if not self.plan() and not any(each.is_changing for each in self.groups):
                return copied
            for each in [each for each in self.groups if each.is_changing]:
                copied += len(each.nodes_in(ReplicaState.JOINING))
                placement.end(self.table, c.EndPlacement(each.group, each.version))
        raise AssertionError("the movement does not end")

    def zone_counts(self):
        return {len({self.zones[node] for node in each.nodes}) for each in self.groups}


def test_new_keyspaces_are_even_in_different_zones_and_on_few_sets_of_nodes():
    catalog = Catalog("aaaabbbbcccc").create(12).create(12, name="other")
    assert catalog.zone_counts() == {3} and set(catalog.counts.values()) == {6}
    assert len({frozenset(each.nodes) for each in catalog.groups}) == 4
    assert not catalog.plan()


def test_a_sick_node_gets_only_what_no_other_node_can_take():
    catalog = Catalog("aaa").create(6)
    catalog.join("aa")
    catalog.degraded = frozenset({4})
    catalog.settle()
    catalog.create(2, name="other")
    assert not catalog.counts[4] and catalog.counts[5]
    catalog.contact[1] = Contact.DEAD
    catalog.settle()
    assert not catalog.counts[4]
    catalog.contact[2] = Contact.DEAD
    catalog.settle()
    assert catalog.counts[4] == 8 and all(each.leader != 4 for each in catalog.groups)
    catalog.degraded = frozenset()
    catalog.settle()
    assert any(each.leader == 4 for each in catalog.groups)


def test_a_lost_node_is_replaced_by_the_one_that_shares_most_groups_with_the_others():
    catalog = Catalog("aaaaaaa")
    for name, chosen in (("a", (1, 2, 3)), ("b", (1, 2, 7)), ("c", (4, 5, 6))):
        keyspaces.create_placed(catalog.table, c.CreatePlacedKeyspace(name, (), 3, (chosen,)))
    catalog.contact[3] = Contact.DEAD
    assert catalog.plan()[0].nodes == (1, 2, 7)


@pytest.mark.parametrize("at_once", [True, False])
def test_new_nodes_get_their_share_of_groups_and_leaders(at_once):
    catalog = Catalog("abc", GROWTH_BYTES).create(2)
    assert not catalog.plan(), "more groups would not help three nodes"
    for zones in ["abc" * 3] if at_once else "abc" * 3:
        catalog.join(zones)
        catalog.settle()
    assert catalog.counts == dict.fromkeys(range(1, 13), 3) and catalog.zone_counts() == {3}
    assert sorted(each.leader for each in catalog.groups) == [*range(1, 13)]


def prefer(catalog, zones, name="orders"):
    assert set_leader_zones(catalog.table, c.SetLeaderZones(name, tuple(zones))) == c.Done()
    return catalog.settle()


def leader_zones(catalog):
    return {catalog.zones[each.leader] for each in catalog.groups}


def test_leaders_are_even_within_their_zone_and_spread_again_without_one():
    catalog = Catalog("aabbcc").create(6)
    assert prefer(catalog, "ba") == 0 and Counter(each.leader for each in catalog.groups) == {3: 3, 4: 3}
    assert prefer(catalog, "") == 0 and len({each.leader for each in catalog.groups}) == 6


def test_leaders_go_to_the_next_zone_while_the_first_one_is_dead():
    catalog = Catalog("aabbcc").create(4)
    prefer(catalog, "cb")
    catalog.contact = dict.fromkeys((5, 6), Contact.DEAD)
    catalog.settle()
    assert leader_zones(catalog) == {"b"}
    catalog.contact = {}
    catalog.settle()
    assert leader_zones(catalog) == {"c"} and catalog.zone_counts() == {3}


@pytest.mark.parametrize("replicas", [1, 3])
def test_each_group_gets_a_replica_in_the_zone_for_leaders_and_new_groups_do_too(replicas):
    catalog = Catalog("abcde", GROWTH_BYTES).create(5, replicas)
    prefer(catalog, "e")
    keyspaces.set_replicas(catalog.table, c.SetReplicas("orders", replicas, ()))
    catalog.join("abe")
    catalog.settle()
    assert leader_zones(catalog) == {"e"} and catalog.zone_counts() == {replicas} and len(catalog.groups) == 8


def test_a_keyspace_without_zones_keeps_the_row_of_earlier_releases():
    catalog = Catalog("abc").create(2)
    for zones in ("a", ""):
        prefer(catalog, zones)
    assert catalog.table.get(b"zq" + (1).to_bytes(8, "big")) == bytes.fromhex("920302")


def test_an_unused_keyspace_gains_no_groups():
    assert not Catalog("abcabc").create(2).plan()


def test_the_processes_of_one_machine_share_no_group():
    catalog = Catalog("")
    catalog.join("aaa", machine=1)
    catalog.join("aaa", machine=4)
    catalog.create(6).settle()
    assert all(sorted(node > 3 for node in each.nodes) == [False, True] for each in catalog.groups)


def test_a_silent_node_keeps_its_replicas_and_a_dead_one_loses_them():
    catalog = Catalog("abcabc").create(6)
    catalog.contact[1] = Contact.SILENT
    assert not catalog.plan()
    catalog.contact[1] = Contact.DEAD
    assert catalog.settle() == 3 and not catalog.counts[1] and catalog.zone_counts() == {3}


def test_nothing_moves_if_most_nodes_vanish():
    catalog = Catalog("a" * 9).create(3)
    catalog.contact = dict.fromkeys((3, 6, 7, 8, 9), Contact.DEAD)
    assert not catalog.plan()


def test_a_lost_zone_is_replaced_by_the_others_until_there_is_a_new_one():
    catalog = Catalog("abc" * 3).create(9)
    catalog.contact = dict.fromkeys((3, 6, 9), Contact.DEAD)
    catalog.settle()
    assert catalog.counts.total() == 27 and not catalog.counts.keys() & {3, 6, 9} and catalog.zone_counts() == {2}
    catalog.join("ddd")
    catalog.settle()
    assert catalog.zone_counts() == {3} and set(catalog.counts.values()) == {3}


def test_a_node_takes_part_in_few_transfers_and_a_group_in_one():
    catalog = Catalog("abc").create(20)
    catalog.join("a")
    catalog.set_state(1, c.NodeState.DRAINING)
    assert len(catalog.plan()) == MAX_TRANSFERS and not catalog.plan()
    assert catalog.settle() == 20 and not catalog.counts[1]


def test_a_move_to_a_silent_node_is_canceled():
    catalog = Catalog("abc").create(1)
    catalog.join("a")
    catalog.set_state(1, c.NodeState.DRAINING)
    catalog.plan()
    [moving] = catalog.groups
    catalog.contact[4] = Contact.SILENT
    catalog.plan()
    assert placement.end(catalog.table, c.EndPlacement(moving.group, moving.version)) == placement.OUTDATED
    catalog.settle()
    assert sorted(each.id for each in catalog.groups[0].replicas) == [1, 2, 3]


@pytest.mark.parametrize(("zones", "planned"), [("a", []), ("aa", [[2, 3, 5]])])
def test_a_canceled_move_leaves_a_group_that_survives_a_loss(zones, planned):
    """With only n2 and n3, the group would stop for good if one of them had just died."""
    catalog = Catalog("abc").create(1)
    for zone in zones:
        catalog.join(zone)
    [group] = catalog.groups
    placement.begin(catalog.table, c.BeginPlacement(group.group, group.version, (2, 3, 4), "a test"))
    catalog.contact = dict.fromkeys((1, 4), Contact.SILENT)
    assert [sorted(each.nodes) for each in catalog.plan()] == planned
    assert catalog.plan() == []


def test_a_stuck_move_delays_no_repair_and_ends_if_its_target_drains():
    catalog = Catalog("abc").create(2)
    catalog.join("a")
    [move] = catalog.plan()
    catalog.contact[3] = Contact.DEAD
    assert [each.reason for each in catalog.plan()] == ["n3 is dead"]
    catalog.set_state(4, c.NodeState.DRAINING)
    assert {each.group: sorted(each.nodes) for each in catalog.plan()}[move.group] == [1, 2, 3]


def test_a_full_node_gives_replicas_away_and_gets_none_back_for_a_little_room():
    catalog = Catalog("aaaa", size=100).create(8)
    catalog.capacity[1] = 500
    assert {each.reason for each in catalog.plan()} == {"n1 is full"}, "it stops no puts"
    catalog.settle()
    assert catalog.counts[1] == 4 and not catalog.overview().placements.full_nodes
    catalog.capacity[1] = 600
    assert not catalog.plan()
    catalog.capacity[1] = 1000
    assert catalog.settle() == 2


def test_the_limit_of_groups_applies_to_each_node():
    catalog = Catalog("abcabc").create(1000)
    assert len(catalog.groups) == 2 * (MAX_GROUPS - 1)
    assert keyspaces.add_group(catalog.table, c.AddDataGroup(1, len(catalog.groups), (1, 2, 3))) == placement.OUTDATED
    keyspaces.delete(catalog.table, c.DeleteKeyspace("orders"))
    assert not catalog.groups and not catalog.overview().placements.keyspaces


@pytest.mark.parametrize("seed", range(share(25)))
def test_all_movement_ends_with_all_replicas_after_any_changes(seed):
    rng = Random(seed)
    catalog = Catalog(rng.choices("abc", k=rng.randint(1, 8)), rng.choice((1, GROWTH_BYTES)))
    for name in "xyz":
        catalog.create(rng.randint(1, 6), rng.choice((1, 3, 3, 5)), name)
        catalog.settle()
        catalog.join(rng.choices("abcd", k=rng.randint(1, 3)))
        catalog.plan()
        catalog.set_state(rng.choice([*catalog.zones]), c.NodeState.DRAINING)
        keyspaces.set_replicas(catalog.table, c.SetReplicas("x", rng.randint(1, 5), ()))
        set_leader_zones(catalog.table, c.SetLeaderZones("y", tuple(rng.sample("abc", seed % 3))))
    catalog.join("abcd")
    catalog.settle()
    overview = catalog.overview()
    active = {node for node, view in overview.nodes.items() if view.takes_replicas}
    for keyspace in overview.keyspaces:
        wanted = overview.placements.keyspaces[keyspace.number].replicas
        groups = [overview.placements.groups[each].nodes for each in keyspace.groups]
        assert all(len(each) == wanted and active.issuperset(each) for each in groups)
        assert {len({catalog.zones[node] for node in each}) for each in groups} == {min(wanted, 4)}
        counts = Counter(node for each in groups for node in each)
        assert all(counts[a] <= counts[b] + 1 for a in active for b in active if catalog.zones[a] == catalog.zones[b])


def test_a_group_does_not_shrink_to_replicas_without_a_quorum():
    catalog = Catalog("abc", size=100).create(1)
    catalog.capacity[2], catalog.contact[3] = 105, Contact.SILENT
    keyspaces.set_replicas(catalog.table, c.SetReplicas("orders", 1, ()))
    assert catalog.plan()[0].nodes == (1, 2)


def test_nodes_that_die_one_after_the_other_are_all_replaced():
    catalog = Catalog("aaa").create(1)
    for node in range(1, 9):
        catalog.join("a")
        catalog.contact[node] = Contact.DEAD
        assert catalog.settle() == 1


def test_one_dead_machine_is_replaced_however_many_processes_it_has():
    catalog = Catalog("abc")
    catalog.join("a" * 8, machine=4)
    catalog.create(9).contact = dict.fromkeys(range(4, 12), Contact.DEAD)
    assert catalog.settle() and catalog.counts.keys() == {1, 2, 3}


@pytest.mark.parametrize(("zones", "replicas"), [("aaa", 3), ("aa", 1)], ids=["no other node", "the only replica"])
def test_a_node_without_room_gets_no_puts_while_its_groups_depend_on_it(zones, replicas):
    catalog = Catalog(zones, size=100).create(1, replicas)
    catalog.capacity[1] = 100
    assert c.SetFullNodes((1,)) in catalog.plan()
    catalog.join("a")
    catalog.settle()
    assert not catalog.counts[1] and not catalog.overview().placements.full_nodes


def test_a_drain_that_reaches_the_limit_of_groups_names_it():
    catalog = Catalog("aa").create(MAX_GROUPS, 1)
    catalog.set_state(1, c.NodeState.DRAINING)
    assert not blockers(catalog.overview(), [1])
    catalog.settle()
    assert catalog.counts[1] == 1 and "n2 has the maximum of 64 groups" in blockers(catalog.overview(), [1])[1]


def test_a_canceled_move_between_processes_leaves_one_replica_on_their_machine():
    catalog = Catalog("aaa").create(1)
    catalog.join("a", machine=3)
    [group] = catalog.groups
    placement.begin(catalog.table, c.BeginPlacement(group.group, group.version, (1, 2, 4), "a test"))
    catalog.set_state(1, c.NodeState.REMOVED)
    catalog.settle()
    assert len(catalog.counts.keys() & {3, 4}) == 1


def test_a_group_that_depends_on_one_zone_is_a_problem_while_it_could_use_another():
    catalog = Catalog("abcabc").create(1)
    catalog.contact = dict.fromkeys((1, 4), Contact.DEAD)
    catalog.settle()
    assert [each.what for each in problems(catalog.overview())] == ["these data nodes are dead: n1, n4"]
    catalog.degraded = frozenset({4})
    assert [each.what for each in problems(catalog.overview())] == [
        "these data nodes are dead: n1",
        "these data nodes have stalled: n4",
    ]
    catalog.degraded = frozenset()
    catalog.contact.clear()
    catalog.plan()
    assert [each.what for each in problems(catalog.overview())] == [
        "the loss of one zone would stop the keyspace orders"
    ]
    catalog.settle()
    assert not [*problems(catalog.overview())]


def test_a_dead_data_node_is_a_problem_until_it_is_removed():
    """It has no replicas, but it would keep the command version from rising."""
    catalog = Catalog("abc")
    catalog.contact[1] = Contact.DEAD
    [problem] = problems(catalog.overview())
    assert "n1" in problem.what and "ostraka node remove" in problem.advice
    catalog.set_state(1, c.NodeState.REMOVED)
    assert not [*problems(catalog.overview())]


def test_a_server_drains_with_all_its_processes():
    catalog = Catalog("abc").create(2)
    catalog.set_state(3, c.NodeState.DRAINING)
    catalog.join("c", machine=3)
    catalog.join("a")
    catalog.settle()
    assert set(catalog.counts) == {1, 2, 5}


def test_a_full_disk_gives_no_replica_to_another_process_on_it():
    catalog = Catalog("abc").create(1)
    catalog.join("c", machine=3)
    catalog.join("a")
    overview, sizes = catalog.overview(), {3: 1000, 4: 0}
    for sharing, target in (({}, 4), (sizes, 5)):
        for node, size in sizes.items():
            overview.nodes[node] = replace(overview.nodes[node], size=size, free_bytes=50, sharing=sharing)
        assert plan(overview)[0].nodes == (1, 2, target)


def test_replicas_are_missing_also_if_there_is_no_machine_for_them():
    catalog = Catalog("abc").create(1)
    catalog.set_state(3, c.NodeState.REMOVED)
    catalog.settle()
    assert missing_replicas(catalog.overview()) == {2: 1}
    assert [each.what for each in problems(catalog.overview())] == ["replicas are missing in the keyspace orders"]
    assert not [*problems(Catalog("a").create(1).overview())], "a single server promises no redundancy"


def test_a_group_without_a_leader_after_removals_is_lost():
    catalog = Catalog("abc").create(1)
    for node in (2, 3):
        catalog.set_state(node, c.NodeState.REMOVED)
    overview = catalog.overview()
    overview.usage[2] = GroupUsage(leader=1)
    assert "lost" not in [each.kind for each in problems(overview)], "removed members run while the group needs them"
    overview.usage[2] = GroupUsage()
    [finding] = problems(overview)
    assert finding.outage and finding.what == "there is no quorum in the keyspace orders without the removed nodes"
