"""`ostraka.connect`: the spelling of addresses, directories that processes share, and the database of tests."""

import asyncio
import os
import stat
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

import ostraka
from ostraka.client.access import arguments_of
from ostraka.client.address import parse_address
from ostraka.embed.directory.clients import directories
from ostraka.embed.directory.node import BlockingDirectoryNode
from ostraka.errors import ConfigurationError
from ostraka.server.basics.config import DAY
from ostraka.server.process.shared_directory import is_locked
from ostraka.storage.disk import LOCK
from tests.embed.addresses import free_addresses
from tests.embed.readme_service import SERVICE, SERVICE_TESTS
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def outside_of_tests(tmp_path, monkeypatch, ostraka_environment):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("address", ["./a", "./a/", " ./a\r\n", "~/a", Path("a")])
def test_a_path_names_a_directory(address, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert parse_address(address) == tmp_path / "a"


@pytest.mark.parametrize("address", ["a:1", "file:1", "https://a:1", "unix:///a", "unix://./a", "[::1]:1", "a:1,b:1"])
def test_endpoints_stay_endpoints_beside_a_directory_of_that_name(address):
    os.makedirs(address)
    assert parse_address(address) == address.split(",")


@pytest.mark.parametrize(
    "address", ["", "a", "a/b", ".", "a.ostraka", "./a,./b", "a:1,./b", "//a:1", "file:///a", "./\0"]
)
def test_an_unclear_address_is_refused(address):
    with pytest.raises(ValueError, match="endpoint"):
        ostraka.connect(address)
    assert not os.listdir()


def test_a_plain_client_refers_to_connect():
    with pytest.raises(ValueError, match="a directory needs ostraka"):
        ostraka.Client("./a")


def test_a_file_is_no_database():
    Path("a").write_text("text")
    with pytest.raises(ConfigurationError, match="not a directory"):
        ostraka.connect("./a")


@pytest.mark.parametrize("name", ["events.jsonl", "manifest.json", "default.ostraka/identity"])
def test_no_database_is_created_among_other_files(name):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text("text")
    with pytest.raises(ConfigurationError, match="has no database, but other files"):
        ostraka.connect(Path(""))
    assert len(os.listdir()) == 1 and Path(name).read_text() == "text"


@pytest.mark.parametrize("names", [("lost+found", ".gitkeep"), ("workers.secret",), (LOCK, "reserve")])
def test_a_new_volume_and_an_interrupted_first_start_get_a_database(names):
    for name in names:
        Path(name).touch()
    with ostraka.connect("./") as db:
        assert db.get("key") is None


def test_a_list_is_read_like_the_text_that_it_was_split_from():
    with ostraka.connect(["./a"]) as listed, ostraka.connect("./a") as db:
        assert listed.endpoints == db.endpoints
    for address in (b"./a", 2379, [Path("a")]):
        with pytest.raises(TypeError, match="give a text"):
            ostraka.connect(address)


def test_only_the_address_of_the_environment_gets_its_login(monkeypatch):
    monkeypatch.setenv("OSTRAKA_USER", "ann:secret")
    for address in ("./a", "https://127.0.0.1:1"):
        monkeypatch.setenv("OSTRAKA_ENDPOINTS", address)
        with ostraka.connect() as implicit, ostraka.connect(address) as explicit:
            assert implicit.endpoints == explicit.endpoints
            assert [arguments_of(each)["password"] for each in (implicit, explicit)] == ["secret", ""]


def test_the_last_client_stops_the_member_which_keeps_a_day_of_history(tmp_path):
    async def read_after(first):
        async with ostraka.connect_async(tmp_path / "a") as second:
            await asyncio.to_thread(first.close)
            return (await second.get("key")).value

    with ostraka.connect("./a") as first:
        first.put("key", "1")
        with pytest.raises(TypeError):
            ostraka.connect("./a", unknown=1)
        assert directories._open[tmp_path / "a"].node._wrapped._server.config.retention.max_age == DAY
        assert asyncio.run(read_after(first)) == b"1"
    assert not is_locked(tmp_path / "a" / LOCK)


def test_a_takeover_does_not_replace_a_lost_database_by_an_empty_one(caplog, monkeypatch):
    monkeypatch.setattr("ostraka.embed.workers.RESTART_PAUSE", 0.01)
    with BlockingDirectoryNode(directory=Path("a")) as first, ostraka.connect("./a", timeout=WHILE_STARTING) as db:
        db.put("key", "1")
        os.rename("a", "away")
        first.close()
        while "has disappeared" not in caplog.text:
            assert not Path("a").exists()
            time.sleep(0.01)
        os.rename("away", "a")
        assert db.get("key").value == b"1"


@pytest.mark.parametrize("is_early", [False, True])
def test_a_shared_node_does_not_replace_a_lost_database_either(caplog, monkeypatch, is_early):
    monkeypatch.setattr("ostraka.embed.workers.RESTART_PAUSE", 0.01)
    first, second = (ostraka.blocking.Node(data_dir="a", shared=True, timeout=WHILE_STARTING) for _ in range(2))
    with first, monkeypatch.context() as early:
        if is_early:  # Workers start together, so the first one may still be creating the database.
            early.setattr("ostraka.embed.node.is_new", lambda config: True)
        with second:
            early.undo()
            second.client().put("key", "1")
            os.rename("a", "away")
            first.close()
            while "has disappeared" not in caplog.text:
                assert not Path("a").exists()
                time.sleep(0.01)
            os.rename("away", "a")
            assert second.client().get("key").value == b"1"


def test_connecting_again_after_a_deletion_creates_a_database():
    with ostraka.connect("./a") as old:
        old.put("key", "1")
        os.rename("a", "away")
        with ostraka.connect("./a") as new:
            assert new.get("key") is None


def test_a_directory_tells_its_name_token_engine_and_log(tmp_path):
    with ostraka.blocking.Node(name="n", token="t", consensus="multipaxos", wal_dir=tmp_path / "log") as node:
        node.client().put("key", "1")
    with ostraka.connect("./n.ostraka") as db:
        assert db.get("key").value == b"1"


@contextmanager
def served(directory):
    clients, peers = [f"http://{each}" for each in free_addresses(2)]
    flags = ["--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls", peers]
    command = [sys.executable, "-m", "ostraka", "serve", "--data-dir", directory, *flags]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        try:
            assert any("ready to serve" in line for line in server.stderr)
            yield server
        finally:
            server.kill()


@pytest.mark.slow
@pytest.mark.real("programs in their own processes")
def test_the_member_moves_between_a_server_and_a_running_program(tmp_path):
    directory = tmp_path / ("too long for a socket" * 6)

    def write_at(process):
        db.put("key", "")
        assert int((directory / LOCK).read_text()) == process

    with served(directory) as server:
        assert not (directory / "client.sock").exists()
        db = ostraka.connect(directory, timeout=WHILE_STARTING)
        write_at(server.pid)
        assert stat.S_IMODE((directory / "client.sock").stat().st_mode) == 0o600
    with db:
        write_at(os.getpid())
        deputy = directories._open[directory].node._wrapped._server.config
        assert deputy.holds_version and not deputy.retention.max_age
        with served(directory) as server:
            write_at(server.pid)
            assert db.get("key").version == 3
            db.close()
            server.terminate()
            assert server.wait() == 0
    assert not (directory / "client.sock").exists()


OTHER_TESTS = """
import atexit, os, pytest, ostraka
from unittest import mock
from ostraka.cli.__main__ import main

atexit.register(ostraka.connect)

def test_without_variables():
    with ostraka.connect() as db, mock.patch.dict(os.environ, {"OSTRAKA_ENDPOINTS": "./real"}, clear=True):
        assert ostraka.connect().endpoints == db.endpoints

@pytest.mark.parametrize("is_first", [True, False])
def test_keyspaces_and_buckets(ostraka_database, is_first):
    if is_first:
        assert main(["bucket", "create", "b", "--type", "counter"]) == 0
        assert main(["keyspace", "create", "k", "--sharded"]) == 0
    assert ostraka_database.bucket("b").counter("visits").add(1) == 1
    with ostraka.connect(keyspace="k") as sharded:
        assert sharded.get("key") is None
        sharded.put("key", "")
"""


CHILD_TESTS = """
import subprocess, sys, ostraka

def test_a_child_is_the_first_to_connect():
    subprocess.run([sys.executable, "-c", "import ostraka; ostraka.connect().put('key', '')"], check=True)

def test_its_write_is_deleted():
    found = ostraka.connect().get_prefix("key")
    assert found.count == 0 and found.revision == 3

def test_a_client_without_an_address_has_the_same_database(monkeypatch):
    from ostraka.client import AsyncClient, Client
    program = "from ostraka.client import Client; Client().put('child', '')"
    subprocess.run([sys.executable, "-c", program], check=True)
    monkeypatch.setenv("OSTRAKA_USER", "of:the real cluster")
    with Client() as client:
        client.put("parent", "")
        assert AsyncClient().endpoints == client.endpoints
    assert [pair.key for pair in ostraka.connect().scan(prefix="")] == [b"child", b"parent"]

def test_pytest_does_not_rewrite_what_threads_import():
    import ostraka.testing.engine_cluster
    assert "@pytest_ar" in vars(ostraka.testing.engine_cluster)
    loaded = [each for name, each in list(sys.modules.items()) if name.startswith(("ostraka.server", "ostraka.client"))]
    assert loaded and not [each for each in loaded if "@pytest_ar" in vars(each)]
"""


@pytest.fixture
def command(monkeypatch):
    """The command for pytest, in the shell of a user who has exported a real address."""
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "./real")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in ("PYTEST_ADDOPTS", "PYTEST_OSTRAKA_DIRECTORY"):
        monkeypatch.delenv(name, raising=False)
    return [sys.executable, "-m", "pytest", "-p", "ostraka"]


@pytest.mark.slow
@pytest.mark.real("programs in their own processes")
def test_the_children_of_a_test_use_its_database(command):
    Path("test_app.py").write_text(CHILD_TESTS)
    subprocess.run(command, check=True)
    assert not Path("real").exists()


@pytest.mark.real("programs in their own processes")
def test_a_plugin_that_connects_too_early_is_refused(command):
    Path("early.py").write_text("import ostraka; ostraka.connect()")
    result = subprocess.run([*command, "-p", "early"], capture_output=True, text=True, check=False)
    assert "conftest.py" in result.stderr and not Path("real").exists()


@pytest.mark.slow
@pytest.mark.real("programs in their own processes")
def test_each_test_of_the_readmes_service_gets_an_empty_database(command):
    Path("app.py").write_text(SERVICE)
    Path("conftest.py").write_text("import app")
    Path("test_app.py").write_text(SERVICE_TESTS + OTHER_TESTS)
    subprocess.run(command, check=True)
    assert not Path("real").exists()
    subprocess.run([*command, "--ostraka-environment", "-k", "ann"], check=True)
    with ostraka.connect("./real") as real:
        assert real.get_prefix("bookings/@row/").count == 1
