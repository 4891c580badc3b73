"""The coordinator of transactions over several groups: two-phase commit with a ledger.

A transaction first locks its keys in all groups that own them. Then the ledger commits the transaction, and assigns its
timestamp. After that, the client gets its answer, and the groups turn the writes into versions. If the ledger also has
keys, it does these steps for them at once. Small transactions that run at the same time share the steps: see `batches`.

A coordinator has no state that other nodes need. If it crashes, they complete or abort its transactions: see
`recovery`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple, TypeVar

from ostraka.database import results
from ostraka.database.commands import (
    COMMAND_VERSION,
    VERSION_12,
    CompactDone,
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    RangeDone,
    Reply,
    Response,
    Txn,
)
from ostraka.database.error_messages import COMPACTED, LEASE_NOT_FOUND, TOO_MANY_REQUESTS
from ostraka.database.mvcc import OPEN_END
from ostraka.database.txn import is_read_only
from ostraka.errors import (
    Conflict,
    FutureRevision,
    LeaseNotFound,
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
    Refused,
    TimedOut,
)
from ostraka.model.ids import GroupId, Index, Instant, NodeId
from ostraka.sharding import reads
from ostraka.sharding.balancing import Balancer
from ostraka.sharding.batches import UNDECIDED, Batches
from ostraka.sharding.cleanup import Cleanup, compact
from ostraka.sharding.commands import (
    ABORTED,
    OMITTED,
    RESERVER,
    Abort,
    AbortRequest,
    AddGroup,
    Answered,
    BeginMove,
    Busy,
    Changed,
    Decide,
    DecideOnTerms,
    EndMove,
    Execute,
    Executed,
    ExecutedBefore,
    ExecuteWithinLimits,
    Floor,
    Forgotten,
    KeyRange,
    Leased,
    Merge,
    NotMine,
    Outcome,
    Prepare,
    PrepareAndDecide,
    Prepared,
    RangeChanged,
    ReadOutcomes,
    ReadRequest,
    Resolve,
    SessionRequest,
    Snapshot,
    Split,
    Terms,
    Timestamp,
    TooLate,
    TxnId,
    Value,
    Write,
    encode,
)
from ostraka.sharding.evaluation import Evaluation
from ostraka.sharding.groups import overlay
from ostraka.sharding.groups.execution import LIMIT_ERRORS, committed_at, is_plain, with_revision
from ostraka.sharding.groups.locks import is_one_key, merged, range_of
from ostraka.sharding.groups.registry import LEASE_FULL
from ostraka.sharding.groups.sorted_keys import SortedKeys
from ostraka.sharding.key_queues import KeyQueues
from ostraka.sharding.leases import Leases, leases_of, sizes_of
from ostraka.sharding.moves import Moves
from ostraka.sharding.read_memory import ReadMemory, Share
from ostraka.sharding.reads import (
    MAX_MOVE_PAUSE,
    MOVE_PAUSE,
    RANGE_TOO_LARGE,
    READ_CLOCK,
    fresh_snapshot,
    read_snapshot,
    snapshot_since,
)
from ostraka.sharding.recovery import propose, recover, wait_for_holder
from ostraka.sharding.routing import owner_of_all, parts_by_owner, parts_of
from ostraka.sharding.steps import Ask, Pause, Propose, ReadIndex, Start, Together, Work
from ostraka.sharding.tickets import expected_response, ticket_of_command, ticket_of_commit

T = TypeVar("T")

WRITE_MEMORY_FACTOR: Final = 8
"""The factor by which writes count towards the memory of requests, since each step makes copies of them."""

BATCH_ATTEMPTS: Final = 3
"""The number of batches that a command without comparisons tries before it runs alone."""

CAUTIOUS_ATTEMPTS: Final = 16
"""After a refused attempt, this number of attempts first ask the local replicas if they would be refused, too."""


class Committed(NamedTuple):
    """The result of an interactive transaction."""

    timestamp: Timestamp


class Coordinator:
    """Runs the requests that one node has received for a sharded keyspace. Its functions are works: see `steps`."""

    def __init__(
        self,
        ledger: GroupId,
        data: Sequence[GroupId],
        node: NodeId,
        life: int,
        version: Callable[[], int] = lambda: COMMAND_VERSION,
        memory: ReadMemory | None = None,
        now: Callable[[], Instant] = lambda: 0,
    ) -> None:
        """`life`: a new random number at each start of the node. `version`: the cluster's command version."""
        self._version: Final = version
        self.ledger: Final = ledger
        self.data = tuple(data)  # The groups that this node knows. The ledger may know more, or fewer.
        self._node: Final = node
        self._life: Final = life
        self._number = 0
        self._is_upgraded = False
        self._queues: Final = KeyQueues()
        self._batches: Final = Batches(ledger, self._new_txn, now)
        self.leases: Final = Leases(ledger, self._attempt_on_terms)
        self._memory: Final = memory or ReadMemory()
        self._cautious = 0  # The number of the next attempts that ask first: see `CAUTIOUS_ATTEMPTS`.
        self._cleanup: Final = Cleanup(ledger)
        self._moves: Final = Moves(ledger)
        self._balancer: Final = Balancer(ledger)
        self.ending_reservations: Final[dict[bytes, Resolve]] = {}  # The ledger's, by the request that commits.
        self._ended: Final[dict[GroupId, list[tuple[TxnId, Timestamp]]]] = {}  # Outcomes to be sent after this turn.

    def is_upgraded(self) -> bool:
        """True if all nodes know command version 12. Batches, leases and sessions need it."""
        self._is_upgraded = self._is_upgraded or self._version() >= VERSION_12
        return self._is_upgraded

    # ---- Reads -------------------------------------------------------------------------------------------------------

    def snapshot(self) -> Work[Snapshot]:
        """The newest snapshot. It includes all transactions whose clients had an answer before this call."""
        return reads.fresh_snapshot(self.ledger)

    def read(self, query: Range, at: Timestamp = 0, counts: bool = True) -> Work[RangeDone | Failure]:
        """Answer a range query. `at`: read at this timestamp; 0: at `query.revision`, or the newest versions.

        With `at`, the read needs no other member, unless this node lags behind. Without `counts`, it ends at the
        limit, and its count may be too low.
        """
        return self._memory.run(partial(reads.read, self.ledger, query, at, counts=counts))

    def complete_snapshot(self) -> Work[Snapshot]:
        """A fresh snapshot, as soon as this node's replicas have all of its versions. A backup needs this."""
        return reads.complete_snapshot(self.ledger)

    # ---- Writes ------------------------------------------------------------------------------------------------------

    def execute(
        self, command: Put | DeleteRange | Txn, session: SessionRequest | None = None
    ) -> Work[Response | Failure]:
        """Execute a command on the newest versions. `session`: if this request was executed before, return its result.

        Raises NotExecuted if that is not possible now, and OutcomeUnknown if it may have been executed.
        """
        key, written = _contended_key(command), 0
        if key:
            yield from self._queues.enter(key)
        try:
            for _ in range(BATCH_ATTEMPTS if session is None and self._has_company(1) else 0):
                ticket = ticket_of_command(command)
                timestamp = yield from self._batches.commit(ticket)
                if timestamp:
                    written = timestamp if isinstance(command, Put) else 0
                    return expected_response(command, timestamp)
                if ticket is None or ticket.compares:  # Probably, one of them is false.
                    break
            snapshot: Snapshot = yield Ask(self.ledger, READ_CLOCK)
            first_start, pause = snapshot.timestamp, MOVE_PAUSE
            while True:
                group = None if session else owner_of_all(snapshot.ranges, command)
                if group is None or _needs_snapshot(command):
                    reply = yield from self._memory.run(
                        partial(self._execute_at_snapshot, command, first_start, session)
                    )
                elif group == self.ledger and isinstance(command, Put) and is_plain(command):
                    txn = self._new_txn(snapshot.timestamp)
                    own = Prepare(txn, first_start, (), (Write(command.key, command.value, 0),))
                    reply = yield from self._decide(Decide(txn, ()), key, own)
                    if isinstance(reply, Outcome) and reply.timestamp:
                        written = reply.timestamp
                        return PutDone(written)
                else:
                    txn = self._new_txn(snapshot.timestamp)
                    reply = yield from self._execute_in(group, Execute(txn, first_start, command), key)
                    if isinstance(reply, PutDone):
                        written = reply.revision
                if isinstance(reply, Response | Failure):
                    return reply
                if isinstance(reply, NotMine):
                    yield Pause(pause)
                    pause = min(2 * pause, MAX_MOVE_PAUSE)
                snapshot = yield from fresh_snapshot(self.ledger)
        finally:
            if key:
                self._queues.leave(key, written)

    def _has_company(self, own_keys: int) -> bool:
        """True if a request should try a batch, because this node is writing other keys than the request's own."""
        return self._batches.is_busy or (len(self._queues) > own_keys and self.is_upgraded())

    def _execute_in(self, group: GroupId, execute: Execute, key: bytes) -> Work[Reply]:
        """Execute a command in the group that owns all its keys. Returns its result, or the reason to try again."""
        txn, first_start, command = execute.txn, execute.first_start, execute.command
        if isinstance(command, Put) and is_plain(command):
            pass  # Its size is that of the request.
        elif self.is_upgraded():
            execute = ExecuteWithinLimits(txn, first_start, command)
        elif (yield Ask(group, execute)) in LIMIT_ERRORS:  # The group would not refuse it, and this replica may lag.
            return (yield from self._memory.run(partial(self._execute_at_snapshot, command, first_start, None)))
        reply = yield from self._lock(txn, first_start, group, execute)
        if not isinstance(reply, Executed):
            return reply
        decide = Decide(txn, ((group, reply.index),))
        if reply.response.revision == OMITTED.revision:
            return (yield from self._memory.run(partial(self._decide_with_results, execute, decide, key)))
        return _result(reply.response, (yield from self._decide(decide, key)))

    def _decide_with_results(self, execute: Execute, decide: Decide, key: bytes, share: Share) -> Work[Reply]:
        """Build the results that a group has omitted, and then commit. The locks keep the keys unchanged until then."""
        found = yield Ask(decide.prepared[0][0], execute)
        try:
            if not isinstance(found, Failure):
                share.add(found.size)
        except Overloaded:
            found = TOO_MANY_REQUESTS
        if isinstance(found, Failure):
            yield from self._end(decide.txn, ABORTED, decide.prepared)
            return found if found in LIMIT_ERRORS or found == TOO_MANY_REQUESTS else Outcome(ABORTED)
        return _result(found.response, (yield from self._decide(decide, key)))

    def _execute_at_snapshot(
        self, command: Put | DeleteRange | Txn, first_start: Timestamp, session: SessionRequest | None, share: Share
    ) -> Work[Reply]:
        """Execute a command that no data group can execute alone. Returns its result, or the reason to try again."""
        leases = yield from self.leases.alive(leases_of(command))
        snapshot = yield from fresh_snapshot(self.ledger)
        response, writes, read = yield from Evaluation(self.ledger, snapshot, command, share).run(leases)
        if not writes:
            response = response if isinstance(response, Failure) else with_revision(response, snapshot.timestamp)
            if session is None:  # A session also records this result, or a late repetition could still write.
                return response
            read = ()
        is_stored = session is not None and len(encode(response)) <= results.MAX_STORED_RESULT_BYTES
        terms = Terms(leases, session=session, result=response if is_stored else None, sizes=sizes_of(leases, writes))
        txn = self._new_txn(snapshot.timestamp)
        attempt = self._attempt(txn, first_start, _prepares(snapshot, txn, first_start, read, writes), b"", terms)
        reply = yield from _with_room_for(writes, attempt, share)
        if isinstance(reply, Answered):
            return reply.result
        if reply == LEASE_FULL and (yield from self.leases.find_room(terms)):
            return Outcome(ABORTED)
        if reply == LEASE_FULL and session is not None:  # A late repetition could find room.
            return (yield from self.leases.refuse_in_session(session, LEASE_FULL))
        return Outcome(ABORTED) if reply == LEASE_NOT_FOUND else _result(response, reply)

    def commit(
        self,
        start: Timestamp,
        reads: Iterable[KeyRange],
        writes: Iterable[Write | DeleteRange],
        request: bytes,
        first_start: Timestamp = 0,
        is_reserved: bool = False,
    ) -> Work[Committed]:
        """Commit an interactive transaction that has read these ranges at `start`, if they are unchanged.

        `start`: 0 if nothing was read. The last write of a key counts, and `Write.sub` is not used. `request`: a random
        id. The client may repeat the call with it after OutcomeUnknown, and the transaction is executed only once. If
        `start` is 0, the client may repeat the call only for an hour, since the call does not show its age.
        `first_start`: the start of the client's first attempt, if this one follows an attempt that had a conflict.

        `is_reserved`: the transaction has a reservation. Other transactions wait for its end, so it must not queue
        behind them: see `reservations`.

        Raises Conflict if no call with this id and start has executed the transaction, and none ever will. Raises
        OutcomeUnknown if it may have been executed. Other errors say that this call has not executed it; earlier calls
        with the same id may have.
        """
        snapshot = yield from snapshot_since(self.ledger, start)
        if start > snapshot.timestamp:
            raise FutureRevision(f"no transaction can have begun at revision {start}: it does not exist yet")
        listed = tuple(writes)
        while True:
            try:
                return (yield from self._commit_at(snapshot, start, reads, listed, request, first_start, is_reserved))
            except Conflict as conflict:
                # Without reads, each call chooses its own start. So an earlier call may still commit at another one.
                if start:
                    raise conflict
            except LeaseNotFound as missing:
                if not start:
                    raise missing
                break  # An earlier call could still commit, once a lease with this id is granted.
            snapshot = yield from fresh_snapshot(self.ledger)
        return (yield from self._earlier_result(request, start, min(first_start or start, start), LEASE_NOT_FOUND))

    def _commit_at(
        self,
        snapshot: Snapshot,
        read_at: Timestamp,
        reads: Iterable[KeyRange],
        writes: Sequence[Write | DeleteRange],
        request: bytes,
        first_start: Timestamp,
        is_reserved: bool,
    ) -> Work[Committed]:
        """Commit a transaction that began at `read_at`; 0: at the snapshot's timestamp. See `commit`."""
        start = read_at or snapshot.timestamp
        first_start = min(first_start or start, start)  # The ledger would never forget a request from the future.
        locked = dict.fromkeys(reads)
        values = yield from self._last_writes(snapshot, start, writes, locked)
        if values == COMPACTED:
            return (yield from self._earlier_result(request, start, first_start, TooLate()))
        if isinstance(values, Failure):
            raise Refused(values.message)
        if not values and (read_at or not writes):  # A range that is empty in an old snapshot may have keys by now.
            return Committed(start)  # All that it has read is from one snapshot.
        entered: list[bytes] = []
        timestamp: Timestamp = 0
        try:
            # All transactions use the same order, so there is no deadlock.
            for key in () if is_reserved else sorted(values):
                written = yield from self._queues.enter(key)
                entered.append(key)
                if written > start and range_of(key) in locked:
                    yield ReadIndex(self.ledger)
                    return (yield from self._earlier_result(request, start, first_start, Changed(range_of(key))))
            if not is_reserved and self._has_company(len(entered)):
                timestamp = yield from self._batches.commit(
                    ticket_of_commit(locked, values, (request, start, first_start))
                )
                if timestamp:
                    return Committed(timestamp)
                self._cautious = CAUTIOUS_ATTEMPTS
            changes = [Write(key, value, sub) for sub, (key, value) in enumerate(values.items())]
            commit = self._commit(snapshot, start, locked, changes, request, first_start)
            if DeleteRange in map(type, writes):  # Other commits are limited by the size of their request.
                commit = self._memory.run(partial(_with_room_for, changes, commit))
            done = yield from commit
            timestamp = done.timestamp
            return done
        finally:
            for key in entered:
                self._queues.leave(key, 0 if values[key] is None else timestamp)  # A deletion may change nothing.

    def _commit(
        self,
        snapshot: Snapshot,
        start: Timestamp,
        reads: Iterable[KeyRange],
        writes: Sequence[Write],
        request: bytes,
        first_start: Timestamp,
    ) -> Work[Committed]:
        """Begin new attempts until one succeeds, or it is clear that none can succeed."""
        pause = MOVE_PAUSE
        leases = tuple(sorted({each.value.lease for each in writes if isinstance(each.value, Leased)}))
        terms = Terms(leases, sizes=sizes_of(leases, writes))
        while True:
            txn = self._new_txn(start)
            reply = yield from self._attempt(
                txn, first_start, _prepares(snapshot, txn, first_start, reads, writes), request, terms
            )
            if isinstance(reply, Outcome) and reply.timestamp:
                return Committed(reply.timestamp)
            if isinstance(reply, Busy) or (reply == LEASE_FULL and (yield from self.leases.find_room(terms))):
                continue
            if isinstance(reply, NotMine):
                yield Pause(pause)
                pause = min(2 * pause, MAX_MOVE_PAUSE)
            snapshot = yield from fresh_snapshot(self.ledger)
            if isinstance(reply, TooLate):  # The reason is its age, or another transaction has aborted this attempt.
                [reply] = yield Ask(self.ledger, ReadOutcomes((txn,)))
            if reply == LEASE_NOT_FOUND:
                yield from self.leases.alive(terms.attached)
                raise LeaseNotFound(LEASE_NOT_FOUND.message)
            if isinstance(reply, Failure):
                raise Refused(f"{reply.message}: the transaction was not executed")
            if not isinstance(reply, NotMine | Outcome):
                return (yield from self._earlier_result(request, start, first_start, reply))

    def _last_writes(
        self,
        snapshot: Snapshot,
        start: Timestamp,
        writes: Iterable[Write | DeleteRange],
        locked: dict[KeyRange, None],
    ) -> Work[dict[bytes, Value] | Failure]:
        """The last value of each written key; None: it is deleted. Adds the ranges that it has to read to `locked`."""
        values: dict[bytes, Value] = {}
        order, ranges = SortedKeys(values), []
        for write in writes:
            if isinstance(write, Write):
                values[write.key] = write.value
                order.add(write.key)
            else:
                ranges.append(range_of(write.key, write.range_end))
                for key in order.between(*ranges[-1]):
                    del values[key]
        if not ranges:
            return values
        locked.update(dict.fromkeys(ranges))
        deleted = yield from self._memory.run(partial(self._keys_in, snapshot, start, ranges))
        return deleted if isinstance(deleted, Failure) else {**dict.fromkeys(deleted), **values}

    def _keys_in(
        self, snapshot: Snapshot, at: Timestamp, ranges: Iterable[KeyRange], share: Share
    ) -> Work[list[bytes] | Failure]:
        """The keys in ranges that are to be deleted."""
        keys: list[bytes] = []
        for start, end in merged(ranges):
            query = Range(start, end or OPEN_END, keys_only=True)
            found = yield from read_snapshot(self.ledger, snapshot, query, at, share, results.MAX_RESULT_BYTES)
            if isinstance(found, Failure):
                return overlay.DELETION_TOO_LARGE if found is RANGE_TOO_LARGE else found
            keys += [pair.key for pair in found.kvs]
        size = sum(map(len, keys)) + overlay.DELETED_KEY_BYTES * len(keys)
        return overlay.DELETION_TOO_LARGE if size > overlay.MAX_DELETED_BYTES else keys

    def _earlier_result(
        self, request: bytes, start: Timestamp, first_start: Timestamp, reply: Reply | None
    ) -> Work[Committed]:
        """The result of a request that this call can't execute: an earlier call may have executed it.

        After the change of a single key, no earlier call can execute it later. Other refusals may not hold for an
        attempt that has its locks already, or that goes to a key's next owner. So the ledger aborts these attempts.
        """
        is_final = isinstance(reply, Changed) and is_one_key(reply.range)
        if request and not is_final and self._version() >= VERSION_12:
            yield from propose(self.ledger, AbortRequest(request, start))
        found = (yield Ask(self.ledger, ReadRequest(request, first_start))) if request else None
        if isinstance(found, ExecutedBefore):
            return Committed(found.timestamp)
        if found is not None:
            raise OutcomeUnknown(
                "the transaction may have been executed: it began so long ago that the cluster has forgotten its "
                "outcome; read the data to find out"
            )
        if reply == LEASE_NOT_FOUND:
            raise LeaseNotFound(LEASE_NOT_FOUND.message)
        if isinstance(reply, Changed):
            key = reply.range.start[:64]
            what = f"the key {key!r}" if is_final else f"a key from {key!r} on"
            raise Conflict(
                f"{what} was changed after this transaction had read it; the transaction was not executed: run it again"
            )
        raise Conflict("the transaction took too long, and was not executed: run it again")

    def end_reservation(self, request: bytes) -> Work[None]:
        """Release the locks of a request's reservation in the ledger, unless that was done: see `reservations`."""
        if request in self.ending_reservations:
            yield Start(propose(self.ledger, self.ending_reservations.pop(request)))

    # ---- Upkeep ------------------------------------------------------------------------------------------------------

    def recover(self, group: GroupId, holder: TxnId) -> Work[None]:
        """Release a transaction's locks in a group. If it has no outcome yet, it is aborted."""
        return recover(self.ledger, group, (holder,))

    def compact(self, revision: int) -> Work[CompactDone | Failure]:
        """Refuse reads below a revision, and remove the versions that only such reads need.

        Transactions that began below it have to be run again.
        """
        return compact(self.ledger, revision, self.is_upgraded())

    def tidy(self, has_room: bool = True) -> Work[None]:
        """Release old locks, forget old transactions, balance the groups, and move ranges between them.

        The node that leads the ledger calls this every second. Without `has_room` on all nodes, no move begins.
        """
        yield from self._cleanup.run()
        if has_room:
            yield from self._balancer.run()
        yield from self._moves.run()

    def change_ranges(self, command: Split | Merge | BeginMove | EndMove) -> Work[RangeChanged]:
        """Change the range map. `tidy` carries out the moves. Raises Refused if the range does not allow this now."""
        reply = yield from propose(self.ledger, command)
        if isinstance(reply, RangeChanged):
            return reply
        raise Refused(reply.message if isinstance(reply, Failure) else f"the range map was not changed: {reply}")

    def add_group(self, group: GroupId) -> Work[None]:
        """Tell the ledger of a new data group, so that ranges can move there. This needs command version 12."""
        while group not in (snapshot := (yield from fresh_snapshot(self.ledger))).needed:
            yield from propose(group, Floor(snapshot.forgotten))
            yield from propose(self.ledger, AddGroup(group, snapshot.forgotten))

    # ---- Attempts ----------------------------------------------------------------------------------------------------

    def _new_txn(self, start: Timestamp) -> TxnId:
        self._number += 1
        return TxnId(start, self._node, self._life, self._number)

    def _attempt_on_terms(
        self, snapshot: Snapshot, first_start: Timestamp, writes: Sequence[Write], terms: Terms
    ) -> Work[Reply]:
        txn = self._new_txn(snapshot.timestamp)
        return self._attempt(txn, first_start, _prepares(snapshot, txn, first_start, (), writes), b"", terms)

    def _attempt(
        self,
        txn: TxnId,
        first_start: Timestamp,
        commands: Sequence[tuple[GroupId, Prepare]],
        request: bytes,
        terms: Terms,
    ) -> Work[Reply]:
        """Run one attempt of a transaction: lock its keys in all groups at the same time, then let the ledger decide.

        Returns the commit's `Outcome`, or the reply that is the reason why it was not executed.
        """
        if self._cautious:
            expected = yield from self._expected_refusal(commands)
            if expected is not None:
                return expected
        # The ledger gets its `Prepare` together with the `Decide`, after all other groups.
        own = next((command for group, command in commands if group == self.ledger), None)
        if own is not None:
            commands = [each for each in commands if each[0] != self.ledger]
        refusals: list[Reply] = []
        replies: list[Reply | Exception]
        if len(commands) == 1:  # Without locks in other groups, waiting for a lock can't cause a deadlock.
            replies = [(yield from self._lock(txn, first_start, *commands[0]))]
        elif commands:
            replies = yield Together(tuple([self._lock(txn, first_start, *each, refusals) for each in commands]))
        else:
            replies = []
        locked = [
            (group, reply.index)
            for (group, _), reply in zip(commands, replies, strict=True)
            if isinstance(reply, Prepared)
        ]
        if len(locked) == len(commands):
            decide = _decision(txn, tuple(locked), request, first_start, terms)
            if own is None:
                return (yield from self._decide(decide))
            yield from self.end_reservation(request)
            decided = yield from self._decide(decide, own=own)
            if isinstance(decided, Busy):
                yield from wait_for_holder(self.ledger, self.ledger, decided, (first_start, txn))
            return decided
        self._cautious = CAUTIOUS_ATTEMPTS
        yield from self._end(txn, ABORTED, locked)
        blocked: tuple[GroupId, Busy] | None = None
        for (group, _), reply in zip(commands, replies, strict=True):
            if isinstance(reply, Exception):
                raise reply
            if isinstance(reply, Busy):
                blocked = group, reply
            elif not isinstance(reply, Prepared):
                return reply
        assert blocked is not None, f"{txn} was refused without a reason"
        yield from wait_for_holder(self.ledger, *blocked, (first_start, txn))
        return blocked[1]

    def _expected_refusal(self, commands: Sequence[tuple[GroupId, Prepare]]) -> Work[Reply | None]:
        """Ask the groups without locks if they would refuse an attempt, so that it blocks no other one."""
        self._cautious -= 1
        for group, command in commands:
            reply = yield Ask(group, command)
            if isinstance(reply, Changed | Busy):
                self._cautious = CAUTIOUS_ATTEMPTS
            if isinstance(reply, Changed):
                return reply
            if isinstance(reply, Busy) and reply.holder.node != RESERVER:  # Its own reservation is about to end.
                yield from wait_for_holder(self.ledger, group, reply, None)
                return reply
        return None

    def _lock(
        self,
        txn: TxnId,
        first_start: Timestamp,
        group: GroupId,
        command: Execute | Prepare,
        refusals: list[Reply] | None = None,
    ) -> Work[Reply]:
        """Execute a command that locks keys. While another transaction has a conflicting lock, wait.

        `refusals`: the refusals by all groups of the transaction, if it has several. It may have locks in the other
        groups. So it returns `Busy` instead of waiting if the holder is older, or if another group has refused it.
        """
        try:
            while True:
                reply = yield from propose(group, command)
                if not isinstance(reply, Busy):
                    break
                if refusals is not None and (refusals or (first_start, txn) > (reply.first_start, reply.holder)):
                    break
                yield from wait_for_holder(self.ledger, group, reply, (first_start, txn))
                [outcome] = yield Ask(self.ledger, ReadOutcomes((txn,)))
                if outcome is not None:  # An older transaction has aborted this one meanwhile.
                    reply = outcome
                    break
        except TimedOut as error:
            yield from self._end(txn, ABORTED, ((group, 0),))
            raise error
        if refusals is not None and not isinstance(reply, Prepared):
            refusals.append(reply)
        return reply

    def _decide(self, command: Decide, key: bytes = b"", own: Prepare | None = None) -> Work[Reply]:
        """Let the ledger commit a transaction, and release its locks. Returns the ledger's reply.

        `key`: if other writers of this node wait for it, it is unlocked without delay. `own`: the transaction's part in
        the ledger's own ranges, which can be refused. Raises OutcomeUnknown if the transaction may have been committed.
        """
        timestamp: Timestamp = ABORTED
        proposal = command if own is None else PrepareAndDecide(own, command)
        is_sure = True  # Each attempt had a reply.
        try:
            try:
                reply: Reply = yield Propose(self.ledger, proposal)
            except OutcomeUnknown as error:
                is_sure = False
                reply = yield from propose(self.ledger, proposal, persistent=True)
                if isinstance(reply, Forgotten) and not command.request:
                    raise error
            if isinstance(proposal, PrepareAndDecide) and isinstance(reply, Busy | NotMine):
                reply = yield from self._retry_or_abort(proposal, reply, is_sure)
            if isinstance(reply, Outcome):
                timestamp = reply.timestamp
        except TimedOut:
            yield Start(self._settle(command))
            raise OutcomeUnknown(UNDECIDED) from None
        except NotExecuted as error:
            yield from self._end(command.txn, ABORTED, command.prepared)
            raise error
        yield from self._end(command.txn, timestamp, command.prepared, self._queues.has_waiters(key))
        return reply

    def _retry_or_abort(self, command: PrepareAndDecide, reply: Reply, is_sure: bool) -> Work[Reply]:
        """Repeat a command that met locks in the ledger's own ranges. If it can't succeed, abort the transaction.

        A transaction with locks in other groups does not wait for an older transaction: see `_lock`. `is_sure`: each
        attempt had a reply, so none can still commit the transaction.
        """
        txn, age = command.decide.txn, (command.prepare.first_start, command.decide.txn)
        while isinstance(reply, Busy) and not (command.decide.prepared and age > (reply.first_start, reply.holder)):
            try:
                yield from wait_for_holder(self.ledger, self.ledger, reply, age)
            except NotExecuted as error:
                raise (NotExecuted if is_sure else TimedOut)(str(error)) from None
            try:
                if is_sure:
                    reply = yield Propose(self.ledger, command)
            except OutcomeUnknown:
                is_sure = False
            if not is_sure:  # A refusal of this proposal says nothing about the earlier one.
                reply = yield from propose(self.ledger, command, persistent=True)
        if isinstance(reply, Busy | NotMine):  # A late repetition of the command must not commit it.
            outcome = yield from propose(self.ledger, Abort(txn), persistent=True)
            if isinstance(outcome, Outcome) and outcome.timestamp != ABORTED:
                return outcome
        return reply

    def _settle(self, command: Decide) -> Work[None]:
        """Abort a transaction, unless it has committed, and release its locks."""
        outcome = yield from propose(self.ledger, Abort(command.txn), persistent=True)
        if isinstance(outcome, Outcome):
            yield from self._end(command.txn, outcome.timestamp, command.prepared)

    def _end(
        self, txn: TxnId, timestamp: Timestamp, prepared: Iterable[tuple[GroupId, Index]], at_once: bool = False
    ) -> Work[None]:
        """Tell the groups a transaction's outcome, without waiting for them.

        An attempt that was never proposed to the ledger can end as `ABORTED` without asking it. No other node can
        commit this attempt.
        """
        for group, _ in prepared:
            if at_once:
                yield Start(propose(group, Resolve(((txn, timestamp),)), persistent=True))
            elif group in self._ended:
                self._ended[group].append((txn, timestamp))
            else:
                self._ended[group] = [(txn, timestamp)]
                yield Start(self._resolve(group))

    def _resolve(self, group: GroupId) -> Work[None]:
        """Tell a group the outcomes of all transactions that end in this turn, in one command."""
        try:
            yield Pause(0)
        finally:
            outcomes = self._ended.pop(group)
        yield from propose(group, Resolve(tuple(outcomes)), persistent=True)


def _with_room_for(writes: Sequence[Write], work: Work[T], share: Share) -> Work[T]:
    """Run a work that commits these writes. Raises Overloaded if other requests use the memory that they need."""
    share.add(WRITE_MEMORY_FACTOR * sum([overlay.intent_size(write) for write in writes]))
    return (yield from work)


def _decision(
    txn: TxnId, locked: tuple[tuple[GroupId, Index], ...], request: bytes, first_start: Timestamp, terms: Terms
) -> Decide:
    """The command that commits a transaction. Without terms, members of all releases know it."""
    if terms == Terms():
        return Decide(txn, locked, request, first_start)
    return DecideOnTerms(txn, locked, request, first_start, terms)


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


def _prepares(
    snapshot: Snapshot, txn: TxnId, first_start: Timestamp, reads: Iterable[KeyRange], writes: Iterable[Write]
) -> list[tuple[GroupId, Prepare]]:
    """The command for each group that owns some of the keys. All are made from one range map.

    With a newer map, a key might belong to a group that has already prepared this attempt without that key. It would
    reply as before, and the write would be lost.
    """
    parts = parts_by_owner(snapshot.ranges, reads, writes, attrgetter("key"))
    return [(group, Prepare(txn, first_start, read, written)) for group, read, written in parts]
