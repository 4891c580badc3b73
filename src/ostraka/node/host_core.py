"""The core of a host: the resources that all its parts share, and the rule that a failed disk stops them all."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from ostraka.errors import StorageError
from ostraka.model.ids import Dice, GroupId, NodeId
from ostraka.node.clock import Clock
from ostraka.node.driver import Driver
from ostraka.node.flush_policy import COMMIT_INTERVAL, FlushPolicy
from ostraka.node.metrics import NodeMetrics
from ostraka.node.snapshots.state_location import DESCRIPTORS
from ostraka.node.timeline import Timeline
from ostraka.storage.disk import Disk
from ostraka.storage.table.table import Store
from ostraka.transport.network import Network


class HostCore:
    """The base of `Host`. Its parts know only this class, so none of them depends on the whole."""

    def __init__(
        self,
        clock: Clock,
        disk: Disk,
        store: Store,
        network: Network,
        dice: Dice,
        addresses: Mapping[NodeId, str],
        metrics: NodeMetrics,
        upkeep: FlushPolicy,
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
        self.dice: Final = dice
        self.initial_addresses: Final = addresses
        self.metrics: Final = metrics
        self.upkeep: Final = upkeep
        self.largest_row: Final = largest_row
        self.say: Final = say
        self.timeline: Final = Timeline()
        self.drivers: Final[dict[GroupId, Driver]] = {}  # The drivers of all groups, and that of the buckets.
        self.connected: Final[set[NodeId]] = set()  # The peers to which there is a link.
        self.started = self.stopped = False
        self.failed: StorageError | None = None
        self._on_failure: Final = on_failure

    def runs(self, driver: Driver) -> bool:
        """False once this replica was deleted, also if the node has a new one of the same group."""
        return self.drivers.get(driver.id) is driver

    def attempt(self, act: Callable[[], None]) -> None:
        """Call `act` unless the host has stopped. A failure of the disk stops this node."""
        if self.stopped:
            return
        try:
            act()
        except StorageError as failure:
            self.fail(failure)

    def unless_stalled(self, act: Callable[[], None]) -> None:
        """Call `act`, which leads to more writes, once the store has room for them; see `Store.stalled`."""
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
