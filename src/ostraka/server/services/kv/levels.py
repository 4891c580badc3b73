"""Consistency levels in the default keyspace: each is a way to wait until this member's state is recent enough.

A call that names a level gets its session's new token in the trailers, and a read also the age of the state. Without a
level, a read is linearizable, unless its request says `serializable`. Writes are the same at all levels.

Evidence: tests/server/services/kv/test_levels.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

from ostraka.api.services import COPIER
from ostraka.database.commands import Failure, Range, ReadCurrent, Txn
from ostraka.database.mirror.actions import FINISHED_FENCE, MirrorState, Phase, ReadFences, ReadMirror
from ostraka.database.mirror.steps import STILL_LOADING, SWITCHED
from ostraka.model.consistency import (
    SESSION,
    STALENESS,
    Consistency,
    ReadLevel,
    SessionToken,
)
from ostraka.model.durations import upper_bound
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.node.reads.levels import DEFAULT_MAX_WAIT, LeveledReads
from ostraka.server.auth.access import refusal_of
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.finished_sources import reads_current
from ostraka.server.rpc.keyspaces.kv import ReadBatches
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.steps import Result, Steps, Wait
from ostraka.server.tasks.member_lifecycle import membership_view
from ostraka.transport.http2.headers import RequestHead, metadata_block
from ostraka.transport.http2.server import ServerCall

TRAILERS_LIFETIME: Final[Duration] = MILLISECOND
"""Time for which replies reuse the encoded trailers with the age of the state."""
AGE_MARGIN: Final[Duration] = 2 * TRAILERS_LIFETIME
"""Added to the age in replies. So it is a maximum for all replies that reuse the trailers, also if clocks drift."""

_CURRENT_REVISION: Final = ReadCurrent([])
_LOADING: Final = Phase.LOADING


def read_served_by(rpc: Rpc) -> ServedBy:
    """The members that serve a read at the call's level."""
    member, level = rpc.member, rpc.level
    if level is None:
        return ServedBy.VOTERS
    may_be_old = level.consistency is Consistency.SESSION or level.consistency is Consistency.EVENTUAL
    if member.group.log_damage and may_be_old and member.group in rpc.keyspace.replicas():
        # During log recovery, the state is old, but committed. So it may be read, unless it is empty.
        view = membership_view(member.host, member.group)
        if view is not None and member.id in view.started:
            return ServedBy.RECOVERING
    return ServedBy.LEARNERS


class Levels:
    """The waits and the trailers of one member's calls."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._reads: Final = LeveledReads(member.host.clock, member.group, self._revision)
        self._linearizable: Final = ReadBatches(_read_each)
        self._encoded = b""  # The last result of `current_trailers`, with its state, and the end of its validity.
        self._encoded_for: object = None
        self._encoded_until: Instant = 0
        self._mirror: MirrorState = member.group.query(ReadMirror())
        self._fences: list[int] = member.group.query(ReadFences())
        member.group.on_installed.append(self._installed)

    def _installed(self) -> None:
        self._mirror = self.member.query(ReadMirror()) or self._mirror
        fences = self.member.query(ReadFences())
        self._fences = self._fences if fences is None else fences

    @property
    def is_finished(self) -> bool:
        """True if a mirror has replaced the default keyspace."""
        return FINISHED_FENCE in self._fences

    @property
    def _is_stopped(self) -> bool:
        """True if a switch has stopped the default keyspace, so that its mirror may have newer keys."""
        return bool(self._fences) or self.member.fence.is_of_switch

    @property
    def may_refuse(self) -> bool:
        """False if `refusal` refuses no read now, as usual."""
        return self._mirror.phase is _LOADING or self._is_stopped

    def refusal(self, head: RequestHead, query: Range | Txn) -> Failure | None:
        """The refusal of a read at any level, or None. During a load, keys would seem deleted, or have old values."""
        if self._mirror.phase is _LOADING and COPIER not in head.metadata:
            return STILL_LOADING
        return SWITCHED if self._is_stopped and reads_current(head, query) else None

    def is_recent(self, level: ReadLevel | None, serializable: bool) -> bool:
        """True if a read need not wait."""
        if level is None:
            return serializable or self.member.group.is_current_alone()
        return self._reads.is_served(level)

    def when_recent(
        self, rpc: Rpc, serializable: bool, read: Callable[[Rpc, Any], None], query: Range | Txn
    ) -> Steps[Result] | None:
        """Call `read` with the call and its query once the state is recent enough."""
        if self.is_recent(rpc.level, serializable):
            self._read(rpc, read, query)
        elif rpc.level is None or rpc.level.consistency is Consistency.LINEARIZABLE:
            self._linearizable.add(rpc, partial(self._read, rpc, read, query), self.member.group)
        else:
            return self._wait(rpc.call, rpc.level, partial(self._read, rpc, read, query))
        return None

    def _wait(self, call: ServerCall, level: ReadLevel, read: Callable[[], None]) -> Steps[Result]:
        # The refusal must arrive before the client's deadline, because it has the reason.
        time_left = DEFAULT_MAX_WAIT if call.deadline is None else (call.deadline - call.connection.now) * 9 // 10
        yield Wait(partial(self._reads.wait, level, time_left=time_left))
        read()
        return None

    def _read(self, rpc: Rpc, read: Callable[[Rpc, Any], None], query: Range | Txn) -> None:
        if (refused := self.refusal(rpc.call.head, query)) is not None:
            rpc.refuse(refusal_of(refused))
            return
        if rpc.level is not None:
            # A long read may show the state of this moment, so the age in its reply is counted from here.
            rpc.call.reply_trailers = partial(self._trailers, self.member.group.read_waiters.current_at)
        read(rpc, query)

    # Replies.

    def _revision(self) -> int:
        current = self.member.query(_CURRENT_REVISION)
        return 0 if current is None else int(current[0])

    def token_trailers(self) -> bytes:
        """The session's new token, for the reply to a write."""
        return _encoded_trailers(self.member.cluster_id, self._revision(), None)

    def current_trailers(self) -> bytes:
        """Token and age, for a reply with the current state. Encoded once per entry and `TRAILERS_LIFETIME`."""
        now, applied = self.member.host.clock.now(), self.member.group.meta
        if applied is not self._encoded_for or now >= self._encoded_until:
            self._encoded_for, self._encoded_until = applied, now + TRAILERS_LIFETIME
            self._encoded = self._trailers(self.member.group.read_waiters.current_at)
        return self._encoded

    def _trailers(self, current_at: Instant | None) -> bytes:
        """Token and age, for a reply with a state that was current at this instant."""
        age = self._reads.age_since(current_at)
        text = "unknown" if age is None else upper_bound(age + AGE_MARGIN)
        return _encoded_trailers(self.member.cluster_id, self._revision(), text)


def _read_each(rpcs: list[Rpc], reads: list[Callable[[], None]]) -> None:
    for index, rpc in enumerate(rpcs):
        rpc.call.attempt(reads[index])


@lru_cache(maxsize=1024)
def _encoded_trailers(cluster: int, revision: int, age: str | None) -> bytes:
    fields = [(SESSION, str(SessionToken(cluster, revision)))]
    return metadata_block(fields if age is None else [*fields, (STALENESS, age)])
