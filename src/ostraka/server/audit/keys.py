"""The keys in the lines of the audit log: those that a call has written, or else those that it has tried to write.

Evidence: tests/server/audit/test_calls.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ostraka.api import etcd
from ostraka.database.commands import (
    Add,
    CommitTransaction,
    DeleteDone,
    DeleteRange,
    Deleting,
    Put,
    PutDone,
    Txn,
    TxnDone,
)
from ostraka.server.audit.lines import MAX_LISTED_KEYS, NOT_EXECUTED, Fields, Line, add_key
from ostraka.server.audit.methods import id_text
from ostraka.translation.locks import queue_key
from ostraka.translation.named_ranges import named_ranges
from ostraka.translation.operations import delete_of, put_of, txn_of
from ostraka.translation.transactions import commit_of

Write = Put | DeleteRange | Add


def command_of(request: Any) -> Any:
    """A command with the writes of a request."""
    if isinstance(request, etcd.PutRequest):
        return put_of(request)
    if isinstance(request, etcd.DeleteRangeRequest):
        return delete_of(request)
    if isinstance(request, etcd.TxnRequest):
        return txn_of(request)
    if isinstance(request, etcd.CommitRequest):
        return commit_of(request)
    if isinstance(request, etcd.BucketChangeRequest):
        return DeleteRange(request.key) if request.operation.delete else Put(request.key)
    if isinstance(request, etcd.LockRequest | etcd.CampaignRequest):
        return Put(queue_key(request.name, request.lease), lease=request.lease)
    if isinstance(request, etcd.ProclaimRequest):
        return Put(request.leader.key, lease=request.leader.lease)
    if isinstance(request, etcd.ResignRequest):
        return Txn(success=(DeleteRange(request.leader.key),))
    return DeleteRange(request.key) if isinstance(request, etcd.UnlockRequest) else request


def result_of(response: Any) -> Any:
    """The branches and the counts of deleted keys in a response, in the form of a command's reply."""
    if isinstance(response, etcd.DeleteRangeResponse):
        return DeleteDone(0, response.deleted)
    if isinstance(response, etcd.TxnResponse):
        parts = [
            getattr(operation, operation.WhichOneof("response") or "response_put") for operation in response.responses
        ]
        return TxnDone(0, response.succeeded, tuple([result_of(part) for part in parts]))
    return PutDone(0)


def writes_of(command: Any, result: Any = None, is_counted: bool = True) -> Iterator[Write]:
    """The writes that a command has made with this result. Without a result, all that it could make."""
    if isinstance(result, Deleting):
        yield from writes_of(command, result.partial, is_counted=False)
    elif isinstance(command, Txn) and isinstance(result, TxnDone):
        branch = command.success if result.succeeded else command.failure
        for operation, response in zip(branch, result.responses, strict=False):
            yield from writes_of(operation, response, is_counted)
    elif isinstance(command, Txn):
        for operation in command.success + command.failure:
            yield from writes_of(operation)
    elif isinstance(command, CommitTransaction):
        yield from command.writes
    elif isinstance(command, Put):
        yield command
    elif isinstance(command, DeleteRange):
        has_found_nothing = is_counted and isinstance(result, DeleteDone) and not result.deleted
        if not has_found_nothing:
            yield command


def list_writes(line: Line, command: Any, result: Any) -> None:
    writes = list(writes_of(command, result))
    listed = writes[:MAX_LISTED_KEYS] if line.outcome == NOT_EXECUTED else writes
    line.keys = [write_fields(write) for write in listed]
    line.omitted_keys = len(writes) - len(line.keys)


def list_reads(line: Line, path: str, request: Any) -> None:
    """Add the keys that a denied request would have read."""
    reads = [named for named in named_ranges(path, request) if not named.is_written]
    listed = reads[: max(MAX_LISTED_KEYS - len(line.keys), 0)]
    line.keys += [_fields("read", read.key, read.end) for read in listed]
    line.omitted_keys += len(reads) - len(listed)


def write_fields(write: Write) -> Fields:
    if isinstance(write, Put):
        fields = {"op": "put"}
        add_key(fields, "key", write.key)
        if write.lease:
            fields["lease"] = id_text(write.lease)
        return fields
    return _fields("add", write.key, b"") if isinstance(write, Add) else _fields("delete", write.key, write.range_end)


def _fields(operation: str, key: bytes, end: bytes) -> Fields:
    fields = {"op": operation}
    add_key(fields, "key", key)
    if end:
        add_key(fields, "end", end)
    return fields
