"""A user's run of pytest says what has happened to databases. It passes, even if warnings are errors."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.serve.command import configure
from ostraka.testing.exported import ExportedDatabases
from ostraka.under_pytest import NOTES_SUFFIX, TEST_VARIABLE, note_address

SLIPS = """
import os, subprocess, sys
from dataclasses import dataclass
import pytest, ostraka

@dataclass
class User:
    id: int
    name: str

db = ostraka.connect()
users = db.collection("users", User, key="id", indexes=["name"], values="exact")
db.put("imported", "")

@pytest.fixture(scope="session")
def seed():
    users.put(User(1, "ann"))

@pytest.fixture(scope="module")
def harmless():
    users.build_indexes()
    yield

def test_writes_the_same_row():
    users.put(User(1, "ann"))

def test_lacks_the_seed(seed):
    assert users.get(1) is None
    db.put("left by a test", "")

def test_harmless(harmless, tmp_path, monkeypatch):
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", str(tmp_path))
    ostraka.connect(os.environ["OSTRAKA_ENDPOINTS"]).close()

def test_address():
    ostraka.connect(os.environ["OSTRAKA_ENDPOINTS"]).close()

def test_command():
    subprocess.run([sys.executable, "-m", "ostraka", "put", "key", "1"], check=True)

def test_on_purpose(ostraka_environment):
    ostraka.connect().close()
"""

OLD_PYTEST = """
import pytest

del pytest.StashKey

marker = pytest.hookimpl

def hookimpl(**options):
    assert "wrapper" not in options
    return marker(**options)

pytest.hookimpl = hookimpl
"""


@pytest.fixture(autouse=True)
def users_shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "./real")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in ("PYTEST_ADDOPTS", "PYTEST_CURRENT_TEST", TEST_VARIABLE):
        monkeypatch.delenv(name, raising=False)


def summary_of(tests, *options):
    """The plugin's lines. The run must pass, and leave no temporary file of the plugin."""
    Path("test_app.py").write_text(tests)
    Path("tmp").mkdir(exist_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", "-o", "filterwarnings=error", *options, "-p", "ostraka"]
    done = subprocess.run(
        command, env=os.environ | {"TMPDIR": os.path.abspath("tmp")}, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert not list(Path("tmp").glob("ostraka*"))
    return [line for line in done.stdout.decode().splitlines() if "ostraka" in line]


@pytest.mark.slow
@pytest.mark.real("pytest's own process")
@pytest.mark.parametrize("options", [(), ("-p", "xdist", "-n", "1")], ids=["alone", "xdist"])
def test_a_run_names_each_slip(options, tmp_path):
    temporary, imported, seeded, exported = summary_of(SLIPS, *options)
    assert "connect() used a temporary database" in temporary
    assert "keys that an import wrote, such as 'imported', were deleted" in imported
    assert "keys that the session fixture seed wrote, such as 'users/@row/" in seeded
    tests = "test_app.py::test_address, test_app.py::test_command"
    assert f"warning: {tests} used the exported database {tmp_path / 'real'}," in exported


@pytest.mark.slow
@pytest.mark.real("pytest's own process")
def test_only_a_run_with_a_temporary_database_has_the_line():
    tests = "import ostraka\ndef test_it():\n    with ostraka.connect() as db: db.put('key', '')"
    [line] = summary_of(tests)
    assert "temporary database" in line
    assert summary_of(tests, "--ostraka-environment") == []


@pytest.mark.medium
@pytest.mark.real("pytest's own process")
def test_a_run_that_never_connects_prints_nothing_and_needs_no_new_pytest():
    """The plugin `old` leaves only what pytest 6.2 and pluggy 1.0 have."""
    Path("old.py").write_text(OLD_PYTEST)
    assert summary_of("import sys\ndef test_it(): assert 'ostraka.client' not in sys.modules", "-p", "old") == []


@pytest.mark.parametrize(
    ("variable", "value", "used", "is_found"),
    [
        ("OSTRAKA_ENDPOINTS", "./real/", Path("link"), True),
        ("OSTRAKA_ENDPOINTS", "./real", Path("other"), False),
        ("OSTRAKA_ENDPOINTS", "http://a:1/, b:2", ["a:1"], True),
        ("OSTRAKA_ENDPOINTS", "a:1", ["a:2"], False),
        ("OSTRAKA_ENDPOINTS", "app:secret@a:1", ["a:1"], False),
        ("OSTRAKA_ENDPOINTS", "", ["127.0.0.1:2379"], False),
        ("OSTRAKA_CLIENT_CONFIG", "client.yaml", ["a:1"], True),
        ("OSTRAKA_CLIENT_CONFIG", "missing.yaml", ["a:1"], False),
    ],
)
def test_an_exported_address_is_found_in_any_spelling(variable, value, used, is_found, tmp_path, monkeypatch):
    Path("link").symlink_to("real")
    Path("client.yaml").write_text("endpoints: a:1")
    monkeypatch.delenv("OSTRAKA_ENDPOINTS")
    monkeypatch.setenv(variable, value)
    monkeypatch.setenv(TEST_VARIABLE, str(tmp_path / "temporary"))
    exported = ExportedDatabases(tmp_path / f"temporary{NOTES_SUFFIX}", tmp_path)
    exported.read_environment()
    note_address(used.absolute() if isinstance(used, Path) else used)
    monkeypatch.chdir("/")
    assert bool(exported.uses()) == is_found


@pytest.mark.parametrize(("directory", "is_found"), [(None, True), ("real", True), ("other", False)])
def test_a_server_of_the_exported_directory_is_found(directory, is_found, tmp_path, monkeypatch):
    monkeypatch.setenv(TEST_VARIABLE, str(tmp_path / "temporary"))
    exported = ExportedDatabases(tmp_path / f"temporary{NOTES_SUFFIX}", tmp_path)
    exported.read_environment()
    configure(["--data-dir", directory, "--name=b"] if directory else [], {"OSTRAKA_ENDPOINTS": "./real"})
    assert bool(exported.uses()) == is_found


@pytest.mark.parametrize(("directory", "is_found"), [("real", True), ("other", False)])
def test_a_node_in_the_exported_directory_is_found(directory, is_found, tmp_path, monkeypatch):
    monkeypatch.setenv(TEST_VARIABLE, str(tmp_path / "temporary"))
    exported = ExportedDatabases(tmp_path / f"temporary{NOTES_SUFFIX}", tmp_path)
    exported.read_environment()
    ostraka.blocking.Node(data_dir=tmp_path / directory).start().close()
    assert bool(exported.uses()) == is_found
