"""The calls that a sharded keyspace serves while it is a closed mirror.

Its ledger refuses all writes. Streams are refused here, since they could outlast the beginning of another load, and
would then show a history with gaps. A load can overtake a read, too, so the phase is checked before and after it.

Evidence: tests/mirror/test_reloads.py.
"""

from __future__ import annotations

from typing import Any, Final

from ostraka.api.services import COPIER
from ostraka.database.mirror.actions import MirrorState, Phase
from ostraka.database.mirror.steps import KEYSPACE_READ_ONLY, STILL_LOADING
from ostraka.errors import Refused
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import CallRefused, Coordinate, Steps
from ostraka.sharding.mirroring import read_progress
from ostraka.sharding.steps import Work

_ALWAYS: Final = (
    *[f"/ostraka.v1.{name}/" for name in ("Mirror", "Routing")],
    *[f"/etcdserverpb.Lease/Lease{name}" for name in ("KeepAlive", "Leases", "TimeToLive")],
    *("/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/"),
)
_READS: Final = ("/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn", "/etcdserverpb.Maintenance/", "/ostraka.v1.History/")


def require_served(rpc: Rpc) -> Steps[None]:
    """Raise CallRefused unless the mirror serves this call in its current phase."""
    head = rpc.call.head
    is_read = head.path.startswith(_READS)
    if head.path.startswith(_ALWAYS) or (is_read and COPIER in head.metadata):
        return
    closed: MirrorState | None = yield Coordinate(rpc.sharded.read_mirror())
    if closed is not None and (closed.phase is Phase.LOADING or not is_read):
        raise CallRefused(STILL_LOADING if is_read else KEYSPACE_READ_ONLY)
    rpc.mirror_loaded = 0 if closed is None else rpc.sharded.mirror_loaded


def unless_reloaded(rpc: Rpc, work: Work[Any]) -> Work[Any]:
    """Run a work of a read. Raises Refused if a load has begun since `require_served`, even if it has ended again."""
    result = yield from work
    # A node's view of the ledger never goes back, so it has each load whose revisions the work has seen.
    progress = yield from read_progress(rpc.sharded.keyspace.ledger, is_current=False)
    if progress.state.phase is Phase.LOADING or progress.loaded != rpc.mirror_loaded:
        raise Refused(STILL_LOADING.message)
    return result
