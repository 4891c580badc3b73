"""Tests of the URL paths of the JSON gateway."""

from __future__ import annotations

from ostraka.api.gateway_paths import ROUTES, method_at
from ostraka.api.services import METHODS


def test_all_of_etcds_paths_exist():
    found = ROUTES
    of_etcd = {path for path in METHODS if not path.startswith(("/grpc.", "/ostraka."))}
    of_etcd.remove("/etcdserverpb.KV/RangeStream")  # etcd serves this method only by gRPC.
    services = (
        "/ostraka.v1.Keyspaces/",
        "/ostraka.v1.Transactions/",
        "/ostraka.v1.Buckets/",
        "/ostraka.v1.History/",
        "/ostraka.v1.Nodes/",
        "/ostraka.v1.Routing/",
        "/ostraka.v1.Monitoring/",
    )
    ours = {path for path in METHODS if path.startswith(services)}
    assert {method.path for method in found.values()} == of_etcd | ours
    assert len(found) == len(of_etcd) + len(ours) + 3  # Three of the Lease service's methods have two paths.
    assert found["/v3/kv/lease/revoke"] is found["/v3/lease/revoke"]
    assert method_at("/v3beta/kv/put") is method_at("/v3alpha/kv/put") is method_at("/v3/kv/put") is not None
    assert method_at("/v3/kv") is method_at("/v2/kv/put") is None
