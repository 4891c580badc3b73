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

from hashlib import blake2b
from itertools import islice
from typing import Final

from ostraka.buckets.placement import PARTITION_BITS, PARTITIONS
from ostraka.buckets.state.store import MAX_KEY_BYTES, Store, span
from ostraka.model.ids import Count

CHILD_BITS: Final = 2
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
    """The rows below a node: the first place in the table, and the first one after them."""
    bits = node.bit_length() - 1
    return span(bucket, bits, node & ((1 << bits) - 1))


def digest(place: bytes, value: bytes) -> int:
    """The 64-bit digest of a row."""
    return int.from_bytes(blake2b(len(place).to_bytes(4, "big") + place + value, digest_size=8).digest(), "big")


class RecentChanges:
    """The last changes of a replica's rows, by the difference that each one has made to the digests of its nodes.

    If two replicas differ in only one row below a node, its last change is often the difference of their digests. Then
    the row is found without comparing the nodes below, and without reading unchanged rows.
    """

    def __init__(self) -> None:
        self._places: dict[int, bytes] = {}
        self._earlier: dict[int, bytes] = {}

    def add(self, change: int, place: bytes) -> None:
        """Remember the change of a row, unless its key is long."""
        if len(place) > MAX_KEY_BYTES:
            return
        if len(self._places) >= MAX_RECENT_CHANGES:
            self._places, self._earlier = {}, self._places
        self._places[change & _MASK] = place

    def find(self, difference: int) -> bytes | None:
        """The place of the row whose last change has made this difference; None: not one row alone, or forgotten."""
        difference &= _MASK
        return self._places.get(difference) or self._earlier.get(difference)


class Tree:
    """The Merkle trees of one bucket's partitions. They are in memory, and rebuilt in steps after a start."""

    def __init__(self, bucket: Count, store: Store, changes: RecentChanges, is_empty: bool) -> None:
        self.bucket: Final = bucket
        self._store: Final = store
        self._changes: Final = changes
        self._sums: Final[dict[TreeNode, int]] = {}
        self._counts: Final[dict[TreeNode, int]] = {}
        self._divided: Final[set[TreeNode]] = set()
        # The tree has all rows before this place. None: it has all rows.
        self._built: bytes | None = None if is_empty else span(bucket, 0, 0)[0]

    @property
    def is_ready(self) -> bool:
        """True if the tree contains all rows."""
        return self._built is None

    def build(self, rows: int) -> None:
        """Add some of the rows that were stored before the start."""
        if self._built is None:
            return
        found = list(islice(self._store.scan(self._built, span(self.bucket, 0, 0)[1]), rows))
        for place, value in found:
            self._built = place + b"\0"
            self._add(place, digest(place, value), 1)
        if len(found) < rows:
            self._built = None

    def update(self, place: bytes, old: bytes | None, new: bytes | None) -> None:
        """Note the change of a row, after the store has it."""
        if self._built is not None and place >= self._built:
            return  # `build` finds it later.
        change = (digest(place, new) if new is not None else 0) - (digest(place, old) if old is not None else 0)
        self._add(place, change, (new is not None) - (old is not None))
        self._changes.add(change, place)

    def sum(self, node: TreeNode) -> int:
        """The digest of a node; 0: it has no rows."""
        if self.is_below_leaf(node):
            return sum(digest(*row) for row in self._store.scan(*rows_of(self.bucket, node))) & _MASK
        return self._sums.get(node, 0)

    def sums_below(self, node: TreeNode) -> list[int]:
        """The digests of a node's children."""
        if node in self._divided:
            return [self._sums[each] for each in children(node)]
        return [total for total, _ in self._children(node, *rows_of(self.bucket, node))]

    def count(self, node: TreeNode) -> int:
        """The number of rows below a node. Below a leaf, it is the leaf's number."""
        while self.is_below_leaf(node):
            node >>= CHILD_BITS
        return self._counts.get(node, 0)

    def is_below_leaf(self, node: TreeNode) -> bool:
        """True if a node belongs to a leaf, so that it has few rows, and no digest in memory."""
        parent = node >> CHILD_BITS
        return parent >= PARTITIONS and parent not in self._divided

    def _children(self, node: TreeNode, start: bytes, stop: bytes) -> list[tuple[int, int]]:
        """For each child of a node, the digest and the number of its rows in this part of the table."""
        sums, counts = [0] * (1 << CHILD_BITS), [0] * (1 << CHILD_BITS)
        shift = 64 - (node.bit_length() - 1 + CHILD_BITS)
        for place, value in self._store.scan(start, stop):
            child = int.from_bytes(place[5:13], "big") >> shift & ((1 << CHILD_BITS) - 1)
            sums[child] += digest(place, value)
            counts[child] += 1
        return [(total & _MASK, rows) for total, rows in zip(sums, counts, strict=True)]

    def _add(self, place: bytes, change: int, rows: int) -> None:
        position = int.from_bytes(place[5:13], "big")
        bits = PARTITION_BITS
        while True:
            node = 1 << bits | position >> (64 - bits)
            self._sums[node] = (self._sums.get(node, 0) + change) & _MASK
            self._counts[node] = self._counts.get(node, 0) + rows
            if node not in self._divided:
                if self._counts[node] > MAX_LEAF_ROWS and bits + CHILD_BITS <= 64:
                    self._divide(node)
                return
            bits += CHILD_BITS

    def _divide(self, node: TreeNode) -> None:
        """Compute the children of a leaf that has become too large."""
        self._divided.add(node)
        start, stop = rows_of(self.bucket, node)
        if self._built is not None:
            stop = min(stop, self._built)
        for child, found in zip(children(node), self._children(node, start, stop), strict=True):
            self._sums[child], self._counts[child] = found
