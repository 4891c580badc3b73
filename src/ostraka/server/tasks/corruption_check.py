"""Compares the replicas of all keyspaces, to find damage that checksums don't detect, and bugs of the database.

The members' leader asks each group for a comparison, at an interval or after compactions. Its flags therefore also
cover groups that lie only on data nodes. A node can also compare its replicas when it starts, before it serves clients.

A node with a wrong replica marks its table as damaged, and stops. Its next start fills a new table from the log or from
the other replicas. Only one node does that at a time: see `database.cluster.repairs`. If a repair could lose data,
or no majority agrees, the alarm CORRUPT is raised, as in etcd.

Evidence: tests/server/tasks/test_corruption_check.py, tests/clusters/test_corruption.py.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.cluster import repairs
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import BeginRepair, CompareStates, Done, EndRepair, SetAlarm, encode
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import SECOND, Duration, GroupId
from ostraka.model.timeouts import extra_election_time
from ostraka.node.group import Group
from ostraka.node.host_core import Problem
from ostraka.node.log_damage import has_quorum_without
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal
from ostraka.server.basics.config import CorruptionChecks
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.replica_comparison import ReplicaComparison, Verdict
from ostraka.text import escaping_logger

INITIAL_CHECK_TIMEOUT: Final[Duration] = 60 * SECOND
"""The time after which a node serves clients although its replicas could not be compared."""

INITIAL_CHECK_INTERVAL: Final[Duration] = SECOND // 50

PERMIT_TIMEOUT: Final[Duration] = 600 * SECOND
"""The time for which a node with a wrong replica waits for other nodes' repairs. Then it raises the alarm."""

_ADVICE: Final = "writes are refused until `ostraka alarm disarm`: see docs/reference/damaged-data.md"

log = escaping_logger("ostraka.server")


class CorruptionCheck:
    """Schedules the comparisons of one node's replicas, and acts on their results."""

    def __init__(self, member: Member, times: CorruptionChecks, repair: Callable[[str], StorageError]) -> None:
        """`repair` marks the table as damaged, and returns the error to stop with."""
        self._member: Final = member
        self._host: Final = member.host
        self._times: Final = times
        self._repair: Final = repair
        self._comparisons: Final[dict[GroupId, ReplicaComparison]] = {}
        self._unchecked: Final[set[GroupId]] = set()  # The replicas for which `check_first` waits.
        self._wrong: Final[set[GroupId]] = set()  # The replicas for which this node wants a repair.
        member.served.observe_replicas(self._add)

    def _add(self, keyspace: ServedKeyspace, group: Group) -> None:
        compacted, on_verdict = partial(keyspace.compacted, group), partial(self._on_verdict, keyspace)
        self._comparisons[group.id] = ReplicaComparison(self._host, group, compacted, on_verdict)

    def start(self) -> None:
        """Start the regular checks. They stop when the host stops."""
        for interval, work in (
            (SECOND, self._forget_ended),
            (SECOND, self._end_repair),
            (self._times.interval, partial(self._request, False)),
            (self._times.after_compaction, partial(self._request, True)),
        ):
            if interval:
                Task(self._host, work, every=max(interval, SECOND)).start(max(interval, SECOND))

    def _request(self, after_compaction: bool) -> None:
        default = self._member.group
        if default.role == "leader" and self._member.served.default.can_compare():
            self._comparisons[default.id].request(after_compaction)
            for keyspace in self._member.served.all():
                keyspace.request_comparisons(after_compaction)

    def _forget_ended(self) -> None:
        for group in [
            comparison.group for comparison in self._comparisons.values() if not self._host.runs(comparison.group)
        ]:
            del self._comparisons[group.id]
            self._passed(group)

    # The check at the start.

    def check_first(self) -> Waits[None]:
        """Wait until this node's replicas were compared, as far as that is possible."""
        clock = self._host.clock
        deadline = clock.now() + INITIAL_CHECK_TIMEOUT + extra_election_time(self._member.group.engine.settings)
        for group in [
            group for keyspace in self._member.served.all() if keyspace.can_compare() for group in keyspace.replicas()
        ]:
            if self._comparisons[group.id].is_possible:
                self._unchecked.add(group.id)
                spawn(self._host, self._ask(self._comparisons[group.id]))
        while self._unchecked and clock.now() < deadline:
            yield Pause(INITIAL_CHECK_INTERVAL)
        if self._unchecked:
            log.warning("the state could not be compared with those of the other replicas: clients are served anyway")
            self._unchecked.clear()

    def _ask(self, comparison: ReplicaComparison) -> Waits[None]:
        """Ask for a comparison, and again whenever one ends with too few hashes for a verdict."""
        is_needed = True
        while comparison.group.id in self._unchecked and comparison.is_possible:
            if is_needed:
                with suppress(OstrakaError):
                    yield proposal(comparison.group, CompareStates())
            yield Pause(SECOND)
            is_needed = not comparison.is_under_way and (comparison.is_replayed or bool(comparison.silent_nodes()))

    # Results.

    def _passed(self, group: Group) -> None:
        self._host.report(f"corruption {group.id}", None)
        self._unchecked.discard(group.id)
        self._wrong.discard(group.id)

    def _on_verdict(self, keyspace: ServedKeyspace, comparison: ReplicaComparison, verdict: Verdict) -> None:
        group = comparison.group
        state = f"the state of group {group.id} of the keyspace {keyspace.name}" if keyspace.name else "the state"
        if verdict is Verdict.RIGHT:
            self._passed(group)
        elif verdict is Verdict.UNDECIDED:
            self._report_undecided(group, state)
        elif verdict is Verdict.NO_MAJORITY:
            self._raise_alarm(comparison, 0, f"{state} differs between its replicas, and no majority agrees")
        elif verdict is Verdict.UNCONFIRMED:
            reason = f"{state} differs from that of a majority, which may be copies of one damaged replica"
            self._raise_alarm(comparison, 0, reason)
        elif group.id not in self._wrong:
            self._wrong.add(group.id)
            others = f"{comparison.agreeing} other members"
            reason = f"{state} after log entry {comparison.index} differs from that of {others}"
            spawn(self._host, self._seek_repair(comparison, reason))

    def _report_undecided(self, group: Group, state: str) -> None:
        """Tell the operator at once that replicas differ, since the missing hashes may never come.

        The report raises no alarm, because an alarm blocks writes until the operator disarms it. A node that has not
        answered may just be restarting, or repairing its own table. Once its hash arrives, the wrong replica can be
        repaired without an outage.
        """
        key = f"corruption {group.id}"
        if key not in self._host.problems:  # Keep the report of an earlier verdict, which is more specific.
            what = f"{state} differs between its replicas, and too few have answered to tell which one is wrong"
            self._host.report(
                key,
                Problem(FindingKind.CORRUPTION, what, "reads may be wrong, so start or replace any node that is down"),
            )

    # Repairs.

    def _seek_repair(self, comparison: ReplicaComparison, reason: str) -> Waits[None]:
        """Wait for other nodes' repairs, ask for the permit, and stop this node."""
        host, default, group, own = self._host, self._member.group, comparison.group, self._member.id
        deadline, has_permit = host.clock.now() + PERMIT_TIMEOUT, False
        while group.id in self._wrong:
            taken, is_late = repairs.permit(default.table), host.clock.now() > deadline
            if taken is not None and taken.node != own and not (is_late or has_permit):
                other = host.timeline.name(taken.node)
                advice = f"this node repairs its table after {other}, which must be started again"
                host.report(f"corruption {group.id}", Problem(FindingKind.CORRUPTION, reason, advice))
            elif not self._can_refill() or (is_late and not has_permit):
                self._wrong.discard(group.id)
                self._raise_alarm(comparison, own, f"{reason}, and a repair would endanger other data")
                return
            elif has_permit or not default.supports(Feature.REPAIR_PERMITS):
                yield Pause(0)  # Not while an entry is applied.
                raise self._repair(reason)
            else:
                with suppress(OstrakaError):
                    has_permit = (yield proposal(default, BeginRepair(own, host.rng.getrandbits(63)))) == encode(Done())
            yield Pause(0 if has_permit else SECOND)

    def _end_repair(self) -> Waits[None]:
        """Give this node's permit back once each of its replicas has caught up with its leader."""
        default = self._member.group
        taken = None if default.has_partial_entry else repairs.permit(default.table)
        if taken is not None and taken.node == self._member.id and not self._wrong:
            for group in filter(self._host.runs, list(self._host.groups.values())):
                yield Wait(group.read_index)
            if not self._wrong:
                yield proposal(default, EndRepair(taken.node, taken.attempt))

    def _can_refill(self) -> bool:
        """True if the other nodes can do without this node's table, which all of its replicas share."""
        buckets, driver = self._member.buckets.known().buckets, self._member.buckets.driver
        if driver is not None and driver.replica.durable_hints.counts:
            return False
        return all(min(bucket.replicas, (bucket.earlier or bucket).replicas) > 1 for bucket in buckets) and all(
            map(self._others_can_elect, self._host.groups.values())
        )

    def _others_can_elect(self, group: Group) -> bool:
        """A replica without a link does not count, since it may never return."""
        members, phase2 = group.meta.members, group.engine.settings.phase2_quorum
        missing = {replica for replica in members.everyone() if group.ids.node_of(replica) not in self._host.connected}
        missing.add(group.ids.own)
        could_choose = 0 < phase2 <= len(missing.intersection(members.voters))  # Then an election needs one of them.
        return not could_choose and has_quorum_without(members, *missing)

    def _raise_alarm(self, comparison: ReplicaComparison, node: int, reason: str) -> None:
        """A restart must not raise a cleared alarm again. The default group knows that only of its own comparisons."""
        default = self._member.group
        self._host.report(
            f"corruption {comparison.group.id}", Problem(FindingKind.CORRUPTION, reason, _ADVICE, outage=True)
        )
        if comparison.group is default or not comparison.is_replayed:
            check = comparison.index if comparison.group is default else 0
            alarm = SetAlarm(node, AlarmKind.CORRUPT, True, check)
            Task(self._host, partial(proposal, default, alarm), retry=SECOND).start()
