"""The examples of docs/start/programs.md, with the real tooz and APScheduler: `make soak PARTS=libraries`.

That part installs the libraries in an environment of their own, because APScheduler's client needs an old protobuf.
"""

import re
import subprocess
from pathlib import Path

import pytest

from ostraka.harness.cluster import Cluster

ROOT = Path(__file__).parents[2]
PYTHON = ROOT / "build/libraries/bin/python"
TOOZ, APSCHEDULER = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/start/programs.md").read_text())

TWO_HOSTS = """
from tooz import coordination

hosts = [coordination.get_coordinator("etcd3+http://127.0.0.1:2379", name) for name in (b"a", b"b")]
for host in hosts:
    host.start(start_heart=True)
first, second = hosts

with first.get_lock(b"report"):
    assert not second.get_lock(b"report").acquire(blocking=False)
with second.get_lock(b"report"):
    assert not first.get_lock(b"report").acquire(blocking=False)

first.create_group(b"workers").get()
for host in hosts:
    host.join_group(b"workers").get()
assert first.get_members(b"workers").get() == {b"a", b"b"}
second.stop()
assert first.get_members(b"workers").get() == {b"a"}
first.stop()
"""
RUN_THE_STORED_JOB = """
from datetime import datetime
from threading import Event
from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.schedulers.background import BackgroundScheduler

has_run = Event()
scheduler = BackgroundScheduler()
scheduler.add_jobstore("etcd", host="127.0.0.1", port=2379)
scheduler.add_listener(lambda event: has_run.set(), EVENT_JOB_EXECUTED)
scheduler.start()
scheduler.modify_job("greet", next_run_time=datetime.now(), misfire_grace_time=None)
assert has_run.wait(60)
scheduler.remove_job("greet")
assert not scheduler.get_jobs()
scheduler.shutdown()
"""


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        cluster.start()
        yield cluster


def run(program, cluster):
    """Run a program against the cluster's member, and return its output."""
    program = program.replace("2379", str(cluster.nodes[0].address.client))
    done = subprocess.run([PYTHON, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_tooz_has_locks_and_groups(cluster):
    assert run(TOOZ, cluster) == "only one host writes the report\n"
    run(TWO_HOSTS, cluster)


def test_a_job_of_apscheduler_survives_its_program_and_the_member(cluster):
    run(APSCHEDULER, cluster)
    [member] = cluster.nodes
    member.kill()
    cluster.launch(member)
    cluster.await_ready()
    assert run(RUN_THE_STORED_JOB, cluster) == "hello\n"
