"""Fair queuing of all waiting work: what has used the least goes next, by caller, then by connection, then by lane.

A *lane* has a connection's calls of similar length, in the order of their arrival. So a short call overtakes long ones,
but many short calls can't starve a long one.

Follows:  hierarchical start-time fair queuing (Goyal, Vin and Cheng, SIGCOMM '96).
Departs:  serving a newcomer also advances the virtual time. Otherwise a stream of new connections would stop it.
Evidence: tests/node/test_scheduling.py.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from heapq import heappop, heappush, heapreplace
from typing import Any, Final, Generic, TypeVar

from ostraka.node.scheduling.accounts import Flow

MAX_EMPTY_BRANCHES: Final = 100  # Bounds the memory of a queue whose items leave without being served.

Item = TypeVar("Item")


class _Branch:
    """The whole queue, or the part of a caller, of a connection, or of a lane. Only a lane has `items`."""

    def __init__(self, key: object, used: float) -> None:
        self.key: Final = key
        self.used = used  # In its parent's virtual time.
        self.is_new = True
        self.size = 0  # The number of items in it and below it.
        self.items: Final[OrderedDict[Any, None]] = OrderedDict()
        self.children: Final[dict[object, _Branch]] = {}
        self._virtual_time = 0.0  # New children begin here, so nobody saves up a claim while it is idle.
        self._heap: Final[list[tuple[float, bool, int, _Branch]]] = []
        self._entries = 0

    def child(self, key: object) -> _Branch:
        child = self.children.get(key)
        if child is None:
            if len(self.children) > 2 * self.size + MAX_EMPTY_BRANCHES:
                self._drop_empty_children()
            child = self.children[key] = _Branch(key, self._virtual_time)
            heappush(self._heap, self._entry(child))
        return child

    def _drop_empty_children(self) -> None:
        entries = sorted(self._heap)
        self._heap.clear()
        for entry in entries:
            child = entry[3]
            if child.size:
                self._heap.append(entry)
            else:
                del self.children[child.key]

    def charge(self, child: _Branch, amount: int) -> None:
        self._virtual_time = max(self._virtual_time, child.used)
        if child.is_new:
            child.is_new = False
            contenders = min(len(self.children), self.size)
            self._virtual_time += amount / (contenders + 1)
        child.used += amount

    def first(self, is_ready: Callable[[Any], bool] | None) -> Any:
        if self.items:
            item = next(iter(self.items))
            return item if is_ready is None or is_ready(item) else None
        heap = self._heap
        chosen: Any = None
        skipped: list[_Branch] = []
        while heap and chosen is None:
            used, _, _, child = heap[0]
            if used != child.used:
                heapreplace(heap, self._entry(child))
            elif not child.size:
                # An empty child stays until its turn. If it left at once, it could return without its charges.
                heappop(heap)
                del self.children[child.key]
            else:
                chosen = child.first(is_ready)
                if chosen is None:
                    heappop(heap)
                    skipped.append(child)
        for child in skipped:
            child.used = max(child.used, self._virtual_time)
            heappush(heap, self._entry(child))
        return chosen

    def _entry(self, child: _Branch) -> tuple[float, bool, int, _Branch]:
        self._entries += 1
        return child.used, not child.is_new, self._entries, child


class FairQueue(Generic[Item]):
    """Distinct items that wait for one resource. Serve one with `first`, `take` and `charge`."""

    def __init__(self) -> None:
        self._root: Final = _Branch(None, 0.0)
        self._paths: Final[dict[Item, list[_Branch]]] = {}
        self._taken: list[_Branch] = []

    @property
    def size(self) -> int:
        return self._root.size

    def items(self) -> list[Item]:
        return list(self._paths)

    def newest_first(self) -> Iterator[Item]:
        return reversed(self._paths)

    def add(self, flow: Flow, lane: int, item: Item) -> None:
        caller = self._root.child(flow.account)
        connection = caller.child(flow)
        path = self._paths[item] = [self._root, caller, connection, connection.child(lane)]
        path[-1].items[item] = None
        for branch in path:
            branch.size += 1

    def first(self, is_ready: Callable[[Item], bool] | None = None) -> Item | None:
        """The next item. A lane is skipped if its first item is not ready."""
        item: Item | None = self._root.first(is_ready)
        return item

    def take(self, item: Item) -> None:
        """Remove an item in order to serve it."""
        self._taken = self._paths[item]
        self.discard(item)

    def charge(self, amount: int) -> None:
        """Report how much of the resource the last taken item has used."""
        path = self._taken
        for level in range(1, len(path)):
            path[level - 1].charge(path[level], max(amount, 1))

    def discard(self, item: Item) -> None:
        path = self._paths.pop(item, None)
        if path is not None:
            del path[-1].items[item]
            for branch in path:
                branch.size -= 1
