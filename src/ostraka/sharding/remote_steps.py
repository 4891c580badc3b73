"""The format in which steps and their results travel between nodes: see `node.sharding.routes`.

Numbers and the order of fields never change. New fields and queries are added at the end. A `Reply` gets no new
field, because older nodes refuse it.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final, get_args, get_origin

import msgspec

from ostraka.model.ids import Duration, Epoch, GroupId, Index, NodeId
from ostraka.model.machine import Query
from ostraka.sharding import commands as c

QUERIES: Final[tuple[type[Query[object]] | None, ...]] = (
    c.ReadOutcomes,
    c.ReadRequest,
    c.ReadAt,
    c.ReadKeys,
    c.ReadChanges,
    c.ReadVersions,
    c.ReadLoad,
    c.ListHeldRanges,
    c.ListPrepared,
    c.HasLocks,
    c.IsNewest,
    c.Prepare,
    None,
    None,
    c.ReadLeases,
    c.ReadDueLeases,
    c.ReadLeaseKeys,
    c.ReadOlderVersions,
    c.IsQueued,
    c.ReadLastCommit,
    c.ReadProgress,
    c.ReadSize,
    c.ReadMirrorProgress,
    c.ReadActionPart,
    c.ReadRemoval,
    c.LockBatch,
    c.ChangesNothing,
    c.IsCrowded,
    c.Enqueue,
    c.ListKeys,
    c.ReadTtlLeases,
)
"""Each query that `RunQuery` may carry, except `ReadClock`. Its position here is its number. None: no longer used."""


def _result_type(query: Any) -> Any:
    """The type in the brackets of a query's base class `Query`."""
    return next(get_args(base)[0] for base in query.__orig_bases__ if get_origin(base) is Query)


QUERY_NUMBERS: Final = {query: number for number, query in enumerate(QUERIES) if query is not None}
QUERY_DECODERS: Final[dict[int, Any]] = {
    number: msgspec.msgpack.Decoder(query).decode for query, number in QUERY_NUMBERS.items()
}
RESULT_DECODERS: Final[dict[int, Any]] = {
    number: msgspec.msgpack.Decoder(_result_type(query)).decode for query, number in QUERY_NUMBERS.items()
}


class Action(IntEnum):
    """The kind of a step."""

    PROPOSE = 0
    READ_INDEX = 1
    READ_CLOCK = 2
    ASK = 3


class RemoteStep(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A step for a replica on another node."""

    action: Action
    seen: Index  # The replica answers no query before it has applied this entry.
    ranges: bytes  # The digest of the range map that the caller has.
    body: bytes  # The command or query.
    query: int  # The number of the query.
    # While the result is True, the replica waits for up to this time. It holds a proposal no longer, unless this is 0.
    wait: Duration
    era_at: Index = 0  # Not 0: the result is the era of this entry, which `node.sharding.removed_replicas` compares.


class Fate(IntEnum):
    """The way in which a step has ended."""

    DONE = 0
    REFUSED = 1  # It was not carried out, but another replica may be able to.
    OVERLOADED = 2  # It was not carried out.
    UNKNOWN = 3


class RemoteResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of a `RemoteStep`, and the state of the replica after it."""

    fate: Fate
    body: bytes  # The reply, the query's result, or the text of the error.
    applied: Index
    epoch: Epoch
    leader: NodeId
    snapshot: bytes = b""  # The ledger's `Snapshot`. It has no ranges if the caller has the current ones.
    ranges: bytes = b""  # The digest of the snapshot's range map.
    clock: int = 0  # The ledger's, also if the snapshot is omitted.
    life: int = 0  # Differs between the processes of a node. Only the ledger's replicas name it.
    suspect: GroupId = 0  # A group that may have gone back to an older copy. The caller must check it again.
    cost: Duration = 0  # The time for which the replica has applied a proposal. Older nodes neither send nor read it.


decode_step: Final = msgspec.msgpack.Decoder(RemoteStep).decode
decode_result: Final = msgspec.msgpack.Decoder(RemoteResult).decode
decode_snapshot: Final = msgspec.msgpack.Decoder(c.Snapshot).decode
