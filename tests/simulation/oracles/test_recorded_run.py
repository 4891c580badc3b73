"""The checks of recorded runs, with the rules that the page shows."""

from __future__ import annotations

import pytest

from ostraka.model.requests import Entry
from ostraka.simulation.oracles.recorded_run import RecordedRunOracle
from ostraka.simulation.oracles.rules import violated_rule


@pytest.mark.parametrize(
    ("check", "fine", "wrong"),
    [
        ("executed", [(1, Entry(1, 1, 0), 7), (2, Entry(1, 1, 0), 7)], (3, Entry(1, 2, 0), 7)),
        ("executed", [(1, Entry(1, 1, 0), 7), (2, Entry(1, 1, 0), 7)], (3, Entry(1, 1, 0), 8)),
        ("leads", [(1, 1), (2, 2), (2, 2)], (1, 2)),
        ("read", [("a get", 5, 6)], ("a get", 7, 6)),
    ],
)
def test_a_violation_names_its_rule(check: str, fine: list[tuple[object, ...]], wrong: tuple[object, ...]) -> None:
    judge = RecordedRunOracle()
    for arguments in fine:
        getattr(judge, check)(*arguments)
    with pytest.raises(AssertionError) as error:
        getattr(judge, check)(*wrong)
    rule = violated_rule(error.value)
    assert (
        rule.rule.endswith(".") and rule.paper and rule.source.startswith("ostraka/simulation/oracles/recorded_run.py")
    )
