"""Confirmation of actors: after a start, a replica continues its actor only if it still has all that actor's writes.

The disk may be an older copy, such as a volume snapshot, and nothing on it shows that. The next write's context would
then contain the forgotten writes, so all replicas would delete them. Only the other owners can rule this out. If they
can't be asked, the replica takes a new actor. It does not always take one, because each makes the contexts longer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from ostraka.buckets.background.polls import find_unhinted
from ostraka.buckets.messages import ReadDone
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.serving.surveys import SURVEY_TIMEOUT, survey
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Instant


def is_confirmed(replica: BucketReplica, bucket: Bucket, partition: int) -> bool:
    """True if the replica may write under its actor in this partition, until its next start."""
    if (bucket.number, partition) in replica.confirmed:
        return True
    has_gap = replica.actor(bucket.number, partition) in replica.knowledge(bucket.number, partition).beyond
    since = _owners_know_all_since(replica, bucket, partition)
    if has_gap or since is None or not replica.handover.has_all(bucket, partition, since):
        return False
    replica.confirmed.add((bucket.number, partition))
    return True


def _owners_know_all_since(replica: BucketReplica, bucket: Bucket, partition: int) -> Instant | None:
    """The time since which no write from before the start can be only in a durable hint; None: one may be."""
    return replica.first_unhinted.get((bucket.number, partition)) if bucket.has_stand_ins else 0


def when_confirmed(replica: BucketReplica, bucket: Bucket, key: bytes, then: Callable[[], None]) -> None:
    """Call `then` once the replica has an actor for a write of this key.

    A survey counts for one key only: in other rows, the actor's rights may have been taken over.
    """
    number, partition = bucket.number, partition_of(key)

    def decide(responses: list[ReadDone] | None) -> None:
        knowledge, actor = replica.knowledge(number, partition), replica.actor(number, partition)
        last = knowledge.seen.get(actor, 0)
        newest = [knowledge.newest(), *(response.newest for response in responses or ())]
        has_all = responses is not None and all(clock is not None and clock.get(actor, 0) <= last for clock in newest)
        if not has_all and not is_confirmed(replica, bucket, partition):
            knowledge.actor = replica.new_actor()
            replica.data.changed(number, partition)
            replica.confirmed.add((number, partition))
        then()

    def ask_owners(unhinted: Collection[int]) -> None:
        if partition in unhinted:
            survey(replica, bucket, key, decide)
        else:
            decide(None)

    if is_confirmed(replica, bucket, partition):
        then()
    elif replica.actor(number, partition) not in replica.knowledge(number, partition).newest():
        decide(None)  # The actor is in no context here. So a new one costs nothing, and is confirmed at once.
    else:
        find_unhinted(replica, bucket, ask_owners, SURVEY_TIMEOUT)
