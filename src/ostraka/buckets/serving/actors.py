"""Confirmation of actors: after a start, a replica continues its actor only if it still has all that actor's writes.

The disk may be an older copy, such as a volume snapshot, and nothing on it shows that. The next write's context would
then contain the forgotten writes, so all replicas would delete them. Only the other owners can rule this out. If they
can't be asked, the replica takes a new actor. It does not always take one, because each makes the contexts longer.
"""

from __future__ import annotations

from collections.abc import Callable

from ostraka.buckets.messages import ReadDone
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.serving.surveys import survey
from ostraka.model.buckets import Bucket


def is_confirmed(replica: BucketReplica, bucket: Bucket, partition: int) -> bool:
    """True if the replica may write under its actor in this partition, until its next start."""
    if (bucket.number, partition) in replica.confirmed:
        return True
    has_gap = replica.actor(bucket.number, partition) in replica.knowledge(bucket.number, partition).beyond
    if has_gap or not replica.handover.has_all(bucket, partition, since=0):
        return False
    replica.confirmed.add((bucket.number, partition))
    return True


def when_confirmed(replica: BucketReplica, bucket: Bucket, key: bytes, then: Callable[[], None]) -> None:
    """Call `then` once the replica has an actor for a write of this key.

    A survey counts for one key only: in other rows, the actor's rights may have been taken over.
    """
    number, partition = bucket.number, partition_of(key)

    def decide(answers: list[ReadDone] | None) -> None:
        known, actor = replica.knowledge(number, partition), replica.actor(number, partition)
        last = known.seen.get(actor, 0)
        newest = [known.newest(), *(each.newest for each in answers or ())]
        has_all = answers is not None and all(each is not None and each.get(actor, 0) <= last for each in newest)
        if not has_all and not is_confirmed(replica, bucket, partition):
            known.actor = replica.new_actor()
            replica.data.changed(number, partition)
            replica.confirmed.add((number, partition))
        then()

    if is_confirmed(replica, bucket, partition):
        then()
    elif replica.actor(number, partition) not in replica.knowledge(number, partition).newest():
        decide(None)  # The actor is in no context here. So a new one costs nothing, and is confirmed at once.
    else:
        survey(replica, bucket, key, decide)
