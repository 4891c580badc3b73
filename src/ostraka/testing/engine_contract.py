"""The contract of every consensus engine: agreement, durability, linearizable reads, and one end for each token.

pytest --pyargs ostraka.testing.engine_contract --ostraka-engine module:ENGINE
"""

from __future__ import annotations

from itertools import product

import pytest

from ostraka.consensus.engines import find_engine
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Members
from ostraka.testing.directed_runs import (
    DirectedCluster,
    let_two_candidates_compete,
    replace_entries_of_an_old_term,
)
from ostraka.testing.engine_cluster import EngineCluster, FaultRates


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    options = metafunc.config.option
    if options.ostraka_engine is None:
        pytest.fail("name the engine to test: --ostraka-engine module:ENGINE", pytrace=False)
    metafunc.parametrize("engine", [find_engine(options.ostraka_engine)], ids=[options.ostraka_engine])
    if "seed" in metafunc.fixturenames:
        one = options.ostraka_seed
        metafunc.parametrize("seed", range(options.ostraka_seeds) if one is None else [one])


def with_leader(engine: Consensus, seed: int = 1, nodes: int = 3) -> EngineCluster:
    """A cluster that has elected its leader."""
    cluster = EngineCluster(engine, seed, nodes)
    cluster.run(5000)
    assert cluster.leader() is not None, "no leader after five seconds without faults"
    return cluster


@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_requests_are_executed_once_everywhere_in_one_order(engine: Consensus, nodes: int) -> None:
    cluster = with_leader(engine, nodes=nodes)
    tokens = [token for n in cluster.members for _ in range(3) for token in cluster.propose(n, count=5)]
    cluster.run(1000)
    assert {cluster.ended[token] for token in tokens} == {"Commit"}
    assert len(cluster.executed) == 15 * nodes
    cluster.check_end()


def test_a_single_voter_serves_at_once(engine: Consensus) -> None:
    """A single voter serves long before an election timeout has passed, at its first start and after a crash."""
    cluster = EngineCluster(engine, seed=1, nodes=1)
    for _ in range(2):
        cluster.run(100)
        assert cluster.leader() == 1
        (token,) = cluster.propose(1)
        cluster.run(100)
        assert cluster.ended[token] == "Commit"
        cluster.crash(1)
        cluster.start(1)


def test_each_member_soon_executes_the_decided_entries(engine: Consensus) -> None:
    """A client that watches or reads at an idle member must not wait for the next heartbeat."""
    cluster = with_leader(engine)
    leader = cluster.leader()
    assert leader is not None
    for _ in range(5):
        cluster.propose(leader)
        cluster.run(20)  # A fifth of the time between heartbeats.
        assert {len(member.state[1]) for member in cluster.members.values()} == {len(cluster.executed)}
        cluster.run(33)


def test_the_status_names_each_member_that_needs_a_link(engine: Consensus) -> None:
    cluster = with_leader(engine)
    assert {member.engine.status().everyone for member in cluster.members.values()} == {(1, 2, 3)}


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_read_at_any_member_sees_all_earlier_acknowledged_requests(engine: Consensus, nodes: int) -> None:
    cluster = with_leader(engine, nodes=nodes)
    for n in cluster.members:
        cluster.propose(n)
        cluster.run(50)
        token = cluster.read(n)
        cluster.run(50)
        assert token is not None and cluster.ended[token] == "ReadAt"
    cluster.run(200)  # Until all members know of the last commit.
    cluster.check_end()


def test_acknowledged_requests_outlive_a_crash_of_all(engine: Consensus) -> None:
    cluster = EngineCluster(engine, seed=1)
    cluster.faults.flush = 0.0
    cluster.run(5000)
    for n in cluster.members:
        cluster.propose(n, count=3)
    cluster.run(200)
    assert len(cluster.acknowledged) == 9
    for n, member in cluster.members.items():
        cluster.crash(n)
        assert member.durable is not None and member.durable[0].index == 0, "only the log is left"
    cluster.heal()
    cluster.run(5000)
    cluster.check_end()
    assert len(cluster.executed) == 9


def test_a_minority_can_neither_decide_nor_read(engine: Consensus) -> None:
    cluster = with_leader(engine)
    leader = cluster.leader()
    others = [n for n in cluster.members if n != leader]
    cluster.cut = {pair for n in others for pair in ((leader, n), (n, leader))}  # type: ignore[misc]
    assert leader is not None
    write, read = cluster.propose(leader)[0], cluster.read(leader)
    cluster.run(20_000)
    assert cluster.ended[write] in ("Lost", "Rejected")
    assert read is not None and cluster.ended[read] == "Rejected"
    assert cluster.leader() in others
    token = cluster.propose(others[0])[0]
    cluster.run(500)
    assert cluster.ended[token] == "Commit"
    cluster.heal()
    cluster.run(5000)
    cluster.check_end()


@pytest.mark.parametrize("fault", ["cut off", "cut off with a peer", "mute"])
@pytest.mark.parametrize("is_leader", [False, True], ids=["follower", "leader"])
def test_a_request_that_was_given_up_is_not_repeated(engine: Consensus, is_leader: bool, fault: str) -> None:
    """The caller may have written a newer value through another member, which the old request would replace."""
    has_peer = fault == "cut off with a peer"
    cluster = with_leader(engine, nodes=7 if has_peer else 4)
    followers = [n for n in cluster.members if n != cluster.leader()]
    away = cluster.leader() if is_leader else followers[0]
    assert away is not None
    minority = [away, followers[-1]] if has_peer else [away]
    others = [n for n in cluster.members if n not in minority]
    cluster.cut = set(product(minority, others))
    if fault != "mute":
        cluster.cut.update(product(others, minority))
    (old,) = cluster.propose(away)
    cluster.run(20_000)
    assert cluster.ended[old] in ("Lost", "Rejected")
    (new,) = cluster.propose(others[0])
    cluster.run(500)
    cluster.heal()
    cluster.run(10_000)
    (last,) = cluster.propose(away)
    cluster.run(500)
    assert cluster.executed == [cluster.payload[new], cluster.payload[last]]
    cluster.check_end()


def test_a_member_that_missed_much_catches_up_by_a_snapshot(engine: Consensus) -> None:
    cluster = with_leader(engine)
    cluster.faults.flush = 1.0
    away = next(n for n in cluster.members if n != cluster.leader())
    cluster.crash(away)
    for _ in range(80):
        cluster.propose(cluster.leader() or 0)
        cluster.run(20)
    cluster.heal()
    cluster.run(3000)
    assert "a snapshot installed" in cluster.seen
    cluster.check_end()


@pytest.mark.parametrize("gap", [0, 100_000])
def test_a_quorum_that_is_back_after_a_power_cut_goes_on(engine: Consensus, gap: int) -> None:
    """One member of the quorum missed a membership change and later entries, and no member holds a state for it."""
    cluster = EngineCluster(engine, seed=1, nodes=4, spare=1)
    cluster.faults.flush = 1.0
    cluster.run(5000)
    away = next(n for n in (1, 2) if n != cluster.leader())
    cluster.crash(away)
    for n in (3, 4):
        cluster.change(n, Members((1, 2, 3, 4), (5,)))
    cluster.run(5000 + gap)
    for _ in range(20):
        cluster.propose(cluster.leader() or 0)
        cluster.run(20)
    assert cluster.configurations[-1].learners == (5,)
    for n in cluster.members:
        cluster.crash(n)
    back = (1, 2, 4)
    for n in back:
        cluster.start(n)
    for _ in range(3):  # For several leaders in turn.
        cluster.run(8000)
        tokens = [cluster.propose(n)[0] for n in back]
        cluster.run(1000)
        assert {cluster.ended.get(token) for token in tokens} == {"Commit"}
        leader = cluster.leader() or 0
        cluster.crash(leader)
        cluster.start(leader)


def test_a_member_remembers_its_vote_after_a_crash(engine: Consensus, seed: int) -> None:
    cluster = DirectedCluster(engine, seed)
    if not let_two_candidates_compete(cluster):
        pytest.skip("this test is for engines that elect their first leader among candidates")
    check_agreement(cluster)


def test_a_later_leader_replaces_no_committed_entry_of_an_old_term(engine: Consensus, seed: int) -> None:
    cluster = DirectedCluster(engine, seed)
    if not replace_entries_of_an_old_term(cluster):
        pytest.skip("this test is for engines that replace a leader which is cut off")
    check_agreement(cluster)


def check_agreement(cluster: EngineCluster) -> None:
    """End the faults, and let the members catch up. The cluster compares each commit with those of the others."""
    cluster.heal()
    cluster.run(3000)
    assert len(set(cluster.executed)) == len(cluster.executed), "a request was executed twice"


def tight_settings(cluster: EngineCluster) -> Settings:
    """Settings with short times and low limits, so that many cases occur in a short run."""
    rng = cluster.random
    return Settings(
        heartbeat=(40 if cluster.consensus.signs else 20) * MILLISECOND,  # PBFT members all report to all.
        election_timeout=rng.choice((60, 150, 600)) * MILLISECOND,
        linger=rng.choice((0, 2, 20)) * MILLISECOND,
        max_entry=rng.choice((20, 1 << 20)),
        max_append=rng.choice((1, 60, 1 << 20)),
        max_in_flight=rng.choice((1, 3, 64)),
        max_uncommitted=rng.choice((200, 1 << 20)),
        tail=rng.choice((0, 3, 50)),
        compact_every=rng.choice((1, 5)),
        lease=rng.choice((0, 40, 400)) * MILLISECOND,
        max_held=rng.choice((1, 1000, 32 << 20)),
        checkpoint_every=(2, 5, 16)[cluster.seed // 4 % 3],
    )


def cut_some_links(cluster: EngineCluster) -> None:
    """Separate some members from the others, often the leader, sometimes in one direction only."""
    rng, leader = cluster.random, cluster.leader()
    some = {n for n in cluster.members if rng.random() < 0.4}
    if leader is not None and rng.random() < 0.5:
        some = {leader} | (some if rng.random() < 0.3 else set())
    pairs = {(a, b) for a in some for b in cluster.members if b not in some}
    cluster.cut = pairs if rng.random() < 0.2 else pairs | {(b, a) for a, b in pairs}


def change_faults(cluster: EngineCluster) -> None:
    """Change the faults of the network, the disks, the links and the processes at random."""
    rng = cluster.random
    if rng.random() < 0.2:
        cluster.faults = FaultRates(
            loss=rng.choice((0.0, 0.0, 0.1, 0.3)),
            doubling=rng.choice((0.0, 0.2)),
            slowest=rng.choice((0, 1, 5, 30, 200)),
            slowest_save=rng.choice((0, 3, 50, 300)),
            flush=rng.choice((0.0, 0.3, 1.0)),
        )
    if rng.random() < 0.15:
        cut_some_links(cluster)
    elif rng.random() < 0.15:
        cluster.cut = set()
    for n, member in cluster.members.items():
        if rng.random() < (0.15 if cluster.leader() == n else 0.05):
            cluster.crash(n)
            if rng.random() < 0.6:
                cluster.start(n)
        elif member.engine is None and rng.random() < 0.3:
            cluster.start(n)


def change_members(cluster: EngineCluster) -> None:
    """Request a random membership change: one or two voters more or less, or any other set."""
    rng, everyone = cluster.random, list(cluster.members)
    voters = set(cluster.configurations[-1].voters)
    if rng.random() < 0.3:
        voters = {n for n in everyone if rng.random() < 0.6}
    else:
        for _ in range(rng.randint(1, 2)):
            voters ^= {rng.choice(everyone)}
    learners = {n for n in everyone if n not in voters and rng.random() < 0.2}
    if voters:
        cluster.change(rng.choice(everyone), Members(tuple(sorted(voters)), tuple(sorted(learners))))


def test_faults_lose_no_acknowledged_request(engine: Consensus, seed: int) -> None:
    """Run a cluster with random faults for some seconds, then without.

    With every other seed, the members change, too; with half of those seeds, other faults are rare.
    """
    cluster = EngineCluster(
        engine, seed, nodes=(3, 3, 5, 1)[seed % 4], draw_settings=tight_settings, spare=2 * (seed % 2)
    )
    rng = cluster.random
    for _ in range(40 if engine.signs else 100):
        if seed % 4 != 3 or rng.random() < 0.2:
            change_faults(cluster)
        if seed % 2 and rng.random() < 0.3:
            change_members(cluster)
        for n in cluster.members:
            if rng.random() < 0.4:
                cluster.propose(n, rng.randint(1, 3))
            if rng.random() < 0.3:
                cluster.read(n)
            if rng.random() < 0.05:
                cluster.transfer(n, rng.choice(list(cluster.members)))
        cluster.run(rng.choice((1, 5, 20, 50, 150)))
    cluster.heal()
    cluster.run(10_000)
    leader = cluster.leader()
    assert leader is not None, "no leader after ten seconds without faults"
    members = cluster.members[leader].engine.status().members
    assert not members.outgoing, f"the configuration stays joint: {members}"
    last = [cluster.propose(n)[0] for n in members.everyone()]
    cluster.run(3000)
    cluster.run(0 if not cluster.open else 40_000)  # A membership change may wait long for its answer.
    ends = {cluster.ended.get(token) for token in last}
    # A lagging member may get the outcome inside a snapshot. It then can't report it, and the token is lost.
    assert "Commit" in ends <= {"Commit", "Lost"}, f"the cluster does not recover: {ends}"
    cluster.check_end()
