"""Other processes beside a store on SQLite, whose own process has lost its POSIX locks by reading the files."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing

import pytest

from tests.storage.sqlite_files import FILE, WAL, free_held_space, opened
from tests.storage.table_steps import flush

pytestmark = [pytest.mark.medium, pytest.mark.real("locks between processes")]

OWNER = """
import os, shutil, subprocess, sys
from pathlib import Path
from queue import SimpleQueue
from ostraka.storage.sqlite.store import SqliteStore
from ostraka.storage.stores import open_reader
from ostraka.system import locks

path, before, visit = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
if before == "no OFD locks":
    locks._SET_LOCK_OF_OPENING = 9999  # The kernel knows no such command.
loop, outcomes = SimpleQueue(), []
store = SqliteStore(path, loop.put, cache_size=0)

def save(rows):
    store.write(rows)
    store.flush(outcomes.append)
    loop.get(timeout=60)()

save({b"large": bytes(20 << 20)})  # The index of the WAL gets a second block, which a first opener would cut off.
if before == "fork" and not os.fork():
    sys.exit()
if before == "fork":
    os.wait()
if before == "reader":
    open_reader(path).close()
shutil.copytree(path, path.with_name("copy"))
if before == "no OFD locks":
    save({})  # As before each backup.
subprocess.run([sys.executable, "-c", visit, path], check=True)
save({b"later": bytes(20 << 20)})
assert not any(outcomes), outcomes
os._exit(0)
"""
BACKUP = """
import sys, pathlib
from ostraka.storage.stores import open_reader
assert open_reader(pathlib.Path(sys.argv[1])).read(b"large")
"""
SHELL = f"""
import sqlite3, sys
db = sqlite3.connect(sys.argv[1] + "/{FILE}")
assert db.execute("select count(*) from records").fetchall()
db.close()  # The last connection deletes the WAL.
"""


@pytest.mark.parametrize(
    ("before", "visit"),
    [("", BACKUP), ("", SHELL), ("fork", SHELL), ("reader", SHELL), ("no OFD locks", BACKUP)],
    ids=["backup", "shell", "shell after a fork", "shell after an own reader", "backup without OFD locks"],
)
@pytest.mark.skipif(sys.platform == "win32", reason="closing a file cancels no other locks there")
def test_a_visitor_changes_no_file_of_an_owner_that_has_copied_them(tmp_path, before, visit):
    path = tmp_path / "table"
    owner = subprocess.run([sys.executable, "-W", "ignore", "-c", OWNER, path, before, visit], timeout=120, check=False)
    assert owner.returncode == 0
    with closing(opened(path)) as store:
        assert store.read(b"later") == bytes(20 << 20)


READER = """
import sys, pathlib
from ostraka.storage.stores import open_reader
reader = open_reader(pathlib.Path(sys.argv[1]))
print(flush=True)
sys.stdin.read()
"""


def test_the_store_names_the_process_that_holds_its_wal_and_frees_it_afterwards(tmp_path):
    with closing(opened(tmp_path)) as store:
        command = [sys.executable, "-c", READER, tmp_path]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
            reader.stdout.readline()
            store.write({b"key": bytes(100_000)})
            flush(store)
            free_held_space(store)
            held = store.held_space()
            assert held.size == (tmp_path / WAL).stat().st_size > 100_000 and held.refusals == 2
            assert held.process == (0 if sys.platform == "win32" else reader.pid)
            reader.kill()
        free_held_space(store)
        assert store.held_space().size == (tmp_path / WAL).stat().st_size == 0


LEAVES_A_CHILD = """
import os, sys
from pathlib import Path
from ostraka.storage.sqlite.store import SqliteStore

store = SqliteStore(Path(sys.argv[1]), print)
if not os.fork():
    print(flush=True)
    sys.stdin.read()
os._exit(0)
"""


@pytest.mark.parametrize("end", ["closed", "killed, with a living child"])
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_the_locks_end_with_the_owner(tmp_path, end):
    """Otherwise the next owner would trust the index of the WAL, even if the files were replaced meanwhile."""
    command = [sys.executable, "-W", "ignore", "-c", LEAVES_A_CHILD, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        owner.stdout.readline()
        owner.wait(60)
        if end == "closed":
            store = opened(tmp_path)
            store.close()
        subprocess.run([sys.executable, "-c", SHELL, tmp_path], check=True, timeout=60)
        assert not (tmp_path / WAL).exists()
