"""Return values of the client's methods."""

from __future__ import annotations

from enum import IntEnum
from typing import Any

import msgspec

from ostraka.api import columns


class KeyValue(msgspec.Struct, frozen=True, gc=False):
    """A key-value pair at some revision. For a deleted key, only `key` and `mod_revision` are set; `version` is 0."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int  # The number of puts since the key was created.
    lease: int = 0


class PutResult(msgspec.Struct, frozen=True):
    """The result of a put. `previous`: the former key-value pair, if there was one and `prev_kv` was set."""

    revision: int
    previous: KeyValue | None = None


class RangeResult(msgspec.Struct, frozen=True):
    """The result of a read.

    `revision`: the latest revision of the store, even if an older one was read. `count`: the number of all keys in the
    range, even if `limit` is smaller. `staleness`: for reads with a consistency level, the maximum age of the data in
    seconds; None: unknown.
    """

    revision: int
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False  # True if `limit` has excluded keys.
    count: int = 0
    staleness: float | None = None


class DeleteResult(msgspec.Struct, frozen=True):
    """The result of a deletion. `deleted`: the number of keys. `previous`: the deleted pairs, if `prev_kv` was set."""

    revision: int
    deleted: int
    previous: tuple[KeyValue, ...] = ()


class TxnResult(msgspec.Struct, frozen=True):
    """The result of a transaction.

    `succeeded`: all comparisons were true. `responses`: one for each executed operation.
    """

    revision: int
    succeeded: bool
    responses: tuple[Response, ...] = ()


Response = PutResult | RangeResult | DeleteResult | TxnResult


class Member(msgspec.Struct, frozen=True):
    """A member of the cluster. Before its first start it has no name and no client URLs."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool = False


class Status(msgspec.Struct, frozen=True):
    """The status of one member. `leader`: the id of the leader that it knows; 0: none."""

    member: int
    leader: int
    term: int
    index: int  # Log index of the last committed entry.
    applied_index: int  # Log index of the last executed entry.
    revision: int
    version: str
    size: int  # The size of the database, in bytes.
    learner: bool = False
    errors: tuple[str, ...] = ()

    @property
    def leads(self) -> bool:
        """True if this member is the leader."""
        return self.member == self.leader


class Order(IntEnum):
    """The sort order of a range, with etcd's numbers."""

    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortBy(IntEnum):
    """The attribute by which a range is sorted, with etcd's numbers."""

    KEY = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    VALUE = 4


# Conversion from etcd's messages.


def key_value(message: Any) -> KeyValue:
    """Convert `etcd.KeyValue`."""
    return KeyValue(
        message.key,
        message.value,
        message.create_revision,
        message.mod_revision,
        message.version,
        message.lease,
    )


def key_values(reply: Any) -> list[KeyValue]:
    """Convert the pairs of `etcd.RangeResponse`, or of a `ColumnResponse`."""
    if not isinstance(reply, columns.ColumnResponse):
        if not columns.are_faster(reply.kvs):
            return [*map(key_value, reply.kvs)]
        reply = columns.ColumnResponse(reply.SerializeToString(), reply.kvs)
    return [*map(KeyValue, *map(reply.column, KeyValue.__struct_fields__))]


def put_result(reply: Any) -> PutResult:
    """Convert `etcd.PutResponse`."""
    return PutResult(reply.header.revision, key_value(reply.prev_kv) if reply.HasField("prev_kv") else None)


def range_result(reply: Any, staleness: float | None = None) -> RangeResult:
    """Convert `etcd.RangeResponse`."""
    return RangeResult(reply.header.revision, tuple(key_values(reply)), reply.more, reply.count, staleness)


def delete_result(reply: Any) -> DeleteResult:
    """Convert `etcd.DeleteRangeResponse`."""
    return DeleteResult(reply.header.revision, reply.deleted, tuple(map(key_value, reply.prev_kvs)))


def txn_result(reply: Any) -> TxnResult:
    """Convert `etcd.TxnResponse`. Nested results have the revision of the outer one."""
    return _txn_result(reply, reply.header.revision)


def _txn_result(reply: Any, revision: int) -> TxnResult:
    responses: list[Response] = []
    for response in reply.responses:
        match response.WhichOneof("response"):
            case "response_range":
                responses.append(range_result(response.response_range))
            case "response_put":
                responses.append(put_result(response.response_put))
            case "response_delete_range":
                responses.append(delete_result(response.response_delete_range))
            case "response_txn":
                responses.append(_txn_result(response.response_txn, revision))
    return TxnResult(revision, reply.succeeded, tuple(responses))


def member(message: Any) -> Member:
    """Convert `etcd.Member`."""
    return Member(message.ID, message.name, tuple(message.peerURLs), tuple(message.clientURLs), bool(message.isLearner))


def status(reply: Any) -> Status:
    """Convert `etcd.StatusResponse`."""
    return Status(
        reply.header.member_id,
        reply.leader,
        reply.raftTerm,
        reply.raftIndex,
        reply.raftAppliedIndex,
        reply.header.revision,
        reply.version,
        reply.dbSize,
        bool(reply.isLearner),
        tuple(reply.errors),
    )
