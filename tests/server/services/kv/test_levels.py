"""Consistency levels that clients name in the metadata of their calls."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database.commands import MemberInfo, Publish, encode
from ostraka.errors import NotLeader
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Members, Request
from ostraka.transport.http2.errors import Status
from tests.server.scripted import CLUSTER, ME, OTHER, World
from tests.server.users import enable

PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
STREAM, DELETE = "/etcdserverpb.KV/RangeStream", "/etcdserverpb.KV/DeleteRange"
KEY, ALL = etcd.RangeRequest(key=b"k"), etcd.RangeRequest(key=b"\0", range_end=b"\0")
READ_TXN = etcd.TxnRequest(success=[etcd.RequestOp(request_range=KEY)])
WRITE_TXN = etcd.TxnRequest(success=[etcd.RequestOp(request_put=etcd.PutRequest(key=b"k", value=b"txn"))])


def level(name="", **more):
    metadata = {"ostraka-consistency": name} if name else {}
    return metadata | {f"ostraka-{key.replace('_', '-')}": value for key, value in more.items()}


def answer(world, path, ask, **metadata):
    """The outcome of a call that needs no answer of the group. Fails if it does."""
    outcomes = world.call(path, ask, **metadata)
    world.clock.turn()
    world.deliver()
    [outcome] = outcomes
    return outcome


def token(revision):
    return f"{CLUSTER:x}-{revision}"


@pytest.fixture
def world():
    """A member whose state was current half a second ago."""
    world = World()
    world.decided(PUT, etcd.PutRequest(key=b"k", value=b"v"))
    world.decided(RANGE, KEY)
    world.clock.time += SECOND // 2
    return world


@pytest.mark.parametrize(("path", "ask"), [(RANGE, KEY), (RANGE, ALL), (STREAM, ALL), (TXN, READ_TXN)])
@pytest.mark.parametrize(
    "metadata",
    [
        level("eventual"),
        level("session"),
        level(session=token(2)),
        level("bounded", max_staleness="1s"),
        level(max_staleness="1m", session=token(1)),
    ],
)
def test_a_recent_state_is_read_at_once(world, path, ask, metadata):
    outcome = answer(world, path, ask, **metadata)
    assert (outcome.status, outcome.trailers["ostraka-staleness"]) == (0, "610ms")  # With the drift of clocks.
    assert outcome.trailers["ostraka-session"] == token(2)
    assert b"v" in outcome.body


@pytest.mark.parametrize(("path", "ask"), [(RANGE, KEY), (RANGE, ALL), (STREAM, ALL), (TXN, READ_TXN)])
@pytest.mark.parametrize("metadata", [level("linearizable"), level("bounded", max_staleness="550ms")])
def test_other_reads_wait_for_a_read_index(world, path, ask, metadata):
    outcomes = world.call(path, ask, **metadata)
    world.clock.turn()
    world.deliver()
    assert not outcomes and len(world.engine.reads) == 1
    world.engine.decide()
    world.clock.turn()
    world.deliver()
    assert (outcomes[0].status, outcomes[0].trailers["ostraka-staleness"]) == (0, "2ms")


def test_without_a_level_the_reply_has_no_metadata(world):
    outcomes = world.call(RANGE, KEY)
    world.settle()
    assert outcomes[0].trailers == {}


def test_writes_return_the_token_of_the_session(world):
    for revision, (path, ask) in enumerate(
        [(PUT, etcd.PutRequest(key=b"k")), (TXN, WRITE_TXN), (DELETE, etcd.DeleteRangeRequest(key=b"k"))], start=3
    ):
        outcomes = world.call(path, ask, **level("session", session=token(2)))
        world.settle()
        assert outcomes[0].trailers == {"ostraka-session": token(revision)}


def test_a_session_read_waits_for_its_revision(world):
    [one, whole] = [world.call(RANGE, ask, **level(session=token(3))) for ask in (KEY, ALL)]
    world.clock.turn()
    assert not one and not whole and not world.engine.reads
    world.call(PUT, etcd.PutRequest(key=b"k", value=b"new"))
    world.settle()
    for [outcome] in (one, whole):
        assert outcome.trailers["ostraka-session"] == token(3) and b"new" in outcome.body


def test_a_new_member_does_not_know_the_age_of_its_state():
    world = World()
    assert answer(world, RANGE, KEY, **level("eventual")).trailers["ostraka-staleness"] == "unknown"


def test_a_refused_bounded_read_says_what_to_do(world):
    outcomes = world.call(RANGE, KEY, **level("bounded", max_staleness="100ms"))
    world.engine.refuse(NotLeader("no leader"))
    world.deliver()
    assert outcomes[0].status == Status.UNAVAILABLE
    assert outcomes[0].message == (
        "ostraka: this member can't get a newer state from the others (no leader): its state is up to 600ms old, and "
        "the read allows 100ms; ask another member, or read with the consistency eventual"
    )


def test_a_token_of_a_lost_history_is_an_error(world):
    outcomes = world.call(RANGE, KEY, **level("session", session=token(99)))
    world.clock.pass_time(100 * MILLISECOND)
    world.settle()
    assert outcomes[0].status == Status.FAILED_PRECONDITION
    assert "revision 99, but the cluster has only 2" in outcomes[0].message


@pytest.mark.parametrize(
    ("metadata", "reason"),
    [
        (level("strong"), "there is no consistency 'strong': give one of linearizable, bounded, session, eventual"),
        (level("bounded"), "ostraka-max-staleness is necessary with the consistency bounded"),
        (level("eventual", max_staleness="1s"), "ostraka-max-staleness is necessary with the consistency bounded"),
        (level(max_staleness="soon"), "invalid ostraka-max-staleness 'soon': give a number with its unit, such as 10m"),
        (level("session", max_wait="-1s"), "invalid ostraka-max-wait '-1s'"),
        (level(session=f"{CLUSTER + 1:x}-2"), f"this session belongs to cluster {CLUSTER + 1:x}, and this member to"),
        (level(session="nonsense"), "'nonsense' is not the token of a session"),
        (level(session=f"{CLUSTER:x}-{'9' * 30}"), "is not the token of a session"),
        (level(session=f"{CLUSTER:x}-\xb2"), "is not the token of a session"),
    ],
)
def test_invalid_metadata_is_explained(world, metadata, reason):
    for path, ask in ((RANGE, KEY), (PUT, etcd.PutRequest(key=b"k"))):
        status, message = world.refused(path, ask, **metadata)
        assert (status, message.endswith("; nothing was done")) == (Status.INVALID_ARGUMENT, True)
        assert reason in message
    assert world.decided(RANGE, KEY).header.revision == 2


def test_learners_serve_named_levels_only(world):
    """Without a level, a learner refuses what etcd's learners refuse."""
    world.engine.assume(Members((OTHER,), learners=(ME,)))
    assert world.refused(RANGE, KEY) == (Status.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
    for path, ask in ((RANGE, KEY), (RANGE, ALL), (STREAM, ALL), (TXN, READ_TXN)):
        for name in ("eventual", "session"):
            assert answer(world, path, ask, **level(name)).status == 0
        outcomes = world.call(path, ask, **level("linearizable"))
        world.settle()
        assert outcomes[0].status == 0
    for path, ask in ((PUT, etcd.PutRequest(key=b"k")), (TXN, WRITE_TXN)):
        assert world.refused(path, ask, **level("session"))[0] == Status.FAILED_PRECONDITION


def test_a_member_that_recovers_its_log_serves_its_old_state(world):
    world.group.log_damage = "the log was damaged"
    assert world.refused(RANGE, KEY, **level("eventual"))[0] == Status.UNAVAILABLE, "it has no state yet"
    publish = Publish(MemberInfo(ME, "me", (), ()), world.host.identity.disk)
    world.group.propose(Request(encode(publish)), lambda reply, error: None)
    world.engine.decide()
    for path, ask in ((RANGE, KEY), (RANGE, ALL), (STREAM, ALL), (TXN, READ_TXN)):
        for metadata in (level("eventual"), level(session=token(2))):
            assert b"v" in answer(world, path, ask, **metadata).body
        for metadata in ({}, level("linearizable"), level("bounded", max_staleness="1h")):
            assert world.refused(path, ask, **metadata)[0] == Status.UNAVAILABLE


@pytest.mark.parametrize("metadata", [{}, level("eventual"), level(session=token(2)), level(max_staleness="1s")])
def test_reads_that_arrive_together_get_the_same_replies(world, metadata):
    """The first read of a connection is answered alone, and the others together."""
    for value in (b"", b"v" * 300, b"v" * 5_000, b"v" * 50_000):
        world.decided(PUT, etcd.PutRequest(key=b"long", value=value))
        asks = [etcd.RangeRequest(key=key, serializable=True) for key in (b"k", b"long", b"missing", b"k")]
        first = [answer(world, RANGE, ask, **metadata) for ask in asks]
        later = []
        for ask in asks:
            world.client.unary(RANGE, ask.SerializeToString(), later.append, 0, metadata=metadata.items())
        world.deliver()
        world.clock.turn()
        world.deliver()
        assert sorted(each.body for each in later) == sorted(each.body for each in first)
        assert [each.trailers for each in later] == [first[0].trailers] * 4


def test_each_read_needs_a_state_that_is_recent_enough(world):
    """Also if an earlier one with the same metadata was served at once."""
    metadata = level("bounded", max_staleness="1s")
    assert answer(world, RANGE, KEY, **metadata).status == answer(world, RANGE, KEY, **metadata).status == 0
    world.clock.time += SECOND
    assert not world.call(RANGE, KEY, **metadata) and world.engine.reads
    world.group.log_damage = "lost"
    assert world.call(RANGE, KEY, **metadata)[0].status == Status.UNAVAILABLE


def test_permissions_hold_for_reads_that_arrive_together(world):
    assert answer(world, RANGE, KEY, **level("eventual")).status == 0
    assert answer(world, RANGE, KEY, **level("eventual")).status == 0
    enable(world)
    outcomes = world.call(RANGE, KEY, **level("eventual"))
    world.settle()
    assert outcomes[0].status == Status.INVALID_ARGUMENT and "user name is empty" in outcomes[0].message
