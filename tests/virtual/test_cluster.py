"""The rig itself: its faults are real ones, a seed repeats a run, and nothing of a world remains."""

import asyncio
import gc
import os
import subprocess
import threading
import time
from contextlib import closing
from datetime import UTC, datetime

import psutil
import pytest
from starlette.concurrency import run_in_threadpool

from ostraka.errors import OstrakaError
from tests.stores import files_with_rows, needs_rocksdb
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.real import real_cluster
from tests.virtual.system.world import World

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [virtual_cluster, pytest.param(real_cluster, marks=pytest.mark.real("it compares the rig with real processes"))],
)
def test_one_scenario_runs_on_both_platforms(make, tmp_path):
    with make(tmp_path) as cluster:
        members = cluster.found(3)
        old = cluster.leader()
        cluster.isolate(old)
        new = cluster.leader(*[each for each in members if each is not old])
        until(lambda: cluster.client(new).put("a", "written"))
        cluster.heal()
        new.kill()
        cluster.start()
        assert until(lambda: cluster.client(old).get("a").value) == b"written"
        assert "written" in cluster.run("get", "a")
        assert old.stop() == 0


def lose_all_disks(directory, seed):
    """Returns the checksum of the run."""
    with virtual_cluster(directory, seed) as cluster:
        backups = directory / "backups"
        cluster.found(3, "--auto-join", f"--backup-dir={backups}", "--backup-incremental", "--backup-interval=5s")
        client = cluster.client()
        client.put("a", "1")
        cluster.leader().kill()
        cluster.start()
        client.put("b", "2")
        time.sleep(12)
        for node in cluster.nodes:
            node.lose_disk()
        for node in cluster.nodes:
            node.start("--auto-restore")
        cluster.start()
        assert until(lambda: [client.get("a").value, client.get("b").value]) == [b"1", b"2"]
        return cluster.platform.world.network.checksum


@pytest.mark.slow
def test_a_seed_repeats_a_run_with_kills_backups_and_a_restore(tmp_path):
    first, again, other = (lose_all_disks(tmp_path / str(run), seed) for run, seed in enumerate((1, 1, 2)))
    assert first == again != other


@pytest.mark.parametrize(("how", "flushes"), [("kill", False), ("stop", True)])
def test_a_killed_node_flushes_nothing(how, flushes, tmp_path):
    def stored():
        return [file.read_bytes() for file in files_with_rows(node.data / "table")]

    with virtual_cluster(tmp_path) as cluster:
        [node] = cluster.found(1)
        cluster.client().put("a", "1")
        before = stored()
        getattr(node, how)()
    assert (stored() != before) == flushes


def test_a_paused_data_node_answers_only_afterwards(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        node = cluster.join()
        node.pause()
        with pytest.raises(OstrakaError):
            node.status()
        node.resume()
        server = node.server
        assert node.status().leader == node.call(lambda: server.group.leader) != 0


def test_a_world_leaves_no_files_threads_or_clocks_behind(tmp_path):
    threads = set(threading.enumerate())
    with virtual_cluster(tmp_path) as cluster:
        [node] = cluster.found(1)
        node.kill()
        cluster.start()
        virtual_year = datetime.now(UTC).year
        folders = str(tmp_path), str(cluster.platform.world.scratch)
    gc.collect()
    assert not [each for each in psutil.Process().open_files() if each.path.startswith(folders)]
    assert set(threading.enumerate()) <= threads
    assert datetime.now(UTC).year == time.gmtime().tm_year < virtual_year


def test_a_virtual_process_gets_no_idle_worker_of_a_real_one():
    asyncio.run(run_in_threadpool(int))
    with World():
        began = time.monotonic()
        asyncio.run(asyncio.wait_for(run_in_threadpool(time.sleep, 5), 10))
        assert 5 <= time.monotonic() - began < 6


def test_a_virtual_process_does_not_see_the_real_output(capfd):
    """A backup's process syncs its output if that is a file. A run must not depend on where the test's output goes."""
    assert os.path.isfile("/dev/fd/1")
    with World() as world:
        _, writer = os.pipe()
        world.process.open(world.process.endpoints[writer], 1)
        assert not os.path.isfile("/dev/fd/1")


@needs_rocksdb
def test_compactions_end_before_a_virtual_thread_continues(tmp_path):
    """A restarted node enables compactions after its first flush. They must not change files that a test copies."""
    import rocksdict

    options = rocksdict.Options(raw_mode=True)
    options.set_disable_auto_compactions(True)
    with World(), closing(rocksdict.Rdict(str(tmp_path), options)) as database:
        for _ in range(8):
            database[b"a"] = database[b"z"] = os.urandom(1 << 20)
            database.flush(True)
        database.set_options({"disable_auto_compactions": "false"})
        assert len(list(tmp_path.glob("*.sst"))) == 1


@pytest.mark.medium
def test_the_variables_of_a_virtual_process_reach_no_later_real_one(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        cluster.run("status")
    assert cluster.endpoints[0] not in subprocess.check_output(["env"], text=True)


def test_the_files_of_a_killed_process_are_closed_with_its_world(tmp_path):
    opened = []
    with virtual_cluster(tmp_path) as cluster:
        [node] = cluster.found(1)
        node.call(lambda: opened.append((tmp_path / "file").open("w")))
        node.kill()
    assert opened[0].closed
