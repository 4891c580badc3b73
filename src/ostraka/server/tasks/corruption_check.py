"""Compares the replicas of all keyspaces, to find damage that checksums don't detect, and bugs of the database.

The members' leader asks each group for a comparison, at an interval or after compactions. Its flags therefore also
cover groups that lie only on data nodes. A node can also compare its replicas when it starts, before it serves clients.

A node with a wrong replica marks its table as damaged, and stops. Its next start fills a new table from the log or from
the other replicas. Only one node does that at a time: see `database.cluster.repairs`. If a repair could lose data,
or no majority agrees, the alarm CORRUPT is raised, as in etcd.

Evidence: tests/server/tasks/test_corruption_check.py, tests/process/test_corruption.py.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.cluster import repairs
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import BeginRepair, CompareStates, Done, EndRepair, ReadStatus, SetAlarm, encode
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import SECOND, Duration, GroupId, Instant
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host_core import Problem
from ostraka.node.recovery.log_damage import has_quorum_without
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.process.config import CorruptionChecks
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.replica_comparison import ReplicaComparison, Verdict, propose_while

INITIAL_CHECK_TIMEOUT: Final[Duration] = 60 * SECOND
"""The time after which a node serves clients although its replicas could not be compared."""

PERMIT_TIMEOUT: Final[Duration] = 600 * SECOND
"""The time for which a node with a wrong replica waits for other nodes' repairs. Then it raises the alarm."""

_ADVICE: Final = "writes are refused until `etcdctl alarm disarm`: see docs/operate/disks.md"

log = logging.getLogger("ostraka.server")


class CorruptionCheck:
    """Schedules the comparisons of one node's replicas, and acts on their results."""

    def __init__(self, member: Member, times: CorruptionChecks, repair: Callable[[str], StorageError]) -> None:
        """`repair` marks the table as damaged, and returns the error to stop with."""
        self._member: Final = member
        self._host: Final = member.host
        self._times: Final = times
        self._repair: Final = repair
        self._comparisons: Final[dict[GroupId, ReplicaComparison]] = {}
        self._hashing: Final[set[ReplicaComparison]] = set()
        self._unchecked: Final[set[GroupId]] = set()  # The replicas for which `_on_checked` waits.
        self._on_checked: Callable[[], None] | None = None
        self._wrong: Final[set[GroupId]] = set()  # The replicas for which this node wants a repair.
        member.served.observe_replicas(self._add)

    def _add(self, keyspace: ServedKeyspace, group: Group) -> None:
        compacted, judged = partial(keyspace.compacted, group), partial(self._judged, keyspace)
        self._comparisons[group.id] = ReplicaComparison(self._host, group, compacted, self._hashing, judged)

    def start(self) -> None:
        """Start the regular checks. They stop when the host stops."""
        self._repeat(SECOND, self._forget_ended)
        self._repeat(SECOND, self._end_repair)
        if self._times.interval:
            self._repeat(self._times.interval, partial(self._request, False))
        if self._times.after_compaction:
            self._repeat(self._times.after_compaction, partial(self._request, True))

    def _repeat(self, interval: Duration, act: Callable[[], None]) -> None:
        def due() -> None:
            self._repeat(interval, act)
            act()

        self._host.clock.call_at(self._host.clock.now() + max(interval, SECOND), partial(self._host.attempt, due))

    def _request(self, after_compaction: bool) -> None:
        default = self._member.group
        if default.role == "leader" and self._member.served.default.can_compare():
            self._comparisons[default.id].request(after_compaction)
            for keyspace in self._member.served.all():
                keyspace.request_comparisons(after_compaction)

    def _forget_ended(self) -> None:
        for group in [each.group for each in self._comparisons.values() if not self._host.runs(each.group)]:
            del self._comparisons[group.id]
            self._passed(group)

    # The check at the start.

    def check_first(self, serve: Callable[[], None]) -> None:
        """Call `serve` after this node's replicas were compared, or at once if no comparison is possible."""
        host = self._host
        for group in [group for each in self._member.served.all() if each.can_compare() for group in each.replicas()]:
            if self._comparisons[group.id].is_possible:
                self._unchecked.add(group.id)
                self._ask(self._comparisons[group.id])
        self._on_checked = serve
        self._serve_if_checked()
        host.clock.call_at(host.clock.now() + INITIAL_CHECK_TIMEOUT, partial(host.attempt, self._give_up))

    def _ask(self, comparison: ReplicaComparison) -> None:
        comparison.group.propose(Request(encode(CompareStates())), lambda _reply, _error: self._await(comparison))

    def _await(self, comparison: ReplicaComparison) -> None:
        """Ask again whenever a comparison ends with too few hashes for a verdict."""

        def look() -> None:
            if comparison.group.id not in self._unchecked or not comparison.is_possible:
                return
            if comparison.is_under_way:
                self._await(comparison)
            elif comparison.is_replayed or comparison.silent_nodes():
                self._ask(comparison)

        self._host.clock.call_at(self._host.clock.now() + SECOND, partial(self._host.attempt, look))

    def _give_up(self) -> None:
        if self._unchecked:
            log.warning("the state could not be compared with those of the other replicas: clients are served anyway")
            self._unchecked.clear()
            self._serve_if_checked()

    def _serve_if_checked(self) -> None:
        if self._on_checked is not None and not self._unchecked:
            serve, self._on_checked = self._on_checked, None
            serve()

    # Results.

    def _passed(self, group: Group) -> None:
        self._host.report(f"corruption {group.id}", None)
        self._unchecked.discard(group.id)
        self._wrong.discard(group.id)
        self._serve_if_checked()

    def _judged(self, keyspace: ServedKeyspace, comparison: ReplicaComparison, verdict: Verdict) -> None:
        group = comparison.group
        state = f"the state of group {group.id} of the keyspace {keyspace.name}" if keyspace.name else "the state"
        if verdict is Verdict.RIGHT:
            self._passed(group)
        elif verdict is Verdict.NO_MAJORITY:
            self._raise_alarm(comparison, 0, f"{state} differs between its replicas, and no majority agrees")
        elif verdict is Verdict.NO_WITNESSES:
            reason = f"{state} differs from that of a majority, which may be copies of one damaged replica"
            self._raise_alarm(comparison, 0, reason)
        elif group.id not in self._wrong:
            self._wrong.add(group.id)
            others = f"{comparison.agreeing} other members"
            reason = f"{state} after log entry {comparison.index} differs from that of {others}"
            self._try_repair(comparison, reason, self._host.clock.now() + PERMIT_TIMEOUT, has_permit=False)

    # Repairs.

    def _try_repair(self, comparison: ReplicaComparison, reason: str, deadline: Instant, has_permit: bool) -> None:
        """Take the next step towards a repair: wait for another node's repair, ask for the permit, or stop."""
        host, default, group = self._host, self._member.group, comparison.group
        if group.id not in self._wrong:
            return

        def continue_after(delay: Duration, has_permit: bool) -> None:
            step = partial(self._try_repair, comparison, reason, deadline, has_permit)
            host.clock.call_at(host.clock.now() + delay, partial(host.attempt, step))

        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            is_given = reply == encode(Done())
            continue_after(0 if is_given else SECOND, is_given)

        taken, is_late = repairs.permit(default.table), host.clock.now() > deadline
        if taken is not None and taken.node != self._member.id and not (is_late or has_permit):
            advice = f"this node repairs its table after {host.timeline.name(taken.node)}, which must be started again"
            host.report(f"corruption {group.id}", Problem(reason, advice))
            continue_after(SECOND, False)
        elif not self._can_refill() or (is_late and not has_permit):
            self._wrong.discard(group.id)
            self._raise_alarm(comparison, self._member.id, f"{reason}, and a repair would endanger other data")
        elif has_permit or not default.query(ReadStatus()).knows(Feature.REPAIR_PERMITS):
            host.clock.call_soon(partial(host.attempt, lambda: host.fail(self._repair(reason))))
        else:
            default.propose(Request(encode(BeginRepair(self._member.id, host.dice.getrandbits(63)))), answered)

    def _end_repair(self) -> None:
        """Give this node's permit back once each of its replicas has caught up with its leader."""
        default = self._member.group
        taken = None if default.has_partial_entry else repairs.permit(default.table)
        if taken is None or taken.node != self._member.id or self._wrong:
            return
        behind = set(self._host.groups)

        def caught_up(group: GroupId, error: OstrakaError | None) -> None:
            if error is None:
                behind.remove(group)
            if not behind and not self._wrong and not self._host.stopped:
                default.propose(Request(encode(EndRepair(taken.node, taken.attempt))), lambda reply, error: None)

        for group in list(self._host.groups.values()):
            group.read_index(partial(caught_up, group.id))

    def _can_refill(self) -> bool:
        """True if the other nodes can do without this node's table, which all of its replicas share."""
        buckets = self._member.buckets.known().buckets
        return all(each.replicas > 1 for each in buckets) and all(
            map(self._others_can_elect, self._host.groups.values())
        )

    def _others_can_elect(self, group: Group) -> bool:
        """A replica without a link does not count, since it may never return."""
        members, phase2 = group.meta.members, group.engine.settings.phase2_quorum
        missing = {each for each in members.everyone() if group.ids.node_of(each) not in self._host.connected}
        missing.add(group.ids.own)
        could_choose = 0 < phase2 <= len(missing.intersection(members.voters))  # Then an election needs one of them.
        return not could_choose and has_quorum_without(members, *missing)

    def _raise_alarm(self, comparison: ReplicaComparison, node: int, reason: str) -> None:
        """A restart must not raise a cleared alarm again. The default group knows that only of its own comparisons."""
        default = self._member.group
        self._host.report(f"corruption {comparison.group.id}", Problem(reason, _ADVICE, outage=True))
        if comparison.group is default or not comparison.is_replayed:
            check = comparison.index if comparison.group is default else 0
            propose_while(self._host, default, SetAlarm(node, AlarmKind.CORRUPT, True, check), lambda: True)
