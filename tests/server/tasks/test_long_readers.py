"""Long readers of a store on SQLite: backups, views, and other programs. The space that they hold must come back."""

from __future__ import annotations

import re
import sqlite3
import time
from contextlib import closing
from random import Random
from threading import Event

import pytest

from ostraka.errors import NoSpace
from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.sqlite import reader
from tests.storage.sqlite_files import FILE, WAL
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.machines import Volume

pytestmark = pytest.mark.slow

KEYS = 4000  # Of 1 kB.


class Scene:
    """A sole member on a volume of 128 MiB. Its backups wait for `may_read` once they have opened the store."""

    def __init__(self, cluster, monkeypatch):
        self.cluster, self.rng = cluster, Random(1)
        self.is_reading, self.may_read = Event(), Event()
        open_reader = reader.open_reader

        def open_slowly(*arguments):
            opened = open_reader(*arguments)
            self.is_reading.set()
            self.may_read.wait()
            return opened

        monkeypatch.setattr(reader, "open_reader", open_slowly)
        self.member = member = cluster.add("--keep-history=24h")
        member.flags.append(f"--initial-cluster={member}={member.peer_url}")
        self.volume = Volume(128 << 20, [member.data])
        member.machine.volumes = [self.volume]
        cluster.start()
        self.client, self.table = cluster.client(), member.data / "table"
        self.store = member.server.host.store
        self.rewrite()
        self.revision = self.client.put("first", "1").revision

    def rewrite(self):
        """Write 4 MB to the WAL, as scattered puts do, but without their history and CPU time."""
        rows = {b"\xfetest/%04d" % number: self.rng.randbytes(1000) for number in range(KEYS)}
        self.member.call(self.store.write, rows)
        time.sleep(0.2)

    def put(self):
        self.client.put("last", "1")

    def start(self, *words):
        output = self.cluster.directory / f"{words[0]}.log"
        return self.cluster.spawn(words, output), output

    def start_backup(self):
        started = self.start("backup", "save", self.cluster.directory / "saved")
        assert self.is_reading.wait(60)
        return started

    def wal_size(self):
        return (self.table / WAL).stat().st_size

    def foreign_reader(self):
        db = sqlite3.connect(self.table / FILE, isolation_level=None)
        db.executescript("begin; select count(*) from records")
        return closing(db)


@pytest.fixture
def scene(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: False)
    with virtual_cluster(tmp_path) as cluster:
        yield Scene(cluster, monkeypatch)


def test_a_backup_is_aborted_before_it_costs_a_put_or_any_history(scene):
    backup, output = scene.start_backup()
    while scene.wal_size() < 56 << 20:
        scene.rewrite()
    assert "held by the backup for a client at" in until(lambda: scene.cluster.run("doctor", code=None), 1)
    for _ in range(20):
        scene.rewrite()
        scene.put()
    assert backup.wait(60) and re.search(r"aborted, since it has held \d+ MiB .* enlarge the disk", output.read_text())
    assert not scene.wal_size() and "NOSPACE" not in scene.member.output()
    assert scene.client.get("first", revision=scene.revision) and "compacts early" not in scene.member.output()
    scene.may_read.set()
    scene.cluster.run("backup", "save", scene.cluster.directory / "saved")


@pytest.mark.parametrize("is_full", [False, True], ids=["enough space", "a disk that other files have filled"])
def test_a_slow_backup_finishes_and_its_space_returns_without_a_write(scene, is_full):
    backup, output = scene.start_backup()
    if is_full:
        scene.volume.other_bytes = scene.volume.free() - (8 << 20)
        until(lambda: "NOSPACE" in scene.member.output())
        scene.member.call(scene.store.flush, print)
    else:
        for _ in range(5):
            scene.rewrite()
        scene.cluster.run("doctor")
    time.sleep(10)
    assert scene.wal_size()
    scene.may_read.set()
    assert backup.wait(60) == 0, output.read_text()
    until(lambda: not scene.wal_size(), 1)


@pytest.mark.parametrize("holder", ["backup", "view"])
def test_defrag_waits_for_the_members_own_readers(scene, holder):
    if holder == "backup":
        scene.start_backup()
        release = scene.may_read.set
    else:
        release = scene.member.call(scene.store.pin, b"\xfetest/").release
    scene.member.call(scene.store.drop, b"\xfetest/")
    defrag, _ = scene.start("defrag")
    time.sleep(10)
    assert defrag.poll() is None
    release()
    assert defrag.wait(60) == 0
    assert (scene.table / FILE).stat().st_size + scene.wal_size() < 1 << 20


def test_doctor_and_defrag_name_another_program_and_its_alarm_ends_with_it(scene):
    with scene.foreign_reader():
        while scene.volume.free() > 10 << 20:
            scene.rewrite()
        time.sleep(6)
        with pytest.raises(NoSpace):
            scene.put()
        for command in ("doctor", "defrag"):
            assert "process reads its SQLite file in a long transaction" in scene.cluster.run(command, code=1)
    until(lambda: scene.put() or True, 3)
    scene.cluster.run("defrag")
    assert "long transaction" not in scene.cluster.run("doctor", code=None)


def test_an_alarm_that_a_view_has_caused_ends_with_it(scene):
    """Snapshots for other members and hashes have such views. The freed pages would stay in the file."""
    scene.volume.other_bytes = scene.volume.free() - (17 << 20)
    pinned = []
    for _ in range(3):
        pinned.append(scene.member.call(scene.store.pin, b"\xfetest/"))
        scene.rewrite()
    time.sleep(3)
    with pytest.raises(NoSpace):
        scene.put()
    for view in pinned:
        view.release()
    until(lambda: scene.put() or True, 3)
