"""Tests of sweeps on Ray and Dask clusters. Their output must be the same as on this machine."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from distributed import LocalCluster

from ostraka.cli.__main__ import main

pytestmark = [pytest.mark.slow, pytest.mark.real("the workers of Dask and Ray")]


SWEEP = ("simulate", "--seeds", "5", "--nodes", "1", "--minutes", "0.002", "--counters")


@pytest.fixture
def expected(capsys: pytest.CaptureFixture[str]) -> str:
    assert main([*SWEEP, "--jobs", "1"]) == 0
    return capsys.readouterr().out


@pytest.mark.filterwarnings("ignore")  # Ray and Dask cause these warnings.
def test_a_sweep_on_dask_has_the_same_output_as_a_local_one(expected: str, capsys: pytest.CaptureFixture[str]) -> None:
    with LocalCluster(n_workers=1, threads_per_worker=1, processes=False, dashboard_address=None) as cluster:
        assert main([*SWEEP, "--on", f"dask={cluster.scheduler_address}"]) == 0
    assert capsys.readouterr().out == expected


@pytest.fixture
def ray_head(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a running Ray cluster. Only `make soak` installs Ray, because it is very large."""
    pytest.importorskip("ray")
    monkeypatch.setenv("RAY_AUTH_TOKEN", "of this test")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    where = ["--node-ip-address=127.0.0.1", f"--port={port}", "--num-cpus=1", "--include-dashboard=false"]
    ray = Path(sys.executable).parent / "ray"
    head = subprocess.Popen([ray, "start", "--head", "--block", "--disable-usage-stats", *where])
    try:
        yield f"ray=127.0.0.1:{port}"
    finally:
        head.terminate()
        head.wait(60)


@pytest.mark.filterwarnings("ignore")
def test_a_sweep_on_ray_has_the_same_output_as_a_local_one(
    expected: str, ray_head: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([*SWEEP, "--on", ray_head]) == 0
    assert capsys.readouterr().out == expected


def test_an_unknown_kind_of_cluster_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*SWEEP, "--on", "spark"]) == 2
    assert "--on knows ray and dask, not 'spark'" in capsys.readouterr().err
