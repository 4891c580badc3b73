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
