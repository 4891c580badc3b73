"""A shop that keeps its data and its background work in Ostraka. Run any number of replicas: see README.md."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from typing import Literal
from uuid import UUID, uuid4

from fastapi import FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from pydantic import AwareDatetime, NonNegativeInt, PositiveInt

from ostraka.client import AsyncClient, AsyncLeadership, AsyncTransaction, at_least, before
from ostraka.errors import AlreadyExists, KeyNotFound, OstrakaError, Undone
from ostraka.recipes import AsyncElection, AsyncItem, AsyncQueue, Impossible, Saga, Step

TTL = 3  # Seconds after the death of a replica until the others continue its work.
CARD_LIMIT = 10_000  # Cents. For a larger payment, the bank asks its customer, and answers later.
PAYMENT_TIMEOUT = 3600  # Seconds until an order is cancelled without the bank's answer.
REPLY_TIMEOUT = 5  # Seconds for which a request waits for the end of its order.
PAGE_SIZE = 20

State = Literal["reserved", "paid", "cancelled"]


@dataclass
class Product:
    name: str
    cents: PositiveInt
    stock: NonNegativeInt


@dataclass
class Purchase:
    id: UUID  # The caller chooses it, so that it can repeat its request.
    customer: str
    product: str
    quantity: PositiveInt


@dataclass
class Order(Purchase):
    cents: int
    state: State = "reserved"
    at: datetime = field(default_factory=lambda: datetime.now(UTC))


@dataclass
class OrderList:
    count: int  # Of all pages.
    orders: list[Order]


@dataclass
class Payment:
    request: str
    order: UUID
    cents: int


@dataclass
class BankAnswer:
    order: UUID
    approved: bool


@dataclass
class Mail:
    id: UUID
    order: UUID
    text: str


client = AsyncClient()  # The client reads OSTRAKA_CLIENT_CONFIG or OSTRAKA_ENDPOINTS.
products = client.collection("products", Product, key="name")
orders = client.collection("orders", Order, key="id", indexes=["customer", "at", ("state", "at"), ("product", "at")])
# A simulated bank, outside of our transactions.
payments = client.collection("payments", Payment, key="request")
outbox = client.collection("outbox", Mail, key="id")
mails = AsyncQueue(client, "mails", ttl=TTL)
checkout = Saga("checkout", ttl=TTL, data_type=Purchase)


@checkout.step
async def reserve(step: Step[Purchase], t: AsyncTransaction) -> int:
    product = await products.within(t).get(step.data.product)
    if product is None or product.stock < step.data.quantity:
        raise Impossible("not in stock")
    order = Order(**asdict(step.data), cents=product.cents * step.data.quantity)
    await products.within(t).update(product.name, stock=product.stock - order.quantity)
    await orders.within(t).insert(order)
    return order.cents


@reserve.undo
async def cancel(step: Step[Purchase], t: AsyncTransaction) -> None:
    if product := await products.within(t).get(step.data.product):
        await products.within(t).update(product.name, stock=product.stock + step.data.quantity)
    await orders.within(t).update(step.data.id, state="cancelled")
    await mails.put(str(step.data.id), transaction=t)


@checkout.step
async def charge(step: Step[Purchase]) -> None:
    with suppress(AlreadyExists):  # As a real bank does, execute each request id once.
        await payments.insert(Payment(step.id, step.data.id, step.results["reserve"]))
    if step.results["reserve"] <= CARD_LIMIT:  # The simulated bank calls the webhook at once, even before the wait.
        await webhook(BankAnswer(step.data.id, approved=True))
    step.wait_after("approval", timeout=PAYMENT_TIMEOUT)


@charge.undo
async def refund(step: Step[Purchase]) -> None:
    await payments.put(Payment(step.id, step.data.id, 0))  # This also refuses a charge that arrives late.


@checkout.step
async def confirm(step: Step[Purchase], t: AsyncTransaction) -> None:
    if not step.events["approval"]:
        raise Impossible("the card was declined")
    await orders.within(t).update(step.data.id, state="paid")
    await mails.put(str(step.data.id), transaction=t)


async def write_mail(item: AsyncItem) -> None:
    async with client.transaction() as t:
        if order := await orders.within(t).get(UUID(item.value.decode())):
            text = f"Dear {order.customer}, your order is {order.state}."
            await outbox.within(t).insert(Mail(uuid4(), order.id, text))
        await item.done(transaction=t)


async def report_nightly(leadership: AsyncLeadership) -> None:
    """Save the total revenue after each midnight. A new leader makes up for a report that is missing today."""
    while True:
        key = f"revenue/{datetime.now(UTC).date()}"
        if await client.get(key) is None:
            cents = sum([order.cents async for order in orders.where(state="paid")])
            async with client.transaction() as t:
                await t.require(leadership)
                await t.put(key, str(cents))
        await asyncio.sleep(60)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client, mails, asyncio.TaskGroup() as group:
        nightly = AsyncElection(client, "nightly", ttl=TTL).lead(report_nightly)
        tasks = [group.create_task(work) for work in (checkout.work(client), mails.work(write_mail), nightly)]
        yield
        for task in tasks:
            task.cancel()


app = FastAPI(lifespan=lifespan)


@app.exception_handler(OstrakaError)
async def refuse(request: Request, error: OstrakaError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 409 if isinstance(error, Undone | AlreadyExists) else 503)


@app.post("/products")
async def add_product(product: Product) -> None:
    await products.insert(product)


@app.post("/orders")
async def buy(purchase: Purchase, response: Response) -> Order | None:
    try:
        await asyncio.wait_for(checkout.run(client, str(purchase.id), purchase), REPLY_TIMEOUT)
    except TimeoutError:  # The workers continue the run, if it has begun.
        response.status_code = 202 if await orders.get(purchase.id) else 503
    return await orders.get(purchase.id)


@app.post("/webhook")
async def webhook(answer: BankAnswer) -> None:
    """The bank repeats its answer after the status 503. After 404 or 409, it takes that answer back."""
    try:
        await checkout.signal(client, str(answer.order), "approval", answer.approved)
    except KeyNotFound as error:  # Undone and AlreadyExists get the status 409, as in all requests.
        raise HTTPException(404, str(error)) from None


@app.get("/orders")
async def orders_of(customer: str) -> list[Order]:
    return await orders.find(customer=customer)


@app.get("/admin/orders")
async def list_orders(
    state: State | None = None,
    product: str | None = None,
    since: AwareDatetime | None = None,
    until: AwareDatetime | None = None,
    min_cents: int | None = None,
    offset: NonNegativeInt = 0,
) -> OrderList:
    """A page of the orders that pass all given filters, newest first."""
    selection = orders.where().order_by("at", reverse=True)
    if state is not None:
        selection = selection.where(state=state)
    if product is not None:
        selection = selection.where(product=product)
    if since is not None:
        selection = selection.where(at=at_least(since))
    if until is not None:
        selection = selection.where(at=before(until))
    if min_cents is not None:
        selection = selection.where(cents=at_least(min_cents))
    page = await selection.page(PAGE_SIZE, offset=offset)
    return OrderList(await selection.count(), page.items)
