"""The log of slow requests. It names the caller and the keys, and never a value.

In an overload all calls are slow, so only a few of each caller are logged, and the others are counted.

Evidence: tests/server/monitoring/test_callers.py.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from typing import Final

from ostraka.api.monitoring import SlowCall
from ostraka.database.access.users import Caller
from ostraka.model.ids import SECOND, Duration
from ostraka.node.scheduling.accounts import Account
from ostraka.server.monitoring.call_texts import shown, shown_address, shown_keys
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.text import escaping_logger
from ostraka.translation.named_ranges import named_ranges
from ostraka.transport.http2.errors import Status

MAX_LOGGED: Final = 10  # Calls between two samples.
MAX_LOGGED_PER_CALLER: Final = 2

_SERVICES: Final = ("KV", "Lease", "Transactions", "Buckets", "Signed")  # Locks and administration wait by design.

log = escaping_logger("ostraka.server.slow")
log.addHandler(logging.NullHandler())  # A program that embeds a member prints keys only if it has set up logging.


class SlowCallLog:
    """Logs the slow calls of one node, and keeps them for its next report."""

    def __init__(self, member: Member, wall_clock: Callable[[], int]) -> None:
        self._wall_clock: Final = wall_clock
        self._calls: list[SlowCall] = []
        self._logged: Final = Counter[Account]()
        self._omitted = 0
        member.on_slow_call.append(self._add)

    def take(self) -> list[SlowCall]:
        """The calls since the last sample."""
        if self._omitted:
            log.warning("slow requests that were not logged: %d; `ostraka top` lists the callers", self._omitted)
        self._omitted = 0
        self._logged.clear()
        calls, self._calls = self._calls, []
        return calls

    def _add(self, rpc: Rpc, status: int, took: Duration) -> None:
        method = rpc.stats.path.rpartition(".")[2]
        if not method.startswith(_SERVICES):
            return
        if len(self._calls) >= MAX_LOGGED or self._logged[rpc.flow.account] >= MAX_LOGGED_PER_CALLER:
            self._omitted += 1
            return
        self._logged[rpc.flow.account] += 1
        user, address, keys = shown(_user_of(rpc)), shown_address(rpc.flow.address), _keys_of(rpc)
        time, result = max(self._wall_clock(), 0) / SECOND, Status(status).name
        self._calls.append(SlowCall(time, took / SECOND, method, result, user, address, keys))
        caller = f"the user {user!r} at {address}" if user else address
        log.warning(
            "slow request: %s from %s took %d ms (%s): %s",
            method,
            caller,
            1000 * took / SECOND,
            result,
            keys or "no keys",
        )


def _user_of(rpc: Rpc) -> str:
    """The account does not tell: it is that of the address if this has a cap."""
    access = rpc.member.access
    caller = access.identify(rpc.call) if access.enabled and access.signed is None else None
    return caller.user if isinstance(caller, Caller) else ""


def _keys_of(rpc: Rpc) -> str:
    return shown_keys(
        named_ranges(rpc.stats.path, rpc.request), rpc.keyspace.name or getattr(rpc.request, "bucket", "")
    )
