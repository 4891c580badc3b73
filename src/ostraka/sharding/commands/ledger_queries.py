"""Queries of the ledger, each after the class of its result. They are never replicated."""

from __future__ import annotations

import msgspec

from ostraka.database.mirror.actions import MirrorState
from ostraka.model.ids import Duration, GroupId, Index
from ostraka.model.machine import Query
from ostraka.sharding.commands.base import Timestamp, TxnId
from ostraka.sharding.commands.ranges import OwnedRange
from ostraka.sharding.commands.replies import BatchCommitted, BatchOutcome, ExecutedBefore, Forgotten, Outcome


class Snapshot(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadClock`: all that is needed to read at this timestamp, or to begin a transaction."""

    timestamp: Timestamp
    needed: dict[GroupId, Index]  # A replica must have applied each group's entry before it may answer reads.
    ranges: tuple[OwnedRange, ...]  # All ranges in their order. They cover all keys.
    forgotten: Timestamp = 0  # Outcomes of transactions that began earlier are forgotten.
    permissions: int = 0  # The oldest version of users and roles at which permissions may be checked.
    is_finished: bool = False  # True if a mirror has replaced the keyspace: see `FINISHED_FENCE`.
    is_fenced: bool = False  # True if a switch has stopped the keyspace, so that its mirror may have newer keys.


class KnownSnapshot(Snapshot, frozen=True):
    """The snapshot of a weak read: see `reads`. `wait`: the time for each step that needs a majority."""

    wait: Duration = 0


class ReadClock(msgspec.Struct, Query[Snapshot], frozen=True, gc=False):
    """Read the ledger's clock and range map, from one applied state."""


class IsNewest(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Look up whether the ledger's clock has not passed this timestamp."""

    timestamp: Timestamp


class IsQueued(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Look up whether a reservation without locks waits for others. Answer of a ledger's replica: True or False."""

    reservation: bytes


class ReadOutcomes(
    msgspec.Struct, Query[tuple[Outcome | BatchOutcome | BatchCommitted | Forgotten | None, ...]], frozen=True, gc=False
):
    """Look up these transactions in the ledger. Answer: for each its `Outcome`, `Forgotten`, or None if undecided."""

    txns: tuple[TxnId, ...]


class ReadRequest(msgspec.Struct, Query[ExecutedBefore | Forgotten | None], frozen=True, gc=False):
    """Look up in the ledger whether a client's request was executed. The fields are those of `Decide`.

    Answer: `ExecutedBefore`; None if it was not; `Forgotten` if it is too old to know.
    """

    request: bytes
    first_start: Timestamp


class ReadLastCommit(msgspec.Struct, Query[tuple[TxnId | None, int | None]], frozen=True, gc=False):
    """Read `last_commit` and `changed` of the ledger's `rows.DataGroup`, as a pair. Since command version 13."""

    group: GroupId


class MirrorProgress(msgspec.Struct, frozen=True):
    """The result of `ReadMirrorProgress`. mirror.proto explains the fields."""

    state: MirrorState
    revision: Timestamp
    fences: list[int]
    source_keyspace: int
    compact_revision: Timestamp
    must_compact: bool  # True if some groups may not have this compaction yet.
    loaded: Timestamp  # The revision at the end of the last load. Earlier ones may lack keys.
    source_settings: str = ""


class ReadMirrorProgress(msgspec.Struct, Query[MirrorProgress], frozen=True, gc=False):
    """Read the ledger's state as a mirror, and as a source. Since command version 13."""


class ReadActionPart(msgspec.Struct, Query[bytes | None], frozen=True, gc=False):
    """Read the part of an incomplete action that a copier's step has stored. Answer: its bytes, or None."""

    number: int
