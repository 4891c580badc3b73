"""The log of each release has the same replies and rows with the present code, and each gate is needed for that."""

from collections import defaultdict

import pytest

from tests.conftest import replaces_compiled_code
from tests.releases import RELEASES
from tests.releases.logs import load, stored_scripts
from tests.releases.logs.gates import all_gates, on_closed_gates
from tests.releases.logs.scripts import SCRIPTS

MAKE = "python -m tests.releases.logs.make"
LARGE_SCRIPTS = {"large_results", "long_reads", "objects", "pbft_objects", "restored_pbft"}

WITHOUT_EFFECT_ON_LOGS = {
    "bootstrap.bootstrap:FOUNDING_FILES": "it sets the first version",
    "handlers.choose:USERS": "only proposers read `unavailable`",
    "leases._remove:CONSENT": "earlier versions have no row to delete",
    "members.with_version:CONSENT": "it makes a proposal",
    "members.with_version:TRANSACTIONS": "it makes a proposal",
    "queries._due_leases:CONSENT": "a query before a proposal",
    "queries._size_error:RESULT_LIMITS": "a query before a proposal",
    "queries.answer:CONSENT": "a query before a proposal",
    "settings.configure:LEADER_ZONES": "no newer than its command",
    "settings.configure:SPREADING_ON_DEMAND": "no newer than its command",
}
"""The gates that no stored log can notice, with the reason."""


@pytest.mark.parametrize(
    "script", [pytest.param(name, marks=[pytest.mark.medium] * (name in LARGE_SCRIPTS)) for name in SCRIPTS]
)
def test_a_stored_log_has_the_outcome_that_it_had_in_its_release(script):
    logs = load(script)
    releases = sorted((release for log in logs for release in log.releases), key=RELEASES.index)
    assert releases and tuple(releases) == RELEASES[-len(releases) :], f"a log is missing: run `{MAKE}`"
    for log in logs:
        difference = log.first_difference()
        assert not difference, f"the log of {', '.join(log.releases)} has changed its meaning at {difference}"


def test_each_stored_log_has_its_script():
    assert stored_scripts() == sorted(SCRIPTS)


@pytest.fixture(scope="module")
def logs_by_gate():
    """For each gate, the logs that meet it while it is closed. Short ones come first."""
    logs = [log for script in SCRIPTS for log in load(script)]
    found = defaultdict(dict)
    for log in sorted(logs, key=lambda log: sum(len(step.entry) for step in log.steps)):
        with pytest.MonkeyPatch.context() as patch:
            on_closed_gates(patch, lambda gate, log=log: found[gate].update({id(log): log}))
            assert not log.first_difference()
    return {gate: list(logs.values()) for gate, logs in found.items()}


@pytest.mark.slow
@pytest.mark.timeout(1200)  # It applies logs again for each gate.
@replaces_compiled_code
def test_a_stored_log_needs_each_gate(logs_by_gate):
    def is_needed(gate):
        with pytest.MonkeyPatch.context() as patch:
            on_closed_gates(patch, lambda asked: asked == gate)
            return any(log.first_difference() for log in logs_by_gate.get(gate, ()))

    assert set(logs_by_gate) <= set(all_gates()), "a gate is asked, but `all_gates` does not find it"
    unnoticed = {str(gate) for gate in all_gates() if not is_needed(gate)}
    new = sorted(unnoticed - WITHOUT_EFFECT_ON_LOGS.keys())
    assert not new, f"no stored log needs {new}: add a script to tests/releases/logs/scripts.py, and run `{MAKE}`"
    assert unnoticed == WITHOUT_EFFECT_ON_LOGS.keys(), "an exception is outdated"
