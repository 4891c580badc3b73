"""A new directory gets RocksDB if rocksdict is there, and otherwise SQLite. A directory keeps its store."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import closing

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.errors import ConfigurationError
from ostraka.harness.cluster import free_ports
from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.stores import only_version, open_reader, open_store, open_without_writing
from ostraka.storage.table.damage import set_aside
from tests import releases
from tests.seeds import IS_SOAK
from tests.storage.sqlite_files import FILE, contents_of
from tests.stores import needs_rocksdb

BEFORE_SQLITE = releases.RELEASES[: releases.RELEASES.index("c2ca2f89")]


@pytest.fixture
def install_rocksdict(monkeypatch):
    """The test begins without rocksdict."""
    real = rocks_library.has_rocksdict
    monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: False)
    return lambda: monkeypatch.setattr(rocks_library, "has_rocksdict", real)


def kind_of(path):
    with closing(open_store(path, lambda callback: None)) as store:
        return type(store).__name__


@needs_rocksdb
def test_a_directory_keeps_its_store_also_after_damage(tmp_path, install_rocksdict):
    assert kind_of(tmp_path / "table") == "SqliteStore"
    install_rocksdict()
    assert kind_of(tmp_path / "table") == "SqliteStore" and kind_of(tmp_path / "new") == "RocksStore"
    set_aside(tmp_path / "table")
    assert kind_of(tmp_path / "table") == "SqliteStore"


@pytest.mark.parametrize("name", ["table/CURRENT", "table/MANIFEST-05", "table/09.sst", "table.damaged/CURRENT"])
def test_any_file_of_rocksdb_is_refused_in_three_lines(tmp_path, install_rocksdict, name):
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).touch()
    before = contents_of(tmp_path)
    for use in (kind_of, open_reader, open_without_writing, only_version):
        with pytest.raises(ConfigurationError, match="ostraka backup save") as raised:
            use(tmp_path / "table")
        assert len(str(raised.value).replace(str(tmp_path), "data")) < 3 * 80
    assert contents_of(tmp_path) == before


def test_files_of_both_stores_are_refused(tmp_path, install_rocksdict):
    kind_of(tmp_path)
    (tmp_path / "000009.sst").touch()
    with pytest.raises(ConfigurationError, match="both RocksDB and SQLite"):
        kind_of(tmp_path)


@pytest.mark.medium
@pytest.mark.real("a member in this process")
def test_doctor_names_sqlite(tmp_path, install_rocksdict, capsys):
    with ostraka.connect(tmp_path / "data"):
        assert main(["doctor", f"--endpoints={tmp_path / 'data'}"]) == 0
    assert "leads, stores its data in SQLite\n" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.real("earlier releases")
@needs_rocksdb
@releases.needs_history
@pytest.mark.parametrize("release", BEFORE_SQLITE if IS_SOAK else [BEFORE_SQLITE[0], BEFORE_SQLITE[-1]])
def test_an_earlier_release_refuses_sqlite_and_does_no_harm(tmp_path, install_rocksdict, release):
    """The other files are the release's own, so that no newer format protects the table."""
    data, source = tmp_path / "data", releases.check_out(release, tmp_path, "src") / "src"
    client, peer = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
    urls += [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
    command = [sys.executable, "-m", "ostraka.cli", "serve", f"--data-dir={data}", *urls]
    environment = {**os.environ, "PYTHONPATH": str(source)}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE) as first:
        assert any(b"ready to serve" in line for line in first.stderr)
        first.terminate()
    shutil.rmtree(data / "table")
    kind_of(data / "table")
    before = contents_of(data / "table")
    for _ in range(2):
        refused = subprocess.run(command, env=environment, capture_output=True, timeout=60, check=False)
        assert refused.returncode == 1 and b"CURRENT: Is a directory" in refused.stderr, refused.stderr
    (data / "table" / "rocksdict-config.json").unlink(missing_ok=True)  # rocksdict writes it before it fails.
    assert contents_of(data / "table") == before and data / "table" / FILE in before
    assert not (data / "table.damaged").exists() and kind_of(data / "table") == "SqliteStore"
