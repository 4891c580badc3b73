"""The revisions that a mirror lacks are a backlog."""

import time
from functools import partial

import pytest

from ostraka.api.services import KEYSPACE, MIRROR_STEP
from ostraka.database.commands import encode
from ostraka.database.mirror.actions import ClaimSharded, Loaded, ReportLag
from ostraka.server.monitoring.backlogs import BacklogSampler
from tests.virtual.calls import Connection
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    """Its keyspaces go to three data nodes."""
    with virtual_cluster(tmp_path) as started:
        [member] = started.found(1)
        for _ in range(3):
            started.join()
        started.run("node", "drain", member)
        yield started


def test_the_leader_of_a_ledger_reports_the_lacking_revisions(cluster):
    cluster.run("keyspace", "create", "copy", "--sharded", "--mirror", "--groups=1", "--replicas=3")
    time.sleep(4)
    step = partial(Connection(cluster.nodes[1]).ask, MIRROR_STEP, {KEYSPACE: "copy"})

    def backlogs_after(first, *actions):
        for number, action in enumerate(actions, first):
            assert step(copier=1, number=number, action=encode(action)).number == number
        time.sleep(1)
        found = [each for node in cluster.nodes for each in BacklogSampler(node.server.member).read()]
        return [(job.keyspace, size) for job, size, _ in found if job.kind == "mirror" and size > 0]

    assert backlogs_after(0, ClaimSharded(9, 1), Loaded(10, 0), ReportLag(50, 1)) == [("copy", 40)]
    assert backlogs_after(3, Loaded(50, 0)) == []
