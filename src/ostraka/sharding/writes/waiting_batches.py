"""The batches of a node's transactions that have met a lock or a waiter.

A batch executes overlapping writes in order, but overlapping batches need one turn each. So all these transactions wait
in one *common* batch, and the nodes take turns.

Its wait has a time limit, or one lasting lock would hold up all of them. It then commits those whose keys are free. The
others are *overdue*: they wait without a limit, and only with transactions that need one of their keys.

Later writes of their keys join them. The common batch waits for the time that the ledger needs for 30 decisions, but at
least 0.1 s and at most 1 s.

Evidence: tests/sharding/test_waiting_batches.py. Reasons: docs/decisions/0071-locks-have-a-queue.md.
"""

from __future__ import annotations

from typing import Final

from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, Duration, GroupId
from ostraka.sharding.commands import (
    Age,
)
from ostraka.sharding.footprints import Claim
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.queuing import Queuing
from ostraka.sharding.recovery import wait_for_holder
from ostraka.sharding.steps import PauseWork, Work
from ostraka.sharding.tickets import Blocker, Ticket
from ostraka.sharding.writes.batch import Batch

MIN_COMMON_WAIT: Final[Duration] = 100 * MILLISECOND
MAX_COMMON_WAIT: Final[Duration] = 1000 * MILLISECOND
COMMON_WAIT_DECISIONS: Final = 30
"""The common batch waits for as long as this many decisions of the ledger take, within these bounds."""


class WaitingBatches:
    """Chooses the batch of a refused ticket, and waits for that batch's turn."""

    def __init__(self, ledger: GroupId, queuing: Queuing) -> None:
        self._ledger: Final = ledger
        self._queuing: Final = queuing
        self._by_key: Final[dict[bytes, Batch]] = {}  # The last batch that waits for each key.
        self._common: Final[list[Batch]] = []  # They still wait. There are several if one can't take a ticket.

    def blocker_of(self, key: bytes) -> Blocker | None:
        """The blocker of a write of this key, if a batch waits for it."""
        batch = self._by_key.get(key)
        if batch is None or batch.blocker is None:
            return None
        return Blocker(key, batch.blocker.group, batch.blocker.busy)

    def batch_for(self, ticket: Ticket, blocker: Blocker) -> Batch:
        """The batch that a refused ticket must join. If it is empty, the caller must run `wait` for it."""
        keys = [blocker.key, *[key for key, _ in ticket.writes]]
        batch = self._choose(ticket, blocker, keys)

        # Later writes of these keys will join the batch without trying their locks. That is wrong for an overdue batch
        # that has its places already. If it waits for a persistent lock on x, and this ticket writes x and y, all
        # writers of y would wait without a limit, though y is free. The common batch has a time limit, so it may take
        # them.
        if not batch.has_claim or batch in self._common:
            batch.waits_for.update(keys)
            for key in keys:
                self._by_key[key] = batch

        # The queues serve the oldest first. With a new age after each refusal, a ticket could be overtaken for ever.
        # This must follow the choice, since `_may_share` knows a ticket's first wait by its missing age.
        ticket.age = ticket.age or self._queuing.new_age(ticket.first_start)
        return batch

    def _choose(self, ticket: Ticket, blocker: Blocker, keys: list[bytes]) -> Batch:
        """An overdue batch that waits for one of the keys, or else a common batch, or else a new one.

        A ticket that needs the key of an overdue batch must wait for that batch anyway. In the common batch, it would
        hold up all other tickets until the time limit. For the same reason, an overdue ticket never returns there.
        """
        overlapping = [self._by_key[key] for key in keys if key in self._by_key]
        choices = [candidate for candidate in overlapping if candidate not in self._common]
        may_join_common = self._queuing.is_on() and not ticket.is_overdue
        if may_join_common:
            choices += self._common
        for batch in choices:
            if _may_share(batch, ticket):
                return batch

        batch = Batch(blocker)
        if may_join_common:
            self._common.append(batch)
        return batch

    def wait(self, batch: Batch, blocker: Blocker, decision_time: Duration) -> Work[None]:
        """Wait until the batch should try to lock its keys. It takes more tickets meanwhile."""
        try:
            yield PauseWork(0)  # For the other tickets that were refused together.
            if batch in self._common:
                limit = min(max(COMMON_WAIT_DECISIONS * decision_time, MIN_COMMON_WAIT), MAX_COMMON_WAIT)
                yield from self._wait_in_queues(batch, limit)
            elif self._queuing.is_on():
                yield from self._wait_in_queues(batch, 0)
            else:
                start = _age_of(batch).first_start
                rank = start, self._queuing.new_txn(start)
                yield from wait_for_holder(self._ledger, blocker.group, blocker.busy, rank)
        except (NotExecuted, OutcomeUnknown):
            pass  # Some tickets may not need the group that has failed.
        finally:
            self._close(batch)

    def _wait_in_queues(self, batch: Batch, limit: Duration) -> Work[None]:
        batch.has_claim = True
        batch.turn = yield from self._queuing.wait(_claim_of(batch.tickets), _age_of(batch), limit=limit)
        if not batch.turn.reached.happened:
            for ticket in batch.tickets:
                ticket.is_overdue = True

    def _close(self, batch: Batch) -> None:
        if batch in self._common:
            self._common.remove(batch)
        for key in sorted(batch.waits_for):
            if self._by_key.get(key) is batch:
                del self._by_key[key]


def _may_share(batch: Batch, ticket: Ticket) -> bool:
    """A ticket may try once to share the turn of earlier ones. After that, it needs places for all its own keys."""
    return not (batch.is_full or (batch.has_claim and ticket.age is not None))


def _age_of(batch: Batch) -> Age:
    return min([ticket.age for ticket in batch.tickets if ticket.age is not None])


def _claim_of(tickets: list[Ticket]) -> Claim:
    reads = {key for ticket in tickets for key in ticket.wanted}
    writes = {key for ticket in tickets for key, _ in ticket.writes}
    ranges = [keys for ticket in tickets if ticket.listing is not None for keys in ticket.listing]
    return Claim([range_of(key) for key in sorted(reads)] + ranges, [range_of(key) for key in sorted(writes)])
