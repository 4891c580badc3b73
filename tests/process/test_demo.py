"""`ostraka demo` as a new user runs it: it shows what it announces, and leaves no process and no file."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import re
import select
import shutil
import signal
import socket
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import psutil
import pytest

from ostraka.cli.demo.command import main
from ostraka.harness.cluster import ADDRESSES, SERVE, Address, choose_addresses
from tests.labs.raft.variants import SOLUTION
from tests.process.recorder import until

pytestmark = pytest.mark.slow


DEMO = (*SERVE[:-1], "demo")
WITHIN = 40.0  # Seconds. The limit for the tour on an idle machine.


def processes_of(directory: Path) -> list[str]:
    """The processes whose command names this directory."""
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            words = process.cmdline()
            if any(str(directory) in word for word in words):
                found.append(" ".join(words))
    return found


@pytest.fixture
def temporary(tmp_path: Path) -> Iterator[Path]:
    """The directory for the demo's temporary files. Afterwards neither files nor processes may be left."""
    directory = tmp_path / "temporary"
    directory.mkdir()
    yield directory
    assert not processes_of(directory)
    assert not list(directory.iterdir())


def begin(temporary: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*DEMO, *arguments],
        env={**os.environ, "PATH": os.defpath, "TMPDIR": str(temporary)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def finish(demo: subprocess.Popen[str]) -> tuple[str, str]:
    """The output and the error output of the demo after it has ended."""
    try:
        return demo.communicate()
    finally:
        if demo.poll() is None:
            demo.terminate()
            demo.wait(30)


def read_until(demo: subprocess.Popen[str], text: str) -> str:
    """The output up to the line with this text."""
    assert demo.stdout is not None
    lines = []
    for line in demo.stdout:
        lines.append(line)
        if text in line:
            return "".join(lines)
    raise AssertionError(f"no line with {text!r} in:\n{''.join(lines)}{demo.communicate()[1]}")


def test_the_tour_shows_all_its_steps(temporary: Path) -> None:
    began = time.monotonic()
    demo = begin(temporary)
    output, complaints = finish(demo)
    took = time.monotonic() - began
    assert demo.returncode == 0, output + complaints
    assert complaints == "" and "\x1b" not in output
    for text in ("etcdctl --endpoints=", "the leader of term", "leads term", "Restarted", "Nothing is left behind."):
        assert text in output, output
    assert output.count("is lost or doubled") == 2 and "follower" in output, output
    frozen = output.partition("kill -STOP")[2]
    assert re.search(r"(?s)leads term.*interrupted for \d+\.\d s.*kill -CONT.*caught up.*lost or doubled", frozen), (
        output
    )
    if took > WITHIN:
        pytest.skip(f"all steps are right, but took {took:.1f} s; an idle machine needs at most {WITHIN:.0f} s")


def test_a_port_is_refused_if_no_dashboard_would_be_served(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--port=8000"]) == 1 and "needs a terminal" in capsys.readouterr().err


def test_the_demo_names_commands_that_work_without_an_active_environment(temporary: Path) -> None:
    demo = begin(temporary)
    command = read_until(demo, " get --endpoints=").splitlines()[-1].split()
    found = subprocess.run(command, env={"PATH": os.defpath}, capture_output=True, text=True, check=False)
    demo.terminate()
    finish(demo)
    assert found.returncode == 0, found.stderr


def test_the_demo_runs_the_raft_of_the_lesson(temporary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(SOLUTION, tmp_path / "my_raft.py")
    monkeypatch.chdir(tmp_path)
    demo = begin(temporary, "--consensus", "my_raft:ENGINE")
    read_until(demo, "Ready.")
    try:
        until(  # The tour may have killed the leader already. Then it restarts it.
            lambda: ["--consensus my_raft:ENGINE" in server for server in processes_of(temporary)] == [True] * 3,
            "three servers run this engine",
        )
    finally:
        demo.terminate()
        finish(demo)


@pytest.mark.parametrize("name", ["rafty", "no_such_module:ENGINE"])
def test_an_unknown_engine_is_refused(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--consensus", name])
    assert name in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "number"),
    [
        ("Starting", signal.SIGTERM),
        ("callers put and get", signal.SIGINT),
        ("kill -9", signal.SIGHUP),
        ("kill -STOP", signal.SIGINT),
    ],
)
def test_an_interrupted_tour_cleans_up(temporary: Path, line: str, number: signal.Signals) -> None:
    demo = begin(temporary)
    before = read_until(demo, line)
    demo.send_signal(number)
    demo.send_signal(number)  # The user interrupts the tour.
    output, complaints = finish(demo)
    assert demo.returncode == 128 + number, before + output + complaints
    assert complaints == "" and "Nothing is left behind." in output


def test_a_terminal_shows_a_live_table(temporary: Path) -> None:
    ours, theirs = pty.openpty()
    try:
        resize(theirs, 24, 90)
        environment = {**os.environ, "TMPDIR": str(temporary), "TERM": "xterm"}
        demo = subprocess.Popen([*DEMO], stdin=theirs, stdout=theirs, stderr=theirs, env=environment)
        try:
            seen = see(demo, ours, b"leader")
            resize(theirs, 6, 30)
            demo.send_signal(signal.SIGWINCH)
            seen += see(demo, ours, b"\x1b[2K")
            demo.send_signal(signal.SIGINT)
            seen += see(demo, ours, b"Nothing is left behind.")
            assert demo.wait(30) == 128 + signal.SIGINT, seen.decode()
        finally:
            if demo.poll() is None:
                demo.terminate()
                demo.wait(30)
        assert seen.rindex(b"\x1b[?25h") > seen.rindex(b"\x1b[?25l"), "the cursor must be visible again"
        assert b"Traceback" not in seen, seen.decode()
        assert b"/ui/" in seen, "the demo prints the URL of its dashboard"
    finally:
        os.close(ours)
        os.close(theirs)


def resize(terminal: int, rows: int, columns: int) -> None:
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


def see(demo: subprocess.Popen[bytes], terminal: int, text: bytes) -> bytes:
    """The output of the terminal up to this text."""
    seen = b""
    give_up = time.monotonic() + 60
    while text not in seen:
        over = demo.poll() is not None or time.monotonic() > give_up
        if select.select([terminal], [], [], 0.5)[0]:
            seen += os.read(terminal, 1 << 16)
        else:
            assert not over, f"{text!r} did not come: {seen.decode(errors='replace')}"
    return seen


def saved_cluster(directory: Path, count: int = 1) -> list[Address]:
    """A data directory like the one that the demo keeps on request."""
    addresses = choose_addresses(count)
    directory.mkdir()
    (directory / ADDRESSES).write_bytes(msgspec.json.encode(addresses))
    return addresses


def test_data_are_kept_on_request(temporary: Path, tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    demo = begin(temporary, "--nodes", "1", "--data-dir", str(kept))
    read_until(demo, "kill -9")
    demo.send_signal(signal.SIGINT)
    output, complaints = finish(demo)
    assert demo.returncode == 130 and f"The data are in {kept}" in output, output + complaints
    demo = begin(temporary, "--nodes", "1", "--data-dir", str(kept))
    output, complaints = finish(demo)
    assert demo.returncode == 0 and "is lost or doubled" in output, output + complaints
    assert not processes_of(kept)
    demo = begin(temporary, "--nodes", "3", "--data-dir", str(kept))
    output, complaints = finish(demo)
    assert demo.returncode == 1 and "has a cluster of 1 nodes" in complaints, output + complaints
    assert not processes_of(kept)


def test_a_port_in_use_is_reported(temporary: Path, tmp_path: Path) -> None:
    address = saved_cluster(tmp_path / "kept")[0]
    with socket.create_server(("127.0.0.1", address.client)):
        demo = begin(temporary, "--nodes", "1", "--data-dir", str(tmp_path / "kept"))
        output, complaints = finish(demo)
    assert demo.returncode == 1 and "another process uses the port" in complaints, output + complaints
    assert str(address.client) in complaints and "Traceback" not in complaints


def test_a_node_that_fails_at_its_start_is_reported(temporary: Path, tmp_path: Path) -> None:
    saved_cluster(tmp_path / "kept", 3)
    (tmp_path / "kept" / "n2").mkdir()
    (tmp_path / "kept" / "n2" / "identity").write_bytes(b"not ours")
    demo = begin(temporary, "--data-dir", str(tmp_path / "kept"))
    output, complaints = finish(demo)
    assert demo.returncode == 1, output + complaints
    assert "n2 ended with code 1" in complaints and "identity, offset 0: damaged" in complaints, complaints
    assert not processes_of(tmp_path / "kept")


@pytest.mark.parametrize("arguments", [["--nodes", "0"], ["--nodes", "many"], ["--fast"]])
def test_wrong_arguments_are_refused(temporary: Path, arguments: list[str]) -> None:
    demo = begin(temporary, *arguments)
    _, complaints = finish(demo)
    assert demo.returncode == 2 and "usage: ostraka demo" in complaints
