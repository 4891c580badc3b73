"""Nodes that start from older copies, from empty disks, or twice."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database.cluster import catalog, lineage
from ostraka.errors import NotExecuted
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.node.handshake import clones
from ostraka.node.placement import placer
from ostraka.node.placement.findings import problems
from ostraka.transport.peers.wire import Rejection
from tests.seeds import with_engines
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.slow


GROUP = 2
MEMBERS = 1, 2, 3
SETTLING_TIME = 2  # Seconds in which all nodes apply a command, and act on it in their maintenance.


class Site(InspectedCluster):
    """Three members, the data nodes 4 and 5, and a keyspace with one replica."""

    def __init__(self, consensus="raft", version=c.COMMAND_VERSION, holder=4):
        super().__init__(consensus, version=version)
        self.join(4, 5)
        self.place("orders", holder)
        self.put(holder, b"k", b"1")

    def place(self, name, node):
        self.place_keyspace(((node,),), name=name)

    @property
    def placement(self):
        return self.nodes[1].default.query(c.ListPlacements()).groups[GROUP]

    def move(self, *nodes):
        assert self.do(c.BeginPlacement(GROUP, self.placement.version, nodes, "a test")) == c.Done()
        self.until(lambda: self.placement.nodes == nodes and not self.placement.is_changing)
        self.wait(SETTLING_TIME)

    def copies(self, *numbers):
        self.wait(SETTLING_TIME)
        return {each: self.copy_of(each) for each in numbers}

    def stop(self, *numbers):
        copies = self.copies(*numbers)
        for each in numbers:
            self.kill(each)
        return copies

    def restore(self, copies):
        """Restart the whole site, so that no node remembers how long the logs were."""
        self.start_all_from(self.stop(*self.nodes) | copies)
        self.wait(5)

    @contextmanager
    def slow_syncs(self):
        """A node that misses a fork may flush without end. If that took no time, the test would hang, and not fail."""
        for each in self.machines.values():
            each.machine.sync_time = 0.02
        yield
        for each in self.machines.values():
            each.machine.sync_time = 0

    def suspended(self):
        return {number for number, node in self.nodes.items() if node.host.suspension}

    def problems(self, number):
        return " ".join(each.what for each in self.nodes[number].host.problems.values())

    def has_replica(self, number):
        return len(self.nodes[number].host.log.hard_states.groups) > 1


@pytest.fixture(autouse=True)
def by_hand(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])


@pytest.mark.parametrize(("consensus", "new_keyspaces"), with_engines([0, 1, 4], multipaxos=4))
def test_members_from_older_copies_serve_and_delete_nothing_until_their_latest_disks_return(consensus, new_keyspaces):
    """With their new keyspaces, the members' history is a prefix, a shorter fork or a longer fork."""
    site = Site(consensus, holder=1)
    older = site.copies(*MEMBERS)
    site.move(5)
    site.put(5, b"k", b"2")
    latest, data_nodes = site.copies(*MEMBERS), site.stop(4, 5)
    site.restore(older)
    for number in range(new_keyspaces):
        site.place(f"other{number}", 2)
    with site.slow_syncs():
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
    for each in MEMBERS:
        site.machines[each].lose_disk()
    site.version = c.VERSION_13
    site.found(*MEMBERS)
    site.place("orders", 1)
    site.version = version
    site.restore(data_nodes)
    assert site.suspended() == {4, 5} and "are refused: n4, n5" in site.problems(1)
    assert site.get(1, b"k") is None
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
    gate, first = site.nodes[1].host.network.gate, site.nodes[4].host.network.gate.greeting()
    disk = site.nodes[4].host.identity.disk
    for _ in range(2):  # At the first probe, the linked process begins to call its own URL.
        assert gate.rejection(4, disk, replace(first, life=2, age=0)) is Rejection.PROBING
        site.wait(0.5)
    older = replace(first, life=2, age=first.age + 9 * SECOND, is_at_url=True)
    assert not gate.rejection(4, disk, older)
    for loser in (replace(older, is_at_url=False), replace(older, age=SECOND)):
        assert gate.rejection(4, disk, loser) is Rejection.CLONE
    assert "a clone of n4" in site.problems(1)
    site.machines[4].pause()  # As after a power cut, its connections stay open.
    assert gate.rejection(4, disk, replace(first, life=3, age=0)) is Rejection.PROBING
    site.wait(3)
    assert not gate.rejection(4, disk, replace(first, life=3, age=3 * SECOND)) and not site.problems(1)


def test_a_clone_with_changes_of_its_own_is_stopped_and_suspends_nothing():
    """A clone of the only member leads itself. As a mere stranger, it would go on serving the default keyspace."""
    site = Site()
    gate, first = site.nodes[4].host.network.gate, site.nodes[1].host.network.gate.greeting()
    clone = replace(first, life=2, age=0, is_at_url=False, lineage=replace(first.lineage, hash=1))
    for rejection in (Rejection.PROBING, Rejection.PROBING, Rejection.CLONE):
        assert gate.rejection(1, site.nodes[1].host.identity.disk, clone) is rejection
        site.wait(0.5)
    assert not site.nodes[4].host.suspension
