"""A copy-on-write B+ tree whose nodes have the checksums of their children.

A change makes new nodes, and alters none. So a root is a snapshot. A child is either a `Node` that is only in memory,
or a `Ref` to a saved one. Each read follows the checksums from the root, so it also notices a node that is whole, but
missing, outdated or misplaced.

A new row of 1,000 bytes or more gets a leaf of its own, so that later keys don't rewrite it. That slows a scan of such
keys if they are not cached. Such rows get no stubs: an uncached list would be slower still, and a salvage would have no
second copy of a value.

Follows:  Rodeh, "B-trees, Shadowing, and Clones" (2008); the block pointers of ZFS.
Evidence: tests/storage/test_sqlite_store.py.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from ostraka.storage.table.backing import Batch

NODE_BYTES = 4000
"""Size of a node above which it is split. It then fits into a page of SQLite."""

_ROW_OVERHEAD: Final = 5  # Bytes that encode the lengths of a key and a value.
_REF_BYTES: Final = 24
_SMALL_FRACTION: Final = 4  # A node below this part of `NODE_BYTES` is small: a change merges it with a neighbour.
_MAX_READ_AHEAD: Final = 32  # Leaves.
_MIN_CHILDREN: Final = 3  # Of the parts of a split. Otherwise very long keys would make the tree very high.


class Ref(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A saved node."""

    id: int
    checksum: int
    born: int  # The number of the save that wrote it.
    height: int  # This and the next fields are those of the `Node`.
    length: int
    size: int


class Node(msgspec.Struct, frozen=True, gc=False):
    """A leaf with rows, or an inner node with children. A child's key is its lower bound, and b"" for the first."""

    height: int  # 0 for a leaf.
    length: int  # Approximate bytes of the encoded node.
    size: int  # Bytes of the keys and values of all rows below it.
    keys: tuple[bytes, ...]  # Python's collector stops visiting such tuples, but would visit all cached lists.
    values: tuple[Any, ...]


Child = Node | Ref
Load = Callable[[Child], Node]
"""Returns a node as it is, and reads that of a `Ref`. Raises Corruption, StorageError."""

Preload = Callable[[Sequence[Child]], None]
"""Announces that these nodes will probably be loaded next."""

_Entries = list[tuple[bytes, Child]]
"""The nodes that replace a child, with their lower bounds. The first keeps the bound of that child."""

EMPTY: Final = Node(0, 0, 0, (), ())


def find(load: Load, root: Child, key: bytes) -> bytes | None:
    node = load(root)
    while node.height:
        node = load(node.values[bisect_right(node.keys, key) - 1])
    at = bisect_right(node.keys, key) - 1
    return node.values[at] if at >= 0 and node.keys[at] == key else None


def slices(
    load: Load, preload: Preload, child: Child, start: bytes, stop: bytes, reverse: bool
) -> Iterator[tuple[Sequence[bytes], Sequence[bytes]]]:
    """The keys and the values with start ≤ key < stop, one leaf at a time."""
    node, step = load(child), -1 if reverse else 1
    end = bisect_left(node.keys, stop)
    if node.height:
        children = node.values[bisect_right(node.keys, start) - 1 : end][::step]
        preloaded = 2  # A short scan reads nothing ahead, and a long one at most as much as it has used.
        for at, below in enumerate(children):
            if at == preloaded and not below.height:
                preloaded += min(at, _MAX_READ_AHEAD)
                preload(children[at:preloaded])
            yield from slices(load, preload, below, start, stop, reverse)
    else:
        first = bisect_left(node.keys, start)
        yield node.keys[first:end][::step], node.values[first:end][::step]


def size_before(load: Load, root: Child, key: bytes) -> int:
    """Bytes of all rows with lower keys."""
    node, size = load(root), 0
    while node.height:
        at = bisect_right(node.keys, key) - 1
        size += sum([child.size for child in node.values[:at]])
        node = load(node.values[at])
    at = bisect_left(node.keys, key)
    return size + sum(map(len, node.keys[:at])) + sum(map(len, node.values[:at]))


def saved(child: Child, save: Callable[[Node], Ref]) -> Ref:
    """Save all nodes that are only in memory, the children first."""
    if isinstance(child, Ref):
        return child
    if child.height:
        refs = [below if isinstance(below, Ref) else saved(below, save) for below in child.values]
        child = msgspec.structs.replace(child, values=tuple(refs))
    return save(child)


class Edit:
    """One change of a tree. If it fails, the old root stays valid."""

    def __init__(self, load: Load) -> None:
        self._load: Final = load
        self.replaced: Final[list[Ref]] = []  # The new tree lacks these nodes, but may have their children.
        self.dropped: Final[list[Ref]] = []  # The new tree lacks these nodes, and all below them.
        self.growth = 0  # The change of the bytes that are only in memory.

    def write(self, root: Child, batch: Batch) -> Child:
        """Returns the new root."""
        return self._root(self._write(root, sorted(batch), batch))

    def drop(self, root: Child, start: bytes, stop: bytes) -> Child:
        """Delete the rows with start ≤ key < stop, and return the new root. It reads only the nodes at both ends."""
        return self._root(self._drop(root, start, stop))

    def _write(self, child: Child, changed: list[bytes], batch: Batch) -> _Entries:
        if isinstance(child, Ref) and not child.height and (entries := self._write_apart(child, changed, batch)):
            return entries
        node = self._take(child)
        if node.height:
            replacements: dict[int, _Entries] = {}
            first = 0
            while first < len(changed):
                at = bisect_right(node.keys, changed[first]) - 1
                end = bisect_left(changed, node.keys[at + 1], first) if at + 1 < len(node.keys) else len(changed)
                replacements[at] = self._write(node.values[at], changed[first:end], batch)
                first = end
            return self._replace_children(node, replacements)
        keys, values, size = list(node.keys), list(node.values), node.size
        for key in changed:
            at, value = bisect_left(keys, key), batch[key]
            if at < len(keys) and keys[at] == key:
                size -= len(keys.pop(at)) + len(values.pop(at))
            if value is not None:
                keys.insert(at, key)
                values.insert(at, value)
                size += len(key) + len(value)
        return self._split(_node(0, keys, values, size))

    def _write_apart(self, leaf: Ref, changed: list[bytes], batch: Batch) -> _Entries:
        """Give large new rows their own leaves, if they all go into one gap of this saved leaf. Otherwise do nothing.

        In a large tree, each random key meets another leaf, whose change costs a page of SQLite, or two if it splits.
        New leaves share pages, since they get consecutive ids. And later keys go beside them, and change none.
        """
        if sum([len(batch[key] or b"") for key in changed]) < NODE_BYTES // _SMALL_FRACTION:
            return []
        keys = self._load(leaf).keys
        at = bisect_left(keys, changed[0])
        if not keys or at != bisect_right(keys, changed[-1]):
            return []
        before: Child = leaf
        after: Child = leaf
        if 0 < at < len(keys):
            values = self._take(leaf).values
            before, after = _node(0, keys[:at], values[:at]), _node(0, keys[at:], values[at:])
            self.growth += leaf.length
        entries = self._write(EMPTY, changed, batch)
        if at > 0:
            entries[:1] = [(b"", before), (_separator(keys[at - 1], changed[0]), entries[0][1])]
        if at < len(keys):
            entries.append((_separator(changed[-1], keys[at]), after))
        return entries

    def _drop(self, child: Child, start: bytes, stop: bytes) -> _Entries:
        node = self._take(child)
        end = bisect_left(node.keys, stop)
        if not node.height:
            first = bisect_left(node.keys, start)
            return self._split(_node(0, node.keys[:first] + node.keys[end:], node.values[:first] + node.values[end:]))
        first = bisect_right(node.keys, start) - 1
        replacements: dict[int, _Entries] = {}
        for at in range(first, end):
            if at in (first, end - 1):
                replacements[at] = self._drop(node.values[at], start, stop)
            else:
                replacements[at] = []
                self._drop_whole(node.values[at])
        return self._replace_children(node, replacements)

    def _drop_whole(self, child: Child) -> None:
        if isinstance(child, Ref):
            self.dropped.append(child)
        else:
            self.growth -= child.length
            for below in child.values if child.height else ():
                self._drop_whole(below)

    def _replace_children(self, node: Node, replacements: dict[int, _Entries]) -> _Entries:
        """`replacements`: by the positions of the children, in ascending order."""
        keys, children, size = list(node.keys), list(node.values), node.size
        small: list[int] = []  # Positions, counted from the end, since later replacements move those from the start.
        for at, entries in reversed(replacements.items()):
            size -= children[at].size
            for _, part in entries:
                size += part.size
            if len(entries) == 1:
                children[at] = entries[0][1]
                if children[at].length < NODE_BYTES // _SMALL_FRACTION:
                    small.append(len(children) - at)
            else:
                keys[at : at + 1] = [bound or keys[at] for bound, _ in entries]
                children[at : at + 1] = [part for _, part in entries]
        for from_end in reversed(small):
            self._merge_with_neighbour(keys, children, len(children) - from_end)
        return self._split(_node(node.height, keys, children, size))

    def _merge_with_neighbour(self, keys: list[bytes], children: list[Child], at: int) -> None:
        for right in (at, at + 1):
            if 0 < right < len(keys) and children[right - 1].length + children[right].length <= NODE_BYTES:
                one, other = self._take(children[right - 1]), self._take(children[right])
                later_keys = (keys[right], *other.keys[1:]) if other.height else other.keys
                children[right - 1] = merged = _node(one.height, one.keys + later_keys, one.values + other.values)
                self.growth += merged.length
                del keys[right], children[right]
                return

    def _split(self, whole: Node) -> _Entries:
        """This new node, or its parts of about equal length; nothing if it is empty."""
        height, keys, values = whole.height, whole.keys, whole.values
        if not keys:
            return []
        self.growth += whole.length
        if whole.length <= NODE_BYTES or len(keys) == 1:
            return [(b"", whole)]
        entries: _Entries = []
        for first, end in pairwise(_borders(whole)):
            bound = keys[first] if height or not first else _separator(keys[first - 1], keys[first])
            entries.append((bound if first else b"", _node(height, keys[first:end], values[first:end])))
        return entries

    def _root(self, entries: _Entries) -> Child:
        while len(entries) > 1:
            keys, children = zip(*entries, strict=True)
            entries = self._split(_node(children[0].height + 1, keys, children))
        root: Child = entries[0][1] if entries else EMPTY
        while isinstance(root, Node) and root.height and len(root.values) == 1:
            root = self._take(root).values[0]
        return root

    def _take(self, child: Child) -> Node:
        """A node that the new tree will lack."""
        if isinstance(child, Node):
            self.growth -= child.length
            return child
        self.replaced.append(child)
        return self._load(child)


def _node(height: int, keys: Sequence[bytes], values: Sequence[Any], size: int | None = None) -> Node:
    """Give the `size` if it is known: in a large tree, a commit changes only one of a node's many entries."""
    if not height:
        size = sum(map(len, keys)) + sum(map(len, values)) if size is None else size
        return Node(0, size + _ROW_OVERHEAD * len(keys), size, tuple(keys), tuple(values))
    if keys and keys[0]:
        keys = b"", *keys[1:]
    size = sum([child.size for child in values]) if size is None else size
    return Node(height, sum(map(len, keys)) + _REF_BYTES * len(keys), size, tuple(keys), tuple(values))


def _borders(node: Node) -> list[int]:
    """The positions at which the parts of a long node begin, and its end."""
    least = _MIN_CHILDREN if node.height else 1
    target = node.length // (node.length // NODE_BYTES + 1)
    borders, length = [0], 0
    for at, key in enumerate(node.keys):
        added = len(key) + (_REF_BYTES if node.height else len(node.values[at]) + _ROW_OVERHEAD)
        is_full = length >= target or length + added > NODE_BYTES
        if is_full and borders[-1] + least <= at <= len(node.keys) - least:
            borders.append(at)
            length = 0
        length += added
    return [*borders, len(node.keys)]


def _separator(lower: bytes, higher: bytes) -> bytes:
    """The shortest key with lower < key ≤ higher. So inner nodes stay small even if keys are very long."""
    shared = min(len(lower), len(higher))
    difference = int.from_bytes(lower[:shared]) ^ int.from_bytes(higher[:shared])
    return higher[: shared - (difference.bit_length() + 7) // 8 + 1]
