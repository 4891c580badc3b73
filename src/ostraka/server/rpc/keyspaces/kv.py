"""The interface between the KV service and the two kinds of keyspaces, and the parts of reading that both use.

A *point read* has the field `key`, optionally `revision` and `serializable`, and no others. It is the most frequent
request. So its few bytes are parsed by hand, and the point reads of one turn are answered together.

Evidence: tests/server/services/kv/test_point_reads.py and tests/server/services/sharding/test_sharded_point_reads.py:
the replies are those of other reads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import DeleteDone, DeleteRange, Put, PutDone, Range, RangeDone, Txn, TxnDone
from ostraka.errors import OstrakaError
from ostraka.node.group import Group
from ostraka.server.rpc.calls import PendingCall, Rpc
from ostraka.server.rpc.steps import Result, Steps
from ostraka.translation.operations import delete_response, range_of, txn_response
from ostraka.translation.refusals import Refusal

_SERIALIZABLE: Final = b"8\x01"  # Field 7, `serializable`: true.


class KeyspaceKV:
    """Executes the checked requests of the KV service in one kind of keyspace. It checks the permissions for keys."""

    def read(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        """Read one key or many."""
        raise NotImplementedError

    def stream(self, rpc: Rpc, read: Read) -> Steps[Result] | None:
        """Read a range, and answer with a stream of its parts."""
        raise NotImplementedError

    def query(self, rpc: Rpc, txn: Txn, serializable: bool) -> Steps[Result] | None:
        """Execute a transaction that only reads."""
        raise NotImplementedError

    def write(self, rpc: Rpc, command: Put | DeleteRange | Txn) -> Steps[Result] | None:
        """Execute a command that may write."""
        raise NotImplementedError

    def compact(self, rpc: Rpc, revision: int, physical: bool) -> Steps[Result]:
        """Remove the history before a revision. `physical`: answer only when its rows are gone."""
        raise NotImplementedError


def response_of(packer: Packer, done: Any) -> bytes:
    """The response with the result of a successful command."""
    if type(done) is PutDone:
        return packer.put_response(done.revision, done.previous)
    if type(done) is RangeDone:
        return packer.range_response(done.revision, done.kvs, done.more, done.count)
    if type(done) is TxnDone:
        return txn_response(packer, done)
    return delete_response(packer, done) if type(done) is DeleteDone else packer.header(done.revision)


class Read:
    """A parsed `RangeRequest`."""

    __slots__ = ("key", "query", "revision", "serializable", "txn")

    def __init__(self, key: bytes, revision: int, serializable: bool, query: Range | None) -> None:
        self.key = key
        self.revision = revision
        self.serializable = serializable
        self.query = query  # None for a point read.
        self.txn: Txn | None = None  # The request, if it is a transaction with nothing but this point read.

    def as_range(self) -> Range:
        """The query, also of a point read."""
        return self.query or Range(self.key, b"", 0, self.revision)


def parse_read(message: bytes) -> Read:
    """Parse any `RangeRequest`. Raises DecodeError."""
    read = parse_point_read(message)
    if read is not None:
        return read
    request = etcd.RangeRequest.FromString(message)
    query = range_of(request)
    return Read(query.key, query.revision, request.serializable, query)


def parse_point_read(message: bytes) -> Read | None:
    """Parse a `RangeRequest`; None if it is no point read."""
    size = len(message)
    if size < 3 or message[0] != 0x0A or not 0 < message[1] < 0x80:  # Field 1, `key`, with a length of one byte.
        return None
    offset = end = message[1] + 2
    if end > size:
        return None
    revision = shift = 0
    if offset < size and message[offset] == 0x20:  # Field 4, `revision`.
        byte = 0x80
        while byte & 0x80:
            offset += 1
            if offset == size or shift > 56:  # It is cut off, or negative.
                return None
            byte = message[offset]
            revision |= (byte & 0x7F) << shift
            shift += 7
        offset += 1
    if offset < size and (offset + 2 != size or not message.endswith(_SERIALIZABLE)):
        return None
    return Read(message[2:end], revision, offset < size, None)


class ReadBatches:
    """Collects the reads of a turn, so that they share a read index and a timeout."""

    def __init__(self, answer: Callable[[list[Rpc], list[Any]], None]) -> None:
        """`answer` gets calls on one keyspace, and the `read` that was added with each."""
        self.answer: Final = answer
        self.open: Final[dict[Group | None, _ReadBatch]] = {}

    def add(self, rpc: Rpc, read: object, group: Group | None) -> None:
        """Answer a read after a read index of this group. None: answer it at the end of this turn."""
        # Once the group has had its next turn, the batch's read index may be older than this call.
        turn = 0 if group is None else group.turn_count
        batch = self.open.get(group)
        if batch is None or batch.turn != turn:
            batch = self.open[group] = _ReadBatch(rpc, self, group, turn)
            if group is None:
                rpc.member.host.clock.call_soon(batch.end)
            else:
                batch.start_timeout(rpc.call.connection.now)
                group.read_index(batch.ready)
        batch.rpcs.append(rpc)
        batch.reads.append(read)


class _ReadBatch(PendingCall):
    __slots__ = ("_batches", "_group", "reads", "rpcs", "turn")

    def __init__(self, first: Rpc, batches: ReadBatches, group: Group | None, turn: int) -> None:
        super().__init__(first)
        self._batches = batches
        self._group = group
        self.turn = turn
        self.rpcs: list[Rpc] = []
        self.reads: list[Any] = []

    def ready(self, error: OstrakaError | None) -> None:
        if self.stop_timeout():
            self.end(None if error is None else self.rpc.member.refusal(error))

    def time_out(self) -> None:
        self.end(self.timeout_refusal())

    def end(self, refusal: Refusal | None = None) -> None:
        """Answer or refuse all reads. No later read joins this batch."""
        batches = self._batches
        if batches.open.get(self._group) is self:
            del batches.open[self._group]
        if refusal is not None:
            for rpc in self.rpcs:
                rpc.call.attempt(rpc.refuse, refusal)
            return
        try:
            batches.answer(self.rpcs, self.reads)
        except Exception:  # noqa: BLE001
            for rpc, read in zip(self.rpcs, self.reads, strict=True):  # One by one, so that only a faulty read fails.
                if not rpc.call.over:
                    rpc.call.attempt(batches.answer, [rpc], [read])
