"""The layout of the table in which a member keeps its replica of all buckets, in the form of `database.layout`.

Replicas differ until anti-entropy has repaired them, so no row is in a digest or in the catalog. A new row begins with
a letter after that of `ROW`: `ostraka recover` looks only there for losses that concern all buckets.

This module is compiled, so compiled code reads its constants as fast as its own.
"""

from typing import Final

from ostraka.database.row_kinds import NEITHER, Layout

REPLICA_TABLE: Final[Layout] = Layout("src/ostraka/buckets/state/replica_layout.py")
_row: Final = REPLICA_TABLE.row
_rows: Final = REPLICA_TABLE.rows

ACTOR: Final[bytes] = _row(b"\0actor", "the actor of this node's writes, which `node.buckets` chooses", NEITHER)
ROW: Final[bytes] = _rows(b"c", "bucket, position, name: a key's `Row`", NEITHER)
TOMBSTONE: Final[bytes] = _rows(b"d", "bucket, position, name: empty; the key's row is a tombstone", NEITHER)
DELTA: Final[bytes] = _rows(b"e", "number: a `StoredDelta`, a change that a large `ROW` lacks", NEITHER)
HINT: Final[bytes] = _rows(b"h", "member, bucket, position, name: the `Row` for another member", NEITHER)
DURABLE_HINT: Final[bytes] = _rows(b"i", "bucket, position, name: the `Row` for all owners", NEITHER)
HINT_CLOCK: Final[bytes] = _rows(b"j", "bucket, partition: the context of the own writes in durable hints", NEITHER)
KNOWLEDGE: Final[bytes] = _rows(b"k", "bucket, partition: its `Knowledge`", NEITHER)
HINTS_REFUSED: Final[bytes] = _row(b"m", "the last epoch in which the replica has refused durable hints", NEITHER)
NUMBERS: Final[bytes] = _row(b"n", "the `Numbers`, which each record contains", NEITHER)
RECEIPT: Final[bytes] = _rows(b"o", "bucket: the last receipt that the replica has given", NEITHER)
REQUEST_BATCH: Final[bytes] = _rows(b"p", "number: a turn's requests, each as its key and `Remembered`", NEITHER)
OLD_REQUEST: Final[bytes] = _rows(b"q", "number: before 0.6.0, the key of a request", NEITHER)
REQUEST: Final[bytes] = _rows(b"r", "bucket, partition, request: before 0.6.0, its `Remembered`", NEITHER)
DELETED: Final[bytes] = _rows(b"x", "bucket: empty; the bucket was deleted", NEITHER)
