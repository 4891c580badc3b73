"""A bucket replica: one for all buckets of a member. It places, stores and repairs their data.

Follows:  DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", SOSP '07.
Departs:  a coordinator saves a write before it sends it. Values merge by type. Tombstones are removed after all owners
          have confirmed them. The ring changes by joint quorums.
Evidence: tests/buckets/test_worlds.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ostraka.buckets import (
    messages,
)
from ostraka.buckets.causality import Actor, Context
from ostraka.buckets.expiry import live_cell
from ostraka.buckets.outbox import Outbox
from ostraka.buckets.placement import Owners, Placement, partition_of
from ostraka.buckets.records import AnyRecord
from ostraka.buckets.state.client_requests import OpenClientRequests
from ostraka.buckets.state.clocks import Knowledge
from ostraka.buckets.state.comparisons import Handover, OpenComparison, Visit
from ostraka.buckets.state.data import Data, merged
from ostraka.buckets.state.durable_hints import DurableHints
from ostraka.buckets.state.kept_hints import Hints
from ostraka.buckets.state.peers import Peers
from ostraka.buckets.state.recent_writes import RecentWrites
from ostraka.buckets.state.request_ids import RememberedRequests
from ostraka.buckets.tasks import Tasks
from ostraka.buckets.values import Cell, Value, is_deleted, value
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.effects import Discarded, Effect
from ostraka.model.events import Message
from ostraka.model.ids import Count, Instant, NodeId, Rng, SaveToken
from ostraka.model.machine import Table


class BucketReplica:
    """The state of one replica. `engine` adds the entry points for the driver."""

    def __init__(
        self, own_id: NodeId, actor: Actor, rng: Rng, table: Table, records: Sequence[AnyRecord], now: Instant
    ) -> None:
        """`records`: all durable records in the log, in order.

        `actor`: the id of the data directory. If the log or the table has lost durable data, a random number. Then the
        replica takes no part in reads until it has compared its data with the other owners.
        """
        self.id: Final = own_id
        self.disk: Final = actor
        self.rng: Final = rng
        self.now = now
        self.effects: list[Effect] = []
        self.outbox: Final = Outbox()
        self.data: Final = Data(table, records)
        numbers = self.data.store.numbers
        self.has_empty_disk = numbers.disk != actor  # True until the first `Configure`, if the disk may lack data.
        numbers.disk = actor
        self.buckets: Final[dict[Count, Bucket]] = {}
        self.placement: Placement | None = None
        self.settings: dict[Count, Bucket] = {}  # The settings of the ring's epoch, also for unopened buckets.
        self._layouts: Final[dict[Count, list[Owners]]] = {}  # By bucket.
        self._shared: Final[dict[tuple[Count, NodeId], tuple[int, ...]]] = {}
        self.is_upgraded = False  # See `Configure`.
        self.records_lifetimes = False  # See `Configure`.
        self.is_stopping = False
        self.open_forwards = 0  # Requests of other members that it has not answered yet.
        self.peers: Final = Peers(now)
        self.incarnation: Final = rng.getrandbits(62) + 1
        self.client_requests: Final = OpenClientRequests()
        self.tasks: Final = Tasks(rng.getrandbits(62))
        self.requests: Final = RememberedRequests(self.data.store, now)
        self.hints: Final = Hints(self.data.store)
        self.durable_hints: Final = DurableHints(self.data.store)
        self.first_unhinted: Final[dict[tuple[Count, int], Instant]] = {}  # See `polls.find_unhinted`.
        self.stable: Final[dict[tuple[Count, int], Context]] = {}  # Writes that all owners have: see `pruning`.
        self.receipts: Final[dict[Count, Context]] = {}  # By bucket: the owners' receipts for these writes.
        self.asks_clocks = False  # True while it asks the owners for more of these.
        self.stable_marks: Final[dict[tuple[Count, bytes], Context]] = {}  # The same for keys with many marks.
        self.own_messages: Final[deque[Message]] = deque()  # Messages to itself, for the end of the turn.
        self.confirmed: Final[set[tuple[Count, int]]] = set()  # Buckets and partitions: see `actors`.
        self.lost: Final[dict[tuple[Count, int], Context]] = {}  # Sessions' writes: those that it lacks are lost.
        self.handover: Final = Handover(own_id, self.data, self.buckets, self.owners)
        self.comparisons: Final[dict[tuple[Count, NodeId], OpenComparison]] = {}
        self.visits: Final[dict[tuple[Count, NodeId], Visit]] = {}  # By bucket and peer.
        self.recent_writes: Final = RecentWrites()
        self.deliveries: Final[set[NodeId]] = set()  # Owners to which missed writes are being sent.
        self.last_delivery: Instant = now  # The last time when this replica has received missed writes.
        self.waiting_since: Final[dict[NodeId, Instant]] = {}  # Peers whose comparisons wait for missed writes.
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
        self._layouts.clear()
        self._shared.clear()
        self.peers.quickest.clear()
        self.durable_hints.delivered.clear()

    def is_in_ring(self, node: NodeId) -> bool:
        """True if the node is a member of the ring, and not leaving it."""
        return self.placement is not None and any(member.member == node for member in self.placement.ring.members)

    def may_stand_in(self, bucket: Bucket) -> bool:
        """True if this replica may accept durable hints. Otherwise `has_handed_over` could become false again."""
        current = self.buckets.get(bucket.number)
        is_available = bucket.available and current is not None and current.available
        return is_available and self.is_in_ring(self.id) and self.epoch >= self.durable_hints.first_epoch

    def has_handed_over(self) -> bool:
        """True if this replica has all data that it owns, and has delivered the hints that nobody will ask for."""
        undelivered = [
            partition_id
            for partition_id in self.durable_hints.counts
            if partition_id not in self.durable_hints.delivered
        ]
        hinted = [self.buckets[number] for number, _ in undelivered if number in self.buckets]
        knows_all = all(number in self.buckets or number in self.data.deleted for number in self.settings)
        return knows_all and self.handover.is_complete() and all(map(self.may_stand_in, hinted))

    def ring_members(self) -> list[NodeId]:
        """All other members of the ring, those of `Ring.before` included."""
        if self.placement is None:
            return []
        ring = self.placement.ring
        return sorted({member.member for member in (*ring.members, *ring.before)} - {self.id} - self.handover.gone)

    def shared_partitions(self, bucket: Bucket, peer: NodeId) -> tuple[int, ...]:
        """The partitions of a bucket that both this replica and the peer store."""
        if (bucket.number, peer) not in self._shared:
            layout = enumerate(self._layout(bucket))
            shared = [
                partition for partition, owners in layout if self.id in owners.everyone and peer in owners.everyone
            ]
            self._shared[bucket.number, peer] = tuple(shared)
        return self._shared[bucket.number, peer]

    def owners(self, bucket: Bucket, partition: int) -> Owners:
        """The owners of a partition."""
        return Owners((), (), (), ()) if self.placement is None else self._layout(bucket)[partition]

    def _layout(self, bucket: Bucket) -> list[Owners]:
        layout = self._layouts.get(bucket.number)
        if layout is None:
            # A task may have begun with earlier settings.
            layout = [] if self.placement is None else self.placement.layout(self.settings.get(bucket.number, bucket))
            self._layouts[bucket.number] = layout
        return layout

    def row_with_hint(self, bucket: Bucket, key: bytes) -> messages.Row | None:
        """All that this replica has of a key. The row of a former owner does not count: see `handover`."""
        is_owner = self.id in self.owners(bucket, partition_of(key)).everyone
        row = self.data.row(bucket.number, key) if is_owner else None
        hint = self.durable_hints.row(bucket.number, key)
        return row if hint is None else merged(row, hint)

    def live_cell(self, bucket: Bucket, row: messages.Row) -> Cell:
        """The cell without expired entries, by the current TTL. A request may have begun with an earlier one."""
        current = self.buckets.get(bucket.number, bucket)
        return live_cell(current, row, self.peers.agreed_time(self.now)) if current.has_expiry else row.cell

    def value(self, bucket: Bucket, row: messages.Row) -> Value:
        """The value that a read finds; None: the key is deleted or expired."""
        cell = self.live_cell(bucket, row)
        return None if is_deleted(cell) else value(bucket.type, cell)

    def is_expired(self, bucket: Bucket, row: messages.Row) -> bool:
        """True if the row has a value, and all of it has expired."""
        return is_deleted(self.live_cell(bucket, row)) and not is_deleted(row.cell)

    def knowledge(self, bucket: Count, partition: int) -> Knowledge:
        return self.data.knowledge(bucket, partition)

    def actor(self, bucket: Count, partition: int) -> Actor:
        """The name of this replica in the dots of its writes to this partition."""
        return self.data.knowledge(bucket, partition).actor or self.disk

    def new_actor(self) -> Actor:
        """An actor that has never written. It is random, because a number on the disk could repeat."""
        return self.rng.getrandbits(62) | 1 << 62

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
        if self._pending_save() <= self._saved or self.data.is_saved(bucket, key):
            then()
        else:
            self.when_saved(then)

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message once all changes so far are durable."""
        if to == self.id:
            self.when_saved(partial(self.own_messages.append, message))
            return
        self.outbox.add(to, message, self._pending_save())

    def send_now(self, to: NodeId, message: Message) -> None:
        """Send a message at once. Its content must not depend on changes that are not saved yet."""
        self.outbox.add(to, message, 0)

    def send_beat(self, to: NodeId, number: Count = 0) -> None:
        """Send a heartbeat. `number`: see `messages.Beat`."""
        time = self.peers.time_of_day(self.now)
        incarnation = 0 if self.is_stopping else self.incarnation
        self.send(to, messages.Beat(self.epoch, self.has_handed_over(), time, incarnation, number))

    def discard(self, sender: NodeId, reason: str) -> None:
        self.effects.append(Discarded(sender, reason))
