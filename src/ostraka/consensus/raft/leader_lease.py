"""Leader leases: reads by the leader alone, under a lease that is kept in the log.

Follows:  Davis, Demirbas and others, "LeaseGuard: Raft Leases Done Right" (arXiv 2512.15659), without inherited leases.
          Δ is `Settings.lease`, ρ is `Settings.clock_drift`.
Departs:  no clock is compared with another: where the paper writes the time into entries, each replica remembers when
          its own log last grew. Δ may differ between members: it is sent with entries and saved before them, so each
          replica knows the longest lease that an entry of its log can give. A leader that transfers leadership gives
          up its lease, so that the target need not wait. A no-op renews a lease only while there are reads.
Evidence: tests/consensus/raft/test_leader_lease.py, tests/stories/test_leases.py, tests/stories/raft/lease.story,
          simulation/oracles/raft.py (`_look_at_leases`), tests/simulation/cluster/test_leases.py
          (with clocks beyond the bound).

A leader holds a lease for Δ after it proposed the last committed entry of its own term. A new leader commits nothing
while an earlier one may hold a lease.

Assumption: no member's monotonic clock runs more than 1 + ρ times as fast as another's, over any span. Clocks need not
agree. A clock that stops while its machine sleeps, or that moves to another host, breaks this bound.

The following proves that no read returns old data. Let L lead term t and read under the lease of its entry e,
proposed at instant T, and let N lead a later term.

1. *N holds e.* e was committed in term t, so all leaders of later terms have it. (Leader Completeness)
2. *N got e after T*, and the entries after e no earlier. So N's log last grew, or N's process started, after T. By
   its own clock N then waits for Δ (1 + ρ): longer than L's clock needs for Δ.
3. *N knows Δ.* A leader sends with its entries the longest Δ of any lease that may still be valid, and the follower
   saves that before the entries. A leader that has waited sends its own Δ: all other leases have ended.
4. So N commits nothing while L reads. L knows all entries that were committed before term t, since e is of its own
   term.
5. *Leadership transfer.* Leader L sends its last position P to the target, and never again reads under leases of
   entries up to P. If the target's log ends at P when it is elected, no entry after P is committed, and the
   entries from L's first one up to P were committed by L alone. So no lease is valid, and the target need not wait.
   Otherwise the target waits like any other leader. P stays valid, however late the message arrives.

The lease must be valid at some instant after the read arrived. Then all entries whose clients were answered before the
read are committed, and the leader knows their indexes. A later pause of its process does no harm: the read shows the
state at the last of these indexes or a later one, and takes effect between request and answer.
"""

from __future__ import annotations

from ostraka.consensus.raft.messages import TimeoutNow
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader
from ostraka.consensus.shared.clock_drift import outlasting
from ostraka.model.ids import Duration, Instant


def earliest_commit(replica: Replica) -> Instant:
    """Return the time from which a new leader may commit. It must not have appended an entry of its term yet."""
    if replica.log.last == replica.leases.given_up:
        return replica.now
    return replica.leases.log_grew_at + outlasting(replica.leases.longest, replica.settings.clock_drift)


def announce(replica: Replica, role: Leader) -> None:
    """Choose the lease to send with entries: the leader's own, or a longer one of an earlier leader if still valid."""
    adopt(replica, max(replica.settings.lease, replica.leases.longest if replica.now < role.commit_allowed_at else 0))


def adopt(replica: Replica, lease: Duration) -> None:
    """Save the longest lease that entries of the log can give. This happens before the entries are saved."""
    if lease != replica.leases.longest:
        replica.leases.longest = lease
        replica.save_hard_state()


def extend(replica: Replica, role: Leader) -> None:
    """Start the lease at the time when the last committed entry was proposed."""
    while role.proposed and role.proposed[0][0] <= replica.commit:
        role.lease_from = role.proposed.popleft()[1]


def holds(replica: Replica, role: Leader, now: Instant) -> bool:
    """Return whether the lease is valid: no other leader can commit anything at this instant."""
    return role.lease_from is not None and now < role.lease_from + replica.settings.lease


def needs_renewal(replica: Replica, role: Leader) -> bool:
    """Return whether to append a no-op that renews the lease.

    A no-op is needed only if reads depend on other members, and no entry is in progress that would renew the lease.
    This function is called only when there are reads, so an idle group appends no entries.
    """
    if (
        not replica.settings.lease
        or replica.transfer is not None
        or replica.log.last.index != replica.commit
        or replica.quorum({replica.id})
    ):
        return False
    return role.lease_from is None or replica.now >= role.lease_from + replica.settings.lease // 2


def give_up(replica: Replica, role: Leader) -> TimeoutNow:
    """Give up all leases from entries in the log now, so that the target of a transfer need not wait for them."""
    role.proposed.clear()
    role.lease_from = None
    return TimeoutNow(replica.term, replica.log.last)
