"""etcd's KV service. Put and Range are the hot path of the server.

A write is parsed, encoded once as a command, and proposed; its reply is packed by hand. A linearizable range first
makes sure by ReadIndex that the local state is recent enough; a serializable one reads at once. A read-only transaction
is served like a range, without an entry in the log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import (
    CheckSize,
    Compact,
    CompactDone,
    DeleteDone,
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    RangeDone,
    Sweep,
    SweepDone,
    Txn,
    TxnDone,
    encode,
)
from ostraka.database.error_messages import EMPTY_KEY, TOO_MANY_OPERATIONS
from ostraka.database.etcd_enums import SortOrder
from ostraka.database.mvcc import is_filtered, range_error
from ostraka.database.txn import has_puts, is_read_only, txn_error
from ostraka.model.requests import Request
from ostraka.server.connections.backpressure import LARGE_REPLY_BYTES
from ostraka.server.kv.point_reads import PointReads
from ostraka.server.kv.ranges import RangeReader, Wait, has_unread_reply, note_long_reply
from ostraka.server.rpc.calls import (
    PendingCall,
    Tally,
    finish,
    malformed,
    parse_request,
    propose,
    refuse,
    request_of,
)
from ostraka.server.rpc.member import Member
from ostraka.translation.operations import (
    count_operations,
    delete_of,
    delete_response,
    is_serializable,
    put_of,
    range_of,
    txn_of,
    txn_response,
)
from ostraka.translation.parsing import parse_put, parse_txn
from ostraka.translation.refusals import NO_SPACE, SERVER_STOPPED, TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall

COUNTED_TXN_BYTES: Final = 64 << 10
"""Size in bytes above which the operations of a transaction are counted before they are translated."""
MAX_TXN_OPERATIONS: Final = 20_000
"""Maximum number of operations in a transaction and its nested ones; higher if `--max-txn-ops` is high.

Each operation takes a microsecond."""

NO_KEY: Final[Refusal] = (EMPTY_KEY.code, EMPTY_KEY.message)
_NO_ORDERS: Final[Refusal] = (Status.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
_NO_FILTERS: Final[Refusal] = (Status.UNIMPLEMENTED, "RangeStream does not support revision filters")
_NUMBER_USED: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the session has used this ostraka-request for another method: give each request its own number; nothing "
    "was done",
)
_RESULTS: Final[dict[str, tuple[type, ...]]] = {
    "/etcdserverpb.KV/DeleteRange": (DeleteDone,),
    "/etcdserverpb.KV/Txn": (TxnDone,),
    "/etcdserverpb.KV/Compact": (CompactDone, SweepDone),
}

Pack = Callable[[Packer, Any], bytes]
"""Packs the response from a command's result."""


class KV:
    """The KV service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._put: Final = member.tally("/etcdserverpb.KV/Put")
        self.reads: Final = member.tally("/etcdserverpb.KV/Range")
        self.streams: Final = member.tally("/etcdserverpb.KV/RangeStream")
        self._delete: Final = member.tally("/etcdserverpb.KV/DeleteRange")
        self.txns: Final = member.tally("/etcdserverpb.KV/Txn")
        self._compact: Final = member.tally("/etcdserverpb.KV/Compact")
        self._ranges: Final = RangeReader(member)
        self.point_reads: Final = PointReads(member, self.reads, self.range, self._ranges)
        self._max_request_bytes: Final = member.max_request_bytes
        self._max_operations: Final = max(MAX_TXN_OPERATIONS, 3 * member.max_txn_ops)
        self._put_request: Final = etcd.PutRequest.FromString
        self._range_request: Final = etcd.RangeRequest.FromString

    def register(self, router: Router) -> None:
        router.unary(self._put.path, self.put)
        router.unary(self.reads.path, self.point_reads.range)
        router.unary(self.streams.path, self.range_stream)
        router.unary(self._delete.path, self.delete_range)
        router.unary(self.txns.path, self.txn)
        router.unary(self._compact.path, self.compact)

    def put(self, call: ServerCall, message: bytes) -> None:
        """Set a key."""
        self._put.started += 1
        command = parse_put(message)
        if command is None:
            try:
                command = put_of(self._put_request(message))
            except DecodeError as error:
                refuse(call, self._put, malformed(error))
                return
        member = self.member
        if (
            not command.key
            or len(message) > self._max_request_bytes
            or "hasleader" in call.head.metadata
            or member.full_members
            or member.quota
            or member.is_learner
        ):
            refusal = self._put_refusal(call, command, message)
            if refusal is not None:
                refuse(call, self._put, refusal, self.detail(refusal, message))
                return
        asked = request_of(member, call, command)
        if isinstance(asked, tuple):
            refuse(call, self._put, asked)
        else:
            propose(member, call, asked, _Put(member, self._put, call).answered)

    def _put_refusal(self, call: ServerCall, command: Put, message: bytes) -> Refusal | None:
        refusal = self.member.admission_refusal(call)
        if refusal is not None:
            return refusal
        if not command.key:
            return NO_KEY
        if len(message) > self._max_request_bytes:
            return TOO_LARGE
        return NO_SPACE if self.member.lacks_space(call, len(message)) else None

    def range(self, call: ServerCall, message: bytes, wait: Wait | None = None) -> None:
        """Read one key or many.

        `wait`: waits until the state is recent enough for the call's consistency level. Then the caller has checked if
        this member serves the call.
        """
        self.reads.started += 1
        try:
            ask = self._range_request(message)
        except DecodeError as error:
            refuse(call, self.reads, malformed(error))
            return
        refusal = None if wait is not None else self.member.admission_refusal(call, ask.serializable)
        refusal = refusal or (None if ask.key else NO_KEY)
        if wait is None and not ask.serializable:
            wait = self.member.group.read_index
        if refusal is not None:
            refuse(call, self.reads, refusal)
        elif ask.range_end:
            self._ranges.answer(call, self.reads, range_of(ask), wait)
        elif wait is None:
            self.read(call, range_of(ask))
        else:
            wait(_Range(self, call, range_of(ask)).ready)

    def range_stream(self, call: ServerCall, message: bytes, wait: Wait | None = None) -> None:
        """Read a range, and answer with a stream of its parts. `wait`: as in `range`."""
        admitted = wait is not None
        ask = parse_request(self.member, self.streams, call, etcd.RangeRequest, message, admitted=admitted)
        if ask is None:
            return
        query = range_of(ask)
        failure = range_error(query)
        if failure is not None:
            refuse(call, self.streams, (failure.code, failure.message))
        elif query.sort_order and (query.sort_target or query.sort_order != SortOrder.ASCEND):
            refuse(call, self.streams, _NO_ORDERS)
        elif is_filtered(query):
            refuse(call, self.streams, _NO_FILTERS)
        else:
            if wait is None and not ask.serializable:
                wait = self.member.group.read_index
            self._ranges.stream(call, self.streams, query, wait)

    def read(self, call: ServerCall, query: Range) -> None:
        """Answer from the applied state. A long reply waits until the client has read earlier ones."""
        access = self.member.access
        if access.enabled and (refusal := access.read_refusal(call, query.key, query.range_end)) is not None:
            refuse(call, self.reads, refusal)
            return
        clock = self.member.host.clock
        began = clock.now()
        found = self.member.query(query)
        self.member.count_ranges(clock.now() - began, type(found) is RangeDone)
        if type(found) is RangeDone:
            if found.kvs and len(found.kvs[0].value) > LARGE_REPLY_BYTES and has_unread_reply(call.connection):
                self._ranges.read_now(call, self.reads, query)
                return
            reply = self.member.packer.range_response(found.revision, found.kvs, found.more, found.count)
            finish(call, self.reads, reply)
            note_long_reply(call)
        elif type(found) is Failure:
            refuse(call, self.reads, (found.code, found.message))
        else:
            refuse(call, self.reads, SERVER_STOPPED)

    def delete_range(self, call: ServerCall, message: bytes) -> None:
        """Delete one key or many."""
        ask = parse_request(self.member, self._delete, call, etcd.DeleteRangeRequest, message)
        if ask is None:
            return
        if not ask.key:
            refuse(call, self._delete, NO_KEY)
        else:
            self._propose_command(call, self._delete, delete_of(ask), message, delete_response)

    def txn(self, call: ServerCall, message: bytes, wait: Wait | None = None) -> None:
        """Execute a transaction: comparisons, then one of two lists of operations. `wait`: as in `range`."""
        checked = self.checked_txn(call, message, wait is not None)
        if checked is None:
            return
        ask, command = checked
        # `ask` is None if `parse_txn` has parsed the transaction. It parses only transactions that write.
        if ask is None or not is_read_only(command):
            refusal = None if wait is None else self.member.admission_refusal(call)
            if refusal is not None:
                refuse(call, self.txns, refusal)
            else:
                self._propose_command(call, self.txns, command, message, txn_response)
        elif wait is not None:
            wait(_Query(self, call, command).ready)
        elif is_serializable(ask):
            self.query(call, command)
        else:
            self.member.group.read_index(_Query(self, call, command).ready)

    def checked_txn(self, call: ServerCall, message: bytes, admitted: bool = False) -> tuple[Any, Txn] | None:
        """The parsed request of a transaction and its command, or None if the call was refused.

        The request is None if `parse_txn` has parsed it. `admitted`: the caller checks if this member serves the call.
        """
        tally, ask = self.txns, None
        command = parse_txn(message) if len(message) <= COUNTED_TXN_BYTES else None
        if command is not None:
            tally.started += 1
            refusal = None if admitted else self.member.admission_refusal(call)
            if refusal is not None:
                refuse(call, tally, refusal)
                return None
        else:
            ask = parse_request(self.member, tally, call, etcd.TxnRequest, message, admitted=admitted)
            if ask is None:
                return None
            most = self._max_operations
            if len(message) > COUNTED_TXN_BYTES and count_operations(ask, most) > most:
                detail = f"more than {most} in all, with those of transactions within it"
                refuse(call, tally, (TOO_MANY_OPERATIONS.code, TOO_MANY_OPERATIONS.message), detail)
                return None
            command = txn_of(ask)
        member = self.member
        refused = txn_error(command, member.max_txn_ops)
        if refused is not None:
            refuse(call, tally, (refused.failure.code, refused.failure.message), refused.detail)
        elif (member.full_members or member.quota) and has_puts(command) and member.lacks_space(call, len(message)):
            refuse(call, tally, NO_SPACE)
        else:
            return ask, command
        return None

    def query(self, call: ServerCall, command: Txn) -> None:
        """Answer a read-only transaction from the applied state."""

        def look() -> bytes | Refusal:
            if (refusal := self.member.access.command_refusal(call, command)) is not None:
                return refusal
            found = self.member.query(command)
            if found is None:
                return SERVER_STOPPED
            if type(found) is Failure:
                return found.code, found.message
            return txn_response(self.member.packer, found)

        self._ranges.answer_txn(call, self.txns, look)

    def compact(self, call: ServerCall, message: bytes) -> None:
        """Remove the history before a revision."""
        ask = parse_request(self.member, self._compact, call, etcd.CompactionRequest, message)
        if ask is not None:
            asked = request_of(self.member, call, Compact(ask.revision))
            if isinstance(asked, tuple):
                refuse(call, self._compact, asked)
            else:
                propose(self.member, call, asked, _Compact(self.member, self._compact, call, ask.physical).answered)

    def _propose_command(
        self, call: ServerCall, tally: Tally, command: DeleteRange | Txn, message: bytes, pack: Pack
    ) -> None:
        """Propose a command, unless the request or its results are too large."""
        if len(message) > self._max_request_bytes:
            refuse(call, tally, TOO_LARGE, self.detail(TOO_LARGE, message))
            return
        asked = request_of(self.member, call, command)
        if isinstance(asked, tuple):
            refuse(call, tally, asked)
        elif (failure := self._size_error(call, command, asked)) is not None:
            refuse(call, tally, (failure.code, failure.message))
        else:
            propose(self.member, call, asked, _Write(self.member, tally, call, pack).answered)

    def _size_error(self, call: ServerCall, command: DeleteRange | Txn, request: Request) -> Failure | None:
        """The error for too large results, in a cluster whose members would still execute the command."""
        member, whole = self.member, command if isinstance(command, Txn) else Txn((), (command,))
        failure: Failure | None = member.query(CheckSize(whole, request.client, request.number))
        return failure if failure is not None and member.access.command_refusal(call, command) is None else None

    def detail(self, refusal: Refusal, message: bytes) -> str:
        """The details of a refusal, for `ostraka-detail`."""
        if refusal != TOO_LARGE:
            return ""
        return f"a request of {len(message)} bytes, where at most {self._max_request_bytes} are allowed"


class _Put(PendingCall):
    __slots__ = ()

    def replied(self, done: Any) -> None:
        if type(done) is PutDone:
            finish(self.call, self.tally, self.member.packer.put_response(done.revision, done.previous), True)
        else:
            self.refuse(_refusal_for(done))


class _Range(PendingCall):
    __slots__ = ("kv", "query")

    def __init__(self, kv: KV, call: ServerCall, query: Range) -> None:
        super().__init__(kv.member, kv.reads, call)
        self.kv = kv
        self.query = query

    def read(self) -> None:
        self.kv.read(self.call, self.query)


class _Query(PendingCall):
    __slots__ = ("command", "kv")

    def __init__(self, kv: KV, call: ServerCall, command: Txn) -> None:
        super().__init__(kv.member, kv.txns, call)
        self.kv = kv
        self.command = command

    def read(self) -> None:
        self.kv.query(self.call, self.command)


class _Write(PendingCall):
    __slots__ = ("pack",)

    def __init__(self, member: Member, tally: Tally, call: ServerCall, pack: Pack) -> None:
        super().__init__(member, tally, call)
        self.pack = pack

    def replied(self, done: Any) -> None:
        if type(done) in _RESULTS[self.tally.path]:
            self.done(done)
        else:
            self.refuse(_refusal_for(done))

    def done(self, done: Any) -> None:
        """Answer the call, since the command has been executed."""
        finish(self.call, self.tally, self.pack(self.member.packer, done), True)


class _Compact(_Write):
    """A compaction. A physical one proposes the removal of rows until none is left, and then answers."""

    __slots__ = ("physical",)

    def __init__(self, member: Member, tally: Tally, call: ServerCall, physical: bool) -> None:
        super().__init__(member, tally, call, _header)
        self.physical = physical

    def done(self, done: CompactDone | SweepDone) -> None:
        """Propose the next step of a physical compaction, or answer the call."""
        if self.call.over:
            return
        if self.physical and (isinstance(done, CompactDone) or done.more):
            self.member.pending_calls[self] = self.member.host.clock.now() + self.member.request_timeout
            self.member.group.propose(Request(encode(Sweep())), self.answered)
        else:
            super().done(done)


def _refusal_for(reply: Any) -> Refusal:
    """The refusal for a reply that does not fit the call's method. A session may have stored it for another one."""
    return (reply.code, reply.message) if type(reply) is Failure else _NUMBER_USED


def _header(packer: Packer, done: CompactDone | SweepDone) -> bytes:
    return packer.header(done.revision)
