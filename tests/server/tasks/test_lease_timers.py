"""The clock by which a member of a PBFT cluster measures leases."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.database import commands as c
from ostraka.model.ids import SECOND
from ostraka.server.tasks.lease_timers import PRECISION, LeaseClock
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faulty_nodes import submit

pytestmark = pytest.mark.medium


def test_few_times_are_kept_and_none_is_early_or_much_too_late():
    clock, last = LeaseClock(None), 20_000
    for second in range(last + 1):
        clock.now = second * SECOND
        clock.note(second)
        if second % 50 == 0:
            clock.thin_out()
    restarted = LeaseClock(clock.encode())
    assert len(clock.encode()) < 10_000
    assert all(0 <= restarted.time_of(each) / SECOND - each <= (last - each) / PRECISION for each in range(last))


@pytest.mark.slow
def test_a_restart_of_all_members_does_not_begin_a_ttl_again():
    world = World(1, consensus=PBFT, nodes=4, clients=1, calls=1, faults=[])
    member = world.members[1]
    world.start()

    def leases_at(seconds):
        world.wait_until(lambda: world.now >= seconds * SECOND, "the time has come")
        return member.group.query(c.ListLeases()).ids

    assert not leases_at(1) and member.group.query(c.ReadStatus()).cluster_version
    member.post(lambda: submit(member.group, c.LeaseGrant(7, 4)))
    assert leases_at(4)
    for node in world.nodes:
        world.crash(node)
    assert leases_at(5) and not leases_at(7)
