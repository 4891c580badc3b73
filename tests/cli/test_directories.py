"""The commands take a directory as their address, with or without a running program."""

import os
import shutil
import time
from contextlib import nullcontext
from pathlib import Path
from random import Random

import pytest

import ostraka
from ostraka.backup.recovery.surviving_keyspace import SurvivingKeyspace
from ostraka.cli.__main__ import main
from ostraka.client import Put
from ostraka.database.commands import COMMAND_VERSION, ReadStatus
from ostraka.embed.directory.node import BlockingDirectoryNode
from ostraka.errors import ConfigurationError, Unavailable
from ostraka.storage.rocks import library as rocks_library
from tests.embed.addresses import free_addresses

pytestmark = pytest.mark.medium


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "./db")

    def run(command, code=0):
        try:
            found = main(command.split())
        except SystemExit as stop:
            found = stop.code
        output = capsys.readouterr()
        assert found == code, output
        return output.err if code else output.out

    return run


@pytest.mark.parametrize("program", [nullcontext, ostraka.connect])
def test_the_commands_for_chores(virtual_time, run, program):
    with program("./db"):
        run("put key value")
        run("del key")
        run("undo key --rev 2 --yes")
        assert "value" in run("export")
        run("backup save saved")
    shutil.rmtree("db")
    with program("./db"):
        run("backup restore saved")
        assert run("get key") == "key\nvalue\n"


@pytest.mark.parametrize(
    "command",
    [
        *("import missing", "import wrong", "bucket restore cart wrong", "keyspace restore orders missing"),
        *("backup restore missing", "backup restore saved"),
    ],
)
def test_a_refused_input_leaves_no_empty_database(virtual_time, run, command):
    Path("wrong").write_text("no JSON")
    if "saved" in command:
        run("put key value --endpoints ./old")
        run("backup save saved --endpoints ./old")
        next(Path("saved").glob("*.db")).write_text("damaged")
    run(command, 1)
    assert "there is no database" in run("get key", 1)


def table_bytes():
    return sum(path.stat().st_size for path in Path("db").glob("table*/**/*") if path.is_file())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keyspace", "is_sqlite", "by_program"), [("", False, False), ("", True, True), ("orders", False, False)]
)
def test_compaction_and_defrag_free_the_space(virtual_time, run, monkeypatch, keyspace, is_sqlite, by_program):
    if is_sqlite:
        monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: False)
    if keyspace:
        run(f"keyspace create {keyspace} --sharded --groups 1")
    rng = Random(1)
    with ostraka.connect("./db", keyspace=keyspace) as db:
        db.put("kept", "value")
        for _ in range(40):
            db.txn().then(*[Put(f"old/{rng.random()}", rng.randbytes(1000)) for _ in range(100)]).commit()
    before = table_bytes()
    run(f"del old/ --prefix --keyspace={keyspace}")
    if by_program:
        with ostraka.connect("./db") as db:
            db.compact(db.range("kept").revision)
    else:
        run(f"compaction --all --keyspace={keyspace}")
    run("defrag")
    assert table_bytes() < before / 4
    assert run(f"get kept --keyspace={keyspace}") == "kept\nvalue\n"


@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_defrag_at_a_running_member_waits_for_the_compaction(virtual_time, run, keyspace):
    with BlockingDirectoryNode(directory=Path("db")) as node:
        address = f"--endpoints={node.endpoints[0]}"
        if keyspace:
            run(f"keyspace create {keyspace} --sharded --groups 1 {address}")
        rng = Random(1)
        with ostraka.connect("./db", keyspace=keyspace) as db:
            for _ in range(60):
                db.put("key", last := rng.randbytes(100_000))
            run(f"compaction --all --keyspace={keyspace} {address}")
            run(f"defrag {address}")
            assert table_bytes() < 1_500_000
            assert db.get("key").value == last


def test_a_restore_tells_what_to_do_after_the_empty_service_has_written(virtual_time, run):
    run("put key value")
    run("backup save saved")
    shutil.rmtree("db")
    run("put started yes")
    assert f"move {Path('db').absolute()} away" in run("backup restore saved", code=1)
    os.rename("db", "other")
    run("backup restore saved")
    assert run("get key") == "key\nvalue\n"


def test_undo_by_time_keeps_the_last_write_of_a_short_script(run, virtual_time):
    for value in ("first", "second", "mistake"):
        time.sleep(3600)
        with ostraka.connect("./db") as db:
            db.put("key", value)
    run("undo key --to 10m --yes")
    assert run("get key") == "key\nsecond\n"


@pytest.mark.parametrize("command", ["get key", "export", "ls", "status", "del key", "backup save saved"])
def test_a_command_that_needs_data_creates_no_database(run, command):
    assert "there is no database" in run(command, code=1)
    assert "there is no database" in run(f"{command} --endpoints ./", code=1)
    assert not os.listdir()


def test_a_member_of_a_cluster_is_not_started_without_its_settings(run):
    peers = [f"{name}={address}" for name, address in zip("abc", free_addresses(3), strict=True)]
    ostraka.blocking.Node(name="a", data_dir="db", peers=peers).start().close()
    assert "needs the other nodes of its cluster" in run("get key", code=1)
    with pytest.raises(Unavailable, match="needs the other nodes"):
        ostraka.connect("./db")


def test_further_processes_need_a_peer_port(run):
    with pytest.raises(ConfigurationError, match="give Node an address"):
        ostraka.blocking.Node(data_dir="db", processes=2).start()
    os.mkdir("db/process-2")
    assert "needs its further processes" in run("get key", code=1)


def test_a_directory_with_users_needs_a_login(run):
    with ostraka.connect("./db"):
        for command in ("user add root:secret", "user grant-role root root", "auth enable"):
            run(command)
    run("put key value", code=1)
    run("put key value --user root:secret")


class Counter:
    def __init__(self):
        self.value = 0

    def add(self):
        self.value += 1
        return self.value


def test_a_directory_with_objects_needs_its_program(run):
    for expected in (1, 2):
        counter = ostraka.blocking.replicate(Counter)
        with ostraka.blocking.Node(counter, data_dir="db"):
            assert counter.add() == expected
            run("put key value")
        assert "needs the classes" in run("get key", code=1)


def test_a_command_hands_the_member_to_a_program(run):
    with BlockingDirectoryNode(directory=Path("db"), is_command=True) as command:
        command.client().put("key", "value")
        with ostraka.blocking.Node(data_dir="db", shared=True) as program:
            while not program.is_leader:
                time.sleep(0.01)
        assert command.client().get("key").value == b"value"


def test_a_command_neither_upgrades_a_directory_nor_shortens_its_history(run):
    ostraka.blocking.Node(data_dir="db", holds_version=True).start().close()
    with BlockingDirectoryNode(directory=Path("db"), is_command=True) as command:
        for _ in range(10):
            command.client().put("key", "value")
        server = command._wrapped._server
        assert server.group.query(ReadStatus()).cluster_version < COMMAND_VERSION
        assert not server.config.retention.max_age


def test_recover_needs_partial_for_incomplete_transactions(virtual_time, run, monkeypatch):
    run("keyspace create orders --sharded --groups 1")
    run("put key value --keyspace orders")
    run("recover db --save-keyspaces whole")
    resolve = SurvivingKeyspace._resolve

    def lose_an_outcome(keyspace, group):
        resolve(keyspace, group)
        keyspace.has_gaps = True

    monkeypatch.setattr(SurvivingKeyspace, "_resolve", lose_an_outcome)
    assert "add --partial" in run("recover db --save-keyspaces refused --data-dir new", 1)
    assert not Path("new").exists()
    assert "TRANSACTIONS ARE INCOMPLETE" in run("recover db --save-keyspaces saved --data-dir new --partial")
    run("keyspace restore orders saved/orders.db --endpoints ./new")
    assert run("get key --keyspace orders --endpoints ./new") == "key\nvalue\n"
