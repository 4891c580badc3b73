"""Clients that run the transactions of TPC-C, and measure them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

import msgspec

from ostraka.cli.tpcc.tables import Sizes, TpccRng
from ostraka.cli.tpcc.transactions import UnknownItem, delivery, new_order, order_status, payment, stock_level
from ostraka.client import AsyncClient, AsyncTransaction
from ostraka.errors import OstrakaError

MIX: Final[dict[Callable[..., Awaitable[object]], int]] = {
    new_order: 45,
    payment: 43,
    order_status: 4,
    delivery: 4,
    stock_level: 4,
}
"""Each transaction, with its share in percent. (Clause 5.2.3)"""


class Measured(msgspec.Struct):
    """The measurements of one kind of transaction. `seconds`: the duration of each completed one."""

    seconds: list[float] = []
    attempts: int = 0
    failures: list[str] = []

    def row(self, name: str, duration: float) -> tuple[str, ...]:
        """A row of the result, for `COLUMNS`."""
        times = sorted(self.seconds) or [0.0]
        middle, slow = (1000 * times[(len(times) - 1) * percent // 100] for percent in (50, 99))
        count = len(self.seconds)
        repeated = max(self.attempts - count - len(self.failures), 0)
        return (name, f"{count}", f"{count / duration:.1f}", f"{middle:.1f}", f"{slow:.1f}", f"{repeated}")


COLUMNS: Final = ("transaction", "executed", "per second", "p50 ms", "p99 ms", "repeated")


async def run_clients(client: AsyncClient, sizes: Sizes, clients: int, seconds: float) -> dict[str, Measured]:
    """Run clients without pauses, and return the measurements of each kind of transaction by its name."""
    results = {transaction.__name__: Measured() for transaction in MIX}
    end = time.monotonic() + seconds

    async def run(number: int) -> None:
        rng = TpccRng(f"client {number}", sizes)
        home = number % sizes.warehouses + 1
        for transaction in _mixed(rng):
            begin = time.monotonic()
            if begin >= end:
                return
            measured = results[transaction.__name__]

            async def attempt(
                t: AsyncTransaction, transaction: Any = transaction, measured: Measured = measured
            ) -> None:
                measured.attempts += 1
                await transaction(t, rng, sizes, home)

            try:
                await client.transactional(attempt)()
            except UnknownItem:
                pass  # The transaction was discarded, as it must be.
            except OstrakaError as error:
                measured.failures.append(f"{transaction.__name__}: {error}")
                continue
            measured.seconds.append(time.monotonic() - begin)

    async with asyncio.TaskGroup() as group:
        for number in range(clients):
            group.create_task(run(number))
    return results


def _mixed(rng: TpccRng) -> Iterator[Callable[..., Awaitable[object]]]:
    """An endless random sequence of transactions. Each hundred of them has the shares of `MIX`."""
    deck = [transaction for transaction, share in MIX.items() for _ in range(share)]
    while True:
        rng.random.shuffle(deck)
        yield from deck
