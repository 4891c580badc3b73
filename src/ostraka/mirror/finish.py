"""The last step of a switch: the source stops serving, and then the mirror lets the copied leases expire.

In this order, each renewal at the source is older than the lease's new deadline. So a lock never has two owners.

Evidence: tests/mirror/test_finish.py.
"""

from __future__ import annotations

from ostraka.database.mirror.actions import EPOCH_BITS, FINISHED_FENCE, Finish, Phase
from ostraka.errors import Refused
from ostraka.mirror.clusters import Source, Target


async def finish_mirror(target: Target, source: Source | None, source_is_down: bool) -> None:
    """Finish one keyspace. `source`: its source's cluster; None: that is the mirror's own, or it must be down."""
    status = await target.read_status()
    if status.phase in (Phase.SWITCHED, Phase.FINISHED):
        if source is None and status.source == target.cluster:
            source = Source(target.calls)
        if source is not None:
            await _end_source(target, source.in_keyspace(""))
        elif status.phase == Phase.SWITCHED and not source_is_down:
            raise Refused(
                "a source that still runs would renew its locks, so they could get two owners: add --from for an "
                "Ostraka cluster, or shut the source down and add --source-is-down; nothing was done"
            )
    await target.begin(Finish())


async def _end_source(target: Target, cluster: Source) -> None:
    """Raise `FINISHED_FENCE`, unless the source was deleted, or is in use again after `ostraka mirror unfence`."""
    mirror = target.status
    cluster.cluster = mirror.source
    await cluster.read_revision()  # This checks the cluster's id.
    names = {0: ""} | {number: name for name, number in (await cluster.keyspaces()).items()}
    if await cluster.is_etcd():
        raise Refused(
            "the source is etcd, so it can't end its renewals, reads and watches: shut it down, and give "
            "--source-is-down instead of --from; nothing was done"
        )
    await cluster.require_version()
    if mirror.source_keyspace not in names:
        return
    source = cluster.in_keyspace(names[mirror.source_keyspace])
    if (await source.read_status()).keyspace_id != mirror.source_keyspace:
        raise Refused("--from leads to the port of another keyspace: give the cluster's usual port; nothing was done")
    stops = {*source.status.fences, *await source.alarms()}
    if any(stop >> EPOCH_BITS == mirror.first_copier >> EPOCH_BITS for stop in stops):
        await source.set_fence(FINISHED_FENCE, True)
