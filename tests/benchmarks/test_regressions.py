"""The verdict on two builds. Nothing is measured here."""

import pytest
from benchmarks.harness.driver import LoadFailed, Missing
from benchmarks.harness.jobs import JobResult
from benchmarks.ordinary.builds import find_build
from benchmarks.ordinary.verdict import Run, judge, regressions
from benchmarks.rows.regressions import compare


def run(cpu=2.0, megabytes=10.0, lists=0, puts=0, median=0.03):
    """`lists` and `puts`: the failed calls of two jobs."""
    jobs = {"lists": JobResult(median, 0, 0, {"refused": lists}), "puts": JobResult(0, 0, 0, {"refused": puts})}
    return Run(cpu, int(megabytes * 1e6), jobs)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (run(), run(2.9, 14.9), []),
        (run(), run(cpu=3), ["3.00 s of CPU time instead of 2.00"]),
        (run(), run(megabytes=15), ["15.00 MB written instead of 10.00"]),
        (run(), run(cpu=1, puts=1), ["puts: 1 calls failed instead of 0"]),
        (run(lists=9), run(puts=1), ["puts: 1 calls failed instead of 0"]),
        (run(lists=9), run(lists=14), ["lists: 14 calls failed instead of 9"]),
        (run(lists=9), run(cpu=9), []),
        (run(), run(median=0.4), ["lists: a median of 400 ms instead of 30"]),
        (run(0.01, 0), run(0.05, 0.1), []),
    ],
)
def test_new_errors_and_higher_costs_are_regressions(old, new, expected):
    assert regressions(old, new) == expected


@pytest.mark.parametrize(("times", "fails"), [([2], False), ([4, 4], True), ([4, 2, 2], False), ([4, 2, 4], True)])
def test_a_failing_load_is_measured_again(times, fails):
    left = list(times)
    assert bool(judge(run, lambda: run(cpu=left.pop(0)))) == fails
    assert not left


def test_a_load_that_breaks_has_failed():
    def broken(build):
        raise LoadFailed("the program has ended")

    assert compare(broken, None, None)


def test_an_unknown_build_is_named():
    with pytest.raises(Missing, match="no-such-build is neither a program nor a commit"):
        find_build("no-such-build")
