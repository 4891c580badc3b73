"""A node notes the end of its log, and recovers a log that ends earlier."""

from __future__ import annotations

import time
from itertools import count

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.errors import Corruption, OstrakaError
from ostraka.model import effects
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.recoverability import Damage
from ostraka.simulation.cluster.world import World
from tests.node.scripted import Note, Scene
from tests.virtual.cluster import until, virtual_cluster

SEGMENT = "wal-0000000000000001"


def save(scene, index):
    """Make an entry durable. Returns the log's size before it."""
    size = len(scene.disk.files[SEGMENT])
    scene.does(effects.Save(index, (Note("entry", index),)))
    while scene.disk.waiting:
        scene.disk.finish()
        scene.clock.run()
    return size


def shortened(scene):
    size = save(scene, 1)
    scene.host.stop()
    del scene.disk.files[SEGMENT][size:]
    return scene.disk


def test_a_stop_notes_the_last_record():
    assert "the log ends here" in Scene(shortened(Scene())).group.log_damage


def test_a_running_node_notes_the_end_within_a_second():
    scene = Scene()
    size = save(scene, 1)
    scene.clock.advance(SECOND)
    del scene.disk.files[SEGMENT][size:]
    assert "the log ends here" in Scene(scene.disk).group.log_damage


def test_a_record_whose_sync_has_not_ended_may_be_lost():
    scene = Scene()
    save(scene, 1)
    size = len(scene.disk.files[SEGMENT])
    scene.does(effects.Save(2, (Note("entry", 2),)))
    scene.host.stop()
    del scene.disk.files[SEGMENT][size:]
    assert not Scene(scene.disk).group.log_damage


def test_an_idle_node_writes_no_note():
    scene = Scene()
    save(scene, 1)
    scene.clock.advance(SECOND)
    del scene.disk.files["log-end"]
    for second in range(2, 10):
        scene.disk.finish()
        scene.clock.advance(second * SECOND)
    scene.host.stop()
    assert "log-end" not in scene.disk.files


def test_a_recovered_log_is_checked_too():
    scene = Scene(shortened(Scene()))
    scene.engine.still_recovering_log = False
    scene.does(effects.Save(1, (Note("recovered"),)))
    save(scene, 2)
    scene = Scene(scene.disk)
    assert not scene.group.log_damage
    assert "the log ends here" in Scene(shortened(scene)).group.log_damage


def test_a_copy_that_also_lacks_the_hard_state_is_refused():
    disk = shortened(Scene())
    del disk.files["hard-state"]
    with pytest.raises(Corruption, match=r"the log ends here.*hard-state is missing"):
        Scene(disk)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_a_shortened_log_and_a_lagging_member_are_no_quorum(engine, tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        intact, damaged, lagging = cluster.found(3, f"--consensus={engine}")
        cluster.run("keyspace", "create", "orders", "--sharded")
        lagging.stop()
        for keyspace in ("", "orders"):
            cluster.client(intact, keyspace=keyspace).put("key", "acknowledged")
        time.sleep(1.5)
        intact.kill()
        damaged.kill()
        segment = damaged.data / SEGMENT
        segment.write_bytes(segment.read_bytes().partition(b"acknowledged")[0])

        damaged.start()
        lagging.start()
        time.sleep(5)  # Enough for an election.
        clients = [cluster.client(lagging, keyspace=each) for each in ("", "orders")]
        for client in clients:
            with pytest.raises(OstrakaError):
                client.get("key")
        cluster.start()
        assert until(lambda: [each.get("key").value for each in clients]) == [b"acknowledged"] * 2


def cut_log(world, node):
    """Crash a node, and let it lose the second half of its log."""
    world.crash(node)
    world.damage_limits.record(node, Damage.LOG)
    disk = world.members[node].disk
    image, names = disk.image(), disk.durable_names("wal-")
    middle, *later = names[(len(names) - 1) // 2 :]
    size, data = image[middle]
    image[middle] = size, data[: len(data.rstrip(b"\0")) // 2]
    disk.restore({name: each for name, each in image.items() if name not in later})


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_the_loss_is_known_without_peers_after_a_crash_at_any_step_of_the_start(engine):
    world = World(1, consensus=ENGINES[engine], nodes=4 if engine == "pbft" else 3, clients=1, faults=[])
    world.start()
    world.wait_until(lambda: (group := world.members[1].group) and group.applied > 10, "entries are applied")
    world.network.cut([(a, b) for a in world.nodes for b in world.nodes if a != b])
    world.run_for(SECOND // 10)
    member = world.members[1]
    member.disk.faults.torn = True
    cut_log(world, 1)
    image = member.image()
    for step in count(1):
        world.crash(1)
        member.restore(image)
        member.boot()
        member.computer.effects_until_crash = step
        world.run_for(0)
        has_crashed = member.group is None
        member.computer.effects_until_crash = 0
        member.boot()
        world.run_for(0)
        assert "the log ends here" in member.group.log_damage
        if not has_crashed:
            break
    assert step > 20
    world.network.heal()
    world.wait_until(lambda: not member.group.log_damage, "logs are recovered")
