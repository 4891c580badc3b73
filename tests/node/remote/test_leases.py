"""Leases and batches at a node without replicas."""

import pytest

from ostraka.database.commands import LeaseGrant, LeaseTimeToLive, Put, Range
from ostraka.sharding.steps import all_of

from .spread import Spread

pytestmark = pytest.mark.medium


def test_a_node_without_replicas_attaches_keys_in_a_batch_and_revokes_them():
    cluster, names = Spread(), (b"b", b"l", b"y")
    coordinator = cluster.at(5).coordinator

    def use():
        yield from coordinator.leases.grant(LeaseGrant(-7, 60))
        yield from all_of([coordinator.execute(Put(name, b"", -7)) for name in names])
        keys = (yield from coordinator.leases.time_to_live(LeaseTimeToLive(-7, True))).keys
        end = (yield from coordinator.leases.revoke(-7)).revision
        found = yield from all_of([coordinator.read(Range(b"a", b"z"), at) for at in (end - 1, end)])
        return keys, [each.count for each in found]

    results = cluster.launch(5, use())
    cluster.until(lambda: results)
    assert results == [(names, [6, 3])]
