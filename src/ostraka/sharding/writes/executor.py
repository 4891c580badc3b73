"""Execution of puts, deletions and etcd's transactions on the newest versions.

A small command commits in one of the `batches`. Any other takes the general way: evaluate, lock, decide. If another
transaction changes what it has read, its next attempts wait for their turn before they read. Without wait queues, they
lock the keys first.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import (
    DeleteRange,
    Failure,
    Operation,
    Put,
    Range,
    Reply,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import COMPACTED, LEASE_NOT_FOUND
from ostraka.database.features import Feature
from ostraka.database.mvcc import range_error
from ostraka.database.txn import txn_error
from ostraka.errors import (
    NotExecuted,
    OutcomeUnknown,
)
from ostraka.model.ids import GroupId
from ostraka.model.refusal_texts import RESULT_LOST
from ostraka.sharding.commands import (
    ABORTED,
    Answered,
    Outcome,
    SessionRequest,
    Snapshot,
    Terms,
)
from ostraka.sharding.footprints import Footprint
from ostraka.sharding.groups.execution import as_txn, committed_at, is_plain, with_revision
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.groups.registry import LEASE_FULL
from ostraka.sharding.leases import Leases, in_session, leases_of
from ostraka.sharding.queuing import Retries
from ostraka.sharding.read_memory import ReadMemory, Share
from ostraka.sharding.reads import (
    READ_CLOCK,
    at_known_snapshot,
    fresh_snapshot,
    read,
)
from ostraka.sharding.routing import keys_of, parts_of
from ostraka.sharding.steps import RunQuery, Work
from ostraka.sharding.tickets import Ticket, ticket_of
from ostraka.sharding.writes.attempts import Attempts, with_capacity_for
from ostraka.sharding.writes.evaluation import Evaluation
from ostraka.sharding.writes.small_ranges import ticket_with_ranges

READ_INTERRUPTED: Final = "the transaction was executed, but this node has failed to answer its last read"
"""A retry in the same session may still get the result. After `RESULT_LOST`, none can."""


class Executor:
    """Runs the commands of one coordinator."""

    def __init__(self, ledger: GroupId, attempts: Attempts, leases: Leases, memory: ReadMemory) -> None:
        self._ledger: Final = ledger
        self._attempts: Final = attempts
        self._leases: Final = leases
        self._memory: Final = memory

    def execute(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, ticket: Ticket | None
    ) -> Work[Response | Failure]:
        """See `Coordinator.execute`."""
        if isinstance(command, Txn) and (shortened := _without_last_reads(command)) is not command:
            return self._write_then_read(command, shortened, session)
        return self._write(command, session, ticket)

    def query(self, command: Txn, share: Share) -> Work[Response | Failure]:
        """See `Coordinator.query`."""
        oldest = max([part.revision for part in parts_of(command) if isinstance(part, Range)], default=0)
        done = yield from at_known_snapshot(self._ledger, oldest, partial(self._query_at, command, share), share)
        if done == COMPACTED and not oldest:  # A compaction has overtaken the snapshot.
            return (yield from self._write(command, None, None))
        return done

    def _query_at(self, command: Txn, share: Share, snapshot: Snapshot) -> Work[Response | Failure]:
        response, _ = yield from Evaluation(self._ledger, snapshot, command, share).run()
        return response if isinstance(response, Failure) else with_revision(response, snapshot.timestamp)

    def _write_then_read(
        self, command: Txn, shortened: Txn, session: SessionRequest | None
    ) -> Work[Response | Failure]:
        """Commit a transaction without its last reads, and answer those at the commit's timestamp.

        The results are the same, but need no locks. So the callers of etcd's `Mutex` have no conflicts, and a count
        does not read its keys. A session stores the reply without these reads, so a retry repeats them.
        """
        # An older member would answer a retry with the stored reply as it is.
        may_shorten = session is None or self._attempts.knows(Feature.LAST_READS_IN_SESSIONS)
        done = yield from self._write(shortened if may_shorten else command, session, None)
        if not isinstance(done, TxnDone):
            return done
        responses = list(done.responses)
        for query in missing_reads(command, done):
            assert isinstance(query, Range), "only reads were left out"
            try:
                result = yield from self._memory.run(partial(read, self._ledger, query, done.revision))
            except NotExecuted:
                raise OutcomeUnknown(READ_INTERRUPTED) from None
            if isinstance(result, Failure):
                raise OutcomeUnknown(RESULT_LOST)
            responses.append(replace(result, revision=done.revision))
        return TxnDone(done.revision, done.succeeded, tuple(responses))

    def _write(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, ticket: Ticket | None
    ) -> Work[Response | Failure]:
        attempt = partial(self._attempt_in_turn, command, session)
        ticket = ticket or ticket_of(command, session)
        if ticket is None and isinstance(command, Txn) and self._attempts.knows(Feature.RANGES_IN_BATCHES):
            ticket = yield from ticket_with_ranges(self._ledger, command, session)
        done = yield from self._attempts.repeat(ticket, attempt)
        assert isinstance(done, Response | Failure), f"a command has ended with {done}"
        return done

    def _attempt_in_turn(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, retries: Retries
    ) -> Work[Reply]:
        """Only one command of each node competes for the locks of a key, or of the range of its last conflict."""
        key = _contended_key(command) if retries.conflict is None else retries.conflict
        if key is not None:
            yield from self._attempts.queues.enter(key)
        try:
            return (yield from self._memory.run(partial(self._attempt, command, session, retries)))
        finally:
            if key is not None:
                self._attempts.queues.leave(key)

    def _attempt(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None, retries: Retries, share: Share
    ) -> Work[Reply]:
        """Evaluate a command on a snapshot, lock, and decide. Returns its result, or the reason to try again."""
        known: Snapshot | None = None
        if retries.refusal is None and _only_puts(command):  # It reads nothing, so it needs no fresh snapshot.
            known = yield RunQuery(self._ledger, READ_CLOCK)
        leases = yield from self._leases.alive(leases_of(command) if known is None else ())
        yield from self._attempts.await_turn(retries, command)
        is_unprotected = retries.conflict is not None and retries.turn is None
        locks_first = is_unprotected and self._attempts.knows(Feature.RANGE_LOCKS)
        snapshot = known or (yield from fresh_snapshot(self._ledger))
        retries.first_start = retries.first_start or snapshot.timestamp
        evaluation = Evaluation(self._ledger, snapshot, command, share)
        if known is None and self._attempts.knows(Feature.RANGE_LOCKS):
            yield from evaluation.delete_whole_ranges(locks_first)
        response, footprint = yield from evaluation.run(leases)
        if response == COMPACTED and not _names_revision(command):  # A compaction has overtaken the snapshot.
            return Outcome(ABORTED)
        if not (footprint.writes or footprint.deletions):
            response = response if isinstance(response, Failure) else with_revision(response, snapshot.timestamp)
            if session is None:  # A session also records this result, or a late repetition could still write.
                return response
        terms = in_session(self._leases.terms(leases, footprint.writes), session, response)
        reevaluate = partial(_reevaluate, evaluation, leases, footprint, terms)
        txn = self._attempts.queuing.new_txn(snapshot.timestamp, retries.turn)
        locks = footprint._replace(locks_first=locks_first)
        attempt = self._attempts.run(txn, retries, snapshot, locks, terms, b"", reevaluate)
        reply = yield from with_capacity_for(footprint.writes, attempt, share)
        if isinstance(reply, Answered):
            return reply.result
        if reply == LEASE_FULL and (yield from self._leases.find_capacity(terms)):
            return Outcome(ABORTED)
        if reply == LEASE_FULL and session is not None:  # A late repetition could find space.
            return (yield from self._leases.refuse_in_session(session, LEASE_FULL))
        return Outcome(ABORTED) if reply == LEASE_NOT_FOUND else _result(evaluation.later_result or response, reply)


def _reevaluate(
    evaluation: Evaluation, leases: tuple[int, ...], footprint: Footprint, terms: Terms
) -> Work[Terms | None]:
    response, needed = yield from evaluation.run_again(leases)
    return in_session(terms, terms.session, response) if needed == footprint else None


def missing_reads(command: Txn, done: TxnDone) -> tuple[Operation | None, ...]:
    """The last reads of a command, if its result was made without them. A stored result may be another command's."""
    shortened = _without_last_reads(command)
    whole, executed = (command.success, shortened.success) if done.succeeded else (command.failure, shortened.failure)
    return whole[len(executed) :] if len(done.responses) == len(executed) else ()


def _without_last_reads(command: Txn) -> Txn:
    """The command without the reads that can follow its commit; the same object if it has none."""
    success = command.success[:-1] if _read_of_own_queue(command) else _without_final_counts(command.success)
    failure = _without_final_counts(command.failure)
    is_shorter = len(success) + len(failure) < len(command.success) + len(command.failure)
    return Txn(command.compares, success, failure) if is_shorter else command


def _without_final_counts(branch: tuple[Operation | None, ...]) -> tuple[Operation | None, ...]:
    """A branch without the counts of ranges at its end, if they follow a put."""
    for end in range(len(branch), 0, -1):
        last = branch[end - 1]
        if not (isinstance(last, Range) and last.count_only and last.range_end) or last.revision or range_error(last):
            return branch[:end] if isinstance(last, Put) else branch
    return branch


def _read_of_own_queue(command: Txn) -> Range | None:
    """The last operation, if it reads one key of a range in which the transaction puts a key.

    A larger read could exceed the limit of results, which must refuse the transaction before its commit.
    """
    last = command.success[-1] if command.success else None
    if not (isinstance(last, Range) and last.range_end and last.limit == 1) or last.revision or txn_error(command):
        return None
    joins = any(isinstance(operation, Put) and contains(keys_of(last), operation.key) for operation in command.success)
    return last if joins else None


def _only_puts(command: Put | DeleteRange | Txn) -> bool:
    txn = as_txn(command)
    return (
        bool(txn.success)
        and not txn.compares
        and all(isinstance(operation, Put) and is_plain(operation) for operation in txn.success)
    )


def _names_revision(command: Put | DeleteRange | Txn) -> bool:
    return any(isinstance(part, Range) and part.revision for part in parts_of(command))


def _result(response: Response | Failure, reply: Reply) -> Reply:
    """The response with its revision if the ledger's reply is a commit; otherwise this reply."""
    if not (isinstance(reply, Outcome) and reply.timestamp):
        return reply
    return response if isinstance(response, Failure) else committed_at(response, reply.timestamp)


def _contended_key(command: Put | DeleteRange | Txn) -> bytes | None:
    """The key for which a command queues on this node, if any. One key is enough, since this is for speed."""
    if not isinstance(command, Txn):
        return command.key
    if command.compares:
        return command.compares[0].key
    return next((operation.key for operation in command.success if isinstance(operation, Put)), None)
