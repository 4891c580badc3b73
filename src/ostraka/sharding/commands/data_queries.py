"""Queries of a data group, each after the class of its result. They are never replicated."""

from __future__ import annotations

import msgspec

from ostraka.database.commands import (
    Failure,
    KeyValue,
    Range,
    Reply,
)
from ostraka.model.ids import Index
from ostraka.model.machine import Query
from ostraka.sharding.commands.base import DeletedRange, KeyRange, Sub, Timestamp, TxnId
from ostraka.sharding.commands.ranges import HeldRange
from ostraka.sharding.commands.replies import GroupOutcome, NotMine


class FoundAt(Reply, frozen=True, tag=77):
    """The result of `ReadAt`, which is final unless one of the `holders` committed at or before the timestamp."""

    kvs: tuple[KeyValue, ...]  # At least those that can be within the limit, and one more.
    count: int  # The number of all keys in the part of the range that was read.
    holders: tuple[TxnId, ...]  # Transactions with intents in this part.
    next: bytes = b""  # The key at which the unread part of the range begins; empty: all of it was read.


class FoundBackwards(FoundAt, frozen=True, tag=99):
    """The result of a `ReadAt` backwards: the unread part ends at `next`."""


class FoundPacked(FoundAt, frozen=True, tag=98):
    """The result of a `ReadAt` that packs. It has no `kvs`."""

    packed: bytes = b""  # See `database.ranges.pages.Page`.


class ReadAt(msgspec.Struct, Query[FoundAt | FoundBackwards | FoundPacked | NotMine | Failure], frozen=True, gc=False):
    """Read a range as it was at a timestamp, in one data group.

    Answer: `FoundAt`; `NotMine` if this group does not have all keys of the range; or a `Failure`. `query.revision` is
    not used.
    """

    query: Range
    timestamp: Timestamp
    backwards: bool = False  # Begin with the last key.
    packs: bool = False  # Answer with `FoundPacked`.
    item_depth: int = 0  # See `key_counts.is_counted`. It needs version 13.
    outcomes: tuple[tuple[TxnId, GroupOutcome], ...] = ()  # Show these commits' intents, too. A replica may ignore it.
    max_rows: int = 0  # End the page earlier than usual. Nodes before version 15 ignore it.


FoundKeys = list[tuple[KeyValue, ...] | None]
"""For each key, a tuple with its pair if it exists. None: this key needs a `ReadAt`."""


class ReadKeys(msgspec.Struct, Query[FoundKeys], frozen=True, array_like=True, gc=False):
    """Read single keys, each at a timestamp that is not later than a snapshot's."""

    keys: list[bytes]
    timestamps: list[Timestamp]
    needed: Index  # The entry that the snapshot needs. Transactions with later locks have not committed in it.


class ListKeys(msgspec.Struct, Query[list[bytes]], frozen=True, gc=False):
    """List the first keys of a range that exist or have an intent, as a guess. Since command version 16."""

    range: KeyRange
    limit: int


class ChangePage(Reply, frozen=True, tag=78):
    """The result of `ReadChanges`. It is empty if the first revision is compacted."""

    changes: list[tuple[KeyValue, KeyValue | None, Sub]]  # Each version with the previous one. Version 0: a deletion.
    upto: Timestamp  # The changes are complete up to this revision.
    compacted: Timestamp
    newest: Timestamp  # As in `HeldRanges`.
    has_locks: bool
    # The page ends within the revision after `upto`: the next change, and the size of the earlier previous values.
    rest: tuple[Sub, int] | None = None


class ReadChanges(msgspec.Struct, Query[ChangePage | NotMine], frozen=True, gc=False):
    """Read the changes of ranges from `first` to `last`. Answer: `ChangePage` or `NotMine`.

    All transactions that committed at or before `last` must be resolved here.
    """

    ranges: tuple[KeyRange, ...]  # In their order.
    first: Timestamp
    last: Timestamp
    with_previous: bool
    max_bytes: int
    is_live: bool = False  # They are for running watches, which also get compacted changes that are retained.
    rest: tuple[Sub, int] = (0, 0)  # Continue the first revision: see `ChangePage.rest`.


class GroupLoad(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadLoad`. The state machine knows only `stored`; its node adds the rest."""

    stored: list[bytes]
    size: int = 0  # Approximate bytes of the group's data.
    written: list[tuple[bytes, int]] = []  # Keys written since the last query, and the bytes that each stands for.
    read: list[tuple[bytes, int]] = []  # The same for the reads at this replica.
    room: int | None = None  # The bytes that this replica's node can still take. None: unknown.


class ReadLoad(msgspec.Struct, Query[GroupLoad], frozen=True, gc=False):
    """Read samples of a data group's keys, among them up to this number of stored ones."""

    stored: int


class ReadSize(msgspec.Struct, Query[int], frozen=True, gc=False):
    """Ask a replica's node for the approximate bytes of its data. Since command version 13."""


class VersionPage(msgspec.Struct, frozen=True, gc=False):
    """Versions of a range, and their `subs`: see `Load`."""

    versions: tuple[KeyValue, ...]
    subs: tuple[int, ...]
    position: bytes  # The position at which the next page begins.
    more: bool  # More versions up to `upto` may follow.


class ReadVersions(msgspec.Struct, Query[VersionPage], frozen=True, gc=False):
    """Read versions of a range for `Load`, in the order of revisions, up to about `max_bytes`.

    All transactions that committed at or before `upto` must be resolved here. If the range is frozen and has no locks,
    this is true for any timestamp.
    """

    range: KeyRange
    upto: Timestamp
    max_bytes: int
    position: bytes = b""  # `VersionPage.position` of the previous page; empty: begin with the first version.
    # Since command version 15: read one key after the other, and so no version of another range. All pages must have
    # the same `upto`. The position of the last one continues in the order of revisions.
    by_key: bool = False


class ReadOlderVersions(msgspec.Struct, Query[VersionPage | None], frozen=True, gc=False):
    """Read the versions before a change id, the newest first. Answer: `VersionPage`; None if a range is missing."""

    ranges: tuple[KeyRange, ...]  # In their order.
    position: bytes
    max_bytes: int


class HeldRanges(msgspec.Struct, frozen=True, gc=False):
    """All key ranges in their order, and the limits of the group."""

    ranges: tuple[HeldRange, ...]
    floor: Timestamp
    compacted: Timestamp
    is_sweeping: bool = False  # True while compacted versions, or those of a moved range, are being removed.
    newest: Timestamp = 0  # The group has written no later version, counting removed ones.
    retained: int = 0  # As in `rows.ShardState`.


class ListHeldRanges(msgspec.Struct, Query[HeldRanges], frozen=True, gc=False):
    """Read the states of all key ranges in a data group."""


class Progress(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadProgress`. `prepared`, `last_commit`: as in `rows.ShardState`."""

    held: HeldRanges
    prepared: Index | None
    last_commit: tuple[TxnId, Timestamp] | None
    lacks_commit: bool  # The group has never prepared the transaction, or has aborted it.


class ReadProgress(msgspec.Struct, Query[Progress], frozen=True, gc=False):
    """Read what `find_tear` compares with the ledger, after a read index. Since command version 13."""

    committed: TxnId | None  # A transaction in this data group that the ledger has committed.


class ListPrepared(msgspec.Struct, Query[tuple[TxnId, ...]], frozen=True, gc=False):
    """List the transactions with locks in a data group, the oldest first."""


class ReadRemoval(msgspec.Struct, Query[tuple[DeletedRange, ...]], frozen=True, gc=False):
    """Read a transaction's remaining `DeletedRange`s; none while it has other locks. Since command version 13."""

    txn: TxnId


class HasLocks(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Look up whether a transaction has locks in a data group, or a waiter has a place there."""

    txn: TxnId


class ChangesNothing(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Look up whether a transaction has locks in a group, and its commit would write no version. Since version 14."""

    txn: TxnId


class IsCrowded(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Look up whether a group remembers `limit` transactions that began at this timestamp. Since command version 14."""

    start: Timestamp
    limit: int
