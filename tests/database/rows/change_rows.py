"""Rows in the format of `mvcc`, for tests of tables."""

import msgspec

from ostraka.database.commands import KeyValue
from ostraka.database.mvcc import decode_pair, encode_change_id, next_header


def original_of(revision: int) -> bytes:
    return b"h" + encode_change_id(revision, 0)


def change_row(key: bytes, revision: int, value: bytes | None) -> tuple[bytes, bytes]:
    """The key in the history and the row of a change to this present row. `value` None: a deletion."""
    original, pair = original_of(revision), KeyValue(key[1:], 1, 1, 0 if value is None else 2, value or b"")
    return original, next_header(None, original[1:]) + msgspec.msgpack.encode(pair)


def present_key(row: bytes) -> bytes:
    return b"c" + decode_pair(row).key
