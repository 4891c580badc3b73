"""A member refuses a data directory that is damaged or not its own. It says why, and changes no file."""

from __future__ import annotations

import os
import shutil
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import google_crc32c
import msgspec
import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.consensus.engines import ENGINES
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.harness.cluster import Cluster, free_ports
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.storage.disk import ThreadDisk
from ostraka.storage.identity import read_identity
from ostraka.storage.log.wal import Wal
from ostraka.storage.rocks.store import _FORMAT_KEY
from ostraka.storage.sqlite import file as sqlite_file
from ostraka.storage.stores import open_store
from tests.conftest import CONSENSUS, size
from tests.process.conftest import STEADY, Start
from tests.process.disks.damage import SEGMENT, bytes_of, flip, log_after_failure
from tests.process.disks.lying_server import NO_MAINTENANCE, SERVER
from tests.process.recorder import fetch, leader_of, put, put_until_acknowledged, until
from tests.stores import HAS_ROCKSDB, files_with_rows
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


REFUSED = "is registered for it"


def refusal(cluster: Cluster, *flags: str) -> str:
    """The log of the first node after a restart, which it must refuse."""
    cluster.launch(cluster.nodes[0], flags)
    return log_after_failure(cluster.nodes[0])


def one_with_data(start: Start) -> Cluster:
    """A cluster of one member, killed after some puts."""
    cluster = start(1)
    for number in range(20):
        put(cluster.endpoints, b"key%d" % number, b"value of %d" % number)
    cluster.nodes[0].kill()
    return cluster


def test_a_log_of_another_engine_is_refused(start: Start) -> None:
    cluster = one_with_data(start)
    other = "raft" if CONSENSUS == "multipaxos" else "multipaxos"
    said = refusal(cluster, "--consensus", other, "--node-key=", "--cluster-keys=")  # These flags are only for PBFT.
    assert f"holds the log of consensus {CONSENSUS}, and --consensus is {other}: give --consensus {CONSENSUS}" in said


def test_a_directory_of_another_cluster_is_refused(start: Start) -> None:
    cluster = one_with_data(start)
    said = refusal(cluster, "--initial-cluster-token", "another")
    assert "belongs to cluster" in said and str(cluster.nodes[0].data) in said, said


def test_a_directory_of_another_member_is_refused(start: Start) -> None:
    cluster = start(3)
    for node in cluster.nodes:
        node.kill()
    shutil.rmtree(cluster.nodes[0].data)
    shutil.copytree(cluster.nodes[1].data, cluster.nodes[0].data)
    said = refusal(cluster)
    assert "belongs to member" in said and str(cluster.nodes[0].data) in said, said


def test_a_directory_in_use_is_refused(start: Start) -> None:
    cluster = start(1)
    node = cluster.nodes[0]
    client, peer = free_ports(2)
    elsewhere = [f"--listen-client-urls=http://127.0.0.1:{client}", f"--listen-peer-urls=http://127.0.0.1:{peer}"]
    second = subprocess.run(
        [*cluster.command, *cluster.node_flags(node), *cluster.flags, *elsewhere],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert second.returncode > 0 and str(node.data) in second.stderr and "Traceback" not in second.stderr, second
    assert "another process" in second.stderr or "in use" in second.stderr, second.stderr
    assert put(cluster.endpoints, b"still", b"there") > 0


def test_a_member_that_lost_its_disk_is_refused(start: Start) -> None:
    """The member has lost its promises, so the others don't accept it under its old identity, and it stops."""
    cluster = start(3)
    lost, others = cluster.nodes[0], cluster.nodes[1:]
    put(cluster.endpoints, b"a", b"b")
    lost.kill()
    kept = lost.data.with_name("kept")
    lost.data.rename(kept)
    cluster.launch(lost)
    said = log_after_failure(lost)
    assert REFUSED in said and "remove the member and add it anew" in said and "ready to serve" not in said, said
    until(lambda: leader_of(others) is not None, "the others go on", cluster)
    put_until_acknowledged([node.endpoint for node in others], b"c", b"d")
    shutil.rmtree(lost.data, ignore_errors=True)  # It is created only if no other member has answered in time.
    kept.rename(lost.data)
    cluster.launch(lost)
    cluster.await_ready()
    assert fetch([lost.endpoint], key=b"c").kvs[0].value == b"d"


def newer_segment(data: Path) -> Path:
    path = data / SEGMENT
    content = bytearray(path.read_bytes())
    content[8:12] = struct.pack("<I", 99)
    content[12:16] = struct.pack("<I", google_crc32c.value(bytes(content[:12])))
    path.write_bytes(content)
    return path


def newer_identity(data: Path) -> Path:
    path = data / "identity"
    text = path.read_bytes().rpartition(b"crc32c ")[0].replace(b"identity 1", b"identity 99")
    path.write_bytes(text + b"crc32c %08x\n" % google_crc32c.value(text))
    return path


def newer_table(data: Path) -> Path:
    path = data / "table"
    store = open_store(path, lambda callback: None)
    with pytest.MonkeyPatch.context() as patch:
        if HAS_ROCKSDB:
            assert store.read(_FORMAT_KEY) is not None
            store.write({_FORMAT_KEY: b"99"})
        else:
            patch.setattr(sqlite_file, "FORMAT", 99)
        store.close()
    return path


def newer_hard_state(data: Path) -> Path:
    path = data / "hard-state"
    text = path.read_bytes()[:-9].replace(b"hard-state 1", b"hard-state 99")
    path.write_bytes(text + b"%08x\n" % google_crc32c.value(text))
    return path


@pytest.mark.slow
@pytest.mark.parametrize("make_newer", [newer_segment, newer_identity, newer_hard_state, newer_table])
def test_a_directory_of_a_newer_version_is_refused(start: Start, make_newer: Callable[[Path], Path]) -> None:
    if make_newer is newer_hard_state and not ENGINES[CONSENSUS].can_recover_log:
        pytest.skip(f"{CONSENSUS} gets no damaged log back, and so keeps no copy of its hard state")
    cluster = one_with_data(start)
    data = cluster.nodes[0].data
    path = make_newer(data)
    before = bytes_of(data)
    said = refusal(cluster)
    assert f"{path.name} has format 99" in said.replace("SQLite format", "format"), said
    assert bytes_of(data) == before, "the directory has changed"


@pytest.mark.parametrize("record", [[99, 1], [1, 1, None, 0, False, "a field of a newer version", 0]])
def test_a_record_of_a_newer_version_is_refused(start: Start, record: list[object]) -> None:
    cluster = one_with_data(start)
    data = cluster.nodes[0].data
    disk = ThreadDisk(data, lambda done: None)
    identity = read_identity(disk)
    assert identity is not None
    wal, _ = Wal.open(disk, identity, lambda group: [])
    wal.append(DEFAULT_GROUP, msgspec.msgpack.encode(record))
    wal.sync(lambda sequence, error: None)
    disk.close()
    said = refusal(cluster)
    assert "a record that this version of Ostraka doesn't know" in said and "start the newer version" in said, said
    assert main(["wal", "dump", str(data)]) == 1


def test_a_damaged_log_is_refused_and_left_unchanged(start: Start) -> None:
    cluster = one_with_data(start)
    path = cluster.nodes[0].data / SEGMENT
    offset = path.read_bytes().index(b"value of 7")
    flip(path, offset)
    before = path.read_bytes()
    said = refusal(cluster)
    assert f"{SEGMENT}, offset " in said, said
    named = int(said.split(f"{SEGMENT}, offset ")[1].split(",")[0].split(":")[0])
    assert 0 < offset - named < 500, f"the damage is at {offset}, and it names {named}"
    assert path.read_bytes() == before, "a damaged log must stay as it is"


@pytest.mark.slow
def test_a_damaged_table_never_serves_wrong_data(start: Start) -> None:
    """The member finds the damage when it starts or reads. It stops, or rebuilds the table from its log."""
    cluster = start(1)
    node = cluster.nodes[0]
    values = {b"key%02d" % number: os.urandom(1_000_000) for number in range(36)}
    for key, value in values.items():
        put(cluster.endpoints, key, value)
    table = node.data / "table"
    with Client(node.endpoint, timeout=WHILE_STARTING) as client:  # It writes all values into the table's files.
        client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())
    node.kill()
    largest = max(files_with_rows(table), key=lambda path: path.stat().st_size)
    flip(largest, *range(500_000, largest.stat().st_size, 500_000))
    cluster.launch(node)
    right, wrong = 0, []
    until(lambda: node.pid is None or node.healthy(), "it ended, or serves", cluster)
    for key, value in values.items():
        try:
            reply = fetch(cluster.endpoints, key=key, serializable=True, timeout=5.0)
        except (NotExecuted, OutcomeUnknown):
            break
        right += 1
        wrong += [key for pair in reply.kvs if pair.value != value]
    assert not wrong, f"served what is not right: {wrong}"
    if (node.data / "table.damaged").exists():
        assert right == len(values)
        return
    assert right < len(values), "all keys were read, and the damage was not noticed"
    said = log_after_failure(node)
    assert "damaged" in said and "table" in said, said


def test_a_half_written_batch_is_cut_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A power cut may leave half of the last batch. That batch was never acknowledged, so it is cut off."""
    monkeypatch.setenv(NO_MAINTENANCE, "yes")  # Otherwise the member might note that the batch was durable.
    with Cluster(tmp_path / "cluster", size(1), command=SERVER, flags=STEADY) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        put(cluster.endpoints, b"first", b"1")
        put(cluster.endpoints, b"last", b"unmistakable")
        node.kill()
        path = node.data / SEGMENT
        content = path.read_bytes()
        middle = content.index(b"unmistakable") + 4
        path.write_bytes(content[:middle] + bytes(len(content) - middle))
        cluster.launch(node)
        cluster.await_ready()
        assert fetch(cluster.endpoints, key=b"first").kvs[0].value == b"1"
        assert put(cluster.endpoints, b"next", b"3") > 0
