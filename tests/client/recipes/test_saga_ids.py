"""An id names one piece of work: a repeated call passes, and a call with other data is refused."""

from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ostraka.client import AsyncClient, Client
from ostraka.errors import Refused
from ostraka.recipes import Saga
from ostraka.recipes.saga_digest import digest_of
from ostraka.recipes.saga_store import StoredRun
from tests.client.workers import member as member


@dataclass
class Order:
    customer: str
    items: list[str] = field(default_factory=list)


class OrderStruct(msgspec.Struct):
    customer: str
    items: list[str] = []


class OrderModel(pydantic.BaseModel):
    customer: str
    items: list[str] = []


def shop(kind=None):
    saga = Saga("shop", data_type=kind)

    @saga.step
    def pay(step):
        if kind is None:
            return step.data["customer"]
        step.data.items.append("receipt")
        return step.data.customer

    return saga


@pytest.mark.parametrize("kind", [Order, OrderStruct, OrderModel])
def test_a_retry_passes_and_other_data_is_refused(member, kind):
    saga = shop(kind)
    with Client(member) as client:
        saga.start(client, "1", kind(customer="Ann", items=["tea"]))
        for data in (kind(customer="Ann", items=["tea"]), {"items": ["tea"], "customer": "Ann"}):
            saga.start(client, "1", data)
            assert saga.run(client, "1", data) == {"pay": "Ann"}
        assert saga.run(client, "1") == {"pay": "Ann"}
        record = client.get("sagas/shop/1")
        assert saga.status(client, "1").data["items"] == ["tea", "receipt"]
        for data in (kind(customer="Bob", items=["tea"]), kind(customer="Ann", items=["rum"]), kind(customer="Ann")):
            for call in (saga.run, saga.start):
                with pytest.raises(Refused, match="sagas/shop/1 has begun with other data") as raised:
                    call(client, "1", data)
                assert "Ann" not in str(raised.value)
        assert client.get("sagas/shop/1") == record


async def test_other_data_is_refused_in_a_transaction(member):
    saga = shop()
    async with AsyncClient(member) as client:
        for _ in range(2):
            async with client.transaction() as t:
                await saga.start(client, "1", {"customer": "Ann"}, transaction=t)
                with pytest.raises(Refused, match="other data"):
                    await saga.start(client, "1", {"customer": "Bob"}, transaction=t)
        assert await saga.run(client, "1") == {"pay": "Ann"}


async def test_a_run_that_loses_the_race_against_a_start_is_refused(member, monkeypatch):
    async def load_too_early(stored, may_wait):
        has_record = await lock_and_load(stored, may_wait)
        await saga.start(client, "1", {"customer": "Ann"})
        return has_record

    saga, lock_and_load = shop(), StoredRun.lock_and_load
    monkeypatch.setattr(StoredRun, "lock_and_load", load_too_early)
    async with AsyncClient(member) as client:
        with pytest.raises(Refused, match="other data"):
            await saga.run(client, "1", {"customer": "Bob"})


def test_a_missing_id_is_refused_but_stored_runs_of_earlier_releases_pass(member):
    saga = shop()
    with Client(member) as client:
        for run_id in (None, ""):
            for call in (saga.run, saga.start):
                with pytest.raises(ValueError, match="needs an id"):
                    call(client, run_id, {"customer": "Ann"})
        assert saga.runs(client) == []
        for run_id in ("", "1", "None"):
            client.put(f"sagas/shop/{run_id}", '{"data": {"customer": "Ann"}}')
        assert saga.run(client, "1", {"customer": "Bob"}) == {"pay": "Ann"}
        assert saga.resume(client) == ["", "None"]


def test_the_digest_is_the_same_in_each_process_and_after_a_new_field():
    old = make_dataclass("Order", ["customer", "total"])
    new = make_dataclass(
        "Order", ["total", "customer", ("gift", bool, False), ("tags", set, field(default_factory=set))]
    )
    assert digest_of(old("Ann", 5)) == digest_of(new(5.0, "Ann")) != digest_of(new(5, "Ann", gift=True))
    assert digest_of({0, 8}) == digest_of({8, 0}) and digest_of([0, 8]) != digest_of([8, 0])
    assert digest_of({"customer": "Ann"}) == "54fb5f56bc8104e6391f887c710f65f6", "records have stored it"


def test_a_field_with_a_factory_may_name_another_customer():
    order = make_dataclass("Order", [("customer", UUID, field(default_factory=uuid4))])
    assert digest_of(order(UUID(int=1))) == digest_of(order(UUID(int=1))) != digest_of(order())


def test_equal_values_have_one_digest():
    assert digest_of(Decimal("30")) == digest_of(Decimal("30.00")) != digest_of(Decimal("3"))
    assert digest_of(Decimal(10**40)) != digest_of(Decimal(10**40 + 1))
    noon, west = datetime(2026, 3, 1, 12, tzinfo=UTC), timezone(timedelta(hours=-2))
    assert digest_of(noon) == digest_of(noon.astimezone(west)) != digest_of(noon.replace(tzinfo=west))
    assert digest_of(datetime.max.replace(tzinfo=west)) != digest_of(datetime.max)
