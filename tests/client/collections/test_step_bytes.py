"""Each step of a bulk call has the same limit of bytes, so large rows don't make it repeat its work."""

from dataclasses import dataclass, replace

import pytest

from ostraka.client import at_least
from ostraka.client.collections.steps import STEP_BYTES
from ostraka.client.transactions import AsyncTransaction
from ostraka.errors import PartlyStored
from tests.client.collections.one_member import client as client
from tests.client.collections.one_member import client_of
from tests.client.collections.one_member import cluster as cluster

pytestmark = pytest.mark.medium

ROWS, ROWS_PER_STEP = 21, 3  # All rows together are too large for one transaction.
TEXT = "x" * (STEP_BYTES // ROWS_PER_STEP)
FULL_STEPS = [ROWS_PER_STEP] * (ROWS // ROWS_PER_STEP)


@dataclass
class Order:
    id: int
    state: str = "new"
    text: str = ""


@dataclass
class OrderWithoutText:
    id: int
    state: str


def orders_of(client, row_class=Order):
    return client.collection("orders", row_class, key="id", indexes=["state"])


def filled(client, text):
    orders = orders_of(client)
    orders.put_many(Order(number, text=text) for number in range(ROWS))
    return orders


def counted_steps(monkeypatch):
    """A list that gets the number of rows in each later commit, also in one that is refused."""
    commit, steps = AsyncTransaction._commit, []

    async def counted(t):
        if rows := sum(key.startswith(b"orders/@row/") for key in t._writes):
            steps.append(rows)
        await commit(t)

    monkeypatch.setattr(AsyncTransaction, "_commit", counted)
    return steps


@pytest.mark.parametrize("stored", [TEXT, ""], ids=["large rows", "growing rows"])
@pytest.mark.parametrize(
    "rewrite",
    [
        lambda orders, function: orders.rewrite("pay", function),
        lambda orders, function: orders.where(state="new").rewrite(function),
        lambda orders, function: orders.where(id=at_least(0)).rewrite(function),
    ],
    ids=["all", "by index", "by key"],
)
def test_a_rewrite_calls_its_function_once_for_each_row(cluster, monkeypatch, rewrite, stored):
    orders, calls = filled(client_of(cluster, "default"), stored), []
    steps = counted_steps(monkeypatch)

    def pay(order):
        calls.append(order.id)
        return replace(order, state="paid", text=TEXT)

    assert rewrite(orders, pay) == ROWS
    assert calls == [*range(ROWS)] and steps == FULL_STEPS
    assert orders.where(state="paid").count() == ROWS


def test_a_deletion_takes_few_large_rows_at_a_time(client, monkeypatch):
    orders = filled(client, TEXT)
    steps = counted_steps(monkeypatch)
    assert orders.where(state="new").delete() == ROWS
    assert steps == FULL_STEPS and not client.get_prefix("orders/@index/").kvs


def test_put_many_counts_the_stored_fields_that_its_class_lacks(cluster, monkeypatch):
    client = client_of(cluster, "default")
    orders = filled(client, TEXT)
    steps = counted_steps(monkeypatch)
    assert orders_of(client, OrderWithoutText).put_many(OrderWithoutText(n, "paid") for n in range(ROWS)) == ROWS
    assert steps == FULL_STEPS and orders.find(state="paid") == [Order(n, "paid", TEXT) for n in range(ROWS)]


def test_a_failed_rewrite_reports_only_its_finished_steps(cluster):
    orders = filled(client_of(cluster, "default"), "")

    def pay(order):
        return replace(order, state="paid", text=TEXT) if order.id <= ROWS_PER_STEP else None

    with pytest.raises(PartlyStored, match=f"has stored {ROWS_PER_STEP} rows, and no others"):
        orders.where(state="new").rewrite(pay)
    assert orders.where(state="paid").count() == ROWS_PER_STEP
