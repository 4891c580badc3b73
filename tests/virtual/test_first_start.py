"""A kill while the first start creates the store does not block the directory."""

from __future__ import annotations

import os

import pytest

from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.salvage.manifest import has_unlisted_files
from ostraka.storage.stores import open_store
from tests.stores import needs_rocksdb
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def member(tmp_path):
    """A single member that does not run yet."""
    with virtual_cluster(tmp_path) as cluster:
        member = cluster.add()
        member.flags.append(f"--initial-cluster={member}={member.peer_url}")
        yield member


def serves(member):
    member.cluster.start(member)
    client = member.cluster.client()
    client.put("k", "v")
    return client.get("k").value == b"v"


def interrupt_first_flush(table, monkeypatch):
    """Leave a new store whose only file with rows is not in the MANIFEST yet. Returns that file."""
    before, flush = {}, RocksStore._flush_db

    def note_manifest(store):
        for path in table.glob("MANIFEST-*"):
            before.setdefault(path, path.read_bytes())
        flush(store)

    with monkeypatch.context() as patch:
        patch.setattr(RocksStore, "_flush_db", note_manifest)
        open_store(table, lambda callback: None).close()
    for path, content in before.items():
        path.write_bytes(content)
    assert has_unlisted_files(table)
    [file] = table.glob("*.sst")
    return file


@needs_rocksdb
@pytest.mark.parametrize("part", [0, 0.5, 1])
def test_a_kill_during_the_first_flush_of_rocksdb(member, monkeypatch, part):
    file = interrupt_first_flush(member.data / "table", monkeypatch)
    os.truncate(file, int(part * file.stat().st_size))
    assert serves(member)


@needs_rocksdb
@pytest.mark.parametrize("lost", [["wal-*"], ["identity", "*hard-state"]], ids=["log", "identity"])
def test_a_member_that_has_run_keeps_its_unlisted_files(member, monkeypatch, tmp_path, lost):
    assert serves(member)
    member.kill()
    (member.data / "table").rename(tmp_path / "old")
    file = interrupt_first_flush(member.data / "table", monkeypatch)
    for path in [path for pattern in lost for path in member.data.glob(pattern)]:
        path.unlink()
    member.start()
    until(lambda: not member.is_running)
    assert file.exists()


@pytest.mark.parametrize(
    ("store", "leftovers"),
    [
        pytest.param("RocksDB", ["rocksdict-config.json"], marks=needs_rocksdb),
        pytest.param("RocksDB", ["LOCK", "IDENTITY", "MANIFEST-000001"], marks=needs_rocksdb),
        ("SQLite", ["new.sqlite", "new.sqlite-journal"]),
    ],
)
def test_a_kill_before_the_store_exists(member, monkeypatch, store, leftovers):
    monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: store == "RocksDB")
    (member.data / "table").mkdir(parents=True)
    for name in leftovers:
        (member.data / "table" / name).touch()
    assert serves(member)
