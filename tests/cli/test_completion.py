"""Completion of commands and options, also in real shells on a terminal."""

from __future__ import annotations

import os
import pty
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lease ", "grant revoke timetolive list keep-alive"),
        ("get k -o ", "table json yaml"),
        ("serve --data", "--data-dir"),
        ("snapshot save ", ""),
        ("lock name -- ls --", ""),
        ("unknown --", ""),
    ],
)
def test_candidates(line, expected, capsys):
    assert main(["completion", "--words", *line.split(" ")]) == (0 if expected else 1)
    assert capsys.readouterr().out.split() == expected.split()


@pytest.mark.real("shells on a terminal")
@pytest.mark.parametrize("shell", ["bash --norc", "zsh -f", "fish --no-config"])
def test_a_shell_completes_commands_options_and_files(shell, tmp_path):
    name = shell.split()[0]
    if not shutil.which(name):
        pytest.skip(f"{name} is not installed")
    (tmp_path / "some file").touch()
    setup = "ostraka completion fish | source" if name == "fish" else f'eval "$(ostraka completion {name})"'
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(tmp_path), "TERM": "dumb"}
    keyboard, terminal = pty.openpty()
    login = "import os, sys; os.login_tty(os.dup(0)); os.execvp(sys.argv[1], sys.argv[1:])"
    command = [sys.executable, "-c", login, *shell.split()]
    process = subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=terminal)
    try:
        # Ctrl-A moves to the start of the line.
        os.write(keyboard, f"{setup}\nostraka wal du\t--fr\t1 som\t\x01echo > typed \necho fini''shed\n".encode())
        shown = b""
        while b"finished" not in shown:
            shown += os.read(keyboard, 4096)
    finally:
        process.kill()
        process.wait()
        os.close(keyboard)
        os.close(terminal)
    assert (tmp_path / "typed").read_text() == "ostraka wal dump --from 1 some file\n"
