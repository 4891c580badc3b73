"""The initial data of TPC-C. (Clause 4.3.3)"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from ostraka.cli.tpcc.tables import (
    DISTRICTS,
    PREFIX,
    Customer,
    District,
    Item,
    Order,
    OrderLine,
    Paid,
    Payment,
    Row,
    Sizes,
    Stock,
    TpccRng,
    Warehouse,
    encode,
    item_key,
    last_name,
    warehouse_key,
)
from ostraka.client import AsyncClient
from ostraka.errors import ConfigurationError

ROWS_PER_TRANSACTION: Final = 200  # Maximum number of rows that one transaction writes.
LOADERS: Final = 16  # Number of transactions at the same time.
SIZES_KEY: Final = f"{PREFIX}sizes"
"""The key with the sizes of the tables. It is written last, so it shows that the data is complete."""


async def load(client: AsyncClient, sizes: Sizes) -> int:
    """Write all tables, and return the number of rows; 0 if they exist already.

    Raises ConfigurationError if the keyspace has tables of other sizes.
    """
    pair = await client.get(SIZES_KEY)
    if pair is not None:
        stored = msgspec.json.decode(pair.value, type=Sizes)
        if stored != sizes:
            raise ConfigurationError(
                f"the keyspace has tables of other sizes ({stored}): give the same options as before, or another "
                "--keyspace"
            )
        return 0
    rows = _rows(sizes)
    written = 0

    async def write_parts() -> None:
        nonlocal written
        while part := list(islice(rows, ROWS_PER_TRANSACTION)):
            async with client.transaction() as t:
                for key, row in part:
                    await t.put(key, encode(row))
            written += len(part)

    async with asyncio.TaskGroup() as group:
        for _ in range(LOADERS):
            group.create_task(write_parts())
    await client.put(SIZES_KEY, msgspec.json.encode(sizes))
    return written


def _rows(sizes: Sizes) -> Iterator[tuple[str, Row]]:
    rng = TpccRng("initial data", sizes)
    for item in range(1, sizes.items + 1):
        yield item_key(item), Item(rng.between(100, 10_000), rng.text(26, 50))
    for warehouse in range(1, sizes.warehouses + 1):
        paid = 1000 * sizes.customers
        yield warehouse_key(warehouse, "warehouse"), Warehouse(rng.between(0, 2000))
        yield warehouse_key(warehouse, "paid", 0), Paid(DISTRICTS * paid)
        for item in range(1, sizes.items + 1):
            yield warehouse_key(warehouse, "stock", item), Stock(rng.between(10, 100), rng.text(26, 50))
        for district in range(1, DISTRICTS + 1):
            row = District(rng.between(0, 2000), sizes.customers + 1)
            yield warehouse_key(warehouse, "district", district), row
            yield warehouse_key(warehouse, "paid", district), Paid(paid)
            yield from _customers(rng, sizes, warehouse, district)
            yield from _orders(rng, sizes, warehouse, district)


def _customers(rng: TpccRng, sizes: Sizes, warehouse: int, district: int) -> Iterator[tuple[str, Row]]:
    for customer in range(1, sizes.customers + 1):
        name = last_name(customer - 1) if customer <= 1000 else rng.name()
        row = Customer(name, not rng.one_in(10), rng.between(0, 5000), data=rng.text(300, 500))
        yield warehouse_key(warehouse, "customer", district, customer), row
        yield name_key(warehouse, district, name) + f"{customer:08}", Row()
        yield warehouse_key(warehouse, "payment", district, customer, 0), Payment(warehouse, district, 1000)


def name_key(warehouse: int, district: int, name: str) -> str:
    """The prefix of the keys that list the customers with this last name."""
    return f"{warehouse_key(warehouse, 'name', district)}{name}/"


def _orders(rng: TpccRng, sizes: Sizes, warehouse: int, district: int) -> Iterator[tuple[str, Row]]:
    """One order for each customer, in a random order of customers. The last 30 % are not delivered yet."""
    customers = list(range(1, sizes.customers + 1))
    rng.random.shuffle(customers)
    for order, customer in enumerate(customers, 1):
        delivered = order <= sizes.customers * 7 // 10
        lines = rng.between(5, 15)
        row = Order(customer, lines, rng.between(1, 10) if delivered else 0)
        yield warehouse_key(warehouse, "order", district, order), row
        yield warehouse_key(warehouse, "customer_order", district, customer, order), Row()
        if not delivered:
            yield warehouse_key(warehouse, "new_order", district, order), Row()
        for number in range(1, lines + 1):
            amount = 0 if delivered else rng.between(1, 999_999)
            line = OrderLine(rng.between(1, sizes.items), warehouse, 5, amount, delivered)
            yield warehouse_key(warehouse, "line", district, order, number), line
