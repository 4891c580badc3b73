"""SQLModel's classes with `table=True` as rows."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated

import msgspec
import pydantic
import pytest
from sqlmodel import JSON, Field, Relationship, Session, SQLModel, create_engine, select

from ostraka.client import Client
from tests.client.workers import member as member
from tests.virtual.cluster import virtual_cluster

pytestmark = [pytest.mark.medium, pytest.mark.parametrize("values", ["exact", None])]

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


class State(Enum):
    OPEN = "open"
    PAID = "paid"


class Privacy(SQLModel):
    show_email: bool = Field(True, alias="showEmail")


class Customer(SQLModel, table=True):
    id: int = Field(primary_key=True)
    orders: list["Order"] = Relationship(back_populates="customer")


class Columns(SQLModel):
    id: int = Field(primary_key=True)
    state: State = State.OPEN
    total: Decimal = Field(Decimal(0), ge=0)
    paid_at: Annotated[datetime, pydantic.Strict()] | None = Field(None, alias="paidAt")
    customer_id: int = Field(default=None, foreign_key="customer.id", nullable=True)


class Order(Columns, table=True):
    customer: Customer | None = Relationship(back_populates="orders")


class CheckedOrder(Columns, table=True):
    model_config = pydantic.ConfigDict(validate_assignment=True)
    paid_at: datetime | None = None
    customer_id: int | None = None


class Account(SQLModel, table=True):
    id: int = Field(primary_key=True)
    created: datetime
    state: State = State.OPEN
    privacy: Privacy | None = Field(None, sa_type=JSON)


class Invoice(SQLModel, table=True):
    id: int = Field(primary_key=True)
    state: State = State.OPEN
    label: str = ""

    @pydantic.model_validator(mode="after")
    def labelled(self):
        self.label = self.label or "none"
        return self


@dataclass
class Parcel:
    id: int
    orders: list[Order]


class Delivery(pydantic.BaseModel):
    id: int
    orders: list[Order]


@pytest.fixture
def client(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster.client()


@pytest.mark.parametrize("kind", [Order, CheckedOrder])
def test_a_table_has_its_types_and_checks(client, values, kind):
    orders = client.collection("orders", kind, key="id", indexes=["state"], values=values)
    orders.put(kind(id=1, state=State.PAID, total=Decimal("1.50"), paid_at=NOON))
    [order] = orders.find(state=State.PAID)
    assert (order.state, order.total, order.paid_at, order.customer_id) == (State.PAID, Decimal("1.50"), NOON, None)
    for fields in ({"total": "lots"}, {"total": -1}, {"state": "lost"}):
        with pytest.raises(ValueError, match="the new row is no valid"):
            orders.update(1, **fields)
    with pytest.raises(ValueError, match="total"):
        orders.put(kind(id=1, total="lots"))
    assert orders.get(1).model_dump() == order.model_dump()
    assert orders.update(1, state="open", total="2").state is State.OPEN and orders.get(1).total == 2


def test_a_row_can_be_changed_and_given_to_sql(client, values):
    orders = client.collection("orders", Order, key="id", values=values)
    orders.put(Order(id=1))
    order = orders.get(1)
    order.state = State.PAID
    orders.put(order)
    SQLModel.metadata.create_all(engine := create_engine("sqlite://"))
    with Session(engine) as session:
        session.add(orders.get(1))
        session.commit()
        orders.put(session.exec(select(Order)).one())
    engine.dispose()
    assert orders.get(1).state is State.PAID


def test_an_invalid_row_of_an_earlier_release_can_be_read_and_repaired(client, values):
    orders = client.collection("orders", Order, key="id", indexes=["state"], values=values)
    orders.put_many(Order(id=number, state=State.PAID) for number in range(4))
    for pair in client.range(prefix="orders/@row/").kvs:
        client.put(pair.key, msgspec.json.encode(msgspec.json.decode(pair.value) | {"total": "lots"}))
    assert [(order.state, order.total) for order in orders.find(state=State.PAID)] == [(State.PAID, "lots")] * 4
    assert orders.update(0, total=5).total == 5
    orders.put(Order(id=1, total=5))
    assert orders.delete(2).total == "lots"

    def repaired(order):
        order.total = Decimal(5)
        return order

    orders.rewrite("repair", repaired)
    assert [order.total for order in orders.scan()] == [5, 5, 5]


def test_a_required_column_must_be_set_but_a_stored_row_may_lack_it(client, values):
    accounts = client.collection("accounts", Account, key="id", values=values)
    with pytest.raises(ValueError, match=r"created\s+Field required"):
        accounts.put(Account(id=1))
    client.put("accounts/@row/p500:1#", '{"id": 1, "state": "paid"}')
    assert accounts.get(1).state is State.PAID
    assert accounts.update(1, created=NOON).created == NOON


def test_a_validator_may_assign(client, values):
    invoices = client.collection("invoices", Invoice, key="id", values=values)
    invoices.put(Invoice(id=1, state=State.PAID, label="a"))
    assert invoices.get(1).state is State.PAID and invoices.update(1, label="b").label == "b"
    if values == "exact":
        with pytest.raises(ValueError, match="would change the given value of `label`"):
            invoices.update(1, label="")
    else:
        assert invoices.update(1, label="").label == "none"
    with pytest.raises(ValueError, match="state"):
        invoices.update(1, state="lost")


def test_expired_columns_are_loaded_in_the_thread_of_their_session(member, values):
    SQLModel.metadata.create_all(engine := create_engine("sqlite://"))  # Another thread would get an empty database.
    with Client(member) as client, Session(engine) as session:
        orders = client.collection("orders", Order, key="id", values=values)
        parcels = client.collection("parcels", Parcel, key="id", values=values)
        parcels.put(Parcel(1, []))
        session.add(order := Order(id=1, state=State.PAID))
        for write in (orders.insert, orders.put, lambda row: parcels.update(1, orders=[row])):
            session.commit()
            write(order)
        assert orders.get(1).state is parcels.get(1).orders[0].state is State.PAID
    engine.dispose()


def test_a_model_within_a_table_is_read_by_name(client, values):
    accounts = client.collection("accounts", Account, key="id", values=values)
    accounts.put(Account(id=1, created=NOON))
    assert accounts.update(1, privacy={"show_email": False}).privacy.show_email is False


@pytest.mark.parametrize("kind", [Parcel, Delivery])
def test_a_table_within_another_class(client, values, kind):
    rows = client.collection("rows", kind, key="id", values=values)
    rows.put(kind(id=1, orders=[Order(id=1, state=State.PAID)]))
    assert rows.get(1).orders[0].state is State.PAID
    with pytest.raises(ValueError, match="total"):
        rows.update(1, orders=[Order(id=1, total="lots")])
