"""Translation of etcd's KV requests to database commands, and of some replies to etcd's messages.

Requests are not checked here, as the database checks all commands, in the same order as etcd. An invalid request
becomes a command that the database refuses: an empty operation becomes None, and a comparison with a value of the wrong
type gets an unknown target.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.packing import Packer, pack_more_keys, pack_range_end
from ostraka.database.commands import (
    Compare,
    DeleteDone,
    DeleteRange,
    Operation,
    Put,
    PutDone,
    Range,
    RangeDone,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.etcd_enums import CompareTarget

_FIELD_OF_TARGET: Final[dict[int, str]] = {
    CompareTarget.VERSION: "version",
    CompareTarget.CREATE: "create_revision",
    CompareTarget.MOD: "mod_revision",
    CompareTarget.VALUE: "value",
    CompareTarget.LEASE: "lease",
}
_VALUE: Final = int(CompareTarget.VALUE)
_UNKNOWN_TARGET: Final = -1


def range_of(request: etcd.RangeRequest) -> Range:
    """The command for `etcdserverpb.RangeRequest`. It ignores `serializable`."""
    return Range(
        request.key,
        request.range_end,
        request.limit,
        request.revision,
        request.sort_order,
        request.sort_target,
        request.keys_only,
        request.count_only,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )


def put_of(request: etcd.PutRequest) -> Put:
    """The command for `etcdserverpb.PutRequest`."""
    return Put(request.key, request.value, request.lease, request.prev_kv, request.ignore_value, request.ignore_lease)


def delete_of(request: etcd.DeleteRangeRequest) -> DeleteRange:
    """The command for `etcdserverpb.DeleteRangeRequest`."""
    return DeleteRange(request.key, request.range_end, request.prev_kv)


def txn_of(request: etcd.TxnRequest) -> Txn:
    """The command for `etcdserverpb.TxnRequest`."""
    return Txn(  # The slices copy protobuf's lists, which are slower to iterate over.
        tuple(map(_compare_of, request.compare[:])),
        tuple(map(_operation_of, request.success[:])),
        tuple(map(_operation_of, request.failure[:])),
    )


def count_operations(request: etcd.TxnRequest, limit: int) -> int:
    """The number of comparisons and operations in a `TxnRequest`, with nested ones; at most `limit` + 1."""
    number, waiting = 0, [request]
    while waiting:
        txn = waiting.pop()
        number += len(txn.compare) + len(txn.success) + len(txn.failure)
        if number > limit:
            return limit + 1
        for operations in (txn.success, txn.failure):
            waiting += [operation.request_txn for operation in operations if operation.HasField("request_txn")]
    return number


def is_serializable(request: etcd.TxnRequest) -> bool:
    """True if a member may answer a `TxnRequest` from its own state, since all operations are serializable ranges.

    A transaction without operations is linearizable, unlike in etcd.
    """
    operations = (*request.success, *request.failure)
    return bool(operations) and all(operation.request_range.serializable for operation in operations)


def _compare_of(request: etcd.Compare) -> Compare:
    target, given = request.target, request.WhichOneof("target_union")
    if given is None:
        return Compare(request.key, request.range_end, target, request.result)
    if _FIELD_OF_TARGET.get(target) != given:
        return Compare(request.key, request.range_end, _UNKNOWN_TARGET)
    if target == _VALUE:
        return Compare(request.key, request.range_end, target, request.result, 0, request.value)
    return Compare(request.key, request.range_end, target, request.result, getattr(request, given))


def _operation_of(request: etcd.RequestOp) -> Operation | None:
    name = request.WhichOneof("request")
    return None if name is None else _OPERATIONS[name](getattr(request, name))


_OPERATIONS: Final[dict[str, Callable[[Any], Operation]]] = {
    "request_range": range_of,
    "request_put": put_of,
    "request_delete_range": delete_of,
    "request_txn": txn_of,
}


def delete_response(packer: Packer, done: DeleteDone) -> bytes:
    """The encoded `etcdserverpb.DeleteRangeResponse`."""
    return packer.delete_response(done.revision, done.deleted, done.previous)


def txn_response(packer: Packer, done: TxnDone) -> bytes:
    """The encoded `etcdserverpb.TxnResponse`."""
    return packer.txn_response(done.revision, done.succeeded, [_response_op(response) for response in done.responses])


def response_in_steps(packer: Packer, done: DeleteDone | TxnDone, pause: object) -> Generator[Any, Any, bytes]:
    """The same as `delete_response` or `txn_response`, but it yields `pause` between the parts of many keys."""
    if isinstance(done, DeleteDone):
        parts = [packer.delete_response(done.revision, done.deleted, done.previous[:PAIRS_PER_STEP])]
        for first in range(PAIRS_PER_STEP, len(done.previous), PAIRS_PER_STEP):
            yield pause
            parts.append(pack_more_keys(done.previous[first : first + PAIRS_PER_STEP], b"\x1a"))
        return b"".join(parts)
    responses = []
    for response in done.responses:
        if isinstance(response, DeleteDone):
            packed = yield from response_in_steps(_NESTED, response, pause)
            responses.append((b"\x1a", packed))
        elif isinstance(response, RangeDone) and len(response.kvs) > PAIRS_PER_STEP:
            parts = [_NESTED.header(response.revision)]
            for first in range(0, len(response.kvs), PAIRS_PER_STEP):
                yield pause
                parts.append(pack_more_keys(response.kvs[first : first + PAIRS_PER_STEP]))
            responses.append((b"\x0a", b"".join([*parts, pack_range_end(response.more, response.count)])))
        else:
            responses.append(_response_op(response))
    return packer.txn_response(done.revision, done.succeeded, responses)


PAIRS_PER_STEP: Final = 500

_NESTED: Final = Packer(0, 0, 0)
"""The packer for the responses to a transaction's operations. Their headers have no field but the revision, and the
header of a nested transaction is empty."""


def _response_op(done: Response) -> tuple[bytes, bytes]:
    """Encode the response to one operation: the tag of its field in `etcdserverpb.ResponseOp`, and its content."""
    if type(done) is PutDone:  # `match` would take several times as long.
        return b"\x12", _NESTED.put_response(done.revision, done.previous)
    if type(done) is RangeDone:
        return b"\x0a", _NESTED.range_response(done.revision, done.kvs, done.more, done.count)
    if type(done) is DeleteDone:
        return b"\x1a", delete_response(_NESTED, done)
    assert type(done) is TxnDone, "no other operation has a response"
    return b"\x22", _NESTED.txn_response(0, done.succeeded, [_response_op(response) for response in done.responses])
