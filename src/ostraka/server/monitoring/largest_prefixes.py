"""Finds the prefixes that fill a node's quota.

It reads the history of each replica, which also has the current values, and draws keys in proportion to their bytes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from ostraka.database import layout
from ostraka.database.digest import scan_in_slices
from ostraka.database.mvcc import key_of
from ostraka.model.ids import roll
from ostraka.node.tasks.runner import rest, spawn
from ostraka.node.tasks.steps import Waits
from ostraka.server.rpc.member import Member
from ostraka.translation.named_ranges import loggable_part

SAMPLES: Final = 2000  # Keys that are drawn from a full quota.
MIN_SHARE: Final = 0.05  # Smaller prefixes are not named, and smaller changes of the size cause no new search.
SPLIT_SHARE: Final = 0.75  # A prefix is replaced by its large subfolders if they have this part of it.
MAX_PREFIXES: Final = 3
MAX_PREFIX_BYTES: Final = 100

_FOLDER: Final = re.compile(rb"[^/:]*[/:]?")


class Prefix(NamedTuple):
    share: float  # Its part of all keys and their history on this node.
    keyspace: str
    start: bytes  # Empty: the keyspace's keys have no large folder.

    def __str__(self) -> str:
        keys = repr(self.start.decode(errors="replace")) if self.start else "all keys"
        location = f" in the keyspace {self.keyspace}" if self.keyspace else ""
        return f"{keys}{location} (about {5 * round(20 * self.share)} %)"


def largest(samples: dict[str, list[bytes]]) -> list[Prefix]:
    """The largest prefixes among these keys, which are given by keyspace."""
    total = sum(map(len, samples.values()))

    def split(keyspace: str, start: bytes, keys: list[bytes]) -> Iterator[Prefix]:
        folders = defaultdict(list)
        for key in keys:
            folders[start + _FOLDER.findall(key, len(start))[0]].append(key)
        large = {name: some for name, some in folders.items() if name != start and len(some) >= MIN_SHARE * total}
        if sum(map(len, large.values())) > (SPLIT_SHARE * len(keys) if start.strip(b"/") else 0):
            for name, some in large.items():
                yield from split(keyspace, name, some)
        elif keys and len(keys) >= MIN_SHARE * total:
            yield Prefix(len(keys) / total, keyspace, start)

    public = {keyspace: [loggable_part(key) for key in keys] for keyspace, keys in samples.items()}
    prefixes = [prefix for keyspace, keys in public.items() for prefix in split(keyspace, b"", keys)]
    return sorted(prefixes, reverse=True)[:MAX_PREFIXES]


class LargestPrefixes:
    """The result of a node's last search."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._found: list[Prefix] = []
        self._size = 0  # The size of the data when the last search began.

    def known(self) -> list[Prefix]:
        """The last result. If the size of the data has changed since, a search begins in the background."""
        member = self._member
        if abs(member.space.size_in_use() - self._size) > MIN_SHARE * member.space.quota:
            spawn(member.host, self._search(), key="largest prefixes")
        return self._found

    def forget(self) -> None:
        self._found = []
        self._size = 0

    def _search(self) -> Waits[None]:
        member = self._member
        size = member.space.size_in_use()
        mean_gap = size // SAMPLES + 1
        samples = defaultdict(list)
        gap = 0  # Bytes up to the next sample. It is random, since programs write their prefixes in turns.
        for name, group in [
            (keyspace.name, group) for keyspace in member.served.all() for group in keyspace.replicas()
        ]:
            for rows in scan_in_slices(group.table, layout.HISTORY, layout.HISTORY_END):
                for _, row in rows:
                    gap -= len(row)
                    while gap < 0:
                        samples[name].append(key_of(row)[:MAX_PREFIX_BYTES])
                        gap += 1 + roll(member.host.rng, 2 * mean_gap)
                yield from rest(member.host)
        self._found = largest(samples)
        self._size = size
