"""Copies of a range's versions, for moves between data groups, and for backups."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ostraka.database import lease, mvcc
from ostraka.database.commands import KeyValue
from ostraka.model.machine import Table, TableView
from ostraka.sharding.commands import KeyRange, Load, ReadOlderVersions, ReadVersions, VersionPage
from ostraka.sharding.groups.locks import contains

ROWS_PER_PAGE = 2000
"""Maximum number of rows that are read for one page. Each takes some microseconds."""


def newest_rows(table: TableView, keys: KeyRange, first: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """The rows of a range's existing keys, then those of its deleted keys. `first`: omit the rows before this one."""
    for kind, after in ((b"c", b"d"), (b"d", b"e")):
        yield from table.scan(max(kind + keys.start, first), kind + keys.end if keys.end else after)


def read_versions(table: TableView, query: ReadVersions) -> VersionPage:
    """Answer a query: see `ReadVersions`."""
    versions: list[KeyValue] = []
    subs: list[int] = []
    position, more, left = mvcc.encode_change_id(query.upto + 1, 0), False, query.max_bytes
    for number, (row_key, row) in enumerate(table.scan(b"h" + query.position, b"h" + position)):
        if number == ROWS_PER_PAGE or left <= 0:
            position, more = row_key[1:], True
            break
        left -= len(row)
        pair = mvcc.decode_pair(row)
        if contains(query.range, pair.key):
            versions.append(pair)
            subs.append(int.from_bytes(row_key[-4:], "big"))
    return VersionPage(tuple(versions), tuple(subs), position, more)


def read_older_versions(table: TableView, query: ReadOlderVersions) -> VersionPage:
    """Answer a query: see `ReadOlderVersions`."""
    versions: list[KeyValue] = []
    subs: list[int] = []
    starts, left = [keys.start for keys in query.ranges], query.max_bytes
    for number, (row_key, row) in enumerate(table.scan(b"h", b"h" + query.position, reverse=True), 1):
        pair = mvcc.decode_pair(row)
        if contains(query.ranges[bisect_right(starts, pair.key) - 1], pair.key):
            versions.append(pair)
            subs.append(int.from_bytes(row_key[-4:], "big"))
        left -= len(row)
        if number == ROWS_PER_PAGE or left <= 0:
            return VersionPage(tuple(versions), tuple(subs), row_key[1:], True)
    return VersionPage(tuple(versions), tuple(subs), b"", False)


def is_valid(command: Load) -> bool:
    """True if all versions can be stored: they belong to the range, and each has a `sub`."""
    return len(command.versions) == len(command.subs) and all(
        contains(command.range, each.key) and 0 < each.mod_revision < 1 << 63 for each in command.versions
    )


def load_versions(table: Table, command: Load, swept: bytes) -> None:
    """Append the versions to those of their keys, except those that were loaded before.

    `swept`: the change id that the group's sweep has reached. Loading a version below this id at once removes the
    version that it replaces. Otherwise the sweep could first remove a later version, and with it the only link to the
    replaced one.
    """
    for pair, sub in zip(command.versions, command.subs, strict=True):
        newest = table.get(b"c" + pair.key) or table.get(b"d" + pair.key)
        change_id = mvcc.encode_change_id(pair.mod_revision, sub)
        if newest is None or mvcc.change_id_of(newest) < change_id:
            mvcc.append_change(table, pair, sub)
            if newest is not None and pair.version != 1 and change_id < swept:
                table.delete(b"h" + mvcc.change_id_of(newest))


class Removal:
    """The removal of a range's versions in steps."""

    def __init__(self, table: Table, keys: KeyRange) -> None:
        self._table: Final = table
        self._keys: Final = keys
        self._first = b""  # No row of the range's keys comes before this one. It saves scans over deleted rows.

    def step(self, max_versions: int) -> bool:
        """Remove some versions. Returns True if none is left."""
        table = self._table
        for row_key, row in islice(newest_rows(table, self._keys, self._first), max_versions):
            self._first = row_key
            lease.move_key(table, row_key[1:], mvcc.decode_pair(row).lease, 0)
            version: bytes | None = row
            while version is not None:
                if max_versions == 0:
                    table.put(row_key, version)  # The next step continues with the key's earlier versions.
                    return False
                table.delete(b"h" + mvcc.change_id_of(version))
                version = table.get(b"h" + mvcc.linked_change(version)) if version[0] else None
                max_versions -= 1
            table.delete(row_key)
        return max_versions > 0
