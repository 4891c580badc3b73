"""The life of placed replicas on five members: they are added, removed, and added again."""

from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from ostraka.consensus.multipaxos.messages import Canvass
from ostraka.database import commands as c
from ostraka.errors import MembersChanged, Overloaded
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Members
from ostraka.node.basics.health import Condition
from ostraka.node.durable_log import MAX_SEGMENTS
from ostraka.node.links import LEAVE_DELAY
from ostraka.node.placement import placer, reports
from ostraka.node.placement.findings import problems
from ostraka.node.snapshots import group_snapshots
from ostraka.server.tasks.member_lifecycle import was_removed
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.transport.peers import wire
from tests.node.placement.reported_space import report_space
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


GROUP = 2
EVERYONE = (1, 2, 3, 4, 5)


class Five(InspectedCluster):
    """Five members with one placed group."""

    def __init__(self, *flags, **options):
        super().__init__(*flags, members=5, **options)

    @property
    def planner(self):
        return self.until(lambda: self.leader(DEFAULT_GROUP))

    @property
    def placement(self):
        return self.planner.default.query(c.ListPlacements()).groups[GROUP]

    def place(self, *nodes):
        self.do(c.CreatePlacedKeyspace("orders", (), len(nodes), (nodes,)))
        self.settle()
        self.put(nodes[0], b"k", b"1")
        return self

    def begin(self, *nodes):
        assert self.do(c.BeginPlacement(GROUP, self.placement.version, nodes, "a test")) == c.Done()

    def move(self, *nodes):
        self.begin(*nodes)
        self.settle()

    def holders(self):
        return {number for number, node in self.nodes.items() if GROUP in node.host.groups}

    def settle(self):
        self.until(lambda: not self.placement.is_changing and self.holders() == {*self.placement.nodes})
        self.until(lambda: self.leader(GROUP) is self.nodes[self.placement.leader])


def is_of_group(frame):
    return getattr(frame, "group", None) == GROUP


def is_canvass(frame):
    with suppress(msgspec.ValidationError):
        return isinstance(msgspec.msgpack.decode(frame.message, type=Canvass), Canvass)
    return False


@pytest.fixture
def by_hand(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])


@pytest.fixture(params=["raft", "multipaxos"])
def cluster(request):
    return Five(request.param)


@pytest.mark.slow
def test_a_group_moves_away_and_back_and_survives_restarts(cluster, by_hand):
    cluster.place(1, 2, 3).move(4, 5, 3)
    assert not cluster.nodes[1].has_rows(GROUP)
    assert GROUP not in cluster.nodes[1].host.log.log_ids()
    cluster.put(4, b"k", b"2")
    cluster.move(1)
    for number in EVERYONE:
        cluster.restart(number)
    cluster.settle()
    assert cluster.get(1, b"k") == b"2"


def test_a_replica_that_comes_back_gives_no_vote_to_a_stale_one(cluster, by_hand):
    """For node 1, the voters are still 1, 2 and 3. The new replica on node 2 is empty, and would elect anybody."""
    cluster.place(3, 1, 2).kill(1)
    cluster.move(3, 4, 5)
    asked = []

    def is_lost(sender, to, frame):
        if is_of_group(frame) and {sender, to} == {1, 2}:
            if sender == 1 or not is_canvass(frame):  # The empty replica may ask, too. It must never answer.
                asked.append(sender)
            return False
        return 1 in (sender, to) or (is_of_group(frame) and 2 in (sender, to))

    cluster.frames.lose = is_lost
    cluster.begin(3, 4, 2)
    cluster.until(lambda: 2 in cluster.holders())
    replica = cluster.start(1).host.groups[GROUP]
    cluster.wait(5)
    assert set(asked) == {1} and replica.role != "leader"
    cluster.frames.heal()
    cluster.settle()
    assert cluster.holders() == {2, 3, 4}, "node 1 learns from the catalog that its replica is removed"


def test_a_node_that_has_missed_its_removal_begins_the_next_replica_from_nothing(cluster, by_hand):
    cluster.place(3, 1, 2).kill(1)
    cluster.move(3, 2, 4)
    cluster.begin(1, 2, 3)
    node = cluster.start(1)
    cluster.settle()
    assert node.host.groups[GROUP].ids.since and GROUP not in node.host.log.log_ids()
    assert cluster.get(1, b"k") == b"1"


def test_a_node_that_lost_its_table_does_not_open_a_deleted_replica(by_hand):
    cluster = Five().place(3, 1, 2)
    cluster.restart(1)
    old = Path(cluster.copy_of(1))  # A replay of the default group's log goes through the state of this table.
    cluster.move(3, 2, 4)
    cluster.wait(1)
    down = cluster.kill(1)
    down.lose_table()
    (old / STORE_DIRECTORY).rename(down.data / STORE_DIRECTORY)
    node = cluster.start(1)
    assert GROUP not in node.host.groups
    cluster.until(lambda: node.keyspaces.get("orders"))
    assert GROUP not in node.host.groups and not node.has_rows(GROUP)


def test_a_replica_leaves_only_after_the_new_one_has_caught_up(cluster, by_hand):
    cluster.place(1, 2, 3).kill(4)
    cluster.begin(1, 2, 4)
    cluster.wait(4)
    assert cluster.leader(GROUP).host.groups[GROUP].status().members == Members((1, 2, 3), (4,))
    assert cluster.holders() == {1, 2, 3}
    cluster.move(1, 2, 3)
    assert cluster.leader(GROUP).host.groups[GROUP].status().members == Members((1, 2, 3))


def test_a_leader_that_is_cut_off_from_the_catalog_changes_nothing(by_hand, monkeypatch):
    cluster = Five().place(1, 2, 3)
    monkeypatch.setattr(cluster.nodes[1].default, "read_index", lambda ready: ready(MembersChanged("no leader")))
    cluster.begin(1, 2, 4)
    cluster.wait(3)
    assert cluster.nodes[1].host.groups[GROUP].status().members == Members((1, 2, 3))


@pytest.mark.slow
def test_a_move_copies_at_a_limited_speed_and_frees_the_log(by_hand, monkeypatch):
    monkeypatch.setattr(group_snapshots, "MOVE_BYTES_PER_SECOND", 4000)
    cluster = Five(tail=1, chunk_bytes=1000, flush_bytes=1, segment_size=2000)
    cluster.place(1, 2, 3)
    for number in range(20):
        cluster.put(1, b"%d" % number, bytes(1000))
    cluster.wait(2)
    began = cluster.now
    monkeypatch.setattr(reports, "STALLED_TIMEOUTS", 4)
    cluster.move(1, 2, 4)
    assert cluster.now - began > 5 * SECOND and not findings(cluster), "a slow copy has not stalled"
    log_id = cluster.nodes[4].host.groups[GROUP].log_id
    for _ in range(20):
        cluster.do(c.Put(b"k", bytes(1000)))
    cluster.wait(3)
    assert not cluster.nodes[3].host.log.wal.holders(3) and log_id not in cluster.nodes[4].host.log.wal.holders(3)


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_a_group_without_a_quorum_keeps_no_old_segments_of_the_log(consensus, by_hand):
    cluster = Five(consensus, tail=1, flush_interval=SECOND, segment_size=2000)
    cluster.place(1, 4).kill(4)
    keyspace = cluster.nodes[1].keyspaces.get("orders")
    keyspace.run(keyspace.coordinator.execute(c.Put(b"k", b"undecided")), lambda result, error: None)
    for _ in range(2 * MAX_SEGMENTS):
        cluster.do(c.Put(b"k", bytes(2000)))
    cluster.wait(3)
    assert len(cluster.nodes[1].segments()) <= MAX_SEGMENTS + 2
    cluster.restart(1)
    cluster.start(4)
    cluster.settle()
    assert cluster.get(1, b"k") == b"undecided"


def test_only_the_catalog_creates_a_replica(by_hand):
    cluster, arrived = Five().place(1, 2, 3), []
    target = 5 if cluster.planner is cluster.nodes[4] else 4  # The planner must go on hearing the others.
    cluster.frames.lose = lambda sender, to, frame: to == target and not is_of_group(frame)
    cluster.frames.observe = lambda sender, to, frame: is_of_group(frame) and arrived.append(to)
    cluster.begin(1, 2, target)
    cluster.wait(3)
    assert target in arrived and target not in cluster.holders()
    cluster.frames.heal()
    cluster.settle()


def test_a_restart_moves_nothing_but_a_dead_node_is_replaced():
    cluster = Five("raft", "--repair-after=12s").place(1, 2, 3)
    before = cluster.placement
    cluster.kill(3)
    cluster.wait(10)
    assert cluster.placement == before
    cluster.until(lambda: 3 not in cluster.placement.nodes)
    assert len(cluster.holders()) == 3


@pytest.mark.slow
def test_a_node_that_stays_stalled_is_replaced_but_a_slow_one_is_not():
    cluster = Five("raft", "--repair-after=12s").place(1, 2, 3)
    before, health = cluster.placement, cluster.nodes[3].host.health
    cluster.nodes[3].server.monitor.health.tick = lambda now, due: None  # It would find the node healthy.
    health.enter(Condition.SLOW_DISK)
    cluster.wait(15)
    health.enter(Condition.STALLED)
    cluster.wait(10)
    assert cluster.placement == before
    cluster.until(lambda: 3 not in cluster.placement.nodes)
    assert len(cluster.placement.nodes) == 3


@pytest.mark.slow
def test_a_keyspace_has_a_replica_on_every_member_until_it_gets_a_number(cluster):
    cluster.create(data_groups=1)
    cluster.put(1, b"k", b"1")
    assert cluster.holders() == {*EVERYONE}
    for replicas in (1, 3):
        assert cluster.do(c.SetReplicas("orders", replicas, EVERYONE)) == c.Done()
        cluster.until(lambda wanted=replicas: len(cluster.placement.nodes) == wanted)
        cluster.settle()
        assert cluster.get(cluster.placement.leader, b"k") == b"1"


@pytest.mark.slow
def test_a_removed_member_is_replaced_at_once(cluster):
    cluster.place(1, 2, 3)
    cluster.change_members(Members((2, 3, 4, 5)))
    assert not was_removed(cluster.nodes[5].host, cluster.nodes[5].default, 1)
    cluster.until(lambda: was_removed(cluster.nodes[5].host, cluster.nodes[5].default, 1))
    cluster.kill(1)
    cluster.settle()
    assert len(cluster.holders()) == 3


def test_a_removed_member_does_not_stay_for_a_replica_that_never_became_a_voter(by_hand, monkeypatch):
    cluster = Five().place(1, 2, 3)
    leader, node = cluster.nodes[1].host.groups[GROUP], cluster.nodes[4]
    change = leader.change_replicas
    monkeypatch.setattr(leader, "change_replicas", lambda members, done: members.learners and change(members, done))
    cluster.begin(1, 2, 4)
    cluster.until(lambda: 4 in cluster.holders() and node.host.groups[GROUP].status().members.learners)
    node.host.links.leave_when_unneeded()
    cluster.wait(LEAVE_DELAY / SECOND + 1)
    assert "was removed" in str(node.failures[0])


def test_members_that_missed_the_end_of_their_group_do_not_keep_each_other_running(by_hand):
    cluster = Five().place(4, 5, 3)
    for number in (1, 2, 3):  # These refuse the others, after a deletion of the keyspace and two removals.
        cluster.kill(number)
    nodes = list(cluster.nodes.values())
    for node in nodes:
        node.host.links.leave_when_unneeded()
    cluster.wait(2 * LEAVE_DELAY / SECOND)
    for node in nodes:
        assert not node.failures
        node.host.links.expelled()
    cluster.wait(LEAVE_DELAY / SECOND + 1)
    for node in nodes:
        assert "was removed" in str(node.failures[0])


@pytest.mark.slow
def test_a_removed_member_hands_its_group_to_the_last_one(cluster):
    cluster.change_members(Members((1, 2)))
    for number in (3, 4, 5):
        cluster.kill(number)
    assert cluster.planner.number < 3
    cluster.place(2, 1)
    cluster.change_members(Members((1,)))
    cluster.until(lambda: was_removed(cluster.nodes[1].host, cluster.nodes[1].default, 2))
    cluster.kill(2)
    assert cluster.get(1, b"k") == b"1"


@pytest.mark.slow
def test_the_space_of_a_deleted_replica_is_returned_once_the_disk_has_room_for_that(by_hand):
    cluster, results = Five().place(1), [None, Overloaded("no room")]
    cluster.nodes[1].store.compact = lambda done: done(results.pop())
    cluster.move(2)
    assert cluster.until(lambda: not results)


def test_the_member_with_the_only_replica_must_be_drained_first():
    cluster, answers = Five().place(4), []
    cluster.planner.default.change_members(Members((1, 2, 3, 5)), answers.append)
    assert "ostraka node drain" in str(cluster.until(lambda: answers)[0])
    cluster.do(c.SetNodeState(4, c.NodeState.DRAINING))
    cluster.until(lambda: 4 not in cluster.holders())
    cluster.change_members(Members((1, 2, 3, 5)))
    cluster.settle()
    assert cluster.get(cluster.placement.leader, b"k") == b"1"


def test_full_nodes_stop_only_keyspaces_that_depend_on_them(by_hand):
    cluster = Five().place(1, 2, 3)
    keyspaces = cluster.planner.keyspaces
    cases = ((4, 5), (4,), False), ((1,), (), True), ((), (1,), False), ((), (1, 4, 5), True), ((), (0,), True)
    for full, alarmed, refuses in cases:
        cluster.do(c.SetFullNodes(full))
        cluster.wait(0.01)
        assert keyspaces.placer.lacks_space(keyspaces.known()[0], alarmed) == refuses


def test_an_empty_replica_on_the_node_of_a_founder_serves_no_step(by_hand):
    cluster = Five().place(1)
    cluster.move(2)
    cluster.frames.lose = lambda sender, to, frame: isinstance(frame, wire.ReplicaMessage)
    cluster.begin(1)
    cluster.until(lambda: 1 in cluster.holders())
    assert cluster.get(1, b"k") == b"1"


def refusal_of_members(cluster, *members):
    answers = []
    cluster.planner.default.change_members(Members(members), answers.append)
    return str(cluster.until(lambda: answers)[0] or "")


def test_members_are_replaced_no_faster_than_their_replicas(by_hand):
    cluster = Five().place(1, 2)
    assert "ostraka node drain" in refusal_of_members(cluster, 1, 3, 4, 5)
    cluster.begin(1, 2, 3)
    cluster.settle()
    assert not refusal_of_members(cluster, 1, 3, 4, 5)


def test_a_member_stays_while_a_group_has_no_quorum_without_it(by_hand):
    cluster = Five().place(1, 2, 3)
    cluster.kill(3)
    cluster.wait(6)
    assert "ostraka node drain" in refusal_of_members(cluster, 1, 3, 4, 5)
    assert not refusal_of_members(cluster, 1, 2, 4, 5)


def test_a_member_stays_while_a_group_needs_another_of_its_processes(by_hand):
    cluster = Five()
    cluster.join(7, machine=2)
    assert "further processes n7" in refusal_of_members(cluster, 1, 3, 4, 5)
    assert "ostraka node drain" in refusal_of_members(cluster.place(7), 1, 3, 4, 5)


def test_a_group_may_have_fewer_replicas_than_the_quorum_of_the_members_assumes(by_hand):
    cluster = Five("multipaxos", "--phase2-quorum=2").place(1)
    cluster.move(2, 3, 4)
    cluster.move(5)
    assert cluster.get(5, b"k") == b"1"


def test_a_data_node_is_no_member_before_its_first_catalog():
    """Otherwise it would raise the alarm for a full disk, which stops all puts, and never clear it."""
    cluster = InspectedCluster(members=1)
    cluster.frames.cut((1,), (7,))
    cluster.add_data_node(7)
    node = cluster.start(7)
    cluster.wait(1)
    assert not node.default.query(c.FindNode(7)) and not node.keyspaces.is_member


def findings(cluster):
    return [each.what for each in problems(cluster.planner.keyspaces.placer.overview())]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("consensus", "first", "nodes"), [("raft", 1, (4,)), ("multipaxos", 4, (4,)), ("raft", 4, (4, 5))]
)
def test_a_log_that_no_other_replicas_can_repair_stops_only_its_keyspace(by_hand, consensus, first, nodes):
    cluster = Five(consensus).place(first)
    cluster.move(*nodes)
    cluster.kill(4).erase_log()
    node = cluster.start(4)
    cluster.wait(12)
    assert findings(cluster) == ["the keyspace orders has too few replicas to repair the log of n4"]
    assert not node.failures and not node.default.log_damage and not cluster.leader(GROUP)
    cluster.do(c.DeleteClosedKeyspace("orders", 1, 0))
    cluster.until(lambda: not cluster.holders() and not findings(cluster))


@pytest.mark.slow
def test_a_move_without_progress_is_given_up_for_another_target(monkeypatch):
    cluster = Five().place(1)
    cluster.frames.lose = lambda sender, to, frame: to == 2 and is_of_group(frame)
    monkeypatch.setattr(reports, "STALLED_TIMEOUTS", 3)
    cluster.do(c.SetNodeState(1, c.NodeState.DRAINING))
    cluster.until(lambda: cluster.holders() == {3})
    assert findings(cluster) == ["a move to n2 has made no progress, and is tried again later"]
    assert cluster.get(3, b"k") == b"1"


@pytest.mark.slow
@pytest.mark.parametrize("returning", [4, 5])
@pytest.mark.parametrize("target_drains", [False, True])
def test_a_group_that_lost_its_quorum_in_a_move_needs_any_one_replica_back(
    cluster, monkeypatch, returning, target_drains
):
    """If the move were canceled in favor of 1 and 4, the group would elect a leader with 5, and then wait for 4."""
    monkeypatch.setattr(reports, "STALLED_TIMEOUTS", 3)
    cluster.place(1, 4, 5)
    for number in (4, 5):
        cluster.kill(number)
    cluster.begin(1, 4, 2)
    if target_drains:
        cluster.do(c.SetNodeState(2, c.NodeState.DRAINING))
    cluster.wait(8)
    assert findings(cluster)[0] == "there is no quorum in the keyspace orders"
    monkeypatch.setattr(placer, "plan", lambda overview: [])  # The group may be faster than the planner.
    cluster.start(returning)
    cluster.until(lambda: not cluster.placement.is_changing)
    cluster.put(1, b"k", b"2")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "is_removed", "detail"),
    [((1, 5), True, " without the removed nodes"), ((5, 1), True, " without the removed nodes"), ((5, 1), False, "")],
)
def test_an_empty_replacement_does_not_hide_the_loss_of_a_quorum(by_hand, nodes, is_removed, detail):
    cluster = Five().place(*nodes)
    cluster.kill(5)
    cluster.wait(6)
    if is_removed:
        cluster.change_members(Members((1, 2, 3, 4)))
    cluster.begin(1, 2)
    cluster.wait(3)
    assert findings(cluster)[0] == f"there is no quorum in the keyspace orders{detail}"


@pytest.mark.slow
def test_a_replica_that_fills_a_node_unexpectedly_does_not_move_back(monkeypatch):
    cluster = Five()
    cluster.do(c.CreatePlacedKeyspace("orders", (), 1, ((1,), (2,), (2,), (3,), (4,), (5,))))
    small = cluster.nodes[1]
    report_space(monkeypatch, small, lambda: (10**6, 0) if len(small.host.groups) > 1 else (0, 10**6))
    cluster.until(lambda: 1 not in cluster.placement.nodes)
    settled = cluster.planner.default.query(c.ListPlacements())
    cluster.wait(6)
    assert cluster.planner.default.query(c.ListPlacements()).groups == settled.groups
