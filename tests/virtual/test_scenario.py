"""A few seeds of the scenario. `make release-check` runs new ones, also on real processes."""

import pytest

from tests.virtual.cluster import virtual_cluster
from tests.virtual.scenario.life import Life

STEPS = {
    38: ("found_three", "partition", "restore_by_itself"),
    43: ("grow_from_one", "lose_disk n1", "cut_one_way", "restore_elsewhere"),
    74: ("crash_all", "pause_for n3", "restore_by_itself", "restore_newest"),
    550082031: ("grow_from_one", "pause_for n1", "pause_for n2", "pause_for n3"),
}
"""The seeds, with the steps for which they are chosen."""


@pytest.mark.parametrize("seed", STEPS)
def test_a_cluster_keeps_its_promises_throughout_its_life(seed, tmp_path):
    with virtual_cluster(tmp_path, seed) as cluster:
        Life(cluster, seed).run()
    steps = (tmp_path / "steps.log").read_text()
    assert [each for each in STEPS[seed] if each not in steps] == []
