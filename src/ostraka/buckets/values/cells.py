"""The replicated state of one key, for all value types: entries that writes left, and the context of all seen writes.

Follows: Almeida, Shoker and Baquero, "Delta State Replicated Data Types" (2018), causal CRDTs.
Departs: one flat store takes the place of nested dot stores, so all types and maps share one merge.

If the context contains a write, but its entry is missing, the entry was removed. So removed entries need no tombstones.
Each cell contains all writes that its own writes have seen, because a replica applies no delta after a gap.
"""

from __future__ import annotations

from bisect import bisect_left

import msgspec

from ostraka.buckets.causality import Context, Dot

EntryPath = tuple[bytes | int, ...]
"""The part of the value to which an entry belongs, such as an element of a set, or a field of a map and its parts."""

Content = bool | int | bytes | None
"""The data of an entry. None: the entry marks a removal, and does not make the value exist."""

Entry = tuple[EntryPath, Dot, Content]


class Cell(msgspec.Struct, frozen=True, array_like=True):
    """The replicated state of one key. Equal cells have equal encodings."""

    context: Context
    entries: tuple[Entry, ...] = ()  # Sorted.

    def below(self, path: EntryPath) -> tuple[Entry, ...]:
        """The entries of this path and its parts."""
        if not path:
            return self.entries
        first = end = bisect_left(self.entries, (path,))
        while end < len(self.entries) and self.entries[end][0][: len(path)] == path:
            end += 1
        return self.entries[first:end]


class Delta(msgspec.Struct, frozen=True, array_like=True):
    """One write, as it is sent to the other replicas."""

    dot: Dot
    before: Context  # The coordinator's context before this write. A replica needs all of it.
    added: tuple[tuple[EntryPath, Content], ...] = ()
    removed: tuple[tuple[EntryPath, Dot], ...] = ()

    def only_removes(self) -> bool:
        """True if the write removes entries, and leaves at most a mark for each one."""
        return len(self.added) <= len(self.removed) and all(content is None for _, content in self.added)
