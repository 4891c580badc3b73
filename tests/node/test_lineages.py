"""Nodes that start from older copies, from empty disks, or twice."""

import copy

import pytest
from msgspec.structs import replace

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.database import commands as c
from ostraka.database.cluster import catalog, lineage
from ostraka.errors import NotExecuted
from ostraka.model.engine import Settings
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.node.divergence import clones
from ostraka.node.placement import placer
from ostraka.node.placement.findings import problems
from ostraka.transport.peers.wire import Objection
from tests.node.small_cluster import Cluster

GROUP = 2
MEMBERS = 1, 2, 3


class Site(Cluster):
    """Three members, the data nodes 4 and 5, and a keyspace with one replica."""

    def __init__(self, consensus=RAFT, version=c.COMMAND_VERSION, holder=4):
        super().__init__(consensus, Settings(heartbeat=SECOND // 3), version)
        self.register()
        self.join(4)
        self.join(5)
        self.place("orders", holder)
        self.put(holder, b"k", b"1")

    def do(self, command):
        self.until(lambda: self.leader(DEFAULT_GROUP))
        return super().do(command)

    def register(self):
        for each in MEMBERS:
            self.do(c.Publish(c.MemberInfo(each, f"n{each}", (), ()), self.nodes[each].host.identity.disk))

    def place(self, name, node):
        self.do(c.CreatePlacedKeyspace(name, (), 1, ((node,),)))
        self.wait(2)

    @property
    def placement(self):
        return self.nodes[1].default.query(c.ListPlacements()).groups[GROUP]

    def move(self, *nodes):
        assert self.do(c.BeginPlacement(GROUP, self.placement.version, nodes, "a test")) == c.Done()
        self.until(lambda: self.placement.nodes == nodes and not self.placement.is_changing)
        self.wait(2)

    def copies(self, *numbers):
        self.wait(2 if numbers else 0)
        found = {each: (copy.deepcopy(self.nodes[each].disk.files), self.nodes[each].store.copy()) for each in numbers}
        for _, store in found.values():
            store.crash()
        return found

    def stop(self, *numbers):
        copies = self.copies(*numbers)
        for each in numbers:
            self.kill(each)
        return copies

    def restore(self, copies):
        """Restart the whole site, so that no node remembers how long the logs were."""
        disks = self.stop(*self.nodes) | copies
        self.loop.heap.clear()  # Frames in flight end with their connections.
        for number, (files, store) in sorted(disks.items()):
            self.start(number, copy.deepcopy(files), store.copy())
        self.wait(5)

    def suspended(self):
        return {number for number, node in self.nodes.items() if node.host.suspension}

    def problems(self, number):
        return " ".join(each.what for each in self.nodes[number].host.problems.values())

    def has_replica(self, number):
        return len(self.nodes[number].host.log.hard_states.groups) > 1


@pytest.fixture(autouse=True)
def by_hand(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])


@pytest.mark.parametrize("consensus", [RAFT, MULTIPAXOS], ids=lambda each: each.name)
@pytest.mark.parametrize("new_keyspaces", [0, 1, 4], ids=["prefix", "shorter fork", "longer fork"])
def test_members_from_older_copies_serve_and_delete_nothing_until_their_latest_disks_return(consensus, new_keyspaces):
    site = Site(consensus, holder=1)
    older = site.copies(*MEMBERS)
    site.move(5)
    site.put(5, b"k", b"2")
    latest, data_nodes = site.copies(*MEMBERS), site.stop(4, 5)
    site.restore(older)
    for number in range(new_keyspaces):
        site.place(f"other{number}", 2)
    site.restore(data_nodes)
    assert site.suspended() == {1, 2, 3, 4, 5} and "lineage of n4, n5" in site.problems(2)
    for number in (1, 5):
        with pytest.raises(NotExecuted, match="lineage"):
            site.get(number, b"k")
    site.restore(latest)
    assert site.get(1, b"k") == b"2"
    assert not "".join(map(site.problems, site.nodes))


def test_both_sides_remember_a_fork_until_all_have_copies_of_one_time():
    site = Site()
    members, data_nodes = site.copies(*MEMBERS), site.copies(4, 5)
    site.move(5)
    site.restore(members)
    members = site.stop(*MEMBERS)
    site.restore({})
    assert site.suspended() == {4, 5}
    site.stop(4, 5)
    site.restore(members)
    assert site.suspended() == {1, 2, 3}
    site.restore(data_nodes)
    assert not site.suspended() and site.get(5, b"k") == b"1"


def test_a_node_that_joined_in_the_lost_lineage_suspends_all_until_it_is_removed():
    site = Site()
    older = site.copies(*site.nodes)
    site.join(6)
    site.move(6)
    site.restore(older)
    assert site.suspended() == {1, 2, 3, 4, 5, 6}
    assert site.do(c.SetNodeState(6, c.NodeState.REMOVED)) == c.Done()
    site.wait(2)
    assert site.suspended() == {6} and site.get(1, b"k") == b"1"
    assert site.has_replica(6) and "are refused: n6" in site.problems(1)


def test_a_group_whose_forked_nodes_were_removed_is_reported_as_lost():
    site = Site()
    older = site.copies(*MEMBERS)
    site.move(5)
    site.restore(older)
    for each in (4, 5):
        site.do(c.SetNodeState(each, c.NodeState.REMOVED))
    [found] = problems(site.leader(DEFAULT_GROUP).keyspaces.placer.overview())
    assert found.outage and "no quorum in the keyspace orders" in found.what


def test_data_nodes_follow_members_that_have_lost_only_keys():
    site = Site()
    older = site.copies(*MEMBERS)
    for _ in range(30):
        site.do(c.Put(b"k", b"v"))
    site.do(c.SetFullNodes((5,)))
    site.restore(older)
    site.move(5)
    assert catalog.rows(site.nodes[4].default.table) == catalog.rows(site.nodes[1].default.table)
    assert site.get(4, b"k") == b"1" and not site.suspended()


@pytest.mark.parametrize("version", [c.VERSION_12, c.VERSION_13])
def test_old_data_nodes_serve_nothing_beside_members_that_started_empty(version):
    site = Site(version=version)
    data_nodes, members = site.stop(4, 5), site.stop(*MEMBERS)
    site.disks = {each: 200 + each for each in MEMBERS}
    for each in MEMBERS:
        site.start(each)
    site.do(c.InitialMembers(tuple((each, (f"http://{each}:2380",)) for each in MEMBERS)))
    site.register()
    site.do(c.ClusterVersion(c.VERSION_13))
    site.place("orders", 1)
    site.restore(data_nodes)
    assert site.suspended() == {4, 5} and "are refused: n4, n5" in site.problems(1)
    assert site.get(1, b"k") is None
    site.disks = {}
    site.restore(members)
    assert site.get(1, b"k") == b"1"


def test_an_upgrade_raises_no_alarm_and_a_copy_from_before_it_does():
    site = Site(version=c.VERSION_12, holder=1)
    older, late = site.copies(*MEMBERS), site.stop(4)
    site.do(c.ClusterVersion(c.VERSION_13))
    site.move(5)
    site.restore(late)
    assert site.get(4, b"k") == b"1" and not any(node.said for node in site.nodes.values())
    site.restore(older)
    assert site.suspended() == {1, 2, 3, 4, 5}
    site.do(c.ClusterVersion(c.VERSION_13))
    site.wait(3)
    assert site.suspended() == {1, 2, 3, 4, 5}


def test_nodes_that_lag_behind_all_kept_hashes_raise_no_alarm(monkeypatch):
    monkeypatch.setattr(lineage, "MAX_HASHES", 3)
    site = Site()
    late = site.stop(3, 5)
    for node in (1, 2, 4):
        site.move(node)
    site.restore(late)
    assert site.get(5, b"k") == b"1" and not any(node.said for node in site.nodes.values())
    assert sum(key.startswith(lineage.LINEAGE_KEY) for key in catalog.rows(site.nodes[5].default.table)) == 4


def test_a_removed_replica_is_kept_until_its_group_answers():
    site = Site()
    site.move(2, 3, 4)
    late = site.stop(4)
    site.move(5)
    holder = site.stop(5)
    site.restore(late)
    site.restore({})
    site.until(lambda: "keeps its removed replica of group 2" in site.problems(4), 60)
    assert site.has_replica(4)
    site.restore(holder)
    assert not site.has_replica(4) and not site.problems(4)


def test_a_removed_replica_is_kept_if_its_group_has_lost_entries():
    site = Site(holder=5)
    older = site.copies(5)
    site.move(5, 3, 4)
    for _ in range(20):
        site.put(5, b"k", b"2")
    site.wait(1)
    site.nodes[4].host.flusher.flush_soon()
    late = site.stop(4)
    site.move(5)
    latest = site.copies(5)
    site.restore(late | older)
    assert site.has_replica(4) and "has lost some of its entries" in site.problems(4)
    for _ in range(50):
        site.put(5, b"k", b"3")
    site.restore({})
    assert site.has_replica(4), "the group is as far again, but with other entries"
    site.restore(latest)
    assert not site.has_replica(4) and not site.problems(4)


def test_a_second_process_is_a_clone_only_if_the_first_one_answers(monkeypatch):
    monkeypatch.setattr(clones, "REPORT_TIME", 2 * SECOND)
    site = Site()
    gate, first = site.networks[1].gate, site.networks[4].gate.greeting()
    assert gate.objection(4, 104, replace(first, life=2, age=0)) is Objection.PROBING
    site.wait(1)
    older = replace(first, life=2, age=first.age + 9 * SECOND, is_at_url=True)
    assert not gate.objection(4, 104, older)
    for loser in (replace(older, is_at_url=False), replace(older, age=SECOND)):
        assert gate.objection(4, 104, loser) is Objection.CLONE
    assert "a clone of n4" in site.problems(1)
    site.nodes[4].host.stop()  # As after a power cut, its connections stay open.
    assert gate.objection(4, 104, replace(first, life=3, age=0)) is Objection.PROBING
    site.wait(3)
    assert not gate.objection(4, 104, replace(first, life=3, age=3 * SECOND)) and not site.problems(1)


def test_a_clone_with_changes_of_its_own_is_stopped_and_suspends_nothing():
    """A clone of the only member leads itself. As a mere stranger, it would go on serving the default keyspace."""
    site = Site()
    gate, first = site.networks[4].gate, site.networks[1].gate.greeting()
    clone = replace(first, life=2, age=0, is_at_url=False, lineage=replace(first.lineage, hash=1))
    for objection in (Objection.PROBING, Objection.CLONE):
        assert gate.objection(1, site.nodes[1].host.identity.disk, clone) is objection
        site.wait(1)
    assert not site.nodes[4].host.suspension
