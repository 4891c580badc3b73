"""The lab `byzantine`: the members of a PBFT cluster agree although one of them lies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Final
from unittest.mock import patch

import msgspec

from ostraka.consensus.pbft import PBFT, agreement, execution, membership, view_change
from ostraka.consensus.pbft.certificates import Kind, digest_of, seal_of, statement
from ostraka.consensus.pbft.messages import Forward, PrePrepare
from ostraka.consensus.quorum import Quorum, at_least
from ostraka.labs.lesson import Exercise, Lab, SimulatedCluster, Step
from ostraka.labs.picture.members import names
from ostraka.model.ids import MILLISECOND, NodeId
from ostraka.simulation.cluster.network import Link
from ostraka.simulation.faults.signed_lies import signed
from ostraka.simulation.trace import Sink
from ostraka.transport.peers import wire

replace: Final = msgspec.structs.replace


def play(sink: Sink) -> Iterator[Step]:
    """The three phases of a write, and then a primary that sends two different proposals."""
    cluster = SimulatedCluster(sink, PBFT, nodes=4, seed=12)  # With this seed, one backup suspects the primary first.
    yield from _agree(cluster)
    yield from _equivocate(cluster)
    yield from _replace_primary(cluster)


def _agree(cluster: SimulatedCluster) -> Iterator[Step]:
    """The normal case: pre-prepare, prepare and commit."""
    primary = cluster.settle()
    backups = cluster.others(primary)
    call = cluster.put(primary, "x", "a")
    cluster.until(lambda: all(cluster.shown(node).log for node in backups))
    yield cluster.explain(
        f"A cluster of four members tolerates one that lies. n{primary} is the primary (the leader) of view "
        f"{cluster.replica(primary).view}, and proposes x=a. A backup accepts the proposal, and tells all members "
        "which proposal it has accepted. It can't trust the primary, so it must check that the others have got the "
        "same proposal.",
        look_at="the log: `accepted` means that the member does not know yet if the others have the same proposal.",
        function=agreement.on_pre_prepare,
        paper="PBFT §4.2: pre-prepare",
        node=primary,
        messages=["PrePrepare"],
    )
    cluster.until(lambda: all(cluster.shown(node).log[-1].epoch != "accepted" for node in cluster.nodes))
    yield cluster.explain(
        "Each member now knows that three of the four members, itself included, have accepted the same proposal. So "
        "no other entry can get three votes in this view: two groups of three share at least two members, and only one "
        "member lies.",
        look_at="the log: the entry is `prepared`.",
        function=agreement.check_votes,
        paper="PBFT §4.2: prepare",
        messages=["Prepare"],
    )
    cluster.until(lambda: call.done and all(cluster.position(node, "x=a") for node in backups))
    yield cluster.explain(
        "Three members have confirmed that the entry is prepared. Now it is committed: it also survives a change of "
        "the primary. The members execute it.",
        look_at="the log: the entry is `committed`.",
        function=execution.execute,
        paper="PBFT §4.2: commit",
        messages=["Commit"],
    )


def _equivocate(cluster: SimulatedCluster) -> Iterator[Step]:
    """The primary proposes coin=ada to one backup, and coin=bob to the others."""
    byzantine = cluster.leader()
    one, *others = cluster.others(byzantine)
    _tell_two_stories(cluster, byzantine, others)
    cluster.put(byzantine, "coin", "ada")
    cluster.until(
        lambda: all(any("coin" in entry.content for entry in cluster.shown(node).log) for node in (one, *others))
    )
    yield cluster.explain(
        f"Now n{byzantine} lies: it wants to spend one coin twice. It tells n{one} that the coin belongs to Ada, and "
        f"{names(others)} that the coin belongs to Bob. Both proposals have a valid signature and the same index.",
        look_at="the logs: the last entries differ.",
        function=agreement.on_pre_prepare,
        paper="PBFT §4.2",
        node=byzantine,
        messages=["PrePrepare"],
    )


def _replace_primary(cluster: SimulatedCluster) -> Iterator[Step]:
    """The others agree on one of the two entries, under another primary."""
    byzantine = cluster.leader()
    honest = cluster.others(byzantine)
    cluster.run_for(10 * MILLISECOND)
    yield cluster.explain(
        "The backups tell each other what they have accepted. To be committed, an entry must be prepared on three "
        "members. This is true for neither of the two entries, so no member executes either of them.",
        look_at="the logs: coin=bob is prepared on only two members, and coin=ada on none.",
        function=agreement.check_votes,
        paper="PBFT §4.2",
        node=byzantine,
        messages=["Prepare"],
    )
    call = cluster.put(honest[0], "y", "b", client="another client")
    cluster.until_sent("ViewChange", arrived=len(honest))
    first = max(honest, key=lambda node: cluster.replica(node).view)
    yield cluster.explain(
        "The write y=b of another client is the next entry. It must wait, because entries are executed in order. So "
        f"the backups suspect n{byzantine}. n{first} is the first to request the next view, and reports its prepared "
        "entries. The others will do the same.",
        look_at="the views of the members.",
        function=view_change.request_view,
        paper="PBFT §4.4",
        node=first,
        messages=["ViewChange"],
    )
    cluster.until(lambda: call.done and all(entry.committed for node in honest for entry in cluster.shown(node).log))
    yield cluster.explain(
        f"n{cluster.leader()} is the primary of the new view. It must propose the prepared entries again, and sends "
        "the others a proof that it does so. All correct members execute the same entry, so the coin is spent only "
        "once.",
        look_at=f"the logs of {names(honest)}: the coin has one owner. (y=b was proposed again, and is executed once.)",
        function=view_change.reproposals,
        paper="PBFT §4.4",
        node=cluster.leader(),
        messages=["NewView"],
    )


def _tell_two_stories(cluster: SimulatedCluster, byzantine: NodeId, victims: Sequence[NodeId]) -> None:
    """Let the primary send different proposals to the victims. It can sign only with its own key.

    The primary also sends no `Forward`, with which it would ask the others to order its original request.
    """
    cluster.world.make_byzantine(byzantine)
    decode = msgspec.msgpack.Decoder(PBFT.message).decode

    def rewrite(link: Link, frame: bytes) -> Sequence[bytes]:
        decoded = wire.decode_frame(frame)
        if link[0] != byzantine or not isinstance(decoded, wire.ConsensusMessage):
            return (frame,)
        message = decode(decoded.message)
        if isinstance(message, Forward):
            return ()
        if not isinstance(message, PrePrepare) or link[1] not in victims or b"ada" not in frame:
            return (frame,)
        batches = [replace(batch, requests=batch.requests.replace(b"ada", b"bob")) for batch in message.entry.batches]
        entry = replace(message.entry, batches=tuple(batches))
        proposal = statement(Kind.PRE_PREPARE, message.view, entry.index, digest_of(entry))
        seals = tuple([(byzantine, signed(byzantine, seal_of(batch))) for batch in batches])
        return (wire.encode_in_place_of(decoded, PrePrepare(message.view, entry, seals, signed(byzantine, proposal))),)

    cluster.world.network.add_rewrite(rewrite)


# The exercise.


def _two_are_enough(voters: Iterable[NodeId]) -> Quorum:
    return at_least(2, voters)


def _without_overlap() -> AbstractContextManager[object]:
    return patch.object(membership, "byzantine", _two_are_enough)


def _play_small_quorum(sink: Sink) -> Iterator[Step]:
    """Messages between the two groups are slow, so each group decides alone."""
    cluster = SimulatedCluster(sink, PBFT, nodes=4)
    cluster.ignore("one entry prepared")
    primary = cluster.settle()
    one, *others = cluster.others(primary)
    slow = [(sender, to) for sender in others for to in (primary, one)]
    cluster.world.network.faults.link_delays = dict.fromkeys(slow, 10 * MILLISECOND)
    yield from _equivocate(cluster)
    cluster.run_on()


LAB = Lab(
    "Byzantine faults: the members agree although one of them lies",
    "Raft and Paxos trust each member to follow the protocol. PBFT does not: an attacker may control a member, which "
    "then sends false messages. A signature proves which member has sent a message, but not that the message is true.",
    frozenset({"PrePrepare", "Prepare", "Commit", "ViewChange", "NewView"}),
    play,
    (
        Exercise(
            "small-quorum",
            "three of four members must confirm an entry",
            "Two of four confirmations are enough. The primary tells one backup that a coin belongs to Ada, and the "
            "two others that it belongs to Bob. Who gets the coin?",
            _without_overlap,
            _play_small_quorum,
            "Both. Two groups of two members need not have a correct member in common, so each group has executed a "
            "different entry.",
            "PBFT §4.2, §4.5.1",
        ),
    ),
)
