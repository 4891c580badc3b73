"""The longest sync, the elections and the transfers of a run. Nothing is measured here."""

import pytest
from benchmarks.harness.causes import Leaders, cells, reading_of


def page(syncs=(0, 0, 0), changes=0):
    """`syncs`: the numbers of those up to 1 ms, up to 512 ms, and of all."""
    buckets = zip(("0.001", "0.512", "+Inf"), syncs, strict=True)
    lines = [f'etcd_disk_wal_fsync_duration_seconds_bucket{{le="{bound}"}} {count}.0' for bound, count in buckets]
    return "\n".join([*lines, f"etcd_server_leader_changes_seen_total {changes}.0"])


@pytest.mark.parametrize(
    ("second_member", "longest"),
    [((9, 10, 10), "≤ 1.0"), ((9, 11, 11), "≤ 512.0"), ((9, 10, 11), "> 512.0")],
)
def test_the_longest_sync_is_that_of_any_member_during_the_run(second_member, longest):
    before = reading_of([page((5, 5, 5)), page((5, 6, 6))], Leaders())
    after = reading_of([page((9, 9, 9)), page(second_member)], Leaders())
    assert cells(before, after) == f"{longest} | 0 | 0"


def test_a_run_without_syncs_has_no_longest_one():
    reading = reading_of([page((5, 6, 6))], Leaders())
    assert cells(reading, reading) == "– | 0 | 0"


@pytest.mark.parametrize(
    ("former", "after", "counts"),
    [
        (1, Leaders({7: 2}, preferred={7: 2}), "0 | 1"),
        (1, Leaders({7: 2}, degraded={1}), "0 | 1"),
        (1, Leaders({7: 2}, preferred={7: 1}), "1 | 0"),
        (1, Leaders({7: 1}, preferred={7: 1}), "1 | 0"),  # The same member has won again.
        (0, Leaders({7: 2}, preferred={7: 2}), "1 | 0"),  # A new group.
    ],
)
def test_only_a_move_to_the_preferred_leader_or_from_a_sick_one_is_a_transfer(former, after, counts):
    first = reading_of([page(changes=4), page(changes=2)], Leaders({7: former}))
    last = reading_of([page(changes=4), page(changes=3)], after)
    assert cells(first, last) == f"– | {counts}"
