"""A data node that reaches the data, but not the members, serves nothing with outdated permissions."""

from functools import partial

import pytest

from ostraka.api.services import LOCAL_KEYS, METHODS
from ostraka.database import commands as c
from ostraka.server.rpc.keyspaces.readiness import confirm_node
from ostraka.server.rpc.options import SHARDED_METHODS
from ostraka.sharding.permissions import permitted
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import MEMBERS, SPARE, Placed
from tests.server.users import AUTH
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

pytestmark = pytest.mark.slow


REQUESTS = {
    "Range": {"key": b"x"},
    "RangeStream": {"key": b"a", "range_end": b"z"},
    "Put": {"key": b"x"},
    "DeleteRange": {"key": b"x"},
    "Compact": {"revision": 2},
    "LeaseKeepAlive": {"ID": 7},
    "Proclaim": {"leader": {"key": b"x", "rev": 1}},
    "Resign": {"leader": {"key": b"x", "rev": 1}},
    "Unlock": {"key": b"x"},
    "Commit": {"request": bytes(16), "writes": [{"key": b"x"}]},
    "Reserve": {"request": bytes(16), "writes": [b"x"]},
    "Step": {"action": b"x"},
    "Run": {"range": {"key": b"x"}},
    "Watch": {"create_request": {"key": b"x", "start_revision": 1}},
}


def enable_users(cluster):
    port = Port(cluster, 1, "")
    port.ask(AUTH + "UserAdd", name="root", options={"no_password": True})
    port.ask(AUTH + "UserGrantRole", user="root", role="root")
    assert port.ask(AUTH + "AuthEnable").header


@pytest.mark.parametrize("number", [6, SPARE])
def test_no_method_of_a_sharded_keyspace_uses_outdated_permissions(number):
    cluster = Placed(spares=(number,))
    port = Port(cluster, number)
    backups = []
    port.member.start_backup = lambda *arguments, **options: backups.append(arguments)
    port.ask("/etcdserverpb.Lease/LeaseGrant", ID=7, TTL=600)
    cluster.frames.cut((number,), MEMBERS)
    enable_users(cluster)
    coordinator, version = (
        cluster.nodes[1].keyspaces.get("orders").coordinator,
        Port(cluster, 1).member.access.state.version,
    )
    cluster.run(1, permitted(coordinator.ledger, version, coordinator.execute(c.Put(b"x", b"secret"))))
    calls = {}
    for path in sorted({*SHARDED_METHODS, "/etcdserverpb.Maintenance/Status"}):
        name = path.rpartition("/")[2]
        call = calls[path if name in calls else name] = port.stream(
            path, METHODS[path].request(**REQUESTS.get(name, {}))
        )
        call.call.half_close()
    watch, run = calls.pop("Watch"), calls.pop("Run")
    del calls["LocalKeys"]  # It asks no other node. So it answers, but must name no bound of a range.
    port.until(lambda: run.heard and all(each.outcome for each in calls.values()))
    assert {name: each.outcome.message for name, each in calls.items() if "no leader" not in each.outcome.message} == {}
    assert "no leader" in run.heard[0].error.message and "secret" not in str(watch.heard)
    assert not backups
    local = port.ask(LOCAL_KEYS)
    assert {*local.reads, *local.writes} <= {b""}  # No keys, or all.
    assert "users or roles have changed" in cluster.result(partial(confirm_node, port.member))


def test_buckets_are_served_without_the_members_until_a_node_announces_newer_users():
    cluster = Placed(members=3)
    assert Port(cluster, 1, "").ask("/ostraka.v1.Buckets/Create", name="cart").header
    cluster.wait(2)
    get = partial(Port(cluster, 6, "").ask, "/ostraka.v1.Buckets/Get", bucket="cart", key=b"k", read=1)
    cluster.frames.cut((6,), MEMBERS)
    cluster.wait(3)
    assert get().header
    enable_users(cluster)
    cluster.wait(1)
    assert "users or roles have changed" in get()
    cluster.frames.heal()
    assert "user name is empty" in get()
