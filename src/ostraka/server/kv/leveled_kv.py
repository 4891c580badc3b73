"""Calls of the KV service that name a consistency level in their metadata.

`Guard` passes them to the handlers here. These let reads wait until this member's state is recent enough, and add the
age of the state and the session's new token to the reply. Learners serve them, too. Writes are the same at all levels.

Evidence: tests/server/test_levels.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache, partial
from typing import Final

from ostraka.database.commands import ReadCurrent
from ostraka.errors import OstrakaError
from ostraka.model.consistency import (
    CONSISTENCY,
    MAX_STALENESS,
    MAX_WAIT,
    SESSION,
    STALENESS,
    Consistency,
    ReadLevel,
    SessionToken,
)
from ostraka.model.durations import parse_duration, upper_bound
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.node.reads.levels import DEFAULT_MAX_WAIT, LeveledReads
from ostraka.node.reads.waiting import Ready
from ostraka.server.kv.point_reads import point_read_key
from ostraka.server.kv.service import KV
from ostraka.server.rpc.calls import Tally, refuse
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.member_lifecycle import membership_view
from ostraka.translation.refusals import LOG_RECOVERY, NO_LEADER, Refusal
from ostraka.transport.http2.batches import BatchReply
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead, metadata_block
from ostraka.transport.http2.server import ServerCall, UnaryHandler

TRAILERS_LIFETIME: Final[Duration] = MILLISECOND
"""Time for which replies reuse the encoded trailers with the age of the state."""
AGE_MARGIN: Final[Duration] = 2 * TRAILERS_LIFETIME
"""Added to the age in replies. So it is a maximum for all replies that reuse the trailers, also if clocks drift."""

_CURRENT_REVISION: Final = ReadCurrent([])
_NAMES: Final = ", ".join(Consistency)


class LeveledKV:
    """The KV service for calls that name a consistency level or a session."""

    def __init__(self, member: Member, kv: KV) -> None:
        self.member: Final = member
        self._kv: Final = kv
        self._reads: Final = LeveledReads(member.host.clock, member.group, self._revision)
        self._level: Final = lru_cache(maxsize=1024)(partial(level_of, member.cluster_id))
        self._point_reads: list[tuple[ServerCall, bytes]] = []  # Point reads that are answered at the end of this turn.
        self._encoded = b""  # The last result of `_present_trailers`, with its revision, and the end of its validity.
        self._encoded_revision = 0
        self._encoded_until: Instant = 0

    def handlers(self) -> dict[str, UnaryHandler]:
        """The handler of each method, by its path."""
        kv, tally = self._kv, self.member.tally
        put, delete = tally("/etcdserverpb.KV/Put"), tally("/etcdserverpb.KV/DeleteRange")
        return {
            kv.reads.path: self.range,
            kv.streams.path: self.range_stream,
            kv.txns.path: self.txn,
            put.path: partial(self._write, put, kv.put),
            delete.path: partial(self._write, delete, kv.delete_range),
        }

    def range(self, call: ServerCall, message: bytes) -> None:
        """Read one key or many."""
        level = self._admitted_level(call, self._kv.reads)
        if level is None:
            return
        found = point_read_key(message)
        if found is not None and self._reads.is_served(level):
            if not self._point_reads:
                self.member.host.clock.call_soon(self._answer_point_reads)
            self._point_reads.append((call, found[0]))
            call.allow_batches(self._answer_batch)
        elif level.consistency is Consistency.LINEARIZABLE and not self.member.is_learner:
            call.reply_trailers = self._present_trailers
            self._kv.point_reads.range(call, message)
        else:
            self._kv.range(call, message, partial(self._wait, call, level))

    def _answer_batch(
        self, head: RequestHead, messages: Sequence[bytes], room: int, arrived: Instant
    ) -> BatchReply | None:
        """Answer point reads that arrived together, if this member's present state is recent enough for them."""
        level = self._level(head)
        if (
            not isinstance(level, ReadLevel)
            or self._refusal(head, level) is not None
            or not self._reads.is_served(level)
        ):
            return None
        found = self._kv.point_reads.replies(messages, room, arrived, any_level=True)
        return None if found is None else BatchReply(found[1], self._trailers_at(found[0]))

    def _answer_point_reads(self) -> None:
        """Answer the point reads of this turn together. They see the same state."""
        reads, self._point_reads = self._point_reads, []
        self._kv.reads.started += len(reads)
        try:
            trailers = self._present_trailers()
        except Exception as error:  # noqa: BLE001
            for call, _ in reads:
                call.abort(error)
            return

        group = self.member.group
        meta = group.meta

        def present() -> bytes:
            return trailers if group.meta is meta else self._present_trailers()  # A large value may be read later.

        for call, _ in reads:
            call.reply_trailers = present
        self._kv.point_reads.answer(reads)

    def range_stream(self, call: ServerCall, message: bytes) -> None:
        """Read a range, and answer with a stream of its parts."""
        level = self._admitted_level(call, self._kv.streams)
        if level is not None:
            self._kv.range_stream(call, message, partial(self._wait, call, level))

    def txn(self, call: ServerCall, message: bytes) -> None:
        """Execute a transaction. One with writes is the same at all levels."""
        level = self._admitted_level(call, self._kv.txns)
        if level is not None:
            call.reply_trailers = self._token_trailers
            self._kv.txn(call, message, partial(self._wait, call, level))

    def _write(self, tally: Tally, handler: UnaryHandler, call: ServerCall, message: bytes) -> None:
        level = self._level(call.head)
        if isinstance(level, ReadLevel):
            call.reply_trailers = self._token_trailers
            handler(call, message)
        else:
            tally.started += 1
            refuse(call, tally, level)

    def _admitted_level(self, call: ServerCall, tally: Tally) -> ReadLevel | None:
        """The level of a read, or None if the call was refused."""
        level = self._level(call.head)
        refusal = self._refusal(call.head, level) if isinstance(level, ReadLevel) else level
        if refusal is not None:
            tally.started += 1
            refuse(call, tally, refusal)
            return None
        return level  # type: ignore[return-value]  # Otherwise it would be the refusal.

    def _refusal(self, head: RequestHead, level: ReadLevel) -> Refusal | None:
        """The reason why this member does not serve a read at this level, or None.

        During log recovery, the state is old, but committed. So it may be read at the levels that allow an old state.
        """
        group = self.member.group
        if group.log_damage:
            view = membership_view(self.member.host, group)
            is_empty = view is None or self.member.id not in view.started
            if is_empty or level.consistency not in {Consistency.SESSION, Consistency.EVENTUAL}:
                return LOG_RECOVERY
        if not group.leader and head.metadata.get("hasleader") == "true":
            return NO_LEADER
        return None

    def _wait(self, call: ServerCall, level: ReadLevel, ready: Ready) -> None:
        """Call `ready` once the state is recent enough for the level."""

        def begin(error: OstrakaError | None) -> None:
            # A long read may show the state of this moment, so the age in its reply is counted from here.
            call.reply_trailers = partial(self._trailers, self.member.group.read_waiters.current_at)
            ready(error)

        # The refusal must arrive before the client's deadline, because it has the reason.
        time_left = DEFAULT_MAX_WAIT if call.deadline is None else (call.deadline - call.connection.now) * 9 // 10
        self._reads.wait(level, call.guarded(begin), time_left)

    # Replies.

    def _revision(self) -> int:
        found = self.member.query(_CURRENT_REVISION)
        return 0 if found is None else int(found[0])

    def _token_trailers(self) -> bytes:
        """The session's new token, for the reply to a write."""
        return _encoded_trailers(self.member.cluster_id, self._revision(), None)

    def _present_trailers(self) -> bytes:
        """Token and age, for a reply with the present state."""
        return self._trailers_at(self._revision())

    def _trailers_at(self, revision: int) -> bytes:
        """Token and age, for a reply with the present revision. Encoded once per `TRAILERS_LIFETIME`."""
        now = self.member.host.clock.now()
        if revision != self._encoded_revision or now >= self._encoded_until:
            self._encoded_revision, self._encoded_until = revision, now + TRAILERS_LIFETIME
            self._encoded = self._trailers(self.member.group.read_waiters.current_at)
        return self._encoded

    def _trailers(self, current_at: Instant | None) -> bytes:
        """Token and age, for a reply with a state that was current at this instant."""
        age = self._reads.age_since(current_at)
        text = "unknown" if age is None else upper_bound(age + AGE_MARGIN)
        return _encoded_trailers(self.member.cluster_id, self._revision(), text)


@lru_cache(maxsize=1024)
def _encoded_trailers(cluster: int, revision: int, age: str | None) -> bytes:
    fields = [(SESSION, str(SessionToken(cluster, revision)))]
    return metadata_block(fields if age is None else [*fields, (STALENESS, age)])


@lru_cache(maxsize=1024)
def names_level(head: RequestHead) -> bool:
    """True if a call with this head names a consistency level or a session."""
    return not {CONSISTENCY, SESSION, MAX_STALENESS, MAX_WAIT}.isdisjoint(head.metadata)


def level_of(cluster: int, head: RequestHead) -> ReadLevel | Refusal:
    """The consistency level that a call names, or the reason to refuse the call.

    Without `ostraka-consistency`, the level follows from the limits that are given.
    """
    metadata = head.metadata
    staleness, session = metadata.get(MAX_STALENESS), metadata.get(SESSION, "")
    implied = Consistency.SESSION if staleness is None else Consistency.BOUNDED
    name = metadata.get(CONSISTENCY, implied)
    try:
        if name not in list(Consistency):
            raise ValueError(f"there is no consistency {name[:60]!r}: give one of {_NAMES}")
        consistency = Consistency(name)
        if (staleness is not None) != (consistency is Consistency.BOUNDED):
            raise ValueError(
                f"{MAX_STALENESS} is necessary with the consistency bounded, and can't be used with others"
            )
        token = SessionToken.parse(session) if session else SessionToken(cluster, 0)
        if token.cluster != cluster:
            raise ValueError(
                f"this session belongs to cluster {token.cluster:x}, and this member to {cluster:x}: check the "
                "endpoints, or begin a new session"
            )
        return ReadLevel(consistency, _duration(head, MAX_STALENESS), token.revision, _duration(head, MAX_WAIT))
    except ValueError as error:
        return Status.INVALID_ARGUMENT, f"ostraka: {error}; nothing was done"


def _duration(head: RequestHead, name: str) -> Duration:
    """A duration in the metadata; 0 if it is missing. Raises ValueError."""
    text = head.metadata.get(name, "0")
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ValueError(f"invalid {name} {text[:60]!r}: {error}") from None
