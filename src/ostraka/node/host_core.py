"""The core of a host: the resources that all its parts share, and the rule that a failed disk stops them all."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.ranges.page_cache import PageMemory
from ostraka.errors import StorageError
from ostraka.model.ids import GroupId, NodeId, Rng
from ostraka.node.basics.backlog import Backlogs
from ostraka.node.basics.clock import Clock
from ostraka.node.basics.flush_policy import COMMIT_INTERVAL, FlushPolicy
from ostraka.node.basics.health import NodeHealth
from ostraka.node.basics.metrics import NodeMetrics
from ostraka.node.basics.state_location import DESCRIPTORS
from ostraka.node.basics.timeline import Timeline
from ostraka.node.driver import Driver
from ostraka.node.scheduling.accounts import Accounts
from ostraka.node.scheduling.apply_costs import ApplyCosts
from ostraka.node.scheduling.scheduler import Scheduler
from ostraka.storage.disk import Disk
from ostraka.storage.table.table import Store
from ostraka.transport.peers.network import Network


class Problem(NamedTuple):
    """A state that the operator should change, for `ostraka nodes` and `ostraka doctor`."""

    kind: FindingKind
    what: str
    advice: str
    outage: bool = False


class HostCore:
    """The base of `Host`. Its parts know only this class, so none of them depends on the whole."""

    def __init__(
        self,
        clock: Clock,
        disk: Disk,
        store: Store,
        network: Network,
        rng: Rng,
        addresses: Mapping[NodeId, str],
        metrics: NodeMetrics,
        flush_policy: FlushPolicy,
        largest_row: int,
        say: Callable[[str], None],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`Host` explains the arguments."""
        self.clock: Final = clock
        self.disk: Final = disk
        self.store: Final = store
        self.descriptors: Final = store.table(DESCRIPTORS)
        self.network: Final = network
        self.rng: Final = rng
        self.initial_addresses: Final = addresses
        self.metrics: Final = metrics
        self.flush_policy: Final = flush_policy
        self.largest_row: Final = largest_row
        self.say: Final = say
        self.timeline: Final = Timeline()
        self.health: Final = NodeHealth()
        self.accounts: Final = Accounts()
        self.scheduler: Final = Scheduler(clock, self.accounts)
        self.apply_costs: Final = ApplyCosts()
        self.backlogs: Final = Backlogs()
        # The bytes by which the groups' `live_size` may still grow.
        self.headroom: Callable[[], int | None] = lambda: None
        # The free bytes that retained segments may take. Negative: the disk is nearly full.
        self.free_disk_bytes: Callable[[], int] = lambda: sys.maxsize
        self.store_free: Callable[[], int] = lambda: sys.maxsize  # The free bytes of the table's volume.
        self.disk_margin = 0  # A volume with fewer free bytes is nearly full.
        self.row_cache_scale = 1.0  # The factor for the cached rows of the default group and of the buckets.
        self.page_memory: Final = PageMemory()  # For the cached lists of all groups.
        self.task_keys: Final[set[object]] = set()  # See `tasks.runner.spawn`.
        self.resting_tasks = 0  # See `tasks.runner.rest`.
        self.drivers: Final[dict[GroupId, Driver]] = {}  # The drivers of all groups, and that of the buckets.
        self.connected: Final[set[NodeId]] = set()  # The peers to which there is a link.
        self.problems: Final[dict[str, Problem]] = {}  # By the keys of `report`.
        # The reason why sharded keyspaces and buckets are not served: see `handshake.foreign_nodes`.
        self.suspension = ""
        self.suspends_all = False  # True if that also holds for the default keyspace.
        self.peers_may_lie = False  # True once a group with PBFT is open.
        self.started = self.stopped = False
        self.failed: StorageError | None = None
        self._on_failure: Final = on_failure

    def runs(self, driver: Driver) -> bool:
        """False once this replica was deleted, also if the node has a new one of the same group."""
        return self.drivers.get(driver.id) is driver

    def report(self, key: str, problem: Problem | None) -> None:
        """Show a problem to the operator, in place of the last one with this key. None: there is none any more."""
        if problem is None:
            self.problems.pop(key, None)
        elif problem != self.problems.get(key):
            self.problems[key] = problem
            self.say(f"{problem.what}: {problem.advice}")

    def suspend(self, problem: Problem | None, is_total: bool) -> None:
        """Refuse calls because of this problem. None: serve them again."""
        if self.suspension and problem is None:
            self.say("no other lineage puts this node's data in doubt any more: it serves again")
        self.suspension = "" if problem is None else f"{problem.what}: {problem.advice}"
        self.suspends_all = is_total
        self.report("suspension", problem)

    def attempt(self, act: Callable[[], object]) -> None:
        """Call `act` unless the host has stopped. A failure of the disk stops this node."""
        if self.stopped:
            return
        try:
            act()
        except StorageError as failure:
            self.fail(failure)

    def unless_stalled(self, act: Callable[[], None]) -> None:
        """Call `act`, which leads to more writes, once the store has space for them; see `Store.stalled`."""
        if not self.stopped and self.store.stalled():
            self.clock.call_at(self.clock.now() + COMMIT_INTERVAL, partial(self.unless_stalled, act))
        else:
            self.attempt(act)

    def fail(self, failure: StorageError) -> None:
        """Stop all replicas, because the disk failed or the member was removed. The process should end, too."""
        if self.failed is not None:
            return
        self.failed = failure
        self.stopped = True
        for driver in self.drivers.values():
            driver.end(failure)
        self._on_failure(failure)
