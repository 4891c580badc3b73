"""The lab `election`: the members elect a leader, and replace it after a crash."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from unittest.mock import patch

from ostraka.consensus.raft import election, replication
from ostraka.consensus.raft.engine import ON_MESSAGE, on_higher_term
from ostraka.consensus.raft.messages import RequestVote
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Follower
from ostraka.labs.lesson import Exercise, Lab, SimulatedCluster, Step
from ostraka.labs.picture.members import names
from ostraka.model.ids import MILLISECOND, NodeId
from ostraka.simulation.trace import Sink


def play(sink: Sink) -> Iterator[Step]:
    """A first election, a crash of the leader, and its return."""
    cluster = SimulatedCluster(sink, subject="election")
    cluster.until(lambda: all(map(cluster.replica, cluster.nodes)))
    cluster.run_for(MILLISECOND)
    yield cluster.explain(
        "Three members have started. There is no leader yet, so all are followers. Each follower waits for a message "
        "from a leader. Its timeout is random: here between 150 and 300 ms, and less right after a start.",
        look_at="the roles.",
        function=election.check_timeouts,
        paper="Raft §5.2",
    )
    cluster.until(lambda: cluster.in_role("pre-candidate"))
    candidate = cluster.in_role("pre-candidate")
    yield cluster.explain(
        f"The timeout of n{candidate} expires first. n{candidate} asks the others if they would vote for it. This "
        "question is called a pre-vote, and changes no term. So a member that was only disconnected for some time "
        "can't disturb a working leader.",
        look_at=f"the terms: n{candidate} has not raised its own.",
        function=election.start_pre_vote,
        paper="Raft thesis §9.6",
        node=candidate,
    )
    yield from _elect(cluster, candidate)
    old = cluster.leader()
    yield from _replace(cluster, old)


def _elect(cluster: SimulatedCluster, candidate: NodeId) -> Iterator[Step]:
    """The election of this pre-candidate."""
    cluster.until_sent("RequestVote")
    yield cluster.explain(
        f"The others agree, so n{candidate} starts an election. It begins term 1, votes for itself, and asks the "
        "others for their votes. A term is the number of an election. Each term has at most one leader.",
        look_at=f"the term and the vote of n{candidate}.",
        function=election.campaign,
        paper="Raft §5.2",
        node=candidate,
    )
    voters = cluster.others(candidate)
    cluster.until_sent("Vote")
    voted = [node for node in voters if cluster.replica(node).voted_for == candidate]
    yield cluster.explain(
        f"n{candidate} gets the vote of {names(voted)}. A member has one vote in each term. It writes the vote to its "
        "disk before it answers, so it can't vote a second time after a crash.",
        look_at="the votes.",
        function=election.on_request_vote,
        paper="Raft §5.2",
        node=candidate,
    )
    cluster.until(cluster.leader)
    yield cluster.explain(
        f"n{candidate} needs two of three votes, a majority. So it now leads term 1. A second leader in this term is "
        "impossible: two majorities always share a member, and that member has only one vote.",
        look_at=f"the role of n{candidate}.",
        function=election.become_leader,
        paper="Raft §5.2, Figure 3: Election Safety",
        node=candidate,
    )


def _replace(cluster: SimulatedCluster, old: NodeId) -> Iterator[Step]:
    """The leader crashes, another member replaces it, and the old leader returns."""
    followers = cluster.others(old)
    cluster.run_for(160 * MILLISECOND)
    yield cluster.explain(
        f"n{old} sends a message to each follower at short intervals, even if there are no new entries. Each of these "
        "heartbeats restarts the follower's timeout. So no follower starts an election while the leader works.",
        look_at=f"the heartbeats: {names(followers)} stay followers.",
        function=replication.on_append,
        paper="Raft §5.2",
        node=old,
        messages=["Heartbeat"],
    )
    cluster.crash(old)
    cluster.run_for(90 * MILLISECOND)
    yield cluster.explain(
        f"n{old} crashes. The others are not notified. They can't distinguish a crashed leader from a slow network, so "
        "they wait for the next heartbeat, while their timers run down.",
        look_at=f"the roles: {names(followers)} are still followers of term 1.",
        function=election.has_live_leader,
        paper="Raft §5.2",
        node=old,
    )
    cluster.until(cluster.leader)
    new = cluster.leader()
    yield cluster.explain(
        f"The followers got no heartbeat. The timeout of n{new} expired first, and n{new} won the next election with "
        f"the vote of n{cluster.others(old, new)[0]}. Two of three members are a majority, so the cluster works again.",
        look_at=f"the new term, and the new votes of {names(followers)}.",
        function=election.become_leader,
        paper="Raft §5.2",
        node=new,
    )
    cluster.run_for(20 * MILLISECOND)
    cluster.skip()
    cluster.restart(old)
    cluster.until(lambda: cluster.replica(old).leader == new)
    yield cluster.explain(
        f"n{old} has restarted. It was the leader of term 1, and now gets a message from the leader of a later term. A "
        f"member always accepts the higher term, so n{old} follows n{new}. The members refuse messages of lower terms, "
        "so an old leader can't change their logs.",
        look_at=f"the role and the term of n{old}.",
        function=on_higher_term,
        paper="Raft §5.1",
        node=old,
        messages=["Heartbeat", "Append"],
    )


# The exercise.


def _vote_again(voter: Replica, candidate: NodeId, request: RequestVote) -> None:
    if isinstance(voter.role, Follower):
        voter.voted_for = None
    election.on_request_vote(voter, candidate, request)


def _without_single_vote() -> AbstractContextManager[object]:
    return patch.dict(ON_MESSAGE, {RequestVote: _vote_again})


def _play_two_candidates(sink: Sink) -> Iterator[Step]:
    """Two members start an election at about the same time. With this seed, the run is one of the shortest."""
    cluster = SimulatedCluster(sink, seed=130, subject="election")
    cluster.world.network.faults.delay = 20 * MILLISECOND
    cluster.until(lambda: len(cluster.all_in_role("candidate")) == 2)
    cluster.run_for(MILLISECOND)
    candidates = cluster.all_in_role("candidate")
    yield cluster.explain(
        f"The network is slow: each message takes 20 ms or more. So {names(candidates)} have both started an election "
        "before they got each other's requests. Both ask for votes in term 1.",
        look_at="the votes: each candidate has voted for itself.",
        function=election.campaign,
        paper="Raft §5.2",
    )
    voter = cluster.others(*candidates)[0]
    cluster.until(lambda: cluster.replica(voter).voted_for)
    yield cluster.explain(
        f"n{voter} votes for n{cluster.replica(voter).voted_for}. The other candidate's request is still on its way. "
        f"With the rule, n{voter} would refuse it.",
        look_at=f"the vote of n{voter}.",
        function=election.on_request_vote,
        paper="Raft §5.2",
        node=voter,
    )
    cluster.run_on()


LAB = Lab(
    "Leader election",
    "In Raft, one member is the leader, and decides the order of all writes. This lab shows how the members elect a "
    "leader, and how they replace it after a crash.",
    frozenset({"PreVoteRequest", "PreVoteResponse", "RequestVote", "Vote", "Heartbeat"}),
    play,
    (
        Exercise(
            "two-votes",
            "a member votes only once in each term",
            "Two members start an election for the same term at the same time. The third member votes for both. What "
            "happens?",
            _without_single_vote,
            _play_two_candidates,
            "Both candidates get a majority, so both lead the same term. Each of them would accept writes that the "
            "other one doesn't have.",
            "Raft §5.2",
            frozenset({"RequestVote", "Vote"}),
            at_any_step=True,
        ),
    ),
)
