"""The steps of the manual and of `doctor` after the loss of disks and machines."""

import json
import os
import re
import shutil
import threading
import time
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.init import users
from ostraka.cli.init.settings_file import SettingsFile
from ostraka.server.joining.bootstrap import JOIN_TIMEOUT
from tests.deploy.manual import PAGES, commands_of
from tests.deploy.shipped import procedure, with_dates
from tests.seeds import long_search
from tests.virtual.cluster import TIMEOUT, until

pytestmark = pytest.mark.slow


OFTEN = "--backup-interval=10s"


def test_a_lost_disk_and_then_a_lost_machine_are_replaced(operator):
    _, second, third = operator.found()
    for _ in operator.rounds():
        second.lose_disk()
        operator.advice("down", "if its disk is lost, start it with an empty data directory")
        second = operator.start("n2")
        operator.check()

        third.lose_disk()
        assert operator.advice("down", "down, or unreachable") == ["member remove NAME"]
        assert "drain" not in operator.do(f"node remove {third}", code=1)
        operator.follow("bucket ring --drop n3", renamed=("n3", third.name))
        operator.follow("member remove n3", renamed=("n3", third.name))
        third = operator.add_member("db3.example.com")
        operator.check()


def test_the_disk_of_an_old_data_node_is_replaced(operator):
    operator.found(2)
    node = operator.add_data_node("db5.example.com")
    for _ in operator.rounds():
        operator.expire_join_certificates()
        operator.check()
        node.lose_disk()
        [remove] = operator.advice("down", "down, or unreachable")
        remove = remove.replace("NAME", "d1")
        [drop] = re.findall("`ostraka (.+?)`", operator.do(remove, code=1))
        operator.do(drop)
        operator.do(remove)
        earlier = node.output()
        assert operator.launch("d1").process.wait(TIMEOUT) == 1
        [renew] = re.findall("can't start.*`ostraka (.+?)`", node.output().removeprefix(earlier))
        operator.do(renew)
        node = operator.start("d1")
        operator.check()


def recover(operator, member):
    """Run the page's three lines as a shell would. Returns the output."""
    member.stop()
    moving, recovering = with_dates(line for line in commands_of(PAGES / "recovery.md") if re.search(r"\bold\b", line))
    shutil.move(*moving.split()[1:])
    return operator.do(recovering)


def recover_in_a_pod(operator, member):
    """Run the chart's recipe, with the node's folder as the volume. Returns the output."""
    member.stop()
    printed = ""
    for words in procedure("Recover after the loss of most volumes"):
        command = " ".join(words).partition(" db-recovery -- ")[2]
        match command.replace("/data/db-0/member", str(member.data)).replace("/data/db-0", "cluster/n1").split():
            case ["mv", "-T", source, target]:
                os.rename(source, target)
            case ["ostraka", *arguments]:
                printed += operator.do(" ".join(arguments))
            case other:
                assert not other
    return printed


@pytest.mark.parametrize("recover", [recover, recover_in_a_pod])
def test_a_second_recovery_has_the_newer_data(operator, recover):
    [member] = operator.found(1)
    for value in ("first", "second"):
        operator.write(value)
        printed = recover(operator, member)
        member = operator.start("n1")
        for command in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
            operator.do(command)
        operator.check_data()


def test_a_lost_quorum_is_recovered(operator):
    first, *lost = operator.found(3, OFTEN)
    for _ in operator.rounds():
        operator.await_backup()
        old = json.loads(operator.do("backup list backups -o json"))[-1]["series"]
        for each in lost:
            each.lose_disk()
        assert operator.advice("leader", "no quorum") == ["recover"]
        printed = recover(operator, first)
        first = operator.start("n1", OFTEN)
        assert lost[0].name not in operator.follow("members", "recovery")
        lost = [operator.add_member(host) for host in ("db2.example.com", "db3.example.com")]
        for command in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
            operator.do(command)
        [retire] = operator.advice("backup_branches")
        operator.do(retire.replace("--series ID", f"--series {old}"))
        operator.check()


@pytest.mark.parametrize("revokes", [True, False])
def test_members_that_return_after_a_recovery_serve_nothing_and_are_reported(operator, revokes):
    first, *missing = operator.found()
    for each in missing:
        each.kill()
        operator.forget(each)
    recover(operator, first)
    operator.start("n1")
    for each in missing * revokes:
        shutil.copytree(f"cluster/{each}", "folder")  # The missing machine does not get the list of revoked keys.
        operator.follow("init --revoke n2", "recovery", renamed=("n2", each.name))
        shutil.rmtree(f"cluster/{each}")
        shutil.move("folder", f"cluster/{each}")
    for each in missing:
        each.start()
    for each in missing:
        assert "was recovered from this cluster" in operator.do(f"put k v --endpoints={each.endpoint}", code=1)
    operator.advice(*("certificate", "have a revoked key") if revokes else ("history", "are refused: n2, n3"))
    operator.do("put k v")
    for each in missing:
        each.kill()
    until(lambda: not {"certificate", "history"} & {finding["kind"] for finding in operator.findings()})


def test_keys_are_revoked_beside_suspended_members_and_another_recovery_has_their_data(operator, monkeypatch):
    first, *missing = operator.found()
    first.stop()
    operator.do("put written late")
    for each in missing:
        each.kill()
    shutil.move(first.data, "old")
    printed = operator.do(f"recover old --data-dir {first.data} --without-keyspaces")
    assert "Missing members: n2, n3" in printed and "ostraka init --revoke" in printed
    first = operator.start("n1")
    file, swap = SettingsFile(Path("cluster/admin/client.yaml")), (first.endpoint, missing[0].endpoint)
    file.path.write_bytes(file.edited({"endpoints": dict([swap, swap[::-1]])}))  # A suspended member comes first.
    for each in missing:
        each.start()
    until(lambda: all("was recovered from this cluster" in each.output() for each in missing))
    # A client avoids the endpoints that have refused a call, unless they connect late. So the list is its first call.
    monkeypatch.setattr(users, "with_revocations", lambda issuer, *_: issuer)
    for each in missing * 2:  # They are still among the endpoints, and list themselves as members.
        assert "is revoked" in operator.do(f"init --revoke {each}")
    assert not operator.do("get written")
    assert any(each["advice"].startswith("stop this member") for each in operator.findings())

    for each in (first, *missing):
        each.stop()
    shutil.move(first.data, "given-up")
    operator.do(f"recover old {missing[0].data} {missing[1].data} --data-dir {first.data} --without-keyspaces")
    operator.start("n1")
    assert "late" in operator.do("get written")


def found_with_data_nodes(operator, options=""):
    [member] = operator.found(1, OFTEN, options=options)
    return member, [operator.add_data_node(host) for host in ("db5.example.com", "db6.example.com")]


def lose_all_disks(operator, member, data_nodes):
    """The nodes lose their data. The member starts again. Returns its last backup."""
    operator.expire_join_certificates()
    operator.check()
    manifest = operator.await_backup()
    for each in (member, *data_nodes):
        each.lose_disk()
    operator.follow("init --renew", "scaling")
    member.start()
    return manifest


@pytest.mark.parametrize("is_newest", [True, pytest.param(False, marks=long_search)])
def test_all_disks_are_restored_onto_members_and_data_nodes(operator, is_newest):
    member, data_nodes = found_with_data_nodes(operator)
    for _ in operator.rounds():
        manifest = lose_all_disks(operator, member, data_nodes)
        data_nodes = [operator.launch(name) for name in ("d1", "d2")]
        newest, _ = operator.advice("waiting", "waits for an operator")
        time.sleep(JOIN_TIMEOUT + 10 if is_newest else 0)
        assert all(each.is_running for each in data_nodes)
        data_nodes[1].pause()  # It joins much later than the restore could begin.
        threading.Timer(15, data_nodes[1].resume).start()
        report = operator.follow(newest, "recovery") if is_newest else operator.do(f"backup restore {manifest}")
        assert "room for" not in report and "get all data" not in report
        with operator.client() as client:
            groups = client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest()).groups
        assert groups and all(len(each.nodes) == 3 and not each.joining for each in groups)
        operator.check()


@long_search
def test_a_restore_does_without_data_nodes_that_come_too_late(operator):
    member, data_nodes = found_with_data_nodes(operator)
    for _ in operator.rounds():
        lose_all_disks(operator, member, data_nodes)
        assert "only 0 of 2 data nodes" in operator.follow("backup restore --newest", "recovery")
        operator.check_data()
        operator.cluster.start(*data_nodes)
        operator.check()


@long_search
def test_a_reset_cluster_begins_empty_and_its_backups_stay(operator):
    [node] = operator.found(1, OFTEN)
    for _ in operator.rounds():
        manifest = operator.await_backup()
        node.lose_disk()
        node.start()
        _, start_empty = operator.advice("waiting", "waits for an operator")
        operator.follow(start_empty, "recovery")
        assert operator.do("get '' --prefix") == ""
        operator.await_backup()
        node.lose_disk()
        node.start()
        operator.do(f"backup restore {manifest}")
        operator.check_data()


@long_search
def test_an_automatic_restore_is_acknowledged(operator):
    [node] = operator.found(1, OFTEN)
    for _ in operator.rounds():
        operator.await_backup()
        node.lose_disk()
        node = operator.start("n1", OFTEN, "--auto-restore")
        [acknowledge] = operator.advice("auto_restore")
        operator.follow(acknowledge, "restores")
        operator.check()


@long_search
@pytest.mark.parametrize("data_nodes", ["in time", "late", "too small at first"])
def test_data_that_a_member_cannot_hold_is_restored(operator, data_nodes):
    small = f"--quota-backend-bytes={2 << 20}"
    member, others = found_with_data_nodes(operator, "--replicas 1")
    operator.do("keyspace create large --sharded --groups 3 --split 3 --split 6 --replicas 2")
    values = {f"{number % 10}/{number}": os.urandom(100_000) for number in range(120)}
    with operator.client(keyspace="large") as client:
        for key, value in values.items():
            client.put(key, value)
    operator.await_backup()
    for each in (member, *others):
        each.lose_disk()
    operator.launch("n1", small)
    if data_nodes != "in time":
        first = [operator.launch(name, small) for name in ("d1", "d2") if data_nodes != "late"]
        assert "space exceeded" in operator.do("backup restore --newest", code=3)
        assert "mirror" not in {each["kind"] for each in operator.findings()}
        for each in first:
            each.stop()
    for name in ("d1", "d2"):
        operator.launch(name)
    if data_nodes == "in time":
        operator.follow("backup restore --newest", "recovery")
    with operator.client() as client:
        until(lambda: client.get("apple"))
    operator.check_data()
    with operator.client(keyspace="large") as client:
        assert all(client.get(key).value == value for key, value in values.items())
