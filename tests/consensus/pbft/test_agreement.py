"""The three phases of PBFT: pre-prepare, prepare and commit; and the execution of committed entries."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from ostraka.consensus.pbft import execution
from ostraka.consensus.pbft.certificates import Kind, accusation, digest_of
from ostraka.consensus.pbft.messages import Accepted, Commit, EntriesResponse, Kept, Prepare, Prepared, PrePrepare
from ostraka.model import effects
from ostraka.model.requests import Batch, Entry, SnapshotMeta
from ostraka.model.requests import Kind as EntryKind

from .keys import is_valid, key_of
from .lone import FOUR, Lone, batch, commit, entry, forward, pre_prepare, prepare

A, B = entry(1, b"a"), entry(1, b"b")


def test_a_backup_sends_its_prepare_once_the_proposal_is_durable() -> None:
    """Trap 29."""
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    (send,) = lone.sends(Prepare)
    assert set(send.to) == {1, 3, 4} and send.after == lone.replica.last_save
    assert [type(record) for record in lone.records[-2:]] == [Kept, Accepted]


def test_a_primary_proposes_at_once_and_never_prepares() -> None:
    lone = Lone(own_id=1)
    lone.do()
    lone.save()
    lone.propose(7)
    (send,) = lone.sends(PrePrepare)
    assert send.after == 0 and set(send.to) == {2, 3, 4} and not lone.sends(Prepare)


def test_one_proposal_of_a_view_is_accepted_for_an_index() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(1, pre_prepare(B))
    assert not lone.sends(Prepare)
    (evidence,) = lone.all(effects.Evidence)
    assert evidence.culprit == 1 and all(map(is_valid, accusation(evidence.proof, key_of(1))))


@pytest.mark.parametrize(
    ("voters", "enough"),
    [((3,), True), ((4,), True), ((), False), ((1,), False)],  # Plus our own prepare and the primary's proposal.
)
def test_an_entry_is_prepared_when_a_quorum_has_accepted_it(voters: Sequence[int], enough: bool) -> None:
    """An entry is prepared by two prepares of different backups that match the pre-prepare. (OSDI '99 §4.2)"""
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(1, *(prepare(A, node) for node in voters if node == 1))
    for node in voters:
        lone.receive(node, prepare(A, node))
    assert bool(lone.sends(Commit)) == enough


def test_prepares_for_another_entry_or_view_count_for_nothing() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(3, prepare(B, 3))
    lone.receive(4, prepare(A, 4, view=1))
    assert lone.replica.log.slot(1).prepared is None


def test_a_commit_waits_for_the_certificate_that_it_tells_of() -> None:
    """Trap 29: otherwise, a crash could destroy a certificate that a view change needs."""
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.save()
    lone.receive(3, prepare(A, 3))
    (send,) = lone.sends(Commit)
    assert isinstance(lone.records[-1], Prepared) and send.after == lone.replica.last_save > lone.replica.now_saved


def test_executed_once_a_quorum_has_committed_and_it_is_durable_here() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(3, prepare(A, 3))
    lone.receive(3, commit(A, 3))
    lone.receive(3, commit(A, 3))
    lone.receive(4, commit(A, 4))
    assert not lone.all(effects.Commit), "our own commit is not durable"
    lone.save()
    (done,) = lone.all(effects.Commit)
    assert [each.index for each in done.entries] == [1]


def test_a_quorums_commits_decide_for_a_member_that_got_no_proposal() -> None:
    """Trap 23: the primary never sent this entry. Any member may send it, because its digest proves it."""
    lone = Lone(own_id=4)
    for node in (1, 2, 3):
        lone.receive(node, commit(A, node))
    assert lone.replica.log.slot(1).committed is not None and not lone.all(effects.Commit)
    lone.receive(2, EntriesResponse((B,)))
    assert not lone.replica.log.slot(1).entries
    lone.receive(2, EntriesResponse((A,)))
    lone.save()
    assert lone.all(effects.Commit)


def test_a_proposal_beyond_the_window_waits_for_it() -> None:
    """Trap 14: the primary may know of a stable checkpoint before this replica does."""
    lone = Lone()  # A window of 8.
    lone.receive(1, pre_prepare(entry(9, b"early")))
    assert not lone.sends(Prepare) and lone.replica.log.slot(9).early is not None
    lone.receive(1, pre_prepare(entry(17, b"too early")))
    assert lone.replica.log.get(17) is None


def test_a_proposal_of_a_distant_view_does_not_replace_a_waiting_one() -> None:
    """Trap 28: a proposal for a distant view, which may never begin, must not replace an earlier one."""
    lone = Lone()
    soon, far = pre_prepare(entry(9, b"soon")), pre_prepare(entry(9, b"far", view=399), view=399, by=4)
    for proposal in (far, soon, far):
        lone.receive(4, proposal)
    assert lone.replica.log.slot(9).early == soon


def test_a_batch_that_is_ordered_twice_is_executed_once() -> None:
    """Trap 27."""
    lone = Lone()
    for index in (1, 2):
        of = entry(index, b"pay", number=1)
        lone.receive(1, pre_prepare(of))
        for node in (1, 3, 4):
            lone.receive(node, commit(of, node))
    lone.save()
    done = [each for effect in lone.all(effects.Commit) for each in effect.entries]
    assert [len(each.batches) for each in done] == [1, 0]


def test_a_clock_that_runs_away_is_not_followed() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(entry(1, b"a")))
    ahead = Entry(2, 0, 10**12, EntryKind.REQUESTS, (batch(b"b", number=2),))
    lone.receive(1, pre_prepare(ahead))
    assert not lone.sends(Prepare)


def test_an_older_view_tells_nothing_of_the_time() -> None:
    """The cluster time stands still between views, but the primary of the older view may have advanced it alone."""
    replica = Lone().replica
    for entry_in, seen in [
        (Entry(1, 1, 5), (1, 5)),
        (Entry(2, 0, 10**9), (1, 5)),
        (Entry(3, 1, 4), (1, 5)),
        (Entry(4, 2, 7), (2, 7)),
    ]:
        found = execution.as_executed(replica, entry_in)
        assert (found.epoch, found.stamp) == seen


def test_a_primary_that_is_behind_tells_nothing_of_the_time() -> None:
    """A primary may lead before it has a state. If its old time counted, all later correct times would be refused."""
    lone = Lone(applied=SnapshotMeta(0, 3, 10**12, FOUR), records=Lone().replica.hard_state())
    old, new = entry(4, b"a"), Entry(5, 0, 10**12 + 5, EntryKind.REQUESTS, (batch(b"b", number=5),))
    lone.receive(1, pre_prepare(old))
    for node in (1, 3, 4):
        lone.receive(node, commit(old, node))
    lone.save()
    assert lone.all(effects.Commit)[0].entries[0].stamp == 10**12
    lone.receive(1, pre_prepare(new))
    assert lone.sends(Prepare)


@pytest.mark.parametrize(
    "wrong",
    [
        Entry(1, 5, 1, EntryKind.REQUESTS, (batch(b"a"),)),  # First proposed in a later view.
        Entry(1, 0, 1, EntryKind.REQUESTS),
        Entry(1, 0, 1, EntryKind.NOOP, (batch(b"a"),)),
    ],
)
def test_proposals_that_no_correct_primary_would_send_are_refused(wrong: Entry) -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(wrong))
    assert not lone.sends(Prepare)


def test_forged_messages_change_nothing() -> None:
    lone = Lone()
    fine = pre_prepare(A)
    lone.receive(1, PrePrepare(0, A, fine.seals, b"forged"))
    lone.receive(3, Prepare(0, 1, digest_of(A), b"forged"))
    assert lone.replica.log.get(1) is None
    assert [each.reason for each in lone.all(effects.Discarded)] == ["forged"]


def test_a_vote_for_a_decided_entry_is_not_verified() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(3, prepare(A, 3))
    lone.receive(4, prepare(A, 4))
    assert not lone.all(effects.Verify) and 4 not in lone.replica.log.slot(1).prepares
    lone.receive(4, prepare(B, 4))
    assert lone.all(effects.Verify), "a contradicting vote may prove a member faulty"


def test_batches_accumulate_while_others_are_in_progress() -> None:
    lone = Lone(own_id=1, linger=5)
    lone.save()
    lone.wait(10)
    lone.receive(3, forward(batch(b"a")))
    lone.receive(3, forward(batch(b"b", number=2)), forward(batch(b"c", number=3)))
    assert not lone.sends(PrePrepare)
    lone.wait(5)
    (of,) = [lone.said(PrePrepare).entry]
    assert [each.number for each in of.batches] == [2, 3]


def test_a_batch_is_accepted_once() -> None:
    lone = Lone(own_id=1)
    lone.save()
    same: Batch = batch(b"a")
    lone.receive(3, forward(same))
    lone.receive(4, forward(same))
    assert not lone.sends(PrePrepare)


def test_the_signature_of_a_vote_covers_its_kind() -> None:
    """The signature of a prepare is not valid for a commit."""
    lone = Lone()
    vote = prepare(A, 3)
    lone.receive(3, Commit(vote.view, vote.index, vote.digest, vote.signature))
    assert lone.replica.log.get(1) is None and Kind.PREPARE != Kind.COMMIT


@pytest.mark.parametrize("first", [A, B])
def test_a_late_equivocation_is_proven_too(first: Entry) -> None:
    """Once a quorum has committed an entry, a replica checks further votes only if they contradict others."""
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    for node in (1, 3):
        lone.receive(node, prepare(A, 3), commit(A, node))
    lone.save()
    assert lone.all(effects.Commit)
    lone.receive(4, commit(first, 4))
    assert not lone.all(effects.Evidence)
    lone.receive(4, commit(B if first is A else A, 4))
    assert [found.culprit for found in lone.all(effects.Evidence)] == [4]
