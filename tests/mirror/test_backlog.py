"""The revisions that a mirror lacks are a backlog."""

from ostraka.api.services import MIRROR_STEP
from ostraka.database.commands import CreateMirrorKeyspace, encode
from ostraka.database.mirror.actions import ClaimSharded, Loaded, ReportLag
from ostraka.server.monitoring.backlogs import BacklogSampler
from tests.server.placed import HOLDERS, Placed, Port


def test_the_leader_of_a_ledger_reports_the_lacking_revisions():
    cluster = Placed()
    cluster.do(CreateMirrorKeyspace("copy", (), 3, (HOLDERS,)))
    cluster.wait(4)
    port = Port(cluster, HOLDERS[0], "copy")

    def backlogs_after(first, *actions):
        for number, action in enumerate(actions, first):
            assert port.ask(MIRROR_STEP, copier=1, number=number, action=encode(action)).number == number
        cluster.wait(1)
        found = [each for node in cluster.nodes.values() for each in BacklogSampler(node.server.member).read()]
        return [(job.keyspace, size) for job, size, _ in found if job.kind == "mirror" and size > 0]

    assert backlogs_after(0, ClaimSharded(9, 1), Loaded(10, 0), ReportLag(50, 1)) == [("copy", 40)]
    assert backlogs_after(3, Loaded(50, 0)) == []
