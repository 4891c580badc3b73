"""The catalogue of mutants matches the code, and a few mutants are found. `make mutants` tries all of them."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace

import pytest

from ostraka.simulation.faults.fault_plan import FAULTS_BY_NAME

from .__main__ import trial
from .catalogue import CATALOGUES, ROOT, Mutant, load

MUTANTS = load(*CATALOGUES)
A_FEW = (
    "votes_twice_in_a_term",
    "commits_an_old_term_by_counting",
    "one_round_for_all_reads",
    "changes_members_before_its_no_op_is_committed",
    "a_torn_tail_is_left_where_it_is",
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_can_be_applied(mutant: Mutant) -> None:
    """The text to replace is there exactly once, and the tests exist."""
    for part in mutant.parts():
        assert part.mutated() != (ROOT / "src/ostraka" / part.file).read_text()
    assert mutant.tests, "no test is named"
    for test in mutant.tests:
        file, _, name = test.partition("::")
        assert (ROOT / file).exists(), f"{file} is gone"
        assert file.endswith(".story") or f"def {name}(" in (ROOT / file).read_text(), f"{test} is gone"
    for kind in mutant.faults:
        assert kind in FAULTS_BY_NAME


@pytest.mark.slow
@pytest.mark.parametrize("name", A_FEW)
@pytest.mark.real("trials in their own processes")
def test_a_mutant_is_found(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert not trial(mutant, simulator=False).survived


@pytest.mark.slow
@pytest.mark.real("trials in their own processes")
def test_a_surviving_mutant_is_reported() -> None:
    (quick,) = (mutant for mutant in MUTANTS if mutant.name == A_FEW[0])
    harmless = replace(
        quick, tests=quick.tests[:1], file="model/ids.py", old="ORIGIN: Final = ", new="ORIGIN: Final  = "
    )
    assert trial(harmless, simulator=False).survived == f"it passes {', '.join(harmless.tests)}"
    gone = replace(harmless, old="not there")
    assert "the catalogue must follow it" in trial(gone, simulator=False).survived
    forgotten = replace(harmless, tests=(f"{harmless.tests[0]}_of_long_ago",))
    assert "not run" in trial(forgotten, simulator=False).survived


@pytest.mark.slow
@pytest.mark.real("trials in their own processes")
def test_a_test_that_times_out_has_not_found_the_mutant(tmp_path) -> None:
    tests = tmp_path / "test_two.py"
    tests.write_text(
        "import pytest, threading\n"
        "@pytest.mark.timeout(0.1)\n"
        "def test_hangs(): threading.Event().wait()\n"
        "def test_fails(): assert False\n"
    )
    names = ["test_two.py::test_hangs", "test_two.py::test_fails"]
    script = f"import sys; sys.path.append({str(ROOT)!r}); from tests.mutants.trial import *; print(failing({names}))"
    found = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True)
    assert found.strip() == str(names[1:])
