"""The log of slow requests. It names the caller and the keys, and never a value.

In an overload all calls are slow, so only a few of each caller are logged, and the others are counted.

Evidence: tests/server/monitoring/test_callers.py.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.monitoring import MAX_TEXT_LENGTH, SlowCall
from ostraka.database.access.users import Caller
from ostraka.database.commands import Txn
from ostraka.model.ids import SECOND, Duration
from ostraka.node.scheduling.accounts import Account
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.text import printable
from ostraka.transport.http2.errors import Status

MAX_LOGGED: Final = 10  # Calls between two samples.
MAX_LOGGED_PER_CALLER: Final = 2
MAX_SHOWN_LENGTH: Final = 80  # Characters of a name or a key.
MAX_SHOWN_RANGES: Final = 3
MAX_SEARCHED_RANGES: Final = 200  # The operations of a transaction among which ranges are preferred to single keys.

_SERVICES: Final = ("KV", "Lease", "Transactions", "Buckets", "Signed")  # Locks and administration wait by design.

log = logging.getLogger("ostraka.server.slow")
log.addHandler(logging.NullHandler())  # A program that embeds a member prints keys only if it has set up logging.


class SlowCallLog:
    """Logs the slow calls of one node, and keeps them for its next report."""

    def __init__(self, member: Member, threshold: Duration, wall_clock: Callable[[], int]) -> None:
        self._wall_clock: Final = wall_clock
        self._calls: list[SlowCall] = []
        self._logged: Final = Counter[Account]()
        self._omitted = 0
        member.slow_call_time = threshold
        member.on_slow_call = self._add

    def take(self) -> list[SlowCall]:
        """The calls since the last sample."""
        if self._omitted:
            log.warning("slow requests that were not logged: %d; `ostraka top` lists the callers", self._omitted)
        self._omitted = 0
        self._logged.clear()
        calls, self._calls = self._calls, []
        return calls

    def _add(self, rpc: Rpc, status: int, took: Duration) -> None:
        method = rpc.tally.path.rpartition(".")[2]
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


def shown(text: str) -> str:
    """A client's text, short and on one line."""
    text = printable(text[: MAX_SHOWN_LENGTH + 1]).encode(errors="backslashreplace").decode()
    return text if len(text) <= MAX_SHOWN_LENGTH else f"{text[:MAX_SHOWN_LENGTH]}..."


def shown_address(address: str) -> str:
    """Unix sockets and calls within the process have no address."""
    return shown(address.removeprefix("::ffff:")) or "local"


def _user_of(rpc: Rpc) -> str:
    """The account does not tell: it is that of the address if this has a cap."""
    access = rpc.member.access
    caller = access.identify(rpc.call) if access.enabled and access.signed is None else None
    return caller.user if isinstance(caller, Caller) else ""


def _keys_of(rpc: Rpc) -> str:
    ask = rpc.ask
    if isinstance(ask, bytes) and rpc.tally.path.endswith("/Commit"):
        with suppress(DecodeError):
            ask = etcd.CommitRequest.FromString(ask)
    ranges = sorted(dict.fromkeys(islice(_ranges_of(ask), MAX_SEARCHED_RANGES)), key=lambda each: not each[1])
    parts = [f"[{_quoted(key)}, {_quoted(end)})" if end else _quoted(key) for key, end in ranges[:MAX_SHOWN_RANGES]]
    if len(ranges) > MAX_SHOWN_RANGES:
        parts.append("and more")
    if place := rpc.keyspace.name or getattr(ask, "bucket", ""):
        parts.append(f"in {shown(place)}")
    return " ".join(parts)[:MAX_TEXT_LENGTH]


def _ranges_of(ask: Any) -> Iterator[tuple[bytes, bytes]]:
    """The keys in a parsed request, each with the end of its range. No other field is read, so no value can leak."""
    if hasattr(ask, "as_range"):  # The KV service's `Read`.
        yield from _ranges_of(ask.as_range())
    elif isinstance(ask, tuple):  # A parser's result, with the command first.
        yield from _ranges_of(ask[0])
    elif isinstance(ask, Txn):
        for each in chain(ask.compares, ask.success, ask.failure):
            yield from _ranges_of(each)
    elif isinstance(ask, etcd.CommitRequest | etcd.ReserveRequest):
        for part in chain(ask.reads, ask.writes):
            yield from _ranges_of(part)
    elif isinstance(key := getattr(ask, "key", None), bytes):
        yield key, getattr(ask, "range_end", b"")


def _quoted(key: bytes) -> str:
    return shown(repr(key[:MAX_SHOWN_LENGTH])[1:])
