"""Organisations replace a faulty primary at human speed. It gets no second seat, and misleads no new member."""

from __future__ import annotations

import pytest

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.findings import find
from ostraka.consensus.pbft import PBFT
from ostraka.database.commands import ReadStatus
from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.node.host_core import Problem
from ostraka.server.monitoring.status import node_statuses
from ostraka.simulation.cluster.world import World

pytestmark = pytest.mark.slow


def run(seed):
    world = World(seed, consensus=PBFT, workload="membership")
    world.run(0)
    assert world.counts["a member added"] == world.counts["a member removed"] == 1
    assert world.counts["a false answer to a new member"] and world.counts["a verified answer"]
    return world.counts


def test_a_cluster_that_began_without_users():
    assert run(0)["a rolling restart between the steps"]


def test_a_cluster_with_a_founding_file():
    counts = run(1)
    assert counts["a slow organisation"] and counts["a primary that withholds its replacement"]


def test_the_report_of_one_member_is_shown_as_its_claim():
    world = World(1, consensus=PBFT, nodes=4, calls=1, faults=[], settings=Settings())
    world.start()
    world.run_for(2 * SECOND)
    liar = world.members[3]
    liar.post(lambda: liar.host.report("history", Problem(FindingKind.HISTORY, "all is lost", "stop n1", outage=True)))
    liar.low_space_until = 100 * SECOND
    world.run_for(4 * SECOND)
    findings = find(node_statuses(world.members[2].server.member, for_root=True))
    assert "member 3 claims: all is lost" in [each.what for each in findings]
    assert world.members[2].group.query(ReadStatus()).alarms and not any(each.outage for each in findings)
