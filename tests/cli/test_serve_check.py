"""`ostraka serve --check` and `ostraka doctor` report what would stop a node, also after the loss of its disk."""

import re
from contextlib import contextmanager
from pathlib import Path

import google_crc32c
import pytest

from ostraka.backup.restoring import new_directory
from ostraka.cli.__main__ import main
from ostraka.storage.log import hard_state
from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.transport.certificates.revoked_keys import REVOKED_FILE
from ostraka.transport.keys import CLUSTER_KEYS_FILE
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


def test_the_audit_log_may_be_in_a_directory_that_the_start_creates(cluster, tmp_path):
    member = cluster.add(f"--audit-log={tmp_path}/n1/audit")
    check(member, code=0)
    cluster.start()


def test_the_folder_of_init_passes_until_its_certificate_is_damaged(tmp_path, capsys, virtual_time):
    assert main(["init", "127.0.0.1", f"--dir={tmp_path}/cluster"]) == 0
    command = ["serve", f"--config-file={tmp_path}/cluster/n1/ostraka.yaml", "--check"]
    assert main(command) == 0
    for path in (tmp_path / "cluster/n1").rglob("*.key"):
        path.write_text("damaged")
    assert main(command) == 1
    assert "key-file" in capsys.readouterr().err


def files_of(member):
    paths = [
        path
        for folder in member.cluster.directory.iterdir()
        if folder.is_dir()
        for path in (folder, *folder.rglob("*"))
    ]
    return {path: (path.stat().st_mtime_ns, path.stat().st_size, path.stat().st_mode) for path in paths}


def assert_both_refuse(member, text, *flags):
    """The check and the start give the same reason, and neither changes a file."""
    before = files_of(member)
    checked = check(member, *flags, code=None)
    member.start(*flags)
    assert member.process.wait(TIMEOUT) in (1, 2)
    assert text in member.output().splitlines()[-1]
    assert text in checked and "are usable" not in checked
    assert files_of(member) == before, text


@contextmanager
def replaced(file, content):
    """`content`: None for a missing file."""
    original = file.read_bytes() if file.exists() else None

    def write(data):
        file.unlink(missing_ok=True)
        if data is not None:
            file.write_bytes(data)

    write(content)
    yield
    write(original)


def with_checksum(text, label=b"crc32c "):
    return text + label + b"%08x\n" % google_crc32c.value(text)


@pytest.mark.medium
def test_the_check_refuses_what_the_start_refuses(cluster, tmp_path):
    [member] = cluster.found(1, "--consensus=raft", f"--wal-dir={tmp_path}/wal")
    member.stop()
    [other] = cluster.found(1, "--consensus=raft", f"--wal-dir={tmp_path}/other-wal")
    other.stop()
    empty = cluster.add()
    (file := tmp_path / "file").write_text("no key")
    (tmp_path / "etcd/member/snap").mkdir(parents=True)
    (tmp_path / "etcd/table").mkdir()
    tls = ["--listen-client-urls=https://127.0.0.1:1", f"--cert-file={file}", f"--key-file={file}"]
    peer_tls = ["--listen-peer-urls=https://127.0.0.1:1", f"--peer-cert-file={file}", f"--peer-key-file={file}"]
    for node, text, *flags in [
        (member, "--election-timeout", "--election-timeout=1"),
        (member, "began with the token", "--initial-cluster-token=other"),
        (member, "holds the log of consensus raft", "--consensus=multipaxos"),
        (member, "belongs to member", f"--data-dir={other.data}", f"--wal-dir={tmp_path}/other-wal"),
        (member, "is not in", f"--wal-dir={tmp_path}/unmounted"),
        (member, "is not in", "--wal-dir="),
        (member, "other-wal belongs to cluster", f"--wal-dir={tmp_path}/other-wal"),
        (member, "--audit-log", f"--audit-log={tmp_path}/missing/audit"),
        (member, "--log-outputs", f"--log-outputs={tmp_path}/missing/log"),
        (member, "--key-file", *tls),
        (member, "--peer-key-file", *peer_tls),
        (member, "--auth-token", f"--auth-token=jwt,priv-key={file},sign-method=RS256"),
        (member, "another scheme", "--listen-client-urls=https://0.0.0.0:1,http://127.0.0.1:1", "--auto-tls"),
        (member, "--process-peer-port", "--processes=3", "--process-peer-port=65535"),
        (empty, "--data-dir", f"--data-dir={file}/data"),
        (empty, "--wal-dir", f"--wal-dir={file}/wal"),
        (empty, "has a log, but", f"--wal-dir={tmp_path}/wal"),
        (empty, "names nobody but this member", "--initial-cluster-state=existing"),
        (empty, "missing.crt", f"--join=https://{member.endpoint}", "--join-cert=missing.crt"),
        (empty, "and earlier data", f"--data-dir={tmp_path}/etcd"),
    ]:
        assert_both_refuse(node, text, *flags)
    for name, content, text in [
        ("identity", None, "identity is missing"),
        (new_directory._UNFINISHED, b"", "is incomplete"),
        ("birth", b"damaged", "missing or damaged"),
        ("removed", b"it was removed\n", "never comes back"),
        ("hard-state", with_checksum(hard_state._HEAD + b"99\n", b""), "has format 99"),
        ("log-end", with_checksum(b"ostraka log-end 99\n"), "has format 99"),
    ]:
        with replaced(member.data / name, content):
            assert_both_refuse(member, text)
    with replaced(member.data / "table/MANIFEST-9", b""), replaced(member.data / "table" / f"{SQLITE_FILE}-9", b""):
        assert_both_refuse(member, "both RocksDB and SQLite")
    with replaced(member.data / "removed", b"it was removed\n"):
        assert_both_refuse(member, "would bootstrap an empty cluster", "--auto-join", "--rejoin-id=new")
    with replaced(tmp_path / REVOKED_FILE, b""):
        assert_both_refuse(member, "is damaged", f"--trusted-ca-file={file}", tls[0], "--auto-tls")
    cluster.start(member)


@pytest.mark.medium
def test_the_check_refuses_the_keys_that_the_start_refuses(cluster, tmp_path):
    for folder in ("keys", "other"):
        cluster.run("keys", "init", tmp_path / folder, "n1")
    member = cluster.add("--consensus=pbft", f"--node-key={tmp_path}/keys/n1.key")
    member.flags.append(f"--cluster-keys={tmp_path}/keys/{CLUSTER_KEYS_FILE}")
    assert_both_refuse(member, "is of nobody", f"--node-key={tmp_path}/other/n1.key")
    keys = tmp_path / "keys" / CLUSTER_KEYS_FILE
    with replaced(keys, keys.read_bytes() + b"cluster=ledger\nrestored=1f\n"):
        assert_both_refuse(member, "bootstraps a cluster from a backup")
    cluster.start()
    member.stop()
    assert_both_refuse(member, "with another key", f"--node-key={tmp_path}/other/n1.key")
    (member.data / "removed").write_text("one member says so\n")
    before = files_of(member)
    assert "has its data" in check(member, code=0) and files_of(member) == before


@pytest.mark.medium
def test_a_check_beside_a_running_member_changes_nothing(cluster, tmp_path):
    [member] = cluster.found(1)
    cluster.client().put("key", "value")
    assert "has its data" in check(member, code=0)
    assert "has its data" in check(member, f"--wal-dir={tmp_path}/later", code=0) and not (tmp_path / "later").exists()
    assert "began with the token" in check(member, "--initial-cluster-token=other", code=1)
    assert "--backup-dir can't be used" in check(member, f"--backup-dir={member.log}/saved", code=1)
    assert cluster.client().get("key").value == b"value"


def test_the_guide_checks_with_the_settings_of_the_systemd_unit():
    root = Path(__file__).parents[2]
    unit = (root / "deploy/ostraka.service").read_text().replace("%S", "/var/lib")
    needed = re.findall(r"^(?:Environment|User|DynamicUser|StateDirectory|ReadWritePaths)\w*=.*", unit, re.MULTILINE)
    assert sorted(re.findall(r"-p (\S+)", (root / "docs/operate/upgrades.md").read_text())) == sorted(needed)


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
