"""Fetching a key's row, before a change by a client that has read a state which this replica lacks.

A change removes only entries that its coordinator has. Without this, an element that the client has read elsewhere
would survive its own deletion.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ostraka.buckets.causality import Seen, includes, joined
from ostraka.buckets.messages import ReadDone
from ostraka.buckets.placement import partition_of
from ostraka.buckets.surveys import Survey
from ostraka.errors import OstrakaError, TooFewReplicas
from ostraka.model.buckets import Bucket
from ostraka.model.ids import SECOND, Count

if TYPE_CHECKING:
    from ostraka.buckets.replica import BucketReplica

FETCH_TIMEOUT: Final = 1 * SECOND

Then = Callable[[OstrakaError | None], None]
"""Is called with None if the replica has what the client has read, otherwise with the reason to refuse the change."""


def when_fetched(replica: BucketReplica, bucket: Bucket, key: bytes, seen: Seen | None, then: Then) -> None:
    """Call `then` once the replica has all writes of the key that the client has read."""
    if seen is None or _has(replica, bucket.number, key, seen):
        then(None)
    else:
        replica.tasks.begin(_Fetching(replica, bucket, key, seen, then), replica.now)


def _has(replica: BucketReplica, bucket: Count, key: bytes, seen: Seen) -> bool:
    row = replica.data.row(bucket, key)
    needed = joined(seen.context, {} if seen.own is None else dict([seen.own]))
    known = replica.knowledge(bucket, partition_of(key)).seen  # It also has the writes of removed tombstones.
    return includes(joined(known, {} if row is None else row.cell.context), needed)


class _Fetching(Survey):
    """Asks the other owners for the key's row."""

    def __init__(self, replica: BucketReplica, bucket: Bucket, key: bytes, seen: Seen, then: Then) -> None:
        def proceed(answers: list[ReadDone] | None) -> None:
            text = (
                "the client has read a state of this key that this member lacks, and the owners that have it can't be "
                "reached: ask another member, or read the key again; nothing was written"
            )
            then(TooFewReplicas(text) if answers is None else None)

        super().__init__(replica, bucket, key, FETCH_TIMEOUT, proceed)
        self._seen: Final = seen

    def is_complete(self) -> bool:
        """True if the replica has the client's writes, or if no owner has them: then they are deleted or lost."""
        return _has(self._replica, self._bucket.number, self._key, self._seen) or super().is_complete()
