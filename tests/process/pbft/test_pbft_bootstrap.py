"""Four organisations follow docs/reference/signing.md word for word, each in a folder of its own.

In `make soak`, they replace every member, and restart all of them after each step.
"""

from __future__ import annotations

import json
import re
import shlex
from contextlib import closing
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import PermissionDenied, Unauthenticated
from tests.process.pbft.organisations import FOUNDING_SECTIONS, Person, commands_of
from tests.process.pbft.pbft_programs import etcdctl, gateway
from tests.process.recorder import until
from tests.seeds import IS_SOAK
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


FOUNDING, USERS, [[REPLACE]], [[LIST, WITHDRAW]] = map(commands_of, FOUNDING_SECTIONS)
[MAKE_KEY], WRITE_FILE, [SERVE], [EXPORT] = FOUNDING
ADD_USER, [PUT] = USERS
RECORDED = "your consent is recorded"


class Consortium:
    def __init__(self, directory):
        self.organisations = [Person(directory / f"org{each}", f"n{each}") for each in range(1, 5)]
        self.ann, self.bob = Person(directory / "ann", "ann"), Person(directory / "bob", "bob")
        self.everybody, self.started = [*self.organisations, self.ann, self.bob], []

    def close(self):
        for member in self.started:
            member.kill()

    def found(self):
        first = self.organisations[0]
        for person in self.everybody:
            person.shell(MAKE_KEY)
            person.send(f"{person.variables['NAME']}.pub", [first])
        first.shell("\n".join(WRITE_FILE))
        first.send("bootstrap.txt", self.everybody)
        for each in self.organisations:
            each.new_member(each.variables["NAME"])
        for each in self.organisations:
            each.variables["PEERS"] = ",".join(f"{o.member.name}={o.member.peer_url}" for o in self.organisations)
            self.start(each, each.words(SERVE)[1:])
        self.wait()

    def start(self, organisation, flags):
        organisation.flags = flags
        self.started.append(organisation.member)
        organisation.start()
        for person in self.everybody:
            person.variables["ENDPOINTS"] = ",".join(each.member.client_url for each in self.organisations)
            person.export(EXPORT)

    def wait(self):
        for member in [each.member for each in self.organisations if each.member.process is not None]:
            until(lambda m=member: m.pid is None or "ready to serve" in m.output(), f"{member.name} serves")
            assert member.pid is not None, member.log_tail()

    def step_done(self):
        """Kill all members, and start them with their old flags."""
        running = [each for each in self.organisations if IS_SOAK and each.member.process is not None]
        for each in running:
            each.member.kill()
        for each in running:
            each.start()
        self.wait()

    def consents(self):
        return json.loads(self.ann.output(f"{LIST} -o json"))

    def ids(self):
        members = json.loads(self.ann.output("ostraka members -o json"))["members"]
        return {each.get("name"): f"{int(each['ID']):x}" for each in members}

    def add_bob(self):
        first, second, *_ = self.organisations
        first.variables["KEY"] = second.variables["KEY"] = self.bob.public_key()
        for line in ADD_USER:
            recorded = first.run(line)
            assert recorded.returncode == 1 and RECORDED in recorded.stderr
        self.step_done()
        assert len(self.consents()) == len(ADD_USER)
        for line in ADD_USER:
            second.output(line)
        self.step_done()
        self.bob.output(PUT)

    def replace(self, number):
        owner, first, second = (self.organisations[(number + each) % 4] for each in range(3))
        old, ids = owner.member, self.ids()
        successor = Person(owner.folder, f"m{number}")
        successor.shell(MAKE_KEY)
        successor.new_member(f"m{number}")
        for each in (first, second):
            each.variables.update(OLD=ids[old.name], NEW=f"m{number}", KEY=successor.public_key())
            each.variables["NEW_PEER_URL"] = successor.member.peer_url
        recorded = first.run(REPLACE)
        assert recorded.returncode == 3 and RECORDED in recorded.stderr, recorded.stderr
        self.step_done()
        [consent] = self.consents()
        assert consent["voter"] == ids[first.member.name] and successor.public_key() in consent["change"]
        if not number:
            self.withdraw_and_repeat(first, second, consent["id"])
        printed = second.output(REPLACE).partition("flags:")[2].replace("\\\n", "")
        until(lambda: old.pid is None, f"{old.name} stops")
        (owner.folder / f"{old.name}.key").unlink()
        owner.member, owner.variables = successor.member, successor.variables
        self.step_done()
        urls = owner.words("--advertise-client-urls $CLIENT_URL --listen-client-urls $CLIENT_URL")
        self.start(owner, ["serve", *shlex.split(printed), *urls])
        self.wait()
        self.step_done()
        assert self.bob.output("ostraka get /app/greeting").split()[-1] == "hello"

    def withdraw_and_repeat(self, first, second, consent):
        first.variables["ID"] = second.variables["ID"] = consent
        assert "no such consent" in second.run(WITHDRAW).stderr
        first.output(WITHDRAW)
        self.step_done()
        assert self.consents() == []
        assert RECORDED in first.run(REPLACE).stderr

    def gateway_of(self, person):
        endpoints = [each.member.endpoint for each in self.organisations]
        cluster = SimpleNamespace(keys=person.folder, endpoints=endpoints, directory=person.folder)
        keys = person.folder / "bootstrap.txt", person.folder / f"{person.variables['NAME']}.key"
        return gateway(cluster, f"--cluster-keys={keys[0]}", f"--user-key={keys[1]}")


def check_strangers(consortium):
    endpoints, file = consortium.ann.variables["ENDPOINTS"].split(","), consortium.bob.folder / "bootstrap.txt"
    for options in ({}, {"cluster_keys": file}):
        with Client(endpoints, timeout=DURING_FAULTS, **options) as stranger, pytest.raises(Unauthenticated):
            stranger.put("k", "v")


def check_maintenance(consortium):
    with consortium.gateway_of(consortium.ann) as endpoint, Client([endpoint], timeout=DURING_FAULTS) as client:
        assert client.call("/grpc.health.v1.Health/Check", etcd.HealthCheckRequest()).status == 1
        assert etcdctl(endpoint, "member", "list").count(f"http://{endpoint}") == 4
        assert f"{client.status().leader:x}" in consortium.ids().values()
        raise_alarm = etcd.AlarmRequest(action=etcd.AlarmRequest.ACTIVATE, alarm=1, memberID=7)
        client.call("/etcdserverpb.Maintenance/Alarm", raise_alarm)
        assert "NOSPACE" in etcdctl(endpoint, "alarm", "list")
        assert "space exceeded" in consortium.bob.run(PUT).stderr
        etcdctl(endpoint, "alarm", "disarm")
        client.compact(client.put("k", "v").revision)
        assert "Finished defragmenting" in etcdctl(endpoint, "defrag")
        etcdctl(endpoint, "endpoint", "health")
        assert endpoint in etcdctl(endpoint, "endpoint", "status", "--write-out=table")
        assert "this is a gateway" in consortium.ann.run(f"ostraka doctor --endpoints {endpoint}").stdout
    with consortium.gateway_of(consortium.bob) as endpoint, Client([endpoint], timeout=DURING_FAULTS) as client:
        assert len(client.members()) == 4
        with pytest.raises(PermissionDenied):
            client.call("/etcdserverpb.Maintenance/Alarm", raise_alarm)


def restore_all(consortium):
    """All members begin again from a backup, under a new bootstrap file."""
    ann, organisations = consortium.ann, consortium.organisations
    ann.output("ostraka snapshot save backup.db")
    ann.send("backup.db", organisations)
    consortium.close()
    lines = [f"{each.member.name} {each.public_key()}" for each in organisations]
    lines += ["cluster=ledger-2028", f"administrator=ann {ann.public_key()}"]
    (ann.folder / "bootstrap.txt").write_text("\n".join(lines))
    ann.send("bootstrap.txt", consortium.everybody)
    restore = "ostraka snapshot restore backup.db --consensus pbft --name $NAME --node-key $NAME.key --data-dir new "
    restore += "--cluster-keys bootstrap.txt --initial-cluster $PEERS --initial-advertise-peer-urls $PEER_URL "
    restore += "--initial-cluster-token new"
    for each in organisations:
        each.variables["PEERS"] = ",".join(f"{o.member.name}={o.member.peer_url}" for o in organisations)
    organisations[0].shell(f"! {restore} 2> refusal")
    lines += re.findall(r"restored=\w+", (organisations[0].folder / "refusal").read_text())
    (ann.folder / "bootstrap.txt").write_text("\n".join(lines))
    ann.send("bootstrap.txt", consortium.everybody)
    for each in organisations:
        each.shell(restore)
        consortium.start(each, [*each.words(SERVE)[1:], "--data-dir=new", "--initial-cluster-token=new"])
    consortium.wait()


@pytest.mark.timeout(1800)
def test_the_manual_from_the_founding_to_the_replacement_of_members(tmp_path):
    with closing(Consortium(tmp_path)) as consortium:
        consortium.found()
        consortium.step_done()
        check_strangers(consortium)
        consortium.add_bob()
        for number in range(4 if IS_SOAK else 1):
            consortium.replace(number)
        check_maintenance(consortium)
        if IS_SOAK:
            assert consortium.ids().keys() == {"m0", "m1", "m2", "m3"}
            for command in ("status", "doctor", "events", "user list", "backup save backups"):
                consortium.ann.output(f"ostraka {command}")
            restore_all(consortium)
            assert consortium.bob.output("ostraka get /app/greeting").split()[-1] == "hello"
            consortium.replace(4)
