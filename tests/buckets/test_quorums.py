"""Reads and writes of buckets: quorums, refusals, hints and retries."""

from __future__ import annotations

import pytest

from ostraka.buckets.messages import Forward, Read, Write, Written
from ostraka.buckets.operations import Add, Assign, ChangeSet, Delete
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Get
from ostraka.buckets.serving import writing
from ostraka.buckets.state import kept_hints, request_ids
from ostraka.errors import NotExecuted, OutcomeUnknown, PartlyWritten, Refused, RightsElsewhere, TooFewReplicas
from ostraka.model.buckets import ValueType
from ostraka.model.effects import Save, Send
from ostraka.model.events import Receive
from ostraka.model.ids import SECOND

from .cluster import decode
from .replicas import BOUNDED, COUNTER, SET, add, bucket, owners, ready


def test_every_member_serves_every_key():
    cluster = ready(5, bucket(SET, 2, 2, 2))
    for member in cluster.members:
        done = cluster.ask(member, add(b"%d" % member))
        assert isinstance(done, Changed), done
    for member in cluster.members:
        assert cluster.ask(member, Get(1, b"key")).value == (b"1", b"2", b"3", b"4", b"5")


@pytest.mark.parametrize(
    ("read", "write", "durable", "names"), [(1, 2, 2, "durable W = 2"), (1, 2, 1, "W = 2"), (2, 1, 1, "R = 2")]
)
def test_a_refusal_names_the_quorum_that_was_not_reached(read, write, durable, names):
    """Both for partitions that the members have noticed, and for silent ones."""
    cluster = ready(3, bucket(SET, read, write, durable))
    for noticed in (True, False):
        cluster.divide([1], [2, 3], noticed=noticed)
        cluster.run(0 if noticed else 4)
        refused = cluster.ask(1, add(b"x") if write > 1 else Get(1, b"key"))
        assert isinstance(refused, TooFewReplicas), refused
        assert str(refused).startswith(names + " can't be reached")
        cluster.heal()
        cluster.run(2)
        assert cluster.ask(1, Get(1, b"key")).value is None, "a refused write was executed"


def test_a_write_that_reached_some_replicas_is_reported_as_such():
    """The partition begins just before the write, so that the coordinator does not know of it."""
    cluster = ready(3, bucket(SET, 1, 2, 2))
    cluster.divide([1], [2, 3], noticed=False)
    result = cluster.ask(1, add(b"x"))
    assert isinstance(result, PartlyWritten), result
    assert str(result).startswith("durable W = 2 was not reached in time: 1 of the key's 3 owners")
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key")).value == (b"x",)


def test_one_member_alone_serves_its_first_bucket():
    """No other member could complete its data."""
    assert isinstance(ready(1, bucket(SET, 1, 1, 1, replicas=1)).ask(1, add(b"x")), Changed)


def test_a_request_can_have_its_own_quorums():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.divide([1], [2, 3])
    assert isinstance(cluster.ask(1, add(b"x")), TooFewReplicas)
    assert isinstance(cluster.ask(1, add(b"x", write=1, durable_write=1)), Changed)
    assert isinstance(cluster.ask(1, Get(1, b"key")), TooFewReplicas)
    assert cluster.ask(1, Get(1, b"key", read=1)).value == (b"x",)


@pytest.mark.parametrize(
    "request_",
    [
        Get(2, b"key"),
        Get(1, b"key", read=4),
        add(b"x", write=4),
        add(b"x", write=1, durable_write=2),
    ],
)
def test_impossible_requests_are_refused(request_):
    assert isinstance(ready(3, bucket(SET, 2, 2, 2)).ask(1, request_), Refused)


def test_both_sides_of_a_partition_write_and_the_values_merge():
    cluster = ready(2, bucket(SET, 1, 1, 1, replicas=2))
    cluster.divide([1], [2])
    assert cluster.ask(1, add(b"x")).value == (b"x",)
    assert cluster.ask(2, add(b"y")).value == (b"y",)
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(1, Get(1, b"key")).value == cluster.ask(2, Get(1, b"key")).value == (b"x", b"y")


# ---- Hints -----------------------------------------------------------------------------------------------------------


def test_a_hint_counts_for_w_and_never_as_durable():
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, *others = owners(cluster, b"key")
    cluster.divide([first, *sorted(cluster.members.keys() - {first, *others})], others)
    assert isinstance(cluster.ask(first, add(b"x")), Changed)
    refused = cluster.ask(first, add(b"y", durable_write=2))
    assert isinstance(refused, TooFewReplicas) and "durable W = 2" in str(refused)
    assert isinstance(cluster.ask(first, add(b"z", write=3, durable_write=1)), TooFewReplicas)


def test_a_hint_that_arrives_does_not_make_a_write_durable():
    cluster = ready(4, bucket(SET, 1, 2, 2))
    first, *others = owners(cluster, b"key")
    [helper] = cluster.members.keys() - {first, *others}
    cluster.divide([first, helper], others, noticed=False)
    result = cluster.ask(first, add(b"x"))
    assert isinstance(result, PartlyWritten), result
    assert cluster.members[helper].replica.hints.count, "the coordinator should have asked for a hint"


def test_hints_are_delivered_when_their_owner_is_back():
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, second, third = owners(cluster, b"key")
    [helper] = cluster.members.keys() - {first, second, third}
    cluster.members[second].crash()
    cluster.members[third].crash()
    cluster.run(4)
    assert isinstance(cluster.ask(first, add(b"x")), Changed)
    [home] = cluster.members[helper].replica.hints.homes
    cluster.members[first].crash()  # Only the hint can bring the write to another owner.
    cluster.members[home].start()
    cluster.run(5)
    assert cluster.members[home].replica.data.row(1, b"key") is not None
    assert cluster.members[helper].replica.status().hints == 0


def test_a_member_that_starts_while_it_is_cut_off_keeps_its_hints():
    """It does not know the ring yet."""
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, *others = owners(cluster, b"key")
    [helper] = cluster.members.keys() - {first, *others}
    cluster.divide([first, helper], others)
    assert isinstance(cluster.ask(first, add(b"x")), Changed)
    cluster.members[helper].crash()
    cluster.divide([helper], [first, *others])
    cluster.members[helper].start()
    cluster.run(3)
    assert cluster.members[helper].replica.hints.count == 1


def test_replicas_converge_without_hints(monkeypatch):
    """Cassandra drops hints after three hours, and only a manual repair finds the rest."""
    monkeypatch.setattr(kept_hints, "MAX_HINTS", 0)
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, second, third = owners(cluster, b"key")
    cluster.members[third].crash()
    assert isinstance(cluster.ask(first, add(b"x")), Changed)
    cluster.members[third].start()
    cluster.run(5)
    assert cluster.members[third].replica.data.row(1, b"key") == cluster.members[first].replica.data.row(1, b"key")
    cluster.divide([first, *cluster.members.keys() - {first, second, third}], [second, third], noticed=False)
    assert isinstance(cluster.ask(first, add(b"y")), PartlyWritten), "a hint was accepted without room"


@pytest.mark.parametrize("sloppy", [True, False])
def test_only_sloppy_quorums_allow_stale_reads(sloppy):
    """R + W > N guarantees the newest value, unless a hint has taken an owner's place. (Kleppmann, chapter 5)"""
    cluster = ready(4, bucket(SET, 2, 2, 1, sloppy))
    first, *others = owners(cluster, b"key")
    cluster.divide([first, *sorted(cluster.members.keys() - {first, *others})], others)
    result = cluster.ask(first, add(b"x"))
    found = cluster.ask(others[0], Get(1, b"key"))
    assert isinstance(result, Changed if sloppy else TooFewReplicas), result
    assert found.value is None


# ---- Retries ---------------------------------------------------------------------------------------------------------


def test_a_retry_is_counted_once_at_every_member():
    """Riak's clients must not repeat an increment after a timeout. (riak-python-client#255)"""
    cluster = ready(4, bucket(COUNTER, 2, 2, 2))
    first = Change(1, b"key", Add(5), request=b"id")
    assert cluster.ask(1, first).value == 5
    for member in cluster.members:
        for _ in range(2):
            again = cluster.ask(member, Change(1, b"key", Add(5), request=b"id", age=SECOND))
            assert isinstance(again, Changed) and again.value == 5, again
    assert cluster.ask(2, Get(1, b"key")).value == 5


def test_a_retry_has_an_unknown_outcome_while_the_first_coordinator_is_away():
    """The first coordinator has executed the request alone."""
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    cluster.divide([1], [2, 3], noticed=False)
    assert cluster.ask(1, Change(1, b"key", Add(5), request=b"id")).value == 5
    retry = Change(1, b"key", Add(5), request=b"id", age=SECOND)
    assert isinstance(cluster.ask(2, retry), OutcomeUnknown)
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(2, retry).value == 5


@pytest.mark.parametrize(
    ("kind", "first", "second", "expected"),
    [
        (ValueType.LAST_WRITER_WINS_REGISTER, Assign(b"old"), Assign(b"new"), b"new"),
        (SET, ChangeSet((b"x",)), ChangeSet((), (b"x",)), None),
    ],
)
def test_a_late_first_attempt_undoes_no_later_write(kind, first, second, expected):
    """Member 1 is paused, with the first attempt in its socket. The client goes on when it has a success."""
    cluster = ready(3, bucket(kind, 2, 2, 2))
    cluster.divide([1], [2, 3], noticed=False)
    retry = Change(1, b"key", first, request=b"id", age=SECOND)
    result = cluster.ask(2, retry)
    is_done = isinstance(result, Changed)
    assert is_done or isinstance(result, OutcomeUnknown), result
    if is_done:
        cluster.ask(2, Change(1, b"key", second))
    cluster.members[1].ask(Change(1, b"key", first, request=b"id"), print)
    cluster.heal()
    cluster.run(5)
    if not is_done:
        assert isinstance(cluster.ask(2, retry), Changed)
        cluster.ask(2, Change(1, b"key", second))
    assert cluster.ask(3, Get(1, b"key", read=3)).value == expected


def test_a_retry_is_not_executed_by_owners_that_have_forgotten_it_before_their_start(monkeypatch):
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 1)
    cluster = ready(1, bucket(COUNTER, 1, 1, 1, replicas=1))
    for name in (b"first", b"second"):
        cluster.ask(1, Change(1, b"key", Add(1), request=name))
    monkeypatch.undo()
    cluster.members[1].crash()
    cluster.members[1].start()
    assert isinstance(cluster.ask(1, Change(1, b"key", Add(1), request=b"first", age=SECOND)), OutcomeUnknown)


def test_a_retry_is_acknowledged_only_if_its_owners_have_the_write():
    """Member 2 has removed a later tombstone. So it accepts the row only as the answer to a question."""
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.divide([1], [2, 3], noticed=False)
    done = cluster.ask(1, add(b"x", request=b"id"))
    cluster.run(0.1)
    cluster.members[2].replica.knowledge(1, partition_of(b"key")).purged = done.seen.context
    cluster.heal()
    assert cluster.ask(2, add(b"x", request=b"id", age=SECOND)).value == (b"x",)


def test_a_replica_remembers_a_limited_number_of_requests(monkeypatch):
    """It does not execute a retry of a request that it may have forgotten."""
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 3)
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    for number in range(5):
        cluster.ask(1, Change(1, b"key", Add(1), request=b"%d" % number))
        cluster.run(0.1)
    assert isinstance(cluster.ask(1, Change(1, b"key", Add(1), request=b"0", age=SECOND)), OutcomeUnknown)
    assert cluster.ask(1, Change(1, b"key", Add(1), request=b"4", age=SECOND)).value == 5
    assert len(list(cluster.members[1].replica.data.store.scan(b"p", b"s"))) == 3


def test_an_attempt_that_arrives_after_its_retry_is_not_executed():
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    assert cluster.ask(1, Change(1, b"key", Add(5), request=b"id", age=SECOND)).value == 5
    cluster.divide([2], [1, 3])
    late = cluster.ask(2, Change(1, b"key", Add(5), request=b"id"))
    assert not isinstance(late, Changed) or late.value == 5
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key")).value == 5


@pytest.mark.parametrize("meanwhile", ["nothing", "a read", "broken links"])
def test_a_former_owner_does_not_add_a_late_attempt_to_its_retry(meanwhile):
    """It has missed the end of the ring's change, and the new owners have not asked it about the retry."""
    cluster = ready(4, bucket(COUNTER, 1, 1, 1))
    former = owners(cluster, b"key")[0]
    others = sorted(cluster.members.keys() - {former})
    cluster.members[former].replica.peers.avoided = frozenset(others)  # So it coordinates, although it is leaving.
    cluster.change_ring(others)
    cluster.run(5)
    cluster.divide([former], others, noticed=False)
    assert cluster.run(5, cluster.finish_ring_change)
    assert cluster.run(5, lambda: all(cluster.members[each].replica.epoch == cluster.ring.epoch for each in others))
    cluster.run(0.1)
    assert cluster.ask(others[0], Change(1, b"key", Add(5), request=b"id", age=1)).value == 5
    late = []
    cluster.members[former].ask(Change(1, b"key", Add(5), request=b"id"), late.append)
    if meanwhile == "a read":
        cluster.members[former].ask(Get(1, b"key", read=2), lambda _: None)
    cluster.run(0.1)
    if meanwhile == "broken links":
        cluster.heal()
        cluster.divide([former], others)
        cluster.run(0.1)
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(others[0], Get(1, b"key")).value == 5
    assert [type(each) for each in late] == [OutcomeUnknown]


def with_a_former_owner(kind):
    """An owner of the key has handed it over, and is cut off before the end of that change. Returns it and the rest."""
    cluster = ready(4, bucket(kind, 2, 2, 2))
    cluster.ask(1, Change(1, b"key", Add(1)) if kind is COUNTER else add(b"earlier"))
    former = owners(cluster, b"key")[0]
    others = sorted(cluster.members.keys() - {former})
    cluster.members[former].replica.peers.avoided = frozenset(others)  # So it coordinates, although it is leaving.
    cluster.change_ring(others)
    cluster.run(5)
    cluster.ask(former, Change(1, b"key", Add(1)) if kind is COUNTER else add(b"earlier"))
    cluster.divide([former], others, noticed=False)
    assert cluster.finish_ring_change()
    cluster.run(0.4)
    return cluster, former, others


@pytest.mark.medium
@pytest.mark.parametrize("purged", [False, True])
@pytest.mark.parametrize("is_complete", [False, True])
@pytest.mark.parametrize("asks_former", [False, True])
def test_a_retry_is_not_acknowledged_for_a_write_that_a_returning_owner_has_dropped(asks_former, is_complete, purged):
    """As when a node joins, and another one is drained. `purged`: the clocks count the write as deleted."""
    cluster, former, others = with_a_former_owner(SET)
    began, first = cluster.now, []
    cluster.members[former].ask(add(b"x", request=b"id"), first.append)
    written = cluster.members[former].replica.data.row(1, b"key").cell.context
    cluster.run(0.1)
    cluster.heal()
    cluster.run(1)
    assert [type(each) for each in first] == [OutcomeUnknown]
    for each in others * purged:
        cluster.members[each].replica.knowledge(1, partition_of(b"key")).adopt(written, written)
        cluster.members[each].replica.data.changed(1, partition_of(b"key"))
    cluster.change_ring(cluster.members)
    assert not is_complete or cluster.run(30, cluster.finish_ring_change)
    cluster.run(0.4)
    result = cluster.ask(former if asks_former else others[0], add(b"x", request=b"id", age=cluster.now - began))
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(5)
    found = cluster.ask(1, Get(1, b"key", read=3)).value
    assert (type(result), found) in [(OutcomeUnknown, (b"earlier",)), (Changed, (b"earlier", b"x"))]


def test_a_returning_owner_does_not_continue_a_write_that_it_has_dropped():
    """It hears nothing of the ring in which it was no owner. There, the others have executed the retry."""
    cluster, former, others = with_a_former_owner(COUNTER)
    assert cluster.ask(others[0], Change(1, b"key", Add(5), request=b"id", age=1)).value == 7
    late = []
    cluster.members[former].ask(Change(1, b"key", Add(5), request=b"id"), late.append)
    cluster.change_ring(cluster.members)
    cluster.run(0.4)
    cluster.heal()
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(5)
    assert cluster.ask(1, Get(1, b"key", read=3)).value == 7
    assert [type(each) for each in late] == [OutcomeUnknown]


def test_a_retry_is_not_acknowledged_for_a_write_of_which_only_the_id_is_left():
    """Earlier releases kept the ids of the writes that they had dropped."""
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.ask(1, add(b"earlier"))
    cluster.members[1].replica.requests.remember(request_ids.request_key_of(1, b"key", b"id"), (7, 7), cluster.now)
    for member in cluster.members:
        assert isinstance(cluster.ask(member, add(b"x", request=b"id", age=1)), OutcomeUnknown)


def test_a_retry_is_not_executed_if_an_owner_has_left_since_its_first_attempt():
    """A read may have got the first attempt's write from that owner, without the request's id."""
    cluster = ready(4, bucket(COUNTER, 1, 1, 1))
    others = sorted(cluster.members.keys() - {owners(cluster, b"key")[0]})
    cluster.change_ring(others)
    cluster.run(5)
    assert cluster.run(5, cluster.finish_ring_change)
    cluster.run(0.1)
    assert isinstance(cluster.ask(others[0], Change(1, b"key", Add(5), request=b"id", age=10**9)), OutcomeUnknown)


def test_a_refused_request_is_not_executed_when_its_message_arrives_again():
    cluster = ready(4, bucket(SET, 1, 1, 1))
    first, *others = owners(cluster, b"key")
    [outside] = cluster.members.keys() - {first, *others}
    forwards, deliver = [], cluster.send

    def keep(sender, receiver, data) -> None:
        if isinstance(decode(data), Forward):
            forwards.append((sender, receiver, decode(data)))
        deliver(sender, receiver, data)

    cluster.send = keep
    refused = cluster.ask(outside, Change(1, b"key", ChangeSet((b"x",)), write=3))
    assert isinstance(refused, Changed)
    cluster.members[others[0]].crash()
    cluster.members[others[1]].crash()
    cluster.run(4)
    refused = cluster.ask(outside, Change(1, b"key", ChangeSet((b"y",)), write=3, durable_write=3))
    assert isinstance(refused, TooFewReplicas), refused
    cluster.members[others[0]].start()
    cluster.members[others[1]].start()
    cluster.run(2)
    for restarted in (False, True):
        if restarted:
            cluster.members[first].crash()
            cluster.members[first].start()
            cluster.run(2)
        for sender, receiver, message in forwards:
            cluster.members[receiver].step(Receive(sender, message))
        cluster.run(6)
        assert cluster.ask(outside, Get(1, b"key")).value == (b"x",)


def test_a_refused_request_that_arrives_again_after_a_restart_is_not_executed():
    """The member that forwards the request has just started, so it does not know the owner's `Beat.life`."""
    cluster = ready(4, bucket(SET, 1, 2, 2))
    first, *others = owners(cluster, b"key")
    [outside] = cluster.members.keys() - {first, *others}
    forwards, deliver = [], cluster.send

    def keep(sender, receiver, data) -> None:
        if isinstance(decode(data), Forward):
            forwards.append((sender, receiver, decode(data)))
        deliver(sender, receiver, data)

    cluster.send = keep
    cluster.members[outside].crash()
    cluster.members[outside].start()
    cluster.divide([first, outside], others)
    assert isinstance(cluster.ask(outside, add(b"x")), TooFewReplicas)
    cluster.members[first].crash()
    cluster.members[first].start()
    cluster.heal()
    cluster.run(2)
    for sender, receiver, message in forwards:
        cluster.members[receiver].step(Receive(sender, message))
    cluster.run(6)
    assert cluster.ask(outside, Get(1, b"key")).value is None
    assert isinstance(cluster.ask(outside, add(b"y")), Changed)


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("owners_start", [True, False])
def test_a_change_has_a_known_outcome_if_its_owners_open_their_replicas_late(replicas, owners_start):
    cluster = ready(3, bucket(COUNTER, 1, replicas, replicas, replicas=replicas))
    late = owners(cluster, b"key")
    outside = min(cluster.members.keys() - set(late))
    for number in late:
        cluster.members[number].crash()
    cluster.run(1)
    cluster.members[outside].restart()
    for number in late if owners_start else ():
        cluster.at(cluster.now + SECOND // 10, cluster.members[number].start)
    assert isinstance(cluster.ask(outside, Change(1, b"key", Add(5))), Changed if owners_start else TooFewReplicas)
    if owners_start:
        assert cluster.ask(outside, Get(1, b"key")).value == 5


# ---- Bounded counters ------------------------------------------------------------------------------------------------


def test_rights_move_to_the_owner_that_needs_them():
    cluster = ready(3, bucket(BOUNDED, 2, 2, 2))
    assert cluster.ask(1, Change(1, b"key", Add(10))).value == 10
    assert cluster.ask(2, Change(1, b"key", Add(-7))).value == 3
    assert cluster.ask(3, Change(1, b"key", Add(-3))).value == 0
    assert isinstance(cluster.ask(1, Change(1, b"key", Add(-1))), Refused)


def test_a_bounded_counter_needs_no_other_member_while_its_rights_last():
    cluster = ready(3, bucket(BOUNDED, 1, 1, 1))
    cluster.ask(1, Change(1, b"key", Add(10)))
    cluster.run(5)
    cluster.divide([1], [2, 3])
    assert cluster.ask(1, Change(1, b"key", Add(-10))).value == 0
    refused = cluster.ask(2, Change(1, b"key", Add(-10)))
    assert isinstance(refused, RightsElsewhere), refused


# ---- Values ----------------------------------------------------------------------------------------------------------


def test_two_clients_that_take_turns_leave_two_siblings_at_most():
    """With plain version vectors, each write adds a sibling."""
    cluster = ready(3, bucket(ValueType.MULTI_VALUE_REGISTER, 2, 2, 2))
    seen = [None, None]
    for turn in range(10):
        client = turn % 2
        done = cluster.ask(1 + turn % 3, Change(1, b"key", Assign(b"%d" % turn), seen[client]))
        assert len(done.value) <= 2, done.value
        seen[client] = done.seen


def test_a_delete_removes_what_the_client_has_read_elsewhere():
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.divide([1, 3], [2], noticed=False)
    cluster.ask(1, add(b"x"))
    found = cluster.ask(1, Get(1, b"key"))
    refused = cluster.ask(2, Change(1, b"key", Delete(), found.seen))
    assert isinstance(refused, NotExecuted), "member 2 lacks the element, so it can't remove it"
    cluster.heal()
    assert cluster.ask(2, Change(1, b"key", Delete(), found.seen)).value == ()
    cluster.run(5)
    assert cluster.ask(1, Get(1, b"key")).value is None


def test_a_member_whose_clock_is_wrong_does_not_decide_which_write_is_the_last():
    cluster = ready(3, bucket(ValueType.LAST_WRITER_WINS_REGISTER, 1, 1, 1))
    cluster.members[1].skew = 3600 * SECOND
    for member in (1, 2, 3):  # The members learn the time of day with the first request.
        cluster.ask(member, Get(1, b"key"))
    cluster.run(2)
    refused = cluster.ask(1, Change(1, b"key", Assign(b"wrong")))
    assert isinstance(refused, Refused) and "clock differs by 3600 s" in str(refused), refused
    assert cluster.ask(2, Change(1, b"key", Assign(b"right"))).value == b"right"


def test_a_replica_says_that_a_write_is_durable_only_after_its_save():
    """An `early` answer says that the write is accepted, and does not wait."""
    cluster = ready(3, bucket(SET, 1, 2, 1))
    cluster.run(3)  # The actors are confirmed.
    sent: list = []
    cluster.send = lambda sender, receiver, data: sent.append(decode(data))
    cluster.members[1].ask(add(b"x"), print)
    cluster.run(0.2)
    message = next(each for each in sent if isinstance(each, Write) and each.early)
    effects = cluster.members[2].replica.step([Receive(1, message)], cluster.now)
    save = next(each for each in effects if isinstance(each, Save))
    answers = [each for each in effects if isinstance(each, Send) and isinstance(each.message, Written)]
    assert [(each.message.durable, each.after) for each in answers] == [(False, 0), (True, save.token)]


def test_a_late_first_attempt_is_refused_after_its_retry_was_forgotten(monkeypatch):
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 3)
    cluster = ready(3, bucket(COUNTER, 2, 3, 3))
    assert cluster.ask(1, Change(1, b"key", Add(100), request=b"id", age=SECOND)).value == 100
    for number in range(5):
        cluster.ask(1, Change(1, b"key", Add(1), request=b"%d" % number))
    for member in cluster.members:
        assert isinstance(cluster.ask(member, Change(1, b"key", Add(100), request=b"id")), OutcomeUnknown)
    assert cluster.ask(1, Get(1, b"key")).value == 105


@pytest.mark.parametrize("quorum", [1, 2])
def test_an_outdated_row_is_no_reason_to_refuse_a_change(quorum):
    """With R = 1, only a client that has observed the addition can expect this."""
    cluster = ready(3, bucket(BOUNDED, quorum, quorum, quorum))
    cluster.run(3)
    cluster.cut = {frozenset((1, 3))}  # Member 3 misses the addition.
    added = cluster.ask(1, Change(1, b"key", Add(5)))
    cluster.cut = set()
    observed = added.seen if quorum == 1 else None
    assert cluster.ask(3, Change(1, b"key", Add(-1), observed=observed)).value == 4
    assert "The counter is 4, so 5 can't be subtracted" in str(cluster.ask(3, Change(1, b"key", Add(-5))))


def test_a_retry_succeeds_after_its_key_was_removed_from_all_owners():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    deletion = Change(1, b"key", Delete(), cluster.ask(1, add(b"x")).seen, request=b"id")
    cluster.ask(1, deletion)
    cluster.run(15)
    assert cluster.members[2].replica.data.row(1, b"key") is None
    assert isinstance(cluster.ask(2, writing.repeated(deletion, 15 * SECOND)), Changed)


def reads_by_receiver(cluster, monkeypatch):
    """A list that gets the receiver of each further `Read`."""
    receivers, send = [], cluster.send

    def observed(sender, receiver, data):
        if isinstance(decode(data), Read):
            receivers.append(receiver)
        send(sender, receiver, data)

    monkeypatch.setattr(cluster, "send", observed)
    return receivers


def test_frequent_reads_ask_only_r_owners_until_one_is_silent(monkeypatch):
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.ask(1, add(b"x"))
    asked = reads_by_receiver(cluster, monkeypatch)
    for _ in range(4):
        cluster.ask(1, Get(1, b"key"))
    quickest = asked[-1]
    assert asked == [2, 3, quickest, quickest, quickest]
    cluster.divide([1], [quickest], noticed=False)
    assert cluster.ask(1, Get(1, b"key"), seconds=0.05).value == (b"x",)
    assert cluster.ask(1, Get(1, b"key"), seconds=0.021).value == (b"x",), "only one read waits for the silent owner"
