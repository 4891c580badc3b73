"""The methods of all gRPC services, with their message classes, by their gRPC path."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, Final

import msgspec


class Method(msgspec.Struct, frozen=True):
    """One gRPC method. `request` and `response` are protobuf message classes."""

    path: str
    request: Any
    response: Any
    client_streaming: bool
    server_streaming: bool


@cache
def _method(path: str) -> Method:
    from ostraka.api import schema

    service, _, name = path.rpartition("/")
    if not service.startswith("/"):
        raise KeyError(path)
    try:
        method = schema.service(service[1:]).methods_by_name[name]
    except KeyError:
        raise KeyError(path) from None
    request, response = schema.message(method.input_type.full_name), schema.message(method.output_type.full_name)
    return Method(path, request, response, method.client_streaming, method.server_streaming)


@cache
def _paths() -> list[str]:
    from ostraka.api import schema

    files = map(schema.complete_pool().FindFileByName, schema.FILES)
    services = [service for file in files for service in file.services_by_name.values()]
    return [f"/{service.full_name}/{method.name}" for service in services for method in service.methods]


class _Methods(Mapping[str, Method]):
    """All methods by path. Each is created at its first use, and the first one also loads protobuf."""

    def __getitem__(self, path: str) -> Method:
        return _method(path)

    def __iter__(self) -> Iterator[str]:
        return iter(_paths())

    def __len__(self) -> int:
        return len(_paths())


METHODS: Final = _Methods()
"""All methods by path: `METHODS["/etcdserverpb.KV/Put"].request` is `etcd.PutRequest`."""

KEYSPACE_PORT: Final = "ostraka-keyspace-port"
"""Metadata that the port of a keyspace adds to its calls. Status and member list then describe that keyspace."""

LOCAL_KEYS: Final = "/ostraka.v1.Routing/LocalKeys"

KEYSPACE: Final = "ostraka-keyspace"
"""The metadata with the name of a call's keyspace."""

LEFT_OUT: Final = "ostraka-left-out"
"""The metadata at the end of a backup that names the sharded keyspaces, which it does not contain."""
LEFT_OUT_BUCKETS: Final = "ostraka-left-out-buckets"
"""The metadata with the names of the buckets, which it does not contain either."""
UNCONFIRMED: Final = "ostraka-unconfirmed"
"""The metadata at the end of a backup from one member of a PBFT cluster."""
WITH_MOMENT: Final = "ostraka-with-moment"
"""The metadata that adds a `backup.complete.moment` to a snapshot of the default keyspace, if there are other ones."""
WITHOUT_HISTORY: Final = "ostraka-without-history"
"""The metadata that limits a snapshot to the current keys, as if it was compacted at its revision."""
CHANGES_SINCE: Final = "ostraka-changes-since"
"""The metadata that turns a snapshot into a `backup.chains.stream` with the changes after this revision."""
AT_REVISION: Final = "ostraka-at-revision"
"""The metadata with the revision for a snapshot of a sharded keyspace."""
HOLD_HISTORY: Final = "/ostraka.v1.History/Hold"
HOLD_INTERVAL: Final = 2  # Seconds between two renewals of a hold.

DATA_NODE: Final = "ostraka-data-node"
"""The metadata with which a data node gives its own status, and not a member's. The reply ends with its quoted name."""

# Kubernetes' cache needs 3.5.13, kubeadm 3.5.24, etcd's client 3.7 needs 3.6, and an upgrade to etcd 3.7 needs 3.6.11.
SERVER_VERSION: Final = "3.6.11"
CLUSTER_VERSION: Final = "3.6.0"
STORAGE_VERSION: Final = CLUSTER_VERSION  # They are the same, since there are no downgrades.
VERSIONS: Final = {"etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION, "storage": STORAGE_VERSION}
"""The content of the page /version."""

BUILD: Final = "ostraka-build"
"""The metadata at the end of a status reply that names the member's build: `compiled` or `uncompiled`."""
DEGRADED: Final = "ostraka-sick"
"""The metadata at the end of a list of members from a node that is degraded, or was so lately."""
SILENCE_THRESHOLD: Final = "ostraka-silence-threshold-ms"
"""The metadata at the end of a status reply with the silence after which the member would suspect its leader."""
HELD_VERSION: Final = "ostraka-held-version"
"""The metadata at the end of a status reply with the command version that `--hold-command-version` keeps."""
STORE: Final = "ostraka-store"
"""The metadata there that names its store, unless that is the one for production."""
ENGINE: Final = "ostraka-engine"
"""The metadata there that names its consensus protocol."""
VERSION: Final = "ostraka-version"
"""The metadata there with Ostraka's own version. The reply has the version of etcd's API."""

DEFRAGMENTED: Final = "ostraka-defragmented"
"""The metadata of a defragmentation with the ids of the server's processes that have done their part."""

MIRROR_STATUS: Final = "/ostraka.v1.Mirror/Status"
MIRROR_STEP: Final = "/ostraka.v1.Mirror/Step"
COPIER: Final = "ostraka-copier"
"""The metadata with which a copier reads a mirror that still loads, or a finished source."""

SIGNED_CHECKPOINT: Final = "/ostraka.v1.Signed/Checkpoint"
SIGNED_EXECUTE: Final = "/ostraka.v1.Signed/Execute"
SIGNED_MEMBERS: Final = "/ostraka.v1.Signed/Members"
SIGNED_WATCH: Final = "/ostraka.v1.Signed/Watch"
