"""A program with collections, a queue and sagas. A release has run `write`, and test_stored_cluster.py continues."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic

from ostraka.client import unique
from ostraka.errors import Undone
from ostraka.recipes import Impossible, Queue, Saga

DECADES = 2_000_000_000  # Seconds.


class State(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Line:
    product: str
    price: Decimal


@dataclass
class Order:
    id: int
    customer: str
    invoice: str | None = None
    state: State = State.OPEN
    lines: list[Line] = field(default_factory=list)
    signature: bytes = b""


class Visit(msgspec.Struct, rename="camel"):
    shop_name: str
    time: datetime
    spent: float


class Customer(pydantic.BaseModel):
    id: UUID
    name: str = pydantic.Field(alias="fullName")
    born: date
    tags: set[str]


@dataclass
class Meeting:
    """Since 0.4.0, its JSON has corrections for the zone and the tuple."""

    id: int
    at: datetime
    room: Any


MEETING = Meeting(1, datetime(2020, 3, 1, 12, tzinfo=ZoneInfo("Europe/Berlin")), ("east", 2))
ORDERS = [
    Order(-1, "Zoë #1"),
    Order(9, "ann", "2020-9", State.PAID, [Line("tea", Decimal("2.50"))], b"\0\xff"),
    Order(10, "ann"),
]
VISIT = Visit("east", datetime(2020, 3, 1, 12, 0, 0, 5, UTC), 0.1)
CUSTOMER = Customer(id=UUID(int=7), fullName="Ann", born=date(1990, 2, 3), tags={"new"})
UNDECLARED = {"line": Line("cup", Decimal("0.10")), "pair": (1, b"\xff"), "day": date(2020, 1, 1)}


def collections(client):
    return (
        client.collection("orders", Order, key="id", indexes=["customer", unique("invoice")]),
        client.collection("visits", Visit, key=("shop_name", "time"), indexes=["spent"]),
        client.collection("customers", Customer, key="id", indexes=["born"]),
    )


def meetings(client):
    return client.collection("meetings", Meeting, key="id", indexes=["at"])


@dataclass
class Trial:
    name: str
    seconds: int
    order: Order
    is_possible: bool = True


def trial_saga(can_undo=True):
    saga = Saga("trial", data_type=Trial, attempts=1)

    @saga.step
    def register(step, t) -> Customer:
        t.add(f"registered/{step.data.name}", 1)
        return CUSTOMER

    @register.undo
    def unregister(step, t):
        if not can_undo:
            raise ConnectionError("the registry is down")
        t.add(f"registered/{step.data.name}", -1)

    @saga.step
    def begin(step):
        if not step.data.is_possible:
            raise Impossible("sold out")
        step.sleep_after(step.data.seconds)
        return UNDECLARED

    @saga.step
    def end(step) -> Order:
        return step.data.order

    return saga


def write(client):
    """Returns a worker's item. The caller must keep it until the data is saved."""
    for collection, rows in zip(collections(client), (ORDERS, [VISIT], [CUSTOMER]), strict=True):
        for row in rows:
            collection.insert(row)
    meetings(client).insert(MEETING)
    write_runs(client)
    return write_items(client)


def write_runs(client):
    saga, order = trial_saga(), ORDERS[1]
    saga.run(client, "done", Trial("done", 0, order))
    with suppress(Undone):
        saga.run(client, "undone", Trial("undone", 0, order, is_possible=False))
    saga.start(client, "due", Trial("due", 3600, order))
    saga.start(client, "sleeping", Trial("sleeping", DECADES, order))
    saga.resume(client)
    with suppress(ConnectionError):
        trial_saga(can_undo=False).run(client, "undoing", Trial("undoing", 0, order, is_possible=False))
    saga.start(client, "cancelled", Trial("cancelled", 0, order))
    saga.cancel(client, "cancelled")
    saga.start(client, "started", Trial("started", 0, order))


def write_items(client):
    for value, attempts in (("failed", 1), ("retried", 10)):
        with Queue(client, "mails", attempts=attempts, retry_delay=300) as queue, suppress(ConnectionError):
            queue.put(value)
            with queue.take():
                raise ConnectionError("no such mailbox")
    queue = Queue(client, "mails", ttl=DECADES)
    for value, delay in (("taken", 0), ("first", 0), ("second", 0), ("due", 3600), ("delayed", DECADES)):
        queue.put(value, delay=delay)
    return queue.take().__enter__()
