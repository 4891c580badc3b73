"""Small writes. The writes of one turn share a work, which takes their tickets into a batch.

A write that its batch has skipped continues in a work of its own.

Evidence: tests/server/services/sharding/test_small_writes.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.commands import DeleteRange, Put, Txn
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.server.rpc.calls import PendingCall, Rpc
from ostraka.server.rpc.keyspaces.kv import response_of
from ostraka.server.rpc.runner import answer, refuse_sharded
from ostraka.server.rpc.steps import Result, Steps
from ostraka.sharding.commands import SessionRequest
from ostraka.sharding.leases import leases_of
from ostraka.sharding.tickets import MAX_TICKET_BYTES, Ticket, ticket_of
from ostraka.sharding.writes.batches import UNDECIDED

MAX_WRITES_PER_WORK: Final = 32
"""Number of writes at which a work begins at once, as it does at `MAX_TICKET_BYTES`.

All of them join the same batch.
"""


class _SmallWrite(PendingCall):
    __slots__ = ("ticket",)

    def __init__(self, rpc: Rpc, ticket: Ticket) -> None:
        super().__init__(rpc)
        self.ticket = ticket


class SmallWrites:
    """The small writes of one keyspace."""

    def __init__(
        self, retry: Callable[[Rpc, Ticket], Steps[Result]], session_of: Callable[[Rpc], SessionRequest]
    ) -> None:
        """`retry` gets a write that its batch has skipped. `session_of` gets a permitted call that names a session."""
        self._session_of: Final = session_of
        self._retry: Final = retry
        self._waiting: list[_SmallWrite] = []
        self._size = 0

    def add(self, rpc: Rpc, command: Put | DeleteRange | Txn) -> bool:
        """Take over a call. False: it needs a work of its own."""
        access, clock = rpc.member.access, rpc.member.host.clock
        ticket = ticket_of(command) if rpc.sharded.coordinator.knows(Feature.SHARDED_COMMITS) else None
        if ticket is None:
            return False
        # A user also needs permissions for the other keys of a lease, which only the groups know.
        if access.enabled and (leases_of(command) or access.command_refusal(rpc.call, command, rpc.keyspace.name)):
            return False
        if "ostraka-client" in rpc.call.head.metadata:
            ticket.session = self._session_of(rpc)
        ticket.permissions = access.state.version
        ticket.committer = rpc
        write = _SmallWrite(rpc, ticket)
        write.start_timeout(clock.now())
        self._waiting.append(write)
        self._size += ticket.size
        if len(self._waiting) >= MAX_WRITES_PER_WORK or self._size >= MAX_TICKET_BYTES:
            self._commit()
        elif len(self._waiting) == 1:
            clock.call_soon(self._commit)
        return True

    def _commit(self) -> None:
        writes, self._waiting, self._size = self._waiting, [], 0
        if writes:
            keyspace = writes[0].rpc.sharded
            work = keyspace.coordinator.attempts.batches.join([write.ticket for write in writes])
            keyspace.run(work, partial(self._decided, writes), partial(_abort, writes))

    def _decided(self, writes: list[_SmallWrite], result: None, error: OstrakaError | None) -> None:
        packer = writes[0].rpc.keyspace.packer
        for write in writes:
            rpc, ticket = write.rpc, write.ticket
            if not write.stop_timeout():
                continue
            try:
                if ticket.result is not None:
                    rpc.reply(response_of(packer, ticket.result))
                elif ticket.is_in_doubt:
                    refuse_sharded(rpc, OutcomeUnknown(UNDECIDED))
                elif error is not None:
                    refuse_sharded(rpc, error)
                else:
                    answer(rpc, self._retry(rpc, ticket))
            except Exception as unexpected:  # noqa: BLE001  It must end only this call.
                rpc.call.abort(unexpected)


def _abort(writes: list[_SmallWrite], error: Exception) -> None:
    for write in writes:
        write.stop_timeout()
        write.rpc.call.abort(error)
