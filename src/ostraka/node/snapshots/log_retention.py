"""Log retention: the log stays on disk for a lagging member while it is smaller than a snapshot, and there is space.

This is the only rule, for all engines and groups. An engine compacts its log without regard to absent members, which
bounds its memory and the time of a start. The write-ahead log retains the released segments, and the engine reads them
with `LoadRetained`. See docs/decisions/0067.

Safety: the log also has proposals that were never decided. But if a replica has applied an index from its own log, the
newest record of that index is the decided entry. So a replica sends no record from before its last installed snapshot
or log recovery, and none from before a missing segment. PBFT sends each entry with its certificate.

Evidence: tests/node/test_log_retention.py, tests/costs/test_catching_up.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from ostraka.errors import StorageError
from ostraka.model.effects import LoadRetained
from ostraka.model.engine import Status
from ostraka.model.ids import Index, NodeId
from ostraka.node.basics.state_location import store_log_start, stored_log_start
from ostraka.node.driver import Driver
from ostraka.node.host_core import HostCore
from ostraka.node.snapshots.group_snapshots import GroupSnapshots
from ostraka.storage.log.wal import Wal


class LogRetention:
    """Decides which of one group's compacted entries stay on disk, and reads them."""

    def __init__(self, host: HostCore, wal: Wal, group: Driver, snapshots: GroupSnapshots, byzantine: bool) -> None:
        self.first: Index = 0  # See `Applied.retained`.
        self.start: Index = 0  # See `stored_log_start`.
        self._host: Final = host
        self._wal: Final = wal
        self._group: Final = group
        self._snapshots: Final = snapshots
        self._byzantine: Final = byzantine
        self._leader: NodeId = 0
        self._leader_retains = True
        self._reached: Final[dict[NodeId, Index]] = {}  # The applied index of each peer that was heard.
        self._assumed: Index = 0  # The highest index that the other peers are likely to have.
        self._expected: Index = 0  # A peer below this index lags: it was applied here at the last regular check.

    def begin(self, status: Status) -> None:
        """Continue after a start."""
        self._assumed = status.last
        start = stored_log_start(self._host.descriptors, self._group.id, self._snapshots.generation)
        if start is None or status.first > self._group.applied or status.recovering_log:
            self.distrust_log()
        else:
            self.start = start

    def distrust_log(self) -> None:
        """Never send the records up to the applied index, because the state was not built from them.

        They may be proposals that were never decided, and a lagging member would take them for decided entries.
        """
        self.start = self._group.applied
        self.first = 0
        if self.start:
            store_log_start(self._host.descriptors, self._group.id, self._snapshots.generation, self.start)

    def heard(self, peer: NodeId, applied: Index, retains: bool) -> None:
        """Note the fields of a peer's `ConsensusMessage`."""
        self._reached[peer] = applied
        if peer == self._leader:
            self._leader_retains = retains

    def follow(self, leader: NodeId) -> None:
        """Note a change of the leader."""
        if not self._byzantine:
            self._leader = leader
            self._reached.clear()
            self._assumed = self._group.applied

    def check(self, status: Status) -> None:
        """Apply the rule. The host calls this regularly."""
        self.update(status)
        self._expected = self._group.applied

    def update(self, status: Status) -> None:
        """Apply the rule, also before the log releases entries."""
        group = self._group
        lagging = [peer for peer in status.everyone if peer != status.id and self._lags(peer, status)]
        # A follower does not hear the other followers. It retains with its leader, since it may be the next one.
        is_follower = self._leader not in (0, status.id)
        may_be_needed = (self._leader_retains if is_follower else bool(lagging)) or self.is_pulled()
        self.first = self._first_worth_sending() if may_be_needed else self._first_on_disk(None)
        oldest = min(self.first, status.first)
        is_useful = is_follower or self.is_pulled() or any(self._can_use(peer, oldest) for peer in lagging)
        group.retains_log = may_be_needed and is_useful
        self._wal.retain(group.log_id, self.first if group.retains_log else None)

    def _lags(self, peer: NodeId, status: Status) -> bool:
        return peer not in self._host.connected or self._reached.get(peer, -1) < max(self._expected, status.first - 1)

    def _can_use(self, peer: NodeId, oldest: Index) -> bool:
        """False for an absent peer that will need a snapshot anyway. A connected one may be installing its snapshot."""
        reached = max(self._reached.get(peer, self._assumed), self._snapshots.asked_by(peer))
        return peer in self._host.connected or reached + 1 >= oldest

    def is_pulled(self) -> bool:
        """True while a member pulls a snapshot from this replica."""
        return bool(self._snapshots.in_use())

    def lacks_space(self) -> bool:
        """True if this replica needs a snapshot that does not fit."""
        return self._snapshots.guard.lacks_space

    def live_size(self) -> int:
        """The approximate bytes of the group's files. The log is compared with their size without compression."""
        return self._host.store.live_size(self._snapshots.prefix)

    def _first_worth_sending(self) -> Index:
        max_size = int(self._host.store.uncompressed_size(self.live_size) * self._host.flush_policy.log_per_snapshot)
        # The entries after a snapshot that is being pulled stay at any size. Otherwise each pull could be outrun.
        first = min([self._first_on_disk(max_size), *self._snapshots.in_use()])
        return max(first, self._first_on_disk(None))

    def _first_on_disk(self, max_size: int | None) -> Index:
        first = self._wal.first_mark(self._group.log_id, max_size)
        # A replica that lacks the first entry is empty. Its snapshot is quicker to install, and has a speed limit.
        return max(first or self._group.applied + 1, self.start + 1, 2)

    def load(self, effect: LoadRetained, done: Callable[[list[bytes]], None]) -> None:
        """Read retained records. This member does not need them, so their damage does not stop it."""
        host, group = self._host, self._group

        def loaded(payloads: list[bytes], error: StorageError | None) -> None:
            if host.stopped or not host.runs(group):
                return
            if error is not None:
                host.say(f"{error}: only a lagging member needs these entries, and it gets a snapshot instead")
            host.metrics.retained_bytes_read += sum(map(len, payloads))
            done(payloads)

        if effect.first < self._first_worth_sending():
            done([])
        else:
            self._wal.load(group.log_id, effect.first, effect.last, effect.size, loaded, self._byzantine)


def limit_retained(host: HostCore, wal: Wal, groups: Collection[LogRetention]) -> None:
    """Let the retained segments take at most half of the disk's free space, so that they yield to growing data."""
    size = wal.retained_size()
    limit = (host.free_disk_bytes() + size) // 2
    if size and not any(group.is_pulled() for group in groups):
        # The groups share the segments. A group with few writes must not keep all that the others write.
        data = host.store.uncompressed_size(lambda: sum([group.live_size() for group in groups]))
        limit = min(limit, data + host.flush_policy.segment_size)
        if any(group.lacks_space() for group in groups):
            limit = 0
    wal.limit_retained(max(limit, 0))
