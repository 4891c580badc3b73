"""Commands that read and write keys, and their replies."""

from __future__ import annotations

from typing import Annotated

import msgspec

from ostraka.database.commands.base import Command, Failure, LeaseId, Reply
from ostraka.database.etcd_enums import CompareResult, CompareTarget, SortOrder, SortTarget
from ostraka.model.machine import Query


class KeyValue(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A key with its value, as etcd's `mvccpb.KeyValue`. A tombstone has version 0, and only key and mod revision."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int = 0


class Put(Command, frozen=True, tag=1):
    """Set a key. `ignore_value`, `ignore_lease`: keep the value or lease of the key, which must exist.

    Errors: the key is empty; a value or lease is given together with its `ignore_*`; `ignore_*` is set for a key that
    doesn't exist; the lease doesn't exist.
    """

    key: bytes
    value: bytes = b""
    lease: LeaseId = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class PutDone(Reply, frozen=True, tag=1):
    """The result of a `Put`. `previous`: the key before the put, if it existed and `prev_kv` was set."""

    revision: int
    previous: KeyValue | None = None


class RangeDone(Reply, frozen=True, tag=2):
    """The result of a `Range`. `revision`: the store's current one, even for a read at an older revision.

    `count`: the number of keys in the range, without regard to limit and filters.
    """

    revision: int
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False
    count: int = 0


class Range(Command, Query[RangeDone | Failure], frozen=True, tag=2):
    """Read the keys in [key, range_end): one key if `range_end` is empty, all keys from `key` on if it is b"\\0".

    `Database.read` answers it as a query. Proposed as a command, it is a read in the order of the log.
    """

    key: bytes
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: int = SortOrder.NONE
    sort_target: int = SortTarget.KEY
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class DeleteRange(Command, frozen=True, tag=6):
    """Delete the keys in a range, given as in `Range`, in one revision. An empty range uses no revision."""

    key: bytes
    range_end: bytes = b""
    prev_kv: bool = False


class DeleteDone(Reply, frozen=True, tag=5):
    """The result of a `DeleteRange`. `previous`: the deleted keys in their order, if `prev_kv` was set."""

    revision: int
    deleted: int
    previous: tuple[KeyValue, ...] = ()


class Compare(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A transaction's condition for every key in a range, given as in `Range`.

    The target VALUE is compared with `value`, all others with `number`. If no key exists, version, revisions and lease
    count as 0, and a comparison with a value is false.
    """

    key: bytes
    range_end: bytes = b""
    target: int = CompareTarget.VERSION
    relation: int = CompareResult.EQUAL
    number: int = 0
    value: bytes = b""


class TxnDone(Reply, frozen=True, tag=6):
    """The result of a `Txn`. `responses`: one for each executed operation. `revision`: the store's after the `Txn`."""

    revision: int
    succeeded: bool
    responses: tuple[Response, ...] = ()


class Txn(Command, Query[TxnDone | Failure], frozen=True, tag=7):
    """Execute the operations in `success` if all comparisons are true, else those in `failure`, in one revision.

    None is an operation without content: it is refused, as in etcd.
    """

    compares: tuple[Compare, ...] = ()
    success: tuple[Operation | None, ...] = ()
    failure: tuple[Operation | None, ...] = ()


Operation = Put | Range | DeleteRange | Txn
"""An operation of a transaction."""

Response = PutDone | RangeDone | DeleteDone | TxnDone
"""The result of a transaction's operation."""


class Deletion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A large deletion: see `database.deletions`. It hides the keys from `start` to `stop` that are older than it."""

    revision: int
    number: int  # Its position among the `DeleteRange`s that its command has executed.
    start: bytes
    stop: bytes  # Empty, in a sharded keyspace: no end.
    lease: int = 0  # It hides only the keys of this lease; 0: all.
    removed: int = 0  # The number of keys that were hidden, and are removed now.

    def overlaps(self, start: bytes, stop: bytes | None) -> bool:
        """True if it may hide keys between these two. None as `stop` means no end."""
        return (start < self.stop or not self.stop) and (stop is None or self.start < stop)


class Deleting(Reply, Query["Response | Failure | Deleting"], frozen=True, tag=120):
    """The result of a command with large deletions, whose hidden keys are not counted yet.

    It is also a query. Result: the complete result, a `Failure`, or itself while keys are hidden.
    """

    revision: int
    partial: Response
    numbers: tuple[int, ...]  # See `Deletion.number`.


class Add(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True, tag=80):
    """A write of `CommitTransaction`: add to a key's decimal number. A missing key counts as 0, and a lease stays."""

    key: bytes
    amount: int


class CommitTransaction(Command, frozen=True, tag=81):
    """Execute the writes in one revision, if no key in `reads` was changed after `revision`. Since version 12.

    Errors: ABORTED after such a change, or if `revision` is compacted; those of a `Txn` with these writes.
    """

    revision: int
    reads: tuple[tuple[bytes, bytes], ...]  # Each is `key` and `range_end`, as in `Range`.
    writes: tuple[Put | DeleteRange | Add, ...]
    reservation: bytes = b""  # The id of its `ReserveKeys`. The reservation ends, unless the error is ABORTED.


class CommitDone(Reply, frozen=True, tag=81):
    """The result of a `CommitTransaction`. `revision`: the store's after the commit."""

    revision: int


class ReserveKeys(Command, frozen=True, tag=82):
    """Tell all members the keys of a transaction that had a conflict: see `node.sharding.reservations`.

    It changes no state. In a ledger, one without keys ends the reservation. Since version 12.
    """

    id: Annotated[bytes, msgspec.Meta(max_length=16)]
    first_revision: int  # The revision of the transaction's first attempt. Older transactions have priority.
    reads: tuple[tuple[bytes, bytes], ...]
    writes: tuple[bytes, ...]
