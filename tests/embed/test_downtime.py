"""On a directory with a single member, TTLs also pass while no program runs."""

import asyncio
import shutil
import subprocess
import sys
import time
from functools import partial

import pytest

import ostraka
from ostraka.database.commands import ReadStatus
from ostraka.database.features import Feature
from ostraka.database.sessions import ReadSessions
from ostraka.recipes import AsyncQueue
from ostraka.server.tasks import downtime
from tests.embed.addresses import free_addresses
from tests.embed.short_programs import Program
from tests.seeds import with_long_searches
from tests.virtual.cluster import until
from tests.virtual.loopback import run_in, virtual_loopback

pytestmark = pytest.mark.medium

DAY = 86_400
in_both_kinds = pytest.mark.parametrize("keyspace", ["", "sharded"])


@pytest.fixture
def world():
    with virtual_loopback() as world:
        yield world


@pytest.fixture
def keyspace():
    return ""


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "db"


@pytest.fixture
def program(world, directory, keyspace):
    if keyspace:
        with Program(world, directory) as first:
            first.create_keyspace(keyspace)
    return partial(Program, world, directory, keyspace)


def put_keys(run, **ttls):
    for key, ttl in ttls.items():
        run.do(run.db.put(key, "", ttl=ttl))


def command(world, *words):
    done = run_in(world, [sys.executable, "-m", "ostraka", *map(str, words)])
    assert done.returncode == 0, done.stderr
    return done.stdout


@in_both_kinds
def test_the_next_script_drops_the_replies_of_an_earlier_one(program, keyspace):
    def stored_bytes(run):
        served = next(served for served in run.node._server.member.served.all() if served.name == keyspace)
        return served.time_map_replica().query(ReadSessions()).reply_bytes

    with program() as run:
        run.do(run.db.put("large", bytes(10_000)))
        run.do(run.db.delete("large", prev_kv=True))
    time.sleep(10)
    with program() as run:
        run.do(run.db.put("small"))
        assert stored_bytes(run) > 10_000, "a worker may be about to retry"
    time.sleep(300)
    with program() as run:
        run.do(run.db.put("small"))
        assert stored_bytes(run) < 100


@in_both_kinds
def test_a_killed_scripts_lock_key_and_item_are_free_after_their_ttl(program):
    async def take(db):
        async with AsyncQueue(db, "queue", timeout=0) as queue, queue.take() as item:
            return item.value

    with program() as run:
        queue = AsyncQueue(run.db, "queue")
        run.do(queue.put("item"))
        run.do(queue.take().wait())
        assert run.do(run.db.lock("lock").acquire(False))
        put_keys(run, key=10)
        run.kill()
    time.sleep(7)
    with program() as run:
        assert not run.do(run.db.lock("lock").acquire(False)) and run.seconds_left("key") == 2
        with pytest.raises(TimeoutError):
            run.do(take(run.db))
    time.sleep(3.2)
    with program() as run:
        assert run.do(take(run.db)) == b"item"
        assert run.do(run.db.lock("lock").acquire(False)) and not run.keys("key")


def test_a_holiday_ages_nothing_but_leases(world, program, directory):
    """History, `undo` and the retention of backups count cluster time, and at most half of their period for a gap."""
    with program() as run:
        put_keys(run, session=DAY, key=None)
        revision = run.do(run.db.put("key", "before")).revision
        run.do(run.db.put("key", "mistake"))
        stamp = run.node._server.group.applied_stamp
    time.sleep(7 * DAY)
    with program() as run:
        assert run.keys() == ["key"]
        time.sleep(15)
        group = run.node._server.group
        assert group.applied_stamp - stamp < 20e9 and group.query(ReadStatus()).compact_revision == -1
        command(world, "undo", "key", "--rev", revision, "--yes", "--endpoints", directory)
        assert run.do(run.db.get("key")).value == b"before"


def test_the_first_opening_of_an_earlier_releases_directory_counts_no_downtime(program):
    def earlier(directory):
        return ostraka.Node(data_dir=directory, holds_version=True)

    with program(earlier) as run:
        put_keys(run, key=10)
        assert not run.node._server.group.supports(Feature.BOOT_CLOCK)
    time.sleep(DAY)
    with program() as run:
        assert run.seconds_left("key") >= 8
    time.sleep(11)
    with program() as run:
        assert not run.keys()


def reboot(world):
    world.process.machine.boots += 1


@in_both_kinds
@pytest.mark.parametrize(("step", "left"), [(DAY, 39), (-DAY, 99)])
def test_within_one_boot_a_step_of_the_clock_shortens_no_ttl(world, program, step, left):
    with program() as run:
        put_keys(run, key=100)
    world.process.machine.clock_error += step
    time.sleep(60)
    with program() as run:
        assert run.seconds_left("key") == left


@in_both_kinds
def test_a_clone_with_a_higher_uptime_counts_only_the_real_downtime(world, program):
    with program() as run:
        put_keys(run, key=100)
    time.sleep(DAY + 30)  # Only the uptime keeps this day.
    world.process.machine.clock_error -= DAY
    with program() as run:
        assert run.seconds_left("key") == 69
    time.sleep(30)
    world.process.machine.clock_error += DAY  # On the clone, too, a step ahead is no downtime.
    with program() as run:
        assert run.seconds_left("key") == 39


@in_both_kinds
def test_the_time_without_power_counts(world, program):
    with program() as run:
        put_keys(run, short=3600, long=2 * DAY)
    time.sleep(DAY)
    reboot(world)
    with program() as run:
        assert run.keys() == ["long"] and run.seconds_left("long") == DAY - 1


@pytest.mark.slow
@in_both_kinds
@pytest.mark.parametrize(
    ("boots_at", "reboots_again"), [("1970", False), ("its shutdown", False), ("1970", True)], ids=str
)
def test_a_key_survives_the_correction_of_a_clock_that_was_behind(world, program, boots_at, reboots_again):
    with program():
        shutdown = time.time() + 60
    time.sleep(DAY)
    reboot(world)
    behind = time.time() - (0 if boots_at == "1970" else shutdown)
    world.process.machine.clock_error -= behind
    with program() as run:
        put_keys(run, key=3600)
    world.process.machine.clock_error += behind
    time.sleep(5)
    if reboots_again:
        reboot(world)
    with program() as run:
        assert run.keys() == ["key"]
    time.sleep(3600)
    reboot(world)
    with program() as run:
        assert not run.keys()


@in_both_kinds
@pytest.mark.parametrize("jump", [DAY, -DAY])
def test_a_jump_of_the_clock_during_a_run_is_no_downtime(world, program, jump):
    with program() as run:
        put_keys(run, before=20)
        time.sleep(3)
        world.process.machine.clock_error += jump
        put_keys(run, after=10)
        run.kill()
    time.sleep(5)
    with program() as run:
        assert (run.seconds_left("before"), run.seconds_left("after")) == (11, 4)


@in_both_kinds
def test_a_correction_during_a_run_is_no_downtime_after_a_reboot(world, program):
    with program() as run:
        put_keys(run, key=100)
        world.process.machine.clock_error += DAY
        time.sleep(10)
        run.kill()
    time.sleep(30)
    reboot(world)
    with program() as run:
        assert run.seconds_left("key") == 59


@in_both_kinds
def test_downtime_counts_once_wherever_an_opening_is_killed(program):
    with program() as run:
        put_keys(run, key=1000)
        deadline = time.monotonic() + 1000
    for milliseconds in range(0, 1000, 3):
        time.sleep(10)
        run = program()
        time.sleep(milliseconds / 1000)
        run.kill()
        if run.db is not None:
            break
    assert milliseconds > 9
    with program() as run:
        assert abs(run.seconds_left("key") + 0.5 - (deadline - time.monotonic())) < 1


@pytest.mark.parametrize("step", [0, 3600])
def test_a_worker_that_takes_over_leaves_a_living_holder_its_lock(world, program, step):
    with program() as first, program() as holder:
        lock = holder.db.lock("lock", ttl=3)
        holder.do(lock.acquire())
        time.sleep(20)
        world.process.machine.clock_error += step
        first.kill()
        with program() as third:
            for _ in range(5):
                assert not third.do(third.db.lock("lock").acquire(False)) and not lock.lost.is_set()
                time.sleep(1)


def test_a_server_counts_no_downtime_but_a_program_counts_from_its_end(world, program, directory, tmp_path):
    with program() as run:
        put_keys(run, old=30)
    time.sleep(DAY)
    client, peer = (f"http://{address}" for address in free_addresses(2))
    flags = f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
    server = world.new_process(world.process.machine)
    server.start(["-m", "ostraka", "serve", "--data-dir", str(directory), *flags.split()], {}, tmp_path / "log")
    until(lambda: (tmp_path / "log").exists() and "ready to serve" in (tmp_path / "log").read_text())
    with ostraka.Client(client) as db:
        assert db.get("old") is not None
        db.put("short", "", ttl=5)
        db.put("long", "", ttl=60)
    server.kill()
    time.sleep(10)
    with program() as run:
        assert run.keys() == ["long", "old"] and run.seconds_left("long") == 49


async def test_a_cluster_counts_no_downtime(tmp_path):
    peers = [f"{name}={address}" for name, address in zip("ab", free_addresses(2), strict=True)]

    def node(name):
        return ostraka.Node(name=name, peers=peers, data_dir=tmp_path / name, timeout=30)

    async with node("a") as first, node("b"):
        await first.client().put("key", "", ttl=10)
    await asyncio.sleep(DAY)
    async with node("a") as first, node("b"):
        assert await first.client().get("key") is not None


def test_a_copy_counts_from_the_last_use_and_a_restore_gives_whole_ttls(world, program, directory, tmp_path):
    with program():
        pass
    time.sleep(DAY)
    with program() as run:
        put_keys(run, key=100)
    command(world, "backup", "save", tmp_path / "backup", "--endpoints", directory)
    time.sleep(50)
    shutil.copytree(directory, tmp_path / "copy")
    with Program(world, tmp_path / "copy") as run:
        assert 45 <= run.seconds_left("key") < 50
    command(world, "backup", "restore", tmp_path / "backup", "--endpoints", tmp_path / "restored")
    command(world, "recover", directory, "--data-dir", tmp_path / "recovered")
    for name in ("restored", "recovered"):
        with Program(world, tmp_path / name) as run:
            assert run.seconds_left("key") >= 95


@pytest.mark.slow
@in_both_kinds
@pytest.mark.parametrize("count", with_long_searches([600, 100_000], 100_000))
def test_no_program_sees_one_of_many_expired_keys_however_long_their_deletion_takes(
    world, program, keyspace, count, monkeypatch
):
    async def fill(db):
        for first in range(0, count, 100):
            await asyncio.gather(*[db.put(f"k{number}", "", ttl=DAY) for number in range(first, first + 100)])

    with program() as run:
        run.do(fill(run.db))
    time.sleep(DAY + 1)
    world.process.machine.sync_time = 0.3 if count < 10_000 else 0.05
    if count < 10_000:
        monkeypatch.setattr(downtime, "MAX_HEAP_CHECKS", 20)
    began = time.monotonic()
    first, second = program(), program()
    until(lambda: first.db or second.db, 600)
    assert time.monotonic() - began > 5, "longer than the timeout of a call"
    world.process.machine.sync_time = 0.001
    with first, second:
        assert not second.keys() and not first.keys() and not first.leases()


SCRIPT = """
import os, signal, sys, ostraka
from ostraka.recipes import Queue

db = ostraka.connect(sys.argv[1])
is_free = db.lock("lock", ttl=int(sys.argv[2])).acquire(False)
queue = Queue(db, "queue", ttl=int(sys.argv[2]), timeout=0)
if len(sys.argv) > 3:
    queue.put("item")
    item = queue.take().__enter__()
    db.put("key", "", ttl=int(sys.argv[2]))
    os.kill(os.getpid(), signal.SIGKILL)
with queue, queue.take() as item:
    print(is_free, db.get("key"), item.value)
"""


@pytest.mark.slow
@pytest.mark.real("processes that cron starts, and one that is killed")
def test_the_next_run_of_a_cron_script_finds_what_a_killed_one_held(directory):
    script = [sys.executable, "-c", SCRIPT, directory, "3"]
    killed = subprocess.run([*script, "dies"], check=False, capture_output=True, text=True)
    assert killed.returncode == -9, killed.stderr
    time.sleep(3.5)
    done = subprocess.run(script, check=False, capture_output=True, text=True)
    assert done.stdout == "True None b'item'\n", done.stderr
