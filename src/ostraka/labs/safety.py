"""The lab `safety`: the two rules that keep a committed write when the leader changes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from unittest.mock import patch

import msgspec

from ostraka.consensus.quorum import Quorum, reached
from ostraka.consensus.raft import election, replication
from ostraka.consensus.raft.engine import ON_MESSAGE
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import PreVoteRequest, RequestVote
from ostraka.consensus.raft.replica import Replica
from ostraka.labs import fencing
from ostraka.labs.lesson import SETTINGS, Exercise, Lab, SimulatedCluster, Step
from ostraka.labs.picture.members import names
from ostraka.model.ids import MILLISECOND, Index, NodeId
from ostraka.simulation.trace import Sink


def play(sink: Sink) -> Iterator[Step]:
    """Both rules, one after the other in the same cluster."""
    cluster = _five_members(sink)
    yield from _miss_entry(cluster)
    yield from _refuse(cluster)
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.connect_all()
    yield from _replace_old_entry(cluster)


def _five_members(sink: Sink) -> SimulatedCluster:
    """Five members. Each message carries one entry, so that an old entry can spread without the entries after it."""
    return SimulatedCluster(sink, nodes=5, settings=msgspec.structs.replace(SETTINGS, max_append=1, max_in_flight=1))


def _miss_entry(cluster: SimulatedCluster) -> Iterator[Step]:
    """A member that lacks a committed write starts an election. (§5.4.1)"""
    leader = cluster.settle()
    near, far = cluster.others(leader)[: len(cluster.nodes) // 2], cluster.others(leader)[-1]
    cluster.write_without(cluster.others(leader, *near), "x", "a")
    cluster.until(lambda: all(cluster.position(node, "x=a") and not cluster.replica(node).saves for node in near))
    yield cluster.explain(
        f"A client writes x=a while the leader can't reach {names(cluster.others(leader, *near))}. The write is on "
        f"{names([leader, *near])}, which are a majority, so it is committed. Each later leader must have it.",
        look_at=f"the log of n{far}, which lacks x=a.",
        function=replication.committable,
        paper="Raft §5.4",
        node=far,
    )
    for node in cluster.nodes:
        cluster.crash(node)
    cluster.connect_only(far, *near)
    cluster.restart(far)
    cluster.run_for(100 * MILLISECOND)
    for node in near:
        cluster.restart(node)
    cluster.until(lambda: far in cluster.all_in_role("pre-candidate"))
    yield cluster.explain(
        f"A power failure stops all members. n{far} restarts first, and then {names(near)}. n{far} asks for votes. Its "
        "request contains the position of its last entry. (After a restart, a member must relearn the commit index.)",
        look_at="the logs. In the requests, `last` is the term and the index of the candidate's last entry.",
        function=election.start_pre_vote,
        paper="Raft §5.4.1",
        node=far,
        messages=["PreVoteRequest"],
    )


def _refuse(cluster: SimulatedCluster) -> Iterator[Step]:
    """The candidate gets no votes, and a member with the write wins."""
    far = cluster.in_role("pre-candidate")
    cluster.until_sent("PreVoteResponse", arrived=2)
    yield cluster.explain(
        f"The other members compare this position with the end of their own logs. The log of n{far} is older, so they "
        "don't vote for it.",
        look_at="the two refusals.",
        function=election.on_pre_vote_request,
        paper="Raft §5.4.1",
        node=far,
    )
    cluster.until(cluster.leader)
    new = cluster.leader()
    yield cluster.explain(
        f"Then n{new}, whose log is complete, becomes the leader. Every majority contains a member that has x=a, and "
        "this member votes only for a candidate that has x=a, too.",
        look_at=f"the log of the new leader n{new}.",
        function=election.on_request_vote,
        paper="Raft §5.4.1",
        node=new,
        messages=["RequestVote", "Vote"],
    )


def _replace_old_entry(cluster: SimulatedCluster) -> Iterator[Step]:
    """Figure 8 of the paper: an entry is on a majority, and is replaced all the same. (§5.4.2)

    The members and the terms are those of the figure, and of docs/start/consensus.md.
    """
    first, second, third, fourth, contender = cluster.nodes
    cluster.until(cluster.leader)
    if cluster.leader() != first:
        cluster.elect(first, cluster.others(first, cluster.leader()))
        cluster.connect_all()
    cluster.settle()
    cluster.connect_only(first, second)
    cluster.put(first, "y", "b")
    cluster.until(lambda: cluster.position(second, "y=b"))
    cluster.until(lambda: not cluster.replica(second).saves)
    yield cluster.explain(
        f"Figure 8 of the Raft paper begins with five equal logs. A client writes y=b at the leader n{first}. Only "
        f"n{second} gets a copy. Two of five members are not a majority, so the write is not committed.",
        look_at="the logs: y=b is on two members.",
        function=replication.committable,
        paper="Raft §5.4.2, Figure 8 (a)",
        node=first,
    )
    cluster.crash(first)
    cluster.elect(contender, (third, fourth))
    cluster.connect_only()
    cluster.until(lambda: cluster.replica(contender).saved == cluster.replica(contender).log.last.index)
    yield cluster.explain(
        f"n{first} crashes, and the other three members elect n{contender}. Each leader begins its term with an empty "
        f"entry, the no-op. n{contender} is disconnected before another member gets this entry.",
        look_at=f"the logs of n{second} and n{contender}: at the same index they have different entries.",
        function=election.become_leader,
        paper="Raft §5.4.2, Figure 8 (b)",
        node=contender,
        messages=["Vote", "Append"],
    )
    yield from _count_copies(cluster, (first, second, third), contender)


def _count_copies(cluster: SimulatedCluster, three: tuple[NodeId, ...], contender: NodeId) -> Iterator[Step]:
    """Steps (c) and (d) of Figure 8: an old entry spreads to a majority, and its contender replaces it."""
    first, second, third = three
    cluster.crash(contender)
    cluster.restart(first)
    cluster.elect(first, (second, third))
    cluster.until(lambda: cluster.position(third, "y=b"))
    cluster.until(lambda: cluster.replica(first).role.progress[third].match)
    position = cluster.position(first, "y=b")
    assert position is not None, "the leader has copied this entry"
    committed = cluster.replica(first).commit >= position.index
    yield cluster.explain(
        f"n{first} has restarted, and is the leader of a new term. It copies the old entry y=b to n{third}. "
        "So y=b is now on three of five members. "
        + (
            f"n{first} counts these copies, treats y=b as committed, and executes it."
            if committed
            else f"But n{first} does not treat y=b as committed: it counts copies only for entries of its own term."
        ),
        look_at=f"the commit index of n{first}, and the term of y=b.",
        function=replication.committable,
        paper="Raft §5.4.2, Figure 8 (c)",
        node=first,
        messages=["Append", "Appended"],
    )
    cluster.connect_only()
    cluster.crash(first)
    cluster.restart(contender)
    cluster.connect_only(*[node for node in cluster.nodes if node not in (first, second)])
    cluster.until(lambda: cluster.leader() == contender and not cluster.position(third, "y=b"))
    yield cluster.explain(
        f"n{first} crashes, and n{contender} restarts. Its last entry has a later term than y=b, so it wins the "
        f"election, and replaces y=b on n{third}. So an entry of an earlier term can be lost although a majority had "
        "it. An entry of the leader's own term can't: when it is on a majority, no member without it can win an "
        "election. Then all entries before it are committed, too.",
        look_at=f"the log of n{third}: y=b is gone.",
        function=replication.append_missing,
        paper="Raft §5.4.2, Figure 8 (d)",
        node=contender,
        messages=["Vote", "Append"],
    )


# The exercises.


def _vote_blindly(voter: Replica, candidate: NodeId, request: RequestVote) -> None:
    election.on_request_vote(voter, candidate, msgspec.structs.replace(request, last=max(request.last, voter.log.last)))


def _support_blindly(voter: Replica, candidate: NodeId, request: PreVoteRequest) -> None:
    election.on_pre_vote_request(
        voter, candidate, msgspec.structs.replace(request, last=max(request.last, voter.log.last))
    )


def _without_comparison() -> AbstractContextManager[object]:
    return patch.dict(ON_MESSAGE, {RequestVote: _vote_blindly, PreVoteRequest: _support_blindly})


def _count_all_copies(quorum: Quorum, match: Mapping[NodeId, Index], log: Log, term: int, commit: Index) -> Index:
    return max(commit, reached(quorum, match))


def _without_own_term() -> AbstractContextManager[object]:
    return patch.object(replication, "committable", _count_all_copies)


def _play_blind_vote(sink: Sink) -> Iterator[Step]:
    cluster = SimulatedCluster(sink, seed=47)  # With this seed, the member without the write wins.
    yield from _miss_entry(cluster)
    cluster.run_on()


def _play_old_entry(sink: Sink) -> Iterator[Step]:
    return _replace_old_entry(_five_members(sink))


LAB = Lab(
    "Safety: a committed write survives a change of the leader",
    "A new leader may replace entries in the logs of other members. Two rules ensure that it never replaces a "
    "committed entry. The first rule is about votes, and the second about commits. In messages, 2.5 means "
    "index 5 of term 2.",
    frozenset({"Append", "Appended", "PreVoteRequest", "PreVoteResponse", "RequestVote", "Vote"}),
    play,
    (
        Exercise(
            "blind-vote",
            "a member votes only for a candidate whose log is as complete as its own",
            "A member lacks a committed write, and asks for votes. Can the client still read its write later?",
            _without_comparison,
            _play_blind_vote,
            "No. A member without the write has become the leader. It will replace x=a with its own entries on all "
            "members, although a client was told that x=a is stored.",
            "Raft §5.4.1, Figure 3: Leader Completeness",
            at_any_step=True,
        ),
        Exercise(
            "count-copies",
            "a leader counts copies only for entries of its own term",
            "An entry of an earlier term is on a majority, and the leader treats it as committed. Can it still be "
            "lost?",
            _without_own_term,
            _play_old_entry,
            "Yes. The leader has executed y=b as a committed entry. But a later leader lacks y=b, and will replace it "
            "on the other members. So the data of the members will differ for ever.",
            "Raft §5.4.2, Figure 8",
            frozenset({"Append", "Appended", "Vote"}),
            at_any_step=True,
        ),
        fencing.EXERCISE,
    ),
)
