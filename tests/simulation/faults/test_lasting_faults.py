"""One sick node does not slow the cluster, and equally slow nodes move nothing. `judges.service` has the bounds.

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
from ostraka.node.health import Condition
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.fault_plan import parse_fault
from ostraka.simulation.faults.lasting import SickDisk
from ostraka.simulation.judges.service import ServiceJudge


def run(fault, engine="raft", data_nodes=0):
    nodes, faults = 4 if engine == "pbft" else 3, [parse_fault(fault)]
    world = World(0, consensus=ENGINES[engine], nodes=nodes, data_nodes=data_nodes, workload="service", faults=faults)
    world.run()


def test_a_follower_with_a_hung_disk_refuses_calls_and_is_reported():
    run("hung-disk:2")


def test_a_node_stays_stalled_while_each_of_its_syncs_takes_long():
    conditions = []

    class SteadyDisk(SickDisk):
        stalls = True

        def afflict(self, world, node):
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


def judge_leaders(priorities, added_at):
    """Judge a group whose successive leaders have these priorities. All nodes are slow from the first second on."""
    group = SimpleNamespace(id=5, role="leader")
    host = SimpleNamespace(groups={5: group}, health=SimpleNamespace(condition=Condition.HEALTHY))
    world = SimpleNamespace(members={1: SimpleNamespace(host=host)}, faults_ended=False, now=added_at)
    judge = ServiceJudge(world)
    for epoch, priority in enumerate(priorities, 1):
        group.epoch, group.engine = epoch, SimpleNamespace(settings=Settings(priority=priority))
        judge.observe(1)
        world.now += 2 * SECOND
    judge.verdict(SimpleNamespace(began=SECOND, victims=(), hits_all=True, hits_disks=True))


@pytest.mark.parametrize("priorities", [[0], [7], [0, 7]], ids=str)
def test_a_group_that_is_added_during_a_fault_may_find_its_preferred_leader(priorities):
    judge_leaders(priorities, added_at=2 * SECOND)


@pytest.mark.parametrize("priorities", [[0, 0], [7, 7], [7, 0], [7, 8], [0, 0, 7], [0, 7, 0], [0, 7, 8]], ids=str)
def test_any_other_new_leader_of_an_added_group_is_a_change(priorities):
    with pytest.raises(AssertionError, match=f"group 5 has had {len(priorities) - 1} new leaders"):
        judge_leaders(priorities, added_at=2 * SECOND)


def test_an_older_group_may_not_even_change_to_its_preferred_leader():
    with pytest.raises(AssertionError, match="group 5 has had 1 new leaders"):
        judge_leaders([0, 7], added_at=0)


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
    judge, fault = ServiceJudge(world), SimpleNamespace(victims=(1,), hits_all=False)
    world.network.sent_bytes[2, 1] = limit
    judge.verdict(fault)
    world.network.sent_bytes[3, 1] = 1
    with pytest.raises(AssertionError, match=f"n1 was sent {limit + 1} bytes"):
        judge.verdict(fault)
