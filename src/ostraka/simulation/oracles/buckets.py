"""A check of bucket replicas: all owners of a partition must have the same rows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from ostraka.buckets.placement import PARTITIONS, partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.state.store import key_in, span
from ostraka.model.buckets import Bucket
from ostraka.model.ids import NodeId


def differences(replicas: Mapping[NodeId, BucketReplica], buckets: Iterable[Bucket]) -> list[str]:
    """The partitions whose owners have different rows, or the reason why they can't be compared."""
    epochs = {node: replica.epoch for node, replica in replicas.items()}
    if len(set(epochs.values())) != 1:
        return [f"the members have different rings: {epochs}"]
    mismatches = [f"{node} keeps durable hints" for node, replica in replicas.items() if replica.durable_hints.counts]
    for bucket in buckets:
        rows = {node: _rows(replica, bucket) for node, replica in replicas.items()}
        for partition in range(PARTITIONS):
            owners = [node for node in replicas if node in replicas[node].owners(bucket, partition).everyone]
            if any(rows[node][partition] != rows[owners[0]][partition] for node in owners):
                mismatches.append(f"{bucket.name}, partition {partition}, at {owners}")
    return mismatches


def _rows(replica: BucketReplica, bucket: Bucket) -> dict[int, list[tuple[bytes, bytes]]]:
    """The encoded rows of each partition."""
    by_partition: defaultdict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
    for stored_key, row in replica.data.store.scan(*span(bucket.number, 0, 0)):
        by_partition[partition_of(key_in(stored_key))].append((stored_key, row))
    return by_partition
