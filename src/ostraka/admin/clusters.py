"""The id of a running cluster, which backups and plans record."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.errors import NotExecuted


def cluster_of(client: Client) -> str:
    """The hexadecimal id of a client's cluster. Raises OstrakaError."""
    if isinstance(calls := calls_of(client), QuorumCalls):  # A status would be the word of one member.
        wait_for(client, _ask_members(calls))
        return f"{calls.trusted.voters.cluster:x}"
    return f"{client.call('/etcdserverpb.Maintenance/Status', etcd.StatusRequest()).header.cluster_id:x}"


async def _ask_members(calls: QuorumCalls) -> None:
    calls.require_endpoints(NotExecuted)
    await calls.trusted.find_cluster(calls.loop.time() + calls.timeout)
