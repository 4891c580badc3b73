"""The reference model of the database: a few dicts and lists, so simple that its correctness is obvious.

The model keeps the whole state at every revision. The tests, and every simulated run (`simulation.oracles.replay`),
compare the database with it. Model and database share only the classes of the commands, and texts of errors.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator
from itertools import combinations
from typing import Any

from ostraka.database import error_messages
from ostraka.database.commands import (
    Add,
    CommitDone,
    CommitTransaction,
    Compact,
    CompactDone,
    Compare,
    DeleteDone,
    DeleteRange,
    Failure,
    KeyValue,
    LeaseExpire,
    LeaseExpired,
    LeaseGrant,
    LeaseGranted,
    LeaseRenew,
    LeaseRenewed,
    LeaseRevoke,
    LeaseRevoked,
    LeaseTimeLeft,
    LeaseTimeToLive,
    Put,
    PutDone,
    Range,
    RangeDone,
    Txn,
    TxnDone,
)
from ostraka.model.ids import SECOND, ClusterTime

State = dict[bytes, KeyValue]
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE = "etcdserver: mvcc: required revision is a future revision"
NO_KEY = "etcdserver: key is not provided"
NOT_FOUND = "etcdserver: key not found"
NO_LEASE = "etcdserver: requested lease not found"
LEASE_EXISTS = "etcdserver: lease already exists"
TTL_TOO_LARGE = "etcdserver: too large lease TTL"
DUPLICATE = "etcdserver: duplicate key given in txn request"


class Reference:
    """A simple model of the database.

    `states[r]` is the whole store at revision r. An error is returned as its message.
    """

    def __init__(self) -> None:
        self.states: dict[int, State] = {1: {}}
        self.revision = 1  # The latest revision.
        self.events: list[tuple[int, bytes, KeyValue | None, KeyValue | None]] = []
        self.compacted = -1
        self.now: ClusterTime = 0  # The timestamp of the current command.
        self.leases: dict[int, tuple[int, ClusterTime]] = {}  # TTL in seconds and expiry time of each lease.
        self.work: State = {}  # The state after the current command.
        self.done: list[Any] = []  # The events of the current command.

    def as_of(self, revision: int, compacted: int) -> Reference:
        """The model as it was at an earlier revision. It can only answer reads."""
        then = copy.copy(self)
        then.revision, then.compacted = revision, compacted
        return then

    @property
    def next(self) -> int:
        """The revision after the current command. It grows only if the command has changed a key."""
        return self.revision + (1 if self.done else 0)

    def execute(self, command: Any) -> Any:
        self.work, self.done = dict(self.states[self.revision]), []
        if isinstance(command, CommitTransaction):
            return self.commit(command)
        if isinstance(command, Compact):
            return self.compact(command)
        if isinstance(command, LeaseGrant | LeaseRevoke | LeaseRenew | LeaseExpire | LeaseTimeToLive):
            return self.lease(command)
        error = malformed(command)
        if error is None:
            error = self.txn_state_error(command) if isinstance(command, Txn) else self.state_error(command)
        if error is not None:
            return error
        result = self.run(command, self.decide(command) if isinstance(command, Txn) else None)
        if self.done:
            self.add_state(self.work)
            self.events += self.done
        return result

    def add_state(self, state: State) -> None:
        self.revision += 1
        self.states[self.revision] = state

    def commit(self, command: CommitTransaction) -> Any:
        if command.revision > self.revision:
            return FUTURE
        if command.reads and command.revision < self.compacted:
            return error_messages.SNAPSHOT_COMPACTED.message
        changed = sorted(key for revision, key, _, _ in self.events if revision > command.revision)
        if conflicts := [key for start, end in command.reads for key in changed if within(key, start, end)]:
            return error_messages.conflict(conflicts[0]).message
        writes: list[Put | DeleteRange] = []
        for write in command.writes:
            if not isinstance(write, Add):
                writes.append(write)
                continue
            old = self.work.get(write.key, KeyValue(b"", 0, 0, 0, b"0"))
            if not re.fullmatch(rb"-?\d{1,19}", old.value) or not -(2**63) <= int(old.value) + write.amount < 2**63:
                return error_messages.not_a_number(write.key).message
            writes.append(Put(write.key, b"%d" % (int(old.value) + write.amount), old.lease))
        result = self.execute(Txn((), tuple(writes)))
        return result if isinstance(result, str) else CommitDone(self.revision)

    def compact(self, command: Compact) -> Any:
        if command.revision <= self.compacted:
            return COMPACTED
        if command.revision > self.revision:
            return FUTURE
        self.compacted = command.revision
        return ("compact", self.revision)

    def lease(self, command: Any) -> Any:
        match command:
            case LeaseGrant():
                if command.id == 0:
                    return NO_LEASE
                if command.ttl > 9_000_000_000:
                    return TTL_TOO_LARGE
                if command.id in self.leases:
                    return LEASE_EXISTS
                ttl = max(command.ttl, 1)
                self.leases[command.id] = (ttl, self.now + ttl * SECOND)
                return ("granted", self.revision, ttl)
            case LeaseRevoke():
                if command.id not in self.leases:
                    return NO_LEASE
                self.end(command.id)
                return ("revoked", self.revision)
            case LeaseRenew():
                ttls = tuple(self.leases[lease_id][0] if lease_id in self.leases else 0 for lease_id in command.ids)
                for lease_id in set(command.ids) & set(self.leases):
                    self.leases[lease_id] = (self.leases[lease_id][0], self.now + self.leases[lease_id][0] * SECOND)
                return ("renewed", self.revision, ttls)
            case LeaseExpire():
                existing = [lease_id for lease_id in dict.fromkeys(command.ids) if lease_id in self.leases]
                due = [lease_id for lease_id in existing if self.leases[lease_id][1] <= self.now]
                for lease_id in due:
                    self.end(lease_id)
                return ("expired", self.revision, tuple(due))
            case _:
                if command.id not in self.leases:
                    return ("life", self.revision, -1, 0, ())
                ttl, end = self.leases[command.id]
                keys = tuple(
                    sorted(key for key, pair in self.work.items() if pair.lease == command.id and command.keys)
                )
                return ("life", self.revision, max(end - self.now, 0) // SECOND, ttl, keys)

    def end(self, lease: int) -> None:
        del self.leases[lease]
        state, revision = dict(self.states[self.revision]), self.revision + 1
        gone = [state.pop(key) for key in sorted(state) if state[key].lease == lease]
        if gone:
            self.add_state(state)
            self.events += [(revision, pair.key, pair, None) for pair in gone]

    # Errors that depend on the current state.

    def state_error(self, command: Any) -> str | None:
        match command:
            case Put() if command.lease != 0 and command.lease not in self.leases:
                return NO_LEASE
            case Put() if (command.ignore_value or command.ignore_lease) and command.key not in self.work:
                return NOT_FOUND
            case Range() if command.revision > self.revision:
                return FUTURE
            case Range() if 0 < command.revision < self.compacted:
                return COMPACTED
        return None

    def txn_state_error(self, txn: Txn) -> str | None:
        if duplicate(list(operation_paths(txn.success, ()))) or duplicate(list(operation_paths(txn.failure, ()))):
            return DUPLICATE
        operations = list(taken_operations(txn, self.decide(txn)))
        for number, command in enumerate(operations):
            if isinstance(command, Put):
                before = [d for d in operations[:number] if isinstance(d, DeleteRange) and d.range_end == b"\0"]
                exists = command.key in self.work and not any(command.key >= d.key for d in before)
                if (command.ignore_value or command.ignore_lease) and not exists:
                    return NOT_FOUND
                if command.lease != 0 and command.lease not in self.leases:
                    return NO_LEASE
        for command in operations:
            if isinstance(command, Range) and command.revision != 0:
                if command.revision > self.revision:
                    return FUTURE
                if command.revision < self.compacted:
                    return COMPACTED
        return None

    # Evaluation of the compares in a transaction and in its nested transactions.

    def decide(self, txn: Txn) -> Any:
        succeeded = all(self.holds(compare) for compare in txn.compares)
        operations = txn.success if succeeded else txn.failure
        return succeeded, [self.decide(command) if isinstance(command, Txn) else None for command in operations]

    def holds(self, compare: Compare) -> bool:
        pairs = [pair for key, pair in self.work.items() if within(key, compare.key, compare.range_end)]
        if not pairs and compare.target == 3:
            return False
        for pair in pairs or [KeyValue(b"", 0, 0, 0, b"", 0)]:
            actual: Any = (pair.version, pair.create_revision, pair.mod_revision, pair.value, pair.lease)[
                compare.target
            ]
            given: Any = compare.value if compare.target == 3 else compare.number
            if not (actual == given, actual > given, actual < given, actual != given)[compare.relation]:
                return False
        return True

    # Execution of commands.

    def run(self, command: Any, branches: Any) -> Any:
        match command:
            case Put():
                return self.put(command)
            case DeleteRange():
                return self.delete_range(command)
            case Range():
                return self.range(command)
            case _:
                operations = command.success if branches[0] else command.failure
                results = tuple(
                    self.run(operation, nested) for operation, nested in zip(operations, branches[1], strict=True)
                )
                return ("txn", self.next, branches[0], results)

    def put(self, command: Put) -> Any:
        old, revision = self.work.get(command.key), self.revision + 1
        created, version = (revision, 0) if old is None else (old.create_revision, old.version)
        value = old.value if command.ignore_value and old is not None else command.value
        lease = old.lease if command.ignore_lease and old is not None else command.lease
        new = KeyValue(command.key, created, revision, version + 1, value, lease)
        self.work[command.key] = new
        self.done.append((revision, command.key, old, new))
        return ("put", revision, old if command.prev_kv else None)

    def delete_range(self, command: DeleteRange) -> Any:
        gone = [self.work[key] for key in sorted(self.work) if within(key, command.key, command.range_end)]
        for pair in gone:
            del self.work[pair.key]
            self.done.append((self.revision + 1, pair.key, pair, None))
        return ("delete", self.next, len(gone), tuple(gone) if command.prev_kv else ())

    def range(self, command: Range) -> Any:
        state = self.states[command.revision] if command.revision > 0 else self.work
        pairs = [state[key] for key in sorted(state) if within(key, command.key, command.range_end)]
        count = len(pairs)
        if command.count_only:
            return ("range", self.next, (), False, count)
        bounds = (
            command.min_mod_revision,
            command.max_mod_revision,
            command.min_create_revision,
            command.max_create_revision,
        )
        if command.sort_order == 0 and not any(bounds) and command.limit > 0:
            pairs = pairs[: command.limit + 1]  # Like etcd, apply the limit before sorting.
        if command.min_mod_revision:
            pairs = [pair for pair in pairs if pair.mod_revision >= command.min_mod_revision]
        if command.max_mod_revision:
            pairs = [pair for pair in pairs if pair.mod_revision <= command.max_mod_revision]
        if command.min_create_revision:
            pairs = [pair for pair in pairs if pair.create_revision >= command.min_create_revision]
        if command.max_create_revision:
            pairs = [pair for pair in pairs if pair.create_revision <= command.max_create_revision]
        names = ("key", "version", "create_revision", "mod_revision", "value")
        if command.sort_order != 0 or command.sort_target != 0:
            pairs.sort(key=lambda pair: getattr(pair, names[command.sort_target]), reverse=command.sort_order == 2)
        more = command.limit > 0 and len(pairs) > command.limit
        if more:
            pairs = pairs[: command.limit]
        if command.keys_only:
            pairs = [KeyValue(p.key, p.create_revision, p.mod_revision, p.version, b"", p.lease) for p in pairs]
        return ("range", self.next, tuple(pairs), more, count)


def malformed(command: Any) -> str | None:
    """The error of a command that is invalid in every state. None: the command is valid."""
    match command:
        case None:
            return NOT_FOUND
        case Txn():
            for compare in command.compares:
                if compare.key == b"":
                    return NO_KEY
            for operation in command.success + command.failure:
                error = malformed(operation)
                if error is not None:
                    return error
        case _ if command.key == b"":
            return NO_KEY
        case Put() if command.ignore_value and command.value != b"":
            return "etcdserver: value is provided"
        case Put() if command.ignore_lease and command.lease != 0:
            return "etcdserver: lease is provided"
        case Range() if command.sort_order not in (0, 1, 2) or command.sort_target not in (0, 1, 2, 3, 4):
            return "etcdserver: invalid sort option"
    return None


def operation_paths(operations: Any, prefix: tuple[int, ...]) -> Iterator[tuple[Any, tuple[int, ...]]]:
    """Yield each operation of a transaction with its path, which shows its place.

    The path is the operation's position in a list. In a nested transaction, the path of that transaction comes first,
    then the branch, and then the position.
    """
    for position, operation in enumerate(operations):
        path = (*prefix, position)
        if isinstance(operation, Txn):
            yield from operation_paths(operation.success, (*path, 1))
            yield from operation_paths(operation.failure, (*path, 0))
        else:
            yield operation, path


def duplicate(operations: list[tuple[Any, tuple[int, ...]]]) -> bool:
    """True if two operations change the same key. The rules are those of etcd."""
    for (one, path), (other, other_path) in combinations(operations, 2):
        split = next(position for position in range(len(path)) if path[position] != other_path[position])
        if split % 2 == 1:
            continue  # The operations are in different branches of one transaction, so only one is executed.
        if isinstance(one, Put) and isinstance(other, Put) and one.key == other.key:
            return True
        for put, delete, deleted_first in ((one, other, False), (other, one, True)):
            if isinstance(put, Put) and isinstance(delete, DeleteRange):
                both_nested = len(path) > split + 1 and len(other_path) > split + 1
                covers = put.key == delete.key if delete.range_end == b"" else delete.key <= put.key < delete.range_end
                if covers and (deleted_first or not both_nested):
                    return True
    return False


def taken_operations(txn: Txn, branches: Any) -> Iterator[Any]:
    """The operations in the branches that the transaction takes, in order."""
    for operation, nested in zip(txn.success if branches[0] else txn.failure, branches[1], strict=True):
        if isinstance(operation, Txn):
            yield from taken_operations(operation, nested)
        else:
            yield operation


def within(key: bytes, start: bytes, range_end: bytes) -> bool:
    if range_end == b"":
        return key == start
    if range_end == b"\0":
        return key >= start
    return start <= key < range_end


def plain(reply: Any) -> Any:
    """Convert a reply of the database to the form of the reference model."""
    match reply:
        case Failure():
            return reply.message
        case PutDone():
            return ("put", reply.revision, reply.previous)
        case DeleteDone():
            return ("delete", reply.revision, reply.deleted, reply.previous)
        case RangeDone():
            return ("range", reply.revision, reply.kvs, reply.more, reply.count)
        case TxnDone():
            return ("txn", reply.revision, reply.succeeded, tuple(map(plain, reply.responses)))
        case CompactDone():
            return ("compact", reply.revision)
        case LeaseGranted():
            return ("granted", reply.revision, reply.ttl)
        case LeaseRevoked():
            return ("revoked", reply.revision)
        case LeaseRenewed():
            return ("renewed", reply.revision, reply.ttls)
        case LeaseExpired():
            return ("expired", reply.revision, reply.expired)
        case LeaseTimeLeft():
            return ("life", reply.revision, reply.remaining, reply.granted, reply.keys)
    return reply
