"""Receipts: one number for each owner takes the place of all dependencies that it has confirmed to have.

Rows omit the dependencies that all owners have: see `pruning`. But an owner may later start from an older copy of its
disk, which lacks them. So each owner numbers its confirmations, and stores the last number. Rows and sessions keep the
numbers, and an owner that meets a higher one than it has stored must catch up first.

A row gets receipts if its context covers more than six partitions. Writes that an owner still lacks can't be omitted,
since nothing else would make that owner wait. So rows stay large while an owner is unreachable, and shrink with a later
write.
"""

from __future__ import annotations

from ostraka.buckets.causality import NUMBER_INTERVAL
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.state.replica_layout import RECEIPT
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Count


def issue_receipt(replica: BucketReplica, bucket: Bucket) -> Count:
    """A receipt for all writes that this replica has in a bucket; 0: it can't give one yet."""
    # A receipt includes all earlier ones, also those that this disk has forgotten.
    if not all(
        _has_compared(replica, bucket, partition) for partition in replica.shared_partitions(bucket, replica.id)
    ):
        return 0
    receipt = max(_last_receipt(replica, bucket), replica.peers.agreed_time(replica.now) // NUMBER_INTERVAL) + 1
    replica.data.store.put(_receipt_key(bucket), receipt.to_bytes(8, "big"))
    return receipt


def honours_receipt(replica: BucketReplica, bucket: Bucket, partition: int, receipt: Count) -> bool:
    """True if this replica has the partition's writes for which it has given this receipt. 0: no receipt."""
    return not receipt or receipt <= _last_receipt(replica, bucket) or _has_compared(replica, bucket, partition)


def _has_compared(replica: BucketReplica, bucket: Bucket, partition: int) -> bool:
    """True if this replica has got the data of all other owners since its start."""
    return replica.handover.has_all(bucket, partition, since=0)


def _last_receipt(replica: BucketReplica, bucket: Bucket) -> Count:
    return int.from_bytes(replica.data.store.get(_receipt_key(bucket)) or b"", "big")


def _receipt_key(bucket: Bucket) -> bytes:
    return RECEIPT + bucket.number.to_bytes(4, "big")
