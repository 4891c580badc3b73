"""In a sharded keyspace, each method serves the users that its policy names."""

from __future__ import annotations

import pytest

from ostraka.api.policies import POLICIES
from ostraka.api.services import METHODS
from ostraka.transport.http2.errors import Status
from tests.server.sharded import ORDERS, KeyspaceWorld
from tests.server.users import administer, enable, log_in

COMPACT = "/etcdserverpb.KV/Compact"
PATHS = [path for path, policy in POLICIES.items() if policy.scope == "keyspace" and not METHODS[path].client_streaming]


@pytest.mark.parametrize("user", ["ann", "outsider"])
def test_a_method_of_keyspaces_is_denied_as_its_policy_says(user):
    """Only `ann` has a permission in the keyspace. A malformed request tests the guard without the handler."""
    world = KeyspaceWorld()
    administer(world, "UserAdd", enable(world), name="outsider", password="p")
    token = log_in(world, user)
    for path in PATHS:
        is_allowed = user == "ann" and POLICIES[path].need != "root" and path != COMPACT
        outcome = world.finish(world.call(path, b"\xff", token=token, **ORDERS))
        assert (outcome.status == Status.PERMISSION_DENIED) != is_allowed, (path, outcome.message)
