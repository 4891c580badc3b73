"""The simulator blames no correct node: it keeps to its fault model, ends its faults, and tells load from a loop."""

import pytest

from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.simulation.cluster import base
from ostraka.simulation.cluster.disk import SYNC_TIME
from ostraka.simulation.cluster.recoverability import Damage
from ostraka.simulation.cluster.world import LAST_NOTICE_DELAY, World
from ostraka.simulation.faults.data_loss import LostDisks
from ostraka.simulation.faults.faults import SlowDisks
from ostraka.simulation.trace import Arrived, Sent
from ostraka.storage.log import hard_state
from ostraka.transport.peers import wire

pytestmark = pytest.mark.medium


def started(faults=(), **options):
    world = World(1, nodes=3, clients=1, calls=1, faults=faults, **options)
    world.start()
    world.wait_until(lambda: world._all_know_the_leader() and world.data_nodes.are_registered(), "nodes are ready")
    return world


def test_damage_counts_until_its_repair_has_succeeded():
    """Otherwise the log may be damaged, too, and no member survives the loss of both copies of its hard state."""
    world = started()
    disk, limits = world.members[1].disk, world.damage_limits
    world.crash(1)
    disk.make_unreadable(hard_state.FILE, 0)
    limits.record(1, Damage.COPY)
    flush = hard_state.HardStates.flush

    def fail(states):
        disk.faults.failing_permille = 1000
        try:
            flush(states)
        finally:
            disk.faults.failing_permille = 0

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hard_state.HardStates, "flush", fail)
        world.wait_until(lambda: world.counts["a death"] > 1, "starts have failed")
    assert not limits.allows(1, Damage.LOG)
    world.wait_until(lambda: limits.allows(1, Damage.LOG), "copies are repaired")
    hard_state.read_hard_states(disk)


@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_frame_reaches_the_next_process_only_if_it_has_the_same_disk(loses_disk):
    """The sender has never accepted a connection of a process with another disk."""
    events = []
    world = started(sink=events.append)
    sender = next(filter(world.leads, world.nodes))
    member = world.members[sender % 3 + 1]
    if loses_disk:
        member.lose_disk()
        member.boot()
        world.run_for(0)
    member.crash()
    link = sender, member.node
    world.network.transmit_unaltered(link, wire.encode(wire.NoChunk(1, 1)))
    sent = [each for each in events if isinstance(each, Sent)][-1]
    member.boot()
    world.run_for(MILLISECOND)
    assert any(isinstance(each, Arrived) and each.id == sent.id for each in events) != loses_disk


@pytest.mark.parametrize("is_data_node", [False, True])
def test_after_the_faults_both_ends_know_that_their_link_is_open(is_data_node):
    """The notice of an open link may be lost, or overtake that of its break."""
    world = started(data_nodes=1)
    node = world.data_node_ids[0] if is_data_node else 2
    endpoint = world.members[node].endpoint
    world.network._notify((node, 1), up=False)
    world.wait_until(lambda: 1 not in endpoint.linked, "notices have arrived")
    world._end_faults()
    world.run_for(2 * LAST_NOTICE_DELAY)
    assert 1 in endpoint.linked


def test_a_member_dials_a_data_node_that_takes_their_link_for_broken():
    world = started(data_nodes=1)
    endpoint = world.members[world.data_node_ids[0]].endpoint
    world.network._notify((endpoint.node, 1), up=False)
    world.wait_until(lambda: 1 not in endpoint.linked, "notices have arrived")
    world.network.dial_again(1)
    world.run_for(LAST_NOTICE_DELAY)
    assert 1 in endpoint.linked


def test_a_lost_disk_returns_without_its_faults():
    world = World(1, nodes=3, clients=1, faults=[SlowDisks, LostDisks])
    world.start()
    member = world.members[1]
    disk = member.disk
    assert disk.faults.latency > SYNC_TIME
    member.lose_disk()
    world._end_faults()
    assert member.disk is disk and disk.faults.latency == SYNC_TIME


def test_the_events_of_successful_operations_are_no_endless_loop(monkeypatch):
    monkeypatch.setattr(base, "MAX_EVENTS", 10_000)
    world = World(1, nodes=3, workload="sharded-leases", faults=[])
    world.start()
    assert world.run_until(lambda: world.events > 15_000, 9 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0, MILLISECOND // 1000])
def test_an_endless_loop_is_found_beside_the_load(pause):
    world = World(1, nodes=1, workload="counter", faults=[])
    world.start()
    world.wait_until(lambda: world.operations, "clients were served")

    def loop():
        assert world.events < 2 * base.MAX_EVENTS, "it was not found"
        world.at(world.now + pause, loop)

    loop()
    with pytest.raises(AssertionError, match="endless loop"):
        world.run_for(5 * SECOND)
