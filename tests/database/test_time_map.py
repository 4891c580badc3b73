"""The time map is bounded, never answers with a later state, and keeps its stated resolution."""

import pytest

from ostraka.database import time_map
from ostraka.database.time_map import TimeMark
from ostraka.model.ids import SECOND

END = 10_000


class Rows(dict):
    def scan(self, start, stop):
        return [(key, row) for key, row in self.items() if start <= key < stop]


def marked(seconds):
    rows = Rows()
    for second in seconds:
        time_map.add(rows.__setitem__, b"t", TimeMark(second, second * SECOND, second * SECOND))
    return time_map.marks(rows, b"t")


@pytest.mark.parametrize(("age", "resolution"), [(0, 1), (599, 1), (7005, 10), (9000, 60)])
def test_a_time_finds_the_last_mark_before_it(age, resolution):
    marks = marked(range(1, END + 1))
    assert 0 <= END - age - time_map.find(marks, (END - age) * SECOND).revision < resolution
    assert len(marks) < END // 7


def test_the_state_of_an_idle_time_stays_exact():
    marks = marked([17, *range(1000, END)])
    assert [time_map.find(marks, second * SECOND).revision for second in (16, 17, 999)] == [0, 17, 17]


HOUR = 3600


def with_clock(error, seconds):
    """A mark each second. `error` gives the error of the leader's clock at each."""
    return [TimeMark(second, second * SECOND, (10 * HOUR + second + error(second)) * SECOND) for second in seconds]


def revision_at(marks, second):
    return time_map.find(marks, (10 * HOUR + second) * SECOND).revision


@pytest.mark.parametrize("error", [-HOUR, -5, -10 * HOUR, 30, HOUR, 10**8])
@pytest.mark.parametrize("first", [1, 4990])
@pytest.mark.parametrize("last", [5005, 5030])
def test_a_clock_that_is_wrong_for_ten_seconds_never_gives_a_later_state(error, first, last):
    marks = with_clock(lambda second: error * (5000 <= second < 5010), range(first, last + 1))
    for second in (4995, 4999):
        assert revision_at(marks, second) == second
    assert revision_at(marks, 1500) == (1500 if first == 1 else 0)
    assert last < 5020 or revision_at(marks, 5020) == 5020


def test_a_clock_that_is_behind_after_an_idle_time_gives_no_later_state():
    marks = with_clock(lambda second: -HOUR * (second > 100), [99, 100, 3 * HOUR])
    assert [revision_at(marks, 3 * HOUR + second) for second in (-600, 0)] == [100, 3 * HOUR]


def test_a_clock_may_be_wrong_again_and_again():
    marks = with_clock(lambda second: -HOUR * (second // 10 % 2), range(1, 100))
    assert [revision_at(marks, second) for second in (5, 25, 45, 85)] == [5, 25, 45, 85]


def test_a_clock_that_was_always_ahead_is_forgotten_an_hour_after_its_correction():
    marks = with_clock(lambda second: 10**8 * (second < 100), range(1, 2 * HOUR))
    assert revision_at(marks, HOUR + 200) == HOUR + 200
