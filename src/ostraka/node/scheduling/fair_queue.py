"""The order in which callers get anything that is scarce.

Follows:  FQ-CoDel (RFC 8290 §4.2): a rotation of flows, which sparse flows overtake.
Departs:  accounts rotate, and the flows rotate within each. So more connections don't give a caller a larger part.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from ostraka.node.scheduling.accounts import Account, Flow

MAX_OVERTAKES: Final = 16  # Light items in a row, after which a heavy one comes first.

Item = TypeVar("Item")


class Rotation(Generic[Item]):
    """A queue for each flow. Accounts take turns, and so do the flows of an account."""

    def __init__(self) -> None:
        self.size = 0
        self.accounts: Final[dict[Account, dict[Flow, deque[Item]]]] = {}

    def add(self, flow: Flow, item: Item, in_front: bool = False) -> None:
        flows = self.accounts.setdefault(flow.account, {})
        if flow not in flows:
            flows[flow] = deque()
        if in_front:
            flows[flow].appendleft(item)
        else:
            flows[flow].append(item)
        self.size += 1

    def take(self, choose: Callable[[dict[Flow, deque[Item]]], Flow | None] | None = None) -> Item | None:
        """Remove the next item. `choose` gets an account's queues, and returns the first that may be served, if any."""
        for flows in self.accounts.values():
            flow = next(iter(flows)) if choose is None else choose(flows)
            if flow is not None:
                return self._take_from(flow)
        return None

    def take_all(self) -> list[Item]:
        """Remove all items. Adding them again restores their order."""
        items = [item for flows in self.accounts.values() for queue in flows.values() for item in queue]
        self.accounts.clear()
        self.size = 0
        return items

    def _take_from(self, flow: Flow) -> Item:
        flows = self.accounts.pop(flow.account)
        queue = flows.pop(flow)
        item = queue.popleft()
        self.size -= 1
        if queue:
            flows[flow] = queue
        if flows:
            self.accounts[flow.account] = flows
        return item


class FairQueue(Generic[Item]):
    """Two rotations. The light one comes first, but can't starve the heavy one."""

    def __init__(self) -> None:
        self.light: Final[Rotation[Item]] = Rotation()
        self.heavy: Final[Rotation[Item]] = Rotation()
        self._overtakes = 0

    @property
    def size(self) -> int:
        return self.light.size + self.heavy.size

    def add(self, flow: Flow, item: Item, is_light: bool) -> None:
        (self.light if is_light else self.heavy).add(flow, item)

    def take(self, choose: Callable[[dict[Flow, deque[Item]]], Flow | None] | None = None) -> Item | None:
        """Remove the next item: see `Rotation.take`."""
        if self._overtakes < MAX_OVERTAKES and (light := self.light.take(choose)) is not None:
            self._overtakes += 1
            return light
        self._overtakes = 0
        heavy = self.heavy.take(choose)
        return self.light.take(choose) if heavy is None else heavy
