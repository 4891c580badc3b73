"""The moments at which transactions on a sharded keyspace take effect, for the trace."""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter
from typing import Final

from ostraka.model.ids import GroupId, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, unpack
from ostraka.node.group import Group
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.sharding.commands import (
    BatchCommitted,
    BatchExplained,
    CommitBatch,
    Decide,
    DecideIfPermitted,
    PrepareAndDecide,
    Timestamp,
    decode_command,
    decode_reply,
)
from ostraka.sharding.commands import Outcome as Decision
from ostraka.sharding.groups.execution import revision_after
from ostraka.simulation.trace import TookEffect, Trace


class CommitTimes:
    """Observes the ledger. A transaction takes effect in the entry that commits it."""

    def __init__(self, trace: Trace) -> None:
        self._trace: Final = trace
        self._observed: Final[dict[GroupId, list[Group]]] = {}
        self._calls: Final[dict[bytes, int]] = {}  # The call of each transaction, by its request id.
        self._commits: Final[list[tuple[Timestamp, Instant]]] = []  # All commits, in their order.

    def observe(self, keyspace: OpenKeyspace | None) -> None:
        """Observe the ledger of a node's open keyspace. Repeated calls change nothing."""
        if keyspace is None or not self._trace.is_kept:
            return
        ledger = keyspace.groups.get(keyspace.keyspace.ledger)
        ledgers = self._observed.setdefault(keyspace.keyspace.ledger, [])
        if ledger is not None and ledger not in ledgers:
            ledgers.append(ledger)
            ledger.observers.append(self._executed)

    def began(self, request: bytes, call: int) -> None:
        """Remember the call that will commit under this request id. b"": the call has none."""
        if request:
            self._calls.setdefault(request, call)

    def has_read(self, call: int, start: Timestamp) -> None:
        """Add the effect of a transaction that has only read: it saw the state before the next commit."""
        later = bisect_right(self._commits, start, key=itemgetter(0))
        moment = self._commits[later][1] if later < len(self._commits) else self._trace.now
        self._trace.add(TookEffect, call, 0, moment, f"at timestamp {start}")

    def _executed(self, entry: Entry, outcome: Outcome) -> None:
        for batch, replies in zip(entry.batches, outcome.replies, strict=True):
            for request, encoded in zip(unpack(batch.requests), replies, strict=True):
                command, reply = decode_command(request.payload), decode_reply(encoded)
                if isinstance(reply, BatchExplained):
                    reply = reply.outcome
                if isinstance(command, DecideIfPermitted):
                    command = command.command
                elif isinstance(command, PrepareAndDecide):
                    command = command.decide
                if isinstance(command, Decide) and isinstance(reply, Decision):
                    self._committed(command.request, reply.timestamp)
                elif isinstance(command, CommitBatch) and isinstance(reply, BatchCommitted):
                    for index in sorted(set(range(command.count)) - set(reply.skipped)):
                        self._committed(command.requests.get(index, (b"",))[0], revision_after(reply, index))

    def _committed(self, request: bytes, timestamp: Timestamp) -> None:
        # An aborted transaction has the timestamp 0. Another node may have executed this entry before.
        if timestamp > (self._commits[-1][0] if self._commits else 0):
            self._commits.append((timestamp, self._trace.now))
            if (call := self._calls.get(request)) is not None:
                self._trace.took_effect(call, f"at timestamp {timestamp}")
