"""Three replicas of the shop lose and repeat nothing, while members and replicas are killed under load."""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from random import Random
from uuid import UUID

import pytest

from ostraka.recipes import Queue
from shop.app import Mail, Order, Payment, Product, checkout

STOCK = {"tea": 100_000, "cups": 10}
CUSTOMERS = 4


class Replica:
    def __init__(self, endpoints):
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.environment = os.environ | {"OSTRAKA_ENDPOINTS": ",".join(endpoints)}
        self.start()

    def start(self):
        port = self.socket.fileno()
        command = [sys.executable, "-m", "uvicorn", "app:app", "--fd", str(port), "--log-level", "warning"]
        self.process = subprocess.Popen(command, cwd=Path(__file__).parent, env=self.environment, pass_fds=[port])

    def kill(self):
        self.process.kill()
        self.process.wait()

    def post(self, path, **body):
        """The status of the answer. None: there is none."""
        with suppress(OSError, HTTPException), closing(HTTPConnection(*self.socket.getsockname(), 60)) as connection:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            return connection.getresponse().status


@pytest.fixture
def replicas(ostraka_cluster):
    started = [Replica(ostraka_cluster.endpoints) for _ in range(3)]
    yield started
    for replica in started:
        replica.kill()
        replica.socket.close()


def until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def order_under_faults(cluster, replicas):
    """The last status of each order, by its id."""
    answers, is_over = {}, threading.Event()

    def order(customer):
        dice = Random(customer)
        while not is_over.is_set():
            key = UUID(int=dice.getrandbits(128))
            body = {"customer": str(customer), "product": dice.choice(["tea", *STOCK]), "quantity": dice.randint(1, 4)}
            for _ in range(dice.randint(1, 2)):  # Some requests are repeated. Workers must finish the others.
                answers[key] = dice.choice(replicas).post("/orders", id=str(key), **body)

    def await_orders():
        before = [*answers.values()].count(200)
        until(lambda: [*answers.values()].count(200) >= before + 3)

    with ThreadPoolExecutor(CUSTOMERS) as threads:
        customers = threads.map(order, range(CUSTOMERS))
        try:
            for member, replica in zip(cluster.nodes, replicas, strict=True):
                await_orders()
                cluster.kill(member)
                replica.kill()
                replica.start()
                await_orders()
                cluster.restart()
        finally:
            is_over.set()
        list(customers)  # Raises their errors.
    return answers


def test_stock_orders_payments_and_mails_agree(ostraka_cluster, replicas):
    client = ostraka_cluster.client(timeout=30)
    for name, stock in STOCK.items():
        while replicas[0].post("/products", name=name, cents=3000, stock=stock) not in (200, 409):
            assert replicas[0].process.poll() is None
    answers = order_under_faults(ostraka_cluster, replicas)
    until(lambda: {run.state for run in checkout.runs(client)} <= {"done", "undone"})
    until(lambda: not Queue(client, "mails").length() and client.get_prefix("revenue/").kvs)

    orders = list(client.collection("orders", Order, key="id", indexes=["customer"]).scan())
    paid = {order.id: order for order in orders if order.state == "paid"}
    assert {order.state for order in orders} == {"paid", "cancelled"}
    assert all(status in (200 if key in paid else 409, 503, None) for key, status in answers.items())
    for name, stock in STOCK.items():
        sold = sum(order.quantity for order in paid.values() if order.product == name)
        assert client.collection("products", Product, key="name").get(name).stock == stock - sold >= 0
    payments = client.collection("payments", Payment, key="request").scan()
    charged = sorted((payment.order, payment.cents) for payment in payments if payment.cents)
    assert charged == sorted((order.id, order.cents) for order in paid.values())
    mails = client.collection("outbox", Mail, key="id").scan()
    assert sorted(mail.order for mail in mails) == sorted(order.id for order in orders)
    assert all(report.version == 1 for report in client.get_prefix("revenue/").kvs)
