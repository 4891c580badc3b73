"""The commands of docs/operate/control-plane.md, with a real kube-apiserver and members with their default settings.

Only hosts and paths are replaced. The API server compacts every ten seconds instead of every five minutes.
"""

import json
import re
import shlex
import shutil
import tempfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import Compacted
from tests.backup.etcd_tools import ETCD
from tests.certificates import Authority
from tests.deploy.manual import Manual
from tests.process.recorder import until
from tests.process.security.secured import ADMIN, Nodes, address, client_at, url_of
from tests.soak.kubernetes import ApiServer, Churn

PAGE = "control-plane: "
MEMBERS = {f"cluster/n{number}": f"db{number}.example.com" for number in (1, 2, 3)}
PKI = "/etc/kubernetes/pki", "pki"
WRITES = 100  # Between two steps.
KILLS = 3


@pytest.mark.timeout(1800)
def test_each_command_of_the_guide(tmp_path, monkeypatch, capsys):
    if reason := ApiServer.missing():
        pytest.skip(reason)
    manual = Manual(Nodes(), capsys)
    for story in (set_up_and_restore, move_from_etcd, mend_permissions, kill_leaders):
        directory = tmp_path / story.__name__
        directory.mkdir()
        monkeypatch.chdir(directory)
        with closing(manual.nodes):
            manual.run(
                PAGE + "init db1",
                *[(host, address()) for host in MEMBERS.values()],
                ("backups", f"{directory}/backups"),
            )
            launch(manual, *MEMBERS)
            manual.nodes.wait(*MEMBERS)
            story(manual)
        report(manual, f"{story.__name__}: passed")
    assert not [each for each in manual.left if each.startswith(PAGE)]


def set_up_and_restore(manual):
    add_user(manual)
    with api_server(manual) as server:
        saved = write_objects(server)
        check_compaction(manual, server)
        manual.run(PAGE + "backup save")
        newest = write_objects(server)
        await_scheduled_backup(manual, server)
    for source, expected in (("--newest", newest), ("/mnt/", saved)):
        last_revision = present_revision()
        manual.nodes.kill(*MEMBERS)
        for member in MEMBERS:
            shutil.rmtree(f"{member}/data")
        launch(manual, *MEMBERS)
        until(lambda: "--newest" in manual.do("doctor", None), "the members wait for a choice")
        manual.run(f"{PAGE}backup restore {source}")
        with api_server(manual) as server:
            assert objects_of(server) == expected
            assert all(int(each["metadata"]["resourceVersion"]) > last_revision for each in write_objects(server))
            check_compaction(manual, server)


def move_from_etcd(manual):
    url, flags = start_etcd(manual)
    source = ("https://etcd1.example.com:2379", url), PKI
    with ApiServer(new_directory(), [url], flags) as server:
        with Churn(server) as churn:
            churn.advance(WRITES)
            manual.follow(PAGE + "mirror follow", *source)
            assert "following" in manual.run(PAGE + "mirror status")
            add_user(manual)
            churn.advance(WRITES)
            churn.check()
        expected = objects_of(server)
        manual.run(PAGE + "mirror switch", *source)
    with api_server(manual) as server:
        manual.nodes.kill("etcd")
        manual.run(PAGE + "mirror finish")
        assert objects_of(server) == expected
        write_objects(server)
        check_compaction(manual, server)


def mend_permissions(manual):
    """An operator leaves out the role `root`, and then tries a permission for all keys."""
    add_user(manual, is_root=False)
    with api_server(manual) as server:
        await_denial(manual, server, "compact_rev_key")
        manual.do("role grant-permission kubernetes readwrite '' --prefix")
        await_denial(manual, server, "KV/Compact")
        report(manual, manual.run(PAGE + "top"))
        manual.run(PAGE + "user grant-role")
        await_compaction(server)


def kill_leaders(manual):
    add_user(manual)
    with api_server(manual) as server, Churn(server) as churn:
        churn.advance(WRITES)
        for _ in range(KILLS):
            [leader] = filter(leads, MEMBERS)
            manual.nodes.kill(leader)
            churn.advance(WRITES)
            launch(manual, leader)
            manual.nodes.wait(leader)
            churn.advance(WRITES)
        summary = churn.check()
        errors = [line for line in server.process.output().splitlines() if "no leader" in line]
        report(manual, f"{KILLS} killed leaders: {len(errors)} errors `no leader`; {summary}")
        assert not errors, errors[0]


def report(manual, text):
    with manual.capsys.disabled():
        print(text, flush=True)


def launch(manual, *members):
    for member in members:
        manual.nodes.launch(member, f"--log-outputs={member}.log")


def leads(member):
    with client_at(member) as client:
        status = client.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
    return status.leader == status.header.member_id


def add_user(manual, is_root=True):
    manual.run(PAGE + "init --add-user")
    if is_root:
        manual.run(PAGE + "user grant-role")
    shutil.copytree("cluster/kubernetes", "pki/ostraka")


def new_directory():
    return Path(tempfile.mkdtemp(prefix="apiserver-", dir=Path.cwd()))


def api_server(manual):
    urls = [(f"https://{host}:2379", url_of(member)) for member, host in MEMBERS.items()]
    command = manual.text(PAGE + "kube-apiserver", *urls, PKI)
    servers, *flags = shlex.split(command.removeprefix("kube-apiserver … --etcd-servers="))
    return ApiServer(new_directory(), servers.split(","), flags)


def start_etcd(manual):
    """Start an etcd that requires certificates, like kubeadm's. Returns its URL, and the API server's flags for it."""
    Path("pki/etcd").mkdir(parents=True)
    authority = Authority(new_directory())
    ca = shutil.copy(authority.ca_file, "pki/etcd/ca.crt")
    login = "pki/apiserver-etcd-client"
    for file, suffix in zip(authority.issue("kube-apiserver-etcd-client"), ("crt", "key"), strict=True):
        shutil.copy(file, f"{login}.{suffix}")
    cert, key = authority.issue("etcd", ["127.0.0.1"])
    url, peer = f"https://{address()}", f"http://{address()}"
    flags = f"""
        --listen-client-urls={url} --advertise-client-urls={url} --log-level=error
        --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}
        --cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth
    """
    manual.nodes.spawn("etcd", *ETCD, *flags.split())
    return url, [f"--etcd-cafile={ca}", f"--etcd-certfile={login}.crt", f"--etcd-keyfile={login}.key"]


def objects_of(server):
    with server.session() as session:
        objects = session.get(server.url + server.objects.format("default"), timeout=60).json()["items"]
    assert objects
    return objects


def write_objects(server):
    """Replace all objects by new ones, and return these."""
    with server.session() as session:
        session.delete(server.url + server.objects.format("default"), timeout=60).raise_for_status()
    with Churn(server) as churn:
        churn.advance(WRITES)
        churn.check()
    return objects_of(server)


def present_revision():
    with Client(config=ADMIN) as client:
        return client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"any")).header.revision


def await_compaction(server):
    """Wait until the present revision is compacted. `compact_rev_key` proves nothing: it is written beforehand."""
    read = etcd.RangeRequest(key=b"any", revision=present_revision())

    def is_compacted():
        try:
            client.call("/etcdserverpb.KV/Range", read)
        except Compacted:
            return True
        return False

    with Client(config=ADMIN) as client:
        server.until(is_compacted, "the API server compacts")


def check_compaction(manual, server):
    await_compaction(server)
    callers = manual.run(PAGE + "top")
    assert "user kubernetes" in callers and "denied" not in callers, callers


def await_denial(manual, server, text):
    server.until(lambda: re.search(f"kubernetes .*{text}", manual.run(PAGE + "top")), f"`top` shows {text}")
    lines = [line for member in MEMBERS for line in Path(f"{member}.log").read_text().splitlines()]
    assert any("permission denied" in line and "'kubernetes'" in line and text in line for line in lines)


def await_scheduled_backup(manual, server):
    """Wait for two more backups, since the first may have begun before the last write."""

    def count():
        time.sleep(2)
        manual.capsys.readouterr()
        main(["backup", "list", "backups", "--output=json"])
        return len(json.loads(manual.capsys.readouterr().out or "[]"))

    wanted = count() + 2
    server.until(lambda: count() >= wanted, "a scheduled backup has all objects")
