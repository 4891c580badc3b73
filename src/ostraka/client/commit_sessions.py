"""The sessions in which a client sends its commits, so that each is executed once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.api import etcd
from ostraka.client.attempts import ReservationSlots
from ostraka.client.connections import forks
from ostraka.client.connections.calls import Calls
from ostraka.client.kv import COMMIT, TXN
from ostraka.client.session import REQUEST_WINDOW, SessionPool
from ostraka.client.write_queue import WriteQueue
from ostraka.errors import (
    NotExecuted,
)

MAX_RUNNING_COMMITS: Final = REQUEST_WINDOW  # More would only wait at the members, while their timeouts run.


class CommitSessions:
    """Sends the commits of one client through its pool of sessions, so that the default keyspace executes each once.

    Commits that wait for a reservation can take all turns of a queue. So those that end one have their own.
    """

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self.pool: Final = SessionPool(calls)  # The client also uses it for its other writes.
        self._unreserved_queue: Final = WriteQueue(MAX_RUNNING_COMMITS)
        self._reserved_queue: Final = WriteQueue(MAX_RUNNING_COMMITS)
        self.slots = ReservationSlots()
        self.hot_keys: Final[set[bytes]] = set()  # They had been changed when their last reservation was granted.
        forks.register(self)

    def _after_fork(self) -> None:
        self.slots = ReservationSlots()

    async def commit(self, request: etcd.CommitRequest) -> Any:
        """Send a `CommitRequest` until its outcome is known."""
        if self._calls.has_session:
            return await self._calls.unary(COMMIT, request, repeatable=True)
        if not self._calls.is_sharded:
            queue = self._reserved_queue if request.reservation else self._unreserved_queue
            return await self.pool.write(queue, COMMIT, request, None)
        await self.pool.fence_given_up(self._calls.timeout)
        try:
            return await self._calls.unary(COMMIT, request, repeatable=True)  # The keyspace remembers its id.
        except BaseException as error:
            if not isinstance(error, NotExecuted):
                self.pool.given_up.add_commit(request)
            raise

    async def txn(self, make: Callable[[int], etcd.TxnRequest]) -> Any:
        """Send a `TxnRequest` until its outcome is known. It has no id, so it needs a session in each keyspace.

        `make` gets the id of that session, or 0 if it is not known.
        """
        if self._calls.has_session:
            return await self._calls.unary(TXN, make(0), repeatable=True)
        return await self.pool.write(self._unreserved_queue, TXN, make, None)
