"""Two of three members start from older copies of their disks, and continue without the third."""

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Entry
from ostraka.node.divergence.forks import Eras
from tests.database.dict_table import DictTable
from tests.seeds import with_engines
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


FIRST_PUT = 25  # Its index. Each member that starts adds entries, but only the keys shall make a lineage longer.


def continue_from(cluster, images, keys, flushes=True):
    """Start members from these disks, and put keys. Returns the disks afterwards."""
    nodes = cluster.start_all_from(images)
    cluster.until(lambda: all(each.is_ready for each in nodes))
    leader = cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    while leader.default.applied < FIRST_PUT - 1:
        cluster.do(c.DeleteRange(b"none"))
    assert leader.default.applied == FIRST_PUT - 1
    for key in keys:
        cluster.do(c.Put(key.encode(), b""))
    cluster.wait(0.2)
    if flushes:
        cluster.flush()
    return {number: cluster.stop_and_copy(number) for number in images}


def keys_of(node):
    return "".join(each.key.decode() for each in node.default.query(c.Range(b"a", b"~")).kvs)


def serving(cluster, images):
    """The keys of each member that serves after a start from these disks."""
    cluster.start_all_from(images)
    cluster.wait(8)  # Several election timeouts.
    return {number: keys_of(node) for number, node in cluster.nodes.items() if not node.default.read_waiters.is_behind}


@pytest.mark.parametrize(("consensus", "later"), with_engines(["x", "xyz", "uvwxyz"], multipaxos="x"))
def test_the_member_with_another_lineage_serves_nothing_and_keeps_its_keys(consensus, later):
    cluster = InspectedCluster(consensus)
    old = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    newest = continue_from(cluster, old, "abc")
    forked = continue_from(cluster, {1: old[1], 2: old[2]}, later)
    assert serving(cluster, newest | forked) == {1: later, 2: later}
    assert keys_of(cluster.nodes[3]) == "abc"
    reports = [each.what for node in cluster.nodes.values() for each in node.host.problems.values()]
    assert reports and all("different lineages" in each and "side of n3 has no quorum" in each for each in reports)
    kept = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    assert serving(cluster, newest | {3: kept[3]}) == dict.fromkeys((1, 2, 3), "abc")


@pytest.mark.parametrize(("consensus", "later"), with_engines(["x", "xy", "xyz", "uvwxyz"], multipaxos="xyz"))
def test_a_member_applies_no_entry_of_a_lineage_whose_last_era_begins_later(consensus, later):
    cluster = InspectedCluster(consensus)
    old = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    newest = continue_from(cluster, old, "abc")
    forked = continue_from(cluster, {1: old[1], 2: old[2]}, later)
    serving(cluster, forked)
    cluster.do(c.Put(b"z", b""))
    assert set(serving(cluster, {3: newest[3]})) == {1, 2}
    assert keys_of(cluster.nodes[3]) == "abc"


@pytest.mark.slow
@pytest.mark.parametrize(("consensus", "later"), with_engines(["x", "xyz", "uvwxyz"], multipaxos="uvwxyz"))
def test_a_member_whose_log_has_another_lineage_in_the_same_epoch_serves_no_mixture(consensus, later):
    cluster = InspectedCluster(consensus)
    old = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    newest = continue_from(cluster, old, "abc", flushes=False)
    serving(cluster, continue_from(cluster, {1: old[1], 2: old[2]}, later))
    cluster.do(c.Put(b"z", b""))
    assert len(set(serving(cluster, {3: newest[3]}).values())) == 1
    again = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    assert len(set(serving(cluster, again).values())) == 1


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_no_snapshot_of_another_lineage_replaces_a_state(consensus, monkeypatch):
    monkeypatch.setattr(Eras, "earlier_for", lambda eras, receivers: ())  # Like release 0.4.0.
    cluster = InspectedCluster(consensus, tail=1)
    old = {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}
    newest = continue_from(cluster, old, "abc")
    forked = continue_from(cluster, {1: old[1], 2: old[2]}, "uvwxyz")
    assert set(serving(cluster, forked)) == {1, 2}  # Their era begins after the last entry of the third.
    for _ in range(20):
        cluster.do(c.Put(b"z", b""))
        cluster.flush()
        cluster.wait(0.1)
    assert set(serving(cluster, {3: newest[3]})) == {1, 2}
    assert keys_of(cluster.nodes[3]) == "abc"
    assert "different lineages" in str([node.host.problems for node in cluster.nodes.values()])
    pulled = cluster.nodes[3].default.snapshots.pulled_chunks
    cluster.wait(60)
    assert cluster.nodes[3].default.snapshots.pulled_chunks == pulled, "it pulls the snapshot again and again"


@pytest.mark.slow
def test_earlier_eras_are_sent_only_to_a_process_that_may_be_behind():
    cluster = InspectedCluster()
    serving(cluster, continue_from(cluster, {number: cluster.stop_and_copy(number) for number in (1, 2, 3)}, "a"))
    leader, *others = sorted(cluster.nodes, key=lambda number: cluster.nodes[number].default.role != "leader")
    eras = cluster.nodes[leader].default.eras
    assert eras.earlier_for(tuple(others)) == ()
    cluster.nodes[leader].host.links.link_up(others[0])
    assert eras.earlier_for(tuple(others)) and eras.earlier_for((others[1],)) == ()


def test_eras_are_forgotten_if_an_earlier_release_has_applied_entries():
    eras, table = Eras(), DictTable()
    eras.note(Entry(1, 1, 0), 0)
    eras.save(table, 5)
    eras.load(table, 5)
    assert eras.last is not None
    eras.load(table, 6)
    assert eras.last is None
