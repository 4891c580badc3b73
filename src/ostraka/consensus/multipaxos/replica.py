"""A Multi-Paxos replica: its state, and the operations that the rules share.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.5, §3; van Renesse and Altinbuken, "Paxos Made Moderately Complex"
          (2015), §2; Chandra et al., "Paxos Made Live" (2007), §5.
Words:    an epoch is a ballot's round.
Departs:  one process has all roles. A value is delivered only once this replica, too, has saved it.
Evidence: tests/consensus/test_engine_contract.py, all of invariants.py.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from ostraka.consensus.multipaxos.log import Log
from ostraka.consensus.multipaxos.messages import Ballot, HardState, PValue, Schedule, Slot, Voted
from ostraka.consensus.multipaxos.roles import Follower, Leader, Role
from ostraka.consensus.quorum import Quorum
from ostraka.consensus.shared import failover
from ostraka.consensus.shared.clock_drift import outlasting
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.consensus.shared.transfer import Transfer
from ostraka.model.effects import Record
from ostraka.model.engine import Settings
from ostraka.model.ids import Duration, Instant, NodeId, Rng, SaveToken, roll
from ostraka.model.requests import Members, SnapshotMeta

NONVOTER_TIMEOUT_FACTOR: Final = 4
"""A replica that is not a voter waits this many times as long before it canvasses."""


@dataclass(slots=True)
class States:
    """Snapshots that are taken, fetched or installed, and the next compaction of the log."""

    snapshot: SnapshotMeta | None = None  # The last snapshot that was taken here.
    taking: bool = False
    forget: Slot = 0  # Slots up to this one are removed from the log as soon as the hard state is durable; 0: none.
    offer_to: set[NodeId] = field(default_factory=set)  # Members that wait for the snapshot that is being taken.
    fetching: tuple[SnapshotMeta, Schedule] | None = None
    installing: SnapshotMeta | None = None
    install_after: SaveToken = 0  # The save that must be durable before the installation begins.


@dataclass(slots=True)
class Leases:
    """The facts from which an acceptor knows when all leases of leaders have ended."""

    longest: Duration  # The longest lease that a leader may derive from a value accepted here. Saved in `HardState`.
    until: Instant  # The end of the last lease that a leader may derive from a value accepted here.
    # The ballot of the leader that transferred leadership to this replica, and the last slot whose lease it gave up.
    given_up: tuple[Ballot, Slot] | None = None


class Replica(BaseReplica):
    """The state of one replica. `engine` adds the entry points for the driver.

    applied ≤ delivered ≤ chosen. The log has a pvalue for every slot after its base and up to `chosen`.
    """

    def __init__(
        self,
        node: NodeId,
        settings: Settings,
        rng: Rng,
        applied: SnapshotMeta,
        hard: HardState,
        log: Log,
        now: Instant,
    ) -> None:
        super().__init__(node, settings, rng, applied, now)
        self.leases = Leases(hard.lease, until=now + outlasting(hard.lease, settings.clock_drift))

        # Persistent state, saved as records.
        self.promised = hard.promised
        self.schedule: list[tuple[Slot, Members]] = list(hard.schedule)  # Configurations, with their first slots.
        self.recorded: Slot = max(applied.index, hard.chosen)  # The end of the chosen prefix in the last record.
        self.log = log

        # Volatile state.
        self.role: Role = Follower()
        self.highest_round = self.promised.round  # The highest round of all known ballots.
        self.chosen: Slot = self.recorded  # The end of the chosen prefix.
        self.decided_epoch = applied.epoch  # The epoch of the value in slot `delivered`.
        self.decided_stamp = applied.stamp  # The time stamp of the value in slot `delivered`.
        self.learn_again_at: Instant = 0
        self.teaching: dict[NodeId, Transfer] = {}  # The chosen values on their way to each member that learns.

        self.decides = False  # True if this replica is a voter of the current or a scheduled configuration.
        self.members = applied.members  # All members of the current and the scheduled configurations.
        self.quorums: dict[Members, tuple[Quorum, Quorum]] = {}

        # State of saves.
        self.now_saved: SaveToken = 0  # All saves up to this token are durable.
        # Slots whose value or configuration is not durable yet, each with the save that makes it durable.
        self.unsaved: dict[Slot, SaveToken] = {}

        self.states = States()

    def hard_state(self) -> tuple[Record, ...]:
        """Return the record of promise, configurations and lease, and of the chosen prefix as far as it is durable."""
        return (self.hard_state_up_to(self.delivered),)

    def log_records(self) -> tuple[Record, ...] | None:
        """Return the records of all accepted values in the log, which are all in memory."""
        return tuple(map(Voted, self.log.after(self.log.base)))

    def hard_state_up_to(self, chosen: Slot) -> HardState:
        return HardState(self.promised, tuple(self.schedule), chosen, self.leases.longest, self.recovering_log)

    def save_hard_state(self) -> None:
        """Save the promise. No message reveals it before it is durable. (PMS §2.5)"""
        self.save(self.hard_state_up_to(self.chosen))
        self.recorded = self.chosen
        self.hard_state_save = self.pending_save()

    def promise(self, ballot: Ballot) -> None:
        """Promise to accept nothing below this ballot."""
        assert ballot > self.promised
        self.promised = ballot
        self.highest_round = max(self.highest_round, ballot.round)
        self.save_hard_state()

    def accept(self, pvalue: PValue) -> None:
        """Accept a value in its slot, in memory and on disk."""
        self.log.put(pvalue)
        self.save(Voted(pvalue))
        self.unsaved[pvalue.value.index] = self.pending_save()

    def reset_election_timer(self) -> None:
        """Restart the election timer with a new random timeout. (PMMC §3)

        A proposer need not be an acceptor. So a replica that is not a voter canvasses too, after a longer timeout: it
        may be the only replica that knows the configuration in force, and the members of that configuration must learn
        of it.
        """
        self.connected = None
        self.failover = None
        timeout = self.settings.election_timeout
        if not self.decides:
            timeout *= NONVOTER_TIMEOUT_FACTOR
        knows = self.recovery is None and any(members.voters for _, members in self.schedule)
        self.campaign_at = self.now + timeout + roll(self.rng, timeout) if knows else None

    def become(self, role: Role, leader: NodeId) -> None:
        """Change the role. Requests forwarded to the old leader are reported as lost."""
        self.stop_leading()
        self.pending.follow(leader, self.now)
        self.pending.reclaim_orphans(leader, self.promised.round)
        if leader and (orphans := self.pending.orphans) is not None:
            # A new leader at once proposes the values that it has found. The outcome of others stays unknown, because
            # a still later leader may find them.
            orphans.expires = min(orphans.expires, self.now + failover.interval(self))
        self.role = role
        if isinstance(role, Leader):
            self.leading = role
            self.forwards.begin(role.ballot)
        self.report_role(role.name, self.promised.round, leader)
