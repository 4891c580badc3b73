"""The loss of a lease within its block is logged. The end of a program is not, even if daemon threads still wait."""

import subprocess
import sys

import pytest

from ostraka.client import AsyncClient
from tests.client.workers import member as member


async def test_a_lost_lease_is_logged_but_not_a_release_by_the_owner(member, caplog):
    async with AsyncClient(member) as client:
        async with client.lease(10) as lease, client.lock("reports") as lock:
            await lock.release()
            await lease.revoke()
        assert not caplog.messages
        async with client.lease(10) as lease:
            lease.lost.expires = 0.0  # As after a pause of the process.
    assert ["not renewed in time" in warning for warning in caplog.messages] == [True]


PROGRAM = """
import sys, threading, time
import ostraka
from ostraka.recipes import PeriodicJob, Queue, Saga

db = ostraka.connect(sys.argv[1])
saga = Saga("orders")
saga.step(lambda step: None)
busy, has_begun = Queue(db, "busy"), threading.Event()
for _ in range(50):
    busy.put("item")

def work_forever():
    while True:
        Queue(db, "idle").work(print)

for target in (
    work_forever,
    lambda: busy.work(lambda item: (has_begun.set(), time.sleep(0.1)), concurrency=4),
    lambda: PeriodicJob(db, "job", every=3600).work(lambda run: None),
    lambda: saga.work(db),
    lambda: list(db.watch("nothing")),
):
    threading.Thread(target=target, daemon=True).start()
has_begun.wait()
time.sleep(0.2)
"""


@pytest.mark.slow
@pytest.mark.real("the exit of a program")
@pytest.mark.parametrize("is_directory", [False, True])
def test_daemon_threads_end_quietly_with_their_program(member, tmp_path, is_directory):
    address = str(tmp_path / "data") if is_directory else member
    late_exit = "import atexit, time; atexit.register(time.sleep, 0.3)"  # The threads get time for a traceback.
    ended = subprocess.run(
        [sys.executable, "-c", late_exit + PROGRAM, address], check=False, capture_output=True, text=True
    )
    assert [line for line in ended.stderr.splitlines() if "created a new" not in line] == []
    assert ended.returncode == 0
