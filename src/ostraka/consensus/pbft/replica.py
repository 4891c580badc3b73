"""A replica of PBFT: its state, and the operations that the rules share.

Follows:  Castro and Liskov, OSDI '99, §4 (the algorithm), §4.2 (the state of a replica).
Words:    a turn is one call of `step`. `requests` explains incarnations.
Departs:  saves and signature checks are asynchronous. A message waits until its signatures are verified, so no handler
          ever sees a forged message.
Evidence: tests/consensus/test_engine_contract.py, all of invariants.py.
"""

from __future__ import annotations

from collections import deque

from ostraka.consensus.pbft import (
    messages,
)
from ostraka.consensus.pbft.log import Log
from ostraka.consensus.pbft.membership import Configuration
from ostraka.consensus.pbft.messages import Certified, Commit, HardState, NewView, Stable, View, ViewChange
from ostraka.consensus.pbft.roles import Backup, Changing, Clock, Primary, Role
from ostraka.consensus.pbft.slow_primary import Delays, SaveTimes
from ostraka.consensus.pbft.state import (
    ExecutedBatches,
    ExpectedRequests,
    OwnChange,
    OwnRequests,
    Reports,
    States,
    Unverified,
)
from ostraka.model.effects import Discarded, Effect, Record, RoleChanged, Send
from ostraka.model.engine import Settings, Sign
from ostraka.model.events import Message
from ostraka.model.ids import Duration, Index, Instant, NodeId, SaveToken
from ostraka.model.requests import Members, SnapshotMeta


class Replica:
    """The state of one replica. `engine` adds the entry points for the driver.

    Entries up to `executed` have been passed to the state machine. The primary can propose entries for the indexes
    after `low`, up to `high`.
    """

    def __init__(
        self,
        own_id: NodeId,
        settings: Settings,
        sign: Sign,
        applied: SnapshotMeta,
        state: HardState,
        log: Log,
        now: Instant,
    ) -> None:
        self.id, self.settings, self.sign, self.now = own_id, settings, sign, now
        self.effects: list[Effect] = []

        # Persistent state, saved as records.
        self.view: View = state.view
        self.change: ViewChange | None = state.change  # This replica's request for `view`; None once it begins.
        self.incarnation = state.life
        self.first_states: tuple[Certified, ...] = state.states  # The state with which each configuration began.
        self.stable: Stable = state.stable
        self.log = log

        # Volatile state.
        latest = state.states[-1].meta
        self.configuration = Configuration(len(state.states) - 1, latest.index, latest.members)
        self.role: Role = Backup() if state.active else Changing()
        self.view_timeout = settings.election_timeout  # The primary must order a request within this time. (§4.5.2)
        self.last_contact: Instant = now  # Time of the primary's last message.
        self.suspects = False  # True if the primary is suspected.
        self.opening: NewView | None = None  # The new-view of the current view.
        self.changes: dict[NodeId, ViewChange] = {}  # The latest view-change of each voter.
        self.clock = Clock(2 * settings.election_timeout, settings.clock_drift)
        self.own_commits: deque[tuple[SaveToken, Commit]] = deque()  # This replica's commits that are not durable yet.
        self.delays, self.save_times = Delays(), SaveTimes()
        self.lost_votes: tuple[int, Index] | None = None  # In log recovery: the votes' configuration and last index.
        self.unverified = Unverified()

        # Execution.
        self.executed = self.applied = self.flushed = applied.index
        self.last_epoch, self.last_stamp = applied.epoch, applied.stamp
        self.executed_batches = ExecutedBatches(applied.ledger)
        self.awaited_checkpoint: Index = 0  # Execution waits for this checkpoint; 0: it doesn't wait.
        self.states = States()

        # Requests.
        self.own_requests, self.expected_requests = OwnRequests(executed_at=now), ExpectedRequests()
        self.change_requests: dict[NodeId, messages.ChangeRequest] = {}
        self.own_change: OwnChange | None = None
        self.reports = Reports(now)

        # Saves.
        self.records: list[Record] = []  # Records that are saved at the end of this turn.
        self.deferred: list[Record] = []  # Records that nothing waits for. They join the next save or heartbeat.
        self.last_save: SaveToken = 0
        self.now_saved: SaveToken = 0  # All saves up to this token are durable.
        self.state_save: SaveToken = 0  # The pending save with the hard state; 0 if there is none.
        self.view_save: SaveToken = 0  # The same, if it has a new view or incarnation.

        self.voters: tuple[NodeId, ...] = ()  # The other voters.
        self.peers: tuple[NodeId, ...] = ()  # All other members, and the members of the previous configuration.
        self.know_peers(latest.members)

    def hard_state(self) -> tuple[Record, ...]:
        """The record of the view, the first state of each configuration, and the last stable checkpoint."""
        active = not isinstance(self.role, Changing)
        return (HardState(self.view, active, self.change, self.incarnation, self.first_states, self.stable),)

    def log_records(self) -> tuple[Record, ...] | None:
        """None: a PBFT cluster has only one group, which never keeps old segments for few entries."""

    # Frequently used properties.

    @property
    def low(self) -> Index:
        """The last stable checkpoint. (§4.3: the low water mark)"""
        return self.stable.index

    @property
    def window(self) -> int:
        """The number of indexes between the water marks. (§4.3: k)"""
        return 2 * self.settings.checkpoint_every

    @property
    def high(self) -> Index:
        """The highest index for proposals. (§4.3: the high water mark)"""
        return self.stable.index + self.window

    @property
    def takes_part(self) -> bool:
        """True if the replica is active in its view."""
        return isinstance(self.role, Primary | Backup)

    @property
    def votes(self) -> bool:
        """True if the replica is a voter, and knows its earlier votes."""
        return self.lost_votes is None and self.id in self.configuration.members.voters

    @property
    def is_member(self) -> bool:
        """True if the replica is a voter or a learner."""
        return self.id in self.configuration.keys

    @property
    def leader(self) -> NodeId:
        """The primary of the current view, even if it has failed; 0 during a view change."""
        return self.configuration.primary(self.view) if self.takes_part else 0

    @property
    def disk_time(self) -> Duration:
        """The time that a request may wait for disks like this replica's, even with a perfect primary."""
        return self.save_times.request_time(self.now) if self.now_saved else 0  # A start measures nothing.

    def save(self, record: Record) -> None:
        """Make this record durable. Messages sent afterwards wait for it."""
        self.save_deferred()
        self.records.append(record)

    def save_deferred(self) -> None:
        self.records += self.deferred
        self.deferred.clear()

    def save_state(self) -> None:
        """Save the view, so that the replica never returns to a lower view after a crash."""
        self.save_stable()
        self.view_save = self.state_save

    def save_stable(self) -> None:
        """Save the proof of the stable checkpoint. Heartbeats and proposals don't wait for it."""
        self.save(self.hard_state()[0])
        self.state_save = self.pending_save()

    def pending_save(self) -> SaveToken:
        """The token of the last save, including the one that this turn will issue."""
        return self.last_save + 1 if self.records else self.last_save

    def send(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a vote or a promise, after all earlier saves are durable."""
        if to:
            self.effects.append(Send(to, message, self.pending_save()))

    def send_now(self, to: tuple[NodeId, ...], message: Message) -> None:
        """Send a message that promises nothing, after the save of the current view."""
        if to:
            self.effects.append(Send(to, message, self.view_save))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))

    def become(self, role: Role) -> None:
        """Change the role, and report the leader."""
        self.role = role
        self.reports.leading = self.leading()
        self.effects.append(RoleChanged(role.name, self.view, self.reports.leading))

    def know_peers(self, before: Members) -> None:
        """Set the peers: the current members, and the previous ones, so that removed members learn of the change."""
        now = self.configuration.members
        self.voters = tuple([node for node in now.voters if node != self.id])
        self.peers = tuple(sorted({*now.everyone(), *before.everyone()} - {self.id}))
        self.reports.expect(self.peers, self.now)

    def alive(self) -> list[NodeId]:
        """Peers whose last report is not older than an election timeout."""
        since = self.now - self.settings.election_timeout
        return [node for node, heard in self.reports.heard.items() if heard >= since]

    def hears_quorum(self) -> bool:
        return self.configuration.quorum({self.id, *self.alive()})

    def leading(self) -> NodeId:
        """The primary of the view in which a quorum is active; 0 if there is none, or if no quorum is reachable.

        If this replica is the only one that has left the view, it still gets decided entries, and forwards requests.
        """
        if not self.hears_quorum():
            return 0
        if self.takes_part:
            return self.leader
        heard = [(node, self.reports.latest[node]) for node in self.alive() if node in self.reports.latest]
        for view in sorted({report.view for _, report in heard}):
            if self.configuration.quorum({node for node, report in heard if report.active and report.view == view}):
                return self.configuration.primary(view)
        return 0
