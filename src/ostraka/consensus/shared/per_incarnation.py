"""The memory of an invariant about each replica. Compiled replicas can't be the keys of a weak dictionary."""

from __future__ import annotations

from typing import Generic, TypeVar

from ostraka.consensus.shared.replica import BaseReplica
from ostraka.model.ids import NodeId

T = TypeVar("T")


class PerIncarnation(Generic[T]):
    """One value for each node, which is dropped when the node restarts with a new replica object."""

    def __init__(self) -> None:
        self._kept: dict[NodeId, tuple[BaseReplica, T]] = {}

    def get(self, replica: BaseReplica, default: T) -> T:
        kept = self._kept.get(replica.id)
        return default if kept is None or kept[0] is not replica else kept[1]

    def __setitem__(self, replica: BaseReplica, value: T) -> None:
        self._kept[replica.id] = (replica, value)

    def forget(self, replica: BaseReplica) -> None:
        self._kept.pop(replica.id, None)
