"""Accounts: the use that each caller makes of one node. A caller is a user, or else an address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant

USER: Final = "user"
ADDRESS: Final = "address"
NODE: Final = "node"  # Work without a client here: that for other nodes, and background work.

MAX_ACCOUNTS = 1 << 14  # Each takes about 500 bytes. Beyond it, the quarter that was idle longest is closed.
CAP_BURST: Final[Duration] = 100 * MILLISECOND  # A capped caller can save up its share of this time.
MAX_DEBT: Final[Duration] = SECOND  # The longest time for which a cap stops its caller.


class Account:
    """One caller. Its counters only grow, except for `waiting` and `connections`."""

    def __init__(self, kind: str, name: str) -> None:
        self.kind: Final = kind
        self.name: Final = name
        self.address = ""  # That of its newest connection.
        self.time: Duration = 0  # The event loop's time for its work, which includes applying its writes.
        self.calls = 0
        self.received = 0  # Bytes of requests.
        self.sent = 0  # Bytes of replies and events.
        self.refused = 0  # Calls that were refused for a shortage, or for its cap.
        self.abandoned = 0  # Calls that it had given up before their response, mostly at their deadline.
        self.waiting = 0  # Calls that wait for admission now.
        self.connections = 0
        self.cap = 0.0  # The largest part of the node's time that it may use; 0: any.
        self.capped_until: Instant = 0
        self._input_paid_at: Instant = 0  # See `charge_input`.
        self.charged_at: Instant = 0
        self.write_time: Duration = 0  # The last `SimilarWrites.time`, as the estimate for new connections.
        self.is_closed = False  # True once `Accounts` has forgotten it.

    def charge(self, took: Duration, now: Instant, counts_for_cap: bool = True) -> None:
        self.time += took
        self.charged_at = now
        if self.cap and counts_for_cap:
            self.capped_until = _paid_at(self.capped_until, int(took / self.cap), now)

    def charge_input(self, took: Duration, now: Instant) -> None:
        """Input uses at most half of a cap. Waiting does not slow a flood of requests, so none would succeed."""
        counts_for_cap = self.cap > 0 and self._input_paid_at <= now
        self.charge(took, now, counts_for_cap)
        if counts_for_cap:
            self._input_paid_at = _paid_at(self._input_paid_at, int(2 * took / self.cap), now)


def _paid_at(before: Instant, debt: Duration, now: Instant) -> Instant:
    return min(max(before, now - CAP_BURST) + debt, now + MAX_DEBT)


class SimilarWrites:
    """A flow's writes of about the same size: see `server.rpc.admission.writes`."""

    def __init__(self) -> None:
        self.time: Duration = 0  # The average of the recent ones.
        self.measured_at: Instant | None = None
        self.in_window: Duration = 0


class Flow:
    """The work of one caller on one connection. The flows of an account share its part of the node."""

    def __init__(self, account: Account, address: str = "") -> None:
        self.account: Final = account
        self.address: Final = address
        self.writes: Final[dict[int, SimilarWrites]] = {}  # By their lanes.
        account.address = address


class Accounts:
    """The accounts of one node."""

    def __init__(self) -> None:
        self.open: Final[dict[tuple[str, str], Account]] = {}  # By kind and name.
        self._caps: Mapping[tuple[str, str], float] = {}

    def of(self, kind: str, name: str) -> Account:
        """The account of a caller, which is opened if there is none."""
        account = self.open.get((kind, name))
        if account is None:
            if len(self.open) >= MAX_ACCOUNTS:
                self._close_idle()
            account = self.open[kind, name] = Account(kind, name)
            account.cap = self._caps.get((kind, name), 0.0)
        return account

    def set_caps(self, caps: Mapping[tuple[str, str], float]) -> None:
        """Replace all caps: see `Account.cap`."""
        self._caps = caps
        for caller, account in self.open.items():
            if account.cap != caps.get(caller, 0.0):
                account.cap = caps.get(caller, 0.0)
                account.capped_until = 0

    def _close_idle(self) -> None:
        by_use = sorted(
            self.open.values(),
            key=lambda candidate: (candidate.waiting > 0, candidate.connections > 0, candidate.charged_at),
        )
        for account in by_use[: len(by_use) // 4 + 1]:
            account.is_closed = True
            del self.open[account.kind, account.name]
