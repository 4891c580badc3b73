"""Regular maintenance of a replica: heartbeats, anti-entropy, delivery of hints, and removal of tombstones."""

from __future__ import annotations

from typing import Final

from ostraka.buckets.background import hints, repair, tombstones
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.tasks import Task
from ostraka.model.ids import MILLISECOND, SECOND, NodeId

INTERVAL: Final = 1 * SECOND
TOMBSTONE_INTERVAL: Final = 5
"""The time between two collections of tombstones, as a multiple of `INTERVAL`."""
BUILD_ROWS: Final = 500
"""The number of rows that are added to a Merkle tree in one step after a start."""
_BUILD_INTERVAL: Final = 5 * MILLISECOND


class Upkeep(Task):
    """The regular work of a replica. It never ends."""

    def __init__(self, replica: BucketReplica) -> None:
        self._replica: Final = replica
        self._turn = 0

    def on_due(self) -> None:
        replica = self._replica
        replica.tasks.wake(self, replica.now + INTERVAL)
        self._turn += 1
        replica.data.fold()
        others = replica.ring_members()
        for node in others:
            replica.send_beat(node)
        if others:
            self._compare(others[self._turn % len(others)])
        hints.deliver(replica)
        if self._turn % TOMBSTONE_INTERVAL == 0:
            tombstones.collect(replica)

    def _compare(self, peer: NodeId) -> None:
        """Compare all buckets with one peer, and with others whose data this replica still lacks."""
        replica = self._replica
        for bucket in replica.buckets.values():
            repair.compare(replica, bucket, peer)
            for node, partitions in replica.handover.missing(bucket).items():
                repair.compare(replica, bucket, node, partitions)


class TreeBuilding(Task):
    """Adds the rows that were stored before the start to the Merkle trees."""

    def __init__(self, replica: BucketReplica) -> None:
        self._replica: Final = replica

    def on_due(self) -> None:
        tree = next((each for each in self._replica.data.trees.values() if not each.is_ready), None)
        if tree is None:
            self._replica.tasks.end(self)
            return
        tree.build(BUILD_ROWS)
        self._replica.tasks.wake(self, self._replica.now + _BUILD_INTERVAL)
