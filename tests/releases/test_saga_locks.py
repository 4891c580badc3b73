"""A program of the last release and this version exclude each other from a run, whichever has its lock first."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from ostraka.recipes import Saga
from tests.releases import LAST, check_out, needs_history

pytestmark = [pytest.mark.slow, pytest.mark.real("a program of the release"), needs_history]

OLD_PROGRAM = """
import sys
from ostraka.client import Client
from ostraka.recipes import Saga

order = Saga("order", ttl=60)

@order.step
def pay(step):
    print("paying", flush=True)
    return input()

with Client(sys.argv[1:]) as client:
    order.run(client, "old")
    input()
    print(order.resume(client), flush=True)
    print(order.run(client, "new"), flush=True)
"""


def await_waiter(client, run_id):
    """Wait until a second key is in the queue of this run's lock."""
    locks = client.get_prefix(prefix := f"saga-locks/order/{run_id}/")
    if locks.count < 2:
        with client.watch(prefix=prefix, start_revision=locks.revision + 1) as watch:
            assert next(watch).is_put


def test_a_program_of_the_last_release_and_this_version_exclude_each_other(tmp_path):
    order = Saga("order", ttl=60)

    @order.step
    def pay(step):
        print(file=old.stdin, flush=True)
        skipped = old.stdout.readline() == "[]\n"
        await_waiter(client, "new")
        return skipped

    source = check_out(LAST, tmp_path, "src") / "src"
    with Cluster(tmp_path / "cluster", 1) as cluster:
        cluster.start()
        command = ["env", f"PYTHONPATH={source}", sys.executable, "-P", "-c", OLD_PROGRAM, *cluster.endpoints]
        with (
            ThreadPoolExecutor(1) as pool,
            Client(cluster.endpoints) as client,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as old,
        ):
            assert old.stdout.readline() == "paying\n"
            assert order.resume(client) == []
            waiting = pool.submit(order.run, client, "old")
            await_waiter(client, "old")
            print("by the old one", file=old.stdin, flush=True)
            assert waiting.result() == {"pay": "by the old one"}

            assert order.run(client, "new") == {"pay": True}
            assert old.stdout.readline() == "{'pay': True}\n"
