"""Calls that wait for one group take no room from the calls for other groups."""

import itertools

import pytest

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.model.ids import MILLISECOND
from ostraka.server.rpc.admission import large_requests
from ostraka.sharding.writes.batches import GROUP_TIMEOUT
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import PUT, RANGE, Placed
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


TXN = "/etcdserverpb.KV/Txn"
PROMPT = 50 * MILLISECOND  # Virtual time.


def put(key, size=20_000):
    return PUT, etcd.PutRequest(key=key, value=bytes(size))


def large_put(key):
    return put(key, 200_000)


def deletion(key):
    return "/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=key, range_end=key + b"\1")


def two_puts(key):
    return TXN, etcd.TxnRequest(success=[{"request_put": put(each)[1]} for each in (b"b" + key, key)])


def many_puts(prefix):
    return TXN, etcd.TxnRequest(success=[{"request_put": {"key": b"%s/%d" % (prefix, each)}} for each in range(128)])


def commit(key):
    writes = [{"key": key, "value": bytes(20_000)}]
    return "/ostraka.v1.Transactions/Commit", etcd.CommitRequest(request=key.ljust(16), writes=writes)


def listing(key):
    return RANGE, etcd.RangeRequest(key=b"a", range_end=key)


class Program:
    """One connection to a member. Keys from "m" on need node 6, and the others don't."""

    def __init__(self, groups=((4, 5), (5, 6)), members=1):
        self.cluster = Placed(groups, members=members)
        self.port = Port(self.cluster, 1, "")
        self.numbers = itertools.count()

    def call(self, make, prefix, keyspace="orders"):
        key = b"%s%d" % (prefix, next(self.numbers))
        return self.port.call(*make(key), **({KEYSPACE: keyspace} if keyspace else {}))

    def crowd(self, make, prefix=b"x", keyspace="orders"):
        """Begin a hundred calls within two seconds."""
        calls = []
        for _ in range(100):
            calls.append(self.call(make, prefix, keyspace))
            self.port.wait(0.02)
        return calls

    def set_sync_time(self, seconds):
        self.cluster.machines[6].machine.sync_time = seconds

    def finish(self, calls):
        """Returns the errors of these calls."""
        self.port.until(lambda: all(calls))
        return [outcome.message for [outcome] in calls if outcome.status]

    def longest_wait(self, make, keyspaces=("orders", "")):
        waits = []
        for keyspace in keyspaces * 3:
            began = self.cluster.now
            assert not self.finish([self.call(make, b"c", keyspace) for _ in range(2)])
            waits.append(self.cluster.now - began)
            self.port.wait(0.15)
        return max(waits)


@pytest.mark.parametrize("write", [put, large_put, deletion, two_puts, commit])
def test_writes_to_a_group_without_a_quorum_delay_no_others(write):
    program = Program(members=3)
    program.cluster.kill(6)
    program.crowd(write)
    keyspaces = ("orders",) if write is commit else ("orders", "")  # The default keyspace demands a session.
    assert program.longest_wait(write, keyspaces) < PROMPT


def test_writes_to_a_group_with_a_slow_disk_succeed_and_delay_only_their_batch():
    program = Program()
    program.set_sync_time(0.6)
    calls = program.crowd(put)
    assert program.longest_wait(put, ("",)) < PROMPT
    assert program.longest_wait(put, ("orders",)) < GROUP_TIMEOUT + PROMPT, "they may share a batch"
    program.set_sync_time(0)
    assert not program.finish(calls[-50:])


@pytest.mark.slow
def test_writes_to_a_default_keyspace_without_a_quorum_delay_no_sharded_ones():
    program = Program(members=3)
    program.cluster.frames.cut((1,), (2, 3))
    program.port.wait(6)
    program.crowd(large_put, keyspace="")
    assert program.longest_wait(large_put, ("orders",)) < PROMPT


def test_lists_that_reach_a_group_without_a_quorum_delay_no_others():
    program = Program(((4,), (6,)))
    assert not program.finish([program.call(many_puts, b"a") for _ in range(20)])
    program.cluster.kill(6)
    program.call(listing, b"x")
    program.port.wait(1)
    for _ in range(40):
        program.call(listing, b"x")
    program.port.wait(0.2)
    assert program.longest_wait(listing, ("orders",)) < PROMPT


@pytest.mark.slow
def test_writes_to_a_failing_group_are_refused_when_they_fill_their_memory(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_SET_ASIDE_BYTES", 1 << 20)
    program = Program()
    program.cluster.kill(6)
    assert program.finish([program.call(put, b"x")])
    calls = program.crowd(large_put)
    assert program.longest_wait(large_put) < PROMPT
    assert len([each for each in calls if each and "nothing was done: writes that wait" in repr(each)]) > 80


@pytest.mark.slow
def test_a_group_that_becomes_slow_keeps_the_window_that_its_writes_had():
    program = Program()
    for _ in range(3):
        assert not program.finish([program.call(put, b"x") for _ in range(100)])
    program.port.wait(0.02)  # Behind a slow sync of the earlier writes, the next call to the group would time out.
    program.set_sync_time(0.6)
    began = program.cluster.now
    assert not program.finish([program.call(put, b"x")])
    assert program.cluster.now - began > GROUP_TIMEOUT
    calls = [program.call(put, b"x") for _ in range(50)]
    program.port.wait(0.1)
    assert not any(calls), "the group is slow"
    assert not program.port.member.gates.waiting.calls
    assert not program.finish(calls)
