"""`ostraka doctor` on real clusters: it names each problem and its solution."""

from __future__ import annotations

import json
import socket
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from ostraka import __version__
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.findings import find
from ostraka.api.monitoring import Finding
from ostraka.cli.__main__ import main
from ostraka.client import diagnosis
from ostraka.errors import NotSupported
from ostraka.harness.cluster import HOST, SERVE, Cluster, free_ports
from tests.conftest import size
from tests.process.conftest import STEADY, Start
from tests.process.recorder import until

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    """With the short timeouts of other tests, a busy machine causes elections, which the doctor reports."""
    with Cluster(tmp_path_factory.mktemp("three"), size(3), flags=["--election-timeout=3000"]) as cluster:
        cluster.start()
        yield cluster


def said(capsys: pytest.CaptureFixture[str], *endpoints: str) -> tuple[int, str]:
    code = main(["doctor", "--endpoints", ",".join(endpoints), "--timeout", "5"])
    return code, capsys.readouterr().out


def answering(reply: bytes) -> str:
    """An endpoint that sends this reply to its first caller."""
    listener = socket.create_server((HOST, 0))

    def serve() -> None:
        caller, _ = listener.accept()
        with caller, listener:
            caller.recv(100)
            caller.sendall(reply)

    threading.Thread(target=serve, daemon=True).start()
    return f"{HOST}:{listener.getsockname()[1]}"


@pytest.mark.parametrize("has_reports", [True, False], ids=["ostraka", "as etcd"])
def test_a_healthy_cluster_has_no_problems(three, capsys, monkeypatch, has_reports):
    of_machine = "slow_disk", "overload", "space"
    monkeypatch.setattr(diagnosis, "find", lambda nodes: [each for each in find(nodes) if each.kind not in of_machine])
    if not has_reports:
        monkeypatch.setattr(diagnosis, "list_nodes", Mock(side_effect=NotSupported("unknown service")))
    code, shown = said(capsys, *three.endpoints)
    assert (code, shown.splitlines()[-1]) == (0, "nothing is wrong"), shown
    assert shown.count("follows") == len(three.nodes) - 1 and shown.count("leads") == 1
    closed = f"{HOST}:{free_ports(1)[0]}"
    assert main(["doctor", "-o", "json", "--endpoints", f"{closed},{three.endpoints[0]}"]) == 1
    document = json.loads(capsys.readouterr().out)
    assert [(each["kind"], each["where"]) for each in document["findings"]] == [("endpoint", [closed])]
    assert not document["healthy"] and [each["endpoint"] for each in document["endpoints"]] == [three.endpoints[0]]


@pytest.mark.parametrize(
    ("reply", "what"),
    [
        (b"\x15\x03\x01\x00\x02\x02\x46", "it speaks TLS"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "it speaks HTTP/1.1 only"),
        (b"", "it does not speak HTTP/2"),
    ],
)
def test_a_port_of_another_program_is_reported(capsys: pytest.CaptureFixture[str], reply: bytes, what: str) -> None:
    code, shown = said(capsys, answering(reply))
    assert code == 1 and what in shown and "--listen-client-urls" in shown


def test_an_impossible_host_name_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert "the host name is unknown" in said(capsys, "db..invalid:2379")[1]


@pytest.mark.parametrize("error", [ConnectionRefusedError, TimeoutError, socket.gaierror])
def test_a_silent_endpoint_may_be_that_of_a_removed_member(error, closed_endpoints, capsys, monkeypatch) -> None:
    monkeypatch.setattr(diagnosis, "connect", Mock(side_effect=error))
    assert "if the member was removed, take it out of your endpoints" in said(capsys, closed_endpoints[0])[1]


def test_a_port_for_members_is_reported(three: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert "a port for members, not for clients" in said(capsys, f"{HOST}:{three.nodes[0].address.peer}")[1]
    assert "no server listens there" in said(capsys, f"{HOST}:{free_ports(1)[0]}")[1]


def test_a_missing_quorum_is_reported(start: Start, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = start(3)
    count = len(cluster.nodes)
    first = cluster.nodes[0].endpoint

    def are_named() -> bool:
        main(["member", "list", "--endpoints", first])
        listed = capsys.readouterr().out
        return all(node.name in listed for node in cluster.nodes)

    until(are_named, "each member has said its name", cluster)
    for node in cluster.nodes[1:]:
        node.kill()
    texts = f"only 1 of {count} voting members answer", "are needed, so there is no quorum", "\nn2, n3", "recover`"

    def is_reported() -> bool:
        code, shown = said(capsys, first)
        return code == 1 and all(text in shown for text in texts)

    until(is_reported, "it is known that nobody leads", cluster)


def test_an_endpoint_with_the_wrong_scheme_is_reported(three: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    code, shown = said(capsys, f"https://{three.endpoints[0]}")
    assert code == 1 and "it can't be reached with TLS" in shown and "write http:// before the endpoint" in shown


@pytest.mark.slow
def test_members_of_different_versions_are_reported(
    start: Start, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start(3)
    (tmp_path / "sitecustomize.py").write_text("import ostraka\nostraka.__version__ = '99.9'\n")
    newer = cluster.nodes[0]
    newer.kill()
    newer.launch(["env", f"PYTHONPATH={tmp_path}", *SERVE, *cluster.node_flags(newer), *STEADY])
    cluster.await_ready()
    code, shown = said(capsys, *cluster.endpoints)
    assert code == 1 and f"the nodes run ostraka {__version__} and ostraka 99.9" in shown, shown
    assert "upgrade the older nodes" in shown


def test_a_clone_of_the_only_member_is_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Cluster(tmp_path / "original", 1) as original:
        original.start()
        [node] = original.nodes
        same = f"--initial-cluster={node.name}={node.peer_url}", f"--initial-advertise-peer-urls={node.peer_url}"
        with Cluster(tmp_path / "clone", 1, flags=same) as clone:
            clone.start()
            assert "two databases with one id" in said(capsys, *original.endpoints, *clone.endpoints)[1]
        assert "clone" not in said(capsys, *original.endpoints, *original.endpoints)[1]


@pytest.mark.parametrize(("kinds", "code"), [(["backup_disk"], 0), (["backup_disk", "clock"], 1)])
def test_the_defaults_of_init_are_reported_and_healthy(kinds, code, closed_endpoints, monkeypatch, capsys):
    found = [Finding(FindingKind(kind), "what", "advice") for kind in kinds]
    monkeypatch.setattr("ostraka.cli.commands.admin.doctor.diagnose", lambda *arguments: ({}, found))
    assert main(["doctor", "-o", "json", "--endpoints", closed_endpoints[0]]) == code
    shown = json.loads(capsys.readouterr().out)
    assert shown["healthy"] is (code == 0) and len(shown["findings"]) == len(kinds)
