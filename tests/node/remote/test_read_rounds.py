"""Point reads wait for a common round only under load, and never for long."""

import pytest

from ostraka.model.ids import MILLISECOND
from ostraka.node.sharding.read_rounds import MAX_ROUND_WAIT, ReadRounds
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT
from tests.node.scripted import ManualClock


class Rounds:
    """Each read is the number of its group."""

    def __init__(self):
        self.clock, self.begun, self.replied = ManualClock(), {}, []
        self.rounds = ReadRounds(self.clock, self.begin)

    def begin(self, reads, round_):
        self.begun[round_] = reads
        self.rounds.expect(round_, set(reads))

    def add(self, reads):
        for read in reads:
            self.rounds.add(read)
        self.clock.run()

    def answer(self, number, group):
        round_, reads = list(self.begun.items())[number - 1]
        self.rounds.answered(round_, group, reads.count(group), lambda: self.replied.append(group))
        self.clock.advance(self.clock.time)
        self.clock.run()


@pytest.mark.parametrize(
    ("size", "answering", "replied", "sizes"),
    [(4, [7], [7], [4, 1, 1]), (40, [7], [], [40]), (40, [7, 8], [7, 8], [40, 2])],
)
def test_replies_and_new_reads_wait_for_all_groups_of_a_large_round(size, answering, replied, sizes):
    node = Rounds()
    for reads in ([7, 8] * (size // 2), [7], [8]):
        node.add(reads)
    for group in answering:
        node.answer(1, group)
    assert node.replied == replied
    assert [len(reads) for reads in node.begun.values()] == sizes


def test_a_silent_group_delays_only_one_round():
    node = Rounds()
    node.add([7, 8] * 20)
    node.answer(1, 7)
    node.clock.advance(node.clock.time + MAX_ROUND_WAIT)
    assert node.replied == [7]
    node.clock.advance(node.clock.time + MAX_CALLER_WAIT)
    node.add([8])
    node.add([7, 8])
    node.answer(3, 7)
    assert node.replied == [7, 7]
    node.answer(1, 8)  # With an error.
    node.add([7, 8] * 20)
    node.answer(4, 7)
    assert node.replied == [7, 7, 8, 7]


def test_a_group_that_answers_in_time_is_awaited_again():
    node = Rounds()
    node.add([8] * 20)
    node.clock.advance(node.clock.time + MAX_ROUND_WAIT)
    node.add([8])
    node.answer(2, 8)
    node.add([7, 8])
    node.answer(3, 7)
    assert node.replied == [8]


def test_callers_that_return_one_by_one_share_the_next_round():
    node = Rounds()
    node.add([7] * 24)
    node.add([7] * 24)
    node.clock.advance(node.clock.time + MILLISECOND)
    node.answer(1, 7)
    for _ in range(20):
        node.add([7])
    assert [len(reads) for reads in node.begun.values()] == [24, 44]


def test_rounds_seldom_wait_for_callers_that_do_not_return():
    node, waits = Rounds(), 0
    node.add([7] * 24)
    for number in range(1, 61):
        node.add([7] * 24)
        node.clock.advance(node.clock.time + MILLISECOND)
        node.answer(number, 7)
        waits += len(node.begun) == number
        node.clock.advance(node.clock.time + 2 * MAX_CALLER_WAIT)
        node.clock.run()
    assert waits == 6
