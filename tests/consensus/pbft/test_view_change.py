"""View changes: their start, the proposals of a new view, and the messages that are rejected."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from ostraka.consensus.pbft.certificates import Kind, digest_of, no_op, opening_of
from ostraka.consensus.pbft.messages import (
    EntriesResponse,
    HardState,
    NewView,
    Prepare,
    Prepared,
    PrePrepare,
    Report,
    ViewChange,
)
from ostraka.consensus.pbft.roles import Backup, Changing, Primary
from ostraka.consensus.pbft.view_change import reproposals
from ostraka.model.effects import Evidence
from ostraka.model.requests import Entry, SnapshotMeta
from ostraka.model.requests import Kind as EntryKind

from .keys import signer
from .lone import (
    FOUR,
    Lone,
    batch,
    commit,
    entry,
    forward,
    new_view,
    pre_prepare,
    prepare,
    prepared,
    signed,
    stable,
    view_change,
)

A, B, C = entry(1, b"a"), entry(1, b"b"), entry(2, b"c")


def give_up(lone: Lone) -> None:
    """Let the other backups suspect the primary of the present view, and then this replica, too."""
    for node in {1, 2, 3, 4} - {lone.id, 1}:
        lone.receive(node, Report(lone.replica.view, True, 0, 0, suspects=True))
    lone.wait(1000)


@pytest.mark.parametrize(
    ("told", "again"),
    [
        ([[], [], []], []),
        ([[prepared(A)], [], []], [A]),
        ([[prepared(A)], [prepared(B, view=1, primary=2, backups=(1, 3))], []], [B]),  # The highest view. (Trap 17)
        ([[prepared(B, view=1, primary=2, backups=(1, 3))], [prepared(A)], []], [B]),
        ([[prepared(C)], [], []], [no_op(1), C]),  # A hole. (Trap 16)
        ([[prepared(A)], [prepared(C)], []], [A, C]),
    ],
)
def test_a_new_view_proposes_the_prepared_entries_again(
    told: Sequence[Sequence[Prepared]], again: Sequence[object]
) -> None:
    """The set O of OSDI '99 §4.4, for view changes in any order."""
    changes = [view_change(2, node, *of) for node, of in enumerate(told, 1)]
    for order in (changes, changes[::-1]):
        assert reproposals(order)[1] == tuple(digest_of(each) for each in again)  # type: ignore[arg-type]


def test_the_latest_stable_checkpoint_settles_all_entries_before_it() -> None:
    """Trap 15: the checkpoint is the latest of all view changes, not only of those with prepared entries."""
    proof = stable(SnapshotMeta(0, 4, 4, FOUR))
    found = reproposals([view_change(1, 1, prepared(A)), view_change(1, 3, after=proof), view_change(1, 4)])
    assert found == (proof, ())


def test_a_silent_primary_is_given_up_with_all_that_was_prepared() -> None:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(3, prepare(A, 3))
    lone.save()
    for node in (3, 4):
        lone.receive(node, Report(0, True, 0, 0, suspects=True))
    lone.wait(999)
    assert not lone.sends(ViewChange)
    lone.wait(1)
    (send,) = lone.sends(ViewChange)
    assert isinstance(send.message, ViewChange) and send.after == lone.replica.last_save > lone.replica.now_saved
    assert [each.digest for each in send.message.prepared] == [digest_of(A)] and send.message.view == 1
    lone.receive(1, pre_prepare(C))
    assert not lone.sends(Prepare), "it no longer takes part in a lower view"


def test_a_primary_that_lives_and_does_not_order_is_given_up() -> None:
    """Censorship: every backup knows the request, and runs a timer for it."""
    lone = Lone()
    lone.receive(3, forward(batch(b"please")))
    for _ in range(10):
        lone.wait(100)
        for node in (1, 3, 4):
            lone.receive(node, Report(0, True, 0, 0, suspects=node != 1))
    assert isinstance(lone.replica.role, Changing)


def test_a_replica_follows_f_plus_1_members_to_the_lowest_of_their_later_views() -> None:
    lone = Lone()
    lone.receive(3, view_change(5, 3))
    assert lone.replica.view == 0, "one member may be faulty"
    lone.receive(4, view_change(3, 4))
    assert lone.replica.view == 3 and lone.said(ViewChange).view == 3


def test_a_member_in_a_later_view_without_proofs_counts_among_the_f_plus_1() -> None:
    """After a crash, a member may have no new-view message to send, so nobody else could ever join its view."""
    lone = Lone()
    lone.receive(4, view_change(3, 4))
    lone.receive(3, Report(3, True, 0, 0))
    assert lone.replica.view == 3 and lone.said(ViewChange).view == 3


def test_a_new_primary_that_too_few_ask_gives_its_own_view_up_in_time() -> None:
    """Another member that asked for this view has already asked for the next one, and doesn't come back."""
    lone = Lone()
    give_up(lone)
    lone.receive(3, view_change(1, 3))
    lone.receive(4, view_change(2, 4))
    assert lone.replica.view == 1 and isinstance(lone.replica.role, Changing)
    lone.wait(1000)
    assert lone.replica.view == 2


def test_a_new_primary_opens_its_view_once_a_quorum_asks_for_it() -> None:
    lone = Lone()
    give_up(lone)
    lone.receive(3, view_change(1, 3, prepared(C)))
    assert isinstance(lone.replica.role, Changing)
    lone.receive(4, view_change(1, 4))
    opening = lone.said(NewView)
    assert [node for node, _ in opening.changes] == [2, 3, 4]
    assert [digest for digest, _ in opening.proposals] == [digest_of(no_op(1)), digest_of(C)]
    assert isinstance(lone.replica.role, Primary) and lone.replica.role.next == 3


def test_a_member_that_takes_part_in_a_view_counts_as_requesting_it() -> None:
    """After a restart, a member can't resend its view change or the new-view message. The others must still go on."""
    lone = Lone(own_id=4)
    give_up(lone)
    lone.receive(1, view_change(1, 1))
    lone.wait(5000)
    assert lone.replica.view == 1, "two of four members may have asked too early"
    lone.receive(3, Report(1, True, 0, 0, suspects=True))
    lone.wait(5000)
    assert lone.said(ViewChange).view == 2


@pytest.mark.parametrize("digests", [(), (digest_of(B),), (digest_of(no_op(1)),), (digest_of(A), digest_of(C))])
def test_a_new_view_that_does_not_follow_from_its_view_changes_is_refused(digests: Sequence[bytes]) -> None:
    """Every backup computes O itself. (§4.4)"""
    lone = Lone(own_id=4)
    lone.receive(3, new_view(2, 3, *digests, of=[prepared(A)]))
    assert lone.replica.view == 0
    lone.receive(3, new_view(2, 3, digest_of(A), of=[prepared(A)]))
    assert lone.replica.view == 2 and isinstance(lone.replica.role, Backup)


def test_a_primary_that_contradicts_its_new_view_is_convicted_and_gets_one_vote() -> None:
    """The other proposal came early. The checkpoint in the new-view message moves the window, and admits it."""
    old, other = entry(5, b"old"), entry(5, b"other", view=2)
    lone = Lone(own_id=4)
    lone.receive(1, pre_prepare(old))
    lone.receive(3, pre_prepare(other, view=2, by=3))
    proof = stable(SnapshotMeta(0, 4, 4, FOUR), (1, 2, 3))
    changes = tuple((node, view_change(2, node, prepared(old), after=proof)) for node in (1, 2, 3))
    proposals = ((digest_of(old), signed(3, Kind.PRE_PREPARE, 2, 5, digest_of(old))),)
    opening = NewView(2, changes, proposals, b"")
    lone.receive(3, NewView(2, changes, proposals, signer(3)(opening_of(opening))))
    assert lone.said(Prepare).digest == digest_of(old)
    assert [evidence.culprit for evidence in lone.all(Evidence)] == [3]


def test_an_entry_that_is_proposed_again_is_prepared_once_it_arrives() -> None:
    """Trap 22. The replica doesn't check its time and origin again: a quorum has checked them. (Trap 21)"""
    lone = Lone(own_id=4)
    lone.receive(3, new_view(2, 3, digest_of(A), of=[prepared(A)]))
    assert not lone.sends(Prepare)
    lone.receive(1, EntriesResponse((A,)))
    assert lone.said(Prepare).view == 2


def test_the_cluster_time_continues_from_the_executed_entries() -> None:
    """A former primary may have advanced the cluster time alone. With that time, leases would end too early."""
    lone = Lone(own_id=2)
    lone.receive(1, pre_prepare(Entry(1, 0, 10**9, EntryKind.REQUESTS, (batch(b"a", number=1),))))
    assert lone.sends(Prepare)
    give_up(lone)
    for node in (3, 4):
        lone.receive(node, view_change(1, node))
    assert isinstance(lone.replica.role, Primary) and lone.replica.role.clock == 0


def test_entries_from_a_state_that_was_not_stable_yet_can_be_proposed_again() -> None:
    """The replica has nothing left of its log but the hard state."""
    lone = Lone(own_id=4, applied=SnapshotMeta(0, 9, 9, FOUR), records=Lone(own_id=4).replica.hard_state())
    lone.receive(3, new_view(2, 3, digest_of(A), of=[prepared(A)]))
    assert lone.replica.view == 2 and lone.replica.executed == 9


def test_each_view_that_fails_gets_twice_the_time_of_the_one_before() -> None:
    lone = Lone()
    give_up(lone)
    lone.receive(3, view_change(2, 3))
    lone.receive(4, view_change(2, 4))
    assert lone.replica.view == 2
    lone.wait(999)
    assert lone.replica.view == 2
    lone.wait(1)
    assert lone.replica.view == 3 and lone.replica.view_timeout == 2 * lone.replica.settings.election_timeout


def test_a_view_that_begins_and_executes_nothing_in_time_has_failed_too() -> None:
    """Otherwise, no view would ever last long enough for slow disks to execute one request."""
    lone = Lone()
    timeout = lone.replica.settings.election_timeout
    lone.receive(3, forward(batch(b"please")))
    for _ in range(10):
        lone.wait(100)
        for node in (1, 3, 4):
            lone.receive(node, Report(0, True, 0, 0, suspects=node != 1))
    assert isinstance(lone.replica.role, Changing) and lone.replica.view_timeout == 2 * timeout


def test_an_isolated_member_keeps_its_view() -> None:
    """An isolated replica could not return to its view, and one more crash would cost the others a view change."""
    lone = Lone()
    for _ in range(10):
        lone.wait(5000)
    assert lone.replica.view == 0 and lone.said(Report).suspects
    lone.receive(1, Report(0, True, 0, 0))
    lone.receive(4, Report(0, True, 0, 0, suspects=True))
    assert lone.replica.view == 0, "the primary is alive"
    lone.receive(1, pre_prepare(A))
    assert lone.sends(Prepare)


def test_a_replica_follows_a_member_that_left_the_view_because_of_its_report() -> None:
    """Members of a new cluster start one after another. Alone in its view, a member would never know a leader."""
    lone = Lone()
    lone.wait(1000)
    assert lone.said(Report).suspects
    lone.receive(1, Report(0, True, 0, 0))  # The primary has started.
    lone.receive(3, Report(1, False, 0, 0))  # n3 asked for the next view before it knew that.
    assert lone.replica.view == 1


def test_a_member_that_waits_for_a_view_does_not_suspect_its_primary() -> None:
    """The replica suspected the previous primary. If it reported that now, others would leave a working view."""
    lone = Lone(own_id=4)
    give_up(lone)
    lone.wait(100)
    assert lone.said(Report) == Report(1, False, 0, 0, suspects=False)


def test_a_member_that_has_left_the_view_counts_as_suspecting_its_primary() -> None:
    """With one of four members faulty and one in another view, the primary commits nothing, but suspects nobody."""
    lone = Lone(own_id=3)
    lone.receive(1, Report(2, False, 0, 0))
    lone.wait(1000)
    assert lone.replica.view == 1


def test_a_restarted_primary_does_not_continue_to_lead() -> None:
    """The primary may have sent proposals that were not yet durable."""
    lone = Lone(own_id=1)
    assert isinstance(lone.replica.role, Primary)
    lone.propose(1)
    assert lone.sends(PrePrepare)
    again = Lone(own_id=1, records=[record for record in lone.records if isinstance(record, HardState)])
    again.do()
    assert again.said(ViewChange).view == 1


def test_a_view_change_is_sent_again_as_it_was() -> None:
    """Traps 20 and 29."""
    lone = Lone()
    give_up(lone)
    asked = lone.said(ViewChange)
    lone.receive(4, Report(0, True, 0, 0))
    assert lone.said(ViewChange) == asked
    again = lone.restart()
    again.do()
    again.receive(4, Report(0, True, 0, 0))
    assert again.said(ViewChange) == asked


def test_a_member_that_missed_the_new_view_gets_it() -> None:
    lone = Lone(own_id=4)
    opening = new_view(2, 3)
    lone.receive(3, opening)
    lone.receive(1, Report(2, False, 0, 0))
    assert lone.said(NewView) == opening


def test_a_decided_entry_survives_every_view_change() -> None:
    """§4.5.1: if a quorum has committed an entry, f + 1 correct members have its certificate."""
    committers, asking = {1, 2, 3}, {2, 3, 4}
    changes = [view_change(1, node, *([prepared(A)] if node in committers - {3} else [])) for node in sorted(asking)]
    assert reproposals(changes)[1] == (digest_of(A),)
    lone = Lone()
    for node in (1, 3, 4):
        lone.receive(node, commit(A, node))
    assert lone.replica.log.slot(1).committed is not None
