"""Merkle trees over the rows of a bucket. Two replicas compare them to find the rows in which they differ.

Follows:  Merkle, CRYPTO '87; DeCandia et al., "Dynamo", SOSP '07, §4.7.
Departs:  a node's digest is the sum of its rows' digests, so that a write updates it without reading other rows. A node
          is divided when it has more than `MAX_LEAF_ROWS` rows. So a leaf never has many rows, however many the bucket
          has. If one change is the only difference below a node, the digests' difference names it: `RecentChanges`. So
          the traffic of a comparison depends on the differences alone.

A node covers all positions that begin with certain bits. Its number in binary is a 1, followed by these bits. Each
partition has a root node.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from ostraka.buckets.placement import PARTITION_BITS, PARTITIONS, short_hash
from ostraka.buckets.state.store import MAX_KEY_BYTES, Store, span
from ostraka.model.ids import Count

CHILD_BITS: Final = 2
assert 8 % CHILD_BITS == PARTITION_BITS % CHILD_BITS == 0, "the bits of a child must be in one byte"
MAX_LEAF_ROWS: Final = 16
MAX_RECENT_CHANGES: Final = 50_000
"""The number of changes after which `RecentChanges` forgets those that it had before them."""
_MASK: Final = (1 << 64) - 1

TreeNode = int


def root_of(partition: int) -> TreeNode:
    """The root of a partition's tree."""
    return PARTITIONS | partition


def partition_of_node(node: TreeNode) -> int:
    """The partition to which a node belongs."""
    return node >> (node.bit_length() - 1 - PARTITION_BITS) & (PARTITIONS - 1)


def children(node: TreeNode) -> range:
    """The nodes into which a node is divided."""
    return range(node << CHILD_BITS, (node + 1) << CHILD_BITS)


def rows_of(bucket: Count, node: TreeNode) -> tuple[bytes, bytes]:
    """The rows below a node: the first row key in the table, and the first one after them."""
    bits = node.bit_length() - 1
    return span(bucket, bits, node & ((1 << bits) - 1))


def digest(stored_key: bytes, value: bytes) -> int:
    """The 64-bit digest of a row."""
    return int.from_bytes(short_hash(len(stored_key).to_bytes(4, "big") + stored_key + value), "big")


class RecentChanges:
    """The last changes of a replica's rows, by the difference that each one has made to the digests of its nodes.

    If two replicas differ in only one row below a node, its last change is often the difference of their digests. Then
    the row is found without comparing the nodes below, and without reading unchanged rows.
    """

    def __init__(self) -> None:
        self._keys: dict[int, bytes] = {}
        self._earlier: dict[int, bytes] = {}

    def add(self, change: int, stored_key: bytes) -> None:
        """Remember the change of a row, unless its key is long."""
        if len(stored_key) > MAX_KEY_BYTES:
            return
        if len(self._keys) >= MAX_RECENT_CHANGES:
            self._keys, self._earlier = {}, self._keys
        self._keys[change & _MASK] = stored_key

    def find(self, difference: int) -> bytes | None:
        """The key of the row whose last change has made this difference; None: not one row alone, or forgotten."""
        difference &= _MASK
        return self._keys.get(difference) or self._earlier.get(difference)


class _Totals:
    """The digest and the number of the rows below a node."""

    __slots__ = ("children", "rows", "sum")

    def __init__(self) -> None:
        self.sum = 0  # Only the last 64 bits count.
        self.rows = 0
        self.children: list[_Totals] | None = None  # None: the node is a leaf.


def _child_of(stored_key: bytes, bits: int) -> int:
    """The index of the child that has this row, below a node that covers the first `bits` of its position."""
    return stored_key[5 + bits // 8] >> (8 - CHILD_BITS - bits % 8) & ((1 << CHILD_BITS) - 1)


class Tree:
    """The Merkle trees of one bucket's partitions. They are in memory, and rebuilt in steps after a start."""

    def __init__(self, bucket: Count, store: Store, changes: RecentChanges, is_empty: bool) -> None:
        self.bucket: Final = bucket
        self._store: Final = store
        self._changes: Final = changes
        self._nodes: Final = {root_of(partition): _Totals() for partition in range(PARTITIONS)}
        # The tree has all rows before this row key. None: it has all rows.
        self._built: bytes | None = None if is_empty else span(bucket, 0, 0)[0]

    @property
    def is_ready(self) -> bool:
        """True if the tree contains all rows."""
        return self._built is None

    def build(self, rows: int) -> None:
        """Add some of the rows that were stored before the start."""
        if self._built is None:
            return
        pairs = list(islice(self._store.scan(self._built, span(self.bucket, 0, 0)[1]), rows))
        for stored_key, value in pairs:
            self._built = stored_key + b"\0"
            self._add(stored_key, digest(stored_key, value), 1)
        if len(pairs) < rows:
            self._built = None

    def update(self, stored_key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Note the change of a row, after the store has it."""
        if self._built is not None and stored_key >= self._built:
            return  # `build` finds it later.
        change = (digest(stored_key, new) if new is not None else 0) - (
            digest(stored_key, old) if old is not None else 0
        )
        self._add(stored_key, change, (new is not None) - (old is not None))
        self._changes.add(change, stored_key)

    def sum(self, node: TreeNode) -> int:
        """The digest of a node; 0: it has no rows."""
        if self.is_below_leaf(node):
            return sum(digest(*row) for row in self._store.scan(*rows_of(self.bucket, node))) & _MASK
        return self._nodes[node].sum & _MASK

    def sums_below(self, node: TreeNode) -> list[int]:
        """The digests of a node's children."""
        cached = None if self.is_below_leaf(node) else self._nodes[node].children
        return [totals.sum & _MASK for totals in cached or self._children(node, *rows_of(self.bucket, node))]

    def count(self, node: TreeNode) -> int:
        """The number of rows below a node. Below a leaf, it is the leaf's number."""
        while self.is_below_leaf(node):
            node >>= CHILD_BITS
        return self._nodes[node].rows

    def is_below_leaf(self, node: TreeNode) -> bool:
        """True if a node belongs to a leaf, so that it has few rows, and no digest in memory."""
        return node >= PARTITIONS and node not in self._nodes

    def _children(self, node: TreeNode, start: bytes, stop: bytes) -> list[_Totals]:
        """The totals of each child of a node, for the rows in this part of the table."""
        totals = [_Totals() for _ in children(node)]
        for stored_key, value in self._store.scan(start, stop):
            child = totals[_child_of(stored_key, node.bit_length() - 1)]
            child.sum += digest(stored_key, value)
            child.rows += 1
        return totals

    def _add(self, stored_key: bytes, change: int, rows: int) -> None:
        bits = PARTITION_BITS
        node = root_of(stored_key[5] >> (8 - bits))
        totals = self._nodes[node]
        while True:
            totals.sum += change
            totals.rows += rows
            below = totals.children
            if below is None:
                break
            child = _child_of(stored_key, bits)
            totals = below[child]
            node = node << CHILD_BITS | child
            bits += CHILD_BITS
        if totals.rows > MAX_LEAF_ROWS and bits + CHILD_BITS <= 64:
            self._divide(node)

    def _divide(self, node: TreeNode) -> None:
        """Compute the children of a leaf that has become too large."""
        start, stop = rows_of(self.bucket, node)
        if self._built is not None:
            stop = min(stop, self._built)
        totals = self._children(node, start, stop)
        self._nodes[node].children = totals
        self._nodes.update(zip(children(node), totals, strict=True))
