"""The planned changes of members.md, the checklist of cluster.md, and the README's first key."""

import re
import signal
from pathlib import Path

import pytest

from tests.advice.data import check_data, store_data
from tests.deploy.manual import commands_of
from tests.deploy.shipped import ROOT
from tests.seeds import long_search
from tests.virtual.cluster import TIMEOUT, until

pytestmark = pytest.mark.slow


@long_search
def test_a_single_member_grows_and_shrinks_to_another_one(operator):
    [first] = operator.found(1)
    assert "warning" not in operator.follow("init --add-member db4.example.com")
    operator.start("n2")
    assert re.search(" n2 .* False", operator.follow("members"))
    third = operator.add_member("db5.example.com")
    operator.check()
    [update] = re.findall("`ostraka (.+?) N`", operator.do("node drain n1", code=1))
    operator.do(f"{update} 1")
    for node in (first, third):
        operator.do(f"node drain {node}")
        assert " is removed" in operator.do(f"member remove {node}")
        assert node.process.wait(TIMEOUT) == 0
        operator.forget(node)
    operator.check()


def test_a_working_member_is_replaced(operator):
    first, *_ = operator.found()
    shared = Path("cluster/admin/members.yaml")
    shared.write_text(f"---\n{shared.read_text()}")
    operator.follow("init --add-member db4.example.com")
    operator.start("n4")
    assert re.search(" n4 .* False", operator.follow("members"))
    assert "node n1 is drained" in operator.follow("node drain n4", renamed=("n4", "n1"))
    assert " is removed" in operator.follow("member remove n4", renamed=("n4", "n1"))
    assert first.process.wait(TIMEOUT) == 0
    operator.advice("endpoint")
    operator.forget(first)
    operator.check()


def test_members_restart_lead_and_move(operator):
    members = operator.found()
    for node in members:
        assert node.stop() == 0
        operator.cluster.start(node)
        until(lambda node=node: operator.fetch(node, "/readyz") == "ok")
        check_data(operator.do)

    assert " leads" in operator.follow("move-leader n2", "membership")
    assert re.search(" n2 .* True", operator.follow("status", "cluster"))
    check_data(operator.do)

    operator.follow("init --move n2 --to db7.example.com")
    operator.follow("node update n2 --peer-urls https://db7.example.com:2380")
    members[1].stop()
    members[1] = operator.start("n2")
    operator.check()

    assert [node.stop() for node in members] == [0, 0, 0]
    operator.cluster.start(*members[1:])
    check_data(operator.do)


@long_search
def test_the_checklist_ends_with_a_backup_that_fills_a_replacement(operator):
    members = operator.found()
    operator.do("init --add-user shop --prefix apple")
    assert "true" in operator.follow("auth status", "cluster")
    operator.follow("backup save first-backup", "cluster")
    operator.check()
    for node in members:
        node.lose_disk()
    operator.follow(
        "init db4.example.com db5.example.com db6.example.com --authority cluster/admin --dir standby", "cluster"
    )
    operator.directory = "standby"
    for node in members:
        operator.launch(node.name)
    operator.do("backup restore first-backup")
    operator.check()
    shop = "--config=cluster/shop/client.yaml", "--endpoints=https://db4.example.com:2379"
    assert operator.cluster.run("get", "apple", *shop) == "apple\ndefault\n"


def test_a_member_without_init_gets_a_learner_and_promotes_it(operator):
    cluster = operator.cluster

    def do(command):
        return cluster.run(*command.split())

    cluster.found(1)
    store_data(do)
    new = cluster.add()
    printed = do(f"member add n2 --peer-urls {new.peer_url} --learner")
    new.flags += printed.partition("flags:")[2].replace("\\", "").split()
    cluster.start(new)
    assert re.search(" n2 .* True", do("members"))
    assert do(f"get apple --serializable --endpoints {new.endpoint}") == "apple\ndefault\n"
    do("member promote n2")
    assert re.search(" n2 .* False", do("members"))
    check_data(lambda command: do(f"{command} --endpoints {new.endpoint}"))


def test_the_first_key_of_the_readme_outlasts_its_server(operator):
    serve, put, get = [each.split() for each in commands_of(ROOT / "README.md") if re.match("serve .*&|put|get", each)]
    cluster = operator.cluster
    for command in (put, get):
        server = cluster.spawn(serve[:-1], Path("log"))
        printed = cluster.run(*command)
        server.send_signal(signal.SIGKILL)
    assert printed == "hello\nworld\n"
