"""A shell reads each command in a message as it is meant."""

import os
import subprocess
from pathlib import Path

import pytest

import ostraka
from ostraka.storage.log.log_directory import _two_logs_advice
from ostraka.text import shell_word

ODD = "a $HOME `b` \"c\" 'd' *"


@pytest.mark.real("a shell")
def test_a_shell_reads_each_word_unchanged():
    words = ["plain", "", ODD, "http://[::1]:2380", "line\nbreak", "\x1b[2J", os.fsdecode(b"\xff\n")]
    command = f"printf '%s\\0' {' '.join(map(shell_word, words))}"
    assert command.isprintable()
    assert os.fsdecode(subprocess.check_output(["bash", "-c", command])).split("\0")[:-1] == words


@pytest.mark.real("a shell")
def test_a_log_is_moved_between_directories_with_odd_names(tmp_path):
    data, logs = tmp_path / f"data {ODD}", tmp_path / f"logs {ODD}"
    data.mkdir()
    logs.mkdir()
    (data / "wal-1").touch()
    command = _two_logs_advice(data, logs).removeprefix("finish its move: ")
    subprocess.run(["bash", "-c", command], cwd=tmp_path, check=True)
    assert (logs / "wal-1").exists() and not (data / "wal-1").exists()


def test_only_one_function_quotes():
    source = Path(ostraka.__file__).parent
    texts = {path.relative_to(source).as_posix(): path.read_bytes() for path in source.rglob("*.py")}
    assert [name for name, text in texts.items() if b"shlex.quote" in text or b"shlex.join" in text] == ["text.py"]
