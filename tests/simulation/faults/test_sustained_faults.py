"""One sick node does not slow the cluster, and equally slow nodes move nothing. `oracles.service` has the bounds.

The part `lasting-faults` of `make soak` tries all faults with all engines.
"""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database.commands import Put, encode
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.health import Condition
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.fault_plan import parse_fault
from ostraka.simulation.faults.sustained import SickDisk
from ostraka.simulation.oracles.service import ServiceOracle

pytestmark = pytest.mark.slow


def run(fault, engine="raft", data_nodes=0):
    nodes, faults = 4 if engine == "pbft" else 3, [parse_fault(fault)]
    world = World(0, consensus=ENGINES[engine], nodes=nodes, data_nodes=data_nodes, workload="service", faults=faults)
    world.run()


def test_a_follower_with_a_hung_disk_refuses_calls_and_is_reported():
    run("hung-disk:2")


def test_a_leader_with_a_full_disk_stops_no_puts():
    run("filled-disk")


def test_a_node_stays_stalled_while_each_of_its_syncs_takes_long():
    conditions = []

    class SteadyDisk(SickDisk):
        stalls = True

        def inject_at(self, world, node):
            health = world.members[node].host.health
            world.members[node].disk.faults.latency = 2500 * MILLISECOND
            health.on_changed.append(lambda: conditions.append(health.condition))

    World(0, nodes=3, workload="service", faults=[SteadyDisk]).run()
    assert conditions.count(Condition.STALLED) == 1, conditions


def test_a_leader_whose_syncs_take_long_stays_after_the_loss_of_another_member(request):
    world = World(0, nodes=3, workload="service", faults=[], settings=Settings())
    request.addfinalizer(world.workload.abandon)
    world.start()
    world.run_for(4 * SECOND)
    [leader] = filter(world.leads, world.nodes)
    group = world.members[leader].group
    epoch = group.epoch
    world.boot = lambda node: None
    world.crash(next(each for each in world.nodes if each != leader))
    world.members[leader].disk.faults.added_latency = 2500 * MILLISECOND
    for _ in range(8):
        group.propose(Request(encode(Put(b"k"))), lambda reply, error: None)
        world.run_for(SECOND)
    assert (group.role, group.epoch) == ("leader", epoch)
    world.members[leader].disk.stall()  # The lost member may only be cut off from this one, so the wait has an end.
    world.run_for(10 * SECOND)
    assert group.role != "leader"


def test_a_node_that_pauses_again_and_again_gets_no_leadership_back():
    run("stuttering-node", "multipaxos")


def test_the_ledgers_leader_with_a_slow_disk_hands_over():
    run("sick-disk", data_nodes=3)


def test_a_leader_that_runs_a_tenth_of_the_time_hands_over():
    run("throttled-node")


def test_a_primary_that_runs_a_tenth_of_the_time_is_replaced():
    run("throttled-node", "pbft")


def test_no_leader_changes_if_all_disks_hang_together():
    run("stuttering-disks")


def test_no_leader_of_multipaxos_changes_if_all_disks_hang_together():
    run("stuttering-disks", "multipaxos")


def judge_leaders(leaders, victim=None, priority=lambda node, leader: node, has_transfers=True):
    """Judge a group that has these successive leaders during the fault. Without a victim, all nodes are slow."""
    world = SimpleNamespace(members={}, faults_ended=False, now=SECOND)
    world.consensus, world.network = ENGINES["raft"], SimpleNamespace(sent_bytes={})
    judge, nodes, health = ServiceOracle(world), range(1, 6), SimpleNamespace(condition=Condition.HEALTHY)
    for epoch, leader in enumerate(leaders, 1):
        for node in nodes:
            group = SimpleNamespace(id=5, epoch=epoch, can_transfer_leadership=has_transfers)
            group.role = "leader" if node == leader else "follower"
            group.engine = SimpleNamespace(settings=Settings(priority=priority(node, leader)))
            world.members[node] = SimpleNamespace(host=SimpleNamespace(groups={5: group}, health=health))
            judge.observe(node)
    judge.verdict(SimpleNamespace(began=0, victims=[victim] if victim else nodes, hits_all=not victim, hits_disks=True))


@pytest.mark.parametrize(
    ("leaders", "victim"),
    [([1], None), ([1, 5], None), ([1, 3, 5], None), ([5, 1, 3, 4], 5), ([5, 1, 4, 5], 5)],
    ids=str,
)
def test_a_leadership_may_climb_to_the_highest_priority(leaders, victim):
    judge_leaders(leaders, victim)


@pytest.mark.parametrize(
    ("leaders", "victim", "count"),
    [([5, 5], None, 1), ([5, 1], None, 1), ([5, 1, 5], None, 1), ([5, 4, 5, 4], 5, 3), ([5, 4, 1, 4, 1], 5, 3)],
    ids=str,
)
def test_any_other_new_leader_counts(leaders, victim, count):
    with pytest.raises(AssertionError, match=f"group 5 has had {count} new leaders"):
        judge_leaders(leaders, victim)


@pytest.mark.parametrize(
    "options",
    [
        pytest.param({"priority": lambda node, leader: 0}, id="equal priorities"),
        pytest.param({"priority": lambda node, leader: node if node == leader else 0}, id="a new preference"),
        pytest.param({"has_transfers": False}, id="PBFT ignores priorities"),
    ],
)
def test_a_new_leader_counts_unless_its_first_priority_explains_it(options):
    with pytest.raises(AssertionError, match="group 5 has had 1 new leaders"):
        judge_leaders([1, 2], **options)


def test_no_node_blames_itself_if_all_pause_together():
    run("stuttering-nodes")


def test_pbft_keeps_its_primary_and_its_locks_if_all_disks_are_slow():
    run("sick-disks", "pbft")


def test_nodes_without_replicas_wait_for_groups_on_slow_disks():
    run("sick-disks", data_nodes=3)


def test_a_node_catches_up_over_a_thin_link_while_the_others_serve():
    run("thin-link:2")


@pytest.mark.parametrize(
    ("engine", "members", "limit"),
    [("raft", 3, 4_000_000), ("raft", 7, 4_000_000), ("pbft", 4, 4_000_000), ("pbft", 7, 4_750_000)],
)
def test_only_the_votes_of_pbft_raise_the_limit_of_received_bytes(engine, members, limit):
    world = World(0, consensus=ENGINES[engine], nodes=members)
    judge, fault = ServiceOracle(world), SimpleNamespace(victims=(1,), hits_all=False)
    world.network.sent_bytes[2, 1] = limit
    judge.verdict(fault)
    world.network.sent_bytes[3, 1] = 1
    with pytest.raises(AssertionError, match=f"n1 was sent {limit + 1} bytes"):
        judge.verdict(fault)
