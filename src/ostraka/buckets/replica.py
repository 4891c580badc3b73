"""A bucket replica: one for all buckets of a member. It places, stores and repairs their data.

Follows:  DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", SOSP '07.
Departs:  only owners coordinate writes, and they save a write before they send it. Values merge by type. Tombstones are
          removed after all owners have confirmed them. The ring changes by joint quorums.
Evidence: tests/buckets/test_worlds.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from ostraka.buckets import (
    messages,
)
from ostraka.buckets.causality import Actor, Context
from ostraka.buckets.placement import Owners, Placement
from ostraka.buckets.records import AnyRecord
from ostraka.buckets.state.clocks import Knowledge
from ostraka.buckets.state.comparisons import Handover, OpenComparison, Visit
from ostraka.buckets.state.data import Data
from ostraka.buckets.state.kept_hints import Hints
from ostraka.buckets.state.peers import Peers
from ostraka.buckets.state.recent_writes import RecentWrites
from ostraka.buckets.state.request_ids import RememberedRequests
from ostraka.buckets.tasks import Tasks
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.effects import Discarded, Effect, Send
from ostraka.model.events import Message
from ostraka.model.ids import Count, Dice, Instant, NodeId, SaveToken
from ostraka.model.machine import Table


class BucketReplica:
    """The state of one replica. `engine` adds the entry points for the driver."""

    def __init__(
        self, own_id: NodeId, actor: Actor, dice: Dice, table: Table, records: Sequence[AnyRecord], now: Instant
    ) -> None:
        """`records`: all durable records in the log, in order.

        `actor`: the id of the data directory. If the log or the table has lost durable data, a random number. Then the
        replica takes no part in reads until it has compared its data with the other owners.
        """
        self.id: Final = own_id
        self.disk: Final = actor
        self.dice: Final = dice
        self.now = now
        self.effects: list[Effect] = []
        self.data: Final = Data(table, records)
        numbers = self.data.store.numbers
        self.has_empty_disk = numbers.disk != actor  # True until the first `Configure`, if the disk may lack data.
        numbers.disk = actor
        self.buckets: Final[dict[Count, Bucket]] = {}
        self.placement: Placement | None = None
        self.peers: Final = Peers(now)
        self.life: Final = dice.getrandbits(62) + 1
        self.tasks: Final = Tasks(dice.getrandbits(62))
        self.requests: Final = RememberedRequests(self.data.store, now)
        self.hints: Final = Hints(self.data.store)
        self.confirmed: Final[set[tuple[Count, int]]] = set()  # Buckets and partitions: see `actors`.
        self.lost: Final[dict[tuple[Count, int], Context]] = {}  # Sessions' writes: those that it lacks are lost.
        self.handover: Final = Handover(own_id, self.data, self.buckets, self.owners)
        self.comparisons: Final[dict[tuple[Count, NodeId], OpenComparison]] = {}
        self.visits: Final[dict[tuple[Count, NodeId], Visit]] = {}  # By bucket and peer.
        self.recent_writes: Final = RecentWrites()
        self.deliveries: Final[set[NodeId]] = set()  # Owners to which missed writes are being sent.
        self.last_delivery: Instant = now  # The last time when this replica has received missed writes.
        self.waiting_since: Final[dict[NodeId, Instant]] = {}  # Peers whose comparisons wait for missed writes.
        self.last_tombstones: Final[dict[Count, bytes]] = {}  # For each bucket, where the last collection has ended.
        self.droppings = 0  # The number of tasks that remove the rows of partitions.
        self.needs_compaction = False  # True if such a task has found rows since the last compaction.
        self.siblings = 0  # The most siblings that a recent read has found.
        self.siblings_until: Instant = 0
        self.configured_at: Instant = now  # New buckets and members have not been compared before.
        self._last_time = 0
        self._last_save: SaveToken = 0
        self._saved: SaveToken = 0
        self._after_saves: Final[deque[tuple[SaveToken, Callable[[], None]]]] = deque()

    @property
    def epoch(self) -> Count:
        """The epoch of the ring; 0: unknown."""
        return 0 if self.placement is None else self.placement.ring.epoch

    def is_ring_changing(self) -> bool:
        """True if the new owners of some partitions still get their data from earlier ones."""
        return self.placement is not None and bool(self.placement.ring.before)

    def has_dropped_all(self, epoch: Count) -> bool:
        """True if the table has only partitions that the replica owns in this epoch. It gets changes once saved."""
        return self.epoch == epoch and not self.droppings and self._pending_save() <= self._saved

    def set_ring(self, ring: Ring) -> None:
        self.placement = Placement(ring)

    def ring_members(self) -> list[NodeId]:
        """All other members of the ring, those of `Ring.before` included."""
        if self.placement is None:
            return []
        ring = self.placement.ring
        return sorted({each.member for each in (*ring.members, *ring.before)} - {self.id} - self.handover.gone)

    def shared_partitions(self, bucket: Bucket, peer: NodeId) -> tuple[int, ...]:
        """The partitions of a bucket that both this replica and the peer store."""
        return () if self.placement is None else self.placement.shared(self.id, peer, bucket.replicas)

    def owners(self, bucket: Bucket, partition: int) -> Owners:
        """The owners of a partition."""
        if self.placement is None:
            return Owners((), (), (), ())
        return self.placement.owners(partition, bucket.replicas)

    def knowledge(self, bucket: Count, partition: int) -> Knowledge:
        return self.data.knowledge(bucket, partition)

    def actor(self, bucket: Count, partition: int) -> Actor:
        """The name of this replica in the dots of its writes to this partition."""
        return self.data.knowledge(bucket, partition).actor or self.disk

    def new_actor(self) -> Actor:
        """An actor that has never written. It is random, because a number on the disk could repeat."""
        return self.dice.getrandbits(62) | 1 << 62

    def is_reachable(self, node: NodeId) -> bool:
        return node == self.id or (node not in self.handover.gone and self.peers.is_reachable(node, self.now))

    def hybrid_time(self, wall_clock: int) -> int:
        """A time for a write: the time of day, but later than all earlier ones. (Kulkarni et al., 2014)"""
        self._last_time = max(self._last_time + 1, wall_clock)
        return self._last_time

    def _pending_save(self) -> SaveToken:
        """The last save, including that of this turn's changes."""
        return self._last_save + self.data.has_changed

    def when_saved(self, then: Callable[[], None]) -> None:
        """Call `then` once all changes so far are durable."""
        if (token := self._pending_save()) <= self._saved:
            then()
        else:
            self._after_saves.append((token, then))

    def when_readable(self, bucket: Count, key: bytes, then: Callable[[], None]) -> None:
        """Call `then` once the key's row is durable. Until then no client may see it.

        Otherwise, a crash could lose a write that a client has seen, and the next write would get the same number.
        """
        if self.data.is_saved(bucket, key):
            then()
        else:
            self.when_saved(then)

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message once all changes so far are durable."""
        self.effects.append(Send((to,), message, self._pending_save()))

    def send_now(self, to: NodeId, message: Message) -> None:
        """Send a message at once. Its content must not depend on changes that are not saved yet."""
        self.effects.append(Send((to,), message, 0))

    def send_beat(self, to: NodeId, number: Count = 0) -> None:
        """Send a heartbeat. `number`: see `messages.Beat`."""
        time = self.peers.time_of_day(self.now)
        self.send(to, messages.Beat(self.epoch, self.handover.is_complete(), time, self.life, number))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))
