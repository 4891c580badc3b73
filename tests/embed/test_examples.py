"""The examples continue with their data after `kill -9`, and the programs of the guide run."""

from __future__ import annotations

import runpy
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from fastapi import HTTPException

from ostraka.embed.directory import clients
from tests.embed.readme_service import SERVICE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ostraka_environment")]


@pytest.mark.real("the examples' processes")
def test_the_examples_run_and_survive_a_kill():
    command = [sys.executable, "-m", "tests.embed.example_runs"]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True, timeout=240)


def test_the_service_of_the_readme_keeps_its_bookings_when_its_first_worker_ends(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("ostraka.embed.workers.LOCK_INTERVAL", 1)  # The call comes before the takeover.
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "./default.ostraka")
    Path("app.py").write_text(SERVICE.replace("connect()", "connect(timeout=60)"))

    def start_worker():
        monkeypatch.setattr(clients, "directories", clients._OpenDirectories())  # As in another process.
        return runpy.run_path("app.py")

    first, second = start_worker(), start_worker()
    with closing(first["db"]), closing(second["db"]):
        first["book"](first["Booking"](seat=7, guest="ann"))
        first["db"].close()
        with pytest.raises(HTTPException, match="409"):
            second["book"](second["Booking"](seat=7, guest="bob"))
        assert [each.seat for each in second["find"]("ann")] == [7]
