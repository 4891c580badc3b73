"""The space of a member: the size of its state, its quota, and the headroom on its disk.

Writes ask here whether they fit. `tasks.disk_space` measures the disk, and raises the alarm.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.model.ids import NodeId
from ostraka.node.buckets import Buckets
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.sharding.keyspaces import Keyspaces
from ostraka.transport.http2.server import ServerCall

_SLOWED_WRITES: Final = 1000  # The writes that even the slowest rate admits while space returns.


class Space:
    """The used and the free space of one member, or of a data node."""

    def __init__(
        self,
        host: Host,
        group: Group,
        keyspaces: Keyspaces,
        buckets: Buckets,
        state_size: Callable[[], int],
        quota: int,
    ) -> None:
        """`state_size`: bytes of the state's files."""
        self._host: Final = host
        self._group: Final = group
        self._keyspaces: Final = keyspaces
        self._buckets: Final = buckets
        self.state_size: Final = state_size
        self.quota: Final = quota  # Maximum size of the state in bytes; 0: none.
        self.on_quota_reached: Final[list[Callable[[int], None]]] = []  # Called with bytes that may not fit.
        self._quota_headroom = quota  # Bytes that requests may still add: see `measure_quota`.
        self._admitted: list[tuple[ServerCall, int]] = []  # Calls that count for the quota, with their sizes.
        # The results of the last check of the disk.
        self.disk_headroom = 0  # Bytes by which the state can grow before the disk is full.
        self.free_for_puts = 0  # The free bytes with which this member accepts puts, even if it is full now.
        self.full_members: tuple[NodeId, ...] = ()  # The members without disk space.

    def size_in_use(self) -> int:
        """Bytes of the files that hold live data. With a quota: of all live data, without compression."""
        if not self.quota:
            return min(self.state_size(), self.live_size())
        # A flush can end at any moment. If the files were measured first, its rows would count in neither place.
        return self._host.store.unflushed_size() + self._host.store.uncompressed_size(self.live_size)

    def live_size(self) -> int:
        """Bytes of the live data in the files."""
        return self._keyspaces.live_size() + self._buckets.live_size() + self._group.live_size()

    def reported_size(self) -> int:
        """etcd's size of the database in bytes, which tools compare with the quota."""
        return max(self.state_size(), self.size_in_use() if self.quota else 0)

    def measure_quota(self) -> int:
        """Compute the headroom in the quota, beside the data and the unanswered calls. Returns the size of the data."""
        self._host.flusher.commit_tables()
        used = self.size_in_use()
        self._admitted = [(call, size) for call, size in self._admitted if not call.over]
        self._quota_headroom = self.quota - used - sum([size for _, size in self._admitted])
        return used

    def lacks_space(self, call: ServerCall, size: int) -> bool:
        """True if a call that adds this many bytes to the default keyspace must be refused."""
        return self.exceeds_quota(call, size) or bool(self.full_members)

    def buckets_lack_space(self, call: ServerCall, size: int) -> bool:
        """The same for a change of a bucket."""
        if not self._keyspaces.placer.has_data_nodes:
            return self.lacks_space(call, size)
        return self.may_lack_space() and self._buckets.lack_space(self.full_members)

    def exceeds_quota(self, call: ServerCall, size: int) -> bool:
        """True if the quota has no headroom for these bytes. Otherwise they count for it."""
        if self.quota and not self.full_members and self._keyspaces.is_member:
            if size > self._quota_headroom:
                for measure in self.on_quota_reached:
                    measure(size)
            if size > self._quota_headroom:
                return True
            self._quota_headroom -= size
            self._admitted.append((call, size))
        return False

    def nears_limit(self, size: int) -> bool:
        """True if these bytes would leave less headroom than other writes may take meanwhile."""
        if not self.quota:
            return self.disk_headroom < min(_SLOWED_WRITES * size, self.capacity() // 8)
        return self._quota_headroom - size < min(self.quota // 8, self._host.flush_policy.flush_bytes)

    def headroom(self) -> int:
        """The bytes by which the data can grow, on the disk and in the quota."""
        return max(min(self.disk_headroom, self._quota_headroom), 0) if self.quota else self.disk_headroom

    def may_lack_space(self) -> bool:
        """False if `lacks_space` would do nothing."""
        return bool(self.full_members or self.quota or self._keyspaces.placer.placements.full_nodes)

    def capacity(self) -> int:
        """The maximum size of the state in bytes: the quota, or the space on the disk if there is no quota."""
        return self.quota or self.state_size() + self.disk_headroom

    def capacity_in_use(self) -> int:
        return self.size_in_use() if self.quota else self.state_size()

    def note_disk(self, disk_headroom: int, full_members: tuple[NodeId, ...]) -> None:
        """Take the result of a check of the disk. Puts are refused while any member is full."""
        self.disk_headroom, self.full_members = disk_headroom, full_members
