"""Log recovery in Multi-Paxos: an acceptor with a damaged log must learn all slots up to a goal before it promises.

Follows:  Chandra et al., "Paxos Made Live" (2007), §5.1 (disk corruption: a replica that lost its state promises
          nothing before it has seen a full instance); Alagappan et al., "Protocol-Aware Recovery" (FAST '18).
Departs:  of the state before the damage, only the promise is needed. `storage.log.hard_state` keeps two copies of it.
Evidence: tests/stories/multipaxos/test_log_recovery.py, and the simulator with the faults BitRot and LastCopies.

The goal is the last slot in which a leader had proposed at some instant after the restart. During recovery a replica
accepts values, and learns chosen ones. It does not promise, campaign or serve requests.

The following proves that this is enough. Let R be the replica, and *s* a slot in which it accepted a value under
ballot *u* before the damage. The value may be chosen with R's acceptance, so it must not be lost.

1. R had promised *u* or a higher ballot, and accepts no message of a lower one. So the leader L that names the goal has
   a ballot *b* ≥ *u*.
2. If *b* = *u*, L itself had proposed in *s*.
3. If *b* > *u*, a phase 1 quorum promised *b*. One of its members had accepted the value, and reported it to L. (If
   that member was R, it promised before the damage.) L names a goal only when it knows all reported values as chosen.
4. In both cases *s* is not after the goal. So when R promises again, it knows *s* as chosen and reports that, and a new
   leader learns the value.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership, proposals
from ostraka.consensus.multipaxos.messages import Accepted, AnnounceLogRecovery, Goal
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Follower, Leader, Progress, Stopped
from ostraka.consensus.shared import log_recovery
from ostraka.consensus.shared.state import LogRecovery
from ostraka.model.events import LogLost
from ostraka.model.ids import NodeId


def on_log_lost(replica: Replica, event: LogLost) -> None:
    """Begin the recovery as a follower."""
    if isinstance(replica.role, Stopped):
        return
    if not isinstance(replica.role, Follower):
        replica.become(Follower(), 0)
    log_recovery.begin(replica)
    replica.reset_election_timer()


def send_goal(replica: Replica, role: Leader, sender: NodeId, progress: Progress, message: Accepted) -> None:
    """Send a member in recovery its goal, once the leader knows all values chosen under lower ballots.

    The member's chosen prefix may be shorter than before the damage.
    """
    progress.chosen = message.chosen
    if proposals.is_settled(replica, role):
        replica.send_now((sender,), Goal(role.ballot, message.life, role.next - 1))


def on_goal(replica: Replica, sender: NodeId, message: Goal) -> None:
    """Remember the goal: no value that this replica accepted before the damage can be chosen in a later slot."""
    if replica.recovery is None or message.life != replica.incarnation or message.ballot != replica.promised:
        replica.discard(sender, "an answer to an earlier life, or another leader's")
    elif replica.recovery.goal is None:
        replica.recovery.goal = message.last


def proceed(replica: Replica, recovery: LogRecovery) -> None:
    """End the recovery once all slots up to the goal are durable; without a leader, announce the recovery."""
    role = replica.role
    if isinstance(role, Follower) and role.last_contact > recovery.last_contact:
        recovery.on_leader_contact(role.last_contact, replica.settings.election_timeout)
    if log_recovery.proceed(replica, recovery, replica.delivered):
        replica.send_now(tuple(sorted(replica.peers)), AnnounceLogRecovery(replica.promised))
        voters = {*membership.other_voters(replica), replica.id}
        log_recovery.report_if_stranded(
            replica, recovery, voters, lambda promised: membership.promised_by_enough(replica, promised)
        )
