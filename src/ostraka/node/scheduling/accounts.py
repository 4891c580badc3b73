"""Accounts: the use that each caller makes of one node. A caller is a user, or else an address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, Instant

USER: Final = "user"
ADDRESS: Final = "address"
NODE: Final = "node"  # The other nodes, which read this one's replicas for their clients.

MAX_ACCOUNTS = 1 << 14  # Each takes about 500 bytes. Beyond it, the quarter that was idle longest is closed.
HALF_LIFE_BITS: Final = 27  # A load is halved each 2^27 ns, which is 134 ms.
LIGHT_LOAD: Final[Duration] = 8 * MILLISECOND  # The load of a caller that steadily uses 4 % of the time.
CAP_BURST: Final[Duration] = 100 * MILLISECOND  # A capped caller can save up its share of this time.


class Load:
    """A sum of recent times, in which older ones count less."""

    __slots__ = ("period", "value")

    def __init__(self) -> None:
        self.period = 0
        self.value: Duration = 0

    def at(self, now: Instant) -> Duration:
        period = now >> HALF_LIFE_BITS
        if period > self.period:
            self.value >>= min(period - self.period, 60)
            self.period = period
        return self.value

    def add(self, took: Duration, now: Instant, peak: Load) -> None:
        """`peak`: the highest load among this one's peers."""
        self.value = self.at(now) + took
        if self.value > peak.at(now):
            peak.value = self.value


class Account:
    """One caller. Its counters only grow, except for `waiting` and `connections`."""

    def __init__(self, kind: str, name: str, heaviest_account: Load) -> None:
        self.kind: Final = kind
        self.name: Final = name
        self.address = ""  # That of its newest connection.
        self.time: Duration = 0  # The event loop's time for its work, which includes applying its writes.
        self.calls = 0
        self.received = 0  # Bytes of requests.
        self.sent = 0  # Bytes of replies and events.
        self.refused = 0  # Calls that were refused for a shortage, or for its cap.
        self.abandoned = 0  # Calls that it had given up before their answer, mostly at their deadline.
        self.waited: Duration = 0  # The time for which its calls have waited for admission.
        self.waiting = 0  # Calls that wait for admission now.
        self.connections = 0
        self.cap = 0.0  # The largest part of the node's time that it may use; 0: any.
        self.capped_until: Instant = 0
        self._input_paid_at: Instant = 0  # See `limit_input_debt`.
        self.conversions = 0  # Its long replies that wait for a turn to be converted to JSON.
        self.write_time: Duration = 0  # The last `Flow.write_time`, as the estimate for new flows.
        self.write_measured: Instant = 0
        self.long_work: Flow | None = None  # All its long work waits in the queue of this one flow.
        self.streak: Duration = 0  # The time that the first work in that queue has had in a row.
        self.is_closed = False  # True once `Accounts` has forgotten it.
        self.load: Final = Load()
        self.heaviest_flow: Final = Load()
        self.heaviest_account: Final = heaviest_account

    def is_light(self, now: Instant) -> bool:
        """True if it uses little time, or much less than another caller."""
        load = self.load.at(now)
        return load <= LIGHT_LOAD or 2 * load < self.heaviest_account.at(now)

    def limit_input_debt(self, took: Duration, now: Instant) -> None:
        """Take back a charge for input from the cap, if input has used half of it.

        Waiting does not slow a flood of requests. Without this limit, none would succeed, even long after the flood.
        """
        debt = int(took / self.cap)
        if self._input_paid_at > now:
            self.capped_until -= debt
        else:
            self._input_paid_at = max(self._input_paid_at, now - CAP_BURST) + 2 * debt


class Flow:
    """The work of one caller on one connection. The flows of an account share its part of the node."""

    def __init__(self, account: Account, address: str = "") -> None:
        self.account: Final = account
        self.address: Final = address
        self.load: Final = Load()
        self.called_at: Instant = -1
        self.has_input = False  # True while its connection has more input than one turn could process.
        self.waiting = 0  # See `Account`.
        self.write_bytes = 0  # The size of its last write that may be costly, and the time of its arrival.
        self.write_arrived: Instant = 0
        self.last_cost: Duration = 0  # The time of its last call, without that for reading its input.
        self.read_time: Duration = 0  # The same for its last long read; 0: it had none.
        self.write_time: Duration = 0  # The average time of its recent writes that may be costly.
        self.write_measured: Instant = 0  # The end of the last one; 0: it had none.
        account.address = address

    def note_write(self, took: Duration, now: Instant) -> None:
        self.write_time = (3 * self.write_time + took) // 4 if self.write_measured else took
        self.write_measured = now or 1
        self.account.write_time = self.write_time
        self.account.write_measured = self.write_measured

    def charge(self, took: Duration, now: Instant) -> None:
        account = self.account
        account.time += took
        account.load.add(took, now, account.heaviest_account)
        self.load.add(took, now, account.heaviest_flow)
        if account.cap:
            account.capped_until = max(account.capped_until, now - CAP_BURST) + int(took / account.cap)

    def is_light(self, now: Instant) -> bool:
        """True if its caller is light, or if it uses much less time than another connection of its caller."""
        return self.account.is_light(now) or 4 * self.load.at(now) < self.account.heaviest_flow.at(now)


class Accounts:
    """The accounts of one node."""

    def __init__(self) -> None:
        self.open: Final[dict[tuple[str, str], Account]] = {}  # By kind and name.
        self._caps: Mapping[tuple[str, str], float] = {}
        self._heaviest: Final = Load()

    def of(self, kind: str, name: str) -> Account:
        """The account of a caller, which is opened if there is none."""
        account = self.open.get((kind, name))
        if account is None:
            if len(self.open) >= MAX_ACCOUNTS:
                self._close_idle()
            account = self.open[kind, name] = Account(kind, name, self._heaviest)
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
        by_use = sorted(self.open.values(), key=lambda it: (it.waiting > 0, it.connections > 0, it.load.period))
        for account in by_use[: len(by_use) // 4 + 1]:
            account.is_closed = True
            del self.open[account.kind, account.name]
