"""Retries of clients that send the same request id, but no age."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ostraka.buckets.messages import Compare, Forwarded, RetryCheckRequest, Store, Write
from ostraka.buckets.operations import Add
from ostraka.buckets.requests import Change, Changed, Get
from ostraka.buckets.state import request_ids
from ostraka.errors import OutcomeUnknown, PartlyWritten, TooFewReplicas
from ostraka.model.ids import SECOND

from .replicas import COUNTER, bucket, owners, ready

ADD = Change(1, b"key", Add(1), request=b"id", may_be_retry=True)


def check_counted_once(cluster, members=None):
    cluster.lose()
    cluster.heal()
    cluster.run(4)
    assert all(isinstance(cluster.ask(each, ADD), Changed) for each in members or cluster.members)
    assert cluster.ask(1, Get(1, b"key", read=3)).value == 1


@pytest.mark.parametrize("noticed", [False, True])
def test_an_attempt_without_a_majority_writes_nothing(noticed):
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    cluster.divide([1], [2, 3], noticed=noticed)
    assert isinstance(cluster.ask(1, ADD), TooFewReplicas)
    assert isinstance(cluster.ask(2, ADD), Changed)
    check_counted_once(cluster)


def test_a_retry_must_hear_from_each_earlier_claimant():
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    cluster.divide([1, 2], [3])
    cluster.lose(Write, Store, Compare)
    assert isinstance(cluster.ask(1, ADD), PartlyWritten)
    cluster.divide([1], [2, 3])
    cluster.lose()
    cluster.members[2].restart()
    cluster.run(2)
    for member in (3, 2, 3):
        assert type(cluster.ask(member, ADD)) is OutcomeUnknown
    check_counted_once(cluster)


@pytest.mark.parametrize("side", [0, 1])
def test_a_retry_on_the_same_side_counts_once_with_sloppy_quorums(side):
    cluster = ready(5, replace(bucket(COUNTER, 1, 1, 1), available=True))
    homes = owners(cluster, b"key")
    sides = homes, sorted(cluster.members.keys() - homes)
    cluster.divide(*sides)
    cluster.lose(Write)
    assert {cluster.ask(each, ADD).value for each in sides[side]} == {1}
    check_counted_once(cluster, sides[side])


def test_a_forwarder_claims_for_the_owner():
    cluster = ready(4, replace(bucket(COUNTER, 1, 1, 1), available=True))
    homes = owners(cluster, b"key")
    (other,) = cluster.members.keys() - homes
    cluster.lose(RetryCheckRequest, Forwarded)
    assert isinstance(cluster.ask(other, ADD), OutcomeUnknown)
    cluster.divide(homes, [other])
    assert isinstance(cluster.ask(other, ADD), OutcomeUnknown)
    check_counted_once(cluster)


def test_a_late_first_attempt_is_refused_after_its_retry_is_forgotten(monkeypatch):
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 3)
    cluster = ready(3, bucket(COUNTER, 2, 3, 3))
    assert cluster.ask(2, replace(ADD, age=1)).value == 1
    for number in range(4):
        cluster.ask(2, replace(ADD, key=b"other", request=b"%d" % number))
    assert isinstance(cluster.ask(1, ADD), OutcomeUnknown)


def change_other_keys(cluster, member, count, may_be_retry=False):
    for number in range(count):
        other = replace(ADD, key=b"other", request=b"%d" % number, may_be_retry=may_be_retry)
        assert isinstance(cluster.ask(member, other), Changed)


@pytest.mark.parametrize("available", [False, True])
@pytest.mark.parametrize("meanwhile", ["nothing", "a restart of all", "a restart of one", "a partition"])
def test_a_late_retry_on_a_busy_cluster_is_not_executed(monkeypatch, meanwhile, available):
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 3)
    monkeypatch.setattr(request_ids, "MIN_LAPSED", 4)
    cluster = ready(3, replace(bucket(COUNTER, 2, 2, 2), available=available))
    if meanwhile == "a partition":
        cluster.divide([1, 2], [3])
    assert cluster.ask(1, ADD).value == 1
    if meanwhile == "a restart of all":
        for member in cluster.members.values():
            member.restart()
    cluster.run(2)
    change_other_keys(cluster, 1, 20)
    if meanwhile == "a restart of one":
        cluster.members[3].restart()
    cluster.heal()
    cluster.run(2)
    for member in (3, 3, 2, 1):
        assert type(cluster.ask(member, ADD)) is OutcomeUnknown
    cluster.run(2)
    assert type(cluster.ask(1, replace(ADD, age=1))) is OutcomeUnknown, "a forwarder knows only its own attempt's age"
    assert cluster.ask(1, Get(1, b"key", read=3)).value == 1


def test_the_number_of_lapsed_claims_is_limited(monkeypatch):
    monkeypatch.setattr(request_ids, "MAX_REMEMBERED", 3)
    monkeypatch.setattr(request_ids, "MIN_LAPSED", 4)
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    change_other_keys(cluster, 1, 20, may_be_retry=True)
    requests = cluster.members[1].replica.requests
    lapsed = {each for each in range(20) if requests.has_lapsed(request_ids.request_key_of(1, b"other", b"%d" % each))}
    assert set(range(13, 17)) <= lapsed <= set(range(9, 17))


@pytest.mark.parametrize(("answering", "seconds"), [(1, 0.15), (2, 0.05)])
def test_a_claim_hardly_waits_for_members_that_its_write_does_not_need(answering, seconds):
    cluster = ready(5, replace(bucket(COUNTER, 1, 1, 1), available=True))
    side = owners(cluster, b"key")[:answering]
    cluster.ask(side[0], Change(1, b"key", Add(1)))
    cluster.divide(side, cluster.members.keys() - side, noticed=False)
    assert cluster.ask(side[0], ADD, seconds).value == 2


def test_a_claim_waits_for_slow_owners():
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    send = cluster.send
    cluster.send = lambda *message: cluster.at(cluster.now + SECOND * 3 // 4, send, *message)
    assert cluster.ask(1, ADD).value == 1


def test_simultaneous_copies_count_at_most_once_and_a_later_retry_succeeds():
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    results = []
    for member in cluster.members.values():
        member.ask(ADD, results.append)
    assert cluster.run(5, lambda: len(results) == 3)
    assert {type(each) for each in results} <= {Changed, OutcomeUnknown}
    check_counted_once(cluster)
