"""Outlier detection: a node measures its delays, compares them with those of its peers, and acts on the result.

Follows:  Huang et al., "Gray Failure" (HotOS '17): a node is judged by its delays, and not by whether it answers.
Evidence: tests/simulation/faults/test_sustained_faults.py. Reasons: docs/decisions/0061.

A node whose delay lasts asks its peers whether they are much faster. It is degraded only if its groups have quorums of
such peers. Their regular reports would not do: when all disks hang at once, each peer's last report still looks well.
The safety of the data depends on none of this.

A node reports its delay to others before it acts on that delay, and keeps reporting it for longer. So if all nodes have
the same fault, none counts as degraded, even while the fault begins or ends. Each node tracks the quarantine of every
other: a paused node can't report, and it would claim its leadership back before it has measured its pause.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model import events
from ostraka.model.ids import SECOND, Duration, GroupId, Instant, NodeId
from ostraka.node.basics.health import Condition, DiskSpace
from ostraka.node.basics.metrics import Histogram
from ostraka.node.group import Group
from ostraka.server.basics.records import Answer, Question, Report
from ostraka.server.monitoring.delays import BUSY_SHARE, DEGRADED_FACTOR, Delays, Reading
from ostraka.server.monitoring.peers import Peers
from ostraka.server.monitoring.status import own_health
from ostraka.server.rpc.member import Member

# These times are in election timeouts, but at least in seconds.
STALL_TIME: Final = 2.0  # A degraded node is stalled once a write to its log has taken this long.
RECOVERED_TIME: Final = 0.5  # A write that takes less ends the stall.
SYNC_MEMORY: Final = 0.5  # A finished sync stands for the disk for this time, unless another one follows.
STALL_MEMORY: Final = 10  # The same in a stalled node. Without any sync, it becomes healthy before that.
NEEDED_DISK_TIME: Final = 5  # The longest write that a leader waits for because too few voters are connected.
QUESTION_INTERVAL: Final = 0.25
TRANSFER_RETRY: Final = 3  # The pause after a failed leadership transfer. Requests wait during each transfer.
CUT_OFF_TIME: Final = 2  # A member that knows no leader of the default group for this long may have been removed.

KEPT_QUESTIONS: Final = 8
"""Number of the last questions whose answers count.

A time would not do, since it also passes while this process is paused.
"""

_EVENTS: Final = {
    Condition.HEALTHY: "{} is no longer much slower than the other nodes",
    Condition.FULL_DISK: "{} gives up its leaderships: its disk is full, and the other nodes go on",
    Condition.SLOW_DISK: "{} gives up its leaderships: its disk is much slower than those of the other nodes",
    Condition.SLOW_PROCESS: "{} gives up its leaderships: its process waits much longer than the other nodes",
    Condition.STALLED: "{} refuses calls: its disk has stalled",
}


class HealthCheck:
    """Measures the node's health, and sets `Host.health`."""

    def __init__(
        self, member: Member, peers: Peers, timeout: Duration, cpu_seconds: Callable[[], float], lateness: Histogram
    ) -> None:
        """`timeout`: the election timeout. `lateness` gets the delays of the event loop."""
        self._member: Final = member
        self._host: Final = member.host
        self._health: Final = member.host.health
        self._peers: Final = peers
        self.unit: Final = max(timeout, SECOND)
        self._cpu_seconds: Final = cpu_seconds
        self._lateness: Final = lateness
        self._delays: Final = Delays(self.unit)
        self._cpu = 0.0
        self._ticked_at = self._ask_at = member.host.clock.now()
        self._due: Instant | None = None  # The time of the next tick.
        self._asked: Final[deque[Instant]] = deque(maxlen=KEPT_QUESTIONS)
        self._answers: dict[NodeId, Answer] = {}
        self._transfer_at: Final[dict[GroupId, Instant]] = {}  # The earliest time of the next attempt.
        self._had_leader_at = self._ticked_at  # The last tick at which the default group had a leader.
        self._is_cut_off = False
        peers.on_report.append(self._received)

    def tick(self, now: Instant, next_due: Instant) -> None:
        """Measure, decide and act. A timer calls this about ten times a second."""
        self._measure(now, next_due)
        if self._delays.is_suspect():
            self._compare(now)
        else:
            self._asked.clear()
            self._answers.clear()
            self._enter(self._condition_by_space())
        if self._health.condition is Condition.FULL_DISK:
            self._give_up_leaderships(now, self._with_space())
        for peer in self._peers.paused():
            self._health.avoid(peer, now)
        self._yield_if_cut_off(now)
        if self._health.avoided:
            self._health.end_quarantines(now)
            self._tell_groups()

    def _compare(self, now: Instant) -> None:
        """Assess this node, whose delay lasts, by the responses of its peers."""
        disk, process = self._delays.of_disk(), self._delays.of_process()
        if now >= self._ask_at:
            self._ask(now, max(disk, process))
        self._answers = {peer: response for peer, response in self._answers.items() if response.asked_at in self._asked}
        self._enter(self._diagnose(now, disk > process))
        if self._health.condition not in (Condition.HEALTHY, Condition.FULL_DISK):
            self._give_up_leaderships(now, self._faster())
        elif disk:
            self._wait_for_disk()

    def _measure(self, now: Instant, next_due: Instant) -> None:
        cpu, self._cpu = self._cpu, self._cpu_seconds()
        if self._due is not None:
            lasted, late = now - self._ticked_at, max(now - self._due, 0)
            is_busy = (self._cpu - cpu) * SECOND > BUSY_SHARE * lasted
            disk = self._host.log.delay(now, int(SYNC_MEMORY * self.unit))
            self._delays.add(Reading(now, lasted, late, is_busy, disk))
            self._lateness.observe(late / SECOND)
        self._ticked_at, self._due = now, next_due

    # The peers' view.

    def _ask(self, now: Instant, delay: Duration) -> None:
        self._ask_at = now + int(QUESTION_INTERVAL * self.unit)
        self._asked.append(now)
        voters = {node for group in self._host.groups.values() for node in group.status().members.voters}
        self._peers.send_to(voters, Report(question=Question(now, delay)))

    def _received(self, peer: NodeId, report: Report) -> None:
        now = self._host.clock.now()
        if report.question is not None and self._due is not None:
            # This process may have been paused together with the one that asks, and have had no tick since.
            is_faster = DEGRADED_FACTOR * max(self._delays.admitted(), now - self._due) < report.question.delay
            self._peers.send_to({peer}, Report(answer=Answer(report.question.asked_at, is_faster)))
        if report.answer is not None and report.answer.asked_at in self._asked:
            self._answers[peer] = max(report.answer, self._answers.get(peer, report.answer))
        if report.health is not None and report.health.condition != Condition.HEALTHY:
            self._health.avoid(peer, now)
            self._tell_groups()  # At once: its leaderships follow this report, and must not be given back.

    def _faster(self) -> list[NodeId]:
        return sorted([peer for peer, response in self._answers.items() if response.is_faster])

    def _with_space(self) -> list[NodeId]:
        records = self._member.records.of.items()
        return [peer for peer, record in records if record.health and record.health.disk_space == DiskSpace.AMPLE]

    def _condition_by_space(self) -> Condition:
        return Condition.FULL_DISK if self._health.is_full_and_dispensable else Condition.HEALTHY

    def is_dispensable(self, peers: Collection[NodeId]) -> bool:
        """True if most groups of this node have quorums among these peers."""
        groups = self._host.groups.values()
        return bool(peers) and 2 * sum(bool(_quorum_among(group, peers)) for group in groups) > len(groups)

    def _diagnose(self, now: Instant, is_disk: bool) -> Condition:
        if not self.is_dispensable(self._faster()):
            return self._condition_by_space()
        if not is_disk:
            return Condition.SLOW_PROCESS
        # Only a quick write ends a stall. If any write did, a steadily slow disk would flap at each sync.
        limit, memory = (RECOVERED_TIME, STALL_MEMORY) if self._health.is_stalled else (STALL_TIME, 0)
        is_stalled = self._host.log.delay(now, memory * self.unit) >= limit * self.unit
        return Condition.STALLED if is_stalled else Condition.SLOW_DISK

    # Actions.

    def stall(self) -> None:
        """Note a stall that has blocked the event loop, and has just ended. The next tick decides anew."""
        self._enter(Condition.STALLED)

    def _enter(self, condition: Condition) -> None:
        health, timeline = self._health, self._host.timeline
        if condition is not health.condition:
            was_full = health.condition is Condition.FULL_DISK and condition is Condition.HEALTHY
            health.enter(condition)
            text = ("{} may lead again" if was_full else _EVENTS[condition]).format(timeline.name(self._member.id))
            timeline.record("health", text, condition is not Condition.HEALTHY)
            self._peers.send(Report(own_health(self._member)))

    def _give_up_leaderships(self, now: Instant, successors: list[NodeId]) -> None:
        """Avoid this node, and transfer its leaderships to these nodes.

        PBFT can't: its backups replace a primary that they avoid.
        """
        self._health.avoid(self._member.id, now)
        for group in self._host.groups.values():
            if group.role == "leader" and group.can_transfer_leadership:
                self._transfer(group, _quorum_among(group, successors), now)

    def _yield_if_cut_off(self, now: Instant) -> None:
        """Give up the leaderships of placed groups while only other nodes reach the default group.

        A group's leader must read the catalog to move a replica. A removed member can't, so it would keep its own
        replica from moving away. Usually, it learns of its removal only after that move.
        """
        if self._member.group.leader:
            self._had_leader_at = now
        directory = self._host.links.directory
        is_overdue = now >= self._had_leader_at + CUT_OFF_TIME * self.unit
        successors = self._peers.with_leader() if is_overdue and self._member.id not in directory.data_nodes else set()
        if not successors and not self._is_cut_off:
            return
        self._is_cut_off = bool(successors)
        for number in sorted(self._member.keyspaces.placer.placements.groups.keys() & self._host.groups.keys()):
            group = self._host.groups[number]
            group.priority.suspend(self._is_cut_off)  # Otherwise the next leader would give the leadership back.
            if group.role == "leader":
                self._transfer(group, [voter for voter in group.status().members.voters if voter in successors], now)

    def _transfer(self, group: Group, voters: list[NodeId], now: Instant) -> None:
        """Transfer a leadership to one of these voters, if possible to one that is not in quarantine."""
        targets = [voter for voter in voters if voter not in self._health.avoided] or voters
        if targets and now >= self._transfer_at.get(group.id, now):
            self._transfer_at[group.id] = now + TRANSFER_RETRY * self.unit
            group.transfer_leadership(targets[0], partial(self._transferred, group.id), tuple(targets[1:]))

    def _transferred(self, group: GroupId, error: OstrakaError | None) -> None:
        if error is None:
            self._transfer_at.pop(group, None)

    def _wait_for_disk(self) -> None:
        """Keep a leader from stepping down for its disk (`disk_stall`) while no other voter could do better.

        Voters without a connection may still reach each other. So their absence keeps no leader whose disk hangs.
        """
        is_working = self._host.log.delay(self._host.clock.now()) < NEEDED_DISK_TIME * self.unit
        for group in self._host.groups.values():
            if group.role == "leader" and not group.byzantine:
                responses = [self._answers[voter] for voter in group.status().members.voters if voter in self._answers]
                is_needed = is_working and not _quorum_among(group, self._host.connected)
                if is_needed or (responses and not any(response.is_faster for response in responses)):
                    group.add_event(events.Saved(group.saved))

    def _tell_groups(self) -> None:
        for group in self._host.groups.values():
            group.priority.avoid(self._health.avoided)


def _quorum_among(group: Group, peers: Collection[NodeId]) -> list[NodeId]:
    """The group's voters among these peers, if they are a quorum; otherwise none."""
    voters = group.status().members.voters
    among = [voter for voter in voters if voter in peers]
    return among if group.quorum(voters)({*among}) else []
