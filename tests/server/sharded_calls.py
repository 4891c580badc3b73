"""Fixtures with a sharded keyspace and its users, and the paths of the methods that it serves."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.transport.http2.errors import Status

from .sharded import ShardedWorld
from .users import enable, log_in

PUT, RANGE, DELETE, TXN, COMPACT = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange", "Txn", "Compact")
)
CREATE, LIST, DESCRIBE = (f"/ostraka.v1.Keyspaces/{name}" for name in ("Create", "List", "Describe"))
WATCH = "/etcdserverpb.Watch/Watch"
COMMIT, RESERVE = "/ostraka.v1.Transactions/Commit", "/ostraka.v1.Transactions/Reserve"
GRANT, REVOKE = "/etcdserverpb.Auth/RoleGrantPermission", "/etcdserverpb.Auth/RoleRevokePermission"
SET = etcd.PutRequest(key=b"k", value=b"v")
GET = etcd.RangeRequest(key=b"k")
DENIED = (Status.PERMISSION_DENIED, "etcdserver: permission denied")
REQUEST_ID = b"0123456789abcdef"


@pytest.fixture
def world() -> ShardedWorld:
    return ShardedWorld()


def grant_orders(world, key, end=b"", token=""):
    """Allow ann to read and write these keys of the keyspace `orders`, and no others."""
    metadata = {"token": token} if token else {}
    grant = etcd.AuthRoleGrantPermissionRequest(name="ab", perm={"permType": "READWRITE", "key": key, "range_end": end})
    assert world.sharded(GRANT, grant, **metadata).header.revision
    return metadata


@pytest.fixture
def users(world):
    """The tokens of root, and of ann, who may use the keys from `a` to `c` of the default keyspace."""
    return enable(world), log_in(world, "ann")
