"""Durable hints for expired keys: an owner deletes the old value before it merges such a hint.

A stand-in lacks the expired row, so it can't delete the value itself. The merged row would have the time of the hint's
last write, and the old value would be back.

As in `background.tombstones`, all owners must find the row expired. In doubt the value stays, since a silent owner may
have renewed it. The other reachable members are asked for their hints first, which may have renewed it, too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from ostraka.buckets.background import handoff
from ostraka.buckets.background.polls import Answers, poll
from ostraka.buckets.background.tombstones import Digests, confirmed_rows
from ostraka.buckets.expiry import first_write, has_lapsed, is_expired
from ostraka.buckets.messages import AskDeleted, HandOff, ReadHint, Row
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.serving.own_writes import expired_row
from ostraka.buckets.serving.quorum_reads import SLOPPY_TIMEOUT
from ostraka.buckets.serving.writing import delete_expired
from ostraka.buckets.state.data import digest_of
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Count, NodeId


def revived_rows(replica: BucketReplica, bucket: Bucket, hints: Iterable[tuple[bytes, Row]]) -> Digests:
    """The own rows that these hints would renew, though they had expired before the hints were written."""
    found = {}
    for key, hint in hints:
        row = expired_row(replica, bucket, key)
        # An expired hint renews nothing. A deletion is a write, and would renew the hint.
        if row is None or replica.is_expired(bucket, hint.cell):
            continue
        if is_expired(bucket, row.cell, first_write(hint.cell)):
            found[key] = digest_of(bucket.number, key, row)
    return tuple(found.items())


def when_deleted(
    replica: BucketReplica, bucket: Bucket, partition: int, hints: Sequence[tuple[bytes, Row]], then: Callable[[], None]
) -> None:
    """Delete the values that these hints would revive, unless other hints have renewed them. Then call `then`."""
    owners = replica.owners(bucket, partition).coordinators
    others = [each for each in replica.ring_members() if each not in owners and replica.is_reachable(each)]
    waiting = dict(revived_rows(replica, bucket, hints))
    lapsed: list[tuple[bytes, int]] = []

    def question(key: bytes, number: Count, node: NodeId) -> ReadHint:
        return ReadHint(number, replica.epoch, bucket.number, key)

    def note(key: bytes, answers: Answers) -> None:
        digest, row = waiting.pop(key), replica.data.row(bucket.number, key)
        cells = [hint.cell for each, hint in hints if each == key]
        cells += [each.row.cell for each in answers.values() if each.row is not None]
        if row is not None and has_lapsed(bucket, row.cell, cells):
            lapsed.append((key, digest))
        if not waiting:
            _delete_confirmed(replica, bucket, partition, tuple(lapsed), then)

    if not waiting:
        then()
    for key in list(waiting):
        poll(replica, others, partial(question, key), partial(note, key), SLOPPY_TIMEOUT)


def _delete_confirmed(
    replica: BucketReplica, bucket: Bucket, partition: int, rows: Digests, then: Callable[[], None]
) -> None:
    """Delete those of the rows that all owners find expired. Call `then` afterwards, also if that has failed."""
    owners = replica.owners(bucket, partition).coordinators
    running = 1  # The poll and the deletions.

    def end_one(result: object = None) -> None:
        nonlocal running
        running -= 1
        if not running:
            then()

    def delete(answers: Answers) -> None:
        nonlocal running
        for key, _ in confirmed_rows(owners, rows, answers):
            running += 1
            delete_expired(replica, bucket, key, end_one)
        end_one()

    reachable = [each for each in owners if replica.is_reachable(each)]
    poll(
        replica,
        reachable,
        lambda number, _: AskDeleted(number, replica.epoch, bucket.number, rows),
        delete,
        SLOPPY_TIMEOUT,
    )


def on_hand_off(replica: BucketReplica, sender: NodeId, message: HandOff) -> None:
    """Merge hints, after the deletion of the values that they would revive."""

    def merge() -> None:
        if replica.epoch == message.epoch:
            handoff.on_hand_off(replica, sender, message)

    bucket = replica.buckets.get(message.bucket)
    if bucket is not None:
        when_deleted(replica, bucket, message.partition, message.rows, merge)
    else:
        merge()
