"""Flags: if one is enabled and disabled concurrently, the type decides.

An entry is (path, dot, True or False): a change that no later one has seen.
"""

from __future__ import annotations

from collections.abc import Iterable

from ostraka.buckets.operations import SetFlag
from ostraka.buckets.values.cells import Entry, EntryPath
from ostraka.buckets.values.write import Write


def change(write: Write, path: EntryPath, operation: SetFlag) -> None:
    write.replace_seen(path, operation.on)


def enable_wins(entries: Iterable[Entry], path: EntryPath) -> bool:
    return any(on for _, _, on in entries)


def disable_wins(entries: Iterable[Entry], path: EntryPath) -> bool:
    changes = [on for _, _, on in entries]
    return bool(changes) and all(changes)
