"""A backup counts the data nodes, so that the restore of a lost cluster can wait for them.

Data nodes can join only after the restore's command has let the members found their cluster. Without a wait, the
members alone would get all sharded keyspaces and buckets, with fewer groups and replicas, and might have no room.

Evidence: tests/advice/test_lost_disks.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any, Final

from msgspec import UNSET, UnsetType

from ostraka.admin.backup.founding import POLL_INTERVAL
from ostraka.admin.reporter import Reporter
from ostraka.api import etcd
from ostraka.backup.whole.manifest import SavedDataNodes
from ostraka.client import Client
from ostraka.errors import OstrakaError

DATA_NODES_TIMEOUT: Final = 60.0  # Seconds without a further data node, after which a restore does without the rest.


def saved_data_nodes(client: Client) -> SavedDataNodes | UnsetType:
    """The field of a manifest."""
    with suppress(OstrakaError):  # An earlier release has no such list, and no backup may fail for it.
        # Dead ones count: a disaster may have taken them a few backups before the members.
        if count := sum(not (each.member or each.draining) for each in _list(client).nodes):
            return SavedDataNodes(count)
    return UNSET


def is_lost(client: Client) -> bool:
    """True if the cluster waits for a restore. Any other new cluster may be smaller on purpose."""
    return any(each.kind == "restore" for each in _list(client).findings)


def await_data_nodes(client: Client, saved: int, reporter: Reporter) -> None:
    """Wait until this number of data nodes runs, or warn. Raises OstrakaError."""
    most = -1
    deadline = 0.0
    while (running := sum(not each.member and each.state == "active" for each in _list(client).nodes)) < saved:
        if running > most:
            most = running
            deadline = time.monotonic() + DATA_NODES_TIMEOUT
            reporter.say(f"waiting for the data nodes: {running} of {saved} have joined")
        elif time.monotonic() >= deadline:
            reporter.warn(f"only {running} of {saved} data nodes have joined, so the present nodes get all data")
            return
        time.sleep(POLL_INTERVAL)


def _list(client: Client) -> Any:
    return client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())
