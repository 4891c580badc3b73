"""`ostraka doctor` on real clusters: it names each problem and its solution."""

from __future__ import annotations

import socket
import threading
from pathlib import Path

import pytest

from ostraka import __version__
from ostraka.api import etcd
from ostraka.api.monitoring import Health, NodeStatus
from ostraka.cli.__main__ import main
from ostraka.cli.commands.admin import doctor
from ostraka.client import diagnosis
from ostraka.harness.cluster import HOST, SERVE, Cluster, free_ports
from tests.process.conftest import FAST, Start
from tests.process.recorder import until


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


def test_a_healthy_cluster_has_no_problems(
    three: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnosis, "MAX_FSYNC_DURATION", 100.0)  # The disk of this machine may be slow.
    monkeypatch.setattr(diagnosis, "MAX_LOOP_DELAY", 100.0)
    monkeypatch.setattr(doctor, "speed_findings", lambda nodes: [])
    code, shown = said(capsys, *three.endpoints)
    assert (code, shown.splitlines()[-1]) == (0, "nothing is wrong"), shown
    assert shown.count("follows") == len(three.nodes) - 1 and shown.count("leads") == 1


def test_present_problems_are_reported_whatever_the_past_was(
    three: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After days of fast syncs, the histograms of a member hide a disk that has become slow."""
    nodes = [NodeStatus("1", "ada", health=Health(has_slow_disk=True, is_overloaded=True))]
    monkeypatch.setattr(doctor, "list_nodes", lambda client: nodes)
    code, shown = said(capsys, three.endpoints[0])
    assert code == 1 and "ada: slow disk" in shown and "ada: overload" in shown


def test_a_slow_disk_and_a_wrong_clock_are_reported(
    three: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnosis, "MAX_FSYNC_DURATION", 0.0)
    monkeypatch.setattr(diagnosis, "MAX_CLOCK_SKEW", -1.0)
    code, shown = said(capsys, three.endpoints[0])
    assert code == 1 and "slow disk: one sync in a hundred takes over" in shown and "NTP" in shown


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
    until(lambda: "knows no leader" in said(capsys, first)[1], "it is known that nobody leads", cluster)
    code, shown = said(capsys, first)
    assert code == 1 and f"{count - 1} of {count} voting members don't answer: n" in shown
    assert "n2 (" in shown and "n3 (" in shown and f"{count // 2 + 1} are needed, so there is no quorum" in shown


@pytest.mark.parametrize(("may_lie", "needed"), [(0, 4), (2, 5)])
def test_the_quorum_is_larger_with_pbft(monkeypatch: pytest.MonkeyPatch, may_lie: int, needed: int) -> None:
    there = {f"http://a:{port}" for port in range(1, needed)}
    monkeypatch.setattr(diagnosis, "answers", lambda url, timeout: url in there)
    monkeypatch.setattr(diagnosis, "fetch", lambda *_: f"ostraka_members_that_may_lie {may_lie}.0\n")
    everyone = [etcd.Member(ID=port, name=f"n{port}", clientURLs=[f"http://a:{port}"]) for port in range(1, 8)]
    one = diagnosis.Examined("a:1", etcd.StatusResponse(), etcd.MemberListResponse(members=everyone))
    [missing] = diagnosis.cluster_findings([one], 1.0)
    assert f"{needed} are needed, so there is no quorum" in missing.what
    there.add("http://a:7")
    [missing] = diagnosis.cluster_findings([one], 1.0)
    assert "no quorum" not in missing.what


def test_an_endpoint_with_the_wrong_scheme_is_reported(three: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    code, shown = said(capsys, f"https://{three.endpoints[0]}")
    assert code == 1 and "it can't be reached with TLS" in shown and "write http:// before the endpoint" in shown


def test_members_of_different_versions_are_reported(
    start: Start, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = start(3)
    (tmp_path / "sitecustomize.py").write_text("import ostraka\nostraka.__version__ = '99.9'\n")
    newer = cluster.nodes[0]
    newer.kill()
    newer.launch(["env", f"PYTHONPATH={tmp_path}", *SERVE, *cluster.node_flags(newer), *FAST])
    cluster.await_ready()
    code, shown = said(capsys, *cluster.endpoints)
    assert code == 1 and f"its members run ostraka {__version__} and ostraka 99.9" in shown, shown
    assert "upgrade the older members" in shown


def test_a_clone_of_the_only_member_is_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Cluster(tmp_path / "original", 1) as original:
        original.start()
        [node] = original.nodes
        same = f"--initial-cluster={node.name}={node.peer_url}", f"--initial-advertise-peer-urls={node.peer_url}"
        with Cluster(tmp_path / "clone", 1, flags=same) as clone:
            clone.start()
            assert "two databases with one id" in said(capsys, *original.endpoints, *clone.endpoints)[1]
        assert "clone" not in said(capsys, *original.endpoints, *original.endpoints)[1]
