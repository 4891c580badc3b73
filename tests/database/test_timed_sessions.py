"""Sessions since command version 19: they tell clones of a process apart, and their replies expire."""

from copy import deepcopy
from random import Random

import msgspec
import pytest

from ostraka.client.session import ClusterSession
from ostraka.database import commands as c
from ostraka.database import sessions
from ostraka.database.access.signed_commands import CloseSession, OpenSession
from ostraka.database.error_messages import NEEDS_CONSENT, POSITION_TAKEN, REPLY_DISCARDED
from ostraka.database.machine import Database
from ostraka.database.sessions import NUMBER_TIME, REPLY_TIME, ReadSessions, reply_key, row_key
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request

from .dict_table import DictTable
from .local_database import LocalDatabase
from .pbft_database import ANN, Signing

PUT = c.Put(b"k", b"v")
UPGRADE = c.ClusterVersion(c.COMMAND_VERSION)


@pytest.fixture
def store():
    store = LocalDatabase(DictTable())
    store.do(UPGRADE)
    return store


def begin(session, command=PUT):
    return Request(c.encode(command), session.client, *session.begin_request())


def write(store, session, command=PUT):
    request = begin(session, command)
    session.end_request(request.number)
    return store.submit(request)[0]


def replies(store):
    return [key for key in store.table.rows if key.startswith(reply_key(0, 0)[:1])]


def expire(store, after, large_before=0):
    store.now += after
    return store.do(c.DropReplies(store.now, large_before))


def large_reply(store, size):
    store.do(c.Put(b"large", bytes(size)))
    return c.Txn((), (c.Range(b"large"), PUT))


def test_a_clone_learns_that_it_was_not_executed_also_when_the_floor_has_passed_it(store):
    one = ClusterSession(store.session())
    write(store, one)
    refused = begin(deepcopy(one))
    write(store, one)
    assert store.submit(refused) == [POSITION_TAKEN]
    for _ in range(3):
        write(store, one)
    assert store.submit(refused) == [POSITION_TAKEN] and len(store.changes) == 5


def test_a_reply_that_a_clone_has_acknowledged_leaves_the_outcome_unknown(store):
    one = ClusterSession(store.session())
    other = deepcopy(one)
    executed = begin(one)
    store.submit(executed)
    other.end_request(begin(other).number)  # This one never arrives.
    write(store, other)
    assert store.submit(executed) == [REPLY_DISCARDED]


def test_clones_lose_no_write_in_an_older_cluster_and_the_upgrade_keeps_its_doubts():
    store = LocalDatabase(DictTable())
    one = ClusterSession(store.session())
    other = deepcopy(one)
    first, second = begin(one), begin(other)
    assert store.submit(first, second) == [c.PutDone(2), c.PutDone(3)]
    one.end_request(first.number)
    write(store, one)
    assert len(msgspec.msgpack.decode(store.table.rows[row_key(one.client)])) == 5, "older members store the same"
    store.do(UPGRADE)
    expire(store, SECOND)
    assert store.submit(second) == [REPLY_DISCARDED]


def test_a_refused_number_is_never_executed_after_its_position_was_forgotten(store):
    one = ClusterSession(store.session())
    lower, higher = sorted([begin(deepcopy(one)), begin(one)], key=lambda request: request.number)
    assert store.submit(lower, higher)[1] == POSITION_TAKEN
    expire(store, NUMBER_TIME)
    assert store.submit(lower, higher) == [REPLY_DISCARDED, POSITION_TAKEN]


@pytest.mark.parametrize("seed", range(8))
def test_each_answer_to_a_clone_is_true_whatever_is_lost_or_repeated(seed, monkeypatch):
    """The clones even stay in their session after a refusal. The database restarts, and is upgraded on the way."""
    monkeypatch.setattr("ostraka.client.session.secrets", rng := Random(seed))
    store = LocalDatabase(DictTable())
    clones, sent, pending, refused = [ClusterSession(store.session())], [], [], set()
    for step in range(400):
        clone = rng.choice(clones)
        if step == 10 * seed:
            store.do(UPGRADE)
        elif rng.random() < 0.05:
            clones = [*clones[-2:], deepcopy(clone)]
            store.database = Database(store.table)
            expire(store, rng.choice((0, 0, REPLY_TIME, NUMBER_TIME)))
        elif rng.random() < 0.5:
            sent.append(begin(clone, c.Put(b"%d" % step)))
            pending.append((clone, sent[-1]))
        elif pending:
            clone, request = pending.pop(rng.randrange(min(len(pending), 3)))
            key = c.decode_command(request.payload).key
            reply = store.submit(request)[0] if rng.random() < 0.9 else None
            if rng.random() < 0.3:
                pending.append((clone, request))
                continue
            clone.end_request(request.number)
            if reply == POSITION_TAKEN:
                refused.add(key)
            elif isinstance(reply, c.PutDone):
                assert store.read(key=key).kvs[0].mod_revision == reply.revision
    store.submit(*sent)
    pairs = store.read(key=b"0", range_end=b"a").kvs
    assert refused and refused.isdisjoint(pair.key for pair in pairs) and {pair.version for pair in pairs} == {1}


def test_a_clone_learns_that_it_was_not_executed_after_another_has_closed_their_signed_session():
    four = Signing()
    one = ClusterSession(four.send(ANN, OpenSession(1)).client)
    other = deepcopy(one)
    assert four.send(ANN, CloseSession(), one.client, *one.begin_request()) == c.Done()
    assert four.send(ANN, PUT, other.client, *other.begin_request()) == POSITION_TAKEN


def test_replies_expire_by_the_time_of_the_log_and_their_session_goes_on(store):
    session = ClusterSession(store.session())
    store.now = 10 * REPLY_TIME
    late, executed = begin(session), begin(session)
    store.submit(executed)
    store.now += REPLY_TIME - 1
    store.do(c.DropReplies(100 * REPLY_TIME, 0))
    assert len(replies(store)) == 1
    expire(store, 1)
    assert not replies(store) and not store.database.read(ReadSessions(), store.table).reply_bytes
    assert store.submit(executed, late) == [REPLY_DISCARDED, c.PutDone(3)]
    for request in (late, executed):
        session.end_request(request.number)
    expire(store, NUMBER_TIME)
    assert not store.database.read(ReadSessions(), store.table).would_drop(c.DropReplies(100 * NUMBER_TIME, 0))
    assert write(store, session) == c.PutDone(4)


def test_replies_expire_although_a_long_downtime_has_set_the_clock_back(store):
    day = 86_400 * SECOND
    store.do(c.MarkClock(0, day))
    store.do(c.MarkClock(0, 100 * day, True))
    write(store, ClusterSession(store.session()))
    store.do(c.MarkClock(0, 1000 * day, True))
    expire(store, SECOND)
    assert not replies(store)


def test_the_replies_of_an_older_release_expire_after_the_upgrade():
    store = LocalDatabase(DictTable())
    request = Request(c.encode(PUT), store.session(), 1)
    store.now = 10 * REPLY_TIME
    first = store.submit(request)
    store.do(UPGRADE)
    expire(store, SECOND)
    expire(store, SECOND)
    assert store.submit(request) == first, "its client may be about to retry"
    expire(store, REPLY_TIME)
    assert not replies(store) and store.submit(request) == [REPLY_DISCARDED]


def test_short_space_drops_only_large_replies_and_the_oldest_first(store):
    command = large_reply(store, 5000)
    small, old, new = (ClusterSession(store.session()) for _ in range(3))
    for session in (small, old, new):
        store.now += SECOND
        write(store, session, PUT if session is small else command)
    expire(store, 0, store.database.read(ReadSessions(), store.table).time_that_leaves(6000))
    assert {int.from_bytes(key[1:9]) for key in replies(store)} == {small.client, new.client}


def test_one_entry_drops_a_limited_number_of_replies(store):
    for nonce in range(sessions.MAX_DROPS // 200 + 1):
        client = store.session(nonce)
        store.submit(*(Request(c.encode(c.Txn((), ())), client, number + 1) for number in range(200)))
    assert expire(store, REPLY_TIME).more and replies(store)
    assert not expire(store, 0).more and not replies(store)


def test_large_replies_do_not_stop_the_requests_that_are_on_their_way(store):
    """Their client would begin another session for them."""
    command, session = large_reply(store, sessions.MAX_REPLY_BYTES * 2 // 3), ClusterSession(store.session())
    late, small, first, second = begin(session), begin(session), begin(session, command), begin(session, command)
    done, *_ = store.submit(small, first, second)
    assert store.submit(first, small) == [REPLY_DISCARDED, done] and len(replies(store)) == 2
    assert isinstance(store.submit(late)[0], c.PutDone)


def test_one_member_of_a_pbft_cluster_drops_no_reply():
    four = Signing()
    four.sign(ANN, PUT)
    four.now += REPLY_TIME
    stored = four.read(ReadSessions())
    assert four.do(1, c.DropReplies(four.now, four.now)) == NEEDS_CONSENT
    four.do(2, c.DropReplies(SECOND, 0))
    assert stored.reply_bytes
    four.do(2, c.DropReplies(four.now, 0))
    assert not stored.reply_bytes
