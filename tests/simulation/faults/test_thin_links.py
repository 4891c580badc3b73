"""Transfers follow the link: they fill it, send little twice, and leave room for heartbeats."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.pbft import PBFT
from ostraka.consensus.raft import RAFT
from ostraka.model.ids import SECOND
from tests.simulation.faults.thin_links import MB, ThinLinks

pytestmark = pytest.mark.medium


all_engines = pytest.mark.parametrize("consensus", [RAFT, MULTIPAXOS, PBFT], ids=lambda each: each.name)


@all_engines
def test_a_log_crosses_a_long_and_thin_link_about_once(consensus):
    world = ThinLinks(consensus)
    world.miss(2 * MB)
    world.narrow(world.links_of(world.follower), MB // 2, 300)
    world.judge_catching_up(seconds=8, most_bytes=2.8 * MB)


@all_engines
def test_a_log_fills_a_long_and_fast_link(consensus):
    world = ThinLinks(consensus)
    world.miss(4 * MB)
    world.narrow(world.links_of(world.follower), 100 * MB, 150)
    world.judge_catching_up(seconds=1.2, most_bytes=4.5 * MB)


@pytest.mark.parametrize("consensus", [RAFT, MULTIPAXOS], ids=lambda each: each.name)
def test_a_leader_keeps_its_quorum_while_it_fills_the_link_to_its_only_follower(consensus):
    world = ThinLinks(consensus)
    world.miss(3 * MB)
    world.narrow(world.links_of(world.follower), MB)
    (other,) = set(world.nodes) - {world.leader, world.follower}
    world.pause(other, 10**11)
    world.judge_catching_up(seconds=3.5, most_bytes=3.3 * MB)
    assert world.leads(world.leader)


@all_engines
def test_new_entries_cross_thin_links_once(consensus):
    world = ThinLinks(consensus)
    world.narrow(world.links_of(*world.nodes), MB)
    world.write(2 * MB, size=400_000)
    world.judge_catching_up(seconds=1, most_bytes=2.5 * MB)


@pytest.mark.slow
@all_engines
def test_a_burst_of_new_entries_leaves_room_for_heartbeats(consensus):
    world = ThinLinks(consensus)
    world.narrow(world.links_of(*world.nodes), MB, 20)
    queues = []
    world.oracle.on_turn.append(lambda _: queues.append(max(world.network._busy_until.values(), default=0) - world.now))
    world.write_at_once(world.leader, 4 * MB)
    world.judge_catching_up(seconds=1, most_bytes=4.5 * MB)
    assert max(queues) < 1.5 * SECOND


@pytest.mark.slow
@all_engines
def test_a_follower_that_gets_new_entries_slowly_gets_them_once(consensus):
    world = ThinLinks(consensus)
    world.narrow(world.links_of(world.follower), MB, 20)
    world.write_at_once(world.leader, 3 * MB)
    world.judge_catching_up(seconds=3.5, most_bytes=3.5 * MB)


@pytest.mark.slow
@all_engines
def test_a_snapshot_fills_a_long_and_fast_link(consensus):
    world = ThinLinks(consensus, keeps_log=False)
    world.miss(4 * MB)
    world.narrow(world.links_of(world.follower), 100 * MB, 150)
    world.judge_catching_up(seconds=1.8, most_bytes=9 * MB)
    assert world.members[world.follower].group.snapshots.generation == 1


@all_engines
def test_a_snapshot_crosses_a_link_on_which_each_piece_takes_seconds(consensus):
    world = ThinLinks(consensus, keeps_log=False)
    world.miss(MB // 2)
    world.narrow(world.links_of(world.follower), 50_000)
    world.judge_catching_up(seconds=25, most_bytes=1.6 * MB)
    assert world.members[world.follower].group.snapshots.generation >= 1
