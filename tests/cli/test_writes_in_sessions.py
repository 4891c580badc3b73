"""`put`, `del` and `txn` write in a session, as the Python client does."""

import json
import random
import time
from unittest.mock import Mock

import pytest

from ostraka.api import etcd
from ostraka.client.connections.denials import describe_denial
from ostraka.client.kv import PUT
from ostraka.client.session import REGISTER
from ostraka.database import sessions
from ostraka.errors import NoSpace
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

READ_TXN = json.dumps({"success": [{"request_range": {"key": "k"}}]})


def test_a_put_does_not_replace_a_newer_value_after_a_cut(tmp_path, monkeypatch):
    """In one of the orders, a member gets the put while it can't reach the leader, and forwards it after the cut."""
    monkeypatch.setattr("ostraka.client.connections.endpoints.random", Mock(wraps=random, randrange=lambda _: 0))
    with virtual_cluster(tmp_path) as cluster:
        members, leader = cluster.found(3), cluster.leader()
        cut_off, other = [member for member in members if member is not leader]
        client = cluster.client(leader)
        for order in ((cut_off, leader, other), (leader, cut_off, other)):
            cluster.cut([cut_off], [leader, other])
            cluster.run("put", "k", "old", "--timeout=4s", "--endpoints", ",".join(node.endpoint for node in order))
            client.put("k", "new")
            cluster.heal()
            time.sleep(3)
            assert client.get("k").value == b"new"


def test_each_command_that_writes_has_a_session(run, monkeypatch):
    replies, keep = [], sessions.Sessions.keep_reply
    monkeypatch.setattr(sessions.Sessions, "keep_reply", lambda *arguments: replies.append(keep(*arguments)))
    nested = {"failure": [{"request_txn": {"success": [{"request_delete_range": {"key": "k"}}]}}]}
    for words in (["put", "k", "v"], ["del", "k"], ["txn", json.dumps(nested)], ["txn", READ_TXN]):
        assert run(*words)[0] == 0
    assert len(replies) == 3


def test_a_write_without_an_answer_has_an_unknown_outcome(run, monkeypatch):
    monkeypatch.setattr("ostraka.server.services.kv.default.propose_write", lambda *arguments: None)
    code, shown = run("put", "k", "v", "--timeout=1s")
    assert code == 3 and "it may have been executed or not" in shown


def test_a_txn_that_only_reads_needs_no_majority(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        survivor, other = cluster.found(2)
        cluster.run("put", "k", "v")
        time.sleep(1)
        other.kill()
        assert cluster.run("txn", READ_TXN, "--consistency=eventual", "--endpoints", survivor.endpoint).endswith("v\n")


def test_a_full_database_refuses_puts_and_takes_deletions(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--quota-backend-bytes=50000", "--auto-compaction-retention=0")
        filler = cluster.client()
        with pytest.raises(NoSpace):
            for _ in range(100):
                filler.put("k", bytes(4096))
        assert "database space exceeded" in cluster.run("put", "other", "v", code=3)
        assert cluster.run("del", "k") == "1\n"


@pytest.mark.parametrize("keyspace", ["default", "orders"])
def test_many_commands_evict_no_session_of_another_client(tmp_path, keyspace, monkeypatch):
    monkeypatch.setattr(sessions.Sessions.__init__, "__defaults__", (3, None))
    monkeypatch.setattr(sessions, "MAX_BRIEF_SESSIONS", 2)
    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1)
        cluster.run("keyspace", "create", "orders", "--sharded")
        client = cluster.client(keyspace=keyspace)
        session = client.call(REGISTER, etcd.RegisterRequest(nonce=2**64 - 1)).client
        for number in range(5):
            cluster.run("put", "k", number, "--keyspace", keyspace)
            if number == 2:  # The rows tell which sessions are brief.
                member.stop()
                cluster.start()
        metadata = ("ostraka-client", str(session)), ("ostraka-request", "1"), ("ostraka-acked", "0")
        assert client.call(PUT, etcd.PutRequest(key=b"k", prev_kv=True), metadata=metadata).prev_kv.value == b"4"


def test_a_denied_session_is_explained_by_the_keyspace():
    assert describe_denial(REGISTER, etcd.RegisterRequest(), "orders")[0] == "any key in the keyspace 'orders'"
