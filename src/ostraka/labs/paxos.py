"""The lab `paxos`: the two phases of Multi-Paxos, and a new leader that completes a proposal of the old one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from typing import Any, Final

import msgspec

from ostraka.consensus.multipaxos import MULTIPAXOS, election, proposals, replication
from ostraka.consensus.multipaxos.messages import NONE, HardState
from ostraka.labs.lesson import SETTINGS, Exercise, Lab, SimulatedCluster, Step
from ostraka.labs.picture.members import names
from ostraka.model.effects import Record
from ostraka.model.engine import Engine
from ostraka.model.ids import MILLISECOND, NodeId
from ostraka.simulation.trace import Sink

MESSAGES: Final = frozenset({"Prepare", "Promise", "Accept", "Accepted", "Nack"})


def play(sink: Sink) -> Iterator[Step]:
    """Phase 1, phase 2, and a proposal that another leader completes."""
    cluster = SimulatedCluster(sink, MULTIPAXOS)
    yield from _prepare(cluster)
    leader = cluster.settle()
    yield from _accept(cluster, leader)
    yield from _finish(cluster, leader)


def _prepare(cluster: SimulatedCluster) -> Iterator[Step]:
    """Phase 1: a member prepares a ballot."""
    cluster.until_sent("Prepare")
    proposer = cluster.in_role("candidate")
    yield cluster.explain(
        f"Paxos has two phases. Phase 1 begins: n{proposer} prepares the ballot 1.{proposer}. A ballot consists of a "
        "number and the id of the member that uses it. So two members never use the same ballot, and of two ballots, "
        "one is always higher.",
        look_at=f"the promises: n{proposer} has promised its own ballot first.",
        function=election.prepare,
        paper="Paxos Made Simple §2.2",
        node=proposer,
    )
    others = cluster.others(proposer)
    ballot = cluster.replica(proposer).promised
    cluster.until_sent("Promise")
    acceptors = [node for node in others if cluster.replica(node).promised == ballot]
    yield cluster.explain(
        "A member that gets the request promises to accept no proposal with a lower ballot. It writes this promise to "
        "its disk before it answers. The answer also contains the values that it has accepted so far: here, none.",
        look_at=f"the promise of {names(acceptors)}.",
        function=election.on_prepare,
        paper="Paxos Made Simple §2.2, phase 1b",
        node=proposer,
    )
    cluster.until(cluster.leader)
    yield cluster.explain(
        f"A majority has promised, so n{proposer} leads. Phase 1 covers all slots of the log at once. So each write "
        "now needs only phase 2, as long as this leader works. That is the difference between Multi-Paxos and Paxos.",
        look_at="the roles.",
        function=election.lead_if_promised,
        paper="Paxos Made Simple §3",
        node=proposer,
        messages=["Promise"],
    )


def _accept(cluster: SimulatedCluster, leader: NodeId) -> Iterator[Step]:
    """Phase 2: a value is accepted by a majority."""
    others = cluster.others(leader)
    call = cluster.put(leader, "x", "a")
    cluster.until(lambda: all(cluster.position(node, "x=a") for node in others))
    yield cluster.explain(
        f"A client writes x=a. n{leader} proposes it in the next slot, which is phase 2. {names(others)} accept "
        "it, because they have promised no higher ballot.",
        look_at="the accepted values: each has the ballot under which it was accepted.",
        function=replication.on_accept,
        paper="Paxos Made Simple §2.2, phase 2b",
        node=others[0],
    )
    cluster.until(lambda: call.done)
    yield cluster.explain(
        "A majority has accepted x=a, so it is chosen: no other value can ever be chosen in this slot. The leader "
        "answers the client.",
        look_at=f"the chosen slots: so far, only n{leader} knows that this value is chosen.",
        function=replication.count,
        paper="Paxos Made Simple §2.2, §2.3",
        node=leader,
    )


def _finish(cluster: SimulatedCluster, old: NodeId) -> Iterator[Step]:
    """A leader crashes during phase 2, and the next one proposes the same value again."""
    cluster.run_for(100 * MILLISECOND)
    cluster.skip()
    keeper, newcomer = cluster.others(old)
    cluster.connect_only(old, keeper)
    cluster.put(old, "y", "b")
    cluster.until(lambda: cluster.position(keeper, "y=b"))
    cluster.connect_only(keeper, newcomer)
    cluster.crash(old)
    cluster.until(lambda: not cluster.replica(keeper).saves)
    yield cluster.explain(
        f"A client writes y=b. n{keeper} has accepted it, and n{newcomer} has not. Then the leader n{old} crashes. If "
        f"n{old} has accepted y=b, too, a majority has accepted it, and it is chosen. The others can't know this while "
        f"n{old} is down.",
        look_at=f"the accepted values of n{keeper} and n{newcomer}.",
        function=replication.on_accept,
        paper="Paxos Made Simple §2.2",
        node=keeper,
    )
    yield from _learn(cluster, keeper, newcomer)


def _learn(cluster: SimulatedCluster, keeper: NodeId, newcomer: NodeId) -> Iterator[Step]:
    """The member that lacks y=b becomes the leader, and learns the value in phase 1."""
    # Either member could win. If the keeper did, the run would show nothing that Raft does not.
    cluster.replica(keeper).postpone_election(SETTINGS.election_timeout)
    cluster.until_sent("Promise")
    yield cluster.explain(
        f"The timeout of n{newcomer} expires first, and it prepares a higher ballot. In Raft, n{keeper} would refuse "
        f"its vote, because the log of n{newcomer} is shorter. In Paxos, n{keeper} promises the ballot, and reports "
        "y=b in its answer.",
        look_at=f"the promise of n{keeper}, and the accepted values of n{newcomer}: it still lacks y=b.",
        function=election.on_prepare,
        paper="Paxos Made Simple §2.2, phase 1b",
        node=keeper,
    )
    cluster.until_sent("Accepted")
    yield cluster.explain(
        f"n{newcomer} leads, and has learnt y=b from the promise. It must propose y=b again in the same slot, and not "
        "another value. If y=b was chosen before, it stays chosen. If not, it may be chosen now.",
        look_at=f"the accepted values of n{newcomer} and n{keeper}: y=b has the new ballot.",
        function=election.pmax,
        paper="Paxos Made Simple §2.2: P2c",
        node=newcomer,
    )


# The exercise.


def _restore_without_promise(
    node: NodeId, settings: Any, rng: Any, sign: Any, records: Sequence[Record], *rest: Any
) -> Engine:
    forgotten = [
        msgspec.structs.replace(record, promised=NONE) if isinstance(record, HardState) else record
        for record in records
    ]
    return MULTIPAXOS.restore(node, settings, rng, sign, forgotten, *rest)


FORGETFUL: Final = msgspec.structs.replace(MULTIPAXOS, restore=_restore_without_promise)
"""Multi-Paxos without one rule: after a crash, a member does not know which ballots it has used."""


def _play_equal_ballots(sink: Sink) -> Iterator[Step]:
    """A leader crashes, and uses the same ballot again for another value.

    With this seed, the same member leads again.
    """
    cluster = SimulatedCluster(sink, FORGETFUL, seed=2)
    cluster.ignore("one promise of a life")
    cluster.ignore("one value of a ballot")
    leader = cluster.settle()
    first, second = cluster.others(leader)
    cluster.connect_only(leader, first)
    cluster.put(leader, "x", "a")
    cluster.until(lambda: cluster.position(first, "x=a"))
    cluster.crash(leader)
    cluster.connect_only(leader, second)
    cluster.until(lambda: not cluster.replica(first).saves)
    ballot = f"1.{leader}"
    yield cluster.explain(
        f"n{leader} proposes x=a under the ballot {ballot}. n{first} accepts it. n{leader} crashes before its own disk "
        "has the value.",
        look_at=f"the accepted value of n{first}, and its ballot.",
        function=proposals.propose,
        paper="Paxos Made Simple §2.2",
        node=leader,
        messages=MESSAGES,
    )
    cluster.restart(leader)
    cluster.write(leader, "x", "b")
    yield cluster.explain(
        f"n{leader} has restarted, but has forgotten that it has used the ballot {ballot}. It uses the same ballot "
        f"again. n{second} has promised this ballot, and accepts x=b. The client is told that x=b is stored.",
        look_at="the slots: two values have the same slot and the same ballot.",
        function=election.next_ballot,
        paper="Paxos Made Simple §2.4",
        node=leader,
        messages=MESSAGES,
    )
    cluster.connect_all()
    cluster.run_on()


LAB = Lab(
    "Multi-Paxos",
    "Multi-Paxos solves the same problem as Raft, and is older. In Multi-Paxos, a new leader need not have a complete "
    "log: it learns from the others which values it must not replace. 2.3 means ballot number 2 of member n3.",
    MESSAGES,
    play,
    (
        Exercise(
            "equal-ballots",
            "a member never uses a ballot twice",
            "A leader crashes, forgets its ballot, and uses the same ballot for another value. One member has accepted "
            "the first value, and the others have accepted the second. Which value is chosen?",
            nullcontext,
            _play_equal_ballots,
            "Both. The members can't distinguish the two proposals, so each member keeps the value that it accepted "
            "first. From now on, their data differ.",
            "Paxos Made Simple §2.2, §2.4",
            MESSAGES | {"Heartbeat"},
        ),
    ),
)
