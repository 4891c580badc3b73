"""The attempts of a transaction: the pauses between them, and the limit on their reservations."""

from __future__ import annotations

import asyncio
import random
from functools import cached_property
from typing import Any, Final

from ostraka.client.connections.calls import secrets
from ostraka.errors import (
    Conflict,
)

MAX_ATTEMPTS: Final = 50  # Maximum number of executions of a function with `transactional`.
FIRST_RETRY_PAUSE: Final = 0.005  # Maximum seconds of a pause, if reservations fail. It doubles with each conflict.
MAX_RETRY_PAUSE: Final = 0.25  # Maximum seconds before any execution.
MAX_RESERVING: Final = 16  # Transactions of one client that await or hold a reservation.
SLOT_TIMEOUT: Final = 4.0  # Seconds after which members have ended a reservation: two to await it, and two to hold it.


class Attempts:
    """The attempts of one transaction. They share their age and a request id, so the cluster commits only one."""

    def __init__(self, is_retried: bool = False) -> None:
        self.is_retried: Final = is_retried  # Another attempt follows a conflict.
        self.granted: Any = None  # The `ReserveResponse` that the first attempt has left to the second one.
        self.first_revision = 0  # The snapshot of the first attempt that has read; older transactions have priority.
        self.failed = 0  # The number of attempts that ended with a conflict.
        self.own_conflicts: Final[list[set[bytes]]] = []  # For each conflict with its own writes: the spoiled reads.
        self.last_commit: Any = None  # The request of the last attempt.

    @cached_property
    def request(self) -> bytes:
        """The id. It is drawn late, since a process may be cloned while its transaction is open."""
        return secrets.randbytes(16)

    def pause_after(self, conflict: Conflict) -> float:
        """The seconds to wait before the next attempt. Raises Conflict if this was the last one."""
        self.failed += 1
        if self.failed == MAX_ATTEMPTS:
            raise Conflict(
                f"{conflict}; all {MAX_ATTEMPTS} attempts had a conflict, so the transaction wrote nothing. "
                "Any writes of the function outside of it remain, also those of its threads"
            ) from conflict
        if self.failed == 1 or (self.last_commit is not None and self.last_commit.reservation):
            return 0.0  # The next attempt waits for its reservation.
        return random.uniform(0, min(FIRST_RETRY_PAUSE * 2 ** (self.failed - 1), MAX_RETRY_PAUSE))


class ReservationSlots:
    """Limits the reservations of one client. Additional transactions wait here, in order.

    Members drop reservations that are too many, or wait too long. The commits of these transactions would wait for the
    holder, and keep the client's other commits from their turns.
    """

    def __init__(self) -> None:
        self._free: Final = asyncio.Semaphore(MAX_RESERVING)
        self._timers: Final[dict[Attempts, asyncio.TimerHandle]] = {}

    async def acquire(self, attempts: Attempts) -> None:
        """Wait for a slot, or renew it. It expires, since its function may wait for another transaction."""
        if attempts in self._timers:
            self._timers[attempts].cancel()
        else:
            await self._free.acquire()
        self._timers[attempts] = asyncio.get_running_loop().call_later(SLOT_TIMEOUT, self.release, attempts)

    def has(self, attempts: Attempts) -> bool:
        return attempts in self._timers

    def release(self, attempts: Attempts) -> None:
        """Free this transaction's slot, if it has one."""
        if (timer := self._timers.pop(attempts, None)) is not None:
            timer.cancel()
            self._free.release()
