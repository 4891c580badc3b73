"""`ostraka init` on a running cluster: each command a second time, the end of a rotation, and a node's leaked key."""

import shutil
from pathlib import Path

import pytest

from ostraka.client import Client
from tests.virtual.cluster import until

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
