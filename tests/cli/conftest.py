"""Fixtures: a running one-node cluster, and functions that run `ostraka` commands with and without a server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from ostraka.cli import request
from ostraka.cli.__main__ import main
from ostraka.cli.options import DEFAULT_TIMEOUT
from ostraka.harness.cluster import SERVE, Cluster
from tests.virtual_by_default import is_real

FLAGS = ("--log-level", "warn", "--max-txn-ops", "5")
Run = Callable[..., tuple[int, str]]


@contextmanager
def running_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("one"), 1, command=SERVE, flags=FLAGS) as cluster:
        cluster.start()
        yield cluster.nodes[0].endpoint


@pytest.fixture(scope="module")
def real_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running_node(tmp_path_factory) as endpoint:
        yield endpoint


@pytest.fixture
def node(request: pytest.FixtureRequest, virtual_time: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of a running one-node cluster. The real tests of a file share one."""
    if is_real(request.node):
        yield request.getfixturevalue("real_node")
    else:
        with running_node(tmp_path_factory) as endpoint:
            yield endpoint


@pytest.fixture
def run(node: str, capsys: pytest.CaptureFixture[str]) -> Run:
    """Runs a command, and returns its exit code and output. All keys are deleted before the test."""

    def command(*words: str) -> tuple[int, str]:
        position = 2 if words[0] in ("bench", "keyspace", "lease", "role", "snapshot", "user") else 1
        code = main([*words[:position], "--endpoints", node, *words[position:]])
        shown = capsys.readouterr()
        return code, shown.out + shown.err

    assert command("del", "--prefix", "", "--yes")[0] == 0
    return command


@pytest.fixture
def unreachable(closed_endpoints: list[str], monkeypatch: pytest.MonkeyPatch) -> str:
    """An endpoint without a server. Commands try only once to connect."""
    monkeypatch.setattr(request, "RECONNECT_PAUSE", 2 * DEFAULT_TIMEOUT)
    return closed_endpoints[0]
