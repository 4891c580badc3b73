"""The socket and the descriptors of a directory: long paths, closed directories and dropped clients."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.__main__ import main
from tests.client.connections.direct_calls import eager_connections, until_direct
from tests.timeouts import WHILE_STARTING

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
@pytest.mark.cluster
def test_a_long_directory_needs_no_tmpdir(monkeypatch, capsys):
    monkeypatch.setattr(tempfile, "tempdir", "/missing")
    with eager_connections(), ostraka.connect(Path(LONG), timeout=WHILE_STARTING) as db:
        db.put("key", "value")
        until_direct(lambda: db.get("key"))
        assert main(["get", "key", "--endpoints", f"./{LONG}"]) == 0
    assert capsys.readouterr().out == "key\nvalue\n"


@pytest.mark.parametrize("name", ["db", LONG], ids=["short", "long"])
@pytest.mark.parametrize("shared", [True, False])
def test_a_closed_directory_can_be_copied(name, shared):
    with ostraka.blocking.Node(data_dir=name, shared=shared, timeout=WHILE_STARTING) as node:
        node.client().put("key", "1")
    shutil.copytree(name, "copy")
    with ostraka.connect("./copy") as db:
        assert db.get("key").value == b"1"
