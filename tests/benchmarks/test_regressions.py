"""The verdict on a new build. Nothing is measured here."""

import pytest
from benchmarks.harness.driver import LoadFailed, Missing
from benchmarks.harness.jobs import JobResult
from benchmarks.ordinary.builds import find_build, find_uncompiled
from benchmarks.ordinary.verdict import Run, Verdict, reach_verdict, regressions
from benchmarks.suite.regressions import UNFINISHED, compare, print_summary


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
    assert bool(reach_verdict(lambda number: (run(), run(cpu=left.pop(0)))).failures) == fails
    assert not left


@pytest.mark.parametrize(("times", "is_listed"), [([2.3], False), ([2.5, 2.5], True), ([2.5, 2, 2], False)])
def test_a_load_that_is_a_fifth_dearer_is_listed_and_passes(times, is_listed, capsys):
    verdict = reach_verdict(lambda number: (run(), run(cpu=times[number])))
    print_summary({"lists": {"old": verdict}})
    assert not verdict.failures
    assert ("lists           2.50 s of CPU time instead of 2.00 (old)" in capsys.readouterr().out) == is_listed


@pytest.mark.parametrize(("old_errors", "fails"), [([0, 0, 0], True), ([0, 0, 1], False)])
def test_a_rare_error_fails_a_load_unless_the_old_build_has_it_too(old_errors, fails):
    verdict = reach_verdict(lambda number: (run(puts=old_errors[number]), run(puts=int(number == 0))))
    assert verdict.failures == (["puts: 1 calls failed in 3 runs instead of 0"] if fails else [])


def outcome_of(build):
    """In these tests, a build is its own run, or None if the load breaks."""
    if build is None:
        raise LoadFailed("the program has ended")
    return build


def test_a_loss_of_the_last_release_does_not_become_the_baseline():
    verdicts = compare(outcome_of, {"older": run(), "last": run(puts=9)}, run(puts=9))
    assert verdicts == {"older": Verdict(["puts: 9 calls failed instead of 0"]), "last": Verdict([])}


@pytest.mark.parametrize(
    ("older", "last", "new", "expected"),
    [
        (None, run(), run(), {"last": Verdict([])}),
        (None, run(), None, {"last": Verdict([UNFINISHED])}),
        (None, None, run(), {"older": Verdict([UNFINISHED]), "last": Verdict([UNFINISHED])}),
    ],
)
def test_a_load_must_run_on_the_new_build_and_on_an_old_one(older, last, new, expected):
    assert compare(outcome_of, {"older": older, "last": last}, new) == expected


@pytest.mark.parametrize("find", [find_build, find_uncompiled])
def test_an_unknown_build_is_named(find):
    with pytest.raises(Missing, match="no-such-build is neither a program nor a commit"):
        find("no-such-build")
