"""The tables of TPC-C: rows, keys, and random values.

Amounts are in cents, taxes and discounts in hundredths of a percent. A key begins with its warehouse, so that
warehouses can be in different groups.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final, TypeVar

import msgspec

from ostraka.client.kv import AsyncBasicKV

DISTRICTS: Final = 10  # Number of districts of each warehouse.
SYLLABLES: Final = ("BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING")
PREFIX: Final = "tpcc/"


class Sizes(msgspec.Struct, frozen=True):
    """The sizes of the tables."""

    warehouses: int
    items: int  # The specification has 100,000.
    customers: int  # In each district; the specification has 3,000. There are as many initial orders.


class Row(msgspec.Struct, array_like=True, gc=False):
    """A row. Its fields have the order in which they are stored."""


class Warehouse(Row):
    tax: int


class District(Row):
    tax: int
    next_order: int


class Paid(Row):
    """The sum of all payments to a warehouse or a district.

    It has a row of its own, as clause 1.4.3 allows, so that a payment does not conflict with new orders.
    """

    amount: int


class Customer(Row):
    last_name: str
    good_credit: bool
    discount: int
    balance: int = -1000
    paid: int = 1000
    payments: int = 1
    deliveries: int = 0
    data: str = ""


class Payment(Row):
    """A row of the table HISTORY. Its key contains the customer's number."""

    warehouse: int
    district: int
    amount: int


class Item(Row):
    price: int
    data: str


class Stock(Row):
    quantity: int
    data: str
    ytd: int = 0
    orders: int = 0
    remote_orders: int = 0


class Order(Row):
    customer: int
    lines: int
    carrier: int  # 0: not delivered.


class OrderLine(Row):
    item: int
    warehouse: int  # The warehouse that supplies the item.
    quantity: int
    amount: int
    delivered: bool


AnyRow = TypeVar("AnyRow", bound=Row)


def warehouse_key(warehouse: int, table: str, *numbers: int) -> str:
    """The key of a row, or the prefix of several keys if some of the numbers are missing."""
    return f"{PREFIX}{warehouse:05}/{table}/" + "".join([f"{number:08}/" for number in numbers])


def item_key(item: int) -> str:
    return f"{PREFIX}item/{item:08}"


def encode(row: Row) -> bytes:
    return msgspec.msgpack.encode(row)


def decode(value: bytes, kind: type[AnyRow]) -> AnyRow:
    return msgspec.msgpack.decode(value, type=kind)


async def read(kv: AsyncBasicKV, key: str, kind: type[AnyRow]) -> AnyRow:
    """Read a row that exists."""
    pair = await kv.get(key)
    assert pair is not None, f"{key} is missing"
    return decode(pair.value, kind)


def last_number(key: bytes) -> int:
    """The last number in a key."""
    return int(key.rstrip(b"/").rpartition(b"/")[2])


def last_name(number: int) -> str:
    """The last name with this number, from 0 to 999. (Clause 4.3.2.3)"""
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")


class TpccRng:
    """The random numbers of the specification. (Clauses 2.1.5 and 2.1.6)"""

    def __init__(self, seed: str, sizes: Sizes) -> None:
        self.random: Final = Random(seed)
        self._sizes: Final = sizes

    def between(self, low: int, high: int) -> int:
        return self.random.randint(low, high)

    def one_in(self, times: int) -> bool:
        return self.random.randrange(times) == 0

    def choose(self, options: Sequence[int]) -> int:
        return self.random.choice(options)

    def skewed(self, a: int, low: int, high: int) -> int:
        """A random number with a skewed distribution: some numbers are much more frequent (NURand)."""
        mixed = (self.between(0, a) | self.between(low, high)) + a // 2
        return mixed % (high - low + 1) + low

    def customer(self) -> int:
        return self.skewed(1023, 1, self._sizes.customers)

    def item(self) -> int:
        return self.skewed(8191, 1, self._sizes.items)

    def name(self) -> str:
        """A random last name that at least one customer has."""
        return last_name(self.skewed(255, 0, min(self._sizes.customers, 1000) - 1))

    def text(self, low: int, high: int) -> str:
        """A text with a length between these bounds. One in ten contains ORIGINAL. (Clause 4.3.3.1)"""
        size = self.between(low, high)
        text = f"{self.random.getrandbits(4 * size):0{size}x}"
        return "ORIGINAL" + text[8:] if self.one_in(10) else text
