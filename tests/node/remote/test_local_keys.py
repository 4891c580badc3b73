"""A node tells clients the keys of its replicas, and no key that they may not read."""

import pytest

from ostraka.api.services import LOCAL_KEYS
from ostraka.server.services import routing
from tests.server.sharded import ORDERS
from tests.virtual.calls import Port

pytestmark = pytest.mark.medium


def keys_at(cluster, node):
    found = Port(cluster, node, "").ask(LOCAL_KEYS, ORDERS)
    return list(found.reads), list(found.writes)


def test_a_node_names_its_replicas_and_the_groups_that_it_leads(cluster):
    cluster.get(4, b"a")
    assert {node: keys_at(cluster, node) for node in cluster.nodes} == {
        1: ([b"", b"h", b"p"], [b"", b"h"]),
        2: ([b"", b"p"], [b"h", b"p"]),
        3: ([b""], [b""]),
        4: ([b"h"], []),
        5: ([], []),
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hidden", "shown"),
    [([(b"", b"c"), (b"k", b"")], [b"h", b"k"]), ([(b"", b"k")], [b"", b"p"]), ([(b"b", b"")], [])],
)
def test_no_bound_shows_a_key_that_the_user_may_not_read(cluster, hidden, shown):
    assert routing.bounds_of(cluster.at(2).ledger.last_snapshot().ranges[1:2], hidden) == shown
