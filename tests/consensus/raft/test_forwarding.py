"""Requests from clients and from other members: each batch is appended at most once, and each token ends once."""

from __future__ import annotations

import pytest

from ostraka.consensus.pending_requests import NUMBERS_REMEMBERED, SeenNumbers
from ostraka.consensus.raft.messages import Append, Forward, ForwardRefused
from ostraka.model.effects import Commit, Discarded, Lost, Named, Rejected, Save, Send, Why
from ostraka.model.events import LinkDown, LinkUp, Propose, Read, SaveFailed
from ostraka.model.ids import ORIGIN
from ostraka.model.requests import Batch, Entry, Kind, Request, pack, unpack

from .lone import Lone


def following(max_entry: int = 1 << 20) -> Lone:
    lone = Lone(max_entry=max_entry)
    lone.receive(2, Append(1, ORIGIN, (), 0, 0))
    lone.save()
    return lone


def test_a_follower_forwards_a_turn_in_one_message() -> None:
    lone = following()
    lone.do(Propose(((1, Request(b"a")),)), Propose(((2, Request(b"b")), (3, Request(b"c")))))
    (send,) = lone.sends(Forward)
    assert send.to == (2,) and send.after == 0
    assert [request.payload for request in unpack(lone.said(Forward).requests)] == [b"a", b"b", b"c"]


def test_a_forwarded_batch_is_matched_with_its_tokens_when_it_commits() -> None:
    lone = following()
    lone.propose(1, 2)
    forward = lone.said(Forward)
    batches = (Batch(3, 9, 1, b""), Batch(1, forward.life, forward.number, forward.requests))
    lone.receive(2, Append(1, ORIGIN, (Entry(1, 1, 0, Kind.REQUESTS, batches),), 1, 0))
    lone.save()
    assert lone.all(Commit)[0].named == (Named(1, 1, (1, 2)),)


def test_a_batch_from_before_a_restart_matches_no_caller() -> None:
    lone = following()
    lone.propose(1)
    forward = lone.said(Forward)
    batch = Batch(1, forward.life + 1, forward.number, forward.requests)
    lone.receive(2, Append(1, ORIGIN, (Entry(1, 1, 0, Kind.REQUESTS, (batch,)),), 1, 0))
    lone.save()
    assert lone.all(Commit)[0].named == ()


@pytest.mark.parametrize("what", ["another leader", "a higher term", "a broken link", "a new link", "time"])
def test_forwarded_batches_are_lost_with_the_leader_and_never_matched_later(what: str) -> None:
    lone = following()
    lone.propose(1)
    forward = lone.said(Forward)
    if what == "another leader" or what == "a higher term":
        lone.receive(3, Append(2, ORIGIN, (), 0, 0))
        assert not lone.all(Lost), "the new leader may still show their outcome"
        lone.do(later=lone.settings.election_timeout)
    elif what == "a broken link":
        lone.do(LinkDown(2))
    elif what == "a new link":  # It was forwarded when there was none.
        lone.do(LinkUp(2))
    else:
        for _ in range(5):
            assert not lone.all(Lost)
            lone.receive(2, Append(lone.replica.term, ORIGIN, (), 0, 0))
            lone.do(later=lone.settings.election_timeout)
    assert lone.all(Lost) == [Lost((1,))] and lone.replica.pending.own_bytes == 0
    batch = Batch(1, forward.life, forward.number, forward.requests)
    term = lone.replica.term
    lone.receive(lone.replica.leader or 2, Append(term, ORIGIN, (Entry(1, 1, 0, Kind.REQUESTS, (batch,)),), 1, 0))
    lone.save()
    assert lone.all(Commit)[0].named == ()


def test_without_a_leader_requests_wait_and_are_then_refused() -> None:
    lone = Lone()
    lone.propose(1)
    assert not lone.effects
    while not lone.all(Rejected):
        lone.wake()
    assert lone.all(Rejected) == [Rejected((1,), Why.NO_LEADER)]
    assert lone.now == 2 * lone.settings.election_timeout


def test_held_requests_go_to_the_first_leader_known() -> None:
    lone = Lone()
    lone.propose(1)
    lone.propose(2)
    lone.receive(2, Append(1, ORIGIN, (), 0, 0))
    assert [send.message.number for send in lone.sends(Forward)] == [1, 2]  # type: ignore[attr-defined]


def test_a_deposed_leader_loses_its_callers_if_no_commit_shows_their_outcome() -> None:
    lone = Lone().lead()
    lone.propose(1)
    lone.receive(3, Append(2, ORIGIN, (), 0, 0))
    lone.do(later=lone.settings.election_timeout)
    assert lone.all(Lost) == [Lost((1,))]


def test_a_forward_is_accepted_once_and_only_in_its_term() -> None:
    lone = Lone().lead()
    lone.receive(2, Forward(1, 5, 1, pack((Request(b"x"),))))
    assert lone.replica.log.last.index == 2
    lone.receive(2, Forward(1, 5, 1, pack((Request(b"x"),))), Forward(0, 5, 2, pack((Request(b"y"),))))
    assert [effect.reason for effect in lone.all(Discarded)] == [
        "forwarded twice",
        "forwarded to the leader of another epoch",
    ]
    assert not lone.replica.role.batches.batches and not lone.sends(ForwardRefused)  # type: ignore[union-attr]


def test_a_deposed_leader_refuses_only_batches_that_it_never_accepted() -> None:
    lone = Lone().lead()
    lone.receive(2, Forward(1, 5, 1, b""))
    lone.receive(3, Append(2, ORIGIN, (), 0, 0))
    lone.receive(2, Forward(1, 5, 1, b""))
    assert not lone.sends(ForwardRefused), "the batch may be in the log"
    lone.receive(2, Forward(1, 5, 2, b""))
    assert lone.said(ForwardRefused) == ForwardRefused(2, 5, 2, Why.NO_LEADER)


def test_a_batch_that_a_deposed_leader_refuses_goes_to_the_next_one() -> None:
    lone = following()
    lone.propose(1)
    forward = lone.said(Forward)
    lone.receive(2, ForwardRefused(4, forward.life, forward.number, Why.NO_LEADER))
    assert not lone.all(Rejected) and not lone.all(Lost)
    lone.receive(3, Append(4, ORIGIN, (), 0, 0))
    assert lone.said(Forward) == Forward(4, forward.life, forward.number + 1, forward.requests)


def test_too_many_undecided_bytes_are_refused_here_and_to_others() -> None:
    lone = Lone(max_uncommitted=200).lead()
    lone.do(Propose(((1, Request(bytes(150))),)))
    lone.do(Propose(((2, Request(bytes(150))),)))
    assert lone.all(Rejected) == [Rejected((2,), Why.OVERLOADED, 1)]
    lone.receive(2, Forward(1, 5, 1, bytes(150)))
    assert lone.said(ForwardRefused).why == Why.OVERLOADED
    lone.save()
    lone.acknowledge(2)
    lone.receive(2, Forward(1, 5, 1, bytes(150)))
    assert lone.all(Discarded), "a refused batch stays refused"
    lone.do(Propose(((3, Request(bytes(150))),)))
    assert not lone.all(Rejected)


def test_more_than_an_entry_holds_is_packed_apart() -> None:
    lone = following(max_entry=100)
    lone.do(Propose(tuple((token, Request(bytes(30))) for token in range(1, 9))))
    forwards = [send.message for send in lone.sends(Forward)]
    assert [len(unpack(f.requests)) for f in forwards] == [2, 2, 2, 2]  # type: ignore[attr-defined]
    lone.do(Propose(((9, Request(bytes(500))),)))
    assert len(lone.sends(Forward)) == 1, "a large request is sent alone"


def test_a_failed_disk_ends_the_replica_and_every_token() -> None:
    lone = Lone().lead()
    lone.propose(1)
    lone.do(Read((2,)))
    lone.do(SaveFailed("no space"), Read((3,)), Propose(((4, Request(b"")),)))
    assert lone.all(Lost) == [Lost((1,))]
    assert sorted(t for effect in lone.all(Rejected) for t in effect.tokens) == [2, 3, 4]
    assert {effect.why for effect in lone.all(Rejected)} == {Why.FINISHED}
    lone.receive(3, Append(9, ORIGIN, (), 0, 0))
    assert not lone.effects and lone.replica.deadline is None
    assert not lone.all(Send) and not lone.all(Save)


def test_numbers_are_seen_once_in_any_order() -> None:
    seen = SeenNumbers()
    assert [seen.first_time(n) for n in (3, 1, 3, 2, 1, 2, 5, 4)] == [True, True, False, True, False, False, True, True]
    far = 5 + 10 * NUMBERS_REMEMBERED
    assert seen.first_time(far) and not seen.first_time(far) and seen.first_time(far - 1)
    assert not seen.first_time(6), "an old number counts as seen: a batch may be lost, but not executed twice"
    assert seen.mask.bit_length() <= NUMBERS_REMEMBERED
