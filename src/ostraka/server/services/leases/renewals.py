"""Lease renewals: the keep-alives of all clients of a member are batched into few commands.

A renewal is ordered like a write. So it needs a quorum and a lease that exists in the log, and a former leader can't
renew. A keep-alive waits until `COMMAND_INTERVAL` has passed since the last command, so that many share the cost of the
log. One that is in a hurry waits only while a command is under way. None waits longer: on slow disks, that would double
the time of a renewal. Several keep-alives of the same lease cost as much as one.

A repeated renewal does no harm, since clients renew all the time. So a renewal that is lost with a leader is proposed
again for the client until its timeout.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.commands import Failure, LeaseId, LeaseRenew, LeaseRenewed, Reply, decode_reply, encode
from ostraka.errors import OstrakaError, Outdated, Overloaded
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.node.basics.clock import Timer
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.sharding.commands import RenewLeases
from ostraka.sharding.recovery import propose

Renewed = Callable[[LeaseId, int, int, OstrakaError | None], None]
"""Called once with the lease, the store's revision and the TTL (0: no such lease), or with an error."""
_Batch = dict[LeaseId, list[tuple[Instant, Renewed]]]
"""The keep-alives of each lease, with their deadlines."""

MAX_LEASES_PER_COMMAND: Final = 1000
"""Maximum number of leases in one command. Each member executes such a command in 3 ms."""
MAX_WAITING_KEEP_ALIVES: Final = 200_000
"""Maximum number of keep-alives that wait at one member. Further ones are refused."""
RETRY_INTERVAL: Final[Duration] = 50 * MILLISECOND
COMMAND_INTERVAL: Final[Duration] = 100 * MILLISECOND
"""The time between two commands for keep-alives that can wait."""


def can_wait(age: Duration, ttl: int) -> bool:
    """True for a regular keep-alive, which comes this long after the last reply for its lease.

    A client that renews at once may be waiting for each reply. One that is late has no time to lose.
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
        self._next_batch: _Batch = {}
        self._commands_under_way = 0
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
        return (self._is_urgent and not self._commands_under_way) or self._host.clock.now() >= self._next_command

    def _schedule(self) -> None:
        if self._is_scheduled or not self._next_batch:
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
            self._next_batch, self._is_urgent = {}, False
        else:
            self._is_urgent = True
            batch = {lease: self._next_batch.pop(lease) for lease in list(batch)[:MAX_LEASES_PER_COMMAND]}
        self._commands_under_way += 1
        self._schedule()
        ids, group, answered = tuple(batch), self._group, partial(self._answered, batch)
        if isinstance(group, OpenKeyspace):
            group.run(propose(group.keyspace.ledger, RenewLeases(ids)), answered)
        else:
            group.propose(Request(encode(LeaseRenew(ids))), answered)

    def _answered(self, asked: _Batch, reply: bytes | Reply | None, error: OstrakaError | None) -> None:
        self._commands_under_way -= 1
        if reply is None:
            assert error is not None, "there must be a reply or an error"
            self._failed(asked, error)
            return
        done = decode_reply(reply) if isinstance(reply, bytes) else reply
        if isinstance(done, Failure):  # A mirror, which may be about to open.
            self._failed(asked, Outdated(done.message.removeprefix("ostraka: ")))
            return
        assert isinstance(done, LeaseRenewed), f"the machine answered a renewal with {done}"
        if self._next_batch and self._is_due() and not self._is_scheduled:
            self._propose()
        self._schedule()
        for (lease, waiting), ttl in zip(asked.items(), done.ttls, strict=True):
            self._waiting_count -= len(waiting)
            for _, renewed in waiting:
                renewed(lease, done.revision, ttl, None)

    def _failed(self, asked: _Batch, error: OstrakaError) -> None:
        """Retry the keep-alives that have time left, unless this member has failed."""
        now = self._host.clock.now()
        late: list[tuple[LeaseId, Renewed]] = []
        for lease, waiting in asked.items():
            for deadline, renewed in waiting:
                if deadline <= now or self._host.failed is not None:
                    late.append((lease, renewed))
                else:
                    self._next_batch.setdefault(lease, []).append((deadline, renewed))
        if self._next_batch and not self._is_scheduled:
            self._is_scheduled = True
            self._host.clock.call_at(now + RETRY_INTERVAL, self._propose)
        self._waiting_count -= len(late)
        for lease, renewed in late:
            renewed(lease, 0, 0, error)
