"""A group of a sharded keyspace that executes commands directly, without a log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ostraka.database.commands import Command, Range
from ostraka.model.machine import Change, Machine, Table
from ostraka.model.requests import Request
from ostraka.sharding.commands import (
    KeyRange,
    OwnedRange,
    Prepare,
    Prepared,
    ReadAt,
    ReadClock,
    ReadOutcomes,
    Resolve,
    TxnId,
    Write,
    decode_reply,
    encode,
)
from ostraka.sharding.groups.ledger import Ledger, LedgerShard
from ostraka.sharding.groups.shard import Shard
from tests.database.dict_table import DictTable
from tests.database.local_database import entry

EVERYTHING = KeyRange(b"", b"")


def make_ledger(table: Table) -> Ledger:
    """A ledger with the data groups 2 and 3, which own the keys before and after b"m"."""
    return Ledger(table, [2, 3], [OwnedRange(b"", b"m", 1, ((0, 2),)), OwnedRange(b"m", b"", 1, ((0, 3),))])


def make_shard(table: Table) -> Shard:
    """The data group 2, which owns the keys before b"m"."""
    return Shard(table, 2, [(KeyRange(b"", b"m"), 1)])


def make_ledger_shard(table: Table) -> LedgerShard:
    """A ledger that is also the data group 2."""
    return LedgerShard(table, make_ledger, make_shard)


class LocalGroup:
    """A state machine over its own table. Each call applies one log entry, with `now` as its time."""

    def __init__(self, make_machine: Callable[[Table], Machine]) -> None:
        self.table = DictTable()
        self.machine = make_machine(self.table)
        self.index = self.now = 0
        self.changes: list[Change] = []  # The changes of the last entry.

    def do(self, command: Command) -> Any:
        """Execute a command and return its reply."""
        return self.submit(command)[0]

    def submit(self, *commands: Command) -> list[Any]:
        """Execute commands in one entry and return their replies."""
        self.index += 1
        requests = tuple(Request(encode(command)) for command in commands)
        outcome = self.machine.apply(entry(self.index, requests, stamp=self.now), self.table)
        self.changes = list(outcome.changes)
        return [decode_reply(reply) for reply in outcome.replies[0]]

    def read(self, query: Any) -> Any:
        return self.machine.read(query, self.table)

    def clock(self) -> int:
        return int(self.read(ReadClock()).timestamp)

    def outcome(self, txn: TxnId) -> Any:
        return self.read(ReadOutcomes((txn,)))[0]

    def get(self, key: bytes, timestamp: int) -> bytes | None:
        """The value of a key at this timestamp."""
        found = self.read(ReadAt(Range(key), timestamp)).kvs
        return found[0].value if found else None


def txn(start: int, number: int = 1) -> TxnId:
    return TxnId(start, 1, 1, number)


def key(name: bytes) -> KeyRange:
    return KeyRange(name, name + b"\0")


def prepare(who: TxnId, reads: str = "", writes: str = "", value: bytes | None = b"new") -> Prepare:
    """Read the keys in `reads` and write those in `writes`. Each letter is a key."""
    written = [Write(each.encode(), value, sub) for sub, each in enumerate(writes)]
    return Prepare(who, who.start, tuple(key(each.encode()) for each in reads), tuple(written))


def write(group: LocalGroup, timestamp: int, keys: str, value: bytes | None = b"old") -> None:
    who = txn(timestamp - 1, 99)
    assert type(group.do(prepare(who, "", keys, value))) is Prepared
    group.do(Resolve(((who, timestamp),)))
