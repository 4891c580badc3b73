"""Hinted handoff: a member brings its durable hints to the owners, and removes them once enough owners have them.

Follows:  DeCandia et al., "Dynamo", SOSP '07, §4.6.
Departs:  a hint is for all owners of its key, whoever they are by then.

A *round* sends all hints of one partition to the owners that can be reached. If this member has made writes of its own,
the first round removes nothing, and ends with their clock. Only an owner that has got every batch may adopt the clock,
and a round that was interrupted could not be repeated without its first batches.

Joining owners drop their rows if the ring changes again. So a hint that only they have stays until the change has
ended, and is delivered again in each epoch.
"""

from __future__ import annotations

from typing import Final

from ostraka.buckets.background.polls import POLL_TIMEOUT, Responses, poll
from ostraka.buckets.messages import HandOff, KeepHint, Stored
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.state.data import decoded, page
from ostraka.buckets.state.kept_hints import BATCH_ROWS
from ostraka.buckets.state.store import key_in
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Count, NodeId

MAX_ROUNDS: Final = 8  # Rounds that run at a time. They share the window of each owner.


class Handoff:
    """The rounds of one replica."""

    def __init__(self, replica: BucketReplica) -> None:
        self._replica: Final = replica
        self._waiting: Final[dict[tuple[Count, int], None]] = {}  # A queue of buckets and partitions.
        self._running: Final[set[tuple[Count, int]]] = set()
        self._reached: Final[dict[tuple[Count, int], list[NodeId]]] = {}  # Owners that got the whole last round.

    def run(self) -> None:
        """Plan a round for each partition with hints."""
        hinted = self._replica.durable_hints.counts
        for partition_id in sorted(self._reached.keys() - hinted.keys()):
            del self._reached[partition_id]
        self._waiting.update(dict.fromkeys(sorted(hinted.keys() - self._running)))
        self._begin_rounds()

    def _begin_rounds(self) -> None:
        while self._waiting and len(self._running) < MAX_ROUNDS:
            partition_id = next(iter(self._waiting))
            del self._waiting[partition_id]
            self._begin(*partition_id)

    def _begin(self, number: Count, partition: int) -> None:
        replica, hints = self._replica, self._replica.durable_hints
        if number in replica.data.deleted:
            hints.end_actors(number, partition)
            hints.remove(page(hints.scan(number, partition), BATCH_ROWS)[0])
        if (bucket := replica.buckets.get(number)) is None:
            return
        owners = [owner for owner in replica.owners(bucket, partition).everyone if replica.is_reachable(owner)]
        is_news = bool(hints.clock(number, partition)) or owners != self._reached.get((number, partition))
        is_useful = (number, partition) not in hints.delivered or _keep_rows(replica, bucket, partition, owners)
        if owners and (is_news or (is_useful and _are_enough(replica, bucket, partition, owners))):
            self._running.add((number, partition))
            _Round(replica, self, bucket, partition, owners).send_batch()

    def end_round(self, bucket: Count, partition: int, reached: list[NodeId]) -> None:
        self._running.remove((bucket, partition))
        self._reached[bucket, partition] = reached
        self._begin_rounds()


def _are_enough(replica: BucketReplica, bucket: Bucket, partition: int, reached: list[NodeId]) -> bool:
    """True if a hint is delivered once these owners have it: they are W, or all that are left."""
    owners = replica.owners(bucket, partition)
    are_all = bool(reached) and replica.handover.gone.union(reached).issuperset(owners.everyone)
    return are_all or owners.are_quorum(bucket.write, set(reached))


def _keep_rows(replica: BucketReplica, bucket: Bucket, partition: int, reached: list[NodeId]) -> bool:
    """False if all these owners are joining."""
    return any(coordinator in reached for coordinator in replica.owners(bucket, partition).coordinators)


class _Round:
    def __init__(
        self, replica: BucketReplica, handoff: Handoff, bucket: Bucket, partition: int, owners: list[NodeId]
    ) -> None:
        self._replica: Final = replica
        self._handoff: Final = handoff
        self._bucket: Final = bucket
        self._partition: Final = partition
        self._owners = owners  # The owners that have got all batches so far.
        self._incarnations: Final = {**replica.peers.incarnations, replica.id: replica.incarnation}
        self._clock: Final = replica.durable_hints.clock(bucket.number, partition)
        self._batch: list[tuple[bytes, bytes]] = []
        self._is_last = False
        self._sent_at = replica.now

    def send_batch(self) -> None:
        replica, bucket = self._replica, self._bucket.number
        hints = replica.durable_hints.scan(bucket, self._partition, self._batch[-1][0] if self._batch else b"")
        max_bytes = min([replica.peers.message_bytes(owner) for owner in self._owners]) // MAX_ROUNDS
        self._batch, self._is_last = page(hints, BATCH_ROWS, max_bytes)
        self._sent_at = replica.now
        rows = tuple([(key_in(stored_key), decoded(value)) for stored_key, value in self._batch])
        seen = self._clock if self._is_last else {}

        def make_request(number: Count, owner: NodeId) -> HandOff:
            return HandOff(number, replica.epoch, bucket, self._partition, self._incarnations.get(owner, 0), rows, seen)

        transfer = max([replica.peers.windows[owner].time_for(self._size()) for owner in self._owners])
        poll(replica, self._owners, make_request, self._on_responses, POLL_TIMEOUT + MAX_ROUNDS * transfer)

    def _size(self) -> int:
        return sum([len(stored_key) + len(value) for stored_key, value in self._batch])

    def _on_responses(self, responses: Responses) -> None:
        replica, hints = self._replica, self._replica.durable_hints
        for owner in self._owners:
            if owner not in responses:
                replica.peers.windows[owner].timed_out(self._size())
            elif len(responses) == len(self._owners):
                replica.peers.windows[owner].answered(self._size(), replica.now - self._sent_at)
        self._owners = sorted(responses)
        clock = hints.clock(self._bucket.number, self._partition)
        if not clock and _are_enough(replica, self._bucket, self._partition, self._owners):
            if _keep_rows(replica, self._bucket, self._partition, self._owners):
                hints.remove(self._batch)
            elif self._is_last:
                hints.delivered.add((self._bucket.number, self._partition))
        if self._owners and not self._is_last:
            self.send_batch()
            return
        if self._owners and clock and clock == self._clock:
            hints.end_actors(self._bucket.number, self._partition)
        self._handoff.end_round(self._bucket.number, self._partition, self._owners)


def on_keep_hint(replica: BucketReplica, sender: NodeId, message: KeepHint) -> None:
    """Keep a copy of a write that too few owners can get."""
    bucket = replica.buckets.get(message.bucket)
    if bucket is not None and replica.may_stand_in(bucket):
        replica.durable_hints.keep(message.bucket, message.key, message.row)
        replica.send(sender, Stored(message.number))


def on_hand_off(replica: BucketReplica, sender: NodeId, message: HandOff) -> None:
    """Merge hints. Without its data, an owner could not tell which of their entries were deleted."""
    knowledge = replica.knowledge(message.bucket, message.partition)
    if message.bucket not in replica.buckets or not knowledge.whole or message.life != replica.incarnation:
        return
    for key, row in message.rows:
        replica.data.absorb_hint(message.bucket, key, row)
    knowledge.adopt(message.seen, {})
    replica.data.changed(message.bucket, message.partition)
    replica.send(sender, Stored(message.number))
