"""Reservations: locks that a transaction gets before it reads, after it has had several conflicts.

Usually, a transaction locks its keys only when it commits. So a long transaction could always have conflicts with
shorter ones. If it has a reservation, younger transactions wait for it, for up to a second.

A reservation is an attempt of the transaction that never ends. Others treat it like one whose coordinator has crashed,
so they remove it if the client does not commit.

After its first conflicts, a transaction only waits in order, without locks: see `node.sharding.reservations`.
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final

import msgspec

from ostraka.database.commands import Failure, KeyValue, Range, RangeDone, ReserveKeys
from ostraka.errors import OstrakaError
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import ABORTED, RESERVER, Busy, KeyRange, Reserve, Reserved, Resolve, Timestamp, TxnId
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.footprints import Claim
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.permissions import permitted
from ostraka.sharding.reads import fresh_snapshot, snapshot_since
from ostraka.sharding.recovery import propose, wait_for_holder
from ostraka.sharding.routing import parts_by_owner
from ostraka.sharding.steps import Granted, Start, Together, Work
from ostraka.sharding.writes.interactive import Committed

WITHOUT_LOCKS: Final = 1 << 62
"""The number of each reservation without locks."""

_numbers: Final = Struct(">QQ").unpack


class Reservation(msgspec.Struct, frozen=True, gc=False):
    """The result of `reserve`. `start`: its number, for `end_and_commit`. `snapshot`: read at this timestamp."""

    start: Timestamp
    snapshot: Timestamp
    pairs: tuple[KeyValue, ...] = ()  # Some keys of the snapshot.


def reserve(
    coordinator: Coordinator, reads: Iterable[KeyRange], writes: Iterable[bytes], request: bytes, first_start: Timestamp
) -> Work[Reservation]:
    """Lock the ranges and keys that a transaction will probably read and write.

    `request`, `first_start`: as in `Coordinator.commit`. Some locks may be missing, or end too early. This is safe,
    since the commit checks all reads.
    """
    before = yield from fresh_snapshot(coordinator.ledger)
    txn = _txn_id(before.timestamp, request)
    queuing, first_start = coordinator.attempts.queuing, first_start or txn.start
    read, written = list(reads), list(writes)
    turn = None
    if queuing.is_on():
        turn = yield from queuing.wait(Claim(read, list(map(range_of, written))), queuing.new_age(first_start), txn)
    locking = [
        _lock(coordinator.ledger, group, Reserve(txn, first_start, ranges, keys), turn is not None)
        for group, ranges, keys in parts_by_owner(before.ranges, read, written, bytes)
    ]
    yield Together(tuple(locking))
    if turn is not None:
        turn.ended.give()
    after = yield from fresh_snapshot(coordinator.ledger)
    return Reservation(txn.start, after.timestamp)


def _lock(ledger: GroupId, group: GroupId, command: Reserve, has_turn: bool) -> Work[None]:
    """Lock keys in one group, and wait for the end of transactions that are writing there."""
    age = command.first_start, command.txn
    # In its turn, only an older request can be in the way. That one may be waiting for the locks in another group.
    while isinstance(reply := (yield from propose(group, command)), Busy) and not has_turn:
        yield from wait_for_holder(ledger, group, reply, age)
    if isinstance(reply, Reserved):
        waiting = [wait_for_holder(ledger, group, Busy(*writer), age) for writer in reply.writers]
        yield Together(tuple(waiting))


def end_and_commit(
    coordinator: Coordinator, reserved: Timestamp, request: bytes, start: Timestamp, commit: Work[Committed]
) -> Work[Committed]:
    """End a reservation, and `commit` its transaction, which has read at `start`."""
    yield from snapshot_since(coordinator.ledger, start)  # So that `commit` need not wait for it.
    # Each group ends it in the entry that locks the keys for the commit. So no other transaction can lock them first.
    end = Resolve(((_txn_id(reserved, request), ABORTED),))
    for group in coordinator.data:
        if group == coordinator.ledger:  # Its keys come last, after all other groups have answered.
            coordinator.attempts.ending_reservations[request] = end
        else:
            yield Start(propose(group, end))
    try:
        done = yield from commit
    except OstrakaError:
        yield from coordinator.attempts.end_reservation(request)
        raise
    yield from coordinator.attempts.end_reservation(request)
    return done


def wait_in_order(
    coordinator: Coordinator, command: ReserveKeys, keys: Iterable[bytes], permissions: int
) -> Work[Reservation]:
    """Get a reservation without locks, and read these keys. `permissions`: the checked version of users and roles."""
    ledger = coordinator.ledger
    yield from propose(ledger, command)
    yield Granted(ledger, command.id)
    # The replica has applied the command and the commits of all earlier holders, so it needs no read index.
    snapshot = yield from permitted(ledger, permissions, snapshot_since(ledger, 0), is_local=True)
    results: list[RangeDone | Failure | Exception] = yield Together(
        tuple([coordinator.read(Range(key), snapshot.timestamp) for key in keys])
    )
    pairs = [pair for result in results if isinstance(result, RangeDone) for pair in result.kvs]
    return Reservation(WITHOUT_LOCKS, snapshot.timestamp, tuple(pairs))


def commit_and_end(ledger: GroupId, request: bytes, commit: Work[Committed]) -> Work[Committed]:
    """Commit a transaction, and then end its reservation without locks."""
    end = propose(ledger, ReserveKeys(request, 0, (), ()))
    try:
        done = yield from commit
    except OstrakaError as error:
        yield Start(end)
        raise error
    yield Start(end)
    return done


def _txn_id(start: Timestamp, request: bytes) -> TxnId:
    incarnation, number = _numbers(request)
    return TxnId(start, RESERVER, incarnation >> 1, number >> 1)  # Commands have integers below 2^63.
