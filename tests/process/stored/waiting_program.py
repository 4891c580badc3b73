"""A program whose sagas wait for events. A release has run `write`, and test_stored_removal.py continues."""

from decimal import Decimal

from ostraka.recipes import Saga
from tests.process.stored.program import DECADES

DEPOSIT, PAYMENT = Decimal("1.50"), {"receipt": b"\xff"}


def booking_saga():
    saga = Saga("booking")

    @saga.step
    def reserve(step, t):
        t.add(f"reserved/{step.data['name']}", 1)

    @reserve.undo
    def release(step, t):
        t.add(f"reserved/{step.data['name']}", -1)

    @saga.step
    def request_payment(step):
        step.wait_after("payment", timeout=step.data["timeout"])

    @saga.step
    def confirm(step):
        return step.events

    return saga


def write(client):
    saga = booking_saga()

    def start(name, timeout=None):
        saga.start(client, name, {"name": name, "timeout": timeout})
        saga.signal(client, name, "deposit", DEPOSIT)

    for name in ("waiting", "signalled", "cancelled"):
        start(name)
    start("in time", DECADES)
    start("timed out", 3600)
    saga.resume(client)
    saga.signal(client, "signalled", "payment", PAYMENT)
    saga.cancel(client, "cancelled")
    start("early")
    saga.signal(client, "early", "payment", PAYMENT)
