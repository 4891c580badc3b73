"""Calls that wait until this member has caught up after its start.

A member starts with the state of its last flush, which may be older than a state that it has shown before. So the
methods that can answer from the local state wait until that state has been current once. Reads that name a consistency
level wait in `node.reads.levels`.

Evidence: tests/server/test_catching_up.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.node.group import Group
from ostraka.server.auth.second_check import WaitingStream
from ostraka.server.rpc.calls import refuse
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED, Refusal
from ostraka.transport.http2.server import Receiver, ServerCall, StreamHandler

CHECK_INTERVAL: Final[Duration] = 50 * MILLISECOND

LOCAL_READS: Final = frozenset(
    (
        *(f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Txn")),
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Auth/AuthStatus",
        "/v3electionpb.Election/Observe",
        "/ostraka.v1.Signed/Watch",
    )
)
"""The methods that wait. Diagnostic ones, such as Status and MemberList, must also work without a quorum."""


def any_behind(groups: Collection[Group]) -> bool:
    """True if one of these groups has not caught up since the start."""
    for group in groups:  # noqa: SIM110  # A generator would cost more on each read.
        if group.read_waiters.is_behind:
            return True
    return False


def call_after_catching_up(
    member: Member, call: ServerCall, groups: Collection[Group], pass_on: Callable[[], None]
) -> None:
    """Call `pass_on` once these groups have caught up, or refuse the call after the request timeout."""
    _WaitingCall(member, call, groups, pass_on).check()


def stream_after_catching_up(
    member: Member, call: ServerCall, groups: Collection[Group], handler: StreamHandler
) -> Receiver:
    """Pass a new stream to its handler once these groups have caught up. It waits as long as its client does."""
    stream = WaitingStream(call, handler)
    waiting = _WaitingCall(member, call, groups, stream.begin)
    waiting.deadline = None
    member.host.clock.call_soon(call.guarded(waiting.check))
    return stream


class _WaitingCall:
    """A call that waits until some groups have caught up. The groups do that by themselves: see `Group.catch_up`."""

    def __init__(
        self, member: Member, call: ServerCall, groups: Collection[Group], pass_on: Callable[[], None]
    ) -> None:
        self.deadline: Instant | None = member.host.clock.now() + member.request_timeout
        self._member: Final = member
        self._call: Final = call
        self._groups: Final = groups
        self._pass_on: Final = pass_on

    def check(self) -> None:
        """Pass the call on, refuse it, or check again later."""
        member, call, now = self._member, self._call, self._member.host.clock.now()
        if call.over:
            return
        if not any_behind(self._groups):
            self._pass_on()
        elif (refusal := self._refusal(now)) is not None:
            tally = member.tally(call.head.path)
            tally.started += 1
            refuse(call, tally, refusal, "nothing was done: this member has not caught up since its start")
        else:
            member.host.clock.call_at(now + CHECK_INTERVAL, call.guarded(self.check))

    def _refusal(self, now: Instant) -> Refusal | None:
        if self._member.failed is not None or self._member.is_stopping:
            return SERVER_STOPPED
        if self.deadline is not None and now >= self.deadline:
            return NO_LEADER
        return self._member.admission_refusal(self._call, learner=True)
