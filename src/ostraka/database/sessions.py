"""Sessions: a request in a session is executed once, even if it is submitted several times and to several members.

Follows:  Ongaro, "Consensus: Bridging Theory and Practice", §6.3 "Implementing linearizable semantics".
Departs:  requests of a session may arrive in any order, since several can be in progress on different members. So the
          executed requests are not all up to the highest number, but all up to the floor, and those above it whose
          reply is stored. The floor rises with `acked`, and when a session has too many replies.
Evidence: tests/database/test_sessions.py.

A session's requests are numbered from 1. `acked` is the number up to which the client has received all replies.

Since command version 19, sessions are *timed*, and have three more rules:

- A reply is *dropped* if its session is idle, or needs the space. Its number stays, so the floor need not rise above
  requests that are on their way. A retry learns that the reply is lost.
- Clones of a process share a session, and have different tags in their numbers: see `model.request_numbers`. Each
  position executes only one request. The others get `POSITION_TAKEN`, also long after the floor has passed them. That
  is true because a number is forgotten only with a proof that its own sender has ended it, or else counts as doubtful.
- A *brief* session serves one command of a script. Brief ones have a limit of their own, so that they evict each other.

Rows: `s` and the session's id hold a `Session`; `r`, the id and a number hold a reply, or a `ReplyToUser`. If there are
too many sessions, the least recently used one is evicted. Only the log decides which one that is, so it is the same on
all replicas. With PBFT, the row `r` with the id 0 holds `Sessions.forgotten_upto`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Final

import msgspec

from ostraka.database import error_messages, layout
from ostraka.database.commands import DropReplies, Failure, RepliesDropped
from ostraka.database.digest import TrackedTable
from ostraka.database.lease_clock import LeaseClock
from ostraka.model.ids import SECOND, ClusterTime, Duration, Index
from ostraka.model.machine import Query
from ostraka.model.request_numbers import END_OF_POSITION, POSITION_SHIFT, TAG_MASK, TAGGED
from ostraka.model.requests import KEY_BYTES, Request

MAX_SESSIONS: Final = 10_000
MAX_BRIEF_SESSIONS = 1000
BRIEF_NONCE: Final = 1 << 63  # From this nonce on, a timed session is brief.
MAX_REPLIES: Final = 256  # Maximum number of stored replies of one session.
MAX_REPLY_BYTES: Final = 1 << 20  # Maximum size of one session's stored replies. A single reply may be larger.
SMALL_REPLY_BYTES: Final = MAX_REPLY_BYTES // MAX_REPLIES
SWEEP_INTERVAL: Final = 1024  # Log entries between two searches for closed and idle sessions, with PBFT.
IDLE_ENTRIES: Final = 64 * SWEEP_INTERVAL  # Entries after which an unused signed session loses its replies.
REPLY_TIME: Duration = 300 * SECOND  # The idle time after which a session's replies are dropped.
NUMBER_TIME: Final[Duration] = 2 * 3600 * SECOND  # The same for their numbers. No clone uses the session any more.
TINY_REPLY_BYTES: Final = 256  # Replies up to this size are not dropped early when the cluster's space is short.
MAX_DROPS: Final = 1000  # The number of changed sessions and replies after which a `DropReplies` stops.

_DROPPED: Final = 0  # The size of a dropped reply.
_UNTIMED_FIELDS: Final = 5  # The fields of a `Session` before command version 19.
_CLOSED: Final = (1 << 64) - 1  # The floor of a closed session.
_encode: Final = msgspec.msgpack.Encoder().encode


class Session(msgspec.Struct, array_like=True):
    """A session, as it is stored in the row `s`.

    Rows and limits of sessions are replicated state: they are the same on every replica.
    """

    last_used: tuple[Index, int]  # The entry of the last request, and the request's position in it.
    floor: int = 0  # Requests up to this number are not executed any more, and their replies are discarded.
    size: int = 0  # Bytes of the stored replies.
    replies: dict[int, int] = {}  # The size of each stored reply by its request's number, in the order of execution.
    key: bytes = b""  # The public key that all requests must be signed with; empty: requests are not signed.
    used_at: ClusterTime | None = None  # The time of the last request; None: the session is not timed.
    positions: dict[int, int] = {}  # The tagged numbers in `replies`, by their positions.
    doubtful: tuple[int, int] | None = None  # The lowest and the highest number that was forgotten without a proof.
    is_brief: bool = False


_decode: Callable[[bytes], Session] = msgspec.msgpack.Decoder(Session).decode


class ReplyToUser(msgspec.Struct, array_like=True, gc=False, tag=255):
    """A stored reply that only this user may see. No type of reply has the same tag."""

    user: str
    reply: bytes


_TAG_OF_USER: Final = _encode(ReplyToUser("", b""))[:3]
_decode_reply_to_user: Callable[[bytes], ReplyToUser] = msgspec.msgpack.Decoder(ReplyToUser).decode


def reply_and_user(stored: bytes) -> tuple[bytes, str]:
    """A stored reply, and the user who requested it; "" if it was no user."""
    if not stored.startswith(_TAG_OF_USER):
        return stored, ""
    record = _decode_reply_to_user(stored)
    return record.reply, record.user


class ReadSessions(msgspec.Struct, Query["Sessions"], frozen=True, gc=False):
    """Get the sessions of a local replica. The caller must not change them."""


def row_key(client: int) -> bytes:
    return layout.SESSIONS + client.to_bytes(8, "big")


def reply_key(client: int, number: int) -> bytes:
    return layout.REPLIES + client.to_bytes(8, "big") + number.to_bytes(8, "big")


class Sessions:
    """All sessions, in memory and in the table, the least recently used first."""

    def __init__(self, table: TrackedTable, max_sessions: int = MAX_SESSIONS, clock: LeaseClock | None = None) -> None:
        """`clock`: that of the group's leases. So a directory's downtime counts as idle time."""
        self._clock: Final = clock
        self._table, self._max_sessions = table, max_sessions
        stored = table.scan(*layout.span(layout.SESSIONS))
        rows = [(int.from_bytes(key[1:], "big"), _decode(row)) for key, row in stored]
        self._by_client = dict(sorted(rows, key=lambda row: row[1].last_used))
        self._brief: Final = {client for client, session in rows if session.is_brief}
        self._changed: dict[int, None] = {}
        self.now: ClusterTime = 0  # The time of the current entry: see `time_at`.
        self.reply_bytes = sum([session.size for session in self._by_client.values()])
        row = table.get(reply_key(0, 0))
        self.forgotten_upto = -1 if row is None else int(row)  # The last index at which a removed session was used.

    def time_at(self, stamp: ClusterTime) -> ClusterTime:
        """The sessions' time at this cluster time."""
        return stamp if self._clock is None else self._clock.time(stamp)

    def begin(self, nonce: int, index: Index, position: int, key: bytes = b"", is_timed: bool = False) -> int | Failure:
        """Begin a session and return its id. If there are too many, the least recently used one is evicted.

        `index` and `position` identify the request that begins it. They are part of the hashed id, so that a repeated
        request gets another id: otherwise old signed requests could be replayed in the new session.
        """
        client = _id_of(_encode((nonce, index, position)))
        if client == 0 or client in self._by_client:
            return error_messages.SESSION_ID_TAKEN
        session = Session((index, position), key=key, used_at=self.now if is_timed else None)
        if is_timed and nonce >= BRIEF_NONCE:
            if len(self._brief) >= MAX_BRIEF_SESSIONS:
                self._end(min([(self._by_client[other].last_used, other) for other in self._brief])[1])
            session.is_brief = True
            self._brief.add(client)
        self._add(client, session)
        return client

    def open(self, key: bytes, request: bytes, index: Index, position: int, is_timed: bool) -> int:
        """Begin a signed session, unless the same request has begun it before. Returns its id."""
        client = _id_of(key + request) or 1
        if client not in self._by_client:
            self._table.put(reply_key(0, 0), b"%d" % self.forgotten_upto)
            self._add(client, Session((index, position), key=key, used_at=self.now if is_timed else None))
        return client

    def free_slot(self, key: bytes, limit: int, index: Index) -> bool:
        """Evict the oldest session of a key that has `limit` of them. Returns False if that was used recently.

        Evicting a recent one would outdate the requests of other clients to open theirs.
        """
        own = [client for client, session in self._by_client.items() if session.key == key]
        if len(own) < limit:
            return True
        if index - self._by_client[own[0]].last_used[0] < SWEEP_INTERVAL:
            return False
        self._end(own[0])
        return True

    def _add(self, client: int, session: Session) -> None:
        while len(self._by_client) >= self._max_sessions:
            self._end(next(iter(self._by_client)))
        self._by_client[client] = session
        self._changed[client] = None

    def close(self, client: int) -> None:
        """End a session. `sweep` removes it later: doing that now would outdate the requests to open other ones."""
        self._discard_replies(client, self._by_client[client], _CLOSED)

    def sweep(self, index: Index) -> None:
        """From time to time, remove closed sessions, and the replies of signed sessions whose clients are gone."""
        for client, session in [] if index % SWEEP_INTERVAL else list(self._by_client.items()):
            idle = index - session.last_used[0]
            if session.floor == _CLOSED and idle >= SWEEP_INTERVAL:
                self._end(client)
            elif session.key and session.replies and idle >= IDLE_ENTRIES:
                self._discard_replies(client, session, max(session.floor, *session.replies))

    def earlier_reply(self, request: Request, index: Index, position: int) -> bytes | Failure | None:
        """The stored reply if the request was executed before; a `Failure` if it must not be executed; else None.

        This counts as a use of the session, and discards the replies that the client has acknowledged.
        """
        client, number = request.client, request.number
        session = self._by_client.get(client)
        if session is None:
            return error_messages.SESSION_UNKNOWN
        if session.floor == _CLOSED:
            return error_messages.POSITION_TAKEN if _has_proofs(session, number) else error_messages.SESSION_UNKNOWN
        if request.signature[:KEY_BYTES] != session.key:
            return error_messages.SESSION_KEY_MISMATCH
        session.last_used = (index, position)
        if session.used_at is not None:
            session.used_at = self.now
        self._by_client[client] = self._by_client.pop(client)
        self._changed[client] = None
        if session.floor < request.acked < number:
            self._discard_replies(client, session, request.acked, is_acked=True)
        if number in session.replies:
            is_dropped = session.replies[number] == _DROPPED
            return error_messages.REPLY_DISCARDED if is_dropped else self._table.get(reply_key(client, number))
        if number < 1:
            return error_messages.REQUEST_NOT_NUMBERED
        if number <= session.floor:
            return error_messages.POSITION_TAKEN if _has_proofs(session, number) else error_messages.REPLY_DISCARDED
        return error_messages.POSITION_TAKEN if number >> POSITION_SHIFT in session.positions else None

    def is_new(self, client: int, number: int) -> bool:
        """True if a session's request with this number would be executed now."""
        session = self._by_client.get(client)
        return session is not None and number > session.floor and number not in session.replies

    def keep_reply(self, request: Request, reply: bytes, user: str = "", size: int = 0) -> None:
        """Store the reply to an executed request. If there are too many, earlier ones make space.

        `user`: the only user who may see the reply while auth is enabled; "": nobody. `size`: the size that counts,
        if it is not that of `reply`.
        """
        client, number = request.client, request.number
        if user:
            reply = _encode(ReplyToUser(user, reply))
        session = self._by_client.get(client)
        if session is None:
            return  # The request itself began a new session, for which this one was evicted.
        size = size or len(reply)
        if len(session.replies) >= MAX_REPLIES or session.size + size > MAX_REPLY_BYTES:
            self._make_space(client, session, size)
        if number >= TAGGED and session.used_at is not None:
            session.positions[number >> POSITION_SHIFT] = number
        session.replies[number] = size
        session.size += size
        self.reply_bytes += size
        self._table.put(reply_key(client, number), reply)

    def _make_space(self, client: int, session: Session, size: int) -> None:
        """Make space for one more reply, of this size."""
        if session.used_at is None:
            while session.replies and (len(session.replies) >= MAX_REPLIES or session.size + size > MAX_REPLY_BYTES):
                lowest = min(session.replies)
                self._discard_reply(client, session, lowest)
                session.floor = max(session.floor, lowest)
            return
        if len(session.replies) >= MAX_REPLIES:
            self._discard_replies(client, session, max(session.floor, min(session.replies)))
        for number, stored in list(session.replies.items()):
            if stored > SMALL_REPLY_BYTES and session.size + size > MAX_REPLY_BYTES:
                self._drop_reply(client, session, number)

    def keep_signed_reply(self, request: Request, reply: bytes | None) -> None:
        """Record a signed request as executed, and store its reply if there is space. None: the request has only read.

        Making space would raise the floor above other requests of the client that are still on their way.
        """
        bytes_left = MAX_REPLY_BYTES - MAX_REPLIES - self._by_client[request.client].size
        if reply is None or len(reply) > max(bytes_left, SMALL_REPLY_BYTES):
            reply = _encode(error_messages.REPLY_DISCARDED)
        self.keep_reply(request, reply, size=1 if len(reply) <= SMALL_REPLY_BYTES else len(reply))

    def drop_replies(self, command: DropReplies) -> RepliesDropped:
        """Drop the replies of idle sessions, and later their numbers. Sessions of older releases become timed."""
        time, count = min(command.time, self.now), 0
        for client, session, numbers in self._due(time, command.large_before):
            if count >= MAX_DROPS:
                return RepliesDropped(more=True)
            count += 1 + len(numbers)
            self._changed[client] = None
            if session.used_at is None:  # It may have been used a moment ago, so its idle time begins now.
                session.used_at = self.now
                session.doubtful = (0, session.floor)
            elif self._idle_time(session.used_at, time) >= NUMBER_TIME:
                self._discard_replies(client, session, max(session.floor, *numbers))
            else:
                for number in numbers:
                    self._drop_reply(client, session, number)
        return RepliesDropped(more=False)

    def would_drop(self, command: DropReplies) -> bool:
        """True if this command would change a session, in an entry of its own time."""
        return next(self._due(command.time, command.large_before), None) is not None

    def time_that_leaves(self, size: int) -> ClusterTime:
        """The earliest time since which the used sessions have at most this many bytes of replies."""
        left, time = self.reply_bytes, 0
        for session in self._by_client.values():
            if left <= size:
                break
            left -= session.size
            time = max(time, (session.used_at or 0) + 1)
        return time

    def _due(self, time: ClusterTime, large_before: ClusterTime) -> Iterator[tuple[int, Session, list[int]]]:
        """The sessions that a `DropReplies` changes, each with the numbers that it concerns."""
        for client, session in self._by_client.items():
            if session.used_at is None:
                yield client, session, []
                continue
            idle_time = self._idle_time(session.used_at, time)
            if idle_time >= NUMBER_TIME:
                numbers = list(session.replies)
            elif session.size and idle_time >= REPLY_TIME:
                numbers = [number for number, size in session.replies.items() if size != _DROPPED]
            elif session.size > TINY_REPLY_BYTES and session.used_at < large_before:
                numbers = [number for number, size in session.replies.items() if size > TINY_REPLY_BYTES]
            else:
                continue
            if numbers:
                yield client, session, numbers

    def _idle_time(self, used_at: ClusterTime, time: ClusterTime) -> Duration:
        """The clock is set back after a downtime of more than a year."""
        return NUMBER_TIME if used_at > time and used_at > self.now else time - used_at

    def save(self) -> None:
        """Write the changed sessions to the table: once for each entry, not for each request."""
        for client in self._changed:
            if (session := self._by_client.get(client)) is not None:
                fields = msgspec.structs.astuple(session)[:_UNTIMED_FIELDS] if session.used_at is None else session
                self._table.put(row_key(client), _encode(fields))
        self._changed.clear()

    def _discard_reply(self, client: int, session: Session, number: int) -> None:
        """Remove a reply and its number."""
        size = session.replies.pop(number)
        if size != _DROPPED:
            session.size -= size
            self.reply_bytes -= size
            self._table.delete(reply_key(client, number))

    def _drop_reply(self, client: int, session: Session, number: int) -> None:
        """Remove a reply, and keep its number."""
        self._discard_reply(client, session, number)
        session.replies[number] = _DROPPED

    def _discard_replies(self, client: int, session: Session, floor: int, is_acked: bool = False) -> None:
        """Raise the floor, and remove the replies up to it. `is_acked`: the floor is the `acked` of a request."""
        has_tags = floor >= TAGGED and session.used_at is not None
        if has_tags:
            floor |= END_OF_POSITION  # A request that has found its position taken must never be executed.
        positions, position = session.positions, floor >> POSITION_SHIFT
        is_next = is_acked and position - 1 == session.floor >> POSITION_SHIFT
        if is_next and position in positions and len(positions) == len(session.replies):
            numbers = [positions[position]]  # The usual case needs no search.
        else:
            numbers = [number for number in session.replies if number <= floor]
        tags = session.floor ^ floor  # From an `acked`: the XOR of its sender's tags since the last one.
        for number in numbers:
            self._discard_reply(client, session, number)
            positions.pop(number >> POSITION_SHIFT, None)
            tags ^= number
        if has_tags and numbers and (tags & TAG_MASK or not is_acked):
            # A clone may still wait for one of these replies. Or a request has never arrived, which looks the same.
            bounds = [*numbers, *(session.doubtful or ())]
            session.doubtful = (min(bounds), max(bounds))
        session.floor = floor
        self._changed[client] = None

    def _end(self, client: int) -> None:
        session = self._by_client.pop(client)
        self._brief.discard(client)
        for number in list(session.replies):
            self._discard_reply(client, session, number)
        self._table.delete(row_key(client))
        if self._table.get(reply_key(0, 0)) is not None:  # Only clusters that use `open` have this row.
            self.forgotten_upto = max(self.forgotten_upto, session.last_used[0])
            self._table.put(reply_key(0, 0), b"%d" % self.forgotten_upto)


def _has_proofs(session: Session, number: int) -> bool:
    """True if this number below the floor was never executed, unless its own sender has acknowledged it."""
    if number < TAGGED or session.used_at is None:
        return False
    return session.doubtful is None or not session.doubtful[0] <= number <= session.doubtful[1]


def _id_of(origin: bytes) -> int:
    return int.from_bytes(blake2b(origin, digest_size=8).digest(), "big") >> 1
