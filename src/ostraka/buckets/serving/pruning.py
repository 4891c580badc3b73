"""Pruning of a row's metadata once it is *stable*: all owners have the writes that it is about.

- Dependencies (`Row.after`) make a reader's session wait for writes. The owners' `receipts` replace the stable ones.
- Marks of removals defeat or correct concurrent writes. Once a mark is stable, no further one can be concurrent.

Coordinators ask the owners in the background, and use the responses for later writes. So no write waits for this.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from ostraka.buckets.background.polls import Responses, find_unhinted, poll
from ostraka.buckets.causality import Context
from ostraka.buckets.contexts import common, joined
from ostraka.buckets.messages import ClocksRequest, ClocksResponse, ReadDone
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Session
from ostraka.buckets.serving.receipts import issue_receipt
from ostraka.buckets.serving.surveys import survey
from ostraka.buckets.sessions import RECEIPTS, join
from ostraka.buckets.values import Cell, Delta, is_deleted
from ostraka.buckets.values.marks import count_marks, needless_marks
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Count, NodeId

MAX_DEPENDENCIES = 6  # Up to this number of partitions, dependencies are not worth a question.
MAX_MARKS = 200  # The same for the marks of one value.
MAX_MARKED_KEYS: Final = 10_000  # Keys whose stable marks are remembered until their next write.


def unstable_part(replica: BucketReplica, after: Session) -> Session:
    """The dependencies, with receipts in the place of those that are known to be stable."""
    if len(after.seen) <= MAX_DEPENDENCIES:
        return after
    rest = []
    pruned: set[Count] = set()  # Buckets.
    for bucket, partition, context in after.seen:
        if bucket in replica.data.deleted:
            continue
        stable = replica.stable.get((bucket, partition), {})
        unstable = {actor: last for actor, last in context.items() if last > stable.get(actor, 0)}
        if unstable:
            rest.append((bucket, partition, unstable))
        if unstable != context:
            pruned.add(bucket)
    prunable = [(bucket, part) for bucket, part, _ in rest if bucket in replica.buckets and part != RECEIPTS]
    if 2 * len(prunable) >= MAX_DEPENDENCIES and replica.is_upgraded and not replica.asks_clocks:
        _request_clocks(replica, prunable)
    receipts = [(bucket, RECEIPTS, replica.receipts.get(bucket, {})) for bucket in sorted(pruned)]
    return join(Session(tuple(rest)), Session(tuple(receipts)))


def _request_clocks(replica: BucketReplica, partitions: list[tuple[Count, int]]) -> None:
    """Find the stable writes of those partitions whose owners can all be reached."""
    owners = {
        partition_id: replica.owners(replica.buckets[partition_id[0]], partition_id[1]).everyone
        for partition_id in partitions
    }
    asked = tuple([partition_id for partition_id in partitions if all(map(replica.is_reachable, owners[partition_id]))])

    def note(responses: Responses) -> None:
        replica.asks_clocks = False
        for index, partition_id in enumerate(asked):
            bucket = partition_id[0]
            receipts = {
                node: responses[node].receipts.get(bucket, 0) if node in responses else 0
                for node in owners[partition_id]
            }
            if all(receipts.values()):
                stable = common([responses[node].clocks[index] for node in owners[partition_id]])
                replica.stable[partition_id] = joined(replica.stable.get(partition_id, {}), stable)
                replica.receipts[bucket] = joined(replica.receipts.get(bucket, {}), receipts)

    replica.asks_clocks = True
    nodes = {node for partition_id in asked for node in owners[partition_id]}
    poll(replica, nodes, lambda number, _: ClocksRequest(number, replica.epoch, asked), note)


def on_clocks_request(replica: BucketReplica, sender: NodeId, message: ClocksRequest) -> None:
    knowledges = [replica.knowledge(bucket, partition) for bucket, partition in message.partitions]
    clocks = tuple([dict(knowledge.seen) if knowledge.whole else {} for knowledge in knowledges])
    buckets = sorted({bucket for bucket, _ in message.partitions if bucket in replica.buckets})
    receipts = {bucket: issue_receipt(replica, replica.buckets[bucket]) for bucket in buckets}
    replica.send(sender, ClocksResponse(message.number, clocks, receipts))


def without_stable_marks(replica: BucketReplica, bucket: Bucket, key: bytes, cell: Cell, delta: Delta) -> Delta:
    """Extend a write by the removal of needless marks, if it leaves one in a value with many, or clears a tombstone."""
    adds_to_many = len(cell.entries) > MAX_MARKS and any(addition[1] is None for addition in delta.added)
    clears_tombstone = not delta.added and is_deleted(cell)
    if not replica.is_upgraded or not (adds_to_many or clears_tombstone):
        return delta
    stable = replica.stable_marks.get((bucket.number, key))
    if stable:
        del replica.stable_marks[bucket.number, key]
        removed = {*delta.removed, *needless_marks(cell, stable)}
        return msgspec.structs.replace(delta, removed=tuple(sorted(removed)))
    if stable is None and count_marks(cell) > MAX_MARKS and len(needless_marks(cell, cell.context)) > MAX_MARKS:
        _find_stable_marks(replica, bucket, key, cell.context)
    return delta


def _find_stable_marks(replica: BucketReplica, bucket: Bucket, key: bytes, own: Context) -> None:
    """Get the rows of all owners. These have all writes that the owners made before they saw the marks."""
    stable_marks, epoch = replica.stable_marks, replica.epoch

    def note(responses: list[ReadDone] | None) -> None:
        if responses is None or replica.epoch != epoch:
            stable_marks.pop((bucket.number, key), None)
        else:
            others = [
                {} if response.row is None else response.row.cell.context for response in responses if not response.same
            ]
            stable_marks[bucket.number, key] = common([own, *others])

    def ask_owners(unhinted: Collection[int]) -> None:
        if partition_of(key) in unhinted:
            survey(replica, bucket, key, note)
        else:
            note(None)

    if len(stable_marks) >= MAX_MARKED_KEYS:
        del stable_marks[next(iter(stable_marks))]
    stable_marks[bucket.number, key] = {}  # Nothing is stable until the responses arrive.
    find_unhinted(replica, bucket, ask_owners)
