"""The socket and the descriptors of a directory: long paths, closed directories, dropped clients and full disks."""

import asyncio
import errno
import gc
import os
import shutil
import subprocess
import sys
import tempfile
import time
import warnings
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.errors import ConfigurationError, Unavailable
from ostraka.server.process.shared_directory import is_locked
from tests.client.connections.direct_calls import eager_connections, until_direct
from tests.own_process import in_own_process
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


LONG = "too long for a socket" * 6
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc")


@pytest.fixture(autouse=True)
def outside_of_tests(tmp_path, monkeypatch, ostraka_environment):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def temporary(monkeypatch):
    """An empty TMPDIR."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        monkeypatch.setattr(tempfile, "tempdir", directory)
        yield Path(directory)


@pytest.mark.parametrize("has_proc", [True, False])
@pytest.mark.parametrize("shared", [True, False])
def test_a_long_directory_gets_new_connections_after_a_cleaning_of_tmpdir(temporary, monkeypatch, has_proc, shared):
    if not has_proc:  # As on macOS.
        monkeypatch.setattr("ostraka.transport.unix.DESCRIPTORS", "/missing")
    with ostraka.blocking.Node(data_dir=LONG, shared=shared, timeout=WHILE_STARTING) as node:
        for each in temporary.iterdir():
            shutil.rmtree(each)
        node.client().put("key", "1")
        with ostraka.connect(Path(LONG)) as db:
            assert db.get("key").value == b"1"
    assert not os.listdir(temporary)


@on_linux
@pytest.mark.medium
def test_a_long_directory_needs_no_tmpdir(monkeypatch, capsys):
    monkeypatch.setattr(tempfile, "tempdir", "/missing")
    with eager_connections(), ostraka.connect(Path(LONG), timeout=WHILE_STARTING) as db:
        db.put("key", "value")
        until_direct(lambda: db.get("key"))
        assert main(["get", "key", "--endpoints", f"./{LONG}"]) == 0
    assert capsys.readouterr().out == "key\nvalue\n"


@pytest.mark.medium
@pytest.mark.parametrize("has_proc", [True, False])
def test_another_program_reaches_the_endpoint_of_a_long_directory(temporary, monkeypatch, has_proc):
    if not has_proc:
        monkeypatch.setattr("ostraka.transport.unix.DESCRIPTORS", "/missing")
    connect = "import socket, sys; socket.socket(socket.AF_UNIX).connect(sys.argv[1])"
    with ostraka.connect(Path(LONG), timeout=WHILE_STARTING) as db:
        db.put("key", "1")
        [endpoint] = db.endpoints
        assert db.endpoints == [endpoint]
        subprocess.run([sys.executable, "-c", connect, endpoint.removeprefix("unix://")], check=True)
    assert not os.listdir(temporary)


@pytest.mark.parametrize("name", ["db", LONG], ids=["short", "long"])
@pytest.mark.parametrize("shared", [True, False])
def test_a_closed_directory_can_be_copied(name, shared):
    with ostraka.blocking.Node(data_dir=name, shared=shared, timeout=WHILE_STARTING) as node:
        node.client().put("key", "1")
    shutil.copytree(name, "copy")
    with ostraka.connect("./copy") as db:
        assert db.get("key").value == b"1"


@dataclass
class Row:
    id: int


def sockets():
    gc.collect()
    return sum(each.is_socket() for each in Path("/dev/fd").iterdir())


@pytest.mark.slow
@pytest.mark.real("it counts the sockets of a process")
@in_own_process
def test_dropped_clients_keep_no_connections(tmp_path):
    os.chdir(tmp_path)
    warnings.filterwarnings("ignore", "a client was not closed")

    async def drop_clients():
        before = sockets()
        for _ in range(2):
            await ostraka.connect_async("./db").put("key", "1")
            await asyncio.to_thread(lambda: ostraka.connect("./db").put("key", "1"))
            await ostraka.AsyncClient(db.endpoints).get("key")
        while sockets() > before:
            await asyncio.sleep(0.1)

    with ostraka.connect("./db", timeout=WHILE_STARTING) as db:
        db.put("key", "1")
        asyncio.run(drop_clients())


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:a client was not closed")
def test_the_member_stops_after_the_last_object_of_a_dropped_client():
    rows = ostraka.connect("./db", timeout=WHILE_STARTING).collection("rows", Row, key="id")
    gc.collect()
    rows.put(Row(1))
    assert rows.get(1) == Row(1)
    del rows
    while is_locked(Path("db/workers.lock")):
        gc.collect()
        time.sleep(0.1)
    with ostraka.connect("./db") as db:
        assert db.get_prefix("rows/@row/").count == 1


def no_space(*arguments, **named):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize(("free", "advice"), [(0, "the disk of .*db is full"), (1 << 40, "see the log")])
def test_the_callers_of_a_failed_member_get_no_advice_to_start_a_server(virtual_time, monkeypatch, free, advice):
    with ostraka.connect("./db") as db, monkeypatch.context() as full:
        db.put("key", "1")
        full.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=free, total=1 << 40))
        full.setattr(os, "pwrite", no_space)
        full.setattr(os, "pwritev", no_space, raising=False)
        with pytest.raises(ostraka.errors.OstrakaError):
            db.put("key", "2")
        for call in (db.get, db.put):
            with pytest.raises(Unavailable, match=advice) as raised:
                call("key")
            assert "ostraka serve" not in str(raised.value)


def test_a_first_start_on_a_full_disk_names_the_disk(monkeypatch):
    monkeypatch.setattr("ostraka.embed.workers._secret", no_space)
    with pytest.raises(ConfigurationError, match=r"the disk of .*db is full"):
        ostraka.connect("./db")
