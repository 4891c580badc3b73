"""The lab `consistency`: reads at four levels on a disconnected member. Each level is weaker than the one before."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from ostraka.consensus.raft import reads
from ostraka.labs.clients import MAX_STALENESS
from ostraka.labs.lesson import Exercise, Lab, SimulatedCluster, Step
from ostraka.model.consistency import Consistency
from ostraka.model.ids import NodeId
from ostraka.node.group import Group
from ostraka.node.group_parts.waiting_reads import Ready
from ostraka.node.reads.levels import LeveledReads
from ostraka.simulation.trace import Sink


def play(sink: Sink) -> Iterator[Step]:
    """Ada writes, and Ada and Bob read at a member that lacks the write."""
    cluster = SimulatedCluster(sink, subject="reads")
    leader = cluster.settle()
    far = cluster.others(leader)[1]
    yield from _cut_off(cluster, leader, far)
    yield from _read_while_recent(cluster, far)
    yield from _read_when_old(cluster, far)


def _cut_off(cluster: SimulatedCluster, leader: NodeId, far: NodeId) -> Iterator[Step]:
    """A member is disconnected, and misses a write."""
    cluster.write(leader, "x", "old", client="Ada")
    cluster.until(lambda: cluster.applied(far) == cluster.applied(leader))
    read = cluster.get(far, "x", client="Bob", level=Consistency.BOUNDED)
    cluster.until(lambda: read.done)
    cluster.skip()
    cluster.write_without([far], "x", "new", client="Ada")
    cluster.until(lambda: all(cluster.applied(node) == cluster.applied(leader) for node in cluster.others(far)))
    yield cluster.explain(
        f"At first, all members had x=old. Then n{far} was disconnected, and Ada wrote x=new on the other side. All "
        f"following reads go to n{far}, which does not have this write.",
        look_at=f"the value that n{far} has.",
        function=LeveledReads.wait,
        paper="docs/start/consistency.md",
        node=far,
        messages=["Append"],
    )


def _read_while_recent(cluster: SimulatedCluster, far: NodeId) -> Iterator[Step]:
    """A bounded read that is not linearizable."""
    strict = cluster.get(far, "x", client="Carol")
    read = cluster.get(far, "x", client="Bob", level=Consistency.BOUNDED)
    cluster.until(lambda: read.done)
    assert read.value == "old" and not strict.done
    yield cluster.explain(
        f"Bob accepts data that are up to 300 ms old (a bounded read). n{far} was disconnected less than 300 ms ago, "
        "so it may answer: x=old. This is not linearizable: Ada's write was complete before Bob's read began. Carol "
        f"requests a linearizable read. She gets no answer, because n{far} must first ask a majority for newer data.",
        look_at="the answers: Bob has got one, and Carol waits.",
        function=reads.confirm,
        paper="Herlihy and Wing, Linearizability; Raft §8",
        node=far,
    )


def _read_when_old(cluster: SimulatedCluster, far: NodeId) -> Iterator[Step]:
    """A session read that is not bounded, and an eventual read that violates the session level."""
    cluster.run_for(MAX_STALENESS)
    refused = cluster.get(far, "x", client="Bob", level=Consistency.BOUNDED)
    read = cluster.get(far, "x", client="Bob", level=Consistency.SESSION)
    cluster.until(lambda: read.done)
    assert read.value == "old" and not refused.done
    yield cluster.explain(
        f"The data of n{far} are now older than 300 ms, so Bob's bounded read must wait. A session read still works. "
        "It guarantees only that Bob never sees older data than in his earlier requests, and the newest value that he "
        "has seen is x=old. A bounded read does not allow this answer.",
        look_at="the two reads of Bob.",
        function=LeveledReads.is_served,
        paper="Terry et al., Session Guarantees for Weakly Consistent Replicated Data",
        node=far,
    )
    own = cluster.get(far, "x", client="Ada", level=Consistency.SESSION)
    read = cluster.get(far, "x", client="Ada", level=Consistency.EVENTUAL)
    cluster.until(lambda: read.done)
    assert read.value == "old" and not own.done
    yield cluster.explain(
        f"Ada has written x=new herself. So her session read must wait until n{far} has this write. An eventual read "
        "returns x=old at once. It guarantees only that this state was committed at some time. Ada does not see her "
        "own write, so a session read does not allow this answer.",
        look_at="the two reads of Ada.",
        function=LeveledReads.is_served,
        paper="Terry et al., Session Guarantees for Weakly Consistent Replicated Data",
        node=far,
    )
    cluster.connect_all()
    cluster.until(lambda: own.done)
    assert own.value == "new"
    yield cluster.explain(
        f"The network works again. n{far} gets the write, and Ada's session read returns x=new. A weaker level can "
        "answer in more situations, but it guarantees less.",
        look_at="the answer to Ada.",
        function=LeveledReads.wait,
        paper="docs/start/consistency.md",
        node=far,
        messages=["Append"],
    )


# The exercise.


def _answer_at_once(group: Group, ready: Ready, *limits: Any) -> None:
    ready(None)


def _without_quorum() -> AbstractContextManager[object]:
    return patch.object(Group, "read_index", _answer_at_once)


def _play_stale_read(sink: Sink) -> Iterator[Step]:
    """A disconnected member answers a linearizable read."""
    cluster = SimulatedCluster(sink, subject="reads")
    leader = cluster.settle()
    far = cluster.others(leader)[1]
    yield from _cut_off(cluster, leader, far)
    read = cluster.get(far, "x", client="Carol")
    cluster.until(lambda: read.done)
    yield cluster.explain(
        f"Carol requests a linearizable read from n{far}. n{far} does not ask a majority, and answers from its own "
        f"data: x={read.value}.",
        look_at="the answer to Carol: Ada's write had ended before this read began.",
        function=reads.confirm,
        paper="Raft §8",
        node=far,
    )
    cluster.check_answers()


LAB = Lab(
    "Consistency levels of reads during a network partition",
    "If a member answers a read from its own data, the read is fast, and works on a disconnected member, too. But it "
    "may return old data. Ostraka has four consistency levels for reads. For each weaker level, this lab shows an "
    "answer that the next stronger level does not allow.",
    frozenset(),
    play,
    (
        Exercise(
            "stale-read",
            "a member asks a majority before it answers a linearizable read",
            "Ada's write is complete. Then Carol reads at a disconnected member, and gets the old value. Is there an "
            "order of these calls that explains all answers?",
            _without_quorum,
            _play_stale_read,
            "No. Carol's read began after Ada's write had ended, so it must come later in every order, and must return "
            "the new value.",
            "Herlihy and Wing, Linearizability",
            at_any_step=True,
        ),
    ),
)
