"""`ostraka serve` as a user sees it: help, errors for wrong flags, and signals."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ostraka import is_compiled
from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.server.process.main import stop_signals
from tests.process.conftest import Start
from tests.process.recorder import until

pytestmark = pytest.mark.medium


def serve(*flags: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*SERVE, *flags], capture_output=True, text=True, timeout=60, cwd=cwd, check=False)


def test_help_names_the_flags(tmp_path: Path) -> None:
    done = serve("--help", cwd=tmp_path)
    assert done.returncode == 0 and done.stderr == ""
    for flag in ("--name", "--data-dir", "--initial-cluster", "--listen-client-urls"):
        assert flag in done.stdout
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        (["--data-dirr", "x"], "--data-dirr; did you mean --data-dir"),
        (["--cert-file", "x"], "--cert-file is given without --key-file"),
        (["--election-timeout", "soon"], "invalid value"),
        (["--name", "me", "--initial-cluster", "you=http://localhost:2380"], '"me"'),
    ],
)
def test_errors_name_the_wrong_flag(tmp_path: Path, flags: list[str], said: str) -> None:
    done = serve(*flags, cwd=tmp_path)
    assert done.returncode == 2 and said in done.stderr and "Traceback" not in done.stderr, done.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_the_server_refuses_to_run_without_asserts(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-O", *SERVE[1:]], capture_output=True, text=True, timeout=60, cwd=tmp_path, check=False
    )
    assert done.returncode == 2 and "without -O" in done.stderr, done.stderr


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_the_server_reports_that_it_is_ready_and_stops_on_a_signal(start: Start, number: signal.Signals) -> None:
    node = start(1).nodes[0]
    ready = f"ready to serve client requests on {node.client_url}"
    until(lambda: ready in node.output(), "it says that it is ready")
    node.signal(number)
    assert node.process is not None and node.process.wait(20) == 0, node.output()
    assert "Traceback" not in node.output(), node.output()


def test_sighup_stays_ignored_under_nohup() -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        assert stop_signals() == [signal.SIGTERM, signal.SIGINT]
    finally:
        signal.signal(signal.SIGHUP, before)


def test_sighup_stays_ignored_in_the_first_process_of_a_container(monkeypatch) -> None:
    monkeypatch.setattr("os.getpid", lambda: 1)
    assert stop_signals() == [signal.SIGTERM, signal.SIGINT]


def test_the_status_and_the_log_name_the_build_of_the_server(tmp_path: Path, capsys) -> None:
    build = "compiled" if is_compiled() else "uncompiled"
    with Cluster(tmp_path, 1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        assert main(["status", "--endpoints", node.client_url]) == 0
        assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()] == ["build", build]
        assert main(["status", "--endpoints", node.client_url, "-o", "json"]) == 0
        assert [each["build"] for each in json.loads(capsys.readouterr().out)] == [build]
        until(lambda: f", {build} build," in node.output(), "its log names the build")
        until(lambda: "the dashboard is at" in node.output(), "its first lines are written")
        assert ("install the compiled wheel" in node.output()) == (not is_compiled())
