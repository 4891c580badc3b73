"""The command of `ostraka lock`: it gets all signals, and ends before the lock is released or expires."""

from __future__ import annotations

import asyncio
import os
import pty
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.commands.data import locked_command, locks, watchdog
from ostraka.client import Client
from ostraka.client.locks import AsyncQueuedKey

pytestmark = [pytest.mark.medium, pytest.mark.real("signals and child processes")]

OSTRAKA_LOCK = (sys.executable, "-m", "ostraka.cli", "lock")
TIMEOUT = 60.0  # Seconds.
FORWARDED = sorted(
    signal.valid_signals()
    - locked_command.NOT_FORWARDED
    - {signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTSTP, signal.SIGCONT}
)
PRINTS_SIGNALS = """\
import signal, sys
numbers = set(map(int, sys.argv[1:]))
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while True:
    print(int(signal.sigwait(numbers)), flush=True)
"""
IGNORES_SIGTERM = 'trap "" TERM; (trap "" TERM; echo ready; read line <"$0") & read line <"$0"'
"""A shell script with two processes, which ignore SIGTERM, and end after a line from a pipe."""


@pytest.fixture
def client(node: str) -> Iterator[Client]:
    with Client([node]) as made:
        yield made


@pytest.fixture
def fifo(tmp_path: Path) -> str:
    path = tmp_path / "fifo"
    os.mkfifo(path)
    return str(path)


def lock(node: str, *words: str) -> subprocess.Popen[str]:
    """Start `ostraka lock`."""
    return subprocess.Popen([*OSTRAKA_LOCK, "--endpoints", node, *words], stdout=subprocess.PIPE, text=True)


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().rstrip("\n")


def end(process: subprocess.Popen[str]) -> tuple[int, str]:
    """The exit code and the rest of the output. This waits until all processes of the command have ended."""
    out, _ = process.communicate(timeout=TIMEOUT)
    return process.returncode, out


def test_every_signal_reaches_the_command(node: str) -> None:
    process = lock(node, "signals", sys.executable, "-c", PRINTS_SIGNALS, *map(str, map(int, FORWARDED)))
    assert read_line(process) == "ready"
    for number in FORWARDED:
        process.send_signal(number)
        assert read_line(process) == str(int(number))
    os.kill(process.pid, signal.SIGTSTP)  # The signal stops the command, and then `ostraka lock`.
    assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
    os.kill(process.pid, signal.SIGCONT)
    process.send_signal(signal.SIGUSR1)
    assert read_line(process) == str(int(signal.SIGUSR1))
    process.kill()
    assert end(process) == (-signal.SIGKILL, "")


def test_the_lock_is_held_until_the_whole_group_has_ended(node: str, client: Client, fifo: str) -> None:
    """The shell ends at once, and its background process continues."""
    first = lock(node, "job", "sh", "-c", '(read line <"$0"; echo first) & echo $$; exit 7', fifo)
    shell = int(read_line(first))
    deadline = time.monotonic() + TIMEOUT
    while Path(f"/proc/{shell}").exists():
        assert time.monotonic() < deadline
        time.sleep(0.01)
    second = lock(node, "job", "cat", fifo)
    while len(keys := client.get_prefix("job/").kvs) < 2:
        assert time.monotonic() < deadline and first.poll() is None
        time.sleep(0.01)
    Path(fifo).write_text("go\n")
    assert end(first) == (7, "first\n")
    Path(fifo).write_text("second\n")
    assert end(second) == (0, "second\n")
    assert len({key.create_revision for key in keys}) == 2


@pytest.mark.parametrize(
    "watchdog_program", [locked_command.WATCHDOG, os.devnull], ids=["with watchdog", "without watchdog"]
)
def test_all_processes_of_the_command_are_killed_when_the_lock_is_lost(
    node: str, client: Client, fifo: str, watchdog_program: object
) -> None:
    program = (
        "import sys; from ostraka.cli import __main__; from ostraka.cli.commands.data import locked_command; "
        f"locked_command.WATCHDOG = {str(watchdog_program)!r}; locked_command.KILL_DELAY = 0.1; "
        "sys.exit(__main__.main())"
    )
    words = [sys.executable, "-c", program, "lock", "--endpoints", node, "lost", "sh", "-c", IGNORES_SIGTERM, fifo]
    process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert read_line(process) == "ready"
    [held] = client.get_prefix("lost/").kvs
    client.call("/etcdserverpb.Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=held.lease))
    _, err = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 1 and "the lock is lost, so sh is terminated: " in err


def test_a_loss_that_only_the_release_finds_fails_the_command(node: str, client: Client, monkeypatch, capsys) -> None:
    monkeypatch.setattr(AsyncQueuedKey, "_watch_for_loss", lambda self, revision: asyncio.Event().wait())
    monkeypatch.setattr(locks, "hold_until_lost", lambda held, options: client.delete(held.key) and 0)
    assert locks.lock(["--endpoints", node, "late"]) == 1
    assert "lost before its release" in capsys.readouterr().err


def test_the_command_is_killed_when_ostraka_lock_is_killed(node: str, fifo: str) -> None:
    process = lock(node, "killed", "sh", "-c", IGNORES_SIGTERM, fifo)
    assert read_line(process) == "ready"
    process.kill()
    assert end(process) == (-signal.SIGKILL, "")


def test_the_watchdog_kills_the_group_at_its_deadline(fifo: str) -> None:
    group = subprocess.Popen(["sh", "-c", IGNORES_SIGTERM, fifo], stdout=subprocess.PIPE, text=True, process_group=0)
    assert read_line(group) == "ready"
    with subprocess.Popen(
        [sys.executable, "-I", locked_command.WATCHDOG, str(group.pid)], stdin=subprocess.PIPE
    ) as process:
        assert process.stdin is not None
        process.stdin.write(b"%r\n%r\n" % (watchdog.clock() + 1000, watchdog.clock() + 0.01))
        process.stdin.flush()
        assert end(group) == (-signal.SIGKILL, "")
        assert process.wait(TIMEOUT) == 0


def test_a_command_that_can_not_be_executed_is_reported(node: str, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("no program")
    program.chmod(0o755)
    done = subprocess.run(
        [*OSTRAKA_LOCK, "--endpoints", node, "n", program], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (1, f"ostraka: {program} can't be run: Exec format error\n")


def test_the_command_is_not_run_without_the_lock(tmp_path: Path, closed_endpoints: list[str]) -> None:
    mark = tmp_path / "mark"
    assert (
        subprocess.run([*OSTRAKA_LOCK, "--endpoints", closed_endpoints[0], "n", "touch", mark], check=False).returncode
        == 1
    )
    assert not mark.exists()


class Terminal:
    """A program that runs in its own terminal."""

    def __init__(self, *words: str) -> None:
        self.process, self.screen = pty.fork()
        if not self.process:
            signal.signal(signal.SIGINT, signal.SIG_DFL)  # The process that runs the tests may ignore it.
            os.execv(words[0], words)
        self.output = b""

    def read_until(self, text: bytes) -> None:
        """Read the output up to this text."""
        while text not in self.output:
            self.output += os.read(self.screen, 4096)
        self.output = self.output.partition(text)[2]

    def type(self, text: bytes) -> None:
        os.write(self.screen, text)

    def end(self) -> int:
        code = os.waitstatus_to_exitcode(os.waitpid(self.process, 0)[1])
        os.close(self.screen)
        return code


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # The threads are those of the tests.
def test_a_command_can_read_from_the_terminal_and_gets_ctrl_c(node: str) -> None:
    terminal = Terminal(
        *OSTRAKA_LOCK, "--endpoints", node, "tty", "sh", "-c", "echo ready; read line; echo got $line; exec cat"
    )
    terminal.read_until(b"ready")
    terminal.type(b"this\n")
    terminal.read_until(b"got this")
    terminal.type(b"\x03")
    assert terminal.end() == 128 + signal.SIGINT


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # The threads are those of the tests.
def test_ctrl_z_stops_the_command_and_fg_continues_it(node: str) -> None:
    terminal = Terminal("/bin/bash", "--norc", "-i")
    terminal.type(
        f"PS1='next? '; {' '.join(OSTRAKA_LOCK)} --endpoints {node} tty sh -c 'echo ready; exec cat'\n".encode()
    )
    terminal.read_until(b"\rready\r\n")
    terminal.type(b"one\n")
    terminal.read_until(b"one\r\none")
    terminal.type(b"\x1a")
    terminal.read_until(b"Stopped")
    terminal.read_until(b"next? ")
    terminal.type(b"fg\n")
    terminal.read_until(b"exec cat'\r\n")
    terminal.type(b"two\n")
    terminal.read_until(b"two\r\ntwo")
    terminal.type(b"\x03")
    terminal.read_until(b"next? ")
    terminal.type(b"exit $?\n")
    assert terminal.end() == 128 + signal.SIGINT
