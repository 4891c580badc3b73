"""The problems that running nodes find, and the tools that show them."""

import asyncio
import json
import re
import time
from functools import partial
from types import SimpleNamespace

import pytest
from cryptography import x509

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.findings import find
from ostraka.api.monitoring import Load
from ostraka.cli.__main__ import main
from ostraka.client.diagnosis import fetch
from ostraka.dashboard.application import Dashboard
from ostraka.database.mirror.actions import MirrorState, Phase
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.node.basics.health import NodeHealth
from ostraka.node.basics.metrics import NodeMetrics
from ostraka.node.host_core import Problem
from ostraka.server.basics.config import BackupSettings
from ostraka.server.monitoring.checks import Checks
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.process.systemd import SystemdNotifier
from ostraka.transport.certificates.renewals import Renewals
from ostraka.transport.tls import Credentials, TlsConfig
from tests.certificates import DAY, Authority
from tests.server.machines import Machines, keyspace_on, until
from tests.timeouts import WHILE_STARTING

GIB = 1 << 30
OF_MACHINE = {"slow_disk", "overload", "space", "clock", "leader", "down", "partition", "quorum", "replicas"}


class Checked:
    """The facts that `Checks` reads. All is well at first."""

    def __init__(self, backups=None, **process_stats):
        self.time, self.size, self.quota, self.disk_headroom = time.time(), GIB, 0, 9 * GIB
        self.mirror, self.problems, self.buckets = (
            MirrorState(),
            {},
            SimpleNamespace(status=lambda: None, live_size=lambda: 0),
        )
        clock = SimpleNamespace(now=lambda: int(self.time * SECOND))
        self.host = SimpleNamespace(clock=clock, metrics=NodeMetrics(), report=self.problems.__setitem__, groups={})
        self.host.problems, self.host.health = self.problems, NodeHealth()
        self.group, self.query = SimpleNamespace(leader=1), lambda query: self.mirror
        self.sharded, self.keyspaces = [], SimpleNamespace(open=lambda: self.sharded)
        self.state_size = self.size_in_use = self.live_size = lambda: self.size
        self.space = self
        self.checks = Checks(self, BackupSettings(backups), ProcessStats(**process_stats))

    def found(self, after=0, **facts):
        vars(self).update(facts, time=self.time + after)
        self.checks.run(self.time)
        assert all(problem.kind == key.split()[0] for key, problem in self.problems.items() if problem)
        return "\n".join(each.what for each in self.problems.values() if each)


def test_a_nearly_full_disk_or_quota(monkeypatch):
    monkeypatch.setattr("ostraka.server.monitoring.checks.LargestPrefixes.known", lambda _: [])
    node = Checked(volume=100 * GIB)
    assert not node.found() and "disk is nearly full" in node.found(size=40 * GIB)
    assert node.found(size=33 * GIB) and not node.found(size=GIB), "it does not flap"
    assert "disk is nearly full" in node.found(size=0, disk_headroom=GIB), "other files fill it"
    assert not node.found(size=79, quota=100, disk_headroom=9 * GIB) and "quota is nearly full" in node.found(size=81)
    node.buckets.live_size = lambda: 60
    assert "mostly with buckets" in node.found()


def test_a_disk_without_room_for_a_snapshot():
    node, status = Checked(volume=20 * GIB), SimpleNamespace(id=1, members=Members((1, 2, 3)))
    node.host.store_free, node.host.disk_margin = lambda: 9 * GIB, 0
    node.host.groups[1] = SimpleNamespace(live_size=lambda: node.size, status=lambda: status)
    assert not node.found(size=8 * GIB) and "no room for a snapshot" in node.found(size=10 * GIB)
    assert not node.found(size=5 * GIB, disk_headroom=3 * GIB), "only the volume of the log is small"
    status.members = Members((1,))
    assert not node.found(size=10 * GIB, disk_headroom=9 * GIB), "a single member never lags"


@pytest.mark.medium
def test_certificates_count_while_they_are_in_use(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("n", ["n"], DAY / 4)
    unused, _ = Authority(tmp_path, "other").issue("unused", lifetime=-DAY)
    authority.ca_file.write_bytes(unused.read_bytes() + authority.ca_file.read_bytes())
    config = TlsConfig(is_peer=True, cert_file=cert, key_file=key, trusted_ca_file=authority.ca_file)
    node = Checked(ports=[Renewals(Credentials(config), [])])
    assert re.fullmatch("a certificate of --peer-cert-file expires on .*", node.found())
    authority.issue("n", ["n"], 90 * DAY)
    key.write_text("broken")
    assert node.found()
    authority.issue("n", ["n"], 90 * DAY)
    assert not node.found() and node.host.metrics.certificate_ends["--peer-cert-file"] > node.time + 80 * 86_400
    assert "--peer-trusted-ca-file has expired" in node.found(after=2 * 86_400)


ONLY_CLIENT = [x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])]
ONLY_SERVER = [x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])]


@pytest.mark.medium
@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
@pytest.mark.parametrize("is_peer", [False, True])
def test_a_renewal_that_cannot_be_used_is_reported_until_it_is_corrected(tmp_path, is_peer, version):
    authority, other = Authority(tmp_path), Authority(tmp_path, "other")
    cert, key = authority.issue("n", ["n", "10.0.0.1"])
    crl, revoked = authority.revoke(), tmp_path / "revoked-keys"
    revoked.write_text("ann@1=1000000001\n")
    files = {"cert_file": cert, "key_file": key, "trusted_ca_file": authority.ca_file, "crl_file": crl}
    credentials = Credentials(TlsConfig(is_peer=is_peer, max_version=version, **files))
    node = Checked(ports=[Renewals(credentials, ["https://never-valid:1", "https://n:1", "https://10.0.0.1:1"])])
    good = {path: path.read_bytes() for path in tmp_path.iterdir()}
    issue = partial(authority.issue, "n", ["n", "10.0.0.1"])
    for expected, renew in [
        ("belongs to the private key", lambda: issue() and key.write_bytes(good[key])),
        ("no valid certificate", lambda: cert.write_bytes(good[cert][:200])),
        ("can't be read", key.unlink),
        ("previous revocation lists", lambda: crl.write_text("broken")),
        ("has expired", lambda: issue(-DAY / 24)),
        ("issuer certificate", lambda: other.issue("n", ["n", "10.0.0.1"])),
        ("issuer certificate", lambda: authority.ca_file.write_bytes(good[other.ca_file])),
        ("not valid for '10.0.0.1'", lambda: authority.issue("n", ["n"])),
        ("purpose", lambda: issue(extensions=ONLY_CLIENT)),
        ("purpose", lambda: issue(extensions=ONLY_SERVER)) if is_peer else ("damaged", lambda: revoked.write_text("x")),
    ]:
        renew()
        assert expected in node.found() and expected in node.found()
        for path, content in good.items():
            path.write_bytes(content)
        issue()
        assert not node.found()


def test_a_server_may_have_another_ca_than_its_clients(tmp_path):
    public, clients = Authority(tmp_path), Authority(tmp_path, "clients")
    cert, key = public.issue("n", ["n"])
    credentials = Credentials(TlsConfig(cert_file=cert, key_file=key, trusted_ca_file=clients.ca_file))
    node = Checked(ports=[Renewals(credentials, ["https://n:1"])])
    public.issue("n", ["n"])
    assert not node.found()
    public.issue("n", ["m"])
    assert "not valid for 'n'" in node.found()


def test_an_overdue_backup(tmp_path):
    node = Checked(tmp_path)
    assert not node.found(after=7200) and "since its start" in node.found(after=100)
    node.host.metrics.last_backup = node.time
    assert not node.found(after=7200) and "overdue" in node.found(after=100)
    assert not Checked().found(after=10**6)


def test_a_sharded_mirror_that_has_stopped():
    node, orders = (
        Checked(),
        SimpleNamespace(keyspace=SimpleNamespace(name="orders"), mirror=MirrorState(Phase.FOLLOWING)),
    )
    assert not node.found(sharded=[orders]) and "in the keyspace orders has stopped" in node.found(after=600)
    orders.mirror = None
    assert not node.found()


def test_a_mirror_that_lags_or_has_stopped_and_an_incomplete_restore():
    node = Checked()
    assert not node.found(mirror=MirrorState(Phase.FOLLOWING, number=1, complete_at=int(1000 * node.time)))
    assert "has stopped" in node.found(after=100)
    node.mirror.number += 1
    assert "lags behind" in node.found()
    assert "restore of a backup is incomplete" in node.found(mirror=MirrorState(Phase.LOADING, restores=True))
    assert not node.found(after=100, mirror=MirrorState(Phase.SWITCHED))


@pytest.mark.parametrize(
    ("field", "limit", "text"),
    [("hints", 0, "keeps"), ("siblings", 10, "siblings"), ("repair_lag", 600 * SECOND, "ago")],
)
def test_problems_of_buckets(field, limit, text):
    for value in (limit, limit + 1):
        status = SimpleNamespace(**{"hints": 0, "siblings": 0, "repair_lag": 0, field: value})
        assert (text in Checked().found(buckets=SimpleNamespace(status=lambda status=status: status))) == (
            value > limit
        )


def findings(machine, for_root=True):
    return {each.kind: each for each in find(node_statuses(machine.server.member, for_root))}


@pytest.mark.slow
async def test_all_tools_show_the_same_findings(tmp_path, capsys):
    (tmp_path / "file").touch()
    async with Machines(tmp_path) as machines:
        await (member := machines.new("m", f"--backup-dir={tmp_path}/file/backups", "--await-restore=false")).start()
        node = await machines.join("d", member, "--max-txn-ops=9")
        node.server.host.report("tear 1", Problem(FindingKind.HISTORY, "the keyspace secret is torn", "restore it"))
        wanted = {"backup_failed", "settings", "history"}

        def is_settled(machine):
            """The failed backup replaces an earlier finding about its directory, whose kind is `settings`, too."""
            current = find(node_statuses(machine.server.member, True))
            return wanted <= {each.kind for each in current} and all(
                "can't be used" not in each.what for each in current
            )

        await until(lambda: is_settled(member) and is_settled(node))
        shown = []
        for each in (member, node):
            for command in ("doctor", "nodes"):
                await asyncio.to_thread(
                    main, [command, "-ojson", f"--endpoints={each.url}", f"--timeout={WHILE_STARTING}"]
                )
                shown.append(json.loads(capsys.readouterr().out)["findings"])
            shown.append(json.loads((await Dashboard(each.server.member, None, None)._show_findings(None)).body))
            page = await asyncio.to_thread(fetch, each.url, "/metrics", WHILE_STARTING)
            assert {*re.findall(r'ostraka_findings{kind="(\w+)".* 1', page)} - OF_MACHINE == wanted
        for listed in shown:
            assert {(*each.get("where", ()), each["what"]) for each in listed if each["kind"] not in OF_MACHINE} == {
                ("m", findings(member)["backup_failed"].what),
                ("d", "the keyspace secret is torn"),
                ("--max-txn-ops differs: 128 on m; 9 on d",),
            }
        record = member.server.member.records.of[node.id]
        record.loads = [Load("secret", b"\xff", 900, 0, 2)]
        record.clock_offsets.append(1000)
        assert wanted | {"hot_range", "clock"} <= findings(member, for_root=False).keys()
        assert "secret" not in str(node_statuses(member.server.member, for_root=False))


@pytest.mark.medium
async def test_an_idle_data_node_has_no_lag_and_compacts_as_the_members_do(tmp_path):
    async with Machines(tmp_path) as machines:
        await (member := machines.new("m", "--auto-compaction-retention=1ms")).start()
        node = await machines.join("d", member)
        await keyspace_on(node.id, member)
        await until(lambda: node.server.node.keyspaces.get("orders").compaction()[0] > 0)
        await member.put()
        group, answers = node.server.group, []
        group.read_index(answers.append)
        await until(lambda: answers)
        assert group.status().commit == group.applied < member.server.group.applied
        assert "settings" not in findings(member)


@pytest.mark.medium
async def test_a_quota_warns_before_it_refuses_puts(tmp_path):
    async with Machines(tmp_path) as machines:
        await (member := machines.new("m", "--quota-backend-bytes=2000000")).start()
        async with member.client() as client:
            while "space quota" not in member.server.host.problems:
                await client.put(f"key {member.server.group.applied}", bytes(50_000))
                member.server.node.monitor._checks.run(time.time())
        assert "space" in findings(member) and "alarm" not in findings(member)


async def test_the_watchdog_is_not_fed_while_a_process_hangs():
    notifier, sent = SystemdNotifier({"NOTIFY_SOCKET": "unused", "WATCHDOG_USEC": "1000"}), []
    notifier.send, answers = sent.append, [True, False, False, True]
    notifier.start_watchdog(lambda: answers and answers.pop())
    await until(lambda: not answers)
    assert sent == ["WATCHDOG=1"] * 2
