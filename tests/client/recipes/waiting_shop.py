"""A saga that waits for an event, as a fixture."""

import asyncio

import pytest

from ostraka.recipes import Saga

HOUR = 3600


class Shop:
    """A saga that waits for a payment. The run's data is the timeout."""

    def __init__(self):
        self.saga = Saga("trip", attempts=1)
        self.shipped, self.refunded = [], []
        self.during_payment = lambda: asyncio.sleep(0)
        self.saga.step(self.pay).undo(self.refund)
        self.saga.step(self.ship).undo(self.shipped.remove)

    async def pay(self, step):
        await self.during_payment()
        step.wait_after("payment", timeout=step.data)
        return "charge"

    async def refund(self, step):
        self.refunded.append((step.result, step.events))

    async def ship(self, step):
        self.shipped.append(step.events["payment"])

    async def begin_wait(self, client, timeout=HOUR, run_id="1"):
        await self.saga.start(client, run_id, timeout)
        await self.saga.resume(client)

    async def state_after_work(self, client):
        await self.saga.resume(client)
        return (await self.saga.status(client, "1")).state


@pytest.fixture
def shop():
    return Shop()
