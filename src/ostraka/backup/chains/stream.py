"""The changes of a keyspace, as a member sends them: a `Header`, and `Page`s. A link has such pages, too.

The rows are those of etcd's format. But a file of bbolt can't be written or read in one pass.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from itertools import chain
from typing import BinaryIO, Final

import msgspec

from ostraka.backup.etcd_file.bbolt import Buckets, Row
from ostraka.backup.pages import framed

KEYS: Final = b"key"
"""The only bucket with revisions. The rows of all others are *unversioned*: leases, users and objects."""
SPLITS: Final = b"ostrakaSplits"
"""A bucket whose keys are the split keys of a sharded keyspace. They would make each manifest large."""

PAGE_BYTES: Final = 256 << 10


class Header(msgspec.Struct, frozen=True):
    revision: int
    compacted: int
    moment: bytes = b""  # A `Moment` in msgpack.
    has_objects: bool = False

    def has_changes_since(self, revision: int) -> bool:
        """True if the history has all changes after this revision. 0 asks for the current keys instead."""
        return revision == 0 or self.compacted <= revision <= self.revision


class Page(msgspec.Struct, omit_defaults=True):
    """Rows of one bucket. Those of `KEYS` extend the history, and others replace the rows with the same keys."""

    bucket: bytes = b""
    rows: list[Row] = []
    removed: list[bytes] = []
    resets: bool = False  # True: all unversioned rows of earlier links are removed.


def frame(item: Header | Page) -> bytes:
    return framed(msgspec.msgpack.encode(item))


def pages_of(bucket: bytes, rows: Iterable[Row]) -> Iterator[Page]:
    page: list[Row] = []
    size = 0
    for row in rows:
        page.append(row)
        size += len(row[0]) + len(row[1])
        if size >= PAGE_BYTES:
            yield Page(bucket, page)
            page = []
            size = 0
    if page:
        yield Page(bucket, page)


def write_stream(header: Header, buckets: Callable[[], Buckets]) -> Iterator[bytes]:
    """The stream in chunks. Like each snapshot, it ends with its SHA-256."""
    digest = sha256()
    # The bucket `meta` has the log's index, which rises in an idle cluster, too.
    pages = (page for name, rows in buckets() if name != b"meta" for page in pages_of(name, rows))
    for chunk in chain([frame(header)], map(frame, pages), [framed(b"")]):
        digest.update(chunk)
        yield chunk
    yield digest.digest()


def read_frames(source: BinaryIO) -> Iterator[bytes]:
    """The frames up to an empty one, or to the end. The caller finds out by a digest whether these were all."""
    while size := int.from_bytes(source.read(4), "big"):
        content = source.read(size)
        if len(content) < size:
            return
        yield content


decode_header: Final = msgspec.msgpack.Decoder(Header).decode
decode_page: Final = msgspec.msgpack.Decoder(Page).decode
