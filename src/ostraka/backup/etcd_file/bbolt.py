"""The file format of bbolt, the storage engine of etcd: a reader, and a writer for sorted rows.

Follows:  go.etcd.io/bbolt 1.5, `internal/common` (page.go, meta.go, bucket.go).
Departs:  buckets inside other buckets are not supported. etcd's files have none.
Evidence: tests/backup/test_bbolt.py; etcdutl checks our files in tests/backup/test_migration.py.

A file consists of numbered pages. The first two are meta pages. The valid one with the higher transaction id is used.
It has the number of the root page of a tree that maps the names of buckets to their own trees. A tree has its rows in
leaf pages, and branch pages above them. A page whose rows need more space continues on the following pages.
"""

from __future__ import annotations

import mmap
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from pathlib import Path
from struct import Struct, pack
from typing import Final

from ostraka.errors import Corruption
from ostraka.system.files import OPENER

PAGE_BYTES: Final = 4096
"""The size of a page in written files. Files with another size can be read."""

LEAF_BYTES = 8 * PAGE_BYTES
"""Maximum size of a leaf with several rows. With leaves of one page, up to half of a file would be padding."""

MAX_HELD_BYTES = 32 << 20
"""Maximum size of the pages that are built before the first one is written."""

CHUNK_BYTES: Final = 256 << 10
"""Minimum size of the chunks in which a file is written, except for the first and the last one."""

Row = tuple[bytes, bytes]
Buckets = Iterable[tuple[bytes, Iterable[Row]]]
"""The buckets' names and rows, both in ascending order."""

_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_BRANCH: Final = 1
_LEAF: Final = 2
_META: Final = 4
_FREE_LIST: Final = 16
_IS_BUCKET: Final = 1
"""The flag of a leaf's row whose value is a bucket."""

_PAGE: Final = Struct("<QHHI")
"""Starts a page: its number, its kind, the number of its rows, and the number of pages on which it continues."""
_META_FIELDS: Final = Struct("<IIIIQQQQQ")
"""Magic number, version, page size, flags, root page, sequence, page of the free list, number of pages, transaction."""
_BUCKET: Final = Struct("<QQ")
"""The value of a bucket: its root page, or 0 if that page follows in the value; and a sequence."""
_ROW_BYTES: Final = 16
"""The size of a row's header. Keys and values come after all headers of a page."""
_LEAF_ROW: Final = Struct("<IIII")
"""The header of a leaf's row: flags, offset of the key from this header, size of the key, size of the value."""
_BRANCH_ROW: Final = Struct("<IIQ")
"""The header of a branch's row: offset of the key from this header, size of the key, number of the page below."""

_Choose = Callable[[list[int]], list[int]]
_SAMPLED_BRANCHES: Final = 8  # Maximum number of pages below each branch that a sample reads.
_BLOCK_BYTES: Final = 1 << 20
_MAX_DEPTH: Final = 64  # Levels of a tree. A file of etcd has less than ten.


# ---- Writing ---------------------------------------------------------------------------------------------------------


class SizedRows:
    """The rows of a bucket whose sizes are cheaper to find than the rows themselves."""

    def __iter__(self) -> Iterator[Row]:
        raise NotImplementedError

    def sizes(self) -> Iterator[tuple[bytes, int]]:
        """For each row, a key of the same size, and the size of its value."""
        raise NotImplementedError


def write(buckets: Callable[[], Buckets]) -> Iterator[bytes]:
    """The content of a file, in chunks.

    The first pages contain the number of all pages. So the other pages are built first. If these exceed
    `MAX_HELD_BYTES`, or have `SizedRows`, they are only counted, and `buckets` is called again. It must return the same
    rows each time.
    """
    counted = _Pages(3)
    for _ in _add_buckets(counted, buckets(), may_count=True):
        if counted.size > MAX_HELD_BYTES:
            counted.only_count()
    fields = (_MAGIC, _VERSION, PAGE_BYTES, 0, counted.last, 0, 2, counted.next)
    pages = _Pages(0)
    for number in (0, 1):
        meta = _META_FIELDS.pack(*fields, number)
        pages.append(_META, 0, meta + _fnv1a(meta))
    pages.append(_FREE_LIST, 0, b"")
    yield pages.take()
    if not counted.counting:
        yield counted.take()
        return
    for _ in _add_buckets(pages, buckets(), may_count=False):
        if pages.size >= CHUNK_BYTES:
            yield pages.take()
    assert pages.next == counted.next, "the rows have changed since they were counted"
    yield pages.take()


def with_digest(buckets: Callable[[], Buckets]) -> Iterator[bytes]:
    """The content of a file, and its SHA-256. `buckets`: see `write`."""
    digest = sha256()
    for chunk in write(buckets):
        digest.update(chunk)
        yield chunk
    yield digest.digest()


def size_of(start: bytes) -> int:
    """The size in bytes of the file that begins with this chunk."""
    return int(_META_FIELDS.unpack_from(start, _PAGE.size)[7]) * PAGE_BYTES


class _Pages:
    """The next pages of a file that is being written."""

    def __init__(self, first: int) -> None:
        self.next = first  # The number of the next page.
        self.last = 0  # The number of the page that was added last.
        self.size = 0  # The size in bytes of the pages that were not taken yet.
        self.counting = False  # True if pages are only counted, not built.
        self._built: list[bytes] = []

    def append(self, kind: int, rows: int, body: bytes) -> None:
        size = _PAGE.size + len(body)
        number = self.next
        pages = self.count(size)
        self._built += (_PAGE.pack(number, kind, rows, pages - 1), body, bytes(pages * PAGE_BYTES - size))
        self.size += pages * PAGE_BYTES

    def count(self, size: int) -> int:
        """Count the pages for this number of bytes, and return their number."""
        pages = -(-size // PAGE_BYTES)
        self.last = self.next
        self.next += pages
        return pages

    def only_count(self) -> None:
        """Discard the pages, and only count the next ones."""
        self.counting = True
        self.take()

    def take(self) -> bytes:
        """Remove and return the pages that were added since the last call."""
        taken = b"".join(self._built)
        self._built, self.size = [], 0
        return taken


def _add_buckets(pages: _Pages, buckets: Buckets, may_count: bool) -> Iterator[None]:
    """Add the trees of all buckets, and the tree with their names, whose root is the last page."""
    names = _Level(pages, _LEAF, _IS_BUCKET)
    for name, rows in buckets:
        leaves = _Level(pages, _LEAF)
        if may_count and isinstance(rows, SizedRows):
            pages.only_count()
            for key, size in rows.sizes():
                leaves.add(key, b"", size)
        else:
            for key, value in rows:
                if leaves.add(key, value, len(value)):
                    yield
        leaves.finish()
        names.add(name, _BUCKET.pack(pages.last, 0), _BUCKET.size)
    names.finish()


class _Level:
    """One level of a tree. It collects the rows of its next page, and adds each full page to the level above."""

    def __init__(self, pages: _Pages, kind: int, flags: int = 0) -> None:
        self._pages: Final = pages
        self._kind: Final = kind
        self._flags: Final = flags
        self._max_size: Final = LEAF_BYTES if kind == _LEAF else PAGE_BYTES
        self._above: _Level | None = None
        self._rows: list[Row] = []
        self._size = _PAGE.size

    def add(self, key: bytes, value: bytes, value_bytes: int = 0) -> bool:
        """Add a row. Returns True if a page was completed for it.

        In a branch, the value is a page number. It is part of the row's header, so it has no bytes of its own.
        """
        size = _ROW_BYTES + len(key) + value_bytes
        completed = self._size + size > self._max_size and len(self._rows) > (0 if self._kind == _LEAF else 2)
        if completed and self._kind == _LEAF:
            self._complete_page()
        elif completed:
            # bbolt panics when it deletes rows below a branch with one child (node.go, `rebalance`). The new row may be
            # the last one of this level. So its page begins with the row before it.
            before = self._rows.pop()
            self._size -= _ROW_BYTES + len(before[0])
            self._complete_page()
            self.add(before[0], before[1])
        self._rows.append((key, value))
        self._size += size
        return completed

    def finish(self) -> None:
        """Complete the tree. Its root is the last page."""
        if self._above is None:
            self._write_page()
        else:
            self._complete_page()
            self._above.finish()

    def _complete_page(self) -> None:
        first = self._rows[0][0]
        self._write_page()
        if self._above is None:
            self._above = _Level(self._pages, _BRANCH)
        self._above.add(first, self._pages.last.to_bytes(8, "little"))

    def _write_page(self) -> None:
        if self._pages.counting:
            self._pages.count(self._size)
        else:
            self._pages.append(self._kind, len(self._rows), self._body())
        self._rows, self._size = [], _PAGE.size

    def _body(self) -> bytes:
        headers: list[int | bytes] = []
        data: list[bytes] = []
        offset = _ROW_BYTES * len(self._rows)
        for key, value in self._rows:
            if self._kind == _LEAF:
                headers += (self._flags, offset, len(key), len(value))
                data += (key, value)
                offset += len(value)
            else:
                headers += (offset, len(key), value)
                data.append(key)
            offset += len(key) - _ROW_BYTES
        layout = "IIII" if self._kind == _LEAF else "II8s"
        return b"".join([pack("<" + layout * len(self._rows), *headers), *data])


def _fnv1a(data: bytes) -> bytes:
    """The checksum of a meta page: the 64-bit FNV-1a hash."""
    digest = 0xCBF29CE484222325
    for byte in data:
        digest = (digest ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return digest.to_bytes(8, "little")


# ---- Reading ---------------------------------------------------------------------------------------------------------


def _all(pages: list[int]) -> list[int]:
    return pages


def _reversed(pages: list[int]) -> list[int]:
    return pages[::-1]


def _spread(pages: list[int]) -> list[int]:
    return pages[:: -(len(pages) // _SAMPLED_BRANCHES + 1)]


class BboltFile:
    """A file that is open for reading. All methods raise Corruption, with the position, if the file is damaged."""

    def __init__(self, path: Path) -> None:
        """Open the file. Data after its last page is ignored. Raises Corruption, OSError."""
        self.path: Final = path
        self._digest = b""
        with open(path, "rb", opener=OPENER) as file:
            length = file.seek(0, 2)
            self.data: Final = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if length else b""
        # The position of the second meta page depends on the size of a page.
        metas = [self._meta(offset) for offset in (0, *(512 << shift for shift in range(8)))]
        valid = [meta for meta in metas if meta]
        if not valid:
            raise Corruption(f"{path}, offset 0: this is not a backup of etcd or Ostraka, or its beginning is damaged")
        _, self._page_size, self._root, pages = max(valid)
        self.size: Final = pages * self._page_size  # The size of all pages in bytes.
        if self.size > length:
            raise Corruption(f"{path} is incomplete: it has {length} of {self.size} bytes; copy or save it again")

    def close(self) -> None:
        """Release the file now, and not only with the last reference."""
        if isinstance(self.data, mmap.mmap):
            self.data.close()

    def buckets(self) -> Iterator[tuple[bytes, Iterator[Row]]]:
        """The buckets in the order of their names, and the rows of each in the order of their keys."""
        for name, flags, value in self._tree(self._root):
            if not flags & _IS_BUCKET or len(value) < _BUCKET.size:
                raise self._damaged(self._root, f"{name!r} is not a bucket")
            yield name, self._bucket_rows(value)

    def rows(self, bucket: bytes) -> Iterator[Row]:
        """The rows of one bucket. A missing bucket has none."""
        return dict(self.buckets()).get(bucket, iter(()))

    def last_key(self, bucket: bytes) -> bytes:
        """The highest key of a bucket; empty if it has none. This reads only one leaf."""
        number, page = next(self._bucket_leaves(bucket, _reversed))
        return max([key for key, _, _ in self._page_rows(number, page)], default=b"")

    def sample(self, bucket: bytes) -> Iterator[Row]:
        """The rows of a few leaves that are spread over a bucket. A missing bucket has none."""
        if bucket not in dict(self.buckets()):
            return
        for number, page in self._bucket_leaves(bucket, _spread):
            for key, _, value in self._page_rows(number, page):
                yield key, value

    def blocks(self) -> Iterator[memoryview]:
        """The bytes of all pages, in blocks."""
        with memoryview(self.data) as data:
            for start in range(0, self.size, _BLOCK_BYTES):
                with data[start : min(start + _BLOCK_BYTES, self.size)] as block:
                    yield block

    def digest(self) -> bytes:
        """The SHA-256 of all pages. Only the first call reads them."""
        if not self._digest:
            digest = sha256()
            for block in self.blocks():
                digest.update(block)
            self._digest = digest.digest()
        return self._digest

    def _bucket_leaves(self, bucket: bytes, choose: _Choose) -> Iterator[tuple[int, bytes]]:
        value = {name: value for name, _, value in self._tree(self._root)}[bucket]
        root, _ = _BUCKET.unpack_from(value)
        return self._leaves(root, 0, choose) if root else iter([(0, value[_BUCKET.size :])])

    def _bucket_rows(self, bucket: bytes) -> Iterator[Row]:
        root, _ = _BUCKET.unpack_from(bucket)
        rows = self._tree(root) if root else iter(self._page_rows(0, bucket[_BUCKET.size :]))
        for key, flags, value in rows:
            if flags:
                raise self._damaged(root, f"{key!r} is a bucket inside a bucket")
            yield key, value

    def _meta(self, offset: int) -> tuple[int, int, int, int] | None:
        """Transaction, page size, root page and number of pages of the valid meta at this offset, or None."""
        start = offset + _PAGE.size
        end = start + _META_FIELDS.size
        fields = self.data[start:end]
        if len(fields) < _META_FIELDS.size or self.data[end : end + 8] != _fnv1a(fields):
            return None
        magic, version, page_size, _, root, _, _, pages, transaction = _META_FIELDS.unpack(fields)
        is_valid = magic == _MAGIC and version == _VERSION and page_size >= 512 and offset in (0, page_size)
        return (transaction, page_size, root, pages) if is_valid else None

    def _tree(self, root: int) -> Iterator[tuple[bytes, int, bytes]]:
        """Key, flags and value of each row of a tree.

        The keys must ascend. So a damaged file, in which a page is part of its own tree, can't cause an endless loop.
        """
        last = b""
        for number, page in self._leaves(root, 0, _all):
            for row in self._page_rows(number, page):
                if row[0] <= last:
                    raise self._damaged(number, f"{row[0]!r} comes after {last!r}")
                last = row[0]
                yield row

    def _leaves(self, number: int, depth: int, choose: _Choose) -> Iterator[tuple[int, bytes]]:
        """Number and content of a tree's leaf pages. `choose` picks from the pages below each branch."""
        size = self._page_size
        header = self.data[number * size : number * size + _PAGE.size]
        if len(header) < _PAGE.size or number * size >= self.size:
            raise self._damaged(number, "this page is missing")
        written, kind, rows, more = _PAGE.unpack(header)
        if written != number or kind not in (_BRANCH, _LEAF) or (depth and not rows) or depth > _MAX_DEPTH:
            raise self._damaged(number, "this page does not belong to a tree")
        page = self.data[number * size : (number + 1 + more) * size]
        if kind == _LEAF:
            yield number, page
            return
        if len(page) < _PAGE.size + rows * _ROW_BYTES:
            raise self._damaged(number, "the page is too short for its rows")
        branches = _BRANCH_ROW.iter_unpack(page[_PAGE.size : _PAGE.size + rows * _ROW_BYTES])
        for below in choose([branch[2] for branch in branches]):
            yield from self._leaves(below, depth + 1, choose)

    def _page_rows(self, number: int, page: bytes) -> list[tuple[bytes, int, bytes]]:
        """Key, flags and value of each row in a leaf page."""
        rows = _PAGE.unpack_from(page)[2] if len(page) >= _PAGE.size else 1
        headers = page[_PAGE.size : _PAGE.size + rows * _ROW_BYTES]
        if len(headers) < rows * _ROW_BYTES:
            raise self._damaged(number, "the page is too short for its rows")
        page_rows = []
        header: int = _PAGE.size
        fields: Iterator[tuple[int, int, int, int]] = _LEAF_ROW.iter_unpack(headers)
        for flags, offset, key_size, value_size in fields:
            start = header + offset
            middle = start + key_size
            end = middle + value_size
            if end > len(page):
                raise self._damaged(number, "a row ends after its page")
            page_rows.append((page[start:middle], flags, page[middle:end]))
            header += _ROW_BYTES
        return page_rows

    def _damaged(self, page: int, reason: str) -> Corruption:
        return Corruption(f"{self.path}, offset {page * self._page_size}: damaged: {reason}; use another backup")
