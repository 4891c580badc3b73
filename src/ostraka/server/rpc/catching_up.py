"""Calls that wait until this member has caught up after its start.

A member starts with the state of its last flush, which may be older than a state that it has shown before. So the
methods that can answer from the local state wait until that state has been current once. Reads that name a consistency
level wait in `node.reads.levels`.

Evidence: tests/server/test_catching_up.py.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ostraka.errors import NotExecuted
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import ServedBy
from ostraka.server.rpc.options import LEVELED_METHODS, names_level
from ostraka.server.rpc.steps import CallRefused, Pause, Steps, StopTimeout, Wait
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED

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

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
_RUN: Final = "/ostraka.v1.Transactions/Run"
_SHARDED_READS: Final = ("/etcdserverpb.KV/Range", _RUN)


def is_behind(rpc: Rpc) -> bool:
    """True if the call could show an older state than this member has shown before its start."""
    head = rpc.call.head
    path = head.path
    if (
        rpc.member.group.read_waiters.is_behind
        and (path in LOCAL_READS or (path == _RUN and rpc.keyspace is None))
        and not (path in LEVELED_METHODS and names_level(head))
        and not (path == _SNAPSHOT and head.metadata.get(CONSISTENCY) == Consistency.EVENTUAL)
    ):
        return True
    keyspace = rpc.keyspace
    if keyspace is None or keyspace.is_deleted or keyspace.checks.tears:  # Their groups never catch up.
        return False
    if path == _WATCH:  # A watch begins at the revision that this node knows.
        is_known = keyspace.ledger.has_been_current and keyspace.snapshot_now() is not None
        return keyspace.is_behind or keyspace.may_be_torn or not is_known
    return (
        path in _SHARDED_READS
        and (keyspace.is_behind or not keyspace.ledger.has_been_current)
        and head.metadata.get(CONSISTENCY) != Consistency.EVENTUAL
    )


def catch_up(rpc: Rpc) -> Steps[None]:
    """Wait while the call `is_behind`: see `Group.catch_up`. A stream waits as long as its client does."""
    member, call = rpc.member, rpc.call
    deadline = member.host.clock.now() + member.request_timeout
    yield StopTimeout()
    while is_behind(rpc) and not call.over:
        refusal = member.admission_refusal(call.head, ServedBy.LEARNERS)
        if member.failed is not None or member.is_stopping:
            refusal = SERVER_STOPPED
        elif call.unary is not None and member.host.clock.now() >= deadline:
            refusal = NO_LEADER
        if refusal is not None:
            raise CallRefused(refusal, "nothing was done: this member has not caught up since its start")
        if rpc.keyspace is not None and rpc.keyspace.ledger.local() is None:
            with suppress(NotExecuted):
                yield Wait(rpc.keyspace.ledger.read_index, has_timeout=False)
        if is_behind(rpc):
            yield Pause(CHECK_INTERVAL)
