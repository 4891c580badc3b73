"""The format in which steps and their results travel between nodes: see `node.sharding.routes`.

Numbers and the order of fields never change. New fields and queries are added at the end. A `Reply` gets no new
field, because older nodes refuse it.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

import msgspec

from ostraka.database.commands import Failure
from ostraka.model.ids import Duration, Epoch, GroupId, Index, NodeId
from ostraka.sharding import commands as c

ANSWER_TYPES: Final[dict[type, Any]] = {
    c.ReadOutcomes: tuple[c.Outcome | c.BatchOutcome | c.BatchCommitted | c.Forgotten | None, ...],
    c.ReadRequest: c.ExecutedBefore | c.Forgotten | None,
    c.ReadAt: c.FoundAt | c.FoundBackwards | c.FoundPacked | c.NotMine | Failure,
    c.ReadKeys: c.FoundKeys,
    c.ReadChanges: c.ChangePage | c.NotMine,
    c.ReadVersions: c.VersionPage,
    c.ReadLoad: c.GroupLoad,
    c.ListHeldRanges: c.HeldRanges,
    c.ListPrepared: tuple[c.TxnId, ...],
    c.HasLocks: bool,
    c.IsNewest: bool,
    c.Prepare: c.Busy | c.Changed | c.NotMine | None,
    c.Execute: c.Tried | Failure,
    c.ExecuteWithinLimits: c.Tried | Failure,
    c.ReadLeases: dict[int, c.LeaseState],
    c.ReadDueLeases: c.DueLeases,
    c.ReadLeaseKeys: list[tuple[bytes, int]] | None,
    c.ReadOlderVersions: c.VersionPage | None,
    c.IsQueued: bool,
    c.ReadLastCommit: tuple[c.TxnId | None, int | None],
    c.ReadProgress: c.Progress,
    c.ReadSize: int,
    c.ReadMirrorProgress: c.MirrorProgress,
    c.ReadActionPart: bytes | None,
    c.ReadRemoval: tuple[c.DeletedRange, ...],
    c.LockBatch: c.BatchLocked,
    c.ChangesNothing: bool,
    c.IsCrowded: bool,
}
"""Each query that a work may `Ask`, except `ReadClock`, and the type of its answer. Its place here is its number."""

QUERY_NUMBERS: Final = {query: number for number, query in enumerate(ANSWER_TYPES)}
QUERY_DECODERS: Final[list[Any]] = [msgspec.msgpack.Decoder(query).decode for query in ANSWER_TYPES]
ANSWER_DECODERS: Final[list[Any]] = [msgspec.msgpack.Decoder(answer).decode for answer in ANSWER_TYPES.values()]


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
    wait: Duration  # While the answer is True, the replica waits for up to this time.
    era_at: Index = 0  # Not 0: the answer is the era of this entry, which `node.sharding.removed_replicas` compares.


class Fate(IntEnum):
    """The way in which a step has ended."""

    DONE = 0
    REFUSED = 1  # It was not carried out, but another replica may be able to.
    OVERLOADED = 2  # It was not carried out.
    UNKNOWN = 3


class RemoteResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of a `RemoteStep`, and the state of the replica after it."""

    fate: Fate
    body: bytes  # The reply, the answer, or the text of the error.
    applied: Index
    epoch: Epoch
    leader: NodeId
    snapshot: bytes = b""  # The ledger's `Snapshot`. It has no ranges if the caller has the present ones.
    ranges: bytes = b""  # The digest of the snapshot's range map.
    clock: int = 0  # The ledger's, also if the snapshot is omitted.
    life: int = 0  # Differs between the processes of a node. Only the ledger's replicas name it.
    suspect: GroupId = 0  # A group that may have gone back to an older copy. The caller must check it again.


decode_step: Final = msgspec.msgpack.Decoder(RemoteStep).decode
decode_result: Final = msgspec.msgpack.Decoder(RemoteResult).decode
decode_snapshot: Final = msgspec.msgpack.Decoder(c.Snapshot).decode
