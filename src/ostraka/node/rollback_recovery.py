"""Recovery from a rollback: other members report it, and the member that was rolled back recovers its logs.

`node.divergence.rollback` has the rules by which a rollback is detected.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.quorum import weak
from ostraka.model.ids import DEFAULT_GROUP, GroupId, NodeId
from ostraka.node.divergence.rollback import OLDER_COPY, RollbackDetector
from ostraka.node.durable_log import DurableLog
from ostraka.node.group import Group
from ostraka.node.host_core import HostCore
from ostraka.node.log_damage import RECOVERS, has_quorum_without
from ostraka.transport.peers import wire


class RollbackRecovery:
    """Sends and handles the reports that a member's log was longer."""

    def __init__(self, host: HostCore, log: DurableLog, groups: dict[GroupId, Group]) -> None:
        self.detector: Final = RollbackDetector()
        self._host: Final = host
        self._log: Final = log
        self._groups: Final = groups
        self._accusers: Final[set[NodeId]] = set()

    def tolerates(self, sender: NodeId) -> bool:
        """Tell a member that its log was longer. Returns True if its message is used anyway, as members may lie."""
        self.testify(sender)
        return self._host.peers_may_lie

    def testify(self, peer: NodeId) -> None:
        """Send a member the longest log that it has shown."""
        report = self.detector.reports.get(peer)
        if report is not None and not self._host.stopped:
            self._host.network.send(peer, wire.encode(report))

    def check(self, reporter: NodeId, report: wire.RollbackReport) -> None:
        """Begin to recover all logs if the report proves a rollback. The new generation is saved with this fact."""
        copy, own = self._log.hard_states, self._log.own
        if not own.lacks(report) or copy.generation != own.generation:
            return
        self._accusers.add(reporter)
        if self._host.peers_may_lie:
            voters = self._groups[DEFAULT_GROUP].status().members.voters
            if own.was_told or not weak(voters)(self._accusers):
                return  # Once is enough, and a Byzantine node could send many reports.
        own.was_told = True
        damage = f"{OLDER_COPY}: member {reporter:x} has seen later records of this member's log"
        if copy.damage:
            damage += f", or the log only seems older because of this damage: {copy.damage}"
        for group in self._groups.values():
            self.recover_log(group, damage)
        own.loss = self._groups[DEFAULT_GROUP].log_damage
        self._host.say(f"{damage}: {RECOVERS if own.loss else 'this member recovers them from the others'}")
        self._log.begin_generation(own.generation_after(report))

    def recover_log(self, group: Group, damage: str) -> None:
        """Let a running group recover its log, unless its engine can't, or the others could elect no leader."""
        # PBFT's recovery starts from the last hard state, which an older copy lacks. It counts as a faulty member.
        can_recover = group.can_recover_log and not group.byzantine
        if can_recover and has_quorum_without(group.status().members, self._log.wal.identity.member):
            group.recover_log(damage)
        self._log.keep_hard_state(group, group.log_damage)
