"""Membership: a configuration that is chosen in slot s decides the slots from s + α on.

Follows:  Lamport, "Paxos Made Simple" (2001), §3 (α); van Renesse and Altinbuken, "Paxos Made Moderately Complex"
          (2015), §2.1 (WINDOW, reconfiguration); Howard, Malkhi and Spiegelman, "Flexible Paxos" (2016), for quorums of
          other sizes; Ongaro's thesis §4.2.1, for learners that catch up before they vote.
Words:    a configuration is scheduled once it is chosen, and in force once the first slot that it decides is the next
          to be chosen. Outgoing voters belong to the previous configuration only, and stay members until another
          command removes them. Each slot is decided by one configuration, so successive ones need no common voter.
Departs:  the leader fills the slots before a scheduled configuration with no-ops. See also `reconfiguration`.
Evidence: tests/stories/multipaxos/test_members.py,
          tests/consensus/test_engine_contract.py.

A leader repeats phase 1 for each later configuration. Otherwise a leader of a lower ballot could have proposed values
in its slots to members that never promised the higher ballot. So the leader proposes in a slot only after a phase 1
quorum of the configuration that decides it has promised (`is_prepared`).

Outgoing voters stay members for two reasons. First, they decide the slots before the next configuration. Second, the
members of the next configuration must know that it is in force, even after all of them have crashed. Otherwise no
member would know whose promises count. So each member records this fact. The outgoing voters are removed only when the
record is durable at a phase 2 quorum, which has a common member with every phase 1 quorum (`reconfiguration.is_known`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ostraka.consensus.multipaxos.messages import Slot
from ostraka.consensus.multipaxos.roles import Leader, Progress
from ostraka.consensus.quorum import Quorum, phases
from ostraka.model.effects import MembersActive
from ostraka.model.ids import NodeId
from ostraka.model.requests import Members

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from ostraka.consensus.multipaxos.replica import Replica

ALPHA: Final = 32
"""Lamport's α: the number of slots after the chosen prefix in which the leader may propose. It must never change, and
must be equal on all members."""


# These functions return configurations, and evaluate their quorums.


def members_at(replica: Replica, slot: Slot) -> Members:
    """Return the configuration that decides this slot."""
    current = replica.schedule[0][1]
    for first, members in replica.schedule:
        if first > slot:
            break
        current = members
    return current


def in_force_from(replica: Replica) -> Slot:
    """Return the first slot of the configuration in force."""
    return max(first for first, _ in replica.schedule if first <= max(replica.chosen + 1, replica.schedule[0][0]))


def voters_at(replica: Replica, slot: Slot) -> tuple[NodeId, ...]:
    return members_at(replica, slot).voters


def phase2(replica: Replica, slot: Slot) -> Quorum:
    """Return the phase 2 quorum of this slot: a value is chosen once such a quorum has accepted it."""
    return _phases(replica, members_at(replica, slot))[1]


def is_prepared(replica: Replica, slot: Slot, promised: AbstractSet[NodeId]) -> bool:
    """Return whether a phase 1 quorum of the configuration that decides this slot has promised."""
    return _phases(replica, members_at(replica, slot))[0](promised)


def _phases(replica: Replica, members: Members) -> tuple[Quorum, Quorum]:
    quorums = replica.quorums.get(members)
    if quorums is None:
        # With few voters, the configured size can be more than a majority.
        size = min(replica.settings.phase2_quorum, len(members.voters) // 2 + 1)
        quorums = replica.quorums[members] = phases(members.voters, size)
    return quorums


def deciding(replica: Replica) -> list[Members]:
    """Return all known configurations that decide slots which are not chosen yet."""
    later = [members for first, members in replica.schedule if first > replica.chosen + 1]
    return [members_at(replica, replica.chosen + 1), *later]


def promised_by_enough(replica: Replica, promised: AbstractSet[NodeId]) -> bool:
    """Return whether these promises allow a leader to propose in every slot."""
    return all(_phases(replica, members)[0](promised) for members in deciding(replica))


def other_voters(replica: Replica) -> tuple[NodeId, ...]:
    """Return the other members whose promises count."""
    return tuple(sorted({voter for members in deciding(replica) for voter in members.voters} - {replica.id}))


def decides(replica: Replica, node: NodeId) -> bool:
    """Return whether the node is a voter of a configuration that decides slots which are not chosen yet."""
    return any(node in members.voters for members in deciding(replica))


def settled(members: Members) -> Members:
    """Return the same configuration without outgoing voters."""
    return Members(members.voters, members.learners)


# These functions run on every replica when a configuration is chosen, or comes into force.


def schedule(replica: Replica, slot: Slot, members: Members) -> None:
    """Schedule a configuration that was chosen in this slot. The slot is delivered once the schedule is durable."""
    first, last = replica.schedule[-1]
    if first <= slot and settled(last) == members:
        replica.schedule[-1] = first, members  # Only the outgoing voters are removed.
        take_effect(replica)
    elif first < slot + ALPHA:
        replica.schedule.append((slot + ALPHA, members))
    else:
        return  # The configuration was scheduled before a crash, and the schedule was saved.
    replica.save_hard_state()
    replica.unsaved[slot] = replica.pending_save()


def come_into_force(replica: Replica) -> None:
    """Record that a configuration is in force, and drop configurations whose slots were all removed from the log."""
    if any(replica.recorded + 1 < first <= replica.chosen + 1 for first, _ in replica.schedule):
        replica.save_hard_state()
        if isinstance(replica.role, Leader):
            replica.role.heartbeat_due = True  # Tell the followers at once that the configuration is in force.
    while len(replica.schedule) > 1 and replica.schedule[1][0] <= replica.log.first:
        del replica.schedule[0]
    take_effect(replica)


def take_effect(replica: Replica) -> None:
    """Make all members of current and scheduled configurations peers."""
    latest = replica.schedule[-1][1]
    others = {node for members in deciding(replica) for node in members.everyone()}
    others -= {*latest.voters, *latest.learners}
    new_members = Members(latest.voters, latest.learners, tuple(sorted(others)))
    if new_members != replica.members:
        replica.effects.append(MembersActive(new_members, replica.chosen))
    replica.members = new_members
    replica.peers = frozenset(new_members.everyone()) - {replica.id}
    if isinstance(replica.role, Leader):
        had = replica.role.progress
        if had.keys() != replica.peers:
            replica.role.progress = {
                peer: had.get(peer) or Progress(last_contact=replica.now) for peer in sorted(replica.peers)
            }
            replica.role.heartbeat_due = True
    if replica.decides != decides(replica, replica.id):
        replica.decides = not replica.decides
        if not isinstance(replica.role, Leader):
            replica.reset_election_timer()
