"""Leader leases: reads by the leader alone, under a lease that is kept in the log.

Follows:  Davis, Demirbas and others, "LeaseGuard: Raft Leases Done Right" (arXiv 2512.15659), carried over to Paxos.
Words:    Δ is `Settings.lease`, ρ is `Settings.clock_drift`. To count a value is to find that a quorum has accepted it,
          so that it is chosen. A leader holds a lease for Δ after it proposed the last value that it counted. A new
          leader counts nothing while another leader may hold a lease.
Departs:  no clock is compared with another. An acceptor remembers the end of the last lease that a leader may derive
          from values accepted there, and reports it with its promise. So a new leader knows how long to wait, even if
          it lacks a part of the log.
Evidence: tests/consensus/multipaxos/test_leader_lease.py, tests/stories/test_leases.py,
          simulation/oracles/multipaxos.py (`_look_at_leases`), tests/simulation/cluster/test_leases.py.

Assumption: no member's monotonic clock runs more than 1 + ρ times as fast as another's, over any span.

The following proves that no read returns old data. Let L lead ballot b and read under the lease of its value e,
proposed at instant T. Let N lead a higher ballot.

1. *An acceptor tells N of the lease.* A phase 2 quorum accepted e, and a phase 1 quorum promised N its ballot. Both are
   of the configuration that decides the next slot, since L derives leases only from values of that one (`holds`). So
   one acceptor did both: it first accepted e, after T, and then promised. It remembers the lease for Δ (1 + ρ) by its
   clock, and N waits for (1 + ρ) times the rest (`may_count`).
2. *A restarted acceptor* remembers Δ, which was saved before e, and counts it in full from its restart.
3. *N may know a later configuration* than L. Then a leader M has counted the last slot before that configuration. M
   had no lower ballot than L, since L knows all values that were chosen under lower ballots. M was not L either. So M
   had a higher ballot, and has waited like N.
4. So no leader of a higher ballot counts anything while L reads, and L knows all values chosen under lower ballots.
5. *Leadership transfer.* L sends the end of its chosen prefix to the target, and never again reads under leases of
   values up to there. If the target's ballot has the next round after L's, and no member reports a later slot, there
   was no other leader between them. So no lease is valid, and the target need not wait.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership, proposals
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader
from ostraka.consensus.shared.clock_drift import outlasting
from ostraka.model.ids import Duration, Instant, NodeId


def accepted(replica: Replica, lease: Duration) -> None:
    """Remember the lease that the leader may derive from the values accepted now. It is saved with these values."""
    leases = replica.leases
    if lease > leases.longest or (lease < leases.longest and replica.now >= leases.until):
        leases.longest = lease
        replica.save_hard_state()
    if lease:
        leases.until = max(leases.until, replica.now + outlasting(lease, replica.settings.clock_drift))


def rest(replica: Replica) -> Duration:
    """Return the remaining time of the last lease that a leader may derive from values accepted here."""
    return max(0, replica.leases.until - replica.now)


def wait_for(replica: Replica, role: Leader, acceptor: NodeId, rests: Duration) -> None:
    """Let a new leader wait until the lease that an acceptor has reported with its promise has ended."""
    if rests and not role.called:
        role.waits[acceptor] = replica.now + outlasting(rests, replica.settings.clock_drift)


def may_count(replica: Replica, role: Leader) -> bool:
    """Return whether the leader may count values: all leases that a phase 1 quorum reported have ended."""
    if not role.waits:
        return True
    role.waits = {acceptor: until for acceptor, until in role.waits.items() if until > replica.now}
    return membership.promised_by_enough(replica, role.promised - role.waits.keys())


def was_called(replica: Replica, role: Leader) -> bool:
    """Return whether the only leader that could hold a lease has transferred leadership to this one."""
    if replica.leases.given_up is None:
        return False
    ballot, chosen = replica.leases.given_up
    latest = max(replica.chosen, role.learn_upto, role.recovered_upto)
    return role.ballot.round == ballot.round + 1 and latest <= chosen


def holds(replica: Replica, role: Leader, now: Instant) -> bool:
    """Return whether the lease is valid: no other leader can have a value chosen at this instant."""
    if role.leased is None or now >= role.leased[1] + replica.settings.lease:
        return False
    return role.leased[0] >= membership.in_force_from(replica) and proposals.is_settled(replica, role)


def needs_renewal(replica: Replica, role: Leader) -> bool:
    """Return whether to propose a no-op that renews the lease.

    A no-op is needed only if reads depend on other members, and no value is in progress that would renew the lease.
    This function is called only when there are reads, so an idle group proposes nothing.
    """
    if not replica.settings.lease or replica.transfer is not None or role.open or role.batches.batches:
        return False
    if membership.phase2(replica, replica.chosen + 1)({replica.id}) or not proposals.is_settled(replica, role):
        return False
    return role.leased is None or replica.now >= role.leased[1] + replica.settings.lease // 2
