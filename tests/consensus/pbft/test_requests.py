"""Batches of requests: sealing, forwarding, retransmission, and execution at most once."""

from __future__ import annotations

import pytest

from ostraka.consensus.batching import RESEND_BYTES
from ostraka.consensus.pbft.messages import Forward, PrePrepare, Report
from ostraka.consensus.pbft.roles import Primary
from ostraka.consensus.pbft.state import WINDOW, ExecutedBatches
from ostraka.model.effects import Commit as Done
from ostraka.model.effects import Lost, Named, ReadAt, Rejected, Save, Why
from ostraka.model.events import Propose, Read, Receive, SaveFailed, Withdraw
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Batch, Entry, Kind, Request, request_count

from .lone import Lone, batch, commit, forward, new_view, pre_prepare


def hear_all(lone: Lone, milliseconds: int) -> None:
    """Let time pass. At its end, each other member reports that it is in view 0."""
    lone.now += milliseconds * MILLISECOND
    lone.do(*[Receive(node, Report(0, True, 0, 0)) for node in (1, 3, 4)])


def test_each_batch_is_executed_once_in_any_order() -> None:
    executed = ExecutedBatches()
    for number in (2, 1, 4):
        assert executed.is_due(batch(b"", number=number))
        executed.settle(batch(b"", number=number))
        assert not executed.is_due(batch(b"", number=number))
    assert executed.is_due(batch(b"", number=3)) and not executed.is_due(batch(b"", number=WINDOW + 3))


def test_batches_of_earlier_lives_are_forgotten() -> None:
    """Trap 27: batches that a node sent before its restart can't be replayed later."""
    executed = ExecutedBatches()
    executed.settle(Batch(3, 2, 1, b""))
    assert not executed.is_due(Batch(3, 1, 9, b"")) and executed.is_due(Batch(3, 3, 1, b""))


def test_executed_batches_are_the_same_bytes_everywhere() -> None:
    one, other = ExecutedBatches(), ExecutedBatches()
    for origin, number in ((3, 1), (4, 2), (3, 3)):
        one.settle(Batch(origin, 1, number, b""))
    for origin, number in ((4, 2), (3, 3), (3, 1)):
        other.settle(Batch(origin, 1, number, b""))
    assert one.encode() == other.encode() == ExecutedBatches(one.encode()).encode()


def test_a_batch_goes_to_the_primary_and_then_to_everybody() -> None:
    """OSDI '99 §4.1."""
    lone = Lone()
    lone.propose(1, 2)
    (send,) = lone.sends(Forward)
    assert send.to == (1,)
    lone.wait(499)
    assert not lone.sends(Forward)
    lone.wait(1)
    assert [each.to for each in lone.sends(Forward)] == [(1, 3, 4)] and lone.sends(Forward)[0].message == send.message
    assert lone.replica.expected_requests.forwards, "the replica now expects it, too"


def test_a_large_batch_has_more_time_before_others_get_it_and_suspect_the_primary() -> None:
    """Otherwise, copies would fill the links, and the primary would be replaced while the batch is being sent."""
    lone = Lone()
    lone.do(Propose(((1, Request(bytes(RESEND_BYTES))),)))
    assert lone.sends(Forward)
    hear_all(lone, 999)
    assert not lone.sends(Forward)
    lone.wait(1)
    assert lone.sends(Forward)
    for _ in range(19):
        hear_all(lone, 100)
    assert not lone.replica.suspects
    lone.wait(200)
    assert lone.replica.suspects


def test_a_waiting_batch_is_sent_to_all_members_once_for_each_view_change() -> None:
    """Otherwise, while primaries fail one after another, a waiting batch would be sent more and more often."""
    lone = Lone()
    lone.propose(1)
    lone.replica.view_timeout = 4 * lone.replica.settings.election_timeout
    lone.wait(500)
    assert [each.to for each in lone.sends(Forward)] == [(1, 3, 4)]
    lone.wait(3999)
    assert not lone.sends(Forward)
    lone.wait(1)
    assert (1, 3, 4) in [each.to for each in lone.sends(Forward)]


def test_a_backup_forwards_a_batch_to_the_primary() -> None:
    """Otherwise, a node could have a primary replaced without ever sending it the batch."""
    lone = Lone()
    lone.receive(3, forward(batch(b"a")))
    assert [each.to for each in lone.sends(Forward)] == [(1,)]
    lone.receive(4, forward(batch(b"a")))
    assert not lone.sends(Forward)


def test_each_new_primary_gets_the_batches_that_are_expected_of_it() -> None:
    """Otherwise, a node that sends its batch to a single backup could have each new primary replaced."""
    lone = Lone(own_id=4)
    lone.receive(2, forward(batch(b"a", origin=2)))
    lone.receive(3, new_view(2, 3))
    assert [each.to for each in lone.sends(Forward)] == [(3,)]


def test_a_backup_that_is_cut_off_forgets_the_batches_of_others() -> None:
    """Their origin may give them up meanwhile."""
    lone = Lone(own_id=4)
    lone.receive(2, forward(batch(b"a", origin=2)))
    lone.wait(1001)
    lone.receive(3, new_view(2, 3))
    assert lone.replica.view == 2 and not lone.sends(Forward)


def test_no_primary_is_suspected_for_a_batch_that_can_no_longer_be_executed() -> None:
    """The origin has restarted, and a later batch of it was executed first."""
    lone = Lone()
    lone.receive(3, forward(batch(b"before")))
    after = Entry(1, 0, 1, Kind.REQUESTS, (Batch(3, 2, 1, batch(b"after").requests),))
    lone.receive(1, pre_prepare(after))
    for node in (1, 3, 4):
        lone.receive(node, commit(after, node))
    lone.save()
    for _ in range(12):
        lone.wait(100)
        lone.receive(1, Report(0, True, 0, 1))
    assert lone.replica.executed == 1 and not lone.replica.suspects


def test_every_request_ends_after_a_timeout() -> None:
    lone = Lone()
    lone.propose(7)
    lone.do(Read((8,)))
    for _ in range(10):
        lone.wait(500)
    assert lone.all(Lost) == [Lost((7,))] and lone.all(Rejected) == [Rejected((8,), Why.NO_LEADER, 1)]


def own(lone: Lone, index: int, number: int) -> Done:
    """Let the other members commit this replica's own batch of that number."""
    sent = lone.replica.own_requests.open[number].forward
    of = Entry(index, 0, index, Kind.REQUESTS, (sent.batch,))
    lone.receive(1, pre_prepare(of))
    for node in (1, 3, 4):
        lone.receive(node, commit(of, node))
    lone.save()
    return lone.all(Done)[0]


def test_an_abandoned_batch_is_not_repeated_and_the_next_one_outdates_it() -> None:
    lone = Lone()
    lone.propose(1)
    old = lone.said(Forward).batch
    hear_all(lone, 3000)
    lone.propose(2)
    younger = lone.said(Forward).batch
    hear_all(lone, 2000)
    assert lone.all(Lost) == [Lost((1,))]
    assert {send.message.batch for send in lone.sends(Forward)} == {younger}

    lone.propose(3)
    assert not lone.sends(Forward), "a new incarnation would outdate the younger batch, too"
    assert own(lone, 1, 2).named == (Named(1, 0, (2,)),)
    lone.do()
    (send,) = lone.sends(Forward)
    assert send.after == lone.all(Save)[0].token, "after a crash, the node must not use the incarnation again"
    assert lone.replica.executed_batches.is_due(old)
    assert own(lone, 2, 1).named == (Named(2, 0, (3,)),)
    assert not lone.replica.executed_batches.is_due(old) and lone.replica.own_requests.size == 0


def test_a_batch_is_repeated_while_one_of_its_callers_waits() -> None:
    lone = Lone()
    lone.propose(1, 2)
    assert not list(lone.replica.held_tokens()), "the driver need not watch the callers of a prompt batch"
    hear_all(lone, 500)
    assert list(lone.replica.held_tokens()) == [1, 2]
    lone.do(Withdraw(frozenset({1})))
    hear_all(lone, 1000)
    assert lone.sends(Forward)
    lone.do(Withdraw(frozenset({1, 2})))
    assert lone.all(Lost) == [Lost((1, 2))] and not lone.all(Rejected)
    hear_all(lone, 1000)
    assert not lone.sends(Forward)


def test_callers_are_matched_with_their_batches_and_reads_get_an_index() -> None:
    lone = Lone()
    lone.propose(1, 2)
    lone.do(Read((3,)), Read((4,)))
    assert own(lone, 1, 1).named == (Named(1, 0, (1, 2)),)
    assert own(lone, 2, 2).named == () and lone.all(ReadAt) == [ReadAt((3, 4), 2)]


def test_another_batch_under_our_own_number_answers_none_of_our_callers() -> None:
    """The same key may have signed it in a second process, or before the disk was restored from an old copy."""
    lone = Lone()
    lone.propose(1, 2)
    lone.do(Read((3,)))
    lone.save()
    of = Entry(1, 0, 1, Kind.REQUESTS, (Batch(2, lone.replica.incarnation, 1, batch(b"other").requests),))
    lone.receive(1, pre_prepare(of))
    for node in (1, 3, 4):
        lone.receive(node, commit(of, node))
    lone.save()
    assert lone.all(Done)[0].named == () and lone.all(Lost) == [Lost((1, 2))]
    assert list(lone.replica.own_requests.open) == [2], "the read waits for its own batch"


def test_no_more_than_a_window_of_batches_is_under_way() -> None:
    lone = Lone()
    for token in range(1, 100):
        lone.propose(token)
    assert len(lone.replica.own_requests.open) == WINDOW
    own(lone, 1, 1)
    lone.do()
    assert len(lone.replica.own_requests.open) == WINDOW and lone.replica.own_requests.numbers == WINDOW + 1


@pytest.mark.parametrize("most", [4, 5])
def test_a_batch_is_refused_if_the_queue_is_full(most: int) -> None:
    lone = Lone(max_uncommitted=most)
    lone.propose(1)
    lone.propose(2)
    assert lone.all(Rejected)[0].why is Why.OVERLOADED


def test_no_node_fills_the_memory_of_others() -> None:
    """Trap 28: a new life for each batch must not open a new window each time."""
    primary, backup = Lone(own_id=1), Lone()
    for life in range(1, 300):
        for lone in (primary, backup):
            lone.receive(3, forward(Batch(3, life, 1, b"\x90")))
    assert isinstance(primary.replica.role, Primary)
    assert len(primary.replica.role.taken) == len(backup.replica.expected_requests.forwards) == 2 * WINDOW


def test_a_failed_disk_ends_all_pending_requests() -> None:
    lone = Lone()
    lone.propose(1)
    lone.do(SaveFailed("rot"))
    assert lone.all(Lost) == [Lost((1,))]
    lone.propose(2)
    assert lone.all(Rejected) == [Rejected((2,), Why.FINISHED)]
    assert lone.replica.deadline is None


def test_a_new_primary_orders_the_waiting_batches() -> None:
    lone = Lone(own_id=1)
    lone.do()
    lone.save()
    lone.receive(3, forward(batch(b"a")))
    assert lone.said(PrePrepare).seals == ((3, forward(batch(b"a")).seal),)


def test_the_next_batch_waits_for_the_callers_of_the_last_one() -> None:
    lone = Lone(linger=4_000_000)
    lone.propose(*range(8))
    entry = Entry(1, 0, 1, Kind.REQUESTS, (lone.said(Forward).batch,))
    lone.receive(1, pre_prepare(entry))
    lone.save()
    lone.wait(10)
    for voter in (1, 3, 4):
        lone.receive(voter, commit(entry, voter))
    assert lone.all(Done) and not lone.all(Save), "the certificate needs no sync of its own"
    lone.propose(8, 9)
    assert not lone.sends(Forward) and lone.replica.deadline == lone.now + 5_000_000
    lone.propose(*range(10, 16))
    assert request_count(lone.said(Forward).batch.requests) == 8
