"""Only the writes that may be on a link fill the window."""

import itertools

import pytest

from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.window import MIN_WINDOW_BYTES
from ostraka.server.rpc.admission.transit import MAX_UNCOUNTED_BYTES, Transit

SIZE = 2 << 10
FIRST_WINDOW = MIN_WINDOW_BYTES // SIZE  # Writes.
LARGE = 1_000_000


def fill(transit, now=0, size=SIZE):
    writes = []
    while transit.has_capacity(size, now):
        writes.append(transit.begin(size, now))
    return writes


def test_small_writes_pass_a_full_window():
    transit = Transit()
    assert len(fill(transit)) == FIRST_WINDOW
    assert transit.has_capacity(MAX_UNCOUNTED_BYTES, 0)


def test_overtaken_writes_count_no_more():
    transit = Transit()
    transit.applied(fill(transit)[-1], MILLISECOND)
    assert len(fill(transit, MILLISECOND)) == FIRST_WINDOW


def test_a_refusal_frees_only_its_own_bytes():
    transit = Transit()
    transit.failed(fill(transit)[-1])
    assert len(fill(transit)) == 1


def test_blocked_writes_hold_the_window_for_about_a_second():
    transit = Transit()
    fill(transit)
    assert not fill(transit, SECOND)
    assert len(fill(transit, SECOND + 10 * MILLISECOND)) == FIRST_WINDOW


def test_the_window_grows_only_while_it_is_full():
    transit = Transit()
    for _ in range(1000):
        transit.applied(transit.begin(SIZE, 0), MILLISECOND)
    writes = fill(transit, SECOND)
    assert len(writes) == FIRST_WINDOW
    for each in writes:
        transit.applied(each, SECOND + MILLISECOND)
    assert len(fill(transit, 2 * SECOND)) > 1.9 * FIRST_WINDOW


def test_large_writes_and_those_on_a_slow_way_count_for_longer():
    transit = Transit()
    large = transit.begin(4 * MIN_WINDOW_BYTES, 0)
    assert not fill(transit, 4 * SECOND)
    transit.applied(large, 4 * SECOND)
    assert fill(transit, 4 * SECOND) and not fill(transit, 8 * SECOND)


def test_a_size_that_was_taken_over_shrinks_on_a_full_link_and_stays_small():
    fast, slow = Transit(), Transit()
    for each in fill(fast):
        fast.applied(each, MILLISECOND)
    slow.take_over_from(fast)
    writes = fill(slow, SECOND)
    assert len(writes) > 1.9 * FIRST_WINDOW
    for each in writes:
        slow.applied(each, 3 * SECOND)
    slow.take_over_from(fast)
    assert len(fill(slow, 3 * SECOND)) < 1.1 * FIRST_WINDOW


def run_rounds(transit, milliseconds):
    """Fill the window with large writes twelve times. Returns their numbers. `milliseconds`: the n-th write's time."""
    counts = []
    for now in range(0, 120 * SECOND, 10 * SECOND):
        writes = fill(transit, now, LARGE)
        for place, each in enumerate(writes, 1):
            transit.applied(each, now + milliseconds(place) * MILLISECOND)
        counts.append(len(writes))
    return counts


def test_the_varying_times_of_a_slow_disk_are_not_taken_for_a_queue():
    times = itertools.cycle([1900, 2400, 1600, 2200, 2000])
    assert run_rounds(Transit(is_for_slow_groups=True), lambda _: next(times))[-1] >= 4


@pytest.mark.parametrize("crossing", [600, 1000, 3000])
def test_a_thin_link_to_a_slow_group_queues_at_most_two_large_writes(crossing):
    assert max(run_rounds(Transit(is_for_slow_groups=True), lambda place: place * crossing)) <= 3


def test_a_slow_group_takes_over_room_for_only_a_few_large_writes():
    fast, slow = Transit(), Transit(is_for_slow_groups=True)
    assert run_rounds(fast, lambda _: 1)[-1] > 16
    slow.take_over_from(fast)
    assert len(fill(slow, size=LARGE)) == 3
