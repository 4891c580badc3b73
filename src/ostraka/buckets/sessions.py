"""Sessions: the writes that a client has made or seen, as one context for each partition. (Terry et al., PDIS '94)

A session also *inherits* writes: those that the writers of its rows had seen. If such a write is lost with its disk,
the session goes on without it. Otherwise nobody could ever read the row and then the lost write's partition. So where a
session has inherited more than it has seen itself, it has a second context with only its own part, under the number
`~partition`. Earlier versions pass these on, and ignore them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ostraka.buckets.causality import Context
from ostraka.buckets.contexts import includes, joined
from ostraka.buckets.messages import Row
from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.requests import Session
from ostraka.model.ids import Count

NOTHING_SEEN: Final = Session()
RECEIPTS: Final = PARTITIONS
"""The context under this number belongs to no partition. It has a number for each owner: see `serving.receipts`."""

_Contexts = dict[tuple[Count, int], Context]


def join(*sessions: Session | None) -> Session:
    """Merge sessions. The result has seen all writes that any of them has seen."""
    contexts: _Contexts = {}
    for session in sessions:
        for partition_id, context in contexts_of(session).items():
            contexts[partition_id] = joined(contexts.get(partition_id, {}), context)
    return _session(contexts)


def dependencies(session: Session | None) -> Session:
    """The writes that the readers of this session's next write inherit."""
    if session is None:
        return NOTHING_SEEN
    return _session(
        {partition_id: context for partition_id, context in contexts_of(session).items() if partition_id[1] >= 0}
    )


def after_seeing(
    session: Session | None, bucket: Count, partition: int, row: Row, deleted: Collection[Count]
) -> Session:
    """The session after it has read or written a row. It forgets the buckets in `deleted`."""
    if session is None and not row.after.seen:
        return Session(((bucket, partition, row.cell.context),))
    contexts = contexts_of(session)
    contexts[bucket, partition] = joined(contexts.get((bucket, partition), {}), row.cell.context)
    if (bucket, ~partition) in contexts:
        contexts[bucket, ~partition] = joined(contexts[bucket, ~partition], row.cell.context)
    for number, part, inherited in row.after.seen:
        if part >= 0 and not includes(current := contexts.get((number, part), {}), inherited):
            contexts.setdefault((number, ~part), current)
            contexts[number, part] = joined(current, inherited)
    return _session(
        {partition_id: context for partition_id, context in contexts.items() if partition_id[0] not in deleted}
    )


def contexts_of(session: Session | None) -> _Contexts:
    return {} if session is None else {(bucket, partition): context for bucket, partition, context in session.seen}


def _session(contexts: _Contexts) -> Session:
    return Session(tuple([(*partition_id, contexts[partition_id]) for partition_id in sorted(contexts)]))


def seen_itself(contexts: _Contexts, bucket: Count, partition: int) -> Context:
    """The writes of a partition that the session has seen itself."""
    return contexts.get((bucket, ~partition), contexts.get((bucket, partition), {}))
