"""Finds the records of a damaged SQLite store in its pages, without SQLite.

SQLite reaches a record only through its own inner pages. So one bad page, or a file that is too short, would hide all
records. The page of a leaf can be read by itself, and each record has a checksum.

Follows:  sqlite.org/fileformat2.html, §1.3 (the header), §1.6 (b-tree pages), §1.7 (overflow), §1.8 (pointer maps) and
          §4 (the WAL).
Evidence: tests/storage/test_sqlite_pages.py, tests/backup/test_salvage_of_sqlite.py.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from ostraka.storage.sqlite.file import PAGE_BYTES, WAL_FILE, content_of
from ostraka.storage.table.damage import SQLITE_FILE, is_bad_sector

_PAGE_SIZES: Final = [512 << doublings for doublings in range(8)]
_MAX_RESERVED_BYTES: Final = 255
_FILE_HEADER: Final = struct.Struct(">16xH2xB")  # The size of a page, or 1 for the largest; its reserved bytes.

_LEAF_TYPE: Final = 13  # The first byte of a table's leaf.
_TREE_TYPES: Final = 2, 5, 10, _LEAF_TYPE
_LEAF_HEADER: Final = struct.Struct(">BHH2xB")  # The type, the first gap, the number of cells, bytes in tiny gaps.
_LINK_BYTES: Final = 4  # The number of the next overflow page.

_MAP_ENTRY_BYTES: Final = 5  # A pointer map has the type and the parent of each following page.
_FIRST_MAP: Final = 2
_FREE_ENTRY: Final = b"\2\0\0\0\0"
_LOCK_OFFSET: Final = 1 << 30  # SQLite never uses the page at this offset.

_WAL_HEADER: Final = struct.Struct(">4I8s2I")  # The magic number first; the salt and the checksum last.
_FRAME_HEADER: Final = struct.Struct(">2I8s2I")  # Page number, page count after a commit or 0, salt, checksum.


class Cell(NamedTuple):
    """The position of a record."""

    page: int
    offset: int


class Layout(NamedTuple):
    """The sizes of a file's pages. SQLite's tools can change both, and Apple's SQLite reserves 12 bytes."""

    page_bytes: int
    usable_bytes: int  # Without the reserved ones at the end.

    def local_bytes(self, length: int) -> int:
        """The part of a payload of this length that is in the leaf. The rest is in overflow pages."""
        most = self.usable_bytes - 35
        if length <= most:
            return length
        least = (self.usable_bytes - 12) * 32 // 255 - 23
        rest = least + (length - least) % (self.usable_bytes - _LINK_BYTES)
        return rest if rest <= most else least


class Pages:
    """The pages of a stopped store, as of the last commit in its WAL. All methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._file: Final = path / SQLITE_FILE
        self._wal: Final = path / WAL_FILE
        self._use(self._find_layout())
        self._has_maps: Final = self._page(_FIRST_MAP)[0] not in _TREE_TYPES  # Only a file with auto_vacuum has them.

    def cells(self) -> Iterator[Cell]:
        """The positions of all records, and in a damaged page also wrong ones."""
        for number, page in self._leaves():
            if not self._is_free(number):
                yield from [Cell(number, offset) for offset in _offsets(page)]

    def record(self, cell: Cell) -> tuple[int, bytes]:
        """The id and the record at this position, unverified."""
        return self._record(cell, self._layout)

    def _record(self, cell: Cell, layout: Layout) -> tuple[int, bytes]:
        page = self._page(cell.page)
        length, record_id, at = _cell_header(page, cell.offset)
        end = at + layout.local_bytes(length)
        payload, link = bytearray(page[at:end]), page[end : end + _LINK_BYTES]
        visited = {0}  # Damage can make a circle.
        while len(payload) < length and (number := int.from_bytes(link)) not in visited:
            visited.add(number)
            page = self._page(number)
            link = page[:_LINK_BYTES]
            payload += page[_LINK_BYTES : layout.usable_bytes]
        header_bytes, _ = _varint(payload, 0)
        return record_id, bytes(payload[header_bytes:length])

    def _find_layout(self) -> Layout:
        """The first layout that two pages agree on. The header alone is not enough, since it has no checksum."""
        page_bytes, reserved = _FILE_HEADER.unpack(read_block(self._file, 0, _FILE_HEADER.size))
        page_bytes = _PAGE_SIZES[-1] if page_bytes == 1 else page_bytes
        seen = [Layout(page_bytes, page_bytes - reserved)] if page_bytes in _PAGE_SIZES else []
        for size in sorted(_PAGE_SIZES, key=lambda size: (size != page_bytes, size != PAGE_BYTES)):
            self._use(Layout(size, size))
            for number, page in self._leaves():
                if (layout := self._layout_of_leaf(number, page)) is not None:
                    if layout in seen:
                        return layout
                    seen.append(layout)
        return seen[-1] if seen else Layout(PAGE_BYTES, PAGE_BYTES)

    def _layout_of_leaf(self, number: int, page: bytes) -> Layout | None:
        """In a leaf without gaps, the last cell ends with the usable bytes. Its record must then be whole."""
        _, first_gap, count, tiny_gaps = _LEAF_HEADER.unpack_from(page)
        if first_gap or tiny_gaps or not count:
            return None
        last = Cell(number, max(_offsets(page)))
        length, _, at = _cell_header(page, last.offset)
        for reserved in range(_MAX_RESERVED_BYTES + 1):
            layout = Layout(len(page), len(page) - reserved)
            local = layout.local_bytes(length)
            end = at + local + (_LINK_BYTES if local < length else 0)
            if end == layout.usable_bytes and content_of(self._record(last, layout)[1]) is not None:
                return layout
        return None

    def _use(self, layout: Layout) -> None:
        self._layout = layout
        self._count = self._file.stat().st_size // layout.page_bytes if self._file.exists() else 0
        self._in_wal: dict[int, int] = {}  # The offset of each page's newest version.
        self._read_wal()

    def _leaves(self) -> Iterator[tuple[int, bytes]]:
        for number in range(2, self._count + 1):  # Page 1 has only the schema.
            page = self._page(number)
            if page[0] == _LEAF_TYPE:
                yield number, page

    def _is_free(self, number: int) -> bool:
        """A free page keeps its old content, which would bring deleted rows back among those that are in doubt."""
        pages_per_map = self._layout.usable_bytes // _MAP_ENTRY_BYTES + 1
        map_number = number - (number - _FIRST_MAP) % pages_per_map
        if (map_number - 1) * self._layout.page_bytes == _LOCK_OFFSET:
            map_number += 1
        at = (number - map_number - 1) * _MAP_ENTRY_BYTES
        return self._has_maps and self._page(map_number)[at : at + _MAP_ENTRY_BYTES] == _FREE_ENTRY

    def _page(self, number: int) -> bytes:
        size = self._layout.page_bytes
        if number in self._in_wal:
            return read_block(self._wal, self._in_wal[number], size)
        return read_block(self._file, (number - 1) * size, size)

    def _read_wal(self) -> None:
        """As for SQLite, the WAL ends before the first frame with another salt or a wrong checksum."""
        magic, *_, wal_salt, first, second = _WAL_HEADER.unpack(read_block(self._wal, 0, _WAL_HEADER.size))
        pairs_of = struct.Struct(">2I" if magic & 1 else "<2I").iter_unpack
        uncommitted: dict[int, int] = {}
        offset = _WAL_HEADER.size
        while True:
            frame = read_block(self._wal, offset, _FRAME_HEADER.size + self._layout.page_bytes)
            number, count, salt, *checksum = _FRAME_HEADER.unpack_from(frame)
            for even, odd in pairs_of(frame[:8] + frame[_FRAME_HEADER.size :]):
                first = (first + even + second) & 0xFFFFFFFF
                second = (second + odd + first) & 0xFFFFFFFF
            if not number or salt != wal_salt or checksum != [first, second]:
                return
            uncommitted[number] = offset + _FRAME_HEADER.size
            offset += len(frame)
            if count:
                self._count = count
                self._in_wal.update(uncommitted)
                uncommitted.clear()


def read_block(file: Path, offset: int, length: int) -> bytes:
    """Bytes of a file, with zeros for what is missing, or in a bad sector. Raises OSError."""
    try:
        with file.open("rb", buffering=0) as opened:
            opened.seek(offset)
            return opened.read(length).ljust(length, b"\0")
    except OSError as error:
        if not (isinstance(error, FileNotFoundError) or is_bad_sector(error)):
            raise
        return bytes(length)


def _offsets(leaf: bytes) -> list[int]:
    """The positions of a leaf's cells."""
    _, _, count, _ = _LEAF_HEADER.unpack_from(leaf)
    return [offset for (offset,) in struct.iter_unpack(">H", leaf[_LEAF_HEADER.size :][: 2 * count])]


def _cell_header(leaf: bytes, offset: int) -> tuple[int, int, int]:
    """The length of a cell's payload, its id, and the position of the payload."""
    length, at = _varint(leaf, offset)
    record_id, at = _varint(leaf, at)
    return length, record_id, at


def _varint(data: bytes | bytearray, at: int) -> tuple[int, int]:
    """A number below 2**56, and the position after it."""
    number = 0
    for byte in data[at : at + 8]:
        number = number << 7 | byte & 0x7F
        at += 1
        if byte < 0x80:
            break
    return number, at
