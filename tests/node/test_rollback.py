"""A member starts from an older copy of its disk: the others tell it, and it recovers."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Members, Request
from ostraka.node.divergence.rollback import OLDER_COPY
from ostraka.storage.log.hard_state import FILE
from ostraka.transport.peers import wire
from tests.virtual.inside import InspectedCluster, close_clusters, flip_bit  # noqa: F401

pytestmark = pytest.mark.medium


engines = pytest.mark.parametrize("engine", ["raft", "multipaxos"])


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


@pytest.mark.slow
@engines
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_member_is_told_of_its_rollback_and_catches_up(engine, place):
    cluster = InspectedCluster(engine)
    number = roles(cluster)[place]
    copy = cluster.copy_of(number)
    for keys in ([b"a", b"b"], [b"c"]):  # The same copy is used twice.
        put(cluster, *keys)
        cluster.wait(1)
        node = cluster.start_from(number, copy)
        cluster.until(lambda node=node, keys=keys: has_recovered(node) and keys_at(node)[-1:] == keys[-1:])
    node = cluster.restart(number)
    cluster.wait(3)
    assert not alarms(node) and keys_at(node) == [b"a", b"b", b"c"]


@pytest.mark.slow
@engines
def test_a_copy_that_has_lost_its_generation_is_noticed_each_time(engine):
    cluster = InspectedCluster(engine)
    number = roles(cluster)[1]
    flip_bit(cluster.kill(number).data / FILE, 30)
    cluster.start(number)
    copy = cluster.copy_of(number)
    for key in (b"a", b"b"):
        put(cluster, key)
        cluster.wait(1)
        node = cluster.start_from(number, copy)
        cluster.until(lambda node=node, key=key: has_recovered(node) and key in keys_at(node))


@engines
@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_does_not_vote_without_the_entries_that_it_had_acknowledged(engine, restarts):
    cluster = InspectedCluster(engine)
    leader, follower, laggard = roles(cluster)
    copy = cluster.copy_of(follower)
    cluster.disconnect(laggard)
    put(cluster, b"a")
    node = cluster.start_from(follower, copy)
    cluster.step_until(lambda: node.host.log.own.generation)  # It is told.
    cluster.disconnect(leader)
    if restarts:
        cluster.restart(follower)
    cluster.connect(laggard)
    cluster.wait(6)
    assert not any(cluster.nodes[each].default.role == "leader" for each in (follower, laggard))
    cluster.connect(leader)
    cluster.until(lambda: all(keys_at(each) == [b"a"] for each in cluster.nodes.values()))


@pytest.mark.slow
@engines
def test_all_groups_recover_also_those_that_the_copy_does_not_know(engine):
    cluster = InspectedCluster(engine)
    old = cluster.create("old", data_groups=2)
    number = roles(cluster)[1]
    copy = cluster.copy_of(number)
    new = cluster.create("orders", data_groups=2)
    cluster.put(number, b"a", b"1")
    cluster.wait(1)
    node = cluster.start_from(number, copy)
    cluster.until(lambda: node.keyspaces.get("orders") and has_recovered(node))
    assert sum("has recovered its log" in line for line in node.said) == 1 + len(old.groups) + len(new.groups)
    assert cluster.get(number, b"a") == b"1"
    cluster.wait(3)
    node.said.clear()
    cluster.create("later", data_groups=2)
    cluster.wait(1)
    assert not node.said


@pytest.mark.slow
@engines
@pytest.mark.parametrize("case", ["leader", "leader before its heartbeat", "follower"])
def test_one_of_two_voters_catches_up_although_the_other_is_no_quorum(engine, case):
    """A leader sends an entry before it saves it. So the other one learns of that save only from the next message."""
    cluster = InspectedCluster(engine)
    *voters, third = roles(cluster)
    done = []
    cluster.nodes[voters[0]].default.change_members(Members(tuple(sorted(voters))), done.append)
    cluster.until(lambda: done)
    cluster.kill(third)
    cluster.wait(1)
    number = voters[1 if case == "follower" else 0]
    copy = cluster.copy_of(number)
    put(cluster, b"a")
    if case == "leader":
        cluster.wait(0.2)
    node = cluster.start_from(number, copy)
    cluster.until(lambda: keys_at(node) == [b"a"])
    if case != "leader before its heartbeat":
        cluster.until(lambda: alarms(node))


class RecordedCluster(InspectedCluster):
    """It keeps all frames, from the first election on."""

    def found(self, *numbers):
        self.sent = []
        self.frames.observe = lambda sender, to, frame: self.sent.append((sender, to, wire.encode(frame)))
        super().found(*numbers)


@pytest.mark.slow
@engines
@pytest.mark.parametrize("past", ["none", "rollback", "damaged log", "lost hard state"])
def test_late_and_repeated_frames_raise_no_alarm(engine, past):
    cluster = RecordedCluster(engine)
    number = roles(cluster)[1]
    copy = cluster.copy_of(number)
    put(cluster, b"a", b"b")
    cluster.wait(2)
    if past == "rollback":
        cluster.start_from(number, copy)
    elif past == "damaged log":
        flip_bit(cluster.kill(number).segments()[0], 100)
        assert cluster.start(number).default.log_damage
    cluster.wait(2)
    for turn, each in enumerate((number, 1, 2, 3)):
        down = cluster.kill(each)
        if past == "lost hard state" and turn == 0:
            flip_bit(down.data / FILE, 30)
        node = cluster.start(each)
        cluster.wait(0.5)
        for sender, to, frame in reversed(cluster.sent[:]):
            cluster.nodes[to].host.links.received(sender, frame)
        put(cluster, b"c")
        assert not node.said


def test_a_message_that_waits_for_a_save_names_that_save():
    cluster = InspectedCluster()
    leader, follower, laggard = roles(cluster)
    cluster.disconnect(laggard)
    cluster.wait(2)
    copy, answers = cluster.copy_of(follower), []
    cluster.nodes[leader].default.propose(Request(c.encode(c.Put(b"a", b"v"))), lambda *got: answers.append(got))
    cluster.step_until(lambda: answers)  # The acknowledgement is the follower's only message about the lost record.
    node = cluster.start_from(follower, copy)
    cluster.until(lambda: has_recovered(node))
