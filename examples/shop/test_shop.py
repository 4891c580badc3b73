"""The replicas of the shop lose and repeat nothing, while they are killed or replaced under load."""

import importlib.util
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from random import Random
from uuid import UUID, uuid4

import pytest

from ostraka.recipes import Queue
from shop.app import CARD_LIMIT, PAGE_SIZE, Mail, Order, Payment, Product, Purchase, checkout
from shop.replica import FIRST_VERSION, Replica

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ostraka_environment")]  # Replicas get their own address.


STOCK = {"tea": 100_000, "cups": 10}
CENTS = 3000
CUSTOMERS = 4
INVOICE = """
@checkout.step
async def invoice(step: Step[Purchase], t: AsyncTransaction) -> None:
    await t.put(f"invoices/{step.data.id}", step.data.note)
"""
SECOND_VERSION = {
    "    quantity: PositiveInt\n": '    note: str = field(default="", kw_only=True)\n',
    '= "reserved"\n': "    buyer: str | None = None\n",
    "Order(**asdict(step.data),": " buyer=step.data.customer,",
    'indexes=["customer"': ', "buyer"',
    "orders.find(customer=customer)\n": INVOICE,
}
"""The text that the second version adds after these parts of app.py. `buyer` is the new name of `customer`."""
SLOW_STEP = """
import os, time

def log(step, event):
    with open("events", "a") as file:
        print(step.data.id, event, os.getpid(), file=file)

@checkout.step(attempts=1)
def pack(step):
    log(step, "begin")
    time.sleep(TTL + 1)
    log(step, "end")

pack.undo(lambda step: log(step, "undo"))

@checkout.step
def ship(step):
    if step.data.customer == "abroad":
        raise Impossible("no delivery")
"""
RESTARTS = int(os.environ.get("SHOP_RESTARTS", "2"))


@pytest.fixture
def replicas(ostraka_cluster, request):
    started = [Replica(ostraka_cluster.endpoints) for _ in range(getattr(request, "param", 3))]
    yield started
    for replica in started:
        replica.close()


def until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextmanager
def customers_order(replicas):
    """Gives the last status of each order, by its id."""
    for name, stock in STOCK.items():
        while replicas[0].post("/products", name=name, cents=CENTS, stock=stock) not in (200, 409):
            assert replicas[0].process.poll() is None
    statuses, is_over = {}, threading.Event()
    large_orders, answered = set(), set()

    def order(customer):
        rng = Random(customer)
        while not is_over.is_set():
            key = UUID(int=rng.getrandbits(128))
            body = {"customer": str(customer), "product": rng.choice(["tea", *STOCK]), "quantity": rng.randint(1, 4)}
            if body["quantity"] * CENTS > CARD_LIMIT:
                large_orders.add(key)
            for _ in range(rng.randint(1, 2)):  # Some requests are repeated. Workers must finish the others.
                statuses[key] = rng.choice(replicas).post("/orders", id=str(key), note=key.hex, **body)

    def answer_as_bank():
        rng = Random(0)
        while not is_over.wait(0.1):
            for key in large_orders - answered:
                if rng.choice(replicas).post("/webhook", order=str(key), approved=is_approved(key)) in (200, 409):
                    answered.add(key)

    with ThreadPoolExecutor(CUSTOMERS + 1) as threads:
        bank = threads.submit(answer_as_bank)
        customers = threads.map(order, range(CUSTOMERS))
        try:
            yield statuses
        finally:
            is_over.set()
        list(customers)  # Raises their errors.
        bank.result()
    for key in large_orders - answered:
        until(
            lambda key=key: replicas[0].post("/webhook", order=str(key), approved=is_approved(key)) in (200, 404, 409)
        )


def is_approved(key):
    """The bank's answer about a large payment."""
    return key.int % 2 == 0


def await_orders(replica):
    before = len(replica.orders)
    until(lambda: len(replica.orders) >= before + 2)


def test_stock_orders_payments_and_mails_agree(ostraka_cluster, replicas):
    with customers_order(replicas) as statuses:
        for member, replica in zip(ostraka_cluster.nodes, replicas, strict=True):
            await_orders(replica)
            ostraka_cluster.kill(member)
            replica.kill()
            replica.start()
            await_orders(replica)
            ostraka_cluster.restart()
    require_agreement(ostraka_cluster.client(timeout=30), statuses)  # The last member is still starting.


@pytest.mark.parametrize("replicas", [1], indirect=True)
def test_large_payments_wait_for_the_webhook_through_a_restart(ostraka_cluster, replicas):
    [shop], client = replicas, ostraka_cluster.client(timeout=30)
    products = client.collection("products", Product, key="name")
    products.put(Product("pot", CARD_LIMIT + 1, 3))
    approved, declined, cancelled = keys = [str(uuid4()) for _ in range(3)]

    def order(key):
        while (status := shop.post("/orders", id=key, customer="ann", product="pot", quantity=1)) == 503:
            continue
        return status

    with ThreadPoolExecutor() as threads:
        assert list(threads.map(order, keys)) == [202, 202, 202]
    until(lambda: [run.waits_for for run in checkout.runs(client)] == 3 * ["approval"])
    shop.kill()
    checkout.cancel(client, cancelled)
    shop.start()

    assert shop.post("/webhook", order=approved, approved=True) == 200
    assert shop.post("/webhook", order=approved, approved=True) == 200
    assert shop.post("/webhook", order=approved, approved=False) == 409
    assert shop.post("/webhook", order=declined, approved=False) == 200
    assert shop.post("/webhook", order=cancelled, approved=True) == 409
    assert shop.post("/webhook", order=str(uuid4()), approved=True) == 404
    until(lambda: {run.state for run in checkout.runs(client)} <= {"done", "undone"})
    assert [order(key) for key in keys] == [200, 409, 409]
    assert products.get("pot").stock == 2


@pytest.mark.parametrize("replicas", [1], indirect=True)
def test_the_admin_list_filters_counts_and_pages(ostraka_cluster, replicas):
    rng, now = Random(0), datetime.now(UTC)
    newest_first = [
        Order(uuid4(), "ann", rng.choice([*STOCK]), 1, rng.randrange(10), state, now - timedelta(hours=age))
        for age, state in enumerate(["paid", "paid", "cancelled"] * PAGE_SIZE)
    ]
    ostraka_cluster.client(timeout=30).collection("orders", Order, key="id").put_many(newest_first)

    def check(expected, offset=0, **filters):
        status, listed = replicas[0].get("/admin/orders", offset=offset, **filters)
        assert (status, listed["count"]) == (200, len(expected))
        page = expected[offset : offset + PAGE_SIZE]
        assert [UUID(order["id"]) for order in listed["orders"]] == [order.id for order in page]

    check(newest_first)
    check([order for order in newest_first if order.state == "paid"], state="paid", offset=PAGE_SIZE + 5)
    check([order for order in newest_first if order.product == "cups"], product="cups")
    dates = {"since": newest_first[30].at, "until": newest_first[3].at}
    check(newest_first[4:31], offset=10, **dates)
    large = [order for order in newest_first[4:31] if order.state == "paid" and order.cents >= 5]
    check(large, state="paid", min_cents=5, **dates)
    assert replicas[0].get("/admin/orders", since="2026-03-01T12:00")[0] == 422  # It has no time zone.


@pytest.fixture
def second(tmp_path):
    """The module of the second version, which is in `tmp_path`."""
    source = (FIRST_VERSION / "app.py").read_text()
    for part, addition in SECOND_VERSION.items():
        assert part in source
        source = source.replace(part, part + addition)
    (tmp_path / "app.py").write_text(source)
    specification = importlib.util.spec_from_file_location("app", tmp_path / "app.py")
    module = importlib.util.module_from_spec(specification)
    specification.loader.exec_module(module)
    return module


def deploy(replicas, version):
    for replica in replicas:
        replica.kill()
        replica.start(version)
        await_orders(replica)


@pytest.mark.parametrize("replicas", [2], indirect=True)
def test_a_deploy_and_its_rollback_lose_no_field_and_skip_no_step(ostraka_cluster, replicas, second, tmp_path):
    client = ostraka_cluster.client(timeout=30)  # On a busy machine, a call may wait for an election.
    orders = client.collection("orders", second.Order, key="id", indexes=["customer", "buyer"])
    late = second.Purchase(UUID(int=1), "ann", "tea", 1, note=UUID(int=1).hex)
    with customers_order(replicas) as statuses:
        await_orders(replicas[0])
        deploy(replicas, tmp_path)
        orders.rewrite("copy-customer", lambda order: replace(order, buyer=order.customer))
        renamed = {order.id: order.customer for order in orders.scan()}
        deploy(replicas, FIRST_VERSION)
        second.checkout.start(client, str(late.id), late)  # As by a replica just before its end.
        client.collection("orders", Order, key="id").rewrite("by-the-first-version", replace)
    until(lambda: {run.state for run in checkout.runs(client)} <= {"done", "undone", "waiting"})
    assert checkout.status(client, str(late.id)).state == "waiting"
    replicas[0].kill()
    replicas[0].start(tmp_path)  # It gets no requests, and finishes the waiting runs.
    require_agreement(client, statuses)

    noted = {UUID(order["id"]) for replica in replicas for order in replica.orders if order.get("note")}
    assert noted and all(orders.get(key).note == key.hex for key in {late.id, *noted})
    for order in orders.scan():
        if order.note and order.state == "paid":
            invoice = client.get(f"invoices/{order.id}")
            assert (invoice.value.decode(), invoice.version) == (order.id.hex, 1)
    buyers = {order.id: buyer for buyer in set(renamed.values()) for order in orders.find(buyer=buyer)}
    assert buyers.items() >= renamed.items()


def test_a_slow_step_overlaps_neither_itself_nor_its_undo_during_restarts(ostraka_cluster, tmp_path):
    def events():
        return [line.split() for line in (tmp_path / "events").read_text().splitlines()]

    app = (FIRST_VERSION / "app.py").read_text().replace("TTL = 3", "TTL = 6")  # The locks must outlast a stall.
    (tmp_path / "app.py").write_text(app + SLOW_STEP)
    (tmp_path / "events").touch()
    client, expected = ostraka_cluster.client(timeout=30), {}
    client.collection("products", Product, key="name").put(Product("tea", 1, 100_000))
    with ExitStack() as stack:
        replicas = [stack.enter_context(closing(Replica(ostraka_cluster.endpoints, tmp_path))) for _ in range(2)]
        for _ in range(RESTARTS):
            for customer, ending in (("at home", []), ("abroad", ["undo"])):
                expected[key := str(uuid4())] = ["begin", "end", *ending]
                checkout.start(client, key, Purchase(UUID(key), customer, "tea", 1))
            until(lambda: expected.keys() <= {key for key, _, _ in events()})
            owner = next(int(process) for run, _, process in events() if run == key)
            [replica] = [each for each in replicas if each.process.pid == owner]
            replica.process.terminate()
            replica.process.wait()
            replica.start(tmp_path)
        until(lambda: {run.state for run in checkout.runs(client)} <= {"done", "undone"})
    assert {key: [event for run, event, _ in events() if run == key] for key in expected} == expected


def require_agreement(client, statuses):
    until(lambda: {run.state for run in checkout.runs(client)} <= {"done", "undone"})
    until(lambda: not Queue(client, "mails").length() and client.get_prefix("revenue/").kvs)

    orders = list(client.collection("orders", Order, key="id", indexes=["customer"]).scan())
    paid = {order.id: order for order in orders if order.state == "paid"}
    assert {order.state for order in orders} == {"paid", "cancelled"}
    for key, status in statuses.items():
        assert status in (200 if key in paid else 409, 202, 503, None)
    assert all(is_approved(order.id) for order in paid.values() if order.cents > CARD_LIMIT)
    for name, stock in STOCK.items():
        sold = sum(order.quantity for order in paid.values() if order.product == name)
        assert client.collection("products", Product, key="name").get(name).stock == stock - sold >= 0
    payments = client.collection("payments", Payment, key="request").scan()
    charged = sorted((payment.order, payment.cents) for payment in payments if payment.cents)
    assert charged == sorted((order.id, order.cents) for order in paid.values())
    mails = client.collection("outbox", Mail, key="id").scan()
    assert sorted(mail.order for mail in mails) == sorted(order.id for order in orders)
    assert all(report.version == 1 for report in client.get_prefix("revenue/").kvs)
