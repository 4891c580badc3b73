"""The common part of the state machines of a sharded keyspace's groups."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterator
from itertools import islice
from struct import Struct
from typing import Any, Final, NoReturn

from ostraka.database import error_messages
from ostraka.database.commands import Command, CompareStates, Reply, ReportHash
from ostraka.database.machine import UNDECODABLE
from ostraka.model.ids import ClusterTime, Index
from ostraka.model.machine import Change, Outcome, Table
from ostraka.model.requests import Entry, unpack
from ostraka.sharding.commands import Done, RequestComparison, Timestamp, TxnId, decode_command, encode

OLD_ROWS_PER_ENTRY: Final = 100
"""Maximum number of old rows of one kind that each entry deletes, besides two for each new row."""

RECENT_ROWS = 4_000
"""Maximum number of the newest rows of one kind that are kept in memory."""

_TXN: Final = Struct(">QQQQ")
_pack_txn: Final[Callable[[int, int, int, int], bytes]] = _TXN.pack

encode_timestamp: Final[Callable[[Timestamp], bytes]] = Struct(">Q").pack
"""Encodes a timestamp, so that rows are in the order of timestamps."""

_UNKNOWN_COMMAND: Final = encode(error_messages.UNKNOWN_COMMAND)


def encode_txn(txn: TxnId) -> bytes:
    """Encode a transaction id, so that rows are in the order of ids."""
    start, node, incarnation, number = txn
    return _pack_txn(start, node, incarnation, number)


def txn_of(key: bytes) -> TxnId:
    """The transaction id in a row's key without prefix."""
    return TxnId(*_TXN.unpack(key))


class GroupMachine(ABC):
    """A `model.machine.Machine` whose commands are all idempotent, so that it needs no sessions.

    PBFT is not supported: its members may lie, and the commands carry no proofs. So there are no digests of the state.
    """

    commands: dict[type[Command], Callable[[Any], Reply]]  # The method for each command.

    def __init__(self, table: Table) -> None:
        self._index: Index = 0  # The index of the current entry.
        self._now: ClusterTime = 0  # The cluster time of the current entry.
        self._changes: list[Change] = []
        self._notices: list[Command] = []
        self.load(table)

    def load(self, table: Table) -> None:
        """Replace everything in memory by the state in this table."""
        self._table = table
        self._load()

    @abstractmethod
    def _load(self) -> None:
        """Load the state from `_table`. It may be empty: then the next entry stores the first state."""

    @abstractmethod
    def _save(self) -> None:
        """Write what the current entry has changed in memory."""

    @abstractmethod
    def answer(self, query: Any) -> Any:
        """Answer a query."""

    def apply(self, entry: Entry, table: Table, awaited: Container[int] | None = None) -> Outcome:
        """Execute the entry. Errors in a request are replies, never exceptions."""
        if table is not self._table:
            self.load(table)
        self.begin(entry)
        replies = []
        for batch in entry.batches:
            try:
                requests = unpack(batch.requests)
            except UNDECODABLE:
                requests = ()
            replies.append([self._execute_payload(request.payload) for request in requests])
        notices, self._notices = self._notices, []
        return Outcome(replies, self.save(), False, notices)

    def _notify(self, command: Command) -> Reply:
        """Pass a command to the nodes with a replica. It changes no state."""
        self._notices.append(command)
        return Done()

    def begin(self, entry: Entry) -> None:
        """Prepare for the commands of this entry."""
        self._index, self._now, self._changes = entry.index, entry.stamp, []

    def save(self) -> list[Change]:
        """Write what the current entry has changed in memory. Returns the changes of keys."""
        self._save()
        return self._changes

    def read(self, query: Any, table: Table) -> Any:
        """Answer a query from the applied state."""
        if table is not self._table:
            self.load(table)
        return self.answer(query)

    def pieces(self, table: Table) -> NoReturn:
        raise AssertionError("PBFT, which needs digests of the state, does not support sharded keyspaces")

    def update_pieces(self, table: Table) -> Iterator[None]:
        self.pieces(table)

    def rebuild_indexes(self, table: Table) -> Iterator[None]:
        self.pieces(table)

    def _execute_payload(self, payload: bytes) -> bytes:
        try:
            command = decode_command(payload)
        except (*UNDECODABLE, RecursionError):
            return _UNKNOWN_COMMAND
        execute = self.commands.get(type(command))
        if execute is None and isinstance(command, (RequestComparison, CompareStates, ReportHash)):
            return encode(self._notify(command))
        return _UNKNOWN_COMMAND if execute is None else encode(execute(command))


class AgingRows:
    """Rows whose keys begin with a timestamp. Those before a limit are deleted step by step.

    What is deleted depends only on the table and the current entry, so it is the same on all replicas.
    """

    def __init__(self, table: Table, prefix: bytes) -> None:
        self._table: Final = table
        self._prefix: Final = prefix
        self._first = prefix  # No row of this kind has a lower key. It saves scans over deleted rows.
        last = next(iter(table.scan(prefix, bytes([prefix[0] + 1]), reverse=True)), None)
        self._recent: Final[dict[bytes, bytes]] = {}
        self._older = prefix if last is None else last[0]  # All rows with higher keys are in `_recent`.
        self._added = 0  # The number of rows since the last deletion.

    def get(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        row = self._recent.get(key)
        return row if row is not None or key > self._older else self._table.get(key)

    def add(self, key: bytes, row: bytes) -> None:
        """Store a row. Its timestamp must not be before the limit of an earlier `delete_before`."""
        key = self._prefix + key
        self._added += 1
        self._recent[key] = row
        if len(self._recent) > RECENT_ROWS:
            for old in list(islice(self._recent, RECENT_ROWS // 2)):
                del self._recent[old]
                self._older = max(self._older, old)
        self._table.put(key, row)

    def has_at_least(self, count: int, timestamp: Timestamp) -> bool:
        """True if there are this many rows with this timestamp."""
        first, stop = [self._prefix + encode_timestamp(bound) for bound in (timestamp, timestamp + 1)]
        return next(islice(self._table.scan(first, stop), count - 1, None), None) is not None

    def delete_before(self, limit: Timestamp) -> list[bytes]:
        """Delete some of the rows before this timestamp. Returns their keys. Each entry calls this once."""
        stop = self._prefix + encode_timestamp(limit)
        count, self._added = OLD_ROWS_PER_ENTRY + 2 * self._added, 0
        if self._first >= stop:
            return []
        keys = [key for key, _ in islice(self._table.scan(self._first, stop), count)]
        for key in keys:
            self._table.delete(key)
            self._recent.pop(key, None)
        self._first = stop if len(keys) < count else keys[-1]
        return [key[len(self._prefix) :] for key in keys]


class TableSection:
    """The rows of a table that begin with a prefix, as a table of their own."""

    def __init__(self, table: Table, prefix: bytes) -> None:
        self._table: Final = table
        self._prefix: Final = prefix
        self._end: Final = prefix[:-1] + bytes([prefix[-1] + 1])

    def get(self, key: bytes) -> bytes | None:
        return self._table.get(self._prefix + key)

    def peek(self, key: bytes) -> bytes | None:
        return self._table.peek(self._prefix + key)

    def summary(self, key: bytes) -> bytes | None:
        return self.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._table.put(self._prefix + key, value)

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        self._table.append_with_copy(self._prefix + key, self._prefix + copy, value, summary)

    def delete(self, key: bytes) -> None:
        self._table.delete(self._prefix + key)

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        last = self._end if stop is None else self._prefix + stop
        return self._without_prefix(self._table.scan(self._prefix + start, last, reverse))

    def _without_prefix(self, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        length = len(self._prefix)
        for key, row in rows:
            yield key[length:], row
