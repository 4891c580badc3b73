"""A program of 0.13.0, which knows no events, shares runs with this version. It skips no wait, and drops no event."""

import subprocess
import sys
from decimal import Decimal

import pytest

from ostraka.client import Client
from ostraka.errors import Undone
from ostraka.harness.cluster import Cluster
from ostraka.recipes import Saga
from ostraka.recipes.saga_records import NEVER
from tests.releases import check_out, needs_history

pytestmark = [pytest.mark.slow, pytest.mark.real("a program of the release"), needs_history]

RELEASE_0_13 = "48eb331e"
OLD_PROGRAM = """
import sys
from ostraka.client import Client
from ostraka.recipes import Saga

order = Saga("order")
assert not hasattr(order, "signal")

@order.step
def reserve(step):
    step.sleep_after(3600 if step.id.endswith("/early/reserve") else 0)

@order.step
def pay(step): ...

@order.step
def ship(step):
    print("shipped")

with Client(sys.argv[1:]) as client:
    order.cancel(client, "cancelled")
    for run_id in ("waiting", "timed out", "signalled"):
        order.retry(client, run_id)
    try:
        order.resume(client)
    except ExceptionGroup as group:
        print(*group.exceptions, sep="\\n")
"""


def test_a_program_of_0_13_leaves_a_waiting_run_alone_and_keeps_its_events(tmp_path):
    order, events = Saga("order"), {"deposit": Decimal("1.50")}

    @order.step
    def reserve(step): ...

    @order.step
    def pay(step):
        step.wait_after("payment")

    @order.step
    def ship(step):
        return step.events

    source = check_out(RELEASE_0_13, tmp_path, "src") / "src"
    with Cluster(tmp_path / "cluster", 1) as cluster:
        cluster.start()
        with Client(cluster.endpoints) as client:
            for run_id in ("waiting", "timed out", "signalled", "cancelled"):
                order.start(client, run_id)
                order.signal(client, run_id, "deposit", events["deposit"])
            order.resume(client)
            order.signal(client, "signalled", "payment", 5)
            record = client.get("sagas/order/timed out")
            client.put(record.key, record.value.replace(b'"wake_at":%d' % NEVER, b'"wake_at":1'))
            order.start(client, "early")
            order.signal(client, "early", "deposit", events["deposit"])

            old = ["env", f"PYTHONPATH={source}", sys.executable, "-P", "-c", OLD_PROGRAM, *cluster.endpoints]
            output = subprocess.run(old, capture_output=True, text=True, check=True).stdout
            assert "shipped" not in output and output.count("needs the step /wait for payment") == 2
            assert {run.id: run.state for run in order.runs(client)} == {
                "early": "sleeping",
                "waiting": "sleeping",
                "timed out": "waiting",
                "signalled": "waiting",
                "cancelled": "undone",
            }
            assert all(order.status(client, run.id).events["deposit"] == "1.50" for run in order.runs(client))

            order.signal(client, "waiting", "payment", 5)
            for run_id in ("waiting", "signalled"):
                assert order.run(client, run_id)["ship"] == events | {"payment": 5}
            with pytest.raises(Undone, match="payment did not arrive"):
                order.run(client, "timed out")
