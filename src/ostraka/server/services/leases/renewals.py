"""Lease renewals: the keep-alives of all clients of a member are batched into one command at a time.

A renewal is ordered like a write. So it needs a quorum and a lease that exists in the log, and a former leader can't
renew. Keep-alives that come while a command is under way form the next batch, so they share the cost of the log.
Several keep-alives of the same lease cost as much as one. Those of many programs arrive one by one, so a keep-alive
that is in no hurry waits until `COMMAND_INTERVAL` has passed since the last command.

A repeated renewal does no harm, since clients renew all the time. So a renewal that is lost with a leader is proposed
again for the client until its timeout.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.database.commands import Failure, LeaseId, LeaseRenew, LeaseRenewed, Reply, decode_reply, encode
from ostraka.errors import OstrakaError, Outdated, Overloaded
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.node.clock import Timer
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.sharding.commands import RenewLeases
from ostraka.sharding.recovery import propose

Renewed = Callable[[LeaseId, int, int, OstrakaError | None], None]
"""Called once with the lease, the store's revision and the TTL (0: no such lease), or with an error."""

MAX_LEASES_PER_COMMAND: Final = 1000
"""Maximum number of leases in one command. Each member executes such a command in 3 ms."""
MAX_WAITING_KEEP_ALIVES: Final = 200_000
"""Maximum number of keep-alives that wait at one member. Further ones are refused."""
RETRY_INTERVAL: Final[Duration] = 50 * MILLISECOND
COMMAND_INTERVAL: Final[Duration] = 100 * MILLISECOND
"""The time between two commands for keep-alives that can wait."""


def can_wait(age: Duration, ttl: int) -> bool:
    """True for a regular keep-alive, which comes this long after the last answer for its lease.

    A client that renews at once may be waiting for each answer. One that is late has no time to lose.
    """
    return 5 * COMMAND_INTERVAL <= age <= ttl * SECOND // 2


class LeaseRenewals:
    """Renews leases for all clients of one member, in the default group or in a sharded keyspace."""

    def __init__(self, host: Host, group: Group | OpenKeyspace, timeout: Duration) -> None:
        """`timeout`: the time after which a keep-alive is not retried any more."""
        self._host: Final = host
        self._group: Final = group
        self._timeout: Final = timeout
        self._waiting_count = 0
        # The waiting keep-alives of each lease, with their deadlines: for the next command, and for the present one.
        self._next_batch: dict[LeaseId, list[tuple[Instant, Renewed]]] = {}
        self._current_batch: dict[LeaseId, list[tuple[Instant, Renewed]]] = {}
        self._is_scheduled = False  # True if a call of `_propose` is scheduled.
        self._is_urgent = False  # True if a keep-alive of the next batch can't wait.
        self._next_command: Instant = 0  # Until then, the other ones wait.
        self._timer: Timer | None = None

    def renew(self, lease: LeaseId, renewed: Renewed, is_urgent: bool = True) -> None:
        """Renew this lease, and call `renewed` with the result. `is_urgent`: see `can_wait`."""
        if self._waiting_count >= MAX_WAITING_KEEP_ALIVES:
            error = Overloaded(
                f"{self._waiting_count} keep-alives already wait at this member, which is the limit; try again later"
            )
            renewed(lease, 0, 0, error)
            return
        self._waiting_count += 1
        self._next_batch.setdefault(lease, []).append((self._host.clock.now() + self._timeout, renewed))
        self._is_urgent |= is_urgent
        self._schedule()

    def _is_due(self) -> bool:
        return self._is_urgent or self._host.clock.now() >= self._next_command

    def _schedule(self) -> None:
        if self._current_batch or self._is_scheduled or not self._next_batch:
            return
        if self._is_due():
            self._is_scheduled = True
            self._host.clock.call_soon(self._propose)
        elif self._timer is None:
            self._timer = self._host.clock.call_at(self._next_command, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._schedule()

    def _propose(self) -> None:
        self._is_scheduled, self._next_command = False, self._host.clock.now() + COMMAND_INTERVAL
        batch = self._next_batch
        if len(batch) <= MAX_LEASES_PER_COMMAND:
            self._current_batch, self._next_batch, self._is_urgent = batch, {}, False
        else:
            self._is_urgent = True
            self._current_batch = {lease: batch.pop(lease) for lease in list(batch)[:MAX_LEASES_PER_COMMAND]}
        ids, group = tuple(self._current_batch), self._group
        if isinstance(group, OpenKeyspace):
            group.run(propose(group.keyspace.ledger, RenewLeases(ids)), self._answered)
        else:
            group.propose(Request(encode(LeaseRenew(ids))), self._answered)

    def _answered(self, reply: bytes | Reply | None, error: OstrakaError | None) -> None:
        asked, self._current_batch = self._current_batch, {}
        if reply is None:
            assert error is not None, "there must be a reply or an error"
            self._failed(asked, error)
            return
        done = decode_reply(reply) if isinstance(reply, bytes) else reply
        if isinstance(done, Failure):  # A mirror, which may be about to open.
            self._failed(asked, Outdated(done.message.removeprefix("ostraka: ")))
            return
        assert isinstance(done, LeaseRenewed), f"the machine answered a renewal with {done}"
        if self._next_batch and self._is_due():
            self._propose()
        self._schedule()
        for (lease, waiting), ttl in zip(asked.items(), done.ttls, strict=True):
            self._waiting_count -= len(waiting)
            for _, renewed in waiting:
                renewed(lease, done.revision, ttl, None)

    def _failed(self, asked: dict[LeaseId, list[tuple[Instant, Renewed]]], error: OstrakaError) -> None:
        """Retry the keep-alives that have time left, unless this member has failed."""
        now = self._host.clock.now()
        late: list[tuple[LeaseId, Renewed]] = []
        for lease, waiting in asked.items():
            for deadline, renewed in waiting:
                if deadline <= now or self._host.failed is not None:
                    late.append((lease, renewed))
                else:
                    self._next_batch.setdefault(lease, []).append((deadline, renewed))
        if self._next_batch:
            self._is_scheduled = True
            self._host.clock.call_at(now + RETRY_INTERVAL, self._propose)
        self._waiting_count -= len(late)
        for lease, renewed in late:
            renewed(lease, 0, 0, error)
