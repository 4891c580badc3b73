"""A restore waits for the data nodes of a lost cluster, and for replicas that leave a full node.

Data nodes can join only after the restore's command has let the members bootstrap their cluster. Without a wait, the
members alone would get all sharded keyspaces and buckets, with fewer groups and replicas, and might have no space.

Evidence: tests/advice/test_lost_disks.py, tests/backup/test_waits_for_nodes.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Any, Final

from msgspec import UNSET, UnsetType

from ostraka.admin.backup.empty_cluster import POLL_INTERVAL
from ostraka.admin.reporter import Reporter
from ostraka.api import etcd
from ostraka.api.finding_kinds import FindingKind
from ostraka.backup.complete.manifest import SavedDataNodes
from ostraka.client import Client
from ostraka.errors import NoSpace

DATA_NODES_TIMEOUT: Final = 60.0  # Seconds without a new data node, after which a restore does without the rest.
SPACE_TIMEOUT: Final = 30.0  # Seconds without a move or a loaded key, after which a full node ends a restore.
SPACE_RETRY_INTERVAL: Final = 5.0  # Seconds between two attempts.


def saved_data_nodes(client: Client) -> SavedDataNodes | UnsetType:
    """The field of a manifest. Raises OstrakaError."""
    # Dead ones count: a disaster may have taken them a few backups before the members.
    count = sum(not (node.member or node.draining) for node in _list(client).nodes)
    return SavedDataNodes(count) if count else UNSET


def is_lost(client: Client) -> bool:
    """True if the cluster waits for a restore. Any other new cluster may be smaller on purpose."""
    return any(finding.kind == FindingKind.RESTORE for finding in _list(client).findings)


def await_data_nodes(client: Client, saved: int, reporter: Reporter) -> None:
    """Wait until this number of data nodes runs, or warn. Raises OstrakaError."""
    most = -1
    deadline = 0.0
    while (running := sum(not node.member and node.state == "active" for node in _list(client).nodes)) < saved:
        if running > most:
            most = running
            deadline = time.monotonic() + DATA_NODES_TIMEOUT
            reporter.say(f"waiting for the data nodes: {running} of {saved} have joined")
        elif time.monotonic() >= deadline:
            reporter.warn(f"only {running} of {saved} data nodes have joined, so the present nodes get all data")
            return
        time.sleep(POLL_INTERVAL)


def load_with_moves(client: Client, load: Callable[[], Iterator[int]]) -> Iterator[int]:
    """Load a sharded keyspace, and continue when a full node has given replicas away. Yields numbers of new keys.

    A small member gets as many empty groups as a large data node. The next restore would create them anew, and so
    fill that member again. `load` must skip the keys that are there, but count them.
    """
    loaded = 0
    progress_at = time.monotonic()
    while True:
        try:
            for total in accumulate(load()):
                if total > loaded:
                    progress_at = time.monotonic()
                yield max(total - loaded, 0)
                loaded = max(total, loaded)
            return
        except NoSpace:
            listed = _list(client)
            can_move = any(group.wanted < len(listed.nodes) for group in listed.groups)
            if not can_move or time.monotonic() > progress_at + SPACE_TIMEOUT:
                raise
        while True:
            time.sleep(SPACE_RETRY_INTERVAL)
            is_moving = any(group.joining or group.leaving for group in _list(client).groups)
            yield 0  # The caller checks that no other restore has taken over.
            if not is_moving:
                break
            progress_at = time.monotonic()


def _list(client: Client) -> Any:
    return client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())
