"""`--auto-join` drops no member that may have the last copy of a write."""

import pytest

from ostraka.buckets.ring_changes import drop
from ostraka.database import commands as c
from ostraka.model.buckets import ValueType
from ostraka.node.tasks.runner import spawn
from ostraka.server.process.auto_join import AutoJoin
from tests.node.bucket_requests import ring
from tests.node.small_cluster import Cluster


@pytest.mark.parametrize("risk", ["none", "one disk", "available", "update", "earlier loss"])
def test_the_ring_stays_unless_others_have_all_writes(risk):
    cluster = Cluster()
    cluster.join(7)
    settings = c.BucketSettings(durable_write=1 if risk in ("one disk", "update") else 2, available=risk == "available")
    cluster.do(c.CreateGrowingBucket("hits", ValueType.COUNTER, settings, (1, 2, 3)))
    cluster.wait(1)
    cluster.kill(3)
    cluster.wait(3)
    if risk == "update":
        cluster.do(c.UpdateBucket("hits", c.BucketSettings(durable_write=2), 0))
    if risk == "earlier loss":
        cluster.do(c.ChangeRing(drop(ring(cluster), 7)))
    cluster.wait(1)
    before, member = ring(cluster), cluster.nodes[1].server.member
    spawn(member.host, AutoJoin(member, "", None, None)._remove(("http://three:2380",), 3))
    cluster.wait(1)
    assert 3 in ring(cluster).lost if risk == "none" else ring(cluster) == before
