"""A few seeds of the scenario. `make release-check` runs new ones, also on real processes."""

from random import Random

import pytest

from tests.virtual.cluster import virtual_cluster
from tests.virtual.scenario import run_life
from tests.virtual.scenario.bootstrap import Bootstrap
from tests.virtual.scenario.pbft import PbftLife

pytestmark = pytest.mark.slow


STEPS = {
    340: ("pbft", "crash_all", "restore_snapshot"),
    5135: ("multipaxos", "grow_from_one", "add_data_node", "create_sharded_keyspace", "cut_one_way", "lose_disk n1"),
    5434: ("raft", "pause_for n1", "pause_for n2", "pause_for n3", "restore_by_itself", "restore_elsewhere"),
}
"""The seeds, with the steps for which they are chosen."""

BOOTSTRAPS = {
    340: Bootstrap(absent_member=0, loses_joiner=True),
    5135: Bootstrap(),
    5434: Bootstrap(),
}
"""They replace those that the seeds would draw. Long timeouts cost CPU time, and the mutants depend on the timing."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", STEPS)
def test_a_cluster_keeps_its_promises_throughout_its_life(seed, tmp_path):
    with virtual_cluster(tmp_path, seed) as cluster:
        run_life(cluster, seed, BOOTSTRAPS[seed])
    steps = (tmp_path / "steps.log").read_text()
    assert [each for each in ("with audit logs", *STEPS[seed]) if each not in steps] == []


@pytest.mark.parametrize("election_timeout", [10_000, 30_000])
def test_a_command_collects_the_consents_of_members_with_a_long_election_timeout(election_timeout, tmp_path):
    """The first member must answer before the command's default timeout, so that it can ask the second."""
    with virtual_cluster(tmp_path, 1) as cluster:
        life = PbftLife(cluster, "pbft", Random(1), Bootstrap(election_timeout))
        life.found()
        joiner = life.add_member()
        assert life.list_entry(joiner).learner
        life.run_at(life.members, "member", "remove", f"{life.list_entry(joiner).id:x}")
        with cluster.client(*life.members) as client:
            assert len(client.members()) == 4
