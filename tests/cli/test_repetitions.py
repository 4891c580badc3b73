"""A command whose goal is already reached changes nothing, says so, and exits with 0. Another goal is still refused."""

import json
import time

import pytest

from ostraka.admin import restore_backup
from ostraka.cli.__main__ import main
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium

UNCHANGED = "nothing was changed"
RAFT = "--consensus=raft"  # PBFT has neither sharded keyspaces nor `backup restore`.


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def run(cluster, command, code=0):
    return cluster.run(*command.split(), code=code)


def twice(cluster, command):
    assert UNCHANGED not in run(cluster, command)
    assert UNCHANGED in run(cluster, command)


def lose_data(cluster):
    [node] = cluster.nodes
    node.stop()
    node.lose_disk()
    node.start()
    return node


def test_a_restore_is_repeated_but_no_other_backup_is_restored(cluster, tmp_path):
    cluster.found(1, RAFT)
    for name in ("other", "saved"):
        run(cluster, f"put key {name}")
        run(cluster, f"backup save {tmp_path / name}")
    restore = f"backup restore {tmp_path / 'saved'}"
    assert "needs a new cluster" in run(cluster, restore, code=1)
    until(lose_data(cluster).is_ready)
    twice(cluster, restore)
    restore_backup(cluster.client(), tmp_path / "saved")
    run(cluster, "put key later")
    assert "start a new cluster" in run(cluster, restore, code=1)
    assert "another backup" in run(cluster, f"backup restore {tmp_path / 'other'}", code=1)
    assert cluster.client().get("key").value == b"later"


def test_a_restore_is_not_done_while_the_cluster_differs_from_the_backup(cluster, tmp_path):
    cluster.found(1, RAFT)
    changes = {
        "del key": "put key 1",
        "put more 1": "del more",
        "del --keyspace orders key": "put --keyspace orders key 1",
        "bucket add views key 1": "bucket add views key -1",
        "keyspace create more --sharded": "keyspace delete more --yes",
        "role delete reader": "role add reader",
    }
    creations = ["keyspace create orders --sharded", "bucket create views --type counter", "bucket add views key 1"]
    for command in (*creations, "put key 1", "put --keyspace orders key 1", "role add reader"):
        run(cluster, command)
    run(cluster, f"backup save {tmp_path / 'saved'}")
    until(lose_data(cluster).is_ready)
    twice(cluster, restore := f"backup restore {tmp_path / 'saved'}")
    for change, undo in changes.items():
        run(cluster, change)
        assert "is restored" not in run(cluster, restore, code=1)
        run(cluster, undo)
        assert UNCHANGED in run(cluster, restore)
    run(cluster, "bucket delete views --yes")
    assert "start a new cluster" in run(cluster, restore, code=1)


def test_a_restore_is_not_done_if_its_location_has_a_newer_backup(cluster, tmp_path):
    """The operator may want to go back to the newer backup."""
    location = tmp_path / "backups"
    cluster.found(1, RAFT, f"--backup-dir={location}", "--backup-interval=30s")

    def await_backup(value):
        run(cluster, f"put key {value}")
        time.sleep(35)

    await_backup("first")
    lose_data(cluster)
    run(cluster, f"backup restore {location}")
    await_backup("second")
    assert "is newer" in run(cluster, f"backup restore {location}", code=1)

    lose_data(cluster)
    run(cluster, "backup start-empty")
    await_backup("third")
    run(cluster, "backup start-empty")
    assert cluster.client().get("key").value == b"third"

    series = json.loads(run(cluster, f"backup list {location} -o json"))[0]["series"]
    retire = f"backup retire {location} --series {series}"
    assert run(cluster, retire) == run(cluster, retire)
    twice(cluster, f"{retire} --delete --yes --force")
    run(cluster, f"backup retire {tmp_path} --series {series} --delete --yes", code=1)


def test_commands_for_keyspaces_are_repeated(cluster, tmp_path):
    cluster.found(1, RAFT)
    create = "keyspace create orders --sharded --groups 2 --split m"
    printed = run(cluster, f"{create} -o table")
    run(cluster, "put --keyspace orders key 1")
    assert UNCHANGED in run(cluster, create) and run(cluster, f"{create} -o table") == printed
    for other in ("--groups 3", "--replicas 1", "--split x", "--mirror"):
        assert "exists already: choose" in run(cluster, f"{create} {other}", code=1)
    twice(cluster, "keyspace move orders m 2")
    until(lambda: "moving" not in run(cluster, "keyspace status orders"))
    assert UNCHANGED in run(cluster, "keyspace move orders m 2")
    run(cluster, "keyspace move orders x 2", code=1)

    run(cluster, f"snapshot save {tmp_path / 'saved'} --keyspace orders")
    twice(cluster, "keyspace create copy --sharded --mirror")
    run(cluster, "keyspace create copy --sharded", code=1)
    twice(cluster, f"keyspace restore copy {tmp_path / 'saved'}")
    run(cluster, "put --keyspace copy key 2")
    assert "has keys already" in run(cluster, f"keyspace restore copy {tmp_path / 'saved'}", code=1)
    run(cluster, "del --keyspace copy key")
    twice(cluster, f"keyspace restore copy {tmp_path / 'saved'}")  # An emptied keyspace is filled again.
    assert run(cluster, "get --keyspace copy key") == "key\n1\n"
    run(cluster, f"keyspace restore orders {tmp_path / 'saved'}", code=1)
    run(cluster, "keyspace create open --sharded")
    twice(cluster, f"keyspace restore open {tmp_path / 'saved'}")
    for changes in (["put key 2"], ["put key 1", "put more 1"], ["del key"]):
        for change in changes:
            run(cluster, f"{change} --keyspace open")
        assert "has keys already" in run(cluster, f"keyspace restore open {tmp_path / 'saved'}", code=1)

    twice(cluster, "keyspace delete orders --yes")
    for name in ("default", "", "Orders"):
        cluster.run("keyspace", "delete", name, "--yes", code=1)


def test_commands_for_buckets_are_repeated(cluster, tmp_path):
    cluster.found(2, RAFT)
    create = "bucket create views --type counter --replicas 1"
    twice(cluster, create)
    for other in ("--type map", "--replicas 2", "--ttl 1h", "--strict"):
        assert "exists already: choose" in run(cluster, f"{create} {other}", code=1)
    run(cluster, "keyspace create views --sharded", code=1)
    twice(cluster, "bucket ring --leave n2")
    until(lambda: "leaving" not in run(cluster, "bucket ring"))
    for action in ("--leave", "--drop"):
        assert UNCHANGED in run(cluster, f"bucket ring {action} n2")
        run(cluster, f"bucket ring {action} 1", code=1)
    twice(cluster, "bucket ring --join n2")
    until(lambda: "joining" not in run(cluster, "bucket ring"))
    assert UNCHANGED in run(cluster, "bucket ring --join n2")
    twice(cluster, "bucket ring --join n2 --domain rack")

    for key in "abc":
        run(cluster, f"bucket add views {key} 7")
    run(cluster, f"bucket save views {tmp_path / 'saved'}")
    twice(cluster, restore := f"bucket restore copy {tmp_path / 'saved'}")
    for changes in (["a 1"], ["a -1", "more 1"]):
        for change in changes:
            run(cluster, f"bucket add copy {change}")
        assert "has keys already" in run(cluster, restore, code=1)
    twice(cluster, "bucket delete views --yes")
    cluster.run("bucket", "delete", "", "--yes", code=1)


def test_keys_are_made_once(tmp_path, capsys):
    def keys(command, *names):
        return main(["keys", command, str(tmp_path), *names]), capsys.readouterr()

    _, initial = keys("init", "a", "b")
    _, added = keys("add", "c")
    (tmp_path / "a.key").unlink()  # Its member has the only copy.
    files = {path: path.read_bytes() for path in tmp_path.iterdir()}
    for words, first in ((("init", "a", "b"), initial), (("add", "c"), added)):
        code, printed = keys(*words)
        assert (code, printed.out) == (0, first.out) and UNCHANGED in printed.err
    for words in (("init", "a", "x"), ("add", "a"), ("new", "c")):
        assert keys(*words)[0] != 0
    assert files == {path: path.read_bytes() for path in tmp_path.iterdir()}


def test_a_skeleton_is_written_once_and_work_in_it_is_kept(tmp_path, capsys):
    command = ["lab", "raft", "--new", str(file := tmp_path / "mine.py")]
    assert main(command) == main(command) == 0
    assert capsys.readouterr().out.count(UNCHANGED) == 1
    file.write_text(work := f"{file.read_text()}# Mine.")
    assert main(command) == 1 and file.read_text() == work
