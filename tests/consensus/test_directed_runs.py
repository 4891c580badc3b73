"""The contract's directed runs find the classic mistakes, in an engine of which they know only the interface."""

import pytest
from msgspec.structs import replace

import forgetful
from ostraka import is_compiled
from ostraka.consensus.engines import ENGINES
from ostraka.consensus.quorum import reached
from ostraka.consensus.raft import RAFT, replication
from ostraka.simulation.plugin import SEEDS
from ostraka.testing import engine_contract as contract
from ostraka.testing.directed_runs import (
    DirectedCluster,
    let_two_candidates_compete,
    replace_entries_of_an_old_term,
)

pytestmark = pytest.mark.medium


def divergences(test, engine):
    """The number of default seeds at which members commit different entries."""
    unknown = replace(engine, name="unknown")  # For the name "raft", the cluster would check Raft's own invariants.
    found = 0
    for seed in range(SEEDS):
        try:
            test(unknown, seed)
        except AssertionError as error:
            found += " has Entry(" in str(error)
    return found


def test_the_contract_fails_a_raft_that_forgets_its_vote():
    assert divergences(contract.test_a_member_remembers_its_vote_after_a_crash, forgetful.ENGINE) == SEEDS


@pytest.mark.skipif(is_compiled(), reason="compiled code does not call a replaced function")
def test_the_contract_fails_a_raft_that_commits_an_old_term_by_counting(monkeypatch):
    def count_copies(quorum, match, log, term, commit):
        return max(commit, reached(quorum, match))

    monkeypatch.setattr(replication, "committable", count_copies)
    assert divergences(contract.test_a_later_leader_replaces_no_committed_entry_of_an_old_term, RAFT) == SEEDS


@pytest.mark.parametrize("name", ENGINES)
@pytest.mark.parametrize("run", [let_two_candidates_compete, replace_entries_of_an_old_term])
def test_only_pbft_skips_a_run_since_it_starts_without_an_election(name, run):
    skips = name == "pbft" and run is let_two_candidates_compete
    assert run(DirectedCluster(ENGINES[name], seed=0)) != skips
