"""Execution of puts, deletions and etcd's transactions on the newest versions.

A command takes the first of three ways that is open to it: in a batch with others, in the one group that owns all its
keys, or on a snapshot at the coordinator.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database import results
from ostraka.database.commands import (
    VERSION_12,
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    Reply,
    Response,
    Txn,
)
from ostraka.database.error_messages import LEASE_NOT_FOUND, TOO_MANY_REQUESTS
from ostraka.database.txn import is_read_only
from ostraka.errors import (
    Overloaded,
)
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    ABORTED,
    OMITTED,
    UNDECIDED_REVISION,
    Answered,
    Decide,
    Execute,
    Executed,
    ExecuteWithinLimits,
    NotMine,
    Outcome,
    Prepare,
    SessionRequest,
    Snapshot,
    Timestamp,
    Write,
    encode,
)
from ostraka.sharding.groups.execution import LIMIT_ERRORS, committed_at, is_plain, with_revision
from ostraka.sharding.groups.registry import LEASE_FULL
from ostraka.sharding.leases import Leases, leases_of
from ostraka.sharding.read_memory import ReadMemory, Share
from ostraka.sharding.reads import (
    MAX_MOVE_PAUSE,
    MOVE_PAUSE,
    READ_CLOCK,
    fresh_snapshot,
)
from ostraka.sharding.routing import owner_of_all, parts_of
from ostraka.sharding.steps import Ask, Pause, Work
from ostraka.sharding.tickets import expected_response, ticket_of_command
from ostraka.sharding.writes.attempts import Attempts, prepares, with_room_for
from ostraka.sharding.writes.evaluation import Evaluation

BATCH_ATTEMPTS: Final = 3
"""The number of batches that a command without comparisons tries before it runs alone."""


class Executor:
    """Runs the commands of one coordinator."""

    def __init__(self, ledger: GroupId, attempts: Attempts, leases: Leases, memory: ReadMemory) -> None:
        self._ledger: Final = ledger
        self._attempts: Final = attempts
        self._leases: Final = leases
        self._memory: Final = memory

    def execute(self, command: Put | DeleteRange | Txn, session: SessionRequest | None) -> Work[Response | Failure]:
        """See `Coordinator.execute`."""
        key = _contended_key(command)
        result: Response | Failure | None = None
        if key:
            yield from self._attempts.queues.enter(key)
        try:
            if session is None and self._attempts.has_company(1):
                result = yield from self._execute_in_batch(command)
            if result is None:
                result = yield from self._execute_alone(command, session, key)
            return result
        finally:
            if key:  # A session may repeat the result of another command.
                self._attempts.queues.leave(
                    key, result.revision if isinstance(result, PutDone) and session is None else 0
                )

    def _execute_in_batch(self, command: Put | DeleteRange | Txn) -> Work[Response | None]:
        """Returns None if the command was not executed."""
        for _ in range(BATCH_ATTEMPTS):
            ticket = ticket_of_command(command)
            timestamp = yield from self._attempts.batches.commit(ticket)
            if timestamp:
                return expected_response(command, timestamp)
            if ticket is None or ticket.compares:  # Probably, one of them is false.
                break
        return None

    def _execute_alone(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, key: bytes
    ) -> Work[Response | Failure]:
        """Begin new attempts until one has a result."""
        snapshot: Snapshot = yield Ask(self._ledger, READ_CLOCK)
        first_start, pause = snapshot.timestamp, MOVE_PAUSE
        while True:
            group = None if session else owner_of_all(snapshot.ranges, command)
            if group is None or _needs_snapshot(command):
                reply = yield from self._memory.run(partial(self._execute_at_snapshot, command, first_start, session))
            else:
                txn = self._attempts.new_txn(snapshot.timestamp)
                reply = yield from self._execute_in(group, Execute(txn, first_start, command), key)
            if isinstance(reply, Response | Failure):
                return reply
            if isinstance(reply, NotMine):
                yield Pause(pause)
                pause = min(2 * pause, MAX_MOVE_PAUSE)
            snapshot = yield from fresh_snapshot(self._ledger)

    def _execute_in(self, group: GroupId, execute: Execute, key: bytes) -> Work[Reply]:
        """Execute a command in the group that owns all its keys. Returns its result, or the reason to try again."""
        txn, first_start, command = execute.txn, execute.first_start, execute.command
        if isinstance(command, Put) and is_plain(command):
            if group == self._ledger:
                own = Prepare(txn, first_start, (), (Write(command.key, command.value, 0),))
                return _result(
                    PutDone(UNDECIDED_REVISION), (yield from self._attempts.decide(Decide(txn, ()), key, own))
                )
        elif self._attempts.knows(VERSION_12):
            execute = ExecuteWithinLimits(txn, first_start, command)
        elif (yield Ask(group, execute)) in LIMIT_ERRORS:  # The group would not refuse it, and this replica may lag.
            return (yield from self._memory.run(partial(self._execute_at_snapshot, command, first_start, None)))
        reply = yield from self._attempts.lock(txn, first_start, group, execute)
        if not isinstance(reply, Executed):
            return reply
        decide = Decide(txn, ((group, reply.index),))
        if reply.response.revision == OMITTED.revision:
            return (yield from self._memory.run(partial(self._decide_with_results, execute, decide, key)))
        return _result(reply.response, (yield from self._attempts.decide(decide, key)))

    def _decide_with_results(self, execute: Execute, decide: Decide, key: bytes, share: Share) -> Work[Reply]:
        """Build the results that a group has omitted, and then commit. The locks keep the keys unchanged until then."""
        found = yield Ask(decide.prepared[0][0], execute)
        try:
            if not isinstance(found, Failure):
                share.add(found.size)
        except Overloaded:
            found = TOO_MANY_REQUESTS
        if isinstance(found, Failure):
            yield from self._attempts.end(decide.txn, ABORTED, decide.prepared)
            return found if found in LIMIT_ERRORS or found == TOO_MANY_REQUESTS else Outcome(ABORTED)
        return _result(found.response, (yield from self._attempts.decide(decide, key)))

    def _execute_at_snapshot(
        self, command: Put | DeleteRange | Txn, first_start: Timestamp, session: SessionRequest | None, share: Share
    ) -> Work[Reply]:
        """Execute a command that no data group can execute alone. Returns its result, or the reason to try again."""
        leases = yield from self._leases.alive(leases_of(command))
        snapshot = yield from fresh_snapshot(self._ledger)
        response, writes, read = yield from Evaluation(self._ledger, snapshot, command, share).run(leases)
        if not writes:
            response = response if isinstance(response, Failure) else with_revision(response, snapshot.timestamp)
            if session is None:  # A session also records this result, or a late repetition could still write.
                return response
            read = ()
        is_stored = session is not None and len(encode(response)) <= results.MAX_STORED_RESULT_BYTES
        terms = replace(self._leases.terms(leases, writes), session=session, result=response if is_stored else None)
        txn = self._attempts.new_txn(snapshot.timestamp)
        attempt = self._attempts.run(txn, first_start, prepares(snapshot, txn, first_start, read, writes), b"", terms)
        reply = yield from with_room_for(writes, attempt, share)
        if isinstance(reply, Answered):
            return reply.result
        if reply == LEASE_FULL and (yield from self._leases.find_room(terms)):
            return Outcome(ABORTED)
        if reply == LEASE_FULL and session is not None:  # A late repetition could find room.
            return (yield from self._leases.refuse_in_session(session, LEASE_FULL))
        return Outcome(ABORTED) if reply == LEASE_NOT_FOUND else _result(response, reply)


def _result(response: Response | Failure, reply: Reply) -> Reply:
    """The response with its revision if the ledger's reply is a commit; otherwise this reply."""
    if not (isinstance(reply, Outcome) and reply.timestamp):
        return reply
    return response if isinstance(response, Failure) else committed_at(response, reply.timestamp)


def _needs_snapshot(command: Put | DeleteRange | Txn) -> bool:
    """True if a command only reads, or depends on what only the ledger knows: leases, or the newest revision."""
    for part in parts_of(command):
        if (isinstance(part, Put) and part.lease) or (isinstance(part, Range) and part.revision):
            return True
    return isinstance(command, Txn) and is_read_only(command)


def _contended_key(command: Put | DeleteRange | Txn) -> bytes:
    """The key for which a command queues on this node; empty: for none. One key is enough, since this is for speed."""
    if not isinstance(command, Txn):
        return command.key
    if command.compares:
        return command.compares[0].key
    first = command.success[0] if command.success else None
    return first.key if isinstance(first, Put) else b""
