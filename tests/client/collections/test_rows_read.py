"""A selection with an index reads only the rows that it returns or filters."""

import re
from dataclasses import dataclass

import pytest

from ostraka.client import at_least, between, one_of
from tests.client.collections.one_member import client as client
from tests.client.collections.one_member import cluster as cluster

pytestmark = pytest.mark.medium


@dataclass
class Order:
    id: int
    shop: int
    day: int
    tags: list[str]


ROWS = [Order(number, number % 10, number // 10, [f"t{number % 50}"]) for number in range(300)]


def rows_read(client, call):
    """The ids of the rows in the replies to a call."""
    replies = []
    client._wrapped._calls.on_attempt = lambda *_: replies.append
    call()
    client._wrapped._calls.on_attempt = None
    return sorted(int(number) for reply in replies for number in re.findall(rb'{"id":(\d+),', reply.body))


def test_the_replies_have_no_other_rows(client):
    orders = client.collection("orders", Order, key="id", indexes=[("shop", "day"), "tags"])
    orders.put_many(ROWS)
    shop, days = orders.where(shop=3), orders.where(shop=one_of([3, 7]), day=between(4, 5))
    for call, expected in [
        (lambda: list(days), [43, 47, 53, 57]),
        (lambda: list(days.where(id=at_least(50))), [43, 47, 53, 57]),
        (lambda: orders.find(tags="t7"), range(7, 300, 50)),
        (lambda: orders.find(day=2), range(300)),  # No index begins with this field.
        (shop.count, []),
        (lambda: shop.order_by("day", reverse=True).page(2, offset=20), [83, 93]),
    ]:
        call()  # The first lookup also checks the form of some rows.
        assert rows_read(client, call) == list(expected)
    assert orders.find(day=2) == list(orders.where(day=2)) == ROWS[20:30]
