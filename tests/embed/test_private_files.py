"""Other users can reach nothing that a database creates, whatever the umask allows."""

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.harness.cluster import Cluster
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real("the modes of the kernel's sockets"),
    pytest.mark.skipif(sys.platform == "win32", reason="Windows has no umask"),
]


@pytest.fixture(autouse=True)
def no_umask(tmp_path, monkeypatch, ostraka_environment):
    monkeypatch.chdir(tmp_path)
    former = os.umask(0)
    yield
    assert os.umask(former) == 0


def exposed(*paths):
    """The modes of all that others can reach at or below these paths."""
    modes = {}
    for path in paths:
        if (mode := stat.S_IMODE(path.lstat().st_mode)) & 0o077:
            modes[path.as_posix()] = mode
            for child in path.iterdir() if path.is_dir() else ():
                with suppress(FileNotFoundError):  # A running node renames its temporary files.
                    modes |= exposed(child)
    return modes


def run(*words):
    assert main([*words, f"--timeout={WHILE_STARTING}"]) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [False, True], ids=["a new directory", "the user's directory"])
def test_a_directory_is_private_for_its_whole_life(is_shared):
    shared = {}
    if is_shared:
        shared = dict.fromkeys(["top", "top/data", "top/backups"], 0o777)
        for name in shared:
            Path(name).mkdir()
    for value in ("first", "second"):
        with ostraka.connect("./top/data", timeout=WHILE_STARTING) as db:
            db.put("secret", value)
            until(Path("top/data/events.jsonl").exists, "the events are saved")
            assert Path("top/data/client.sock").exists() and exposed(Path("top")) == shared
    for words in ("backup save top/backups", "snapshot save top/snapshot.db", "export top/export.jsonl"):
        run(*words.split(), "--endpoints=./top/data")
    assert main(["snapshot", "restore", "top/snapshot.db", "--data-dir=top/restored"]) == 0
    with ostraka.connect("./top/restored", timeout=WHILE_STARTING) as db:
        assert db.get("secret").value == b"second"
    assert exposed(Path("top")) == shared


def test_the_events_of_an_earlier_release_become_private():
    events = Path("data/events.jsonl")
    with ostraka.connect("./data", timeout=WHILE_STARTING):
        until(events.exists, "the events are saved")
    events.chmod(0o666)
    with ostraka.connect("./data", timeout=WHILE_STARTING):
        until(lambda: not exposed(events), "the events are private")


@pytest.mark.slow
def test_a_server_shares_only_its_log_and_only_with_its_group(tmp_path):
    top = Path("top")
    (top / "backups").mkdir(parents=True)
    flags = (
        *STEADY,
        f"--backup-dir={tmp_path}/top/backups",
        "--backup-incremental",
        "--backup-interval=1s",
        f"--audit-log={tmp_path}/top/audit.jsonl",
        f"--log-outputs=stderr,{tmp_path}/top/logs/of/n1.log",
        "--enable-log-rotation",
    )
    with Cluster(tmp_path, 1, command=COMMAND, flags=flags) as cluster:
        [node] = cluster.nodes
        node.data.mkdir()
        cluster.start()
        with ostraka.connect(node.endpoint, timeout=WHILE_STARTING) as db:
            db.put("secret", "kept")
            until(lambda: any(Path("top/backups").iterdir()), "a backup is saved", cluster)
            assert db.get("secret").value == b"kept"
    made_by_user = dict.fromkeys(["top", "top/backups", "n1"], 0o777)
    logs = {"top/logs": 0o750, "top/logs/of": 0o750, "top/logs/of/n1.log": 0o640}
    assert exposed(top, Path("n1")) == made_by_user | logs
