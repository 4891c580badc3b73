"""Log recovery in Raft: a replica with a damaged log must reach a goal before it takes part in elections again.

Follows:  Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST '18 (CTRL): damaged data
          is fetched from the other replicas, and a replica that can't know which entries it had does not vote.
Departs:  the paper repairs a damaged log entry by entry. Here no entry of a damaged log is trusted, so no replica is
          asked which entries may be forgotten. Only term and vote must survive: `storage.log.hard_state` has a copy.
Evidence: tests/stories/raft/test_log_recovery.py, invariants.QuorumLog, invariants.CommittedIsDurable, and the
          simulator with the faults BitRot and LastCopies. Design: docs/decisions/0006-a-damaged-log-is-recovered.md.

The goal is the last index that a leader's log had at some instant after the restart. During recovery a replica accepts
entries and snapshots, and acknowledges the entries that are durable. It does not vote, campaign or serve requests.

The following proves that this is enough. Let R have acknowledged entry *e* of term *u*, which a quorum Q with R
commits. Raft's proof needs only that R has *e* when it votes again. R has kept its term, so the leader L that sent the
goal has a term *t* ≥ *u*.

1. If *t* = *u*, L had *e* before R, and never truncates its log. The incarnation proves that L sent the goal after R's
   restart, so the goal includes *e*.
2. If *t* > *u*, a member of Q voted for L while it had *e*. If that was R, it voted before the damage, or after an
   earlier recovery (by induction). L has therefore had *e* since its election.
"""

from __future__ import annotations

from ostraka.consensus.raft.messages import AnnounceLogRecovery, LogEnd
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Follower, Stopped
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


def on_log_end(replica: Replica, sender: NodeId, message: LogEnd) -> None:
    """Take the last index of the leader's log as the goal.

    No entry that this replica has acknowledged in the leader's term is after the goal.
    """
    recovery = replica.recovery
    if (
        recovery is None
        or message.life != replica.incarnation
        or message.term != replica.term
        or sender != replica.leader
    ):
        replica.discard(sender, "an answer to an earlier life, or another leader's")
        return
    recovery.on_leader_contact(replica.now, replica.settings.election_timeout)
    if recovery.goal is None:
        recovery.goal = message.last


def proceed(replica: Replica, recovery: LogRecovery) -> None:
    """End the recovery once the log is durable up to the goal; without a leader, announce the recovery."""
    if log_recovery.proceed(replica, recovery, min(recovery.matched, replica.saved)):
        replica.send_now(tuple(sorted(replica.peers)), AnnounceLogRecovery(replica.term))
        voters = {*replica.members.voters, *replica.members.outgoing}
        log_recovery.report_if_stranded(replica, recovery, voters, replica.quorum)
