"""The choice of the log after the loss of a majority: examples, and all sets of survivors after random faults."""

from __future__ import annotations

from itertools import combinations

import pytest

from ostraka.backup.recovery.surviving_log import CONTINUE, continue_multipaxos, continue_raft, have_all_commits
from ostraka.consensus.engines import ENGINES
from ostraka.consensus.multipaxos import messages as multipaxos
from ostraka.consensus.raft import messages as raft
from ostraka.model.requests import Entry, Members, SnapshotMeta, genesis
from ostraka.testing.engine_cluster import EngineCluster
from ostraka.testing.engine_contract import change_faults, change_members, tight_settings
from tests.consensus.raft.lone import THREE, logged

START = genesis(THREE)


def terms(*runs: list[raft.Record], state: SnapshotMeta = START) -> list[int]:
    """The terms of the entries that continue the state."""
    return [entry.epoch for entry in continue_raft(state, runs).entries]


def test_the_log_with_the_highest_last_term_wins_and_then_the_longest():
    long, later, short = logged(1, 1, 1, 1, 1), logged(2, 1, 2), logged(2, 1)
    assert terms(long, later, short) == terms(short, later, long) == [1, 2]
    assert terms(long, short) == [1, 1, 1, 1]


def test_a_state_may_be_more_advanced_than_all_logs():
    assert terms(logged(1, 1, 1), logged(1, 1), state=SnapshotMeta(2, 5, 0, THREE)) == []
    assert terms(logged(1, 1, 1, 1, 1, 1, 1), state=SnapshotMeta(2, 5, 0, THREE)) == [], "that leader had lost"


def test_removed_entries_do_not_come_back():
    assert terms([*logged(1, 1, 1, 1), raft.Logged(Entry(2, 2, 0))]) == [1, 2]


def test_damaged_entries_are_taken_from_another_log():
    whole = logged(1, 1, 1, 1, 1, 1)
    assert terms(whole[:3], whole[5:], logged(1, 1, 1, 1, 1)) == [1, 1, 1, 1, 1]


def test_entries_that_no_survivor_has_are_replaced_and_reported():
    whole = logged(2, 1, 1, 1, 2, 2)
    found = continue_raft(START, [whole[:2], whole[4:]])
    assert found.lost == [(2, 3)]
    assert [(entry.index, entry.epoch) for entry in found.entries] == [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)]


def test_each_slot_gets_the_value_of_the_highest_ballot():
    def accepted(slot: int, ballot: int, stamp: int) -> multipaxos.Record:
        return multipaxos.Voted(multipaxos.PValue(multipaxos.Ballot(ballot, 1), Entry(slot, 1, stamp)))

    first = [accepted(1, 5, 20), accepted(2, 1, 25)]
    second = [accepted(1, 3, 10), accepted(2, 2, 30), accepted(4, 1, 40)]
    for runs in ([first, second], [second, first]):
        found = continue_multipaxos(START, runs)
        assert [entry.stamp for entry in found.entries] == [20, 30, 30, 40] and found.lost == [(3, 3)]


@pytest.mark.parametrize(
    ("protocol", "members", "survivors", "expected"),
    [
        ("raft", Members((1, 2, 3)), {1}, False),
        ("raft", Members((1, 2, 3)), {1, 2}, True),
        ("raft", Members((1, 2, 3, 4)), {1, 2}, False),  # The others could remove member 1, and then be a majority.
        ("raft", Members((1, 2, 3), (4,)), {3, 4}, False),  # A learner has no vote.
        ("raft", Members((1, 2, 3), outgoing=(3, 4, 5)), {1, 2}, False),  # Commits need both majorities.
        ("multipaxos", Members((1, 2, 3)), {1}, False),
        ("multipaxos:2", Members((1, 2, 3, 4, 5)), {1, 2, 3}, False),  # Members 4 and 5 could commit alone.
        ("multipaxos:2", Members((1, 2, 3, 4, 5)), {1, 2, 3, 4}, True),
        ("raft", Members(()), {1}, False),  # The configuration is unknown.
    ],
)
def test_survivors_that_can_elect_a_leader_have_all_commits(protocol, members, survivors, expected):
    assert have_all_commits(protocol, [members], survivors) is expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("engine", CONTINUE)
def test_survivors_keep_all_commits_that_one_of_them_has(engine, seed):
    """After random faults, any set of members may survive."""
    cluster = EngineCluster(
        ENGINES[engine], seed, nodes=(3, 5)[seed % 2], draw_settings=tight_settings, spare=seed // 2 % 2
    )
    rng, complete = cluster.random, 0
    for turn in range(80):
        change_faults(cluster)
        if cluster.members.keys() - set(cluster.configurations[0].voters) and rng.random() < 0.2:
            change_members(cluster)
        for n in cluster.members:
            cluster.propose(n, rng.randint(0, 2))
        cluster.run(rng.choice((5, 20, 50)))
        if turn % 10 == 9:
            for count in range(1, len(cluster.members) + 1):
                for survivors in combinations(cluster.members.values(), count):
                    complete += check_survivors(cluster, engine, survivors)
    assert cluster.chosen and complete, "the test proves nothing"


def check_survivors(cluster, engine, survivors) -> bool:
    """Check the log that these members would continue. Returns False if commits may be missing."""
    state = max((member.durable[0] for member in survivors), key=lambda meta: meta.index)
    found = CONTINUE[engine](state, [member.disk for member in survivors])
    kept = {entry.index: entry for entry in found.entries}
    assert list(kept) == list(range(state.index + 1, state.index + 1 + len(kept)))
    for member in survivors:
        own = CONTINUE[engine](member.durable[0], [member.disk]).entries
        for entry in own:
            if entry.index > state.index and entry in cluster.chosen[entry.index - 1 : entry.index]:
                assert kept.get(entry.index) == entry, f"n{member.id} had {entry.position}"
    if not have_all_commits(engine, found.members, {member.id for member in survivors}):
        return False
    chosen = cluster.chosen[state.index :]
    assert found.entries[: len(chosen)] == chosen, "a commit is lost"
    return True
