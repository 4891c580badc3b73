"""The data of a replica: rows by key, with the Merkle trees and the knowledge that must change with them.

To decode, encode, hash and save a large row for each small change would be slow. So such a row stays *open*: it is kept
decoded, and only the deltas are stored. `Data.fold` stores the whole rows, and removes their deltas. **The store and
the trees lack the changes of open rows until then**, so all code that reads rows from them must fold first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ostraka.buckets.causality import Actor
from ostraka.buckets.contexts import joined
from ostraka.buckets.expiry import lifetimes_of
from ostraka.buckets.messages import Row
from ostraka.buckets.placement import PARTITIONS, partition_of
from ostraka.buckets.records import AnyRecord
from ostraka.buckets.requests import Session
from ostraka.buckets.sessions import join
from ostraka.buckets.state.clocks import Knowledge
from ostraka.buckets.state.formats import StoredDelta
from ostraka.buckets.state.merkle import RecentChanges, Tree, digest, root_of, rows_of
from ostraka.buckets.state.replica_layout import DELETED, DELTA, KNOWLEDGE, ROW, TOMBSTONE
from ostraka.buckets.state.store import Store, key_in, row_key, span
from ostraka.buckets.values import Cell, Delta, applied, is_deleted, merge
from ostraka.buckets.values.deferred import Removal, apply_removals
from ostraka.buckets.values.lifetimes import Lifetimes, unbroken, united
from ostraka.database.row_kinds import end
from ostraka.errors import Corruption
from ostraka.model.ids import Count
from ostraka.model.machine import Table

MAX_READ_BYTES: Final = 1 << 20
"""The size of rows after which a part of a partition ends. The rest comes with the next one."""

MAX_ROW_BYTES = 16 << 20
"""The size above which no change lets a row grow. Members send one another whole rows, each in one frame."""

MIN_OPEN_BYTES = 8 << 10
"""The size from which a row stays open after a change."""
MAX_OPEN_BYTES = 8 << 20
"""The maximum encoded size of all open rows, unless there is only one."""
_DOT_BYTES: Final = 24  # An entry is at most this much larger in a row than in a delta.


@dataclass
class _OpenRow:
    row: Row
    size: int  # The encoded row has at most this size.
    deltas: list[bytes] = field(default_factory=list)  # The row keys of the deltas that the stored row lacks.


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_delta: Final = msgspec.msgpack.Decoder(StoredDelta).decode
_decode_row: Final = msgspec.msgpack.Decoder(Row).decode
_decode_knowledge: Final = msgspec.msgpack.Decoder(Knowledge).decode


def merged(first: Row | None, second: Row) -> Row:
    """Merge two rows. The result contains the writes of both."""
    if first is None or first == second:
        return second
    cell = merge(first.cell, second.cell)
    if (first.cell.context == cell.context) == (second.cell.context == cell.context):
        after = join(first.after, second.after)
    else:  # The newer row has all dependencies, except for those that its writer found at all owners.
        after = first.after if first.cell.context == cell.context else second.after
    lifetimes = united(lifetimes_of(first), lifetimes_of(second)) if first.lifetimes or second.lifetimes else ()
    return new_row(cell, after, first.deferred + second.deferred, lifetimes)


def changed_by(row: Row | None, delta: Delta, after: Session, lifetimes: Lifetimes) -> Row | None:
    """The row after a write that depends on `after`. None: the row lacks earlier writes.

    `lifetimes`: those of the coordinator's row after the write.
    """
    cell = applied(None if row is None else row.cell, delta)
    if cell is None:
        return None
    if row is None:
        return new_row(cell, after, (), lifetimes)
    if lifetimes or row.lifetimes:
        lifetimes = united(lifetimes_of(row), lifetimes or unbroken(joined(delta.before, dict([delta.dot]))))
    return new_row(cell, join(row.after, after) if after.seen else row.after, row.deferred, lifetimes)


def new_row(cell: Cell, after: Session, deferred: Sequence[Removal], lifetimes: Lifetimes) -> Row:
    """A row, with the deferred removals applied to its cell."""
    if lifetimes and lifetimes == unbroken(cell.context):
        lifetimes = ()  # Equal states must have equal bytes.
    if not deferred:
        return Row(cell, after, (), lifetimes)
    cell, waiting = apply_removals(cell, deferred)
    return Row(cell, after, waiting, lifetimes)


def encoded(row: Row) -> bytes:
    """Encode a row for the table. Empty fields at the end are left out, so all versions get the same digests."""
    if row.lifetimes:
        return _encode(row)
    return _encode((row.cell, row.after, row.deferred) if row.deferred else (row.cell, row.after))


def digest_of(bucket: Count, key: bytes, row: Row | None) -> int:
    """The digest of a row; 0: there is none."""
    return 0 if row is None else digest(row_key(bucket, key), encoded(row))


def is_within_limit(row: Row, factor: int = 1) -> bool:
    return len(encoded(row)) <= factor * MAX_ROW_BYTES


def _counted_size(row: Row, size: int) -> int:
    """The part of a row's encoded size that counts for its limit: all but the marks that its counters begin with.

    Whether a counter has one depends on the deletions of other keys. Each is about as large as its entry.
    """
    starts = {(*path, dot[0]) for path, dot, content in row.cell.entries if content is not None}
    return size - sum(
        [len(_encode(entry)) for entry in row.cell.entries if entry[2] is None and entry[0][:-2] in starts]
    )


class Data:
    """All rows of a replica."""

    def __init__(self, table: Table, records: Sequence[AnyRecord]) -> None:
        self.store: Final = Store(table, records)
        self.trees: Final[dict[Count, Tree]] = {}
        self._recent: Final = RecentChanges()
        self._knowledge: Final[dict[tuple[Count, int], Knowledge]] = {}
        self._changed: Final[set[tuple[Count, int]]] = set()
        self._clocks: Final[dict[tuple[Count, int], int]] = {}  # Digests of clocks.
        self._digests: Final[dict[Count, list[int | None]]] = {}  # For each partition, the digest of rows and clocks.
        self.tombstones = sum(1 for _ in self.store.scan(TOMBSTONE, TOMBSTONE + b"\xff"))
        # Buckets that were deleted. After a start, the default group may still have them for a while.
        self.deleted: Final = {
            int.from_bytes(stored_key[1:], "big") for stored_key, _ in self.store.scan(DELETED, end(DELETED))
        }
        self.stores_deltas = False
        self.keeps_purged_marks = True  # Before command version 15, an owner that has the tombstone builds on them.
        self._open: Final[dict[tuple[Count, bytes], _OpenRow]] = {}  # By bucket and key.
        self._last_delta = 0
        self._replay_deltas()

    def open(self, bucket: Count, is_new: bool) -> None:
        """Begin to maintain the trees of a bucket."""
        self.trees[bucket] = Tree(bucket, self.store, self._recent, is_new)

    def close(self, bucket: Count) -> None:
        """Note that a bucket was deleted. It gets no further rows."""
        self.deleted.add(bucket)
        self.store.put(DELETED + bucket.to_bytes(4, "big"), b"")
        self.trees.pop(bucket, None)

    # ---- Rows --------------------------------------------------------------------------------------------------------

    def row(self, bucket: Count, key: bytes) -> Row | None:
        """The row of a key. Raises Corruption if it can't be read: damaged data are never reported as missing."""
        if (opened := self._open.get((bucket, key))) is not None:
            return opened.row
        stored = self.store.get(row_key(bucket, key))
        return None if stored is None else decoded(stored)

    def is_saved(self, bucket: Count, key: bytes) -> bool:
        """True if the row, as `row` returns it, is durable."""
        opened = self._open.get((bucket, key))
        if opened is not None and opened.deltas and not self.store.is_saved(opened.deltas[-1]):
            return False
        return self.store.is_saved(row_key(bucket, key))

    def digest(self, bucket: Count, key: bytes) -> int:
        """As `digest_of`, for the own row, which is not decoded."""
        if (opened := self._open.get((bucket, key))) is not None:
            return digest_of(bucket, key, opened.row)
        stored_key = row_key(bucket, key)
        stored = self.store.get(stored_key)
        return 0 if stored is None else digest(stored_key, stored)

    def write(self, change: StoredDelta, row: Row, factor: int | None = None) -> bool:
        """Store a change, which results in this row.

        Returns False, and stores nothing, if the row would grow to more than `factor` times `MAX_ROW_BYTES`.
        """
        max_size = None if factor is None else factor * MAX_ROW_BYTES
        if self.stores_deltas and self._keep_open(change, row, max_size):
            return True
        new = encoded(row)
        if max_size is not None and len(new) > max_size and _counted_size(row, len(new)) > max_size:
            old = self.row(change.bucket, change.key)
            if old is None or len(new) > len(encoded(old)):
                return False
        self._put(change.bucket, change.key, row, new)
        return True

    def put(self, bucket: Count, key: bytes, row: Row | None) -> None:
        """Replace the row of a key. None removes it."""
        self._put(bucket, key, row, None if row is None else encoded(row))

    def _put(self, bucket: Count, key: bytes, row: Row | None, new: bytes | None) -> None:
        if (opened := self._open.pop((bucket, key), None)) is not None:
            for delta in opened.deltas:
                self.store.put(delta, None)
        stored_key = row_key(bucket, key)
        old = self.store.get(stored_key)
        if old == new:
            return
        self.store.put(stored_key, new)
        if bucket in self.trees:
            self.trees[bucket].update(stored_key, old, new)
        self._forget_digest(bucket, partition_of(key))
        was_deleted = old is not None and self._is_tombstone(stored_key)
        now_deleted = row is not None and is_deleted(row.cell)
        if was_deleted != now_deleted:
            self.store.put(TOMBSTONE + stored_key[1:], b"" if now_deleted else None)
            self.tombstones += 1 if now_deleted else -1

    def _is_tombstone(self, stored_key: bytes) -> bool:
        return self.tombstones > 0 and self.store.get(TOMBSTONE + stored_key[1:]) is not None

    def absorb(self, bucket: Count, key: bytes, row: Row, purges: int = -1) -> bool:
        """Merge another replica's row. Returns whether it was accepted.

        A late row must not bring back a key whose tombstone was removed. So a row that may belong to such a key is
        refused, unless it was requested after the last removal. `purges`: `Knowledge.purges` when it was requested.
        Even then, it may come from an older copy of a disk. So entries that were certainly deleted are left out.
        """
        if bucket not in self.trees:
            return False
        partition = partition_of(key)
        old, knowledge = self.row(bucket, key), self.knowledge(bucket, partition)
        current, entries = {} if old is None else old.cell.context, row.cell.entries
        if knowledge.purged and knowledge.may_be_purged((dot for _, dot, _ in entries), current):
            if purges != knowledge.purges:
                return False
            keeps_marks = self.keeps_purged_marks
            entries = tuple(
                [
                    entry
                    for entry in entries
                    if (keeps_marks and entry[2] is None) or not knowledge.is_purged(entry[1], current)
                ]
            )
            row = Row(Cell(row.cell.context, entries), row.after, row.deferred, row.lifetimes)
        self.put(bucket, key, merged(old, row))
        knowledge.note_row(row.cell.context)
        self.changed(bucket, partition)
        return True

    def absorb_hint(self, bucket: Count, key: bytes, row: Row) -> None:
        """Merge a durable hint, which can't be refused or requested again. The partition must have all its data.

        However late the hint is, the clock tells its deleted entries from new ones: see `tombstones._may_purge`.
        """
        self.absorb(bucket, key, row, self.knowledge(bucket, partition_of(key)).purges)

    def rows(
        self, bucket: Count, partition: int, after: bytes | None, limit: int
    ) -> tuple[list[tuple[bytes, Row]], bool]:
        """The next rows of a partition, and whether they are the last ones. Large rows are fewer than `limit`."""
        self.fold()
        start, stop = rows_of(bucket, root_of(partition))
        if after is not None:
            start = row_key(bucket, after) + b"\0"
        pairs, is_last = page(self.store.scan(start, stop), limit)
        return [(key_in(stored_key), decoded(value)) for stored_key, value in pairs], is_last

    def below(self, bucket: Count, node: int) -> Iterator[tuple[bytes, bytes]]:
        """The encoded rows below a node of the bucket's tree, with their row keys."""
        return self.store.scan(*rows_of(bucket, node))

    def changed_row(self, difference: int) -> tuple[bytes, bytes] | None:
        """The row whose last change alone has made this difference to a node's digest, encoded, with its row key."""
        stored_key = self._recent.find(difference)
        value = None if stored_key is None else self.store.get(stored_key)
        return None if stored_key is None or value is None else (stored_key, value)

    def has_tombstones(self, bucket: Count) -> bool:
        start, stop = span(bucket, 0, 0)
        return next(self.store.scan(TOMBSTONE + start[1:], TOMBSTONE + stop[1:]), None) is not None

    def tombstones_of(
        self, bucket: Count, partition: int, after: bytes | None, limit: int
    ) -> tuple[list[tuple[bytes, Row]], bool]:
        """As `rows`, for the tombstones."""
        start, stop = (TOMBSTONE + stored_key[1:] for stored_key in rows_of(bucket, root_of(partition)))
        if after is not None:
            start = TOMBSTONE + row_key(bucket, after)[1:] + b"\0"
        pairs, is_last = page(self.store.scan(start, stop), limit)
        return [
            (key_in(stored_key), decoded(self.store.get(ROW + stored_key[1:]) or b"")) for stored_key, _ in pairs
        ], is_last

    def drop(self, bucket: Count, partition: int, limit: int) -> bool:
        """Remove rows of a partition, at most `limit`. Returns whether all are removed."""
        rows, ended = self.rows(bucket, partition, None, limit)
        for key, _ in rows:
            self.put(bucket, key, None)
        return ended

    # ---- Open rows ---------------------------------------------------------------------------------------------------

    def _keep_open(self, change: StoredDelta, row: Row, max_size: int | None) -> bool:
        """Store only the delta if the row is large, and certainly within `max_size`. Returns whether it did."""
        name = change.bucket, change.key
        opened = self._open.get(name)
        size = len(self.store.get(row_key(*name)) or b"") if opened is None else opened.size
        if size < MIN_OPEN_BYTES or is_deleted(row.cell) or (opened is None and self._is_tombstone(row_key(*name))):
            return False
        delta = _encode(change)
        size += len(delta) + _DOT_BYTES * len(change.delta.added)
        if max_size is not None and size > max_size:
            return False
        if opened is None:
            while self._open and size + sum(other.size for other in self._open.values()) > MAX_OPEN_BYTES:
                oldest = next(iter(self._open))
                self.put(*oldest, self._open[oldest].row)
            opened = self._open[name] = _OpenRow(row, size)
        self._last_delta += 1
        opened.row, opened.size = row, size
        opened.deltas.append(DELTA + self._last_delta.to_bytes(8, "big"))
        self.store.put(opened.deltas[-1], delta)
        return True

    def fold(self) -> None:
        """Store the open rows that have deltas. They stay decoded."""
        for name, opened in list(self._open.items()):
            if opened.deltas:
                whole = encoded(opened.row)
                self._put(*name, opened.row, whole)
                self._open[name] = _OpenRow(opened.row, len(whole))

    def _replay_deltas(self) -> None:
        """After a start, store the rows that were open."""
        for stored_key, value in list(self.store.scan(DELTA, DELTA + b"\xff" * 9)):
            change = _decode_delta(value)
            row = changed_by(self.row(change.bucket, change.key), change.delta, change.after, change.lifetimes)
            if row is None:  # Damage has destroyed an earlier change. The other owners repair the row.
                self.store.put(stored_key, None)
            else:
                opened = self._open.setdefault((change.bucket, change.key), _OpenRow(row, 0))
                opened.row = row
                opened.deltas.append(stored_key)
        self.fold()

    # ---- Knowledge ---------------------------------------------------------------------------------------------------

    def knowledge(self, bucket: Count, partition: int) -> Knowledge:
        """The knowledge of a partition. Call `changed` after each change of it."""
        knowledge = self._knowledge.get((bucket, partition))
        if knowledge is None:
            stored = self.store.get(_knowledge_key(bucket, partition))
            knowledge = Knowledge() if stored is None else _decode_knowledge(stored)
            self._knowledge[bucket, partition] = knowledge
        return knowledge

    def changed(self, bucket: Count, partition: int) -> None:
        """Save the knowledge of this partition at the end of the turn."""
        self._changed.add((bucket, partition))
        self._clocks.pop((bucket, partition), None)
        self._forget_digest(bucket, partition)

    def _forget_digest(self, bucket: Count, partition: int) -> None:
        if (digests := self._digests.get(bucket)) is not None:
            digests[partition] = None

    def clocks_digest(self, bucket: Count, partition: int) -> int:
        """The digest of a partition's clocks: see `messages.Clocks`."""
        cached = self._clocks.get((bucket, partition))
        if cached is None:
            knowledge = self.knowledge(bucket, partition)
            cached = digest(b"clocks", _encode((sorted(knowledge.seen.items()), sorted(knowledge.purged.items()))))
            self._clocks[bucket, partition] = cached
        return cached

    def summary(self, bucket: Count, partitions: tuple[int, ...]) -> int:
        """The digest of all rows and clocks of these partitions."""
        digests = self._digests.setdefault(bucket, [None] * PARTITIONS)
        for partition in partitions:
            if digests[partition] is None:
                digests[partition] = self.trees[bucket].sum(root_of(partition)) ^ self.clocks_digest(bucket, partition)
        return digest(b"summary", _encode([digests[part] for part in partitions]))

    def forget(self, bucket: Count, partition: int, actor: Actor) -> None:
        """Reset the knowledge of a partition whose rows were removed.

        The replica gets a new actor id there. With the old id, the contexts of its next writes would contain writes
        that it has dropped.
        """
        self._knowledge[bucket, partition] = Knowledge(whole=False, actor=actor)
        self.changed(bucket, partition)

    def end_turn(self) -> None:
        """Store the knowledge that has changed in this turn."""
        for partition_id in sorted(self._changed):
            self.store.put(_knowledge_key(*partition_id), _encode(self._knowledge[partition_id]))
        self._changed.clear()

    @property
    def has_changed(self) -> bool:
        """True if this turn has changed something."""
        return bool(self._changed) or self.store.has_changed


def page(
    rows: Iterator[tuple[bytes, bytes]], limit: int, max_bytes: int = MAX_READ_BYTES
) -> tuple[list[tuple[bytes, bytes]], bool]:
    """The first rows that fit into one message, and whether they are all."""
    pairs: list[tuple[bytes, bytes]] = []
    size = 0
    for stored_key, value in rows:
        if len(pairs) >= limit or size >= max_bytes:
            return pairs, False
        pairs.append((stored_key, value))
        size += len(stored_key) + len(value)
    return pairs, True


def _knowledge_key(bucket: Count, partition: int) -> bytes:
    return KNOWLEDGE + bucket.to_bytes(4, "big") + partition.to_bytes(1, "big")


def decoded(value: bytes) -> Row:
    """Decode a stored row. Raises Corruption."""
    try:
        return _decode_row(value)
    except msgspec.DecodeError as error:
        raise Corruption(f"a row of a bucket is damaged: {error}; rebuild this member") from error
