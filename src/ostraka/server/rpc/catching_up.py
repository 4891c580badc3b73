"""Calls that wait until this member has caught up after its start.

A member starts with the state of its last flush, which may be older than a state that it has shown before. So the
methods that can answer from the local state wait until that state has been current once. Reads that name a consistency
level wait in `node.reads.levels`.

Evidence: tests/server/rpc/test_catching_up.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.api.policies import POLICIES
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.keyspaces.interface import requires_leader
from ostraka.server.rpc.member import ServedBy
from ostraka.server.rpc.options import LEVELED_METHODS, names_level
from ostraka.server.rpc.steps import CallRefused, Pause, Steps, StopTimeout
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED
from ostraka.transport.http2.headers import RequestHead

CHECK_INTERVAL: Final[Duration] = 50 * MILLISECOND

LOCAL_READS: Final = frozenset(path for path, policy in POLICIES.items() if policy.reads_local_state)
"""The methods that wait. Diagnostic ones, such as Status and MemberList, must also work without a quorum."""

RANGE: Final = "/etcdserverpb.KV/Range"
RUN: Final = "/ostraka.v1.Transactions/Run"
WATCH: Final = "/etcdserverpb.Watch/Watch"
_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"


def reads_local_state(head: RequestHead) -> bool:
    """True if a call waits for the default group."""
    return (
        head.path in LOCAL_READS
        and not (head.path in LEVELED_METHODS and names_level(head))
        and not (head.path == _SNAPSHOT and head.metadata.get(CONSISTENCY) == Consistency.EVENTUAL)
    )


def catch_up(rpc: Rpc) -> Steps[None]:
    """Wait while the call `is_behind`: see `Group.catch_up`. A stream that needs no leader has no time limit."""
    member, call = rpc.member, rpc.call
    deadline = member.host.clock.now() + member.request_timeout
    yield StopTimeout()
    while rpc.keyspace.is_behind(call.head) and not call.over:
        refusal = member.admission_refusal(call.head, ServedBy.LEARNERS)
        if member.failed is not None or member.is_stopping:
            refusal = SERVER_STOPPED
        elif (call.unary is not None or requires_leader(call.head)) and member.host.clock.now() >= deadline:
            refusal = NO_LEADER
        if refusal is not None:
            raise CallRefused(refusal, "nothing was done: this member has not caught up since its start")
        yield from rpc.keyspace.catch_up()
        if rpc.keyspace.is_behind(call.head):
            yield Pause(CHECK_INTERVAL)


def catch_up_briefly(rpc: Rpc) -> Steps[None]:
    """Let a diagnostic call wait for the default group, but only as long as an election may take."""
    member, clock = rpc.member, rpc.member.host.clock
    deadline = clock.now() + member.leader_timeout
    while member.group.read_waiters.is_behind and member.has_leader and clock.now() < deadline:
        if member.host.stopped or member.is_stopping:
            raise CallRefused(SERVER_STOPPED)
        yield Pause(CHECK_INTERVAL)
