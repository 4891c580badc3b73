"""The processes of scheduled backups: each backup has its own, which may be killed or hang at any step."""

import itertools
import os
import signal
import sys
import time

import pytest

from ostraka.admin import Catalog
from ostraka.backup.chains import stream
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import BackupRecord
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.server.process.backups import saver
from ostraka.system.whole_files import WholeFile
from tests.backup.chain_saver import file_of
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.processes import Process

pytestmark = pytest.mark.medium

SAVER = "ostraka.admin.backup.scheduled"
EXPORT = "ostraka.backup.saving.export"
KEYSPACE_EXPORT = "ostraka.backup.saving.export_keyspace"


class Scene:
    """A sole member that saves each change."""

    def __init__(self, cluster, monkeypatch):
        self.cluster = cluster
        self.place = cluster.directory / "backups"
        self.savers = []  # All processes that were started.
        self._numbers = itertools.count()

        def start(process, command, *arguments, start=Process.start):
            if SAVER in command:
                self.savers.append(process)
            start(process, command, *arguments)

        monkeypatch.setattr(Process, "start", start)

    def start(self, interval="3s", is_sharded=False):
        flags = f"--backup-dir={self.place}", "--backup-incremental", f"--backup-interval={interval}"
        [self.member] = self.cluster.found(1, *flags, "--backup-retention=7d")
        self.clients = [self.cluster.client()]
        if is_sharded:
            self.cluster.run("keyspace", "create", "shop", "--sharded", "--groups=1")
            self.clients.append(self.cluster.client(keyspace="shop"))
        self.metrics = self.member.server.member.host.metrics
        until(lambda: self.metrics.backups_saved)

    def change(self):
        for client in self.clients:
            client.put(f"key{next(self._numbers)}", "value")

    def save(self):
        """Change the data, and wait for a backup that has it."""
        saved = self.metrics.backups_saved
        self.change()
        until(lambda: self.metrics.backups_saved > saved, 600)
        backup = Catalog(self.place).choose()
        for number, client in enumerate(self.clients):
            assert {pair.key for pair in newest_pairs(file_of(backup, number))} == {
                pair.key for pair in client.get_prefix("").kvs
            }

    def running(self):
        return [process for process in self.savers if process.poll() is None]


@pytest.fixture
def scene(tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.backup.keeping.space.ACCOUNTING_TIME", 0)  # The free space does not follow the files.
    with virtual_cluster(tmp_path) as cluster:
        yield Scene(cluster, monkeypatch)


def test_no_process_and_no_access_remain_between_backups(scene):
    scene.start()
    scene.save()
    assert len(scene.savers) == 2 and not scene.running()
    assert not scene.member.server.member.access.backup_token


@pytest.mark.parametrize("delay", [0, 0.001])
def test_a_backup_that_is_stopped_with_its_member_is_no_failure(scene, monkeypatch, delay):
    """systemd and a terminal send their signal to all processes."""
    scene.start()
    monkeypatch.setattr(Directory, "upload", lambda *_: time.sleep(3600))
    scene.change()
    until(lambda: any(scene.place.glob("*.unfinished")))
    scene.member.process.send_signal(signal.SIGTERM)
    time.sleep(delay)
    scene.savers[-1].send_signal(signal.SIGTERM)
    assert scene.member.process.wait(10) == 0
    assert not scene.metrics.backups_failed


@pytest.mark.parametrize("end", ["timeout", "member"])
def test_a_location_that_hangs_stalls_only_the_process(scene, monkeypatch, end):
    scene.start()
    with monkeypatch.context() as patch:
        patch.setattr(saver, "SAVE_TIMEOUT", 10)
        patch.setattr(Directory, "upload", lambda *_: time.sleep(3600))
        scene.change()
        until(lambda: any(scene.place.glob("*.unfinished")))
        for _ in range(5):
            time.sleep(1)
            scene.change()
        [hung] = scene.running()
        if end == "member":
            scene.member.kill()
        hung.wait(10)
    if end == "timeout":
        scene.save()
        assert scene.metrics.backups_failed == 1


class Killer:
    """Kills a program before or after one of its steps."""

    def __init__(self, program):
        self.program = program
        self.steps_left = -1

    def around(self, function):
        def step(*arguments, **options):
            self._count()
            result = function(*arguments, **options)
            self._count()
            return result

        return step

    def _count(self):
        if sys.argv[:1] == [self.program]:
            self.steps_left -= 1
            if self.steps_left == 0:
                os._exit(-signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("program", [SAVER, EXPORT, KEYSPACE_EXPORT])
def test_a_process_that_is_killed_at_any_step_costs_no_backup(scene, monkeypatch, program):
    killer = Killer(program)
    steps = (Directory, "stamps"), (Directory, "delete"), (WholeFile, "finish"), (BackupRecord, "write")
    for owner, name in (*steps, (stream, "framed")):
        monkeypatch.setattr(owner, name, killer.around(getattr(owner, name)))
    scene.start(is_sharded=True)
    scene.save()
    for step in itertools.count(1):
        before = set(scene.place.glob("*.manifest.json"))
        killer.steps_left = step
        scene.save()
        assert before <= set(scene.place.glob("*.manifest.json"))
        if killer.steps_left > 0:  # A whole save has fewer steps.
            break
        assert scene.metrics.backups_failed == step
    assert step > 4
    for backup in Catalog(scene.place).backups:
        if not backup.missing:
            backup.verify()
    leftovers = {*scene.place.glob("*.unfinished"), *scene.place.glob("*.part")}
    # Only a marker that was never completed stays, since nothing shows whose it is.
    assert leftovers == set(scene.place.glob("*.unfinished.*.part"))
