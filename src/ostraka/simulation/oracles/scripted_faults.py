"""The oracle of runs with scripted faults: no wrong reply once nodes have met, and no last copy is deleted.

Two seconds after nodes connect, reads must show whole transactions, and everything that was read or acknowledged since.
The last flushed copy of a sharded write is never deleted. Clones and new addresses alone lose no acknowledged write.

Each transaction appends its own mark, such as `<17>`, to two keys. So a value shows its whole history.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from ostraka.database import mvcc
from ostraka.model.ids import DEFAULT_GROUP, NodeId
from ostraka.node.basics.state_location import Descriptor, group_prefix
from ostraka.simulation.cluster.base import BaseCluster

Values = dict[bytes, bytes]

marks_in: Final = re.compile(rb"<\d+>").findall
_PREFIX_BYTES: Final = len(Descriptor().prefix(DEFAULT_GROUP))


class ReplyChecker:
    """The check that all nodes that answer show one database, in which each transaction is whole."""

    def __init__(self) -> None:
        self._last: tuple[NodeId, Values] = 0, {}
        self._acknowledged: Final[set[bytes]] = set()

    def acknowledged(self, mark: bytes) -> None:
        self._acknowledged.add(mark)

    def read(self, node: NodeId, values: Values) -> None:
        """Check a read of all keys, which began after all earlier calls had their replies."""
        counts = Counter(mark for value in values.values() for mark in marks_in(value))
        torn = sorted(mark for mark, count in counts.items() if count != 2)
        assert not torn, f"n{node} shows a part of the transactions {torn}: {values}"
        other, before = self._last
        is_later = all(values.get(key, b"").startswith(value) for key, value in before.items())
        assert is_later, f"two databases answer as one: n{other} has shown {before}, and then n{node} shows {values}"
        missing = sorted(self._acknowledged - counts.keys())
        assert not missing, f"two databases answer as one: n{node} lacks the acknowledged transactions {missing}"
        self._last = node, values


class LastCopies:
    """The check that only the operator destroys data. A sharded write that is in some node's table must stay in one."""

    def __init__(self, world: BaseCluster) -> None:
        self._world: Final = world
        self._holders: dict[tuple[bytes, bytes], list[NodeId]] = {}

    def take_stock(self) -> None:
        """Note the durable writes, after the operator has changed disks."""
        self._holders = self._stored(is_durable=True)

    def check(self) -> None:
        stored = self._stored(is_durable=False)
        for (key, mark), nodes in self._holders.items():
            assert (key, mark) in stored, f"the last copies of {mark!r} in {key!r} were deleted: nodes {nodes} had them"

    def deleting_nodes(self) -> list[NodeId]:
        """The nodes that have deleted writes since their last flush."""
        stored, durable = self._stored(is_durable=False), self._stored(is_durable=True)
        return sorted({node for write, nodes in durable.items() for node in nodes if node not in stored.get(write, ())})

    def _stored(self, is_durable: bool) -> dict[tuple[bytes, bytes], list[NodeId]]:
        """The nodes that have each write, by its key and its mark."""
        holders: dict[tuple[bytes, bytes], list[NodeId]] = {}
        for node, member in self._world.members.items():
            store = member.store.durable_copy() if is_durable else member.store
            for name, row in store.items(group_prefix(DEFAULT_GROUP + 1), group_prefix(1 << 32), False):
                if name[_PREFIX_BYTES:].startswith(b"h"):
                    pair = mvcc.decode_pair(row)
                    holders.setdefault((pair.key, marks_in(pair.value)[-1]), []).append(node)
        return holders
