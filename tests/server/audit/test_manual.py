"""The steps of docs/reference/audit-log.md, on whole nodes."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress

import pytest

import ostraka
from ostraka.cli.serve.command import configure
from ostraka.client import Client
from ostraka.server.audit.lines import Line
from ostraka.server.audit.log import REPORT_TIME
from tests.server.audit.recipes import PAGE, by_key, by_lease, by_revision, needs_jq
from tests.timeouts import WHILE_STARTING
from tests.virtual.cluster import until, virtual_cluster


def lines(path):
    return [json.loads(each) for each in path.read_text().splitlines()]


@pytest.mark.slow
@needs_jq
def test_the_manual_finds_who_has_changed_or_deleted_a_key(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--bcrypt-cost=4", f"--audit-log={tmp_path}/audit-n1.log")
        data_node = cluster.join(f"--audit-log={tmp_path}/audit-n2.log")
        for user in ("root", "ann", "bob"):
            cluster.run("user", "add", f"{user}:p")
            cluster.run("user", "grant-role", user, "root")
        cluster.run("auth", "enable")

        def run(user, command):
            return cluster.run(*command.split(), f"--user={user}:p", f"--endpoints={data_node.endpoint}")

        run("ann", "put /config/mode wrong")
        changed = json.loads(run("root", "get /config/mode -o json"))["kvs"][0]["mod_revision"]
        run("bob", "del /config/ --prefix")
        watched = run("root", f"watch /config/mode --rev {int(changed) + 1} --count 1 -o json")
        [deleted] = re.findall(r'"mod_revision": "(\d+)"', watched)
        for key, ttl in (("revoked", 9000), ("expired", 5)):
            lease = run("ann", f"lease grant {ttl}").split()[1]
            run("ann", f"put {key} 1 --lease {lease}")
            if key == "revoked":
                run("bob", f"lease revoke {lease}")
            until(lambda key=key: not run("root", f"get {key}").strip())
        run("bob", f"snapshot save {tmp_path}/backup.db")
        for node in reversed(cluster.nodes):
            assert node.stop() == 0

    def users(found, field):
        assert {each["address"] for each in found} == {"192.0.2.254"}  # Not that of the data node.
        return [(each["user"], each[field]) for each in found]

    def end_of(key):
        [last] = by_key(tmp_path, key)
        return users(by_lease(tmp_path, last["lease"]), "method")

    assert users(by_key(tmp_path, "/config/mode"), "op") == [("ann", "put"), ("bob", "delete")]
    assert users(by_revision(tmp_path, changed), "method") == [("ann", "KV/Put")]
    assert users(by_revision(tmp_path, deleted), "method") == [("bob", "KV/DeleteRange")]
    assert end_of("revoked") == [("ann", "Lease/LeaseGrant"), ("bob", "Lease/LeaseRevoke")]
    assert end_of("expired") == [("ann", "Lease/LeaseGrant")]
    downloads = [each for each in lines(tmp_path / "audit-n1.log") if each["method"] == "Maintenance/Snapshot"]
    assert users(downloads, "outcome") == [("bob", "executed")]


@pytest.mark.medium
@pytest.mark.skipif(not shutil.which("logrotate"), reason="logrotate is not installed")
@needs_jq
def test_logrotate_accepts_an_idle_node_and_the_search_finds_its_files(tmp_path):
    [stanza] = re.findall(r"(?s)```text\n(/var/log.*?)```", PAGE)
    (tmp_path / "stanza").write_text(stanza.replace("/var/log/ostraka", str(tmp_path)))
    for day in range(4):
        if day != 2:
            line = {"user": str(day), "revision": day, "keyspace": "default", "keys": [{"op": "put", "key": "a"}]}
            (tmp_path / "audit.log").write_text(json.dumps(line) + "\n")
        subprocess.run(["logrotate", "--force", "--state=state", "stanza"], cwd=tmp_path, check=True)
    assert list(tmp_path.glob("*.gz")) and [each["user"] for each in by_key(tmp_path, "a")] == ["0", "1", "3"]


@pytest.mark.medium
def test_doctor_reports_a_node_without_the_setting_and_accepts_the_report_of_an_older_release(tmp_path):
    def different_settings():
        time.sleep(3)
        findings = json.loads(cluster.run("doctor", "-o", "json", code=None))["findings"]
        return [each["what"] for each in findings if each["kind"] == "settings"]

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, f"--audit-log={tmp_path}/one.log")
        cluster.join(f"--audit-log={tmp_path}/another.log")
        without = cluster.join()
        assert different_settings() == ["--audit-log differs: not set on n3; set on n1, n2"]
        del without.server.node.monitor._settings[0]["audit-log"]  # Older releases don't report it.
        assert different_settings() == []


def test_the_manual_has_each_field():
    cells = re.findall(r"(?m)^\| (`.*?) \|", PAGE)
    assert sorted(re.findall(r"\w+", " ".join(cells))) == sorted([*Line.__struct_fields__, "dropped"])


@pytest.mark.slow
def test_doctor_reports_a_full_and_a_hung_disk_and_the_member_goes_on(tmp_path, monkeypatch):
    def write(descriptor, data, write=os.write):
        if data.startswith(b'{"time"') and state == "full":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        while data.startswith(b'{"time"') and state == "hung":
            time.sleep(1)
        return write(descriptor, data)

    def finding():
        findings = json.loads(cluster.run("doctor", "-o", "json", code=None))["findings"]
        time.sleep(1)
        return " ".join(each["what"] for each in findings if each["kind"] == "audit_log")

    state, path = "full", tmp_path / "audit.log"
    monkeypatch.setattr(os, "write", write)
    monkeypatch.setattr("ostraka.server.audit.log.REPORT_TIME", REPORT_TIME // 30)
    with virtual_cluster(tmp_path) as cluster:
        [node] = cluster.found(1, f"--audit-log={path}")
        for _ in range(3):
            cluster.run("put", "a", "1")  # It has two lines: one for its session, and one for the write.
        until(lambda: "lines are dropped: No space left" in finding())
        state = "repaired"
        until(lambda: "has lately dropped lines" in finding())
        assert [each["dropped"] for each in lines(path)] == [6] == [node.server.member.audit.dropped]
        until(lambda: not finding())
        state = "hung"
        cluster.run("put", "a", "2")
        until(lambda: "hangs" in finding())
        cluster.run("put", "a", "3")
        assert node.stop() == 0 and "may lack its last 4 lines" in node.output()


@pytest.mark.slow
@pytest.mark.real("a stalled pipe of a real process")
def test_a_member_serves_and_stops_although_both_logs_share_a_full_pipe(tmp_path, monkeypatch):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while os.write(writer, b"x"):
            pass
    os.set_blocking(writer, True)
    monkeypatch.chdir(tmp_path)
    urls = [f"--{kind}-client-urls=unix://client:1" for kind in ("listen", "advertise")]
    urls += [f"--{kind}-peer-urls=unix://peer:1" for kind in ("listen", "initial-advertise")]
    command = [sys.executable, "-m", "ostraka.cli", "serve", "--audit-log=-", *urls]
    with open(reader), open(writer, "w"), subprocess.Popen(command, stdout=writer, stderr=writer) as server:
        try:
            with Client("unix://client:1", timeout=WHILE_STARTING) as client:
                until(lambda: client.put("a", "1"), WHILE_STARTING)
            server.terminate()
            assert server.wait(WHILE_STARTING) == 0
        finally:
            server.kill()


def test_the_setting_has_a_flag_a_variable_and_a_key(tmp_path):
    (tmp_path / "ostraka.yaml").write_text('audit-log: "-"')
    assert configure([], {})[0].audit_log is None
    for words, variables in (
        (["--audit-log", "-"], {}),
        ([], {"OSTRAKA_AUDIT_LOG": "-"}),
        ([f"--config-file={tmp_path}/ostraka.yaml"], {}),
    ):
        assert str(configure(words, variables)[0].audit_log) == "-"


@pytest.mark.medium
async def test_an_embedded_node_lists_the_writes_of_its_program(tmp_path):
    async with ostraka.Node(data_dir=tmp_path / "data", audit_log=str(tmp_path / "audit.log")) as node:
        await node.client().put("a", "1")
    [line] = [each for each in lines(tmp_path / "audit.log") if each["keys"]]
    assert (line["address"], line["outcome"], line["keys"]) == ("local", "executed", [{"op": "put", "key": "a"}])
