"""The lab `replication`: a write is copied to a majority, and a write that is not committed is replaced."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from unittest.mock import patch

from ostraka.consensus.quorum import Quorum
from ostraka.consensus.raft import election, new_entries, replication
from ostraka.consensus.raft.log import Log
from ostraka.labs.lesson import Exercise, Lab, SimulatedCluster, Step
from ostraka.labs.picture.members import names
from ostraka.model.ids import MILLISECOND, Index, NodeId
from ostraka.simulation.trace import Sink


def play(sink: Sink) -> Iterator[Step]:
    """A write, a follower that misses one, and a leader whose write is replaced."""
    cluster = SimulatedCluster(sink)
    leader = cluster.settle()
    yield from _write(cluster, leader)
    yield from _catch_up(cluster, leader)
    yield from _replace(cluster, leader)


def _write(cluster: SimulatedCluster, leader: NodeId) -> Iterator[Step]:
    """The path of a write, from the client's request to the last follower."""
    followers = cluster.others(leader)
    call = cluster.put(leader, "x", "a")
    cluster.until(lambda: cluster.position(leader, "x=a"))
    yield cluster.explain(
        f"A client writes x=a. The leader n{leader} appends the write to its log, and sends it to both followers. "
        "It does not answer yet: if it crashed now, the write could be lost.",
        look_at=f"the logs: only n{leader} has x=a, and it is not committed. (A no-op is the empty entry with "
        "which a leader begins its term.)",
        function=new_entries.append_batches,
        paper="Raft §5.3",
        node=leader,
    )
    first = cluster.first_with("x=a", followers)
    yield cluster.explain(
        f"n{first} appends the entry. Before that, it has checked that its own log has the leader's previous "
        "entry. So two logs that share an entry are equal up to this entry.",
        look_at=f"the log of n{first}.",
        function=replication.on_append,
        paper="Raft §5.3, Figure 3: Log Matching",
        node=first,
    )
    cluster.until(lambda: call.done)
    yield cluster.explain(
        "The entry is on the disks of a majority. So it is committed: it survives the crash of any one member. "
        f"n{leader} executes the entry, and only then answers the client.",
        look_at="the commit index of each member: the followers don't know yet that the entry is committed.",
        function=replication.committable,
        paper="Raft §5.3",
        node=leader,
    )
    cluster.until(lambda: min(cluster.replica(node).commit for node in followers) == cluster.replica(leader).commit)
    yield cluster.explain(
        "The next message from the leader contains the commit index. So the followers now execute the entry, too.",
        look_at="the commit index: it is the same on all members.",
        function=replication.learn_commit,
        paper="Raft §5.3",
        messages=["Heartbeat"],
    )


def _catch_up(cluster: SimulatedCluster, leader: NodeId) -> Iterator[Step]:
    """A follower is disconnected, misses a write, and gets it later."""
    near, far = cluster.others(leader)
    cluster.write_without([far], "y", "b")
    yield cluster.explain(
        f"n{far} is disconnected from the others. A client writes y=b. n{leader} and n{near} are a majority, so the "
        "write is committed without the third member.",
        look_at=f"the log of n{far}, which lacks y=b.",
        function=replication.advance_commit_index,
        paper="Raft §5.3",
        node=far,
    )
    cluster.connect_all()
    cluster.until(lambda: cluster.position(far, "y=b"))
    yield cluster.explain(
        f"The network works again. The leader knows which entries each follower lacks, and sends y=b to n{far}. A "
        "follower that was disconnected needs no special procedure.",
        look_at=f"the log of n{far}.",
        function=replication.replicate,
        paper="Raft §5.3",
        node=far,
    )


def _replace(cluster: SimulatedCluster, old: NodeId) -> Iterator[Step]:
    """The leader is disconnected, and its last write is replaced."""
    cluster.run_for(100 * MILLISECOND)
    cluster.skip()
    others = cluster.others(old)
    cluster.connect_only(*others)
    lost = cluster.put(old, "z", "lost")
    cluster.until(lambda: cluster.position(old, "z=lost"))
    yield cluster.explain(
        f"Now the leader itself is disconnected, and a client writes z=lost there. n{old} appends the write, but can't "
        "reach a majority. So the write is not committed, and the client gets no successful answer.",
        look_at=f"the log of n{old}: its last entry is not committed.",
        function=replication.committable,
        paper="Raft §5.3",
        node=old,
    )
    cluster.until(lambda: cluster.leader() in others)
    new = cluster.leader()
    cluster.write(new, "z", "kept")
    yield cluster.explain(
        f"The other two have elected n{new}. A client writes z=kept there, and this write is committed. "
        f"At the same index, the log of n{old} has another entry. Its client is told that the outcome is unknown.",
        look_at="the logs: they differ after the last committed entry.",
        function=election.become_leader,
        paper="Raft §5.3, Figure 7",
        node=new,
        messages=["Append", "Appended"],
    )
    cluster.connect_all()
    cluster.until(lambda: cluster.position(old, "z=kept"))
    assert lost.done is not True, "a lost write was acknowledged"
    yield cluster.explain(
        f"The network works again. n{old} follows n{new}, and replaces its own last entry with the leader's entries. "
        "z=lost is gone. This is allowed, because its client got no successful answer.",
        look_at=f"the log of n{old}.",
        function=replication.append_missing,
        paper="Raft §5.3",
        node=old,
    )


# The exercise.


def _first_copy_is_enough(quorum: Quorum, match: Mapping[NodeId, Index], log: Log, term: int, commit: Index) -> Index:
    return max(commit, *match.values())


def _without_majority() -> AbstractContextManager[object]:
    return patch.object(replication, "committable", _first_copy_is_enough)


def _play_one_copy(sink: Sink) -> Iterator[Step]:
    """A disconnected leader acknowledges a write."""
    cluster = SimulatedCluster(sink)
    cluster.ignore("quorum log")
    leader = cluster.settle()
    others = cluster.others(leader)
    cluster.connect_only(*others)
    cluster.write(leader, "x", "a")
    yield cluster.explain(
        f"The leader n{leader} is disconnected from the others. A client writes x=a there. n{leader} has the write on "
        "its own disk, treats it as committed, and answers: done.",
        look_at=f"the logs: {names(others)} don't have x=a.",
        function=replication.committable,
        paper="Raft §5.3",
        node=leader,
    )
    cluster.run_on()


LAB = Lab(
    "Log replication",
    "The leader appends each write to its log, and copies the log to the other members. This lab follows one write, "
    "and then shows writes during a network partition.",
    frozenset({"Append", "Appended"}),
    play,
    (
        Exercise(
            "one-copy",
            "a write is committed only when it is on the disks of a majority",
            "The leader is disconnected from the others. It acknowledges a write as soon as the write is on its own "
            "disk. Can this write be lost?",
            _without_majority,
            _play_one_copy,
            "Yes. The others have elected a leader that lacks the write. The client was told that x=a is stored, but "
            "the new leader will replace it with other entries.",
            "Raft §5.4.3, Figure 3: Leader Completeness",
            frozenset({"Append", "RequestVote", "Vote"}),
            at_any_step=True,
        ),
    ),
)
