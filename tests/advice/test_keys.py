"""`ostraka init` on a running cluster: each command a second time, the end of a rotation, and a node's leaked key."""

import shutil
import time
from pathlib import Path

import pytest

from ostraka.client import Client
from tests.virtual.cluster import TIMEOUT, until

pytestmark = pytest.mark.slow


def found(operator):
    operator.do("init db1.example.com")
    return operator.start("n1")


def repeat(operator, command):
    """Run a command whose goal is reached."""

    def state():
        files = [path for path in Path("cluster").glob("*/*") if path.is_file()]
        return {path: path.read_bytes() for path in files}, operator.do("role list"), operator.do("members")

    before = state()
    assert "nothing was changed" in operator.do(command)
    assert state() == before


def test_a_repeated_command_changes_nothing(operator):
    found(operator)
    for command in ("init --add-user shop --prefix a --prefix b", "init --rotate-key shop"):
        operator.do(command)
        repeat(operator, command)
    repeat(operator, "init --add-user shop")
    assert "role grant-permission" in operator.do("init --add-user shop --prefix c", code=2)

    shutil.copy("cluster/admin/client.key", "cluster/shop")  # A crash has left the new certificate without its key.
    assert "has the new key" in operator.do("init --rotate-key shop")
    operator.do("init --revoke shop")
    assert "rename that folder" in operator.do("init --add-user shop --prefix a", code=2)
    assert "has the new key" in operator.do("init --rotate-key shop")

    operator.do("init --add-member db2.example.com")
    repeat(operator, "init --add-member db2.example.com")
    second = operator.start("n2")
    until(lambda: "True" not in operator.do("members"))
    repeat(operator, "init --add-member db2.example.com")
    repeat(operator, "init db1.example.com")
    assert second.is_ready()


def test_a_rotation_ends_only_after_the_old_key_is_out_of_use(operator):
    found(operator)
    operator.do("init --add-user shop --prefix a")
    with Client(config="cluster/shop/client.yaml") as old:
        old.put("a", "1")
        operator.do("init --rotate-key shop")
        assert "still uses an old key at n1" in operator.do("init --finish-rotation shop", code=1)
        old.put("a", "2")
    assert "are revoked" in operator.do("init --finish-rotation shop")
    repeat(operator, "init --finish-rotation shop")


def test_the_revoked_key_of_a_node_does_not_open_the_cluster_to_its_holder(operator):
    first = found(operator)
    leaked = operator.add_member("db2.example.com")
    assert "remove it first" in operator.do("init --revoke n2", code=1)
    operator.do("member remove n2")
    assert leaked.process.wait(TIMEOUT) == 0
    operator.forget(leaked)
    leaked.lose_disk()
    assert "is revoked" in operator.follow("init --revoke n4", "tls", renamed=("n4", "n2"))
    repeat(operator, "init --revoke n2")
    operator.do("init --renew")

    operator.do("init --add-member db2.example.com")  # The old key is valid for the address of the new member.
    leaked.start()
    time.sleep(5)
    assert not leaked.is_ready() and "was revoked" in first.output() + leaked.output()
    leaked.kill()
    operator.start("n3")


def test_a_data_node_also_needs_a_new_key_of_root(operator):
    found(operator)
    operator.do("init --add-data-node db2.example.com")
    repeat(operator, "init --add-data-node db2.example.com")
    node = operator.start("d1")
    repeat(operator, "init --add-data-node db2.example.com")
    operator.do("node remove d1")
    assert node.process.wait(TIMEOUT) == 0
    assert "--replace-key root" in operator.do("init --revoke d1", code=1)
    operator.do("init --replace-key root")
    repeat(operator, "init --revoke d1")
    assert "Copy cluster/d2" in operator.do("init --add-data-node db2.example.com")
    operator.expire_join_certificates()
    assert operator.add_data_node("db2.example.com").name == "d3"
