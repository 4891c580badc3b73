"""Sagas that wait for an event, while signals, timeouts, cancellations, retries, crashes and lost replies race.

ostraka simulate --workload tests.simulation.programs.waiting_sagas:Signalling --seeds 100
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from ostraka.client import AsyncClient
from ostraka.client.kv import TXN
from ostraka.client.locks import wait_for_any
from ostraka.database import commands
from ostraka.errors import AlreadyExists, OstrakaError, OutcomeUnknown, Refused, Undone
from ostraka.model.ids import SECOND
from ostraka.recipes import Impossible, Saga
from ostraka.recipes.saga_records import DONE, UNDONE, decode, events_of

from .recipe_programs import TTL, Committing

HOUR = 3600  # Seconds. No simulation is that long, so a run that misses its wake-up never ends.
MAX_OPEN_ORDERS = 6
END_TIMEOUT = 7  # Seconds after the faults in which each run must end.
LOST_REPLIES = 0.05  # The share of the writes whose reply is lost.

Send = Callable[[AsyncClient], Awaitable[None]]


@dataclass
class Order:
    """The plan for one run, and what its steps and its senders have observed."""

    id: str
    timeout: float | None
    is_bank_down: bool  # The first step fails, and only `retry` ends its pause.
    is_sold_out: bool  # The step after the wait fails.
    late_sends: list[Send] = field(default_factory=list)  # Signals that are aimed at the moment of the timeout.
    acknowledged: set[str] = field(default_factory=set)  # The values for which `signal` has returned.
    rejected: set[str] = field(default_factory=set)  # The values that `signal` has refused to store.
    seen: set[str | None] = field(default_factory=set)  # The values that the step after the wait has seen.
    reported: set[str] = field(default_factory=set)  # The ends that senders were told of.
    requested_at: int | None = None  # The first time at which the waiting step has returned.
    refunded_at: int | None = None  # The first time at which its undo was called.


@dataclass(eq=False)
class Call:
    """A call that any process repeats until it has an answer, as a bank repeats its webhook."""

    send: Send
    due: float


class Signalling(Committing):
    """Each process is a worker and a sender. Each run ends once, and agrees with all that its senders were told."""

    results_after_faults = 0  # `_probe` waits for the end of all runs instead.

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.orders, self.calls, self.open = {}, [], set()
        self.saga = Saga("order", ttl=TTL)
        self.saga.step(retry_delay=HOUR, max_retry_delay=HOUR)(self.request).undo(self.refund)
        self.saga.step(self.ship).undo(self.recall)

    # The steps.

    async def request(self, step):
        order = self.orders[step.data]
        is_bank_down = order.is_bank_down  # The bank may return, and `retry` be called, during this attempt.
        await asyncio.sleep(self.rng.random() / 5)
        if is_bank_down:
            raise ConnectionError("the bank is down")
        order.requested_at = order.requested_at or self.world.now
        while order.late_sends:
            due = self.world.now / SECOND + order.timeout + self.rng.uniform(-0.02, 0.02)
            self.calls.append(Call(order.late_sends.pop(), due))
        step.wait_after("payment", timeout=order.timeout)

    async def refund(self, step):
        order = self.orders[step.data]
        order.refunded_at = order.refunded_at or self.world.now
        step.put(f"refunded/{order.id}", step.events.get("payment", ""))

    async def ship(self, step, t):
        order = self.orders[step.data]
        order.seen.add(step.events.get("payment"))
        await asyncio.sleep(self.rng.random() / 10)
        if order.is_sold_out:
            raise Impossible("sold out")
        await t.put(f"shipped/{order.id}", step.events["payment"])

    async def recall(self, step):
        step.delete(f"shipped/{step.data}")

    # The calls of the senders.

    async def start(self, order, client):
        await self.saga.start(client, order.id, order.id)

    async def run(self, order, client):
        """Wait for the end for a short time, as a request of a customer does."""
        try:
            await asyncio.wait_for(self.saga.run(client, order.id, order.id), 0.5)
            order.reported.add(DONE)
        except Undone:
            order.reported.add(UNDONE)
        except TimeoutError:
            await self.start(order, client)

    async def signal(self, order, value, is_in_transaction, client):
        try:
            if is_in_transaction:
                async with client.transaction() as t:
                    await t.put(f"receipts/{order.id}", value)
                    await self.saga.signal(client, order.id, "payment", value, transaction=t)
            else:
                await self.saga.signal(client, order.id, "payment", value)
            order.acknowledged.add(value)
        except Undone:
            order.rejected.add(value)
            order.reported.add(UNDONE)
            self.world.counts["an event after the run was given up"] += 1
        except AlreadyExists:  # After other errors, such as KeyNotFound before the start, the call is repeated.
            order.rejected.add(value)
            self.world.counts["an event with another value"] += 1

    async def cancel(self, order, client):
        try:
            await self.saga.cancel(client, order.id)
            order.reported.add(UNDONE)
        except Refused as error:
            if type(error) is not Refused:
                raise
            order.reported.add(DONE)

    async def retry(self, order, client):
        order.is_bank_down = False
        try:
            await self.saga.retry(client, order.id)
        except Refused as error:
            if type(error) is not Refused:
                raise

    def plan_order(self):
        """Plan the calls for a new order. They all fall into the short time in which its run begins, waits and ends."""
        rng, now = self.rng, self.world.now / SECOND
        short_timeout = rng.uniform(0.01, 0.2)
        timeout = rng.choice([None, HOUR, short_timeout, short_timeout])
        order = Order(str(len(self.orders)), timeout, is_bank_down=rng.random() < 0.3, is_sold_out=rng.random() < 0.2)
        values = rng.choice([["a"], ["a"], ["a", "a"], ["a", "b"]])
        sends = [partial(self.signal, order, value, rng.random() < 0.3) for value in values]
        if timeout == short_timeout and rng.random() < 0.7:
            order.late_sends, sends = sends, []
        if rng.random() < 0.25:
            sends.append(partial(self.cancel, order))
        if order.is_bank_down or rng.random() < 0.2:
            sends.append(partial(self.retry, order))
        self.calls.append(Call(partial(rng.choice([self.start, self.start, self.run]), order), now))
        self.calls += [Call(send, now + rng.random() / 2) for send in sends]
        self.orders[order.id] = order
        self.open.add(order.id)

    # The processes.

    async def program(self, client, number):
        client._calls.unary = partial(self.losing_replies, client._calls.unary)
        await wait_for_any(self.saga.work(client), self.send_calls(client), self.send_calls(client))

    async def losing_replies(self, unary, path, *arguments, **options):
        reply = await unary(path, *arguments, **options)
        if path == TXN and not self.world.faults_ended and self.rng.random() < LOST_REPLIES:
            self.world.counts["a lost reply"] += 1
            raise OutcomeUnknown("the reply is lost")
        return reply

    async def send_calls(self, client):
        while True:
            await asyncio.sleep(self.rng.random() / 20)
            self.note_ends()
            if not self.world.faults_ended and len(self.open) < MAX_OPEN_ORDERS:
                self.plan_order()
            now = self.world.now / SECOND
            if call := next((call for call in self.calls if call.due <= now), None):
                call.due = now + 0.5  # If this process is slow or dies, another one repeats the call.
                try:
                    await call.send(client)
                    self.calls = [other for other in self.calls if other is not call]
                except (OstrakaError, TimeoutError) as error:
                    self.world.counts[f"a call that is repeated: {type(error).__name__}"] += 1

    def note_ends(self):
        """Look into a member's table, which costs the programs no request."""
        member = self.world.members[self.rng.choice(self.world.nodes)]
        for run_id in sorted(self.open) if member.group is not None else ():
            found = member.group.query(commands.Range(f"sagas/order/{run_id}".encode()))
            if any(decode(pair.value).is_finished for pair in getattr(found, "kvs", ())):
                self.open.remove(run_id)

    async def _probe(self):
        while not self.world.faults_ended:
            await asyncio.sleep(0.1)
        deadline = self.world.now + END_TIMEOUT * SECOND
        while (self.open or self.calls) and self.can_work():
            assert self.world.now < deadline, f"runs have not ended: {[self.orders[key] for key in sorted(self.open)]}"
            await asyncio.sleep(0.1)
        await super()._probe()

    # The checker.

    def check(self):
        if not self.can_work():
            return
        records = self.pairs(b"sagas/order/")
        written = self.pairs(b"shipped/") | self.pairs(b"refunded/") | self.pairs(b"receipts/")
        for order in self.orders.values():
            record = records[f"sagas/order/{order.id}".encode()]
            shipped, refunded, receipt = (
                written.get(f"{prefix}/{order.id}".encode()) for prefix in ("shipped", "refunded", "receipts")
            )
            self.check_end(order, record, shipped, refunded)
            self.check_event(order, decode(record.value), [shipped, refunded], receipt)

    def check_end(self, order, record, shipped, refunded):
        history = self.history_of(record)
        ends = [progress.state for progress in history if progress.is_finished]
        assert len(ends) == 1 and history[-1].is_finished, f"the run has not ended once, but {ends}: {order}"
        assert order.reported <= {*ends}, f"a sender was told of another end than {ends}: {order}"
        if ends == [DONE]:
            assert shipped and not order.refunded_at, f"done, but not shipped, or refunded: {order}"
        else:
            assert not shipped and (refunded or not order.requested_at), f"undone, but not refunded: {order}"
        assert all(pair.version == 1 for pair in (shipped, refunded) if pair), f"written twice: {order}"

    def check_event(self, order, progress, effects, receipt):
        """Each call was repeated until it had an answer, so the senders know exactly what is stored."""
        stored = {event.value for event in events_of(progress).values()}
        assert order.acknowledged == stored, f"the run has the event {stored}, but its senders disagree: {order}"
        assert not order.rejected & stored, f"a rejected event was stored: {order}"
        assert order.seen <= stored, f"the step after the wait has run without the event: {order}"
        for pair in filter(None, effects):
            assert {pair.value.decode()} == (stored or {""}), f"{pair.key} has missed the event: {order}"
        assert receipt is None or receipt.value.decode() in stored, f"a transaction has lost its event: {order}"
        if has_timed_out := "timeout" in progress.failure:
            assert not stored, f"both the event and the timeout have won: {order}"
            assert order.refunded_at >= order.requested_at + order.timeout * SECOND, f"the timeout was early: {order}"
        end = "timed out" if has_timed_out else f"is {progress.state} {'with' if stored else 'without'} its event"
        self.world.counts[f"a run that {end}"] += 1

    def history_of(self, record):
        """All versions of a record, the oldest first."""
        group, versions = self.world.members[self.world.nodes[0]].group, [record]
        while versions[0].version > 1:
            versions[:0] = group.query(commands.Range(record.key, revision=versions[0].mod_revision - 1)).kvs
        return [decode(pair.value) for pair in versions]
