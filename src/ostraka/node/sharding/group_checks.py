"""The checks of a keyspace's data groups on one node: steps wait until their group was compared with the ledger.

A disk goes back to an older copy only while its process is down. So a result stays valid until this node restarts, or
meets a new process of the ledger. A data group's new processes check it themselves before they serve other nodes.

A tear is not stored, and its check is repeated. So the keyspace serves again once its nodes have the right disks.

Evidence: tests/node/remote/test_torn_keyspaces.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import Keyspace
from ostraka.database.features import Feature
from ostraka.errors import NotLeader, OstrakaError, Refused
from ostraka.model.ids import MILLISECOND, Duration, GroupId, NodeId
from ostraka.node.group_parts.waiting_reads import Ready
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Wait, Waits
from ostraka.sharding.steps import Work
from ostraka.sharding.torn_keyspaces import Tear, find_tear

RETRY_PAUSE: Final[Duration] = 250 * MILLISECOND
"""The pause before a check is repeated that got no response, or has found a tear."""

WAY_OUT: Final = (
    "stop the nodes, and give them their newest disks again; if those are lost, save the keyspace with "
    "`ostraka recover --save-keyspaces`, delete it with --force, and restore it (see docs/reference/copied-disks.md)"
)

Run = Callable[[Work[Tear | None], Callable[[Tear | None, OstrakaError | None], None]], None]


class GroupChecks:
    """The results for one keyspace, and the steps that wait for them."""

    def __init__(self, host: Host, keyspace: Keyspace, version: Callable[[], int], run: Run) -> None:
        """`version`: the cluster's command version. `run` runs a work of the keyspace."""
        self.passed: Final = {keyspace.ledger}  # The groups that get steps.
        self.torn_groups: Final[dict[GroupId, Tear]] = {}  # The groups that differ from the ledger.
        self.deleted: frozenset[GroupId] = frozenset()  # They will never answer.
        self._has_ended = False
        self._host: Final = host
        self._keyspace: Final = keyspace
        self._version: Final = version
        self._run: Final = run
        self._tasks: Final[dict[GroupId, Task]] = {}  # Each repeats the check of its group until that passes.
        self._waiting: Final[dict[GroupId, list[Ready]]] = {}
        self._outdated: Final[set[GroupId]] = set()  # Their running checks may have asked an earlier process.
        self._skipped: Final[set[GroupId]] = set()  # They have passed because some nodes don't know the queries.
        self._incarnations: Final[dict[NodeId, int]] = {}  # The last process of each of the ledger's nodes.

    def end(self) -> None:
        """Check and report no more, since the keyspace was deleted."""
        self._has_ended = True
        self._report()

    def _report(self) -> None:
        is_torn = self.torn_groups and not self._has_ended
        problem = Problem(FindingKind.HISTORY, self._description(), WAY_OUT, outage=True) if is_torn else None
        self._host.report(f"tear {self._keyspace.number}", problem)

    def _description(self) -> str:
        group = min(self.torn_groups)
        return (
            f"the keyspace {self._keyspace.name} is torn, and is not served: its group {group} "
            f"{self.torn_groups[group].value}, so some disks are older copies"
        )

    def refusal(self) -> Refused:
        """The error for requests while the keyspace is torn."""
        return Refused(f"{self._description()}: {WAY_OUT}")

    def wait(self, group: GroupId, ready: Ready) -> None:
        """Call `ready` when a group that has not passed was checked. It gets NotExecuted unless it has passed then."""
        if group in self.torn_groups:
            ready(self.refusal())
            return
        self._waiting.setdefault(group, []).append(ready)
        self.begin(group)
        if not self._tasks[group].is_running:
            self._tasks[group].start()

    def begin(self, group: GroupId) -> None:
        """Check a group in the background, until it has passed."""
        if group not in self.passed and group not in self._tasks:
            self._tasks[group] = Task(self._host, partial(self._check, group), retry=RETRY_PAUSE)
            self._tasks[group].wake()

    def doubt(self, group: GroupId) -> None:
        """Check a data group again before its next step."""
        if group != self._keyspace.ledger:
            self.passed.discard(group)
            self.begin(group)

    def note_ledger(self, node: NodeId, incarnation: int) -> None:
        """Note the process that answers for the ledger. A new one may have an older disk."""
        if self._incarnations.get(node) != incarnation:
            self._incarnations[node] = incarnation
            self._outdated.update(self._tasks)
            for group in sorted(self.passed):
                self.doubt(group)

    def note_version(self) -> None:
        """Make up for the skipped checks once the cluster is upgraded."""
        if self._skipped and Feature.TEAR_CHECKS.is_in(self._version()):
            for group in sorted(self._skipped):
                self.doubt(group)
            self._skipped.clear()

    def _check(self, group: GroupId) -> Waits[None]:
        refusal: OstrakaError | None
        try:
            self._record(group, (yield from self._find_tear(group)))
            refusal = self.refusal() if group in self.torn_groups else None
        except OstrakaError as error:
            refusal = NotLeader(f"the group {group} could not be compared with its ledger: {error}")
        if refusal is None or self._has_ended or group in self.deleted:
            self._tasks.pop(group).stop()
        for ready in self._waiting.pop(group, []):
            ready(refusal)
        if refusal is not None:
            raise refusal

    def _find_tear(self, group: GroupId) -> Waits[Tear | None]:
        while Feature.TEAR_CHECKS.is_in(self._version()):
            self._outdated.discard(group)
            tear: Tear | None = yield Wait(partial(self._run, find_tear(self._keyspace.ledger, group)))
            if group not in self._outdated:
                return tear
        self._skipped.add(group)
        return None

    def _record(self, group: GroupId, tear: Tear | None) -> None:
        was_torn = bool(self.torn_groups)
        if tear is None:
            self.torn_groups.pop(group, None)
            self.passed.add(group)
        else:
            self.torn_groups[group] = tear
        self._report()
        if was_torn and not self.torn_groups:
            self._host.say(f"the groups of the keyspace {self._keyspace.name} agree again, so it is served")
