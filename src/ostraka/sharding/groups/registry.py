"""The leases and sessions of a sharded keyspace. They are in its ledger, which checks them when it decides.

`group_layout` declares their rows. The data groups have the rows that attach keys to leases.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from ostraka.database import error_messages, layout
from ostraka.database.commands import Code, Failure, LeaseId, MarkClock, Reply, Response, SessionBegun
from ostraka.database.digest import TrackedTable
from ostraka.database.lease import MAX_TTL, Leases, decode, row_key
from ostraka.database.sessions import Sessions, reply_and_user
from ostraka.model.ids import ClusterTime, Index
from ostraka.model.machine import Table
from ostraka.model.requests import Entry, Request
from ostraka.sharding.commands import (
    ALL_KEYS,
    Answered,
    CorrectLeaseSize,
    DueLeases,
    LeaseSize,
    LeaseState,
    MarkTtlLease,
    ReadDueLeases,
    ReadTtlLeases,
    SessionRequest,
    Spans,
    Terms,
    Timestamp,
    TtlLeases,
    encode,
)
from ostraka.sharding.groups import group_layout, overlay
from ostraka.sharding.groups.execution import committed_at
from ostraka.sharding.groups.lease_spans import joined
from ostraka.sharding.groups.machine import TableSection

MAX_LEASE_BYTES = 8 << 20
"""Size of a lease's keys above which puts may be refused. The ledger admits a quarter more, so that counts are rare."""

LEASE_FULL: Final = Failure(
    Code.FAILED_PRECONDITION,
    f"ostraka: the lease would have more than {MAX_LEASE_BYTES >> 20} MiB of keys, with {overlay.DELETED_KEY_BYTES} "
    "bytes more for each key: use several leases; nothing was done",
)

_decode_size: Final = msgspec.msgpack.Decoder(LeaseSize).decode
_decode_spans: Final[Callable[[bytes], Spans]] = msgspec.msgpack.Decoder(Spans).decode
_decode_result: Final = msgspec.msgpack.Decoder(Response | Failure).decode


class Registry:
    """All leases and sessions, in memory and in the ledger's table."""

    def __init__(self, table: Table, leases: Leases) -> None:
        self._table: Final = table
        self._leases: Final = leases
        self.sessions: Final = Sessions(TrackedTable(TableSection(table, group_layout.SESSIONS)), clock=leases.clock)
        self._ending: Final[dict[LeaseId, Timestamp]] = {
            int.from_bytes(key[1:], "big", signed=True): int(row)
            for key, row in table.scan(*layout.span(group_layout.ENDING_LEASES))
        }
        self._index: Index = 0
        self._now: ClusterTime = 0
        self._position = 0  # Counts the uses of sessions in the current entry.

    def begin(self, entry: Entry) -> None:
        """Prepare for the commands of this entry."""
        self._index, self._now, self._position = entry.index, entry.stamp, 0
        self._leases.clock.epoch = entry.epoch
        self.sessions.now = self.sessions.time_at(entry.stamp)

    def save(self) -> None:
        """Write what the current entry has changed in memory."""
        self.sessions.save()

    # ---- Terms of transactions ---------------------------------------------------------------------------------------

    def refusal(self, terms: Terms, start: Timestamp) -> Reply | None:
        """The reason why a transaction with this start can't commit on these terms, or None."""
        if terms.session is not None and (earlier := self._earlier_reply(terms.session)) is not None:
            return earlier
        if not all(map(self.is_alive, terms.attached + terms.revoked)):
            return error_messages.LEASE_NOT_FOUND
        if not all(has_capacity(self._size(lease), size) for lease, size in terms.sizes):
            return LEASE_FULL
        # A lease that began to end later is a new one with the same id. The transaction has not seen its keys.
        # One that began to end at the start may be new, too. But each put takes a revision, so its keys were seen.
        if any(self._ending.get(lease, start + 1) > start for lease in terms.emptied):
            return error_messages.LEASE_NOT_FOUND
        if terms.grant is not None and terms.grant.ttl > MAX_TTL:
            return error_messages.LEASE_TTL_TOO_LARGE
        if terms.grant is not None and self._leases.get(terms.grant.id) is not None:
            return error_messages.LEASE_EXISTS
        return None

    def commit(self, terms: Terms, timestamp: Timestamp) -> None:
        """Carry out terms that have no `refusal`."""
        if terms.grant is not None:
            self._leases.grant(terms.grant.id, terms.grant.ttl, self._now)
        for lease, size in terms.sizes:
            self.attach(lease, size, terms.spans)
        for lease in terms.revoked:
            self._begin_end(lease, timestamp)
        for lease in dict.fromkeys(terms.emptied):
            self.remove(lease)
        if terms.session is not None:
            result = terms.result or error_messages.REPLY_DISCARDED
            reply = result if isinstance(result, Failure) else committed_at(result, timestamp)
            self.sessions.keep_reply(_as_request(terms.session), encode(reply), terms.session.user)

    # ---- Leases ------------------------------------------------------------------------------------------------------

    def is_alive(self, lease: LeaseId) -> bool:
        return self._leases.get(lease) is not None and lease not in self._ending

    def attach(self, lease: LeaseId, size: int, spans: dict[LeaseId, Spans] | None) -> bool:
        """Count keys of this size for a lease, and extend its spans. False: it can't get them."""
        if not (self.is_alive(lease) and has_capacity(self._size(lease), size)):
            return False
        self.add_keys(lease, size, spans)
        return True

    def add_keys(self, lease: LeaseId, size: int, spans: dict[LeaseId, Spans] | None) -> None:
        """Count keys for a lease as `attach` does, without its conditions."""
        recorded = self._size(lease)
        self._leases.note_used(lease)
        if spans is None:
            self._table.delete(_spans_key(lease))
        else:
            self._table.put(_spans_key(lease), encode(joined(self._spans(lease) + spans.get(lease, ()))))
        self._table.put(
            _size_key(lease), encode(LeaseSize(recorded.since or self._index, recorded.added + size, recorded.removed))
        )

    def remove(self, lease: LeaseId) -> None:
        """Remove a lease that has no keys."""
        self._leases.remove(lease)
        for key in (_ending_key(lease), _size_key(lease), _spans_key(lease)):
            self._table.delete(key)
        self._ending.pop(lease, None)

    def correct_size(self, command: CorrectLeaseSize) -> None:
        recorded = self._size(command.lease)
        if recorded.since == command.since and recorded.removed < command.removed:
            self._table.put(
                _size_key(command.lease), encode(LeaseSize(recorded.since, recorded.added, command.removed))
            )
            if not self.may_have_keys(command.lease):
                self._leases.note_key_left(command.lease, self._now)

    def mark_ttl_lease(self, command: MarkTtlLease) -> None:
        self._leases.mark(command.lease, command.key_ttl, self._now)
        if self.may_have_keys(command.lease):  # Its put was faster.
            self._leases.note_used(command.lease)

    def may_have_keys(self, lease: LeaseId) -> bool:
        """False if a lease has had no put since its grant, or since a count that found no key."""
        recorded = self._size(lease)
        return recorded.added > recorded.removed

    def ttl_leases(self, query: ReadTtlLeases) -> TtlLeases:
        if not self._leases.ttl_leases:
            return TtlLeases((), b"")
        rows = list(islice(self._table.scan(query.start or layout.LEASES, layout.end(layout.LEASES)), query.limit + 1))
        rest = rows.pop()[0] if len(rows) > query.limit else b""
        ids = [int.from_bytes(key[1:], "big", signed=True) for key, row in rows if decode(row).may_get_early_end()]
        return TtlLeases(tuple(ids), rest)

    def _size(self, lease: LeaseId) -> LeaseSize:
        row = self._table.get(_size_key(lease))
        return LeaseSize() if row is None else _decode_size(row)

    def _spans(self, lease: LeaseId) -> Spans:
        row = self._table.get(_spans_key(lease))
        if row is None:
            return () if self._table.get(_size_key(lease)) is None else ALL_KEYS
        return _decode_spans(row)

    def renew(self, lease: LeaseId) -> int:
        """Returns the TTL, or 0 if the lease is not alive."""
        return 0 if lease in self._ending else self._leases.renew(lease, self._now)

    def expire(self, leases: tuple[LeaseId, ...], timestamp: Timestamp) -> None:
        """Begin the end of the leases that are due. Others may have been renewed since they were listed."""
        for lease in filter(self.is_alive, leases):
            if self._leases.confirm_unused(lease, self._now, self.may_have_keys):
                self.remove(lease)
            elif self._leases.is_due(lease, self._now):
                self._begin_end(lease, timestamp)

    def mark_clock(self, command: MarkClock) -> None:
        self._leases.mark_clock(command, self._now)

    def _begin_end(self, lease: LeaseId, timestamp: Timestamp) -> None:
        self._ending[lease] = timestamp
        self._table.put(_ending_key(lease), b"%d" % timestamp)

    def states(self, leases: tuple[LeaseId, ...] | None) -> dict[LeaseId, LeaseState]:
        """The result of `ReadLeases`."""
        return {
            lease: LeaseState(
                record.ttl,
                record.deadline - self._leases.clock.downtime,  # In cluster time.
                self._ending.get(lease, 0),
                self._size(lease) if leases else LeaseSize(),
                self._spans(lease) if leases else (),
                bool(record.key_ttl),
            )
            for lease in (self._leases.by_deadline() if leases is None else leases)
            if (record := self._leases.get(lease)) is not None
        }

    def due(self, query: ReadDueLeases) -> DueLeases:
        ending = tuple(islice(self._ending, query.limit))
        return DueLeases(*self._leases.due(query.now, query.limit, self._ending), ending, len(self._leases))

    # ---- Sessions ----------------------------------------------------------------------------------------------------

    def begin_session(self, nonce: int, is_timed: bool) -> Reply:
        self._position += 1
        client = self.sessions.begin(nonce, self._index, self._position, is_timed=is_timed)
        return client if isinstance(client, Failure) else SessionBegun(client)

    def _earlier_reply(self, request: SessionRequest) -> Reply | None:
        self._position += 1
        earlier = self.sessions.earlier_reply(_as_request(request), self._index, self._position)
        if not isinstance(earlier, bytes):
            return earlier
        reply, user = reply_and_user(earlier)
        return Answered(_decode_result(reply)) if request.user in ("", user) else error_messages.REPLY_OF_ANOTHER_USER


def has_capacity(known: LeaseSize, size: int) -> bool:
    """True if the ledger lets a lease get keys of this size."""
    return known.added - known.removed + size <= MAX_LEASE_BYTES * 5 // 4


def _as_request(request: SessionRequest) -> Request:
    return Request(b"", request.client, request.number, request.acked)


def _ending_key(lease: LeaseId) -> bytes:
    return group_layout.ENDING_LEASES + row_key(lease)[1:]


def _spans_key(lease: LeaseId) -> bytes:
    return group_layout.LEASE_SPANS + row_key(lease)[1:]


def _size_key(lease: LeaseId) -> bytes:
    return group_layout.LEASE_SIZES + row_key(lease)[1:]
