"""The calls that wait for a lock or a leadership, in either kind of keyspace."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.api.packing import Packer
from ostraka.database.access.users import Caller
from ostraka.database.commands import (
    Failure,
    LeaseId,
)
from ostraka.errors import OstrakaError
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import CallRefused
from ostraka.server.services.locks.lock_queue import LockQueue, LockWaiter
from ostraka.translation.locks import (
    FENCING_TOKEN,
)
from ostraka.translation.refusals import ENDED_BY_STALL, SERVER_STOPPED, TIMED_OUT, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.errors import Status

RELEASE_BYTES: Final = 64
"""An upper bound for the bytes that `Unlock` or `Resign` needs beside the name, which `Resign` contains twice."""


class LockCall:
    """A gRPC call that is answered when its caller owns the name."""

    def __init__(self, queue: LockQueue, rpc: Rpc, pack: Callable[[Packer, LockWaiter], bytes]) -> None:
        self._queue: Final = queue
        self._rpc: Final = rpc
        self.call: Final = rpc.call
        self._pack: Final = pack
        self.waiter: LockWaiter

    def acquire(self, name: bytes, lease: LeaseId, value: bytes) -> None:
        """Wait for the name."""
        self._rpc.check_size(len(name) + RELEASE_BYTES)  # Otherwise the request that releases it could be too large.
        user = self._rpc.member.access.identify_for_long(self.call.head, self.call.client_name)
        if not isinstance(user, Caller):
            raise CallRefused((Status.UNKNOWN, user[1]))
        arguments = self._queue, name, lease, value, self._settled, user, self.call.guarded
        self.waiter = self._rpc.keyspace.waiter(self._rpc, arguments)
        if not self._queue.reserve(self.call, len(name) + len(value)):
            raise CallRefused(TOO_MANY_REQUESTS)
        self._rpc.note_result(self.waiter)
        self._queue.calls[self] = None
        self._rpc.keyspace.lock_calls[self.call] = self.abandon
        self.call.on_cancel = self._cancelled
        self.waiter.begin()
        if self.call.inbox is not None:
            self.call.inbox.answered()  # The caller may wait for long. Other large requests must not wait with it.

    def stop(self) -> None:
        """Refuse the call, since this member is about to stop."""
        self._forget()
        self.waiter.cancel()
        self._rpc.refuse(SERVER_STOPPED)

    def abandon(self, refusal: Refusal = ENDED_BY_STALL) -> None:
        """End the call, since this node would never see its turn."""
        self._forget()
        self.waiter.abandon()
        self._rpc.refuse(refusal, "the caller's key stays in the queue until its lease ends")

    def _forget(self) -> None:
        del self._queue.calls[self], self._rpc.keyspace.lock_calls[self.call]
        self._queue.release(self.call)

    def _cancelled(self) -> None:
        """Give up: the client has cancelled the call, or its deadline has passed."""
        if self in self._queue.calls:
            self._forget()
            self._rpc.stats.handled[Status.CANCELLED] += 1
            self.waiter.cancel()

    def _settled(self, result: Failure | OstrakaError | None) -> None:
        self._forget()
        if result is None and self.waiter.keyspace and self._rpc.member.fence.alarms:
            # The fence can't wait for these calls, since they have no timeout.
            self._rpc.refuse(TIMED_OUT, "the alarm CORRUPT was raised meanwhile: the key stays until its lease ends")
        elif result is None:
            self._rpc.stats.handled[Status.OK] += 1
            reply, audit = self._pack(self._rpc.keyspace.packer, self.waiter), self._rpc.member.audit
            if audit is not None:
                audit.replied(self.call, reply)
            self.call.send(reply)
            self.call.finish(trailers=((FENCING_TOKEN, str(self.waiter.token)),))
        elif isinstance(result, Failure):
            self._rpc.refuse((Status.UNKNOWN, result.message))
        else:
            self._rpc.refuse(self._rpc.member.refusal(result))
