"""The URL paths of the JSON gateway: etcd's, and those of sharded keyspaces and buckets."""

from __future__ import annotations

import re
from typing import Final

from ostraka.api.services import METHODS, Method

METHOD_PATHS: Final = {
    "KV": "range=Range put=Put deleterange=DeleteRange txn=Txn compaction=Compact",
    "Lease": "grant=LeaseGrant revoke=LeaseRevoke keepalive=LeaseKeepAlive timetolive=LeaseTimeToLive "
    "leases=LeaseLeases",
    "Cluster": "member/add=MemberAdd member/remove=MemberRemove member/update=MemberUpdate member/list=MemberList "
    "member/promote=MemberPromote",
    "Maintenance": "alarm=Alarm status=Status defragment=Defragment hash=Hash hashkv=HashKV snapshot=Snapshot "
    "transfer-leadership=MoveLeader downgrade=Downgrade",
    "Auth": "enable=AuthEnable disable=AuthDisable status=AuthStatus authenticate=Authenticate user/add=UserAdd "
    "user/get=UserGet user/list=UserList user/delete=UserDelete user/changepw=UserChangePassword "
    "user/grant=UserGrantRole user/revoke=UserRevokeRole role/add=RoleAdd role/get=RoleGet role/list=RoleList "
    "role/delete=RoleDelete role/grant=RoleGrantPermission role/revoke=RoleRevokePermission",
}
"""The URL paths of each service's methods, as `path=Method`. `/v3/` and the service's name come before the path."""

OTHER_PATHS: Final = {
    "/v3/watch": "/etcdserverpb.Watch/Watch",
    "/v3/kv/lease/revoke": "/etcdserverpb.Lease/LeaseRevoke",
    "/v3/kv/lease/timetolive": "/etcdserverpb.Lease/LeaseTimeToLive",
    "/v3/kv/lease/leases": "/etcdserverpb.Lease/LeaseLeases",
    "/v3/lock/lock": "/v3lockpb.Lock/Lock",
    "/v3/lock/unlock": "/v3lockpb.Lock/Unlock",
    **{
        f"/v3/election/{name.lower()}": f"/v3electionpb.Election/{name}"
        for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")
    },
}

OWN_SERVICES: Final = ("Keyspaces", "Nodes", "Buckets", "Monitoring", "History", "Routing", "Transactions")
"""Ostraka's services that the gateway serves. `/ostraka.v1.History/Find` has the URL path `/v3/history/find`."""

OLD_PREFIX: Final = re.compile("^/v3(alpha|beta)/")
"""The beginning of the URL paths in older versions of etcd."""


def _routes() -> dict[str, Method]:
    paths = dict(OTHER_PATHS)
    for service, words in METHOD_PATHS.items():
        for word in words.split():
            path, _, name = word.partition("=")
            paths[f"/v3/{service.lower()}/{path}"] = f"/etcdserverpb.{service}/{name}"
    for method in METHODS:
        name = method.removeprefix("/ostraka.v1.")
        if name.partition("/")[0] in OWN_SERVICES:
            paths[f"/v3/{name.lower()}"] = method
    return {path: METHODS[method] for path, method in paths.items()}


ROUTES: Final = _routes()
"""All gRPC methods by their URL path."""


def method_at(path: str) -> Method | None:
    """Find the gRPC method for a URL path, which may be one of an older etcd. None: there is no such method."""
    return ROUTES.get(OLD_PREFIX.sub("/v3/", path, count=1))
