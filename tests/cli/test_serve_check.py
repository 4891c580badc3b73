"""`ostraka serve --check` and `ostraka doctor` report what would stop a node, also after the loss of its disk."""

import pytest

from ostraka.cli.__main__ import main
from tests.virtual.cluster import TIMEOUT, until, virtual_cluster


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as running:
        yield running


def check(member, *flags, code):
    return member.cluster.run("serve", "--check", *member.flags, *flags, code=code)


def test_a_check_creates_nothing(cluster, tmp_path):
    places = [f"--{flag}={tmp_path}/{flag}" for flag in ("wal-dir", "backup-dir", "audit-log", "log-outputs")]
    tls = ["--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:2380"]
    assert "has no data yet" in check(cluster.add(*places, *tls), code=0)
    assert [path.name for path in tmp_path.iterdir() if not path.name.startswith("command-")] == []


def test_the_folder_of_init_passes_until_its_certificate_is_damaged(tmp_path, capsys, virtual_time):
    assert main(["init", "127.0.0.1", f"--dir={tmp_path}/cluster"]) == 0
    command = ["serve", f"--config-file={tmp_path}/cluster/n1/ostraka.yaml", "--check"]
    assert main(command) == 0
    for path in (tmp_path / "cluster/n1").rglob("*.key"):
        path.write_text("damaged")
    assert main(command) == 1
    assert "key-file" in capsys.readouterr().err


@pytest.mark.medium
def test_a_check_beside_a_running_member_refuses_what_its_restart_refuses(cluster, tmp_path):
    [member] = cluster.found(1)
    cluster.client().put("key", "value")
    assert "has its data" in check(member, code=0)
    mistakes = {
        "--election-timeout=1": (2, "--election-timeout"),
        "--initial-cluster-token=other": (1, "began with the token"),
        "--consensus=multipaxos": (1, "holds the log of consensus raft"),
        f"--audit-log={tmp_path}/missing/audit": (1, "--audit-log"),
    }
    for flag, (code, text) in mistakes.items():
        assert text in check(member, flag, code=code)
    assert "--backup-dir can't be used" in check(member, f"--backup-dir={member.log}/saved", code=1)
    assert cluster.client().get("key").value == b"value"
    member.stop()
    for flag, (code, text) in mistakes.items():
        member.start(flag)
        assert member.process.wait(TIMEOUT) == code and text in member.output().splitlines()[-1]


@pytest.mark.medium
def test_a_setting_that_would_stop_an_empty_member_is_reported_before_the_loss(cluster):
    [member] = cluster.found(1)
    member.stop()
    member.flags += ["--backup-dir", ""]
    cluster.start()
    reason = "--backup-dir has no value"
    assert reason in check(member, code=1)
    until(lambda: reason in cluster.run("doctor", code=None))
    member.lose_disk()
    member.start()
    assert member.process.wait(TIMEOUT) == 2 and reason in member.output().splitlines()[-1]
