"""The keys of the default keyspace. Its puts and point reads are the hot path of the server.

A write is encoded once as a command, and proposed. A read waits until the local state is recent enough, and needs no
entry in the log. The point reads of a turn share one query of the state: see `_answer_points`. Their packed rows are
cached, so that a popular key is neither decoded nor packed again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api.packing import pack_found_key
from ostraka.database.commands import (
    CheckSize,
    Command,
    Compact,
    CompactDone,
    DeleteDone,
    DeleteRange,
    Deleting,
    Failure,
    Put,
    PutDone,
    Range,
    RangeDone,
    ReadCurrent,
    Reply,
    Sweep,
    SweepDone,
    Txn,
    TxnDone,
    decode_reply,
    encode,
)
from ostraka.database.compaction import BUSY_SWEEP_INTERVAL
from ostraka.database.features import Feature
from ostraka.database.mvcc import decode_pair
from ostraka.database.ranges.creation_order import asks_for_waiters
from ostraka.database.txn import wants_previous_ranges
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model import refusal_texts
from ostraka.model.consistency import Consistency
from ostraka.model.ids import Instant
from ostraka.model.refusal_texts import RESULT_LOST
from ostraka.model.requests import Request
from ostraka.node.sharding.reservations import Reservations
from ostraka.server.rpc.backpressure import LARGE_REPLY_BYTES, SMALL_REPLY_BYTES, has_unread_reply, note_long_reply
from ostraka.server.rpc.calls import PendingCall, Rpc
from ostraka.server.rpc.commands import feature_refusal
from ostraka.server.rpc.keyspaces.kv import KeyspaceKV, Read, ReadBatches, parse_point_read, response_of
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.options import level_of
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused, Pause, Propose, Result, Steps, StopTimeout, Wait
from ostraka.server.services.kv import deletions
from ostraka.server.services.kv.levels import Levels
from ostraka.server.services.kv.ranges import answer_range, answer_txn, stream_range
from ostraka.server.tasks.sweeper import add_sweeps
from ostraka.sharding.writes.executor import READ_INTERRUPTED
from ostraka.translation.refusals import SERVER_STOPPED, TIMED_OUT, Refusal
from ostraka.transport.http2.batches import BatchReply
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead

MAX_CACHE_BYTES = 16 << 20
"""Maximum size of the cache of packed rows, in bytes. When the cache is full, it is cleared."""

MAX_CACHED_ROW_BYTES: Final = 4 << 10
"""Maximum size of a cached row, in bytes. For longer rows, packing is only a small part of the work."""

INVALID_SESSION_METADATA: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the metadata ostraka-client, ostraka-request and ostraka-acked must be whole numbers below 2^63, "
    "the first two of them above 0; nothing was done",
)
NUMBER_USED: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: {refusal_texts.NUMBER_USED}: give each request its own number; nothing was done",
)
_LARGEST_ID: Final = (1 << 63) - 1


class DefaultKV(KeyspaceKV):
    """The default keyspace of one member."""

    def __init__(self, member: Member, reservations: Reservations) -> None:
        self._member: Final = member
        self._reservations: Final = reservations
        self._stats: Final = member.stats_of("/etcdserverpb.KV/Range")
        self._prefetcher: Final = member.host.store.prefetcher
        self._levels: Final = Levels(member)
        self._points: Final = ReadBatches(self._answer_points)
        self._cache: dict[bytes, bytes] = {}
        self._cache_bytes = 0

    # Writes.

    def write(self, rpc: Rpc, command: Put | DeleteRange | Txn) -> Steps[Result] | None:
        request = request_of(rpc, command)
        expected: type = PutDone
        if not isinstance(command, Put):
            expected = TxnDone if isinstance(command, Txn) else DeleteDone
            self._check_result_size(rpc, command, request)
        if rpc.level is not None:
            rpc.call.reply_trailers = self._levels.token_trailers
        if not isinstance(command, Put):
            if wants_previous_ranges(command):
                return self._write_with_previous(rpc, command, request, expected)
            if isinstance(command, Txn) and _joins_waiters(command) and not rpc.member.group.byzantine:
                return self._write_then_read(rpc, command, request.client != 0)
        propose_write(rpc, self._reservations, command, request, expected)
        return None

    def _write_then_read(self, rpc: Rpc, command: Txn, has_session: bool) -> Steps[Result]:
        """Propose a transaction that `_joins_waiters` without its read, and answer that at the revision of the put.

        In the log, each member would read all waiters. Here, one member uses its index. A session stores the reply
        without the read, so a retry repeats it. PBFT's members must agree on the whole reply, and can't take this way.
        """
        put, query = command.success
        assert isinstance(query, Range)
        # An older member would answer a retry with the stored reply as it is.
        may_shorten = not has_session or feature_refusal(self._member, Feature.LAST_READS_IN_SESSIONS) is None
        proposed = replace(command, success=(put,)) if may_shorten else command
        encoded: bytes = yield Wait(partial(_propose, rpc, self._reservations, proposed, request_of(rpc, proposed)))
        done = decode_reply(encoded)
        if not isinstance(done, TxnDone):
            return _refusal_for(done)
        if done.succeeded and len(done.responses) == 1:
            # For a stored reply, the log has checked no permission.
            if has_session and self._member.access.command_refusal(rpc.call, command) is not None:
                raise CallRefused(TIMED_OUT, RESULT_LOST)
            result = self._member.query(replace(query, revision=done.revision))
            if not isinstance(result, RangeDone):
                # The member has failed, or the revision is compacted already.
                raise CallRefused(TIMED_OUT, READ_INTERRUPTED if result is None else RESULT_LOST)
            done = replace(done, responses=(*done.responses, replace(result, revision=done.revision)))
        return response_of(self._member.packer, done)

    def _write_with_previous(
        self, rpc: Rpc, command: DeleteRange | Txn, request: Request, expected: type
    ) -> Steps[Result]:
        proposed = yield from deletions.without_large_results(rpc, command, request)
        encoded: bytes = yield Wait(partial(_propose, rpc, self._reservations, proposed, request_of(rpc, proposed)))
        yield StopTimeout()
        reply: Any = decode_reply(encoded)
        if type(reply.partial if type(reply) is Deleting else reply) is not expected:
            return _refusal_for(reply)
        done = yield from deletions.with_previous(rpc, command, reply)
        return done if type(done) is Failure else (yield from deletions.packed(self._member.packer, done))

    def _check_result_size(self, rpc: Rpc, command: DeleteRange | Txn, request: Request) -> None:
        """Refuse too large results, in a cluster whose members would still execute the command."""
        whole = command if isinstance(command, Txn) else Txn((), (command,))
        failure: Failure | None = self._member.query(CheckSize(whole, request.client, request.number))
        if failure is not None and self._member.access.command_refusal(rpc.call, command) is None:
            raise CallRefused(failure)

    def compact(self, rpc: Rpc, revision: int, physical: bool) -> Steps[Result]:
        reply: bytes = yield Wait(partial(rpc.propose, request_of(rpc, Compact(revision))))
        done: Reply = decode_reply(reply)
        clock = self._member.host.clock
        while physical and not rpc.call.over and (type(done) is CompactDone or (type(done) is SweepDone and done.more)):
            last_revision, next_due = done.revision, clock.now() + BUSY_SWEEP_INTERVAL
            yield StopTimeout()
            try:
                done = yield Propose(Sweep())
            except NotExecuted:
                raise CallRefused(TIMED_OUT, "the history is compacted, but its rows are not removed yet") from None
            if type(done) is SweepDone and done.more and done.revision != last_revision:
                yield Pause(max(next_due - clock.now(), 0))
            elif type(done) is SweepDone and done.more:
                add_sweeps(self._member.group)
        return response_of(self._member.packer, done) if type(done) in (CompactDone, SweepDone) else _refusal_for(done)

    # Reads.

    def read(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        if read.query is None and not read.revision:
            if self._levels.is_recent(rpc.level, read.serializable):
                self._points.add(rpc, read, None)
                if (read.serializable or rpc.level is not None) and not rpc.flow.account.cap:
                    rpc.call.allow_batches(self._answer_batch)
                return None
            if rpc.level is None or rpc.level.consistency is Consistency.LINEARIZABLE:
                self._points.add(rpc, read, self._member.group)
                return None
        query = read.as_range()
        then = answer_range if query.range_end else self._answer_key
        return self._levels.when_recent(rpc, read.serializable, then, query)

    def stream(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        return self._levels.when_recent(rpc, read.serializable, stream_range, read.as_range())

    def query(self, rpc: Rpc, txn: Txn, serializable: bool) -> Steps[Result] | None:
        return self._levels.when_recent(rpc, serializable, answer_txn, txn)

    def _answer_key(self, rpc: Rpc, query: Range) -> None:
        """Answer a read of one key with any options. A long reply waits until the client has read earlier ones."""
        member, call = self._member, rpc.call
        if (refusal := member.access.read_refusal(call, query.key)) is not None:
            rpc.refuse(refusal)
            return
        began = rpc.stats.now()
        result = member.query(query)
        now = rpc.stats.now()
        member.count_ranges(now - began, type(result) is RangeDone)
        if not isinstance(result, RangeDone):
            answer(rpc, result or SERVER_STOPPED)
        elif result.kvs and len(result.kvs[0].value) > LARGE_REPLY_BYTES and has_unread_reply(call.connection):
            answer_range(rpc, query)
        else:
            rpc.reply(response_of(member.packer, result), now)
            note_long_reply(call)

    def _answer_points(self, rpcs: list[Rpc], reads: list[Read]) -> None:
        """Answer point reads with the current rows of their keys."""
        member, began = self._member, self._stats.now()
        current = member.query(ReadCurrent([read.key for read in reads]))
        now = self._stats.now()
        # The rows may be fewer than the keys, if they are large.
        rows: list[bytes | None] = [] if current is None else current[1]
        member.count_ranges(now - began, True, len(rows))
        header = b"" if current is None else member.packer.header(current[0])
        may_refuse = self._levels.may_refuse
        for index, rpc in enumerate(rpcs):
            call, key = rpc.call, reads[index].key
            if rpc.level is not None:
                call.reply_trailers = self._levels.current_trailers
            if member.access.enabled and (refusal := member.access.read_refusal(call, key)) is not None:
                rpc.refuse(refusal)
            elif may_refuse and (refused := self._levels.refusal(call.head, Range(key))) is not None:
                answer(rpc, refused)
            elif index >= len(rows):
                answer_range(rpc, Range(key))
            elif (row := rows[index]) is None:
                rpc.reply(header, now)
            elif len(row) <= LARGE_REPLY_BYTES:
                rpc.reply(header + (self._cache.get(row) or self._pack(row)), now)
            elif has_unread_reply(call.connection):
                answer_range(rpc, Range(key))
            else:
                rpc.reply(pack_found_key(decode_pair(row), header))
                note_long_reply(call)

    def _answer_batch(
        self, head: RequestHead, messages: Sequence[bytes], max_bytes: int, arrived: Instant
    ) -> BatchReply | None:
        """Answer point reads that arrived together, if none of them needs a check or a wait: see `BatchHandler`."""
        member, stats = self._member, self._stats
        level = level_of(member.cluster_id, head) if head.has_options else None
        if (
            member.access.enabled
            or member.unread.total
            or self._levels.may_refuse
            or member.admission_refusal(head, ServedBy.LEARNERS) is not None
            or not self._levels.is_recent(level, True)
        ):
            return None
        keys = []
        for message in messages:
            read = parse_point_read(message)
            if read is None or read.revision or (level is None and not read.serializable):
                return None
            keys.append(read.key)
        query, prefetcher = ReadCurrent(keys), self._prefetcher
        if prefetcher is not None and prefetcher.is_cold(arrived) and prefetcher.probe(partial(member.query, query)):
            return None
        state = member.query(query)
        if state is None:
            return None
        revision, rows = state
        header, cache = member.packer.header(revision), self._cache
        replies = [header if row is None else header + (cache.get(row) or self._pack(row)) for row in rows]
        sizes = [len(reply) for reply in replies]
        if len(rows) < len(keys) or sum(sizes) > max_bytes or max(sizes) > SMALL_REPLY_BYTES:
            return None
        took = stats.now() - arrived  # Also for the reads themselves: the clock costs 1 % of a small batch.
        stats.count_batch(len(replies), took)
        member.count_ranges(took, True, len(replies))
        return BatchReply(replies, b"" if level is None else self._levels.current_trailers())

    def _pack(self, row: bytes) -> bytes:
        packed = pack_found_key(decode_pair(row))
        if len(row) <= MAX_CACHED_ROW_BYTES:
            self._cache_bytes += 2 * len(row) + 200  # The row, the packed row, and the overhead of the objects.
            if self._cache_bytes > MAX_CACHE_BYTES:
                self._cache, self._cache_bytes = {}, 0
            self._cache[row] = packed
        return packed


class _Write(PendingCall):
    """A proposed write. Its callback takes less time than the step `Propose`."""

    __slots__ = ("_expected",)

    def __init__(self, rpc: Rpc, expected: type) -> None:
        super().__init__(rpc)
        self._expected = expected
        self.start_timeout(rpc.call.connection.now)

    def answered(self, reply: bytes | None, error: OstrakaError | None) -> None:
        if not self.stop_timeout():
            return
        rpc = self.rpc
        try:
            if reply is None:
                assert error is not None, "there must be a reply or an error"
                rpc.refuse(rpc.member.refusal(error))
            elif type(done := decode_reply(reply)) is self._expected:
                rpc.reply(response_of(rpc.member.packer, done))
            elif type(done) is Deleting and type(done.partial) is self._expected:
                answer(rpc, _answer_when_counted(rpc, done))
            else:
                rpc.refuse(_refusal_for(done))
        except Exception as unexpected:  # noqa: BLE001
            rpc.call.abort(unexpected)


def _joins_waiters(command: Txn) -> bool:
    """True if a transaction puts a key and then reads the first waiter, as etcd's `Mutex` does.

    Its other branch has the same read. So the log checks the permission for it, also if the first branch lacks it.
    """
    if len(command.success) != 2:
        return False
    put, query = command.success
    if not (isinstance(put, Put) and isinstance(query, Range) and query.limit == 1) or query.revision:
        return False
    return (
        asks_for_waiters(query)
        and query in command.failure
        and all(type(operation) is Range for operation in command.failure)
    )


def _answer_when_counted(rpc: Rpc, reply: Deleting) -> Steps[Result]:
    done = yield from deletions.when_counted(rpc, reply)
    return done if type(done) is Failure else response_of(rpc.member.packer, done)


def propose_write(rpc: Rpc, reservations: Reservations, command: Command, request: Request, expected: type) -> None:
    """Propose a command's request when its keys are not reserved, and answer with its reply of the `expected` type."""
    _propose(rpc, reservations, command, request, _Write(rpc, expected).answered)


def _propose(
    rpc: Rpc, reservations: Reservations, command: Command, request: Request, answered: Callable[..., None]
) -> None:
    if reservations.by_id:
        rpc.is_held = True
        reservations.when_free(command, partial(rpc.call.attempt, rpc.propose, request, answered))
    else:
        rpc.propose(request, answered)


def request_of(rpc: Rpc, command: Command) -> Request:
    """The request that executes a command for the caller, in its session if it names one. Raises CallRefused."""
    if rpc.member.access.enabled:
        permitted = rpc.member.access.for_caller(rpc.call, command)
        if not isinstance(permitted, Command):
            raise CallRefused(permitted)
        command = permitted
    payload, metadata = encode(command), rpc.call.head.metadata
    if not rpc.call.head.has_options or "ostraka-client" not in metadata:
        return Request(payload)
    return Request(payload, *session_named_by(rpc))


def session_named_by(rpc: Rpc) -> tuple[int, int, int]:
    """The session of a call that names one, the request's number, and the last acknowledged one. Raises CallRefused."""
    metadata = rpc.call.head.metadata
    client = _id_in(metadata.get("ostraka-client", ""))
    number = _id_in(metadata.get("ostraka-request", ""))
    acked = _id_in(metadata.get("ostraka-acked", ""))
    if not (0 < client <= _LARGEST_ID and 0 < number <= _LARGEST_ID and acked <= _LARGEST_ID):
        raise CallRefused(INVALID_SESSION_METADATA)
    return client, number, acked


def _id_in(text: str) -> int:
    """Raises CallRefused."""
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise CallRefused(INVALID_SESSION_METADATA)
    return int(text)


def _refusal_for(reply: Any) -> Refusal:
    """The refusal for a reply that does not fit the call's method. A session may have stored it for another one."""
    return (reply.code, reply.message) if type(reply) is Failure else NUMBER_USED
