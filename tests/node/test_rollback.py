"""A member starts from an older copy of its disk: the others tell it, and it recovers."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.consensus.raft.messages import AnnounceLogRecovery
from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Members, Request
from ostraka.node.divergence.rollback import OLDER_COPY
from ostraka.storage.log.hard_state import FILE
from ostraka.transport.peers import wire
from tests.node.interventions import copy_of, roll_back
from tests.node.small_cluster import Cluster, Network

engines = pytest.mark.parametrize("engine", [RAFT, MULTIPAXOS], ids=lambda engine: engine.name)


def put(cluster, *keys):
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    for key in keys:
        cluster.do(c.Put(key, b"v"))


def keys_at(node):
    return [each.key for each in node.default.query(c.Range(b"a", b"z")).kvs]


def roles(cluster):
    """The leader's number, and those of the followers."""
    leader = cluster.leader(DEFAULT_GROUP).number
    return leader, *sorted(set(cluster.nodes) - {leader})


def alarms(node):
    return [line for line in node.said if line.startswith(OLDER_COPY)]


def has_recovered(node):
    return alarms(node) and not any(group.log_damage for group in node.host.groups.values())


@engines
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_member_is_told_of_its_rollback_and_catches_up(engine, place):
    cluster = Cluster(engine)
    number = roles(cluster)[place]
    copy = copy_of(cluster.nodes[number])
    for keys in ([b"a", b"b"], [b"c"]):  # The same copy is used twice.
        put(cluster, *keys)
        cluster.wait(1)
        node = roll_back(cluster, number, copy)
        cluster.until(lambda node=node, keys=keys: has_recovered(node) and keys_at(node)[-1:] == keys[-1:])
    node = cluster.restart(number)
    cluster.wait(3)
    assert not alarms(node) and keys_at(node) == [b"a", b"b", b"c"]


@engines
def test_a_copy_that_has_lost_its_generation_is_noticed_each_time(engine):
    cluster = Cluster(engine)
    number = roles(cluster)[1]
    cluster.nodes[number].disk.files[FILE][30] ^= 1
    copy = copy_of(cluster.restart(number))
    for key in (b"a", b"b"):
        put(cluster, key)
        cluster.wait(1)
        node = roll_back(cluster, number, copy)
        cluster.until(lambda node=node, key=key: has_recovered(node) and key in keys_at(node))


@engines
@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_does_not_vote_without_the_entries_that_it_had_acknowledged(engine, restarts):
    cluster = Cluster(engine)
    leader, follower, laggard = roles(cluster)
    copy = copy_of(cluster.nodes[follower])
    cluster.disconnect(laggard)
    put(cluster, b"a")
    node = roll_back(cluster, follower, copy)
    while not node.host.log.own.generation:
        assert cluster.loop.time < 60e9, "the member is never told"
        cluster.loop.turn()
    cluster.disconnect(leader)
    if restarts:
        cluster.restart(follower)
    cluster.connect(laggard)
    cluster.wait(6)
    assert not any(cluster.nodes[each].default.role == "leader" for each in (follower, laggard))
    cluster.connect(leader)
    cluster.until(lambda: all(keys_at(each) == [b"a"] for each in cluster.nodes.values()))


@engines
def test_all_groups_recover_also_those_that_the_copy_does_not_know(engine):
    cluster = Cluster(engine)
    old = cluster.create("old", data_groups=2)
    number = roles(cluster)[1]
    copy = copy_of(cluster.nodes[number])
    new = cluster.create("orders", data_groups=2)
    cluster.put(number, b"a", b"1")
    cluster.wait(1)
    node = roll_back(cluster, number, copy)
    cluster.until(lambda: node.keyspaces.get("orders") and has_recovered(node))
    assert sum("has recovered its log" in line for line in node.said) == 1 + len(old.groups) + len(new.groups)
    assert cluster.get(number, b"a") == b"1"
    cluster.wait(3)
    node.said.clear()
    cluster.create("later", data_groups=2)
    cluster.wait(1)
    assert not node.said


@engines
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_one_of_two_voters_catches_up_although_the_other_is_no_quorum(engine, place):
    cluster = Cluster(engine)
    *voters, third = roles(cluster)
    done = []
    cluster.nodes[voters[0]].default.change_members(Members(tuple(sorted(voters))), done.append)
    cluster.until(lambda: done)
    cluster.kill(third)
    cluster.wait(1)
    copy = copy_of(cluster.nodes[voters[place]])
    put(cluster, b"a")
    node = roll_back(cluster, voters[place], copy)
    cluster.until(lambda: alarms(node) and keys_at(node) == [b"a"])


@engines
@pytest.mark.parametrize("past", ["none", "rollback", "damaged log", "lost hard state"])
def test_late_and_repeated_frames_raise_no_alarm(engine, past, monkeypatch):
    frames, send = [], Network.send
    monkeypatch.setattr(Network, "send", lambda self, *what: (frames.append((self.node, *what)), send(self, *what)))
    cluster = Cluster(engine)
    number = roles(cluster)[1]
    copy = copy_of(cluster.nodes[number])
    put(cluster, b"a", b"b")
    cluster.wait(2)
    if past == "rollback":
        roll_back(cluster, number, copy)
    elif past == "damaged log":
        cluster.nodes[number].disk.files["wal-0000000000000001"][100] ^= 1
        assert cluster.restart(number).default.log_damage
    cluster.wait(2)
    if past == "lost hard state":
        cluster.nodes[number].disk.files[FILE][30] ^= 1
    for each in (number, 1, 2, 3):
        node = cluster.restart(each)
        cluster.wait(0.5)
        for sender, to, frame in reversed(frames[:]):
            cluster.nodes[to].host.links.received(sender, frame)
        put(cluster, b"c")
        assert not node.said


def test_a_message_that_waits_for_a_save_names_that_save():
    cluster = Cluster()
    leader, follower, laggard = roles(cluster)
    cluster.disconnect(laggard)
    cluster.wait(2)
    copy, answers = copy_of(cluster.nodes[follower]), []
    cluster.nodes[leader].default.propose(Request(c.encode(c.Put(b"a", b"v"))), lambda *got: answers.append(got))
    while not answers:  # The acknowledgement is the follower's only message about the lost record.
        cluster.loop.turn()
    node = roll_back(cluster, follower, copy)
    cluster.until(lambda: has_recovered(node))


def test_members_of_older_versions_are_heard_and_never_told():
    cluster = Cluster()
    sent = []
    host = cluster.nodes[1].host
    host.network.send = lambda to, frame: sent.append(wire.decode_frame(frame))
    before = len(host.groups[DEFAULT_GROUP].inbox)
    host.links.received(2, wire.encode_message(DEFAULT_GROUP, AnnounceLogRecovery(1)))
    assert len(host.groups[DEFAULT_GROUP].inbox) == before + 1 and not sent
