"""A workload of all requests of etcd's KV service: puts, deletions, transactions, compactions and reads.

`replay` checks the content of every reply. This module checks the number of executions: one for an answered request,
none for a refused one, at most one for any other. It also checks that no reply shows an older state than a reply
that arrived before the request. Together this proves strict serializability, since all writes have one order, and each
read has a revision in this order.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from ostraka.database import commands
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.model.ids import Duration, Instant, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.registers import Attempt, Client, ClientOperation, Registers

KEYS: Final = (b"k", b"k\0", b"ka", b"kb", b"l", b"m")
RANGE_ENDS: Final = (b"", b"kz", b"l\0", b"\0")


class DatabaseOperation(ClientOperation):
    """A client's operation that consists of a database command."""

    def __init__(self, client: Client, command: Any, write: bool, known_revision: int, now: Instant) -> None:
        super().__init__(client, 0, write, None, now)
        self.command: Final[Any] = command
        self.known_revision: Final = known_revision  # The highest revision in any reply before the call.
        self.serializable = False  # True: the read may return a stale state.

    @property
    def description(self) -> str:
        return f"{type(self.command).__name__} {self.number or ''}".strip()


class Transactions(Registers):
    """The workload of KV requests. Its clients wait, time out and retry like those of `Registers`."""

    def __init__(self, world: Simulation, rng: Rng, clients: int, pause: Duration) -> None:
        super().__init__(world, rng, clients, len(KEYS), 1, pause)
        self._known_revision = 1
        self._numbers = 0  # Count of requests without a session. Only the oracle uses their numbers.

    # Operations.

    def _new_operation(self, client: Client) -> ClientOperation:
        now, rng = self._world.now, self._rng
        if client.uses_session and not client.session:
            return ClientOperation(client, None, True, None, now)
        operation = self._new_database_operation(client)
        operation.epoch = self._world.epoch
        operation.serializable = not operation.write and roll(rng, 4) == 0
        if operation.write and client.session:
            client.requests += 1
            operation.number = client.requests
        elif operation.write:
            self._numbers += 1
            operation.number = self._numbers
        return operation

    def _new_database_operation(self, client: Client) -> DatabaseOperation:
        write = roll(self._rng, 3) > 0
        return DatabaseOperation(
            client, self._command() if write else self._read_command(), write, self._known_revision, self._world.now
        )

    def _command(self) -> commands.Command:
        draw = roll(self._rng, 20)
        if draw < 6:
            return self._put()
        if draw < 8:
            return commands.DeleteRange(self._key(), self._range_end(), roll(self._rng, 2) == 0)
        if draw < 9:
            return commands.Compact(max(0, self._known_revision - roll(self._rng, 12)))
        return self._range() if draw < 10 else self._txn(2)

    def _read_command(self) -> commands.Command:
        if roll(self._rng, 3):
            return self._range()
        success = tuple(self._range() for _ in range(roll(self._rng, 3)))
        return commands.Txn((self._compare(),), success, (self._range(),))

    def _key(self) -> bytes:
        return KEYS[roll(self._rng, len(KEYS))]

    def _range_end(self) -> bytes:
        return RANGE_ENDS[roll(self._rng, len(RANGE_ENDS))] if roll(self._rng, 2) else b""

    def _put(self) -> commands.Put:
        keeps_value = roll(self._rng, 12) == 0  # True: the put keeps the current value.
        value = b"" if keeps_value else b"%d" % roll(self._rng, 100)
        return commands.Put(self._key(), value, 0, roll(self._rng, 2) == 0, keeps_value, roll(self._rng, 12) == 0)

    def _range(self) -> commands.Range:
        rng = self._rng
        revision = max(0, self._known_revision + 2 - roll(rng, 20)) if roll(rng, 3) == 0 else 0
        order, target = (roll(rng, 3), roll(rng, 4)) if roll(rng, 4) == 0 else (0, 0)
        return commands.Range(self._key(), self._range_end(), roll(rng, 4), revision, order, target)

    def _compare(self) -> commands.Compare:
        rng = self._rng
        target, relation = roll(rng, 4), roll(rng, 4)
        number = (roll(rng, 4), max(0, self._known_revision - roll(rng, 8)))[target in (1, 2)]
        return commands.Compare(self._key(), self._range_end(), target, relation, number, b"%d" % roll(rng, 100))

    def _txn(self, depth: int) -> commands.Txn:
        rng = self._rng
        compares = tuple(self._compare() for _ in range(roll(rng, 3)))
        return commands.Txn(compares, self._operations(1 + roll(rng, 3), depth), self._operations(roll(rng, 3), depth))

    def _operations(self, count: int, depth: int) -> tuple[commands.Operation, ...]:
        return tuple(self._operation(depth) for _ in range(count))

    def _operation(self, depth: int) -> commands.Operation:
        draw = roll(self._rng, 10)
        if draw < 4:
            return self._put()
        if draw < 6:
            return commands.DeleteRange(self._key(), self._range_end())
        return self._range() if draw < 8 or not depth else self._txn(depth - 1)

    # Requests and replies.

    def _send(self, attempt: Attempt) -> None:
        operation = attempt.operation
        if not isinstance(operation, DatabaseOperation):
            super()._send(attempt)
            return
        group = self._group(attempt)
        if operation.write:
            acked = operation.number - 1 if operation.client.session else 0
            request = Request(
                self._encoded(attempt, operation.command), operation.client.session, operation.number, acked
            )
            self._world.trace.proposed(attempt.call, request)
            self._world.oracle.effects.propose(group, request, partial(self._executed, attempt))
        elif operation.serializable:
            self._query(attempt, operation.command)
            self._note_reply(attempt, None)
        else:
            group.read_index(partial(self._read_index_ready, attempt))

    def _executed(self, attempt: Attempt, reply: bytes | None, error: OstrakaError | None) -> None:
        """Check that the reply to a request is the result of its execution."""
        operation = attempt.operation
        if not isinstance(operation, DatabaseOperation):
            super()._executed(attempt, reply, error)
            return
        assert (reply is None) != (error is None), (
            f"{attempt}: got {reply!r} and {error!r}, but exactly one must be None"
        )
        name = (operation.client.session, operation.number)
        if reply is not None:
            done = self._decoded(name, reply)
            if isinstance(done, commands.Failure) and done.outcome_unknown and operation.answered is not None:
                # This attempt is late: the client has received the reply to another attempt.
                error = OutcomeUnknown(done.message)
            else:
                executed = self._world.oracle.replay.executed.get(name)
                assert executed == reply, f"{attempt}: answered {reply!r}, but the result was {executed!r}"
                self._served(attempt, operation, done)
        self._note_reply(attempt, error)

    def _group(self, attempt: Attempt) -> Group:
        group = self._world.members[attempt.node].group
        assert group is not None, "called in a turn of its process"
        return group

    def _query(self, attempt: Attempt, command: Any) -> None:
        """Read from the node's state. The oracle checks the reply."""
        group = self._group(attempt)
        group.query(command)
        self._world.trace.has_read(attempt.call, group.applied)

    def _encoded(self, attempt: Attempt, command: Any) -> bytes:
        return commands.encode(command)

    def _decoded(self, name: tuple[int, int], reply: bytes) -> Any:
        """Decode the reply to a request. `name` is the session and the number of the request."""
        return commands.decode_reply(reply)

    def _served(self, attempt: Attempt, operation: DatabaseOperation, done: Any) -> None:
        """Check that replies never go back to an earlier revision."""
        counts = self._world.counts
        counts[done.message if isinstance(done, commands.Failure) else type(done).__name__] += 1
        if not isinstance(done, commands.Failure):
            assert done.revision >= operation.known_revision, (
                f"{attempt}: answered at revision {done.revision}, after an answer at {operation.known_revision}"
            )
            self._known_revision = max(self._known_revision, done.revision)
        self.served[attempt.node] = self.served.get(attempt.node, 0) + 1

    def _read_index_ready(self, attempt: Attempt, error: OstrakaError | None) -> None:
        """Check that a linearizable read sees all writes that were answered before it began."""
        operation = attempt.operation
        assert isinstance(operation, DatabaseOperation)
        if error is None:
            revision = self._world.oracle.replay.revision_at(self._group(attempt).applied)
            assert revision >= operation.known_revision, (
                f"{attempt}: reads revision {revision}, after an answer at {operation.known_revision}"
            )
            self._query(attempt, operation.command)
            self._known_revision = max(self._known_revision, revision)
            if operation.epoch < self._world.epoch:
                self._world.counts["a read across a change of leader"] += 1
        self._note_reply(attempt, error)

    def _continue_client(self, attempt: Attempt) -> None:
        operation = attempt.operation
        retry = (
            operation.client.session
            and isinstance(operation, DatabaseOperation)
            and operation.write
            and operation.answered is None
        )
        self._schedule_next(operation.client, operation if retry else None)

    # Methods that the oracle and the world call.

    def applied(self, outcome: Outcome) -> None:
        """Do nothing: the oracle has already checked the entry."""

    def verdict(self) -> None:
        """Do nothing: each reply was checked when it arrived."""
