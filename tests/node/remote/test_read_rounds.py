"""Point reads wait for a common round only under load, and never for long."""

import pytest

from ostraka.node.keyspaces.read_rounds import MAX_ROUND_WAIT, ReadRounds
from tests.node.scripted import ManualClock


@pytest.mark.parametrize(
    ("first", "answered", "time", "sizes"),
    [(3, 0, 0, [3, 1, 1]), (40, 19, 0, [40]), (40, 20, 0, [40, 2]), (40, 0, MAX_ROUND_WAIT, [40, 2])],
)
def test_the_next_round_waits_for_half_of_a_large_one(first, answered, time, sizes):
    clock, begun = ManualClock(), []
    rounds = ReadRounds(clock, lambda reads, ended: begun.append((reads, ended)))
    for count in (first, 1, 1):
        for read in range(count):
            rounds.add(read)
        clock.run()
    begun[0][1](answered)
    clock.advance(clock.time + time)
    clock.run()
    assert [len(reads) for reads, _ in begun] == sizes
