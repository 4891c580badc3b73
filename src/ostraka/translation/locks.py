"""Translation of etcd's Lock service, and the keys in the queues of locks and elections.

Follows:  etcd's Go client, which uses the same keys: the name, a slash, and the id of the lease in hexadecimal.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import (
    Compare,
    DeleteDone,
    DeleteRange,
    Failure,
    LeaseId,
    Put,
    Range,
    Txn,
)
from ostraka.database.etcd_enums import CompareResult, CompareTarget, SortOrder, SortTarget
from ostraka.transport.http2.errors import Status

LOCK: Final = "/v3lockpb.Lock/Lock"
UNLOCK: Final = "/v3lockpb.Lock/Unlock"


def unlock_command(request: etcd.UnlockRequest) -> DeleteRange:
    """The command for `v3lockpb.UnlockRequest`."""
    return DeleteRange(request.key)


def unlock_response(packer: Packer, done: DeleteDone, command: DeleteRange) -> bytes:
    """The encoded `v3lockpb.UnlockResponse`."""
    return packer.header(done.revision)


SESSION_TTL: Final = 60
"""Time to live in seconds of the lease that is created if a request names none. As in etcd, it is never renewed."""
NOT_LEADER: Final = Failure(Status.UNKNOWN, "election: not leader")
SESSION_EXPIRED: Final = Failure(Status.UNKNOWN, "mutex: session is expired")
FENCING_TOKEN: Final = "ostraka-fencing-token"
"""The gRPC trailer with the fencing token of an acquired lock. Not all of etcd's messages have a field for it."""


def key_prefix(name: bytes) -> bytes:
    """The common prefix of all keys in the queue of a lock or election."""
    return name + b"/"


def queue_range(name: bytes) -> tuple[bytes, bytes]:
    """The range of all keys in the queue of a lock or election: the first key, and the end."""
    return key_prefix(name), name + b"0"


def queue_key(name: bytes, lease: LeaseId) -> bytes:
    """The key of a lease in the queue of a lock or election."""
    return key_prefix(name) + b"%x" % lease


def owner_query(name: bytes) -> Range:
    """A query for the key of the owner: the key in the queue that was created first."""
    return Range(*queue_range(name), 1, sort_order=SortOrder.ASCEND, sort_target=SortTarget.CREATE)


def predecessor_query(name: bytes, token: int) -> Range:
    """A query for the last key in the queue that was created before this revision."""
    newest = Range(*queue_range(name), 1, sort_order=SortOrder.DESCEND, sort_target=SortTarget.CREATE, keys_only=True)
    return replace(newest, max_create_revision=token - 1)


def if_created_in(key: bytes, revision: int, then: Put | DeleteRange) -> Txn:
    """A transaction that executes `then` if the key exists and was created in this revision."""
    return Txn((Compare(key, b"", CompareTarget.CREATE, CompareResult.EQUAL, revision),), (then,))
