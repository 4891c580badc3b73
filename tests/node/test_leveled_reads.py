"""Reads at each consistency level, on members that have lost their connections.

A member that is cut off shows what each level guarantees: for each weaker level, a test sees a read that the next
stronger one would not allow.
"""

from __future__ import annotations

import msgspec
import pytest

import ostraka
from ostraka.checkers.history import Operation
from ostraka.checkers.sessions import check_sessions
from ostraka.checkers.staleness import check_bounded
from ostraka.consensus.shared.clock_drift import outlasting
from ostraka.database import commands as c
from ostraka.errors import FutureRevision, Outdated, StorageError
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.reads.levels import DEFAULT_MAX_WAIT, REVISION_TIMEOUT, LeveledReads
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


counts_requests = pytest.mark.skipif(ostraka.is_compiled(), reason="methods of a compiled group can't be replaced")

EVENTUAL = ReadLevel(Consistency.EVENTUAL)
LINEARIZABLE = ReadLevel(Consistency.LINEARIZABLE)


def bounded(staleness, revision=0):
    return ReadLevel(Consistency.BOUNDED, staleness, revision)


def session(revision):
    return ReadLevel(Consistency.SESSION, revision=revision)


class Follower:
    """A follower, with reads at all levels. It records a history of all writes and reads, as of one session."""

    def __init__(self):
        self.cluster = InspectedCluster()
        leader = self.cluster.leader(1).number
        self.number = next(each for each in self.cluster.nodes if each != leader)
        self.group = self.cluster.nodes[self.number].default
        self.reads = LeveledReads(self.cluster.nodes[self.number].host.clock, self.group, self.revision)
        self.requested = 0  # Number of read indexes that were requested.
        self.history = []
        read_index = self.group.read_index

        def count(ready, since=None):
            self.requested += 1
            read_index(ready, since)

        self.group.read_index = count

    def revision(self):
        return self.group.query(c.ReadStatus()).revision

    def put(self, value):
        """Write a value at the leader, and return its revision."""
        began = self.cluster.now
        revision = self.cluster.do(c.Put(b"k", value)).revision
        self.history.append(Operation(1, "write", value, None, began, self.cluster.now))
        self.cluster.wait(0.001)  # The checkers take operations that touch for concurrent ones.
        return revision

    def begin(self, level):
        """Begin a read. The returned list gets the value, or the error."""
        answers, began = [], self.cluster.now

        def ready(error):
            found = self.group.query(c.Range(b"k")).kvs
            answers.append(error or (found[0].value if found else None))
            if error is None:
                self.history.append(Operation(1, "read", None, answers[0], began, self.cluster.now))

        self.reads.wait(level, ready)
        return answers

    def read(self, level):
        """The value that a read returns. Raises its error."""
        answers = self.begin(level)
        self.cluster.until(lambda: answers)
        if isinstance(answers[0], Exception):
            raise answers[0]
        return answers[0]

    def is_bounded(self, staleness):
        """True if no read was staler than this. With 0, the history is linearizable."""
        return check_bounded(self.history, lambda called: called - staleness).holds

    def is_session(self):
        """True if all session guarantees hold."""
        return not check_sessions(self.history).breaches

    def cut_off(self):
        self.cluster.disconnect(self.number)

    def hold_frames(self):
        """Cut it off until `frames.release`. A new connection would take longer than a read waits."""
        self.cluster.frames.hold = lambda sender, to, frame: self.number in (sender, to)


@counts_requests
def test_a_bounded_read_is_local_until_its_limit_has_passed():
    follower = Follower()
    follower.put(b"old")
    assert follower.read(LINEARIZABLE) == b"old"
    follower.cut_off()
    follower.put(b"new")
    requested = follower.requested
    assert follower.begin(bounded(SECOND)) == [b"old"]  # Served at once.
    assert follower.is_bounded(SECOND) and not follower.is_bounded(0), "a linearizable read would be newer"
    linearizable = follower.begin(LINEARIZABLE)
    follower.cluster.wait(1)
    with pytest.raises(Outdated, match=r"up to \d(\.\d)?s old, and the read allows 1s; ask another member"):
        follower.read(bounded(SECOND))
    assert linearizable == []
    assert follower.requested > requested


def test_a_session_read_may_be_older_than_a_bounded_one():
    follower = Follower()
    revision = follower.put(b"old")
    assert follower.read(session(revision)) == b"old"
    follower.cut_off()
    follower.put(b"new")
    follower.history[-1] = msgspec.structs.replace(follower.history[-1], process=2)  # Another session has written it.
    follower.cluster.wait(5)
    assert follower.begin(session(revision)) == [b"old"]
    assert follower.is_session() and not follower.is_bounded(SECOND)
    with pytest.raises(Outdated):
        follower.read(bounded(SECOND))


def test_an_eventual_read_may_miss_the_writes_of_its_session():
    follower = Follower()
    revision = follower.put(b"old")
    assert follower.read(session(revision)) == b"old"
    follower.cut_off()
    revision = follower.put(b"new")
    assert follower.begin(EVENTUAL) == [b"old"]
    assert not follower.is_session()
    with pytest.raises(Outdated, match=f"has revision {revision - 1}, and the session needs {revision}"):
        follower.read(session(revision))


@counts_requests
def test_a_session_read_waits_for_its_revision():
    follower = Follower()
    follower.hold_frames()
    revision = follower.put(b"new")
    answers = (
        follower.begin(session(revision)),
        follower.begin(session(revision - 1)),
        follower.begin(session(revision)),
    )
    assert answers == ([], [None], [])
    follower.cluster.frames.release()
    follower.cluster.until(lambda: all(answers))
    assert answers == ([b"new"], [None], [b"new"])
    assert not follower.group.read_waiters.on_applied
    assert not follower.requested, "the commit alone must wake the reads"


@pytest.mark.parametrize("consistency", [Consistency.SESSION, Consistency.BOUNDED])
def test_a_read_that_begins_without_connections_succeeds_when_they_return(consistency):
    follower = Follower()
    assert follower.read(LINEARIZABLE) is None
    follower.cut_off()
    answers = follower.begin(ReadLevel(consistency, 10 * SECOND, follower.put(b"new"), max_wait=5 * SECOND))
    assert answers == []
    follower.cluster.connect(follower.number)
    assert follower.cluster.until(lambda: answers) == [b"new"]


def test_a_revision_that_the_cluster_does_not_have():
    """As after a restore from an older backup."""
    follower = Follower()
    revision = follower.put(b"v")
    began = follower.cluster.now
    with pytest.raises(FutureRevision, match=f"revision {revision + 9}, but the cluster has only {revision}"):
        follower.read(session(revision + 9))
    assert REVISION_TIMEOUT <= follower.cluster.now - began < DEFAULT_MAX_WAIT


@counts_requests
def test_the_client_can_limit_the_time_of_waiting():
    follower = Follower()
    with pytest.raises(Outdated, match="no answer in time"):
        follower.read(ReadLevel(Consistency.SESSION, revision=99, max_wait=20 * MILLISECOND))
    follower.cluster.wait(1)
    assert not follower.requested, "the answer comes before the node requests a read index"


def test_a_bounded_read_of_a_session_also_waits_for_its_revision():
    follower = Follower()
    assert follower.read(LINEARIZABLE) is None
    follower.hold_frames()
    revision = follower.put(b"new")
    assert follower.begin(bounded(SECOND)) == [None]
    answers = follower.begin(bounded(SECOND, revision))
    assert answers == []
    follower.cluster.frames.release()
    follower.cluster.until(lambda: answers)
    assert answers == [b"new"]


@counts_requests
def test_frequent_bounded_reads_are_all_local():
    """The next read index is requested in the background, once for each half of the limit."""
    follower = Follower()
    follower.read(bounded(SECOND))
    for _ in range(100):
        follower.cluster.wait(0.05)
        assert follower.begin(bounded(SECOND)) == [None]
    assert 5 < follower.requested < 25


def test_waiting_bounded_reads_share_a_read_index():
    follower = Follower()
    turns = []
    step = follower.group.engine.step

    def count(events, now):
        turns.extend(each for each in events if type(each).__name__ == "Read")
        return step(events, now)

    follower.group.engine.step = count
    answers = []
    for _ in range(5):
        answers.append(follower.begin(bounded(SECOND)))
        follower.cluster.wait(0.00005)  # A turn, but no round trip.
    follower.cluster.until(lambda: all(answers))
    assert len(turns) == 1


def test_a_bounded_read_does_not_join_an_old_read_index():
    follower = Follower()
    follower.cut_off()
    old = follower.begin(bounded(SECOND))
    follower.cluster.wait(1.5)
    new = follower.begin(bounded(SECOND))
    assert (len(follower.group.read_waiters.asked), len(follower.group.read_waiters.new)) == (1, 1)
    follower.cluster.connect(follower.number)
    follower.cluster.until(lambda: old and new)


def test_a_failed_node_refuses_without_reading_its_state():
    """Its state may be the reason of the failure."""
    follower = Follower()
    revision = follower.put(b"v")
    answers = []
    for level in (bounded(SECOND), bounded(SECOND, revision), session(revision + 9)):
        follower.reads.wait(level, answers.append)
    follower.reads._revision = None  # A call of it would fail.
    follower.group.read_waiters.on_applied.clear()
    node = follower.cluster.nodes[follower.number]
    node.server.on_failure.clear()  # Its process would end before the last read has timed out.
    node.host.fail(StorageError("broken"))
    follower.cluster.wait(3)
    assert [type(each) for each in answers] == [Outdated] * 3


def test_the_age_counts_from_the_request_of_the_read_index():
    """A process that stalls while it waits for the answer must not take its state for new."""
    follower = Follower()
    began = follower.cluster.now
    answers = follower.begin(LINEARIZABLE)
    follower.cluster.step_until(lambda: follower.group.read_waiters.asked)
    requested_at = follower.cluster.now
    assert follower.reads.age() is None
    follower.cluster.until(lambda: answers)
    at = follower.group.read_waiters.current_at
    assert began <= at <= requested_at < follower.cluster.now
    drift = follower.group.engine.settings.clock_drift
    assert follower.reads.age() == outlasting(follower.cluster.now - at, drift)


def test_after_a_restart_only_an_eventual_read_is_served_before_the_member_has_caught_up():
    cluster = InspectedCluster()
    keyspace = cluster.create()
    cluster.do(c.Put(b"k", b"v"))
    for number in (1, 2, 3):
        cluster.kill(number)
    node = cluster.start(1)
    reads, answers = LeveledReads(node.host.clock, node.default, lambda: 1), []
    assert reads.is_served(EVENTUAL)
    reads.wait(session(0), answers.append)
    cluster.wait(10)
    assert isinstance(answers.pop(), Outdated)
    groups = [node.host.groups[each] for each in keyspace.groups]
    assert all(group.read_waiters.is_behind for group in groups)
    cluster.start(2)
    reads.wait(session(0), answers.append)
    cluster.until(lambda: answers and not any(group.read_waiters.is_behind for group in groups))
    assert answers == [None] and node.default.query(c.Range(b"k")).kvs
