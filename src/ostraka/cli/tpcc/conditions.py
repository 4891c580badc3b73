"""The twelve conditions that the data of TPC-C must meet at any time. (Clause 3.3.2)"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from typing import Final, TypeVar

import msgspec

from ostraka.cli.tpcc.tables import (
    DISTRICTS,
    PREFIX,
    Customer,
    District,
    Order,
    OrderLine,
    Paid,
    Payment,
    Row,
    Sizes,
    decode,
    warehouse_key,
)
from ostraka.client import AsyncClient

AnyRow = TypeVar("AnyRow", bound=Row)

CONDITIONS: Final = {
    1: "the payments of a warehouse are the sum of those of its districts",
    2: "the next order of a district follows its newest order",
    3: "the new orders of a district have no gaps",
    4: "the number of order lines in a district is the sum of its orders' line counts",
    5: "an order has a carrier if it is not a new order",
    6: "the number of an order's lines is its line count",
    7: "the lines of an order are delivered if it has a carrier",
    8: "the payments of a warehouse are the sum of their records",
    9: "the payments of a district are the sum of their records",
    10: "a customer's balance is the sum of delivered lines, without the payments",
    11: "the number of a district's orders is the sum of its delivered and new ones",
    12: "a customer's balance and payments are the sum of delivered lines",
}


class Ordered(msgspec.Struct):
    """Totals of the lines of one order: their number, the delivered ones, and the amount of these in cents."""

    lines: int = 0
    delivered: int = 0
    amount: int = 0


async def broken_conditions(client: AsyncClient, sizes: Sizes) -> list[str]:
    """Read all data at one revision, and return a text for each place where a condition does not hold."""
    check = _Check(client, (await client.range(PREFIX, count_only=True)).revision)
    for warehouse in range(1, sizes.warehouses + 1):
        await check.read_payments(warehouse)
    for warehouse in range(1, sizes.warehouses + 1):
        await check.check_warehouse(warehouse)
    return check.broken


class _Check:
    def __init__(self, client: AsyncClient, revision: int) -> None:
        self.broken: Final[list[str]] = []
        self._client: Final = client
        self._revision: Final = revision
        self._by_district: Final = Counter[tuple[int, int]]()
        self._by_customer: Final = Counter[tuple[int, int, int]]()

    def _require(self, number: int, scope: str, left: object, right: object) -> None:
        if left != right:
            self.broken.append(f"condition {number}, {CONDITIONS[number]}: {scope}: {left} and {right}")

    async def _rows(self, prefix: str, kind: type[AnyRow]) -> AsyncIterator[tuple[list[int], AnyRow]]:
        """All rows with this prefix, with the numbers in the rest of their keys."""
        async for pair in self._client.scan(prefix=prefix, revision=self._revision):
            yield [int(part) for part in pair.key[len(prefix) :].split(b"/") if part], decode(pair.value, kind)

    async def read_payments(self, warehouse: int) -> None:
        """Sum up the records of payments, which are stored with the customer."""
        async for (district, customer, _), row in self._rows(warehouse_key(warehouse, "payment"), Payment):
            self._by_district[row.warehouse, row.district] += row.amount
            self._by_customer[warehouse, district, customer] += row.amount

    async def check_warehouse(self, warehouse: int) -> None:
        scope = f"warehouse {warehouse}"
        paid = {key[0]: row.amount async for key, row in self._rows(warehouse_key(warehouse, "paid"), Paid)}
        recorded = {district: self._by_district[warehouse, district] for district in range(1, DISTRICTS + 1)}
        self._require(1, scope, paid[0], sum(paid.values()) - paid[0])
        self._require(8, scope, paid[0], sum(recorded.values()))
        async for (district,), row in self._rows(warehouse_key(warehouse, "district"), District):
            self._require(9, f"{scope}, district {district}", paid[district], recorded[district])
            await self._check_orders(warehouse, district, row)

    async def _check_orders(self, warehouse: int, district: int, at: District) -> None:
        scope = f"warehouse {warehouse}, district {district}"
        lines: dict[int, Ordered] = {}
        async for (order, _), line in self._rows(warehouse_key(warehouse, "line", district), OrderLine):
            total = lines.setdefault(order, Ordered())
            total.lines += 1
            if line.delivered:
                total.delivered += 1
                total.amount += line.amount
        orders = {key[0]: row async for key, row in self._rows(warehouse_key(warehouse, "order", district), Order)}
        new = [key[0] async for key, _ in self._rows(warehouse_key(warehouse, "new_order", district), Row)]
        self._require(2, scope, at.next_order - 1, max(orders))
        self._require(2, scope, at.next_order - 1 if new else 0, max(new, default=0))
        self._require(3, scope, new, list(range(new[0], new[0] + len(new))) if new else [])
        self._require(4, scope, sum(row.lines for row in orders.values()), sum(row.lines for row in lines.values()))
        delivered = Counter[int]()
        for order, row in orders.items():
            ordered = lines.get(order, Ordered())
            self._require(5, f"{scope}, order {order}", row.carrier == 0, order in new)
            self._require(6, f"{scope}, order {order}", row.lines, ordered.lines)
            self._require(7, f"{scope}, order {order}", ordered.delivered, row.lines if row.carrier else 0)
            delivered[row.customer] += ordered.amount
        self._require(11, scope, len(orders), len(new) + sum(row.carrier != 0 for row in orders.values()))
        async for (customer,), found_customer in self._rows(warehouse_key(warehouse, "customer", district), Customer):
            paid = self._by_customer[warehouse, district, customer]
            of = f"{scope}, customer {customer}"
            self._require(10, of, found_customer.balance, delivered[customer] - paid)
            self._require(12, of, found_customer.balance + found_customer.paid, delivered[customer])
