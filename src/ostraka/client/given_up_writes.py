"""Fencing of writes that were given up: after a timeout or a cancellation, a write may still be on its way.

It must not be executed after a write that its client begins later. A session executes no request whose number is
acknowledged or used. So the next write of the same session usually fences it, by its `acked`. Any other write waits
until a request that changes nothing has done so.

A sharded keyspace ignores the session of an interactive transaction. It executes only one commit with each id, so there
a commit that changes nothing uses up the id.

At a keyspace's own port, a client can't tell that it is sharded, so it sends the empty commit to the default keyspace,
too, which refuses it. A `proclaim` needs no fence, since it compares the revision of its key.

Evidence: tests/client/test_given_up_writes.py. Reasons: docs/decisions/0098-writes-of-keys-use-sessions.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from ostraka.api import etcd
from ostraka.client.before_writes import BEHIND_OTHERS, SharedStep, seconds_until, wait_until
from ostraka.client.connections import forks
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.inline import to_loop
from ostraka.client.connections.outcomes import is_from_server
from ostraka.client.kv import COMMIT, TXN
from ostraka.errors import NotExecuted, PermissionDenied, SessionExpired
from ostraka.model import refusal_texts
from ostraka.translation.error_classes import SessionTaken

if TYPE_CHECKING:
    from ostraka.client.session import ClusterSession

MAX_KEY_BYTES: Final = 1 << 10  # A longer key is cut, so that no server refuses `no_change` for its size.
MAX_COMMIT_FENCES: Final = 128  # Maximum number of commits that are fenced at a time.


class GivenUpWrites:
    """The writes of one client that were given up, and are not fenced yet."""

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self._after_fork()
        forks.register(self)

    def _after_fork(self) -> None:
        # Inline code may read these two, and add to them after an interrupt.
        self.by_session: dict[ClusterSession, dict[int, bytes]] = {}  # The number of each write, and one of its keys.
        self._commits: dict[bytes, bytes] = {}  # The id of each commit, and one of its keys.
        self._fencing = SharedStep(self._calls)

    @property
    def exist(self) -> bool:
        return bool(self.by_session or self._commits)

    def add_commit(self, request: etcd.CommitRequest) -> None:
        """Record a commit that has ended without an answer."""
        if request.writes:
            self._commits[request.request] = written_key(request)

    def add(self, session: ClusterSession, number: int, request: Any) -> None:
        """Record a write whose request has ended without an answer."""
        keys = {**self.by_session.get(session, {}), number: written_key(request)}
        # The fence of an acknowledged number also covers all lower ones. So a long outage does not fill the memory.
        acked = session.acked
        lowest = max([other for other in keys if other <= acked], default=0)
        self.by_session[session] = {other: key for other, key in keys.items() if other >= lowest}
        if isinstance(request, etcd.CommitRequest):  # The endpoints may be the ports of a sharded keyspace.
            self.add_commit(request)

    def forget(self, session: ClusterSession, number: int, acked: int) -> None:
        """Record that the cluster has processed a request with these numbers."""
        if (keys := self.by_session.get(session)) is None:
            return
        if left := {other: key for other, key in keys.items() if other > acked and other != number}:
            self.by_session[session] = left
        else:
            del self.by_session[session]

    async def fence(self, deadline: float, own: ClusterSession | None = None) -> bool:
        """Fence all writes but those that the next request of `own` acknowledges. Returns False if there were none.

        Raises NotExecuted.
        """
        await to_loop()
        forks.reset_if_forked()
        has_waited = False
        while (session := self._next_to_fence(own)) is not None or self._commits:
            step = self._fence_commits if session is None else partial(self._fence_session, session)
            await self._fencing.run_or_wait(step, deadline)
            has_waited = True
        return has_waited

    def _next_to_fence(self, own: ClusterSession | None) -> ClusterSession | None:
        for session, keys in self.by_session.copy().items():
            if session is not own or max(keys) > session.acked:
                return session
        return None

    async def _fence_session(self, session: ClusterSession, deadline: float) -> None:
        """Each write above `acked` needs its own fence. Otherwise one is enough."""
        keys = self.by_session.get(session, {})
        numbers = [number for number in keys if number > session.acked] or sorted(keys)[-1:]
        await _run_together(self._fence_write(session, number, keys[number], deadline) for number in numbers)

    async def _fence_write(self, session: ClusterSession, given_up: int, key: bytes, deadline: float) -> None:
        """Fence the write with the number `given_up`, and all acknowledged ones."""
        number = given_up  # While an earlier write is pending, `acked` can't reach this number. So it is used up.
        acked = session.acked
        if given_up <= acked:
            number, _ = session.begin_request()
            session.end_request(number)
        metadata, seconds = session.metadata(number, acked), seconds_until(self._calls, deadline)
        try:
            await self._calls.unary(
                TXN, no_change(key), seconds, repeatable=True, metadata=metadata, retries_overloaded=False
            )
        except (SessionExpired, SessionTaken):
            pass  # These are answers of the session, as is a denial.
        except NotExecuted as error:
            if not _is_denial(error) and refusal_texts.NUMBER_USED not in str(error):
                if number != given_up:
                    raise
                # A refusal may be a member's, or the stored reply to the write.
                await wait_until(self._calls, deadline, partial(session.wait_until_acked, given_up), BEHIND_OTHERS)
                return
        self.forget(session, number, acked)

    async def _fence_commits(self, deadline: float) -> None:
        commits = islice(self._commits.copy().items(), MAX_COMMIT_FENCES)
        await _run_together(self._fence_commit(commit_id, key, deadline) for commit_id, key in commits)

    async def _fence_commit(self, commit_id: bytes, key: bytes, deadline: float) -> None:
        """Use up the id with a commit that deletes an empty range. One without writes would not be recorded."""
        key = max(key, b"\0\0")  # A range that ends with a single zero byte has no end.
        request = etcd.CommitRequest(request=commit_id, writes=[etcd.Write(key=key, range_end=key, delete=True)])
        seconds = seconds_until(self._calls, deadline)
        try:
            await self._calls.unary(COMMIT, request, seconds, repeatable=True, retries_overloaded=False)
        except NotExecuted as error:
            # After a denial, the keyspace makes sure that it denies the earlier commit, too.
            if not _is_denial(error) and refusal_texts.COMMIT_NEEDS_SESSION not in str(error):
                raise
        del self._commits[commit_id]


def _is_denial(error: NotExecuted) -> bool:
    """True if the cluster has denied a fence. One that a proxy has denied has fenced nothing."""
    return isinstance(error, PermissionDenied) and is_from_server(error)


async def _run_together(fences: Iterable[Awaitable[None]]) -> None:
    """Wait until all have ended, and raise the first one's error."""
    for error in await asyncio.gather(*fences, return_exceptions=True):
        if error is not None:
            raise error


def no_change(key: bytes) -> etcd.TxnRequest:
    """A write that changes nothing, and works in a full database: a deletion in a branch that is never taken.

    Permissions are checked for both branches, so the key should be one that the user writes.
    """
    return etcd.TxnRequest(failure=[{"request_delete_range": {"key": key}}])


def written_key(request: Any) -> bytes:
    """A key for `no_change`: the first one that a request writes, if there is any."""
    return next(_written_keys(request), b"")[:MAX_KEY_BYTES] or b"\0"


def _written_keys(request: Any) -> Iterator[bytes]:
    if isinstance(request, etcd.TxnRequest):
        for operation in (*request.success, *request.failure):
            if kind := operation.WhichOneof("request"):
                yield from _written_keys(getattr(operation, kind))
    elif isinstance(request, etcd.CommitRequest):
        yield from (write.key for write in request.writes)
    elif isinstance(request, etcd.PutRequest | etcd.DeleteRangeRequest):
        yield request.key
