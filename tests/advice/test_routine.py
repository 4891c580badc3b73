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

without_init = pytest.mark.parametrize("operator", ["folder"], indirect=True)  # No recipe applies.


@long_search
def test_a_single_member_grows_and_shrinks_to_another_one(operator):
    [first] = operator.found(1)
    for number in operator.rounds():
        kept, host = [("n2", "db4"), ("n4", "db1")][number - 1]
        assert "warning" not in operator.follow("init --add-member db4.example.com", renamed=("db4", host))
        second = operator.start(kept)
        assert re.search(f" {kept} .* False", operator.follow("members"))
        third = operator.add_member("db5.example.com")
        operator.check()
        [update] = re.findall("`ostraka (.+?) N`", operator.do(f"node drain {first}", code=1))
        operator.do(f"{update} 1")
        for node in (first, third):
            operator.do(f"node drain {node}")
            assert " is removed" in operator.do(f"member remove {node}")
            assert node.process.wait(TIMEOUT) == 0
            operator.forget(node)
        operator.check()
        operator.do(f"{update} 3")
        first = second


def test_a_working_member_is_replaced(operator):
    members = operator.found()
    shared = Path("cluster/admin/members.yaml")
    shared.write_text(f"---\n{shared.read_text()}")
    for number in operator.rounds():
        old, new = members[number - 1], 3 + number
        operator.follow("init --add-member db4.example.com", renamed=("4", str(new)))
        operator.start(f"n{new}")
        assert re.search(f" n{new} .* False", operator.follow("members"))
        assert f"node {old} is drained" in operator.follow("node drain n4", renamed=("n4", old.name))
        assert " is removed" in operator.follow("member remove n4", renamed=("n4", old.name))
        assert old.process.wait(TIMEOUT) == 0
        operator.advice("endpoint")
        operator.forget(old)
        operator.check()


def test_members_restart_lead_and_move(operator):
    members = operator.found()
    for number in operator.rounds():
        for node in members:
            assert node.stop() == 0
            operator.cluster.start(node)
            until(lambda node=node: operator.fetch(node, "/readyz") == "ok")
            operator.check_data()

        assert " leads" in operator.follow("move-leader n2", "membership")
        assert re.search(" n2 .* True", operator.follow("status", "cluster"))
        operator.check_data()

        host = "db7", f"db{6 + number}"
        operator.follow("init --move n2 --to db7.example.com", renamed=host)
        operator.follow("node update n2 --peer-urls https://db7.example.com:2380", renamed=host)
        members[1].stop()
        members[1] = operator.start("n2")
        operator.check()

        assert [node.stop() for node in members] == [0, 0, 0]
        operator.cluster.start(*members[1:])
        operator.check_data()
        operator.cluster.start(members[0])


@long_search
def test_the_checklist_ends_with_a_backup_that_fills_a_replacement(operator):
    members = operator.found()
    operator.do("init --add-user shop --prefix apple")
    for number in operator.rounds():
        assert "true" in operator.follow("auth status", "cluster")
        backup = f"backup-{number}"
        operator.follow("backup save first-backup", "cluster", ("first-backup", backup))
        operator.check()
        for node in members:
            node.lose_disk()
        operator.directory = f"standby-{number}"
        init = "init db4.example.com db5.example.com db6.example.com --authority cluster/admin --dir standby"
        operator.follow(init, "cluster", ("standby", operator.directory))
        members = [operator.launch(node.name) for node in members]
        operator.do(f"backup restore {backup}")
        operator.check()
        shop = "--config=cluster/shop/client.yaml", "--endpoints=https://db4.example.com:2379"
        assert operator.cluster.run("get", "apple", *shop) == f"apple\ndefault{operator.suffix}\n"


@without_init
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


@without_init
def test_the_first_key_of_the_readme_outlasts_its_server(operator):
    serve, put, get = [each.split() for each in commands_of(ROOT / "README.md") if re.match("serve .*&|put|get", each)]
    cluster = operator.cluster
    for command in (put, get):
        server = cluster.spawn(serve[:-1], Path("log"))
        printed = cluster.run(*command)
        server.send_signal(signal.SIGKILL)
    assert printed == "hello\nworld\n"
