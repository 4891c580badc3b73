"""Execution of puts, deletions and etcd's transactions on the newest versions.

A command takes the first of three ways that is open to it: in a batch with others, in the one group that owns all its
keys, or on a snapshot at the coordinator. If another transaction changes what it has read there, its next attempts lock
the keys first, so that it can't lose for ever.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database import results
from ostraka.database.commands import (
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    Reply,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import COMPACTED, LEASE_NOT_FOUND, TOO_MANY_REQUESTS
from ostraka.database.features import Feature
from ostraka.database.txn import is_read_only, txn_error
from ostraka.errors import (
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
)
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    ABORTED,
    OMITTED,
    UNDECIDED_REVISION,
    Answered,
    Changed,
    Decide,
    Execute,
    Executed,
    ExecuteIfSmall,
    ExecuteWithinLimits,
    NotMine,
    Outcome,
    Prepare,
    SessionRequest,
    Snapshot,
    Terms,
    Timestamp,
    TooManyKeys,
    Write,
    encode,
)
from ostraka.sharding.footprints import Footprint
from ostraka.sharding.groups.execution import LIMIT_ERRORS, committed_at, is_plain, plain_writes, with_revision
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.groups.registry import LEASE_FULL
from ostraka.sharding.leases import Leases, leases_of
from ostraka.sharding.read_memory import ReadMemory, Share
from ostraka.sharding.reads import (
    MAX_MOVE_PAUSE,
    MOVE_PAUSE,
    READ_CLOCK,
    fresh_snapshot,
    read,
)
from ostraka.sharding.routing import keys_of, owner_of_all, parts_of
from ostraka.sharding.steps import Ask, Pause, Work
from ostraka.sharding.tickets import expected_response, ticket_of_command
from ostraka.sharding.writes.attempts import Attempts, with_room_for
from ostraka.sharding.writes.evaluation import Evaluation, separate_deletions
from ostraka.sharding.writes.key_queues import KeyQueues

BATCH_ATTEMPTS: Final = 3
"""The number of batches that a command without comparisons tries before it runs alone."""


RESULT_LOST: Final = "the transaction was executed, but its last read could not be answered: read the data again"


class Executor:
    """Runs the commands of one coordinator."""

    def __init__(self, ledger: GroupId, attempts: Attempts, leases: Leases, memory: ReadMemory) -> None:
        self._ledger: Final = ledger
        self._attempts: Final = attempts
        self._leases: Final = leases
        self._memory: Final = memory
        self._rivals: Final = KeyQueues()  # The commands that lock first, by the range in which they had a conflict.

    def execute(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, may_batch: bool
    ) -> Work[Response | Failure]:
        """See `Coordinator.execute`."""
        if session is None and isinstance(command, Txn) and (query := _read_of_own_queue(command)):
            return self._write_then_read(command, query)
        return self._write(command, session, may_batch and session is None)

    def _write_then_read(self, command: Txn, query: Range) -> Work[Response | Failure]:
        """Commit a transaction without its last operation, and answer that read at the commit's timestamp.

        The answer is the same, but the read needs no lock. So the callers of etcd's `Mutex` have no conflicts.
        """
        done = yield from self._write(replace(command, success=command.success[:-1]), None, True, prefers_batch=True)
        if not (isinstance(done, TxnDone) and done.succeeded):
            return done
        try:
            found = yield from self._memory.run(partial(read, self._ledger, query, done.revision))
        except NotExecuted:
            raise OutcomeUnknown(RESULT_LOST) from None
        if isinstance(found, Failure):
            raise OutcomeUnknown(RESULT_LOST)
        return TxnDone(done.revision, True, (*done.responses, replace(found, revision=done.revision)))

    def _write(
        self,
        command: Put | DeleteRange | Txn,
        session: SessionRequest | None,
        may_batch: bool,
        prefers_batch: bool = False,
    ) -> Work[Response | Failure]:
        key = contended_key(command)
        result: Response | Failure | None = None
        if key:
            yield from self._attempts.queues.enter(key)
        try:
            if may_batch and (
                self._attempts.has_company(1) or (prefers_batch and self._attempts.knows(Feature.BATCHES))
            ):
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
        puts = plain_writes(command) if session is None and isinstance(command, Txn) else ()
        conflict: bytes | None = None  # The start of the range in which an attempt has failed.
        while True:
            group = None if session or puts or _needs_snapshot(command) else owner_of_all(snapshot.ranges, command)
            if puts:
                reply = yield from self._attempts.run_on_terms(snapshot, first_start, Footprint((), puts), Terms())
                if isinstance(reply, Outcome) and reply.timestamp:
                    return TxnDone(reply.timestamp, True, (PutDone(reply.timestamp),) * len(puts))
            elif conflict is not None:
                reply = yield from self._execute_in_turn(conflict, command, first_start, session)
            elif group is None:
                reply = yield from self._memory.run(
                    partial(self._execute_at_snapshot, command, first_start, session, False)
                )
            else:
                txn = self._attempts.new_txn(snapshot.timestamp)
                reply = yield from self._execute_in(group, Execute(txn, first_start, command), key)
            if isinstance(reply, Response | Failure):
                return reply
            if isinstance(reply, Changed | TooManyKeys):
                conflict = reply.range.start if isinstance(reply, Changed) else key
            if isinstance(reply, NotMine):
                yield Pause(pause)
                pause = min(2 * pause, MAX_MOVE_PAUSE)
            snapshot = yield from fresh_snapshot(self._ledger)

    def _execute_in_turn(
        self, conflict: bytes, command: Put | DeleteRange | Txn, first_start: Timestamp, session: SessionRequest | None
    ) -> Work[Reply]:
        """Run an attempt that locks first. Only one command of each node competes for the locks of a range."""
        yield from self._rivals.enter(conflict)
        try:
            locks_first = self._attempts.knows(Feature.RANGE_LOCKS)
            return (
                yield from self._memory.run(
                    partial(self._execute_at_snapshot, command, first_start, session, locks_first)
                )
            )
        finally:
            self._rivals.leave(conflict)

    def _execute_in(self, group: GroupId, execute: Execute, key: bytes) -> Work[Reply]:
        """Execute a command in the group that owns all its keys. Returns its result, or the reason to try again."""
        txn, first_start, command = execute.txn, execute.first_start, execute.command
        proposal = execute
        if isinstance(command, Put) and is_plain(command):
            if group == self._ledger:
                own = Prepare(txn, first_start, (), (Write(command.key, command.value, 0),))
                return _result(
                    PutDone(UNDECIDED_REVISION), (yield from self._attempts.decide(Decide(txn, ()), key, own))
                )
        elif separate_deletions(command) and self._attempts.knows(Feature.RANGE_LOCKS):
            proposal = ExecuteIfSmall(txn, first_start, command)
        elif self._attempts.knows(Feature.RESULT_LIMITS):
            proposal = ExecuteWithinLimits(txn, first_start, command)
        elif (yield Ask(group, execute)) in LIMIT_ERRORS:  # The group would not refuse it, and this replica may lag.
            return (yield from self._memory.run(partial(self._execute_at_snapshot, command, first_start, None, False)))
        reply = yield from self._attempts.lock(txn, first_start, group, proposal)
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
        self,
        command: Put | DeleteRange | Txn,
        first_start: Timestamp,
        session: SessionRequest | None,
        locks_first: bool,
        share: Share,
    ) -> Work[Reply]:
        """Execute a command that no data group can execute alone. Returns its result, or the reason to try again."""
        leases = yield from self._leases.alive(leases_of(command))
        snapshot = yield from fresh_snapshot(self._ledger)
        evaluation = Evaluation(self._ledger, snapshot, command, share)
        if self._attempts.knows(Feature.RANGE_LOCKS):
            yield from evaluation.delete_whole_ranges(locks_first)
        response, footprint = yield from evaluation.run(leases)
        if response == COMPACTED and not _names_revision(command):  # A compaction has overtaken the snapshot.
            return Outcome(ABORTED)
        if not (footprint.writes or footprint.deletions):
            response = response if isinstance(response, Failure) else with_revision(response, snapshot.timestamp)
            if session is None:  # A session also records this result, or a late repetition could still write.
                return response
        terms = _in_session(self._leases.terms(leases, footprint.writes), session, response)
        reevaluate = partial(_reevaluate, evaluation, leases, footprint, terms)
        txn, locks = self._attempts.new_txn(snapshot.timestamp), footprint._replace(locks_first=locks_first)
        attempt = self._attempts.run(txn, first_start, snapshot, locks, terms, b"", reevaluate)
        reply = yield from with_room_for(footprint.writes, attempt, share)
        if isinstance(reply, Answered):
            return reply.result
        if reply == LEASE_FULL and (yield from self._leases.find_room(terms)):
            return Outcome(ABORTED)
        if reply == LEASE_FULL and session is not None:  # A late repetition could find room.
            return (yield from self._leases.refuse_in_session(session, LEASE_FULL))
        return Outcome(ABORTED) if reply == LEASE_NOT_FOUND else _result(evaluation.later_result or response, reply)


def _reevaluate(
    evaluation: Evaluation, leases: tuple[int, ...], footprint: Footprint, terms: Terms
) -> Work[Terms | None]:
    response, needed = yield from evaluation.run_again(leases)
    return _in_session(terms, terms.session, response) if needed == footprint else None


def _in_session(terms: Terms, session: SessionRequest | None, response: Response | Failure) -> Terms:
    """The terms with a request of a session, and with its result unless that is too large."""
    is_stored = session is not None and len(encode(response)) <= results.MAX_STORED_RESULT_BYTES
    return replace(terms, session=session, result=response if is_stored else None)


def _read_of_own_queue(command: Txn) -> Range | None:
    """The last operation, if it reads one key of a range in which the transaction puts a key.

    A larger read could exceed the limit of results, which must refuse the transaction before its commit.
    """
    last = command.success[-1] if command.success else None
    if not (isinstance(last, Range) and last.range_end and last.limit == 1) or last.revision or txn_error(command):
        return None
    joins = any(isinstance(each, Put) and contains(keys_of(last), each.key) for each in command.success)
    return last if joins else None


def _names_revision(command: Put | DeleteRange | Txn) -> bool:
    return any(isinstance(part, Range) and part.revision for part in parts_of(command))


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


def contended_key(command: Put | DeleteRange | Txn) -> bytes:
    """The key for which a command queues on this node; empty: for none. One key is enough, since this is for speed."""
    if not isinstance(command, Txn):
        return command.key
    if command.compares:
        return command.compares[0].key
    first = command.success[0] if command.success else None
    return first.key if isinstance(first, Put) else b""
