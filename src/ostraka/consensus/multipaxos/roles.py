"""Roles of a replica, each with the state that it needs only in that role. Every replica is also acceptor and learner.

Follows:  van Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015), §2 (leaders, scouts and commanders).
Words:    a candidate is a leader with a scout under way (phase 1); open proposals are a leader's commanders (phase 2).
Departs:  a canvasser comes before a candidate: it asks whether phase 1 could succeed. A new leader first learns the
          chosen slots that it lacks.
Evidence: tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from ostraka.consensus.batching import BatchQueue
from ostraka.consensus.multipaxos.messages import Ballot, Promise, PValue, Slot
from ostraka.consensus.shared.state import MembershipChange
from ostraka.consensus.shared.transfer import Transfer
from ostraka.model.ids import ClusterTime, Instant, NodeId, SaveToken
from ostraka.model.requests import Entry
from ostraka.model.window import Window


@dataclass(slots=True)
class Follower:
    """A follower accepts a leader's proposals. `leader` is 0 while the leader of the promised ballot is unknown."""

    name: ClassVar[str] = "follower"
    leader: NodeId = 0
    last_contact: Instant = 0  # The time of the leader's last message.
    grace_used_at: Instant = 0  # The value of `last_contact` when the timeout was last extended. See `on_stood_still`.
    priority_claim_at: Instant = 0  # The time of the next PriorityClaim, if this replica has a priority.
    round: int = 0  # The last read round that this replica acknowledged before it had saved the values sent with it.


@dataclass(slots=True)
class Canvasser:
    """A canvasser asks whether a quorum would promise its ballot, before a new ballot disturbs the others."""

    name: ClassVar[str] = "pre-candidate"
    ballot: Ballot
    supporters: set[NodeId]


@dataclass(slots=True)
class Candidate:
    """A candidate runs phase 1, like the scout in PMMC. Its own promise counts once the save `prepared` is durable."""

    name: ClassVar[str] = "candidate"
    ballot: Ballot
    prepared: SaveToken
    promises: dict[NodeId, Promise] = field(default_factory=dict)


@dataclass(slots=True)
class Stopped:
    """The replica's disk has failed. The replica sends nothing more, since a crash could make any promise untrue."""

    name: ClassVar[str] = "stopped"


@dataclass(slots=True)
class Proposal:
    """A proposed value, and the state of phase 2 for its slot. (PMMC, commander)"""

    value: Entry
    size: int  # Bytes that this value adds to `BatchQueue.undecided`.
    proposed: Instant
    accepted: set[NodeId] = field(default_factory=set)


@dataclass(slots=True)
class Progress:
    """The progress of one other member, as the leader knows it."""

    last_contact: Instant
    chosen: Slot = 0  # The end of the member's chosen prefix.
    round: int = 0  # The last read round that the member acknowledged.
    chosen_sent: Slot = 0  # The end of the leader's chosen prefix, as last sent to the member.
    resend_at: Instant = 0  # The time at which values that the member has not accepted are sent again.
    repeats: Transfer = field(default_factory=Transfer)  # Large values wait longer.

    @property
    def standing(self) -> tuple[Slot, Instant]:
        """The rank of the member as the next leader."""
        return self.chosen, self.last_contact


@dataclass(slots=True)
class Leader:
    """A leader proposes values, since a quorum has promised its ballot.

    Every slot before `next` that is not chosen is open. The leader proposes in a slot only after a quorum of the
    configuration that decides it has promised the ballot and reported its accepted values.
    """

    name: ClassVar[str] = "leader"
    ballot: Ballot
    promised: set[NodeId]  # Members that have promised this ballot.
    recovered: dict[Slot, PValue]  # Values that were accepted under lower ballots. They are proposed again. (pmax)
    learn_upto: Slot  # The end of the longest chosen prefix that an acceptor reported.
    source: NodeId  # The acceptor that reported `learn_upto`.
    learnt: Slot  # The end of the leader's chosen prefix at the time `learnt_at`.
    learnt_at: Instant  # The time when the leader's chosen prefix last grew.
    next: Slot  # The next slot to propose in.
    since: Instant  # The time when this replica became leader.
    clock: ClusterTime  # Cluster time at `since`.
    progress: dict[NodeId, Progress]  # The progress of every other member, by ascending id.
    heartbeat_at: Instant
    quorum_deadline: Instant  # The time at which the leader steps down, unless a quorum has answered.
    batches: BatchQueue  # Accepted requests that are not proposed yet.
    recovered_upto: Slot = 0  # The highest slot for which an acceptor reported a value.
    open: dict[Slot, Proposal] = field(default_factory=dict)  # Proposals that are not chosen yet, by ascending slot.
    window: Window = field(default_factory=Window)  # It limits the bytes of these proposals.
    unsent: Slot = 0  # The first slot whose proposal was not sent yet; 0: none.

    # Fields for requests.

    # For each follower, the last slot with a batch that it forwarded.
    callers: dict[NodeId, Slot] = field(default_factory=dict)
    change: MembershipChange | None = None  # The membership change in progress.
    # The priorities of those members whose priority is higher than the leader's.
    priorities: dict[NodeId, int] = field(default_factory=dict)
    yield_retry_at: Instant = 0  # The earliest time of the next leadership transfer by priority.

    # Fields for leases and reads.

    # For each acceptor, the end of the last lease that a leader may derive from the values accepted there.
    waits: dict[NodeId, Instant] = field(default_factory=dict)
    called: bool = False  # True if the last leader transferred leadership to this one, and gave up its lease.
    leased: tuple[Slot, Instant] | None = None  # Slot and proposal time of this leader's last chosen value.
    round: int = 0  # The number of the last read round.
    # (incarnation, number) of each node's last read that waits for the next round.
    waiting_reads: dict[NodeId, tuple[int, int]] = field(default_factory=dict)
    # (incarnation, number) of each node's last read in the current round, which will be answered with `read_index`.
    confirming_reads: dict[NodeId, tuple[int, int]] = field(default_factory=dict)
    read_index: Slot = 0

    heartbeat_due: bool = False  # True if `step` must send a message to every follower before it returns.
    choice_check_due: bool = False  # True if a member has accepted a value since the last check.

    grace_used_at: Instant = 0  # The value of `quorum_contact` when a stall last gave extra time: see `on_stood_still`.


Role = Follower | Canvasser | Candidate | Leader | Stopped
