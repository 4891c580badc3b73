"""Fetching a key's row, before a change that must override writes which this replica may lack.

A change removes only entries that its coordinator has. Without this, an element that the client has read elsewhere
would survive its own removal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.buckets.causality import Seen
from ostraka.buckets.contexts import includes, joined
from ostraka.buckets.messages import ReadDone
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Change
from ostraka.buckets.serving.own_writes import expired_row
from ostraka.buckets.serving.surveys import Survey
from ostraka.buckets.values.types import needs_earlier_writes
from ostraka.consensus.quorum import at_least
from ostraka.errors import OstrakaError, TooFewReplicas
from ostraka.model.buckets import Bucket
from ostraka.model.ids import SECOND, NodeId

FETCH_TIMEOUT: Final = 1 * SECOND

Then = Callable[[OstrakaError | None], None]
"""Is called with None if the replica has the necessary writes, otherwise with the reason to refuse the change."""


def when_fetched(
    replica: BucketReplica, bucket: Bucket, request: Change, durable_write: int, then: Then, was_refused: bool = False
) -> None:
    """Call `then` once the replica has all writes of the key that the client has read, or may have read.

    A client without a context may have read the key with R. So R owners are asked, but no more than the write needs.
    `was_refused`: the replica's own row has ruled out the change, but that row may be outdated.
    """
    # An expired row may be outdated, too. The reply would lack a value that others have renewed.
    is_expired = expired_row(replica, bucket, request.key) is not None
    doubts_row = was_refused or is_expired
    if request.seen is not None and (was_refused or not doubts_row):
        fetching = _Fetching(replica, bucket, request.key, request.seen, 1, 0, then)
    elif doubts_row or needs_earlier_writes(bucket.type, request.operation):
        owners = replica.owners(bucket, partition_of(request.key)).coordinators
        finds_renewal = len(owners) - bucket.fewest_copies + 1 if is_expired else 0
        read = min(max(min(bucket.read, durable_write), finds_renewal), sum(map(replica.is_reachable, owners)))
        seen = request.seen or request.observed or Seen({})
        fetching = _Fetching(replica, bucket, request.key, seen, read, request.min_owners, then)
    else:
        then(None)
        return
    if fetching.is_complete():
        then(None)
    else:
        replica.tasks.begin(fetching, replica.now)


class _Fetching(Survey):
    """Asks the other owners for the key's row."""

    def __init__(
        self, replica: BucketReplica, bucket: Bucket, key: bytes, seen: Seen, read: int, min_owners: int, then: Then
    ) -> None:
        """`read`: the number of owners whose rows are needed, this one included. `min_owners`: see `Change`."""

        def proceed(replies: list[ReadDone] | None) -> None:
            text = (
                "this member may lack writes of this key that the client has read, and the owners that have them can't "
                "be reached: ask another member, or read the key again; nothing was written"
            )
            is_refused = replies is None and not bucket.available
            owners = 1 + len(self._responses)  # Within the next expression, mypyc 2.5 would release `self` wrongly.
            then(TooFewReplicas(text) if is_refused or owners < min_owners else None)

        super().__init__(replica, bucket, key, FETCH_TIMEOUT, proceed)
        self._needed: Final = joined(seen.context, {} if seen.own is None else dict([seen.own]))
        self._read: Final = max(read, min_owners)

    def _missing(self) -> list[NodeId]:
        """With sloppy quorums, a change defers the removal of writes that it can't get: see `values.deferred`."""
        return [node for node in super()._missing() if not self._bucket.available or self._replica.is_reachable(node)]

    def is_complete(self) -> bool:
        """True if the replica has the client's writes, or if no owner has them: then they are deleted or lost."""
        replica, number, partition = self._replica, self._bucket.number, partition_of(self._key)
        row = replica.data.row(number, self._key)
        # The clock also has the writes of removed tombstones.
        known = joined(replica.knowledge(number, partition).seen, {} if row is None else row.cell.context)
        whole = {replica.id, *(node for node, reply in self._responses.items() if reply.whole)}
        has_read = at_least(self._read, replica.owners(self._bucket, partition).coordinators)
        return (includes(known, self._needed) and has_read(whole)) or super().is_complete()
