"""Sessions: the writes that a client has made or seen, as one context for each partition. (Terry et al., PDIS '94)

A replica answers a session's request once it has all of the session's writes in the key's partition. Until then it
compares its data with the other owners.

A session also *inherits* writes: those that the writers of its rows had seen. If such a write is lost with its disk,
the session goes on without it. Otherwise nobody could ever read the row and then the lost write's partition. So where a
session has inherited more than it has seen itself, it has a second context with only its own part, under the number
`~partition`. Earlier versions pass these on, and ignore them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from ostraka.buckets.causality import Context, includes, joined
from ostraka.buckets.messages import Row
from ostraka.buckets.requests import Session
from ostraka.buckets.tasks import Task
from ostraka.errors import OstrakaError, Refused, TooFewReplicas
from ostraka.model.buckets import Bucket
from ostraka.model.ids import MILLISECOND, SECOND, Count, Instant

if TYPE_CHECKING:
    from ostraka.buckets.replica import BucketReplica

MAX_PARTITIONS: Final = 1000
"""The maximum number of partitions that a session has used. Requests of larger sessions are refused."""
SESSION_TIMEOUT: Final = 2 * SECOND
"""The maximum wait for the writes of a session."""
_CHECK_INTERVAL: Final = 50 * MILLISECOND

_Contexts = dict[tuple[Count, int], Context]

Then = Callable[[OstrakaError | None], None]
"""Is called once: with None, or with the reason why the replica can't get the session's writes."""


def join(*sessions: Session | None) -> Session:
    """Merge sessions. The result has seen all writes that any of them has seen."""
    found: _Contexts = {}
    for session in sessions:
        for place, context in _contexts(session).items():
            found[place] = joined(found.get(place, {}), context)
    return _session(found)


def dependencies(session: Session | None) -> Session:
    """The writes that the readers of this session's next write inherit."""
    return _session({place: context for place, context in _contexts(session).items() if place[1] >= 0})


def after_seeing(
    session: Session | None, bucket: Count, partition: int, row: Row, deleted: Collection[Count]
) -> Session:
    """The session after it has read or written a row. It forgets the buckets in `deleted`."""
    found = _contexts(session)
    found[bucket, partition] = joined(found.get((bucket, partition), {}), row.cell.context)
    if (bucket, ~partition) in found:
        found[bucket, ~partition] = joined(found[bucket, ~partition], row.cell.context)
    for number, part, inherited in row.after.seen:
        if part >= 0 and not includes(present := found.get((number, part), {}), inherited):
            found.setdefault((number, ~part), present)
            found[number, part] = joined(present, inherited)
    return _session({place: context for place, context in found.items() if place[0] not in deleted})


def _contexts(session: Session | None) -> _Contexts:
    return {} if session is None else {(bucket, partition): context for bucket, partition, context in session.seen}


def _session(contexts: _Contexts) -> Session:
    return Session(tuple([(*place, contexts[place]) for place in sorted(contexts)]))


def _own(contexts: _Contexts, bucket: Count, partition: int) -> Context:
    """The writes of a partition that the session has seen itself."""
    return contexts.get((bucket, ~partition), contexts.get((bucket, partition), {}))


def when_caught_up(replica: BucketReplica, bucket: Bucket, partition: int, session: Session | None, then: Then) -> None:
    """Call `then` once the replica has the session's writes in this partition."""
    contexts, place = _contexts(session), (bucket.number, partition)
    used = (each[1] >= 0 and bool(_own(contexts, *each)) for each in contexts)
    if len(contexts) > MAX_PARTITIONS and sum(used) > MAX_PARTITIONS:
        text = f"the session has seen more than {MAX_PARTITIONS} partitions; nothing was done"
        then(Refused(f"{text}; begin a new session"))
        return
    needed, own, seen = contexts.get(place, {}), _own(contexts, *place), replica.knowledge(*place).seen
    if includes(seen, needed) or (includes(seen, own) and includes(joined(seen, replica.lost.get(place, {})), needed)):
        then(None)
    else:
        replica.tasks.begin(_CatchingUp(replica, bucket, partition, needed, own, then), replica.now)


class _CatchingUp(Task):
    """Waits until the replica has certain writes, or knows that they are lost."""

    def __init__(
        self, replica: BucketReplica, bucket: Bucket, partition: int, needed: Context, own: Context, then: Then
    ) -> None:
        """`own`: the part of `needed` that is not inherited."""
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._partition: Final = partition
        self._needed: Final = needed
        self._own: Final = own
        self._then: Final = then
        self._began: Final[Instant] = replica.now

    def on_due(self) -> None:
        replica, bucket, partition = self._replica, self._bucket, self._partition
        known = replica.knowledge(bucket.number, partition)
        error: OstrakaError | None = None
        # While the ring changes, a later owner may have writes that the earlier ones lack.
        has_all = not replica.is_ring_changing() and replica.handover.has_all(bucket, partition, self._began)
        if includes(known.seen, self._needed):
            pass
        elif has_all and includes(known.newest(), self._own):
            replica.lost[bucket.number, partition] = self._needed
        elif has_all:
            error = Refused(
                "this session has seen writes that were lost with a disk; nothing was done; begin a new one"
            )
        elif replica.now < self._began + SESSION_TIMEOUT:
            replica.compare_soon(bucket, partition)
            replica.tasks.wake(self, replica.now + _CHECK_INTERVAL)
            return
        else:
            error = TooFewReplicas(
                "this session has seen writes that this member lacks, and it can't reach an owner that has them; "
                "nothing was done; ask another member, or begin a new session"
            )
        replica.tasks.end(self)
        self._then(error)
