"""Commits of interactive transactions. Their clients have read at one timestamp, and send all writes together."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from ostraka.database import results
from ostraka.database.commands import (
    DeleteRange,
    Failure,
    Put,
    Range,
    Reply,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import COMPACTED, LEASE_NOT_FOUND
from ostraka.database.features import Feature
from ostraka.database.mvcc import OPEN_END
from ostraka.errors import (
    Conflict,
    FutureRevision,
    LeaseNotFound,
    OutcomeUnknown,
    Refused,
)
from ostraka.model.ids import GroupId
from ostraka.sharding import footprints
from ostraka.sharding.commands import (
    ABORTED,
    MAX_PART_KEYS,
    AbortRequest,
    Busy,
    Changed,
    DeletedRange,
    ExecutedBefore,
    KeyRange,
    Leased,
    NotMine,
    Outcome,
    RaiseClock,
    ReadOutcomes,
    ReadRequest,
    Snapshot,
    Timestamp,
    TooLate,
    Value,
    Write,
)
from ostraka.sharding.footprints import Footprint
from ostraka.sharding.groups import overlay
from ostraka.sharding.groups.locks import is_one_key, merged, range_of
from ostraka.sharding.groups.registry import LEASE_FULL
from ostraka.sharding.groups.sorted_keys import SortedKeys
from ostraka.sharding.leases import Leases
from ostraka.sharding.queuing import Retries
from ostraka.sharding.read_memory import ReadMemory, Share
from ostraka.sharding.reads import (
    RANGE_TOO_LARGE,
    fresh_snapshot,
    read_snapshot,
    snapshot_since,
)
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import GroupReadIndex, RunQuery, Work, ask
from ostraka.sharding.tickets import CommitId, Ticket, ticket_of
from ostraka.sharding.writes.attempts import Attempts, with_capacity_for


class Committed(NamedTuple):
    """The result of an interactive transaction."""

    timestamp: Timestamp
    deleted: int = 0  # The number of deleted keys, if this call has counted them.


class _Writes(NamedTuple):
    """The effect of all writes of a transaction."""

    values: dict[bytes, Value]  # The last value of each key; None: it is deleted.
    deletions: Sequence[DeletedRange]  # Deleted ranges with many keys, which `values` omits.
    omitted: int  # The number of these keys.


class Committer:
    """Commits the interactive transactions of one coordinator."""

    def __init__(self, ledger: GroupId, attempts: Attempts, leases: Leases, memory: ReadMemory) -> None:
        self._ledger: Final = ledger
        self._attempts: Final = attempts
        self._leases: Final = leases
        self._memory: Final = memory

    def commit(
        self,
        start: Timestamp,
        reads: Iterable[KeyRange],
        writes: Iterable[Write | DeleteRange],
        request: bytes,
        first_start: Timestamp,
        is_reserved: bool,
    ) -> Work[Committed]:
        """See `Coordinator.commit`."""
        snapshot = yield from snapshot_since(self._ledger, start)
        if start > snapshot.timestamp:
            raise FutureRevision(f"no transaction can have begun at revision {start}: it does not exist yet")
        listed = tuple(writes)
        while True:
            at = start or snapshot.timestamp
            # The ledger would never forget a request from the future.
            call = CommitId(request, at, min(first_start or at, at))
            try:
                return (yield from self._commit_at(snapshot, call, reads, listed, bool(start), is_reserved))
            except Conflict as conflict:
                # Without reads, each call chooses its own start. So an earlier call may still commit at another one.
                if start:
                    raise conflict
            except LeaseNotFound as missing:
                if not start:
                    raise missing
                break  # An earlier call could still commit, once a lease with this id is granted.
            snapshot = yield from fresh_snapshot(self._ledger)
        return (yield from self._earlier_result(call, LEASE_NOT_FOUND))

    def _commit_at(
        self,
        snapshot: Snapshot,
        request: CommitId,
        reads: Iterable[KeyRange],
        writes: Sequence[Write | DeleteRange],
        has_read: bool,
        is_reserved: bool,
    ) -> Work[Committed]:
        start, locked = request.start, dict.fromkeys(reads)
        last_writes = yield from self._last_writes(snapshot, start, writes, locked)
        if last_writes == COMPACTED:
            return (yield from self._earlier_result(request, TooLate()))
        if isinstance(last_writes, Failure):
            raise Refused(last_writes.message)
        values, deletions = last_writes.values, last_writes.deletions
        # Without reads, the snapshot may be old, and a range that is empty in it may have keys by now.
        if not (values or deletions) and (has_read or not writes):
            return Committed(start)  # All that it has read is from one snapshot.
        entered: list[bytes] = []
        timestamp: Timestamp = 0
        try:
            # All transactions use the same order, so there is no deadlock.
            for key in () if is_reserved else sorted(values):
                written = yield from self._attempts.queues.enter(key)
                entered.append(key)
                if written > start and range_of(key) in locked:
                    yield GroupReadIndex(self._ledger)
                    return (yield from self._earlier_result(request, Changed(range_of(key))))
            changes = [Write(key, value, sub) for sub, (key, value) in enumerate(values.items())]
            footprint = Footprint(list(locked), changes, deletions)
            ticket = None if is_reserved else _ticket(footprint, request)
            attempt = partial(self._attempt, snapshot, footprint, request)
            commit = self._attempts.repeat(ticket, attempt)
            if DeleteRange in map(type, writes):  # Other commits are limited by the size of their request.
                commit = self._memory.run(partial(with_capacity_for, changes, commit))
            done = yield from commit
            if isinstance(done, ExecutedBefore):  # That call may have had other writes, to use up the id.
                return Committed(done.timestamp)
            assert isinstance(done, Outcome | TxnDone), f"a commit has ended with {done}"
            timestamp = done.revision if isinstance(done, TxnDone) else done.timestamp
            return Committed(timestamp, last_writes.omitted + list(values.values()).count(None))
        finally:
            for key in entered:  # A deletion may change nothing.
                self._attempts.queues.leave(key, 0 if values[key] is None else timestamp)

    def _attempt(self, snapshot: Snapshot, footprint: Footprint, request: CommitId, retries: Retries) -> Work[Reply]:
        """Returns an `Outcome`, `ExecutedBefore`, or the reason to try again. Raises if no attempt can succeed."""
        start = request.start
        retries.first_start = request.first_start
        yield from self._attempts.await_turn(retries, footprint)
        if retries.refusal is not None:
            is_moving = isinstance(retries.refusal, NotMine)
            snapshot = yield from (fresh_snapshot(self._ledger) if is_moving else snapshot_since(self._ledger, start))
        leases = tuple(sorted({write.value.lease for write in footprint.writes if isinstance(write.value, Leased)}))
        txn, terms = self._attempts.queuing.new_txn(start, retries.turn), self._leases.terms(leases, footprint.writes)
        reply = yield from self._attempts.run(txn, retries, snapshot, footprint, terms, request.id)
        if isinstance(reply, Busy | NotMine) or (isinstance(reply, Outcome) and reply.timestamp):
            return reply
        if reply == LEASE_FULL and (yield from self._leases.find_capacity(terms)):
            return Outcome(ABORTED)
        yield from fresh_snapshot(self._ledger)
        if isinstance(reply, TooLate):  # The reason is its age, or another transaction has aborted this attempt.
            [outcome] = yield from ask(self._ledger, ReadOutcomes((txn,)))
            reply = outcome or reply
        if reply == LEASE_NOT_FOUND:
            yield from self._leases.alive(terms.attached)
            raise LeaseNotFound(LEASE_NOT_FOUND.message)
        if isinstance(reply, Failure):
            raise Refused(f"{reply.message}: the transaction was not executed")
        if isinstance(reply, Outcome):
            return Outcome(ABORTED)
        return ExecutedBefore((yield from self._earlier_result(request, reply)).timestamp)

    def _last_writes(
        self,
        snapshot: Snapshot,
        start: Timestamp,
        writes: Iterable[Write | DeleteRange],
        locked: dict[KeyRange, None],
    ) -> Work[_Writes | Failure]:
        """Combine the writes. Adds the ranges that it has to read to `locked`."""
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
            return _Writes(values, (), 0)
        locked.update(dict.fromkeys(ranges))
        deleted = yield from self._memory.run(partial(self._keys_in, snapshot, start, ranges))
        if isinstance(deleted, Failure):
            return deleted
        is_large = (
            len(deleted) - len(ranges) > footprints.MAX_LISTED_KEYS and len(ranges) < footprints.MAX_SUBRANGES // 2
        )
        if is_large and self._attempts.knows(Feature.RANGE_LOCKS):
            omitted = len([key for key in deleted if key not in values])
            return _Writes(values, [DeletedRange(keys) for keys in merged(ranges)], omitted)
        return _Writes({**dict.fromkeys(deleted), **values}, (), 0)

    def _keys_in(
        self, snapshot: Snapshot, at: Timestamp, ranges: Iterable[KeyRange], share: Share
    ) -> Work[list[bytes] | Failure]:
        """The keys in ranges that are to be deleted."""
        keys: list[bytes] = []
        for start, end in merged(ranges):
            query = Range(start, end or OPEN_END, keys_only=True)
            page = yield from read_snapshot(self._ledger, snapshot, query, at, share, results.MAX_RESULT_BYTES)
            if isinstance(page, Failure):
                return overlay.DELETION_TOO_LARGE if page is RANGE_TOO_LARGE else page
            keys += [pair.key for pair in page.kvs]
        size = sum(map(len, keys)) + overlay.DELETED_KEY_BYTES * len(keys)
        return overlay.DELETION_TOO_LARGE if size > overlay.MAX_DELETED_BYTES else keys

    def _earlier_result(self, call: CommitId, reply: Reply | None) -> Work[Committed]:
        """The result of a request that this call can't execute: an earlier call may have executed it.

        After the change of a single key, no earlier call can execute it later. Other refusals may not hold for an
        attempt that has its locks already, or that goes to a key's next owner. So the ledger aborts these attempts.
        """
        request, start, first_start = call
        is_final = isinstance(reply, Changed) and is_one_key(reply.range)
        if request and not is_final and self._attempts.knows(Feature.REQUEST_ABORTS):
            yield from propose(self._ledger, AbortRequest(request, start))
        earlier = (yield RunQuery(self._ledger, ReadRequest(request, first_start))) if request else None
        if isinstance(earlier, ExecutedBefore):
            return Committed(earlier.timestamp)
        if earlier is not None:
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
        # The client's next attempt has the same request, so it needs a new start, also if no key changes.
        if self._attempts.knows(Feature.SHARDED_COMMITS):
            yield from propose(self._ledger, RaiseClock(start + 1))
        raise Conflict("the transaction took too long, and was not executed: run it again")


def _ticket(footprint: Footprint, request: CommitId) -> Ticket | None:
    """A transaction tries one batch, since the usual reason for a refusal is a conflict."""
    if footprint.deletions or len(footprint.writes) > MAX_PART_KEYS:
        return None
    ticket = ticket_of(Txn((), tuple(map(_operation, footprint.writes))), None, footprint.reads)
    if ticket is not None:
        ticket.request, ticket.attempts_left = request, 1
    return ticket


def _operation(write: Write) -> Put | DeleteRange:
    key, value, _ = write
    if isinstance(value, Leased):
        return Put(key, value.value or b"", value.lease)
    return DeleteRange(key) if value is None else Put(key, value)
