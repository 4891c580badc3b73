"""The requests of backups to a ledger's replicas: to pause commits, and to keep compacted history.

Both are only in memory, and end by themselves. A backup checks their effect, so a lost one costs only an attempt.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from ostraka.api.services import HOLD_INTERVAL
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requesters import Requester
from ostraka.model.requests import Entry, Request
from ostraka.model.timeouts import extra_election_time
from ostraka.node.group import Group
from ostraka.node.group_parts.open_requests import ReplyCallback
from ostraka.node.host import Host
from ostraka.sharding.commands import HoldHistory, PauseCommits, RenewLeases, Timestamp, decode_command

HOLD_TIME: Final[Duration] = 20 * SECOND  # A hold ends after this time, unless it is renewed.
assert 2 * HOLD_INTERVAL * SECOND < HOLD_TIME, "a hold must survive a lost renewal"


class BackupHolds:
    """The pauses and holds at one replica."""

    def __init__(self, host: Host, group: Group) -> None:
        self._host: Final = host
        self._group: Final = group
        self._pauses: Final[set[int]] = set()
        self._waiting: list[tuple[bytes, ReplyCallback, Requester | None]] = []
        self._holds: dict[int, tuple[Timestamp, Instant]] = {}  # With their deadlines.
        group.notice_observers.append(self._applied)

    def propose(self, payload: bytes, on_reply: ReplyCallback, requester: Requester | None = None) -> None:
        """Propose a command now, or after the pauses."""
        if self._pauses and not _ignores_pauses(payload):
            self._waiting.append((payload, on_reply, requester))
        else:
            self._group.propose(Request(payload), on_reply, requester)

    def end(self) -> None:
        """End all pauses while the replica can still answer."""
        for pause in sorted(self._pauses):
            self._resume(pause)

    def held(self) -> Timestamp:
        """The oldest timestamp that a backup still reads; 0: there is none."""
        self._expire()
        return min([timestamp for timestamp, _ in self._holds.values() if timestamp], default=0)

    def _expire(self) -> None:
        now = self._host.clock.now()
        self._holds = {number: hold for number, hold in self._holds.items() if hold[1] > now}

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        clock = self._host.clock
        for notice in outcome.notices:
            if isinstance(notice, HoldHistory):
                self._expire()
                lifetime = HOLD_TIME + extra_election_time(self._group.engine.settings)  # A renewal needs a leader.
                self._holds[notice.id] = notice.timestamp, clock.now() + lifetime
            elif isinstance(notice, PauseCommits):
                self._pauses.add(notice.id)
                resume = partial(self._resume, notice.id)
                clock.call_at(clock.now() + notice.duration, partial(self._host.attempt, resume))

    def _resume(self, pause: int) -> None:
        self._pauses.discard(pause)
        if not self._pauses:
            waiting, self._waiting = self._waiting, []
            for payload, on_reply, requester in waiting:
                self._group.propose(Request(payload), on_reply, requester)


def _ignores_pauses(payload: bytes) -> bool:
    with suppress(ValueError):
        return isinstance(decode_command(payload), PauseCommits | HoldHistory | RenewLeases)
    return False
