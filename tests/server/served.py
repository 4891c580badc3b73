"""The services of one node of a small cluster."""

from __future__ import annotations

from typing import Any

from ostraka.api import etcd
from ostraka.api.services import METHODS
from tests.node.small_cluster import Cluster

from .scripted import Caller
from .sharded import ORDERS

DELETE = "/ostraka.v1.Keyspaces/Delete"
NAMED = etcd.KeyspaceDeleteRequest(name="orders")


class Served(Caller):
    """The services of a node of a cluster, and a client."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster.nodes[number].server)
        self.cluster = cluster

    def end(self, path: str, request: Any) -> Any:
        """The reply to a call in the keyspace `orders`, or its status."""
        outcomes = self.call(path, request, **ORDERS)
        [outcome] = self.cluster.until(lambda: self.deliver() or outcomes)
        return outcome.status or METHODS[path].response.FromString(outcome.body)
