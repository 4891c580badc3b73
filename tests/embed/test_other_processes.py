"""The processes around a service: root's scripts, suspended shells, gunicorn's master and process pools."""

import asyncio
import inspect
import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

import ostraka
from ostraka import errors
from ostraka.checkers.models import BadOperation
from ostraka.cli.__main__ import main
from ostraka.embed import forks
from ostraka.server.process import ownership
from ostraka.server.process.shared_directory import SharedDirectory
from ostraka.simulation.cluster.world import SeedFailed

pytestmark = pytest.mark.real("other processes")

OWNER = (54_321, 54_322)
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


def foreign_files(directory):
    return {each.name for each in directory.rglob("*") if (each.lstat().st_uid, each.lstat().st_gid) != OWNER}


@as_root
def test_the_files_of_a_script_of_root_belong_to_the_owner(tmp_path):
    os.chown(tmp_path, *OWNER)
    for _ in ("a new database", "an existing one"):
        with ostraka.connect(tmp_path) as client:
            client.put("a", "1")
            assert (tmp_path / "client.sock").stat().st_uid == OWNER[0], "the service can start meanwhile"
        assert not foreign_files(tmp_path)


@as_root
def test_root_keeps_its_other_files_in_the_directory(tmp_path):
    os.chown(tmp_path, *OWNER)
    others = ("key.pem", "identity.pem", "wal-g.json", "secrets/identity", "fixtures/users.json")
    (tmp_path / "fixtures").mkdir()
    with ostraka.blocking.Node(data_dir=tmp_path, wal_dir=tmp_path / "disk" / "log"):
        for name in others:
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).touch()
    assert foreign_files(tmp_path) == {part for name in others for part in name.split("/")}


@as_root
def test_root_gives_away_only_new_files_inside_the_directory(tmp_path, monkeypatch):
    async def create_files():
        files = ownership.NewFiles(asyncio.get_running_loop(), [data], data)
        (data / "table").symlink_to(tmp_path)
        (data / "birth").hardlink_to(tmp_path / "outside")
        (data / "identity").touch()
        while "identity" in foreign_files(data):
            await asyncio.sleep(0)
        files.close()

    monkeypatch.setattr(ownership, "SEARCH_INTERVAL", 0)
    (data := tmp_path / "data").mkdir()
    os.chown(data, *OWNER)
    (data / "reserve").touch()
    (tmp_path / "outside").touch()
    asyncio.run(create_files())
    assert foreign_files(data) == {"reserve", "birth"} and tmp_path.stat().st_uid == 0


@pytest.fixture
def owned(tmp_path):
    """A closed database of another user, and a file of root beside it."""
    (data := tmp_path / "data").mkdir()
    os.chown(data, *OWNER)
    with ostraka.connect(data) as client:
        client.put("a", "1")
    (victim := tmp_path / "victim").write_text("of root")
    return data, victim


def plant(link, target, is_hard=False):
    link.unlink(missing_ok=True)
    if is_hard:
        link.hardlink_to(target)
    else:
        link.symlink_to(target)
        os.lchown(link, *OWNER)


@as_root
@pytest.mark.medium
@pytest.mark.parametrize("is_hard", [False, True])
def test_root_writes_through_no_link_of_the_owner(owned, capsys, is_hard):
    data, victim = owned
    for name in ("workers.lock", "workers.secret", "programs.lock", "LOCK", "log-end", "events.jsonl", "table/LOCK"):
        plant(data / name, victim, is_hard)
        with pytest.raises(SystemExit):
            main(["get", "a", "--endpoints", str(data)])
        assert f"{name} is a link that another user could have made" in capsys.readouterr().err
        assert victim.read_text() == "of root"
        (data / name).unlink()


@as_root
def test_root_creates_nothing_through_a_link_of_the_owner(owned, tmp_path):
    data, _ = owned
    plant(data / "server.lock", tmp_path / "new")
    asyncio.run(SharedDirectory(data).take_over())
    assert not (tmp_path / "new").exists()


@as_root
def test_root_follows_a_link_to_the_table_only_if_it_is_its_own(owned, tmp_path):
    data, _ = owned
    plant(data / "table", (data / "table").rename(tmp_path / "elsewhere"))
    with pytest.raises(PermissionError, match="table is a link"):
        ostraka.connect(data)
    os.lchown(data / "table", 0, 0)
    shutil.copytree(data, tmp_path / "copy", copy_function=os.link)  # Hard links to the owner's files do no harm.
    with ostraka.connect(data) as client:
        assert client.get("a").value == b"1"


AS_OWNER = """
import os, sys, ostraka
ostraka.connect(sys.argv[2]).close()  # The owner may be unable to read the modules.
os.setuid(os.stat(sys.argv[1]).st_uid)
ostraka.connect(sys.argv[1])
"""


@pytest.mark.medium
@as_root
def test_a_socket_that_root_has_left_is_reported_with_the_remedy(tmp_path):
    with tempfile.TemporaryDirectory(dir="/tmp") as data:  # Only root can reach `tmp_path`.
        os.chown(data, *OWNER)
        with socket.socket(socket.AF_UNIX) as left:
            left.bind(f"{data}/client.sock")
        Path(data, "client.sock").chmod(0o700)
        ran = subprocess.run(
            [sys.executable, "-c", AS_OWNER, data, tmp_path], capture_output=True, text=True, check=False
        )
    assert "client.sock" in ran.stderr and f"chown -R {OWNER[0]}" in ran.stderr


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the state of a process is in /proc")
def test_errors_name_a_suspended_process_that_has_the_member(tmp_path):
    program = "import sys, ostraka; db = ostraka.connect(sys.argv[1]); print(flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", program, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as shell:
        shell.stdout.readline()
        with ostraka.connect(tmp_path) as earlier:
            earlier.put("a", "1")
            shell.send_signal(signal.SIGSTOP)
            try:
                os.waitpid(shell.pid, os.WUNTRACED)
                with ostraka.connect(tmp_path) as later:
                    for call in (earlier.get, earlier.put, later.get, later.put):
                        with pytest.raises(errors.OstrakaError, match=f"process {shell.pid} .* is suspended"):
                            call("b", timeout=0.1)  # The call must time out.
            finally:
                shell.send_signal(signal.SIGCONT)
            assert earlier.get("a").value == b"1"


@pytest.mark.parametrize("is_patched", [False, True])
@pytest.mark.parametrize("is_master", [False, True])
def test_only_a_patched_master_of_gunicorn_is_reported(monkeypatch, caplog, is_patched, is_master):
    monkeypatch.setattr(forks, "uses_greenlets", lambda: is_patched)
    arbiter = SimpleNamespace(pid=os.getpid() if is_master else os.getppid())
    exec("fork()", {"__name__": "gunicorn.arbiter", "self": arbiter, "fork": forks.report_preloaded_greenlet})
    assert ("without --preload" in caplog.text) == (is_patched and is_master)


def test_errors_can_be_pickled():
    kinds = [kind for kind in vars(errors).values() if inspect.isclass(kind)]
    raised = [kind("text", 3, 4) for kind in kinds]
    raised += [BadOperation(None, "a read", "writes"), SeedFailed(SimpleNamespace(seed=1, command=str), 0, "text")]
    for error in raised:
        error.add_note("a note")
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
