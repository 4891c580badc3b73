"""Samples of a node's accounts, and the findings that name a caller.

Evidence: tests/server/monitoring/test_callers.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Usage
from ostraka.database.cluster.caps import Caps, ListCaps
from ostraka.model.ids import SECOND, Instant
from ostraka.node.host_core import Problem
from ostraka.node.scheduling.accounts import ADDRESS, USER, Account
from ostraka.server.basics.records import MAX_CALLERS, heaviest
from ostraka.server.monitoring.call_texts import shown, shown_address
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.rpc.member import Member

MIN_HEAVY_SHARE: Final = 0.1  # The failures of a caller with less of a node's time have another cause.
MIN_FAILED_SHARE: Final = 0.1  # The part of a caller's calls that must fail for a finding.
MIN_FAILED_RATE: Final = 0.5  # The same in calls per second.
FULL_SHARE: Final = 0.8  # The part of the allowed connections from which a finding names the largest address.
FINDING_TIME: Final = 20 * SECOND  # A finding outlasts its cause by this time, since retries come in waves.

_NO_USE: Final = (0, 0, 0, 0, 0, 0)


class CallerSampler:
    """Turns the totals of the accounts into rates, and gives the accounts their caps."""

    def __init__(self, member: Member, process_stats: ProcessStats) -> None:
        self._member: Final = member
        self._host: Final = member.host
        self._process_stats: Final = process_stats
        self._caps: Caps = []
        self._totals: dict[Account, tuple[int, ...]] = {}
        self._sampled_at = member.host.clock.now()
        self._found_at: Final[dict[str, Instant]] = {}  # By the keys for `Host.report`.

    def follow_caps(self) -> None:
        caps = self._member.query(ListCaps())
        if caps is not None and caps != self._caps:
            self._caps = caps
            self._host.accounts.set_caps({(kind, name): percent / 100 for kind, name, percent in caps})

    def take(self) -> list[Usage]:
        """The heaviest callers since the last sample. Also updates the findings."""
        now = self._host.clock.now()
        callers = self._measure(max(now - self._sampled_at, SECOND) / SECOND)
        self._sampled_at = now
        for key, problem in (*self._failing(callers), *self._leaking(callers)):
            self._found_at[key] = now
            self._host.report(key, problem)
        for key in [key for key, time in self._found_at.items() if now - time >= FINDING_TIME]:
            del self._found_at[key]
            self._host.report(key, None)
        return [
            replace(usage, name=_name(usage), address=shown_address(usage.address))
            for usage in heaviest(callers, MAX_CALLERS)
        ]

    def _measure(self, seconds: float) -> list[Usage]:
        connections = dict(self._process_stats.connections())
        before, self._totals = self._totals, {}
        usages = []
        for caller, account in self._host.accounts.open.items():
            account.connections = connections.pop(caller, 0)
            totals = self._totals[account] = (
                account.time,
                account.calls,
                account.received,
                account.sent,
                account.refused,
                account.abandoned,
            )
            earlier = before.get(account, _NO_USE)
            if totals != earlier or account.connections or account.waiting:
                time, calls, received, sent, refused, abandoned = [
                    (new - old) / seconds for new, old in zip(totals, earlier, strict=True)
                ]
                rates = time / SECOND, calls, received, sent, refused, abandoned
                usages.append(Usage(*caller, account.address, *rates, account.waiting, account.connections))
        return usages + [Usage(kind, name, name, *_NO_USE, 0, count) for (kind, name), count in connections.items()]

    def _failing(self, callers: Sequence[Usage]) -> Iterator[tuple[str, Problem]]:
        """Heavy use alone is no problem: a lone caller may take a whole node."""
        failing = sorted(filter(_is_failing, callers), key=lambda usage: -usage.time)
        capped = {cap[:2] for cap in self._caps}
        if caller := next((usage for usage in failing if (usage.kind, usage.name) in capped), None):
            what = f"the {caller.kind} {_name(caller)} has a cap, and many of its calls fail"
            yield (
                "caller cap",
                Problem(FindingKind.CALLER, what, "slow that program down, or raise the cap with `ostraka cap`"),
            )
        caller = next((usage for usage in failing if (usage.kind, usage.name) not in capped), None)
        if caller is not None and caller.time >= MIN_HEAVY_SHARE:
            what = f"the {caller.kind} {_name(caller)} asks for more than a node can do, so many of its calls fail"
            advice = "find its requests with `ostraka top --slow`; let it ask for less, or limit it with `ostraka cap`"
            yield "caller time", Problem(FindingKind.CALLER, what, advice)

    def _leaking(self, callers: Sequence[Usage]) -> Iterator[tuple[str, Problem]]:
        addresses, limit = [usage for usage in callers if usage.kind == ADDRESS], self._process_stats.max_connections
        if limit and sum([usage.connections for usage in addresses]) >= FULL_SHARE * limit:
            largest = max(addresses, key=lambda usage: usage.connections)
            what = f"its {limit} connections are nearly used up, and the address {_name(largest)} has the most"
            advice = "let programs reuse and close their clients; or give the node more open files and memory"
            yield "caller connections", Problem(FindingKind.CALLER, what, advice)


def _is_failing(caller: Usage) -> bool:
    failed = caller.refused + caller.abandoned
    return caller.kind in (USER, ADDRESS) and failed >= max(MIN_FAILED_RATE, MIN_FAILED_SHARE * caller.calls)


def _name(caller: Usage) -> str:
    return shown_address(caller.name) if caller.kind == ADDRESS else shown(caller.name)
