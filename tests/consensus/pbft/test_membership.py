"""Membership changes in PBFT: their requests, their start, and the entries that they make void."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft.certificates import Kind as Said
from ostraka.consensus.pbft.certificates import change_request_statement, digest_of, opening_of
from ostraka.consensus.pbft.checkpoint import weakly_certified
from ostraka.consensus.pbft.membership import VIEWS_PER_CONFIGURATION, Configuration, rejection_reason
from ostraka.consensus.pbft.messages import (
    Certified,
    ChangeRequest,
    Checkpoint,
    Committed,
    Decided,
    EntriesResponse,
    NewView,
    Prepare,
    PrePrepare,
    Report,
    SnapshotOffer,
)
from ostraka.consensus.pbft.roles import Primary
from ostraka.consensus.pbft.state import ExecutedBatches
from ostraka.model.effects import Commit as Executed
from ostraka.model.effects import Done, FetchSnapshot, Lost, MembersActive, Rejected, Verify, Why
from ostraka.model.events import ChangeMembers, SnapshotFetched, SnapshotInstalled, SnapshotTaken
from ostraka.model.requests import Entry, Kind, Members, SnapshotMeta

from .keys import key_of, members, signer
from .lone import (
    FOUR,
    Lone,
    batch,
    checkpoint,
    commit,
    entry,
    forward,
    pre_prepare,
    prepare,
    prepared,
    signed,
    stable,
    view_change,
)

THREE = members(1, 2, 3)


def change_request(by: int, of: Members = THREE, since: int = 0) -> ChangeRequest:
    return ChangeRequest(of, since, signer(by)(change_request_statement(of, since)))


def test_views_go_round_among_the_voters_of_their_configuration() -> None:
    first = Configuration(0, 0, FOUR)
    assert [first.primary(view) for view in range(5)] == [1, 2, 3, 4, 1]
    later = first.after(SnapshotMeta(0, 7, 7, members(5, 6)))
    assert (later.number, later.since, later.first_view) == (1, 7, VIEWS_PER_CONFIGURATION)
    assert (
        later.primary(VIEWS_PER_CONFIGURATION + 1) == 6
        and later.has(VIEWS_PER_CONFIGURATION)
        and not later.has(VIEWS_PER_CONFIGURATION - 1)
    )


@pytest.mark.parametrize(
    ("wanted", "why"),
    [
        (THREE, None),
        (members(1, 2, 3, 4, learners=(5,)), None),
        (members(1, 2, 3, 4, 5), Why.BEHIND),
        (members(learners=(1,)), Why.NO_CONFIGURATION),
        (Members((1, 2, 3, 4), (5,), keys=FOUR.keys), Why.NO_KEY),
        (Members((1,), keys=((1, key_of(9)),)), Why.NO_KEY),
    ],
)
def test_only_valid_configurations_can_follow_the_present_one(wanted: Members, why: Why | None) -> None:
    assert rejection_reason(wanted, FOUR) == why


def test_one_member_alone_changes_nothing() -> None:
    lone = Lone(own_id=1)
    lone.do()
    lone.save()
    lone.do(ChangeMembers(7, THREE))
    assert lone.said(ChangeRequest).members == THREE and not lone.sends(PrePrepare)
    lone.receive(3, change_request(3, members(1, 2, 4)))
    assert not lone.sends(PrePrepare), "n3 asks for other members"
    lone.receive(3, change_request(3))
    assert lone.said(PrePrepare).entry.members == THREE
    assert [node for node, _ in lone.said(PrePrepare).seals] == [1, 3]


def test_a_learner_votes_once_it_has_caught_up() -> None:
    lone = Lone(own_id=1, applied=SnapshotMeta(0, 0, 0, members(1, 2, 3, 4, learners=(5,))))
    lone.do()
    lone.save()
    for node in (2, 3):
        lone.receive(node, change_request(node, members(1, 2, 3, 4, 5)))
    assert not lone.sends(PrePrepare)
    lone.receive(5, Report(0, True, 0, 0))
    assert lone.sends(PrePrepare)


def changed(*before: SnapshotOffer) -> Lone:
    """A replica that has committed the removal of n4 at index 1, and another entry after it."""
    lone = Lone()
    lone.receive(3, *before)
    of = Entry(1, 0, 1, Kind.MEMBERS, (), THREE)
    fine = pre_prepare(of)
    seals = tuple((node, change_request(node).signature) for node in (3, 4))
    lone.receive(1, PrePrepare(0, of, seals, fine.signature))
    void = entry(2, b"void")
    lone.receive(1, pre_prepare(void))
    for each in (of, void):
        for node in (1, 3, 4):
            lone.receive(node, commit(each, node))
    lone.save()
    return lone


def test_others_begin_once_the_state_with_them_is_stable() -> None:
    lone = changed()
    (done,) = lone.all(Executed)
    assert [each.index for each in done.entries] == [1]
    meta = SnapshotMeta(0, 1, 1, THREE, b"root", done.ledger)
    lone.do(SnapshotTaken(meta))
    lone.save()
    assert lone.replica.configuration.number == 0 and not lone.all(Executed)
    lone.receive(1, checkpoint(meta, 1))
    lone.receive(4, checkpoint(meta, 4))
    assert lone.all(MembersActive) == [MembersActive(THREE, 1)]
    assert lone.replica.view == VIEWS_PER_CONFIGURATION and lone.replica.leader == 1
    assert lone.replica.log.get(2) is None, "entries committed after the change are void"
    lone.wait(100)
    lone.wait(100)
    lone.receive(3, Report(VIEWS_PER_CONFIGURATION, True, 1, 0))
    assert lone.said(SnapshotOffer).held == 1, "n3 is offered the state and its certificate"


def test_a_batch_of_a_former_member_is_expected_of_no_primary() -> None:
    """An entry with the batch is refused. Each primary would be replaced, for proposing it or for not doing so."""
    lone = changed()
    (done,) = lone.all(Executed)
    lone.receive(4, forward(batch(b"farewell", origin=4)))
    meta = SnapshotMeta(0, 1, 1, THREE, b"root", done.ledger)
    lone.do(SnapshotTaken(meta))
    lone.save()
    lone.receive(1, checkpoint(meta, 1))
    lone.receive(4, checkpoint(meta, 4))
    assert lone.all(MembersActive) and not lone.replica.expected_requests.forwards


def test_a_view_whose_checkpoint_brings_others_ends_with_that() -> None:
    """The entries that this view proposes again are void, too. They must not block the new members' first view."""
    lone = changed()
    (done,) = lone.all(Executed)
    meta, void = SnapshotMeta(0, 1, 1, THREE, b"root", done.ledger), entry(2, b"void")
    lone.do(SnapshotTaken(meta))
    lone.save()
    changes = tuple((node, view_change(2, node, prepared(void), after=stable(meta, (1, 3, 4)))) for node in (1, 3, 4))
    again = (digest_of(void), signed(3, Said.PRE_PREPARE, 2, 2, digest_of(void)))
    opening = NewView(2, changes, (again,), b"")
    lone.receive(3, NewView(2, changes, (again,), signer(3)(opening_of(opening))))
    assert lone.replica.view == VIEWS_PER_CONFIGURATION and lone.replica.log.get(2) is None and not lone.sends(Prepare)


def test_backups_notice_a_change_that_too_few_members_have_requested() -> None:
    lone = Lone()
    of = Entry(1, 0, 1, Kind.MEMBERS, (), THREE)
    lone.receive(1, PrePrepare(0, of, ((1, change_request(1).signature),), pre_prepare(of).signature))
    assert lone.replica.log.get(1) is None


def test_a_change_without_effect_is_done_and_one_from_other_members_is_refused() -> None:
    lone = Lone()
    lone.do(ChangeMembers(1, FOUR), ChangeMembers(2, THREE, base=members(1, 2)))
    assert lone.all(Done) == [Done((1,))] and lone.all(Rejected) == [Rejected((2,), Why.CHANGED, 1)]


def test_a_requested_change_is_sent_again_and_the_last_request_counts() -> None:
    lone = Lone(own_id=1)
    lone.do()
    lone.save()
    lone.do(ChangeMembers(7, THREE))
    lone.wait(100)
    assert lone.said(ChangeRequest).members == THREE
    lone.do(ChangeMembers(8, members(1, 2, 4)))
    assert lone.all(Lost) == [Lost((7,))] and lone.said(ChangeRequest).members == members(1, 2, 4)


def test_a_member_that_was_away_learns_from_the_new_members() -> None:
    """All members known to the replica have left. It reports to the new ones, and trusts their certificates."""
    lone = Lone(own_id=4)
    lone.receive(5, Report(VIEWS_PER_CONFIGURATION, True, 9, 9))
    assert lone.sends(Report)[0].to == (5,)
    of = members(4, 5, 6, 7)
    there = SnapshotMeta(0, 9, 9, of)
    lone.receive(5, SnapshotOffer((Certified(there, stable(there)),), held=9))
    assert lone.all(FetchSnapshot) == [FetchSnapshot(there, (5, 1, 2, 3))]
    lone.receive(5, Report(0, True, 9, 9), prepare(entry(1, b"x"), 5))
    assert not lone.sends(Report) and not lone.all(Verify), "all other messages from unknown nodes are ignored"


def test_a_member_that_missed_a_change_votes_before_it_has_a_state() -> None:
    """After a crash of all members, none may hold a state, and without this vote there might never be one."""
    lone = Lone(own_id=1)
    others = members(1, 2, 3, 4, 5)
    change, later = SnapshotMeta(0, 3, 3, others), SnapshotMeta(0, 4, 10**12, others)
    offer = SnapshotOffer((Certified(change, stable(change)),), held=0)
    for node in (2, 3, 4):
        lone.receive(node, commit(entry(1), node))
    lone.receive(2, EntriesResponse((entry(1),)))
    lone.save()
    lone.receive(2, offer)
    assert lone.replica.configuration.number == 0 and lone.replica.executed == 1, "it still makes progress by itself"
    lone.wait(100)
    lone.wait(100)
    lone.receive(2, offer)
    assert lone.all(MembersActive) == [MembersActive(others, 3)] and not lone.all(FetchSnapshot)
    assert [send.message.entry.index for send in lone.sends(PrePrepare)] == [4]  # type: ignore[attr-defined]
    lone.receive(3, SnapshotOffer((), held=3))
    assert lone.all(FetchSnapshot) == [FetchSnapshot(change, (3, 2))]
    lone.do(SnapshotFetched(change, False))
    lone.receive(3, SnapshotOffer((), Certified(later, stable(later, (3, 5), VIEWS_PER_CONFIGURATION)), held=4))
    lone.do(SnapshotFetched(later, True))
    lone.save()
    lone.do(SnapshotInstalled(later))
    lone.save()
    lone.propose(1)
    last = lone.said(PrePrepare).entry
    assert last.index == 5 and last.stamp >= later.stamp, "it now knows the cluster time"


def test_a_state_with_other_members_is_offered_once_f_plus_1_have_signed_it() -> None:
    """If n4 has ended, the quorum needs the signature of n3, which must get the state first."""
    lone = changed()
    (done,) = lone.all(Executed)
    meta = SnapshotMeta(0, 1, 1, THREE, b"root", done.ledger)
    lone.do(SnapshotTaken(meta))
    lone.save()
    lone.receive(1, checkpoint(meta, 1))
    assert weakly_certified(lone.replica) == Certified(meta, stable(meta, (1, 2)))


def test_a_member_that_is_behind_a_change_helps_to_certify_it() -> None:
    """Otherwise, too few members might sign the checkpoint that must be stable before they go on."""
    lone = Lone()
    lone.do()
    lone.save()
    change = SnapshotMeta(0, 3, 3, members(1, 2, 3, 4, 5), b"root", ExecutedBatches().encode())
    lone.receive(3, SnapshotOffer((), Certified(change, stable(change, (3, 4))), held=3))
    lone.do(SnapshotFetched(change, True), SnapshotInstalled(change))
    assert lone.said(Checkpoint).digest == digest_of(change)
    lone.save()
    for node in (1, 3, 4):
        lone.receive(node, commit(entry(4), node))
    lone.receive(1, EntriesResponse((entry(4),)))
    lone.save()
    assert not lone.all(Executed) and not lone.all(MembersActive), "f + 1 members have signed it, but no quorum"
    for node in (3, 4):
        lone.receive(node, checkpoint(change, node))
    assert lone.all(MembersActive) == [MembersActive(change.members, 3)]


def test_a_late_first_primary_proposes_after_the_decided_entries() -> None:
    lone = Lone(own_id=1)
    others = members(1, 2, 3, 4, 5)
    change, later = SnapshotMeta(0, 3, 3, others), SnapshotMeta(0, 8, 8, others)
    states = Certified(change, stable(change)), Certified(later, stable(later, (2, 3, 4, 5), VIEWS_PER_CONFIGURATION))
    lone.receive(2, SnapshotOffer(states, held=8))
    lone.do(SnapshotFetched(later, True))
    lone.save()
    lone.do(SnapshotInstalled(later))
    lone.save()
    assert lone.replica.configuration.since == 3 and isinstance(lone.replica.role, Primary)
    lone.propose(1)
    assert lone.said(PrePrepare).entry.index == 9


def test_a_state_that_was_asked_for_before_changes_brings_them_only_once() -> None:
    """The replica executes two changes while it fetches the state."""
    nothing = ExecutedBatches().encode()
    one = SnapshotMeta(0, 1, 1, THREE, b"root", nothing)
    two = SnapshotMeta(VIEWS_PER_CONFIGURATION, 2, 2, members(1, 2), b"root", nothing)
    later = SnapshotMeta(VIEWS_PER_CONFIGURATION, 8, 8, two.members)
    proofs = (
        stable(one),
        stable(two, (1, 3), VIEWS_PER_CONFIGURATION),
        stable(later, (1, 2), 2 * VIEWS_PER_CONFIGURATION),
    )
    states = tuple([Certified(meta, proof) for meta, proof in zip((one, two, later), proofs, strict=True)])
    lone = changed(SnapshotOffer(states, held=8))
    for meta, voters, view in ((one, (1, 4), 0), (two, (1,), VIEWS_PER_CONFIGURATION)):
        if meta is two:
            of = Entry(2, VIEWS_PER_CONFIGURATION, 2, Kind.MEMBERS, (), two.members)
            seals = ((1, change_request(1, two.members, 1).signature),)
            lone.receive(
                1, PrePrepare(VIEWS_PER_CONFIGURATION, of, seals, pre_prepare(of, VIEWS_PER_CONFIGURATION).signature)
            )
            lone.receive(1, commit(of, 1, VIEWS_PER_CONFIGURATION))
            lone.receive(3, commit(of, 3, VIEWS_PER_CONFIGURATION))
            lone.save()
        lone.do(SnapshotTaken(meta))
        lone.save()
        for node in voters:
            lone.receive(node, checkpoint(meta, node, view))
    assert [each.meta.index for each in lone.replica.first_states] == [0, 1, 2]
    lone.do(SnapshotFetched(later, True))
    lone.save()
    lone.do(SnapshotInstalled(later))
    assert lone.replica.executed == 8 and [each.meta.index for each in lone.replica.first_states] == [0, 1, 2]


def test_with_consents_a_replica_prepares_only_the_change_that_it_has_requested() -> None:
    """A faulty primary has kept a request that n3 signed before consents were in the log."""
    lone, of = Lone(follows_consents=True), Entry(1, 0, 1, Kind.MEMBERS, (), THREE)
    seals = tuple((node, change_request(node).signature) for node in (1, 3))
    lone.receive(1, PrePrepare(0, of, seals, pre_prepare(of).signature))
    assert not lone.sends(Prepare)
    lone.do(ChangeMembers(7, members(1, 2, 4)))
    assert not lone.sends(Prepare)
    lone.do(ChangeMembers(8, THREE))
    assert lone.said(Prepare).digest == digest_of(of)


def test_a_new_member_takes_certified_entries_from_members_that_it_does_not_know_yet() -> None:
    """All first members were replaced. Their successors send entries, and no offer, while their logs have them."""
    lone, first = Lone(own_id=9), entry(1)
    for signers, is_taken in ((6, 7, 8), False), ((1, 2, 3), True):
        votes = tuple((by, commit(first, by).signature) for by in signers)
        lone.receive(8, Decided(((first, Committed(0, 1, digest_of(first), votes)),)))
        lone.save()
        assert lone.replica.executed == is_taken
