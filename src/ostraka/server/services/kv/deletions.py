"""The replies to large deletions, which are built in steps.

In the default keyspace, a command with `prev_kv` removes all its keys at once, because its reply needs them. So a large
one is proposed without `prev_kv`, and only the caller's member reads the keys, at the revision before the deletion.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api.packing import Packer
from ostraka.database import mvcc, results
from ostraka.database.commands import (
    DeleteDone,
    DeleteRange,
    Deleting,
    KeyValue,
    ListDeletions,
    Range,
    ReadStatus,
    Reply,
    Txn,
    TxnDone,
)
from ostraka.database.deletions.view import without_hidden
from ostraka.database.error_messages import RESULTS_OMITTED, RESULTS_TOO_LARGE
from ostraka.database.features import Feature
from ostraka.database.ranges.listing import size_of
from ostraka.database.ranges.pages import PageReader
from ostraka.database.sessions import ReadSessions
from ostraka.database.watches.history import PinnedHistory
from ostraka.errors import Overloaded
from ostraka.model.ids import MILLISECOND
from ostraka.model.machine import TableView
from ostraka.model.requests import Request
from ostraka.server.rpc.calls import CANCELLED, Rpc
from ostraka.server.rpc.commands import feature_refusal
from ostraka.server.rpc.steps import CallRefused, Pause, ReadIndex, Steps, StopTimeout
from ostraka.sharding.read_memory import Share
from ostraka.sharding.reads import PAGE_PAUSE
from ostraka.sharding.writes.evaluation import separate_deletions
from ostraka.translation.operations import response_in_steps
from ostraka.translation.refusals import TIMED_OUT

DELETION_CHECK_INTERVAL: Final = 5 * MILLISECOND
"""Interval at which the call of a large deletion checks if its keys are counted."""

ROWS_PER_TURN = 250
"""Number of previous keys that a call reads in one turn. A deletion with fewer ones keeps its `prev_kv`."""


def when_counted(rpc: Rpc, reply: Deleting) -> Steps[Any]:
    """The complete result of a large deletion. The timeout applies to each step, not to all of them."""
    member, clock = rpc.member, rpc.member.host.clock
    rpc.note_result(reply)
    applied = deadline = -1
    while not rpc.call.over:
        done = member.query(reply)
        if done is not None and type(done) is not Deleting:
            return done
        if member.group.applied != applied:
            applied, deadline = member.group.applied, clock.now() + member.request_timeout
        if member.host.stopped or clock.now() >= deadline:
            raise CallRefused(TIMED_OUT, "the request was executed, but its deleted keys are not counted yet")
        yield Pause(DELETION_CHECK_INTERVAL)
    raise CallRefused(CANCELLED)


def packed(packer: Packer, done: DeleteDone | TxnDone) -> Steps[bytes]:
    """The response to a command with any number of previous keys, in either kind of keyspace."""
    return response_in_steps(packer, done, Pause(PAGE_PAUSE))


def without_large_results(rpc: Rpc, command: DeleteRange | Txn, request: Request) -> Steps[Any]:
    """The command to propose for a request. If its results may exceed their limit, it is refused here or in the log."""
    member, deletions = rpc.member, [deletion for deletion in separate_deletions(command) if deletion.prev_kv]
    is_permitted = not member.access.enabled or member.access.command_refusal(rpc.call, command) is None
    if not is_permitted or feature_refusal(member, Feature.MEASURED_DELETIONS):
        return command
    size, is_large = yield from _measure(rpc, deletions)
    if size <= results.MAX_RESULT_BYTES:
        return _without_previous(command, deletions) if is_large else command
    if isinstance(command, DeleteRange):
        yield ReadIndex()
        yield StopTimeout()
        size, _ = yield from _measure(rpc, deletions)
        is_new = not request.client or member.read(ReadSessions()).is_new(request.client, request.number)
        if size > results.MAX_RESULT_BYTES and is_new:
            raise CallRefused(RESULTS_TOO_LARGE)
    return command  # Only the log knows the branch, and the reply that a session has stored.


def _measure(rpc: Rpc, deletions: list[DeleteRange]) -> Steps[tuple[int, bool]]:
    """The size of the previous keys, up to their limit; and True if they need more than one turn."""
    member, size, count, is_large = rpc.member, 0, 0, False
    for deletion in deletions:
        start = deletion.key
        while start and size <= results.MAX_RESULT_BYTES:
            now = member.read(ReadStatus()).revision
            table = without_hidden(member.group.table, member.read(ListDeletions()), with_gaps=True)
            page = PageReader(table, now, None, ROWS_PER_TURN).read(Range(start, deletion.range_end), now, False, False)
            start, size, count = page.bound, size + size_of(page.pairs), count + page.count
            if start or count > ROWS_PER_TURN:
                is_large = True
                yield Pause(0)
    return size, is_large


def _without_previous(operation: Any, deletions: list[DeleteRange]) -> Any:
    if not isinstance(operation, Txn):
        return replace(operation, prev_kv=False) if operation in deletions else operation
    success, failure = [
        tuple([_without_previous(nested, deletions) for nested in branch])
        for branch in (operation.success, operation.failure)
    ]
    return Txn(operation.compares, success, failure)


def with_previous(rpc: Rpc, command: DeleteRange | Txn, reply: Deleting | DeleteDone | TxnDone) -> Steps[Any]:
    """The complete result of a command, for which this or an earlier attempt may have used `without_large_results`."""
    member, revision = rpc.member, reply.revision
    if not _lacks_previous(command, reply.partial if isinstance(reply, Deleting) else reply):
        return (yield from when_counted(rpc, reply)) if isinstance(reply, Deleting) else reply
    # The log has not checked the permission to read.
    is_permitted = not member.access.enabled or member.access.command_refusal(rpc.call, command) is None
    if not is_permitted or member.read(ReadStatus()).compact_revision >= revision:
        return RESULTS_OMITTED
    pinned, share = member.group.pin(), Share(member.host.read_memory)
    try:
        earlier = [deletion for deletion in member.read(ListDeletions()) if deletion.revision < revision]
        done = (yield from when_counted(rpc, reply)) if isinstance(reply, Deleting) else reply
        table = without_hidden(PinnedHistory(member.group.table, pinned), earlier, with_gaps=True)
        return (yield from _completed(command, done, table, share))
    except Overloaded:
        return RESULTS_OMITTED
    finally:
        pinned.release()
        share.clear()


def _executed(command: Txn, done: TxnDone) -> Iterator[tuple[Any, Any]]:
    """The operations with their results. A session may have stored the result of another command."""
    return zip(command.success if done.succeeded else command.failure, done.responses, strict=False)


def _lacks_previous(operation: Any, done: Reply) -> bool:
    if isinstance(operation, Txn) and isinstance(done, TxnDone):
        return any(_lacks_previous(*pair) for pair in _executed(operation, done))
    return (
        isinstance(operation, DeleteRange)
        and operation.prev_kv
        and isinstance(done, DeleteDone)
        and done.deleted > len(done.previous)
    )


def _completed(operation: Any, done: Any, table: TableView, share: Share) -> Steps[Any]:
    if not _lacks_previous(operation, done):
        return done
    if isinstance(done, TxnDone):
        responses = []
        for nested, response in _executed(operation, done):
            responses.append((yield from _completed(nested, response, table, share)))
        return replace(done, responses=tuple(responses))
    pairs: list[KeyValue] = []
    last, left = mvcc.last_change_id(done.revision - 1), ROWS_PER_TURN
    # Not in pages: each would skip all tombstones up to the next deleted key, and a pinned table never loses them.
    for newest in mvcc.last_changes(table, operation.key, operation.range_end):
        if row := mvcc.existing_row_upto(table, newest, last):
            pairs.append(mvcc.decode_pair(row))
            if not share.add(size_of(pairs[-1:])) or share.used > 2 * results.MAX_RESULT_BYTES:
                raise CallRefused(RESULTS_OMITTED)
        left -= mvcc.row_cost(row or newest)
        if left <= 0:
            left = ROWS_PER_TURN
            yield Pause(0)
    return replace(done, previous=tuple(pairs))
