"""Backups and the exit of an embedded member, in programs that are not a plain Python with default settings."""

import os
import subprocess
import sys

import pytest

from ostraka.system.interpreter import find_python

UNUSUAL_PROGRAM = """
import os, pathlib, signal, sys, time
import ostraka.blocking
from ostraka.admin import Catalog

sys.executable = "/bin/false"  # As under uWSGI.
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
os.environ.update(PYTHONHOME="/missing", PYTHONINSPECT="1", PYTHONVERBOSE="1", PYTHONWARNINGS="error")
home = pathlib.Path.cwd()
node = ostraka.blocking.Node(backups={"directory": "saved", "interval": "1s"})
(home / "other").mkdir()
(home / "other/secrets.py").write_text("raise SystemExit('not the standard module')")
os.chdir("other")
sys.path.insert(0, os.getcwd())
with node:
    node.client().put("key", "value")
    while not list(home.glob("saved/*.manifest.json")):
        time.sleep(0.05)
Catalog(home / "saved").choose().verify()
"""


@pytest.mark.medium
@pytest.mark.real("a child of an unusual interpreter")
def test_an_unusual_program_saves_backups(tmp_path):
    """Only its own `sys.path` leads to its packages."""
    program = f"import sys; sys.path[:] = {[*filter(os.path.isabs, sys.path)]!r}\n{UNUSUAL_PROGRAM}"
    python = os.path.realpath(sys.executable)
    subprocess.run([python, "-I", "-S", "-c", program], cwd=tmp_path, check=True, timeout=60)


def test_a_frozen_program_is_not_started_again(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    for name in ("exec_prefix", "base_exec_prefix"):
        monkeypatch.setattr(sys, name, str(tmp_path))
    with pytest.raises(FileNotFoundError, match="has no Python"):
        find_python()


EMBEDDING_PROGRAM = """
import ctypes
library = ctypes.PyDLL(None)
library["__cxa_atexit"](ctypes.pythonapi.Py_FinalizeEx, None, None)  # As in uWSGI, C's exit ends Python.
import ostraka.blocking

client = ostraka.blocking.Node().start().client()
client.put("key", "value")
print(client.get("key").version, flush=True)
library.exit(0)
"""


@pytest.mark.medium
@pytest.mark.real("the exit handlers of C")
@pytest.mark.skipif(sys.platform != "linux", reason="it uses the C library of Linux")
def test_a_program_that_ends_python_after_its_libraries_exits_and_loses_nothing(tmp_path):
    for version in (1, 2):
        assert (
            int(subprocess.check_output([sys.executable, "-c", EMBEDDING_PROGRAM], cwd=tmp_path, timeout=60)) == version
        )
