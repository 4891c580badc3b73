"""The steps of the manual and of `doctor` after the loss of disks and machines."""

import json
import os
import re
import shutil
import threading
import time
from datetime import UTC, datetime

import pytest

from ostraka.api import etcd
from ostraka.server.joining.bootstrap import JOIN_TIMEOUT
from tests.advice.data import check_data
from tests.deploy.manual import PAGES, commands_of
from tests.seeds import long_search
from tests.virtual.cluster import TIMEOUT, until

pytestmark = pytest.mark.slow


OFTEN = "--backup-interval=10s"


def test_a_lost_disk_and_then_a_lost_machine_are_replaced(operator):
    _, second, third = operator.found()
    second.lose_disk()
    operator.advice("down", "if its disk is lost, start it with an empty data directory")
    operator.start("n2")
    operator.check()

    third.lose_disk()
    assert operator.advice("down", "down, or unreachable") == ["member remove NAME"]
    assert "drain" not in operator.do("node remove n3", code=1)
    operator.follow("bucket ring --drop n3")
    operator.follow("member remove n3")
    operator.add_member("db3.example.com")
    operator.check()


def test_the_disk_of_an_old_data_node_is_replaced(operator):
    operator.found(2)
    node = operator.add_data_node("db5.example.com", days_ago=8)
    operator.check()
    node.lose_disk()
    [remove] = operator.advice("down", "down, or unreachable")
    remove = remove.replace("NAME", "d1")
    [drop] = re.findall("`ostraka (.+?)`", operator.do(remove, code=1))
    operator.do(drop)
    operator.do(remove)
    assert operator.launch("d1").process.wait(TIMEOUT) == 1
    [renew] = re.findall("can't start.*`ostraka (.+?)`", node.output())
    operator.do(renew)
    operator.start("d1")
    operator.check()


def recover(operator, member):
    """Run the page's three lines as a shell would. Returns the output."""
    member.stop()
    naming, moving, recovering = [line for line in commands_of(PAGES / "recovery.md") if re.search(r"\bold\b", line)]
    prefix, date_format = re.fullmatch(r"old=(.+)\$\(date \+(.+)\)", naming).groups()
    old = prefix + datetime.now(UTC).strftime(date_format)
    shutil.move(*moving.replace("$old", old).split()[1:])
    return operator.do(recovering.replace("$old", old))


def test_a_second_recovery_has_the_newer_data(operator):
    [member] = operator.found(1)
    for value in ("first", "second"):
        operator.do(f"put incident {value}")
        printed = recover(operator, member)
        member = operator.start("n1")
        for command in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
            operator.do(command)
        assert value in operator.do("get incident")
        check_data(operator.do)


def test_a_lost_quorum_is_recovered(operator):
    first, *lost = operator.found(3, OFTEN)
    operator.await_backup()
    for each in lost:
        each.lose_disk()
    assert operator.advice("leader", "no quorum") == ["recover"]
    printed = recover(operator, first)
    operator.start("n1", OFTEN)
    assert "n2" not in operator.follow("members", "recovery")
    for host in ("db2.example.com", "db3.example.com"):
        operator.add_member(host)
    for command in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
        operator.do(command)
    [retire] = operator.advice("backup_branches")
    old = json.loads(operator.do("backup list backups -o json"))[0]["series"]
    operator.do(retire.replace("--series ID", f"--series {old}"))
    operator.check()


def lose_all_disks(operator):
    """A member and two data nodes lose their data. The member starts again. Returns its last backup."""
    nodes = operator.found(1, OFTEN)
    nodes += [operator.add_data_node("db5.example.com"), operator.add_data_node("db6.example.com", days_ago=8)]
    operator.check()
    manifest = operator.await_backup()
    for each in nodes:
        each.lose_disk()
    operator.follow("init --renew", "scaling")
    operator.launch("n1")
    return manifest


@pytest.mark.parametrize("is_newest", [True, pytest.param(False, marks=long_search)])
def test_all_disks_are_restored_onto_members_and_data_nodes(operator, is_newest):
    manifest = lose_all_disks(operator)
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
    lose_all_disks(operator)
    assert "only 0 of 2 data nodes" in operator.follow("backup restore --newest", "recovery")
    check_data(operator.do)
    for name in ("d1", "d2"):
        operator.start(name)
    operator.check()


@long_search
def test_a_reset_cluster_begins_empty_and_its_backups_stay(operator):
    [node] = operator.found(1, OFTEN)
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
    check_data(operator.do)


@long_search
def test_an_automatic_restore_is_acknowledged(operator):
    [node] = operator.found(1, OFTEN)
    operator.await_backup()
    node.lose_disk()
    operator.start("n1", "--auto-restore")
    [acknowledge] = operator.advice("auto_restore")
    operator.follow(acknowledge, "restores")
    operator.check()


@long_search
@pytest.mark.parametrize("data_nodes", ["in time", "late", "too small at first"])
def test_data_that_a_member_cannot_hold_is_restored(operator, data_nodes):
    small = f"--quota-backend-bytes={2 << 20}"
    nodes = operator.found(1, OFTEN, options="--replicas 1")
    nodes += [operator.add_data_node(host) for host in ("db5.example.com", "db6.example.com")]
    operator.do("keyspace create large --sharded --groups 3 --split 3 --split 6 --replicas 2")
    values = {f"{number % 10}/{number}": os.urandom(100_000) for number in range(120)}
    with operator.client(keyspace="large") as client:
        for key, value in values.items():
            client.put(key, value)
    operator.await_backup()
    for each in nodes:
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
    check_data(operator.do)
    with operator.client(keyspace="large") as client:
        assert all(client.get(key).value == value for key, value in values.items())
