"""The five transactions of TPC-C. (Clauses 2.4 to 2.8)"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from ostraka.cli.tpcc.loading import name_key
from ostraka.cli.tpcc.tables import (
    DISTRICTS,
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
    decode,
    encode,
    item_key,
    last_number,
    read,
    warehouse_key,
)
from ostraka.client import AsyncTransaction

MAX_DATA: Final = 500  # Maximum characters of `Customer.data`.


class UnknownItem(Exception):
    """An order has an item that does not exist. It must have no effect. (Clause 2.4.1.4)"""


class Line(NamedTuple):
    """One item of a new order."""

    item: int
    warehouse: int
    quantity: int


async def new_order(t: AsyncTransaction, rng: TpccRng, sizes: Sizes, home: int) -> None:
    """Order 5 to 15 items. One item in a hundred comes from another warehouse. One order in a hundred fails."""
    district, customer = rng.between(1, DISTRICTS), rng.customer()
    lines = [
        Line(rng.item(), _other_warehouse(rng, sizes, home) if rng.one_in(100) else home, rng.between(1, 10))
        for _ in range(rng.between(5, 15))
    ]
    if rng.one_in(100):
        lines[-1] = Line(0, home, 1)
    lines = list({(line.item, line.warehouse): line for line in lines}.values())  # Each item once.
    district_key = warehouse_key(home, "district", district)
    await read(t, warehouse_key(home, "warehouse"), Warehouse)
    at, _ = await asyncio.gather(
        read(t, district_key, District), read(t, warehouse_key(home, "customer", district, customer), Customer)
    )
    order, at.next_order = at.next_order, at.next_order + 1
    await t.put(district_key, encode(at))
    await t.put(warehouse_key(home, "order", district, order), encode(Order(customer, len(lines), 0)))
    await t.put(warehouse_key(home, "customer_order", district, customer, order), encode(Row()))
    await t.put(warehouse_key(home, "new_order", district, order), encode(Row()))
    await asyncio.gather(*[_add_line(t, home, district, order, number, line) for number, line in enumerate(lines, 1)])


async def _add_line(t: AsyncTransaction, home: int, district: int, order: int, number: int, line: Line) -> None:
    stock_key = warehouse_key(line.warehouse, "stock", line.item)
    item, stock_pair = await asyncio.gather(t.get(item_key(line.item)), t.get(stock_key))
    if item is None or stock_pair is None:
        raise UnknownItem(line.item)
    stock = decode(stock_pair.value, Stock)
    stock.quantity -= line.quantity
    if stock.quantity < 10:
        stock.quantity += 91
    stock.ytd += line.quantity
    stock.orders += 1
    stock.remote_orders += line.warehouse != home
    await t.put(stock_key, encode(stock))
    amount = line.quantity * decode(item.value, Item).price
    row = OrderLine(line.item, line.warehouse, line.quantity, amount, False)
    await t.put(warehouse_key(home, "line", district, order, number), encode(row))


async def payment(t: AsyncTransaction, rng: TpccRng, sizes: Sizes, home: int) -> None:
    """Record a customer's payment. 15 % of the customers belong to another warehouse."""
    district, amount = rng.between(1, DISTRICTS), rng.between(100, 500_000)
    of = _other_warehouse(rng, sizes, home) if rng.between(1, 100) <= 15 else home
    of_district = district if of == home else rng.between(1, DISTRICTS)
    for receiver in (0, district):  # 0: the whole warehouse.
        paid = await read(t, warehouse_key(home, "paid", receiver), Paid)
        await t.put(warehouse_key(home, "paid", receiver), encode(Paid(paid.amount + amount)))
    number = await _find_customer(t, rng, of, of_district)
    key = warehouse_key(of, "customer", of_district, number)
    customer = await read(t, key, Customer)
    customer.balance -= amount
    customer.paid += amount
    customer.payments += 1
    if not customer.good_credit:
        customer.data = f"{number} {of_district} {of} {district} {home} {amount} {customer.data}"[:MAX_DATA]
    await t.put(key, encode(customer))
    record = warehouse_key(of, "payment", of_district, number, rng.random.getrandbits(26))
    while await t.get(record) is not None:
        record = warehouse_key(of, "payment", of_district, number, rng.random.getrandbits(26))
    await t.put(record, encode(Payment(home, district, amount)))


async def order_status(t: AsyncTransaction, rng: TpccRng, _sizes: Sizes, home: int) -> None:
    """Read a customer's last order."""
    district = rng.between(1, DISTRICTS)
    customer = await _find_customer(t, rng, home, district)
    await read(t, warehouse_key(home, "customer", district, customer), Customer)
    orders = await t.get_prefix(warehouse_key(home, "customer_order", district, customer), keys_only=True)
    order = last_number(orders.kvs[-1].key)
    row = await read(t, warehouse_key(home, "order", district, order), Order)
    lines = await t.get_prefix(warehouse_key(home, "line", district, order))
    assert len(lines.kvs) == row.lines, f"order {order} has {len(lines.kvs)} lines, not {row.lines}"


async def delivery(t: AsyncTransaction, rng: TpccRng, _sizes: Sizes, home: int) -> None:
    """Deliver the oldest new order of one district. Each district has a transaction of its own. (Clause 2.7.1.2)"""
    district = rng.between(1, DISTRICTS)
    oldest = await t.get_prefix(warehouse_key(home, "new_order", district), limit=1, keys_only=True)
    if not oldest.kvs:
        return
    order = last_number(oldest.kvs[0].key)
    await t.delete(oldest.kvs[0].key)
    order_key = warehouse_key(home, "order", district, order)
    row = await read(t, order_key, Order)
    row.carrier = rng.between(1, 10)
    await t.put(order_key, encode(row))
    amount = 0
    for pair in (await t.get_prefix(warehouse_key(home, "line", district, order))).kvs:
        line = decode(pair.value, OrderLine)
        line.delivered = True
        amount += line.amount
        await t.put(pair.key, encode(line))
    customer_key = warehouse_key(home, "customer", district, row.customer)
    customer = await read(t, customer_key, Customer)
    customer.balance += amount
    customer.deliveries += 1
    await t.put(customer_key, encode(customer))


async def stock_level(t: AsyncTransaction, rng: TpccRng, _sizes: Sizes, home: int) -> int:
    """Count the items of a district's last 20 orders whose stock is low."""
    district, threshold = rng.between(1, DISTRICTS), rng.between(10, 20)
    following = (await read(t, warehouse_key(home, "district", district), District)).next_order
    first, end = (warehouse_key(home, "line", district, order) for order in (max(following - 20, 0), following))
    items = {decode(pair.value, OrderLine).item for pair in (await t.range(first, end)).kvs}
    stocks = await asyncio.gather(*[read(t, warehouse_key(home, "stock", item), Stock) for item in sorted(items)])
    return sum(stock.quantity < threshold for stock in stocks)


def _other_warehouse(rng: TpccRng, sizes: Sizes, home: int) -> int:
    """Another warehouse; the same if there is only one."""
    others = [warehouse for warehouse in range(1, sizes.warehouses + 1) if warehouse != home]
    return rng.choose(others or [home])


async def _find_customer(t: AsyncTransaction, rng: TpccRng, warehouse: int, district: int) -> int:
    """The number of a random customer. 60 % are found by last name: the middle one of all customers with this name."""
    if rng.between(1, 100) > 60:
        return rng.customer()
    customers = await t.get_prefix(name_key(warehouse, district, rng.name()), keys_only=True)
    return last_number(customers.kvs[len(customers.kvs) // 2].key)
