"""Buckets on one node: the driver of their replica, and the ring that follows the cluster's members.

The default group has the buckets' settings and the ring. The replica runs from the creation of the first bucket on. It
shares the log, its syncs, the store and the connections with the groups. It needs no leader and no quorum of voters, so
a member that is cut off continues with the settings that it knew last.

The default group's leader changes the ring as `node.placement.ring` plans it. A node that leaves first hands over its
data: see `Buckets.removal_refusal`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.buckets.causality import Actor
from ostraka.buckets.messages import AnyMessage
from ostraka.buckets.records import BUCKET_RECORDS, OwnActor
from ostraka.buckets.requests import (
    Announce,
    BucketReply,
    BucketRequest,
    BucketStatus,
    ClientReply,
    ClientRequest,
    Configure,
    DataLost,
    Session,
    Stopping,
)
from ostraka.buckets.ring_changes import completed, drop, exclude, leave
from ostraka.buckets.state.client_requests import withdrawal_error
from ostraka.buckets.state.replica_layout import ACTOR
from ostraka.database.cluster.buckets import candidates, size_error
from ostraka.database.commands import (
    ChangeRing,
    CreateBucket,
    CreateGrowingBucket,
    DeleteBucket,
    KnownBuckets,
    ListBuckets,
    ListNodes,
    Node,
    NodeState,
    ReadStatus,
    SetSessionKey,
    UpdateBucket,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, Overloaded, Refused, StorageError
from ostraka.model import effects, events
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.effects import Effect, Record
from ostraka.model.events import Event
from ostraka.model.ids import BUCKETS, SECOND, Duration, Index, Instant, NodeId, Token
from ostraka.model.machine import Outcome
from ostraka.model.requesters import Requester, has_left
from ostraka.model.requests import Entry, Request
from ostraka.node.basics.rejections import stopped_error
from ostraka.node.basics.state_location import Descriptor, record_decoder
from ostraka.node.basics.withdrawals import Withdrawals
from ostraka.node.driver import Driver
from ostraka.node.placement.ring import next_ring
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import proposal

if TYPE_CHECKING:
    from ostraka.node.group import Group
    from ostraka.node.host import Host
    from ostraka.node.sharding.keyspaces import Keyspaces

MAX_PENDING_REQUESTS = 10_000
"""Maximum number of clients' requests that one member coordinates at a time. More are refused as Overloaded."""
SESSION_KEY_BYTES: Final = 32
MAINTENANCE_INTERVAL: Final[Duration] = SECOND
"""The time between two checks of the ring."""
STOP_NOTICE: Final[Duration] = SECOND // 4  # The time for forwarded requests that are on their way to a stopping node.
TABLE_CACHE_BYTES: Final = 32 << 20  # Maximum size of the cached rows.

Answered = Callable[[BucketReply | None, OstrakaError | None], None]
"""Called once, with the reply, or with an error that says whether the request was executed."""


_COMMANDS: Final = (CreateBucket, CreateGrowingBucket, UpdateBucket, DeleteBucket, ChangeRing, SetSessionKey)

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(AnyMessage).decode


class BucketDriver(Driver):
    """The driver of this node's bucket replica."""

    def __init__(self, host: Host, wall_clock: Callable[[], int]) -> None:
        """Restore the replica from the table and the log. Raises NewerFormat."""
        from ostraka.buckets.engine import BucketEngine  # Imported here to save memory if there are no buckets.

        super().__init__(BUCKETS, can_recover_log=True)
        self.table: Final = host.store.table(
            Descriptor().prefix(BUCKETS), int(TABLE_CACHE_BYTES * host.row_cache_scale)
        )
        self._host: Final = host
        decode = record_decoder(BUCKET_RECORDS)
        records: list[Any] = list(host.log.take_records(BUCKETS, decode))
        kept = [decode(record) for record in host.log.hard_state_of(BUCKETS).records]
        self._actor: Final = self._choose_actor(kept, records)
        self.table.put(ACTOR, _encode(self._actor))
        rows = [record for record in records if not isinstance(record, OwnActor)]
        member, now = host.identity.member, host.clock.now()
        self.replica: Final = BucketEngine(member, self._actor, host.rng, self.table, rows, now)
        self.deadline = self.replica.deadline
        self._wall_clock: Final = wall_clock
        self._token: Token = 0
        self._knows_loss = False  # True once the replica knows that the disk is an older copy.
        self._callbacks: dict[Token, Answered] = {}
        self._requesters: Final[dict[Token, Requester]] = {}
        self._withdrawals: Final = Withdrawals(self._requesters, self.replica.held_tokens)
        self._later_effects: list[Effect] = []  # Effects of the last turn that are still to be carried out.

    def _choose_actor(self, kept: Sequence[Record], records: Sequence[Record]) -> Actor:
        """The actor under which this member writes from now on.

        It is the id of the data directory until the log or the table is damaged. Then the numbers of the last writes
        may be lost, so a new actor begins.
        """
        host = self._host
        named = [record.actor for record in (*records, *kept) if isinstance(record, OwnActor)]
        self.is_first_start = not named and not records
        has_all = self.table.get(ACTOR) is not None or any(record.mark() == 1 for record in records)
        if not self.is_first_start and (host.log.hard_state_of(BUCKETS).log_damage or not has_all):
            return host.rng.getrandbits(62) | 1 << 62
        return named[-1] if named else host.identity.disk

    def ask(self, request: BucketRequest | Announce, answered: Answered, requester: Requester | None = None) -> None:
        """Coordinate a client's request. It is dropped if its `requester` leaves before it is written or forwarded."""
        failed = self._host.failed
        if failed is not None:
            self._host.clock.call_soon(partial(answered, None, stopped_error(failed)))
        elif self._host.suspension:
            self._host.clock.call_soon(partial(answered, None, NotExecuted(self._host.suspension)))
        elif len(self._callbacks) >= MAX_PENDING_REQUESTS:
            reason = f"this member coordinates {MAX_PENDING_REQUESTS} requests for buckets already; nothing was done"
            self._host.clock.call_soon(partial(answered, None, Overloaded(f"{reason}; try again later")))
        else:
            self._token += 1
            self._callbacks[self._token] = answered
            if requester is not None:
                self._requesters[self._token] = requester
            self.add_event(ClientRequest(self._token, request, self._wall_clock()))

    def _take_events(self, now: Instant) -> list[Event]:
        """After a pause, a change arrives together with its cancellation. It would undo the client's later ones."""
        arrived: list[Event] = []
        for event in self.inbox:
            if type(event) is ClientRequest and has_left(self._requesters.get(event.token), now):
                self._later_effects.append(ClientReply(event.token, withdrawal_error(event.request)))
            else:
                arrived.append(event)
        self.inbox = []
        self._withdrawals.add_event(arrived, now)
        return arrived

    def add_event(self, event: Event) -> None:
        self.inbox.append(event)
        self._host.turns.schedule(self)

    def received(self, sender: NodeId, message: msgspec.Raw) -> None:
        self.add_event(events.Receive(sender, _decode(message)))

    def step(self, now: Instant) -> None:
        self.finish_turn()
        arrived = self._take_events(now)
        if self.deadline is not None and self.deadline <= now:
            arrived.append(events.Wake())
        if self._host.log.own.was_told and not self._knows_loss:
            self._knows_loss = True
            arrived.insert(0 if self.replica.buckets else len(arrived), DataLost())  # After the first `Configure`.
        self.replica.peers.avoided = self._host.health.avoided
        began = self._host.clock.now()
        self.replica.peers.set_time(self._wall_clock(), now)
        wanted = self.replica.step(arrived, now)
        if self._callbacks:
            self._host.apply_costs.share(self._host.clock.now() - began)
        self.deadline = self._withdrawals.next_turn(self.replica.deadline, now)
        for effect in wanted:
            if type(effect) is effects.Save:  # Faster than `match`.
                self._host.log.save(self, effect)
                self.unflushed_bytes += sum(map(_size, effect.records))
            elif type(effect) is effects.Send:
                self._host.log.send(self, effect)
            else:
                self._later_effects.append(effect)
        self._host.flusher.commit_later(self)

    def finish_turn(self) -> None:
        rest, self._later_effects = self._later_effects, []
        for effect in rest:
            if isinstance(effect, ClientReply):  # Faster than `match`.
                answered = self._callbacks.pop(effect.token)
                self._requesters.pop(effect.token, None)
                reply = effect.reply
                if isinstance(reply, OstrakaError):
                    answered(None, reply)
                else:
                    answered(reply, None)
            else:
                assert isinstance(effect, effects.Discarded), f"not an effect of a bucket replica: {effect}"
                self._host.metrics.messages_discarded += 1

    def end(self, failure: StorageError) -> None:
        self.unsent.clear()
        self._later_effects.clear()
        self._requesters.clear()
        callbacks, self._callbacks = self._callbacks, {}
        for token in sorted(callbacks):
            callbacks[token](None, OutcomeUnknown(f"this node ended before the outcome was known: {failure}"))

    def hard_state(self) -> tuple[Record, ...]:
        return (OwnActor(self._actor),)

    def is_recovering_log(self) -> bool:
        return False  # If the log is damaged, the other replicas repair this one, which continues to serve.

    def log_records(self, max_size: int | None) -> None:
        return None  # Each flush of the table releases all records.

    @property
    def applied(self) -> Index:
        return self.replica.written

    def commit_table(self) -> None:
        self.table.commit()

    def on_flushed(self, index: Index) -> None:
        self.flushed = index
        self._host.log.wal.release(self.id, index + 1)


class Buckets:
    """All buckets on one node."""

    def __init__(
        self,
        host: Host,
        group: Group,
        keyspaces: Keyspaces,
        wall_clock: Callable[[], int],
        make_session_key: Callable[[], bytes] | None = None,
    ) -> None:
        """Open the replica if there are buckets. Call this before `host.start`.

        `group`: the default group. `wall_clock`: returns the time of day in nanoseconds since 1970. `make_session_key`:
        returns a new secret; None: sessions are not signed. Raises NewerFormat.
        """
        self.driver: BucketDriver | None = None  # None: there has been no bucket yet.
        self._host: Final = host
        self._group: Final = group
        self._keyspaces: Final = keyspaces
        self.wall_clock: Final = wall_clock
        self._configured: Configure | None = None  # The last state that the replica got.
        self._stop_at: Instant = 0
        self._by_name: dict[str, Bucket] = {}
        self._make_session_key: Final = make_session_key
        self.session_key: bytes = self.known().session_key  # All members sign sessions with it; b"": none yet.
        if self.known().ring is not None:
            self._open()
        keyspaces.placer.reports.bucket_size = self.live_size
        group.notice_observers.append(self._applied)
        group.on_installed.append(self._follow_default_group)
        if Feature.BUCKETS.works_with(group.byzantine):
            Task(host, self._maintain, every=MAINTENANCE_INTERVAL).start(MAINTENANCE_INTERVAL)

    def known(self) -> KnownBuckets:
        """The buckets and the ring in this node's state of the default group."""
        buckets: KnownBuckets = self._group.query(ListBuckets())
        return buckets

    def everyone(self) -> list[NodeId]:
        """All members and data nodes."""
        data_nodes = [node.id for node in self._nodes() if not node.is_member and node.state is not NodeState.REMOVED]
        return [*self._group.meta.members.everyone(), *data_nodes]

    def _nodes(self) -> tuple[Node, ...]:
        nodes: tuple[Node, ...] = self._group.query(ListNodes())
        return nodes

    def get(self, name: str) -> Bucket | None:
        """The bucket of this name; None if this node does not know it, or is still opening it."""
        return self._by_name.get(name)

    def ask(self, request: BucketRequest, answered: Answered, requester: Requester | None = None) -> None:
        """Coordinate a client's request for an existing bucket."""
        assert self.driver is not None, "`get` returns a bucket only after the replica has been opened"
        self.driver.ask(request, answered, requester)

    def announce_deletion(self, before: Sequence[Bucket], then: Callable[[], None]) -> None:
        """Call `then` once all members that can be reached know which of these buckets have been deleted."""
        current = {bucket.number for bucket in self.known().buckets}
        deleted = [bucket for bucket in before if bucket.number not in current]
        if self.driver is None or not deleted:
            then()
        else:
            self.driver.ask(Announce(deleted[0].number), lambda reply, error: self.announce_deletion(deleted[1:], then))

    def wind_down(self) -> bool:
        """Ask the others to forward no more changes, before a stop. Returns True while some are open."""
        driver = self.driver
        if driver is None or self._host.stopped:
            return False
        if not driver.replica.is_stopping:
            driver.add_event(Stopping())
            self._stop_at = self._host.clock.now() + (STOP_NOTICE if self._host.connected else 0)
        return driver.replica.open_forwards > 0 or self._host.clock.now() < self._stop_at

    def owners_of(self, bucket: Bucket) -> int:
        """The number of members that store each key: N, or all members of the ring if there are fewer."""
        ring = self.known().ring
        sizes = () if ring is None else (len(ring.members), len(ring.before))
        return min(bucket.replicas, max(sizes, default=bucket.replicas))

    def backup_quorum(self, bucket: Bucket) -> int:
        """The number of owners that always have all acknowledged writes together: durable W owners have each write."""
        return max(1, self.owners_of(bucket) - bucket.lowest_durable_write + 1)

    def status(self) -> BucketStatus | None:
        """The status of the replica; None: there has been no bucket yet."""
        return None if self.driver is None else self.driver.replica.status()

    def agreed_time(self) -> int:
        """The time of day by which keys expire."""
        skew = 0 if self.driver is None else self.driver.replica.peers.skew(self._host.clock.now())
        return self.wall_clock() - skew

    def has_seen(self, session: Session) -> bool:
        """True if this member has all writes of a session. This proves that the writes of an unsigned session exist."""
        return self.driver is not None and self.driver.replica.has_seen(session)

    def live_size(self) -> int:
        """Approximate size in bytes of the files with the buckets' data."""
        return 0 if self.driver is None else self._host.store.live_size(Descriptor().prefix(BUCKETS))

    def lack_space(self, alarmed: Sequence[NodeId]) -> bool:
        """True if values must not grow, in a cluster with data nodes. `alarmed`: see `Placer.lacks_space`."""
        if self._configured is None:
            return False
        placer = self._keyspaces.placer
        can_move = not alarmed or all(bucket.replicas < placer.machines for bucket in self._configured.buckets)
        return placer.has_full_node(self._configured.ring.holders, can_move, alarmed)

    # Opening and settings.

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        changed = any(isinstance(notice, _COMMANDS) for notice in outcome.notices)
        if changed or outcome.members_changed:
            self._host.clock.call_soon(self._follow_default_group)

    def _follow_default_group(self) -> None:
        """Pass the buckets, the ring and the members to the replica. Open it if this is the first bucket."""
        if self._host.stopped:
            return
        known = self.known()
        self.session_key = known.session_key
        if known.ring is None:
            return
        if self.driver is None:
            # The log may have records of the buckets only if the table has the ring.
            self._host.attempt(partial(self._host.flusher.flush, self._open))
        else:
            self._configure(self.driver)

    def _open(self) -> None:
        if self.driver is None:
            self.driver = driver = BucketDriver(self._host, self.wall_clock)
            ring = self.known().ring
            if driver.is_first_start and ring is not None and ring.epoch == 1:
                driver.replica.has_empty_disk = False  # The members of a new ring begin without data.
            self._configure(driver)
            self._host.join(self.driver)

    def _configure(self, driver: BucketDriver) -> None:
        known = self.known()
        assert known.ring is not None, "the first bucket creates the ring, which is never deleted"
        current = [node_id for node_id in self.everyone() if node_id not in known.ring.lost]
        for node in sorted(set(current).difference(self._group.meta.members.everyone())):
            self._host.links.need(node)
        version = self._group.query(ReadStatus()).cluster_version
        # Older members can't read the stored deltas of large values.
        settings = Configure(
            known.ring,
            known.buckets,
            tuple(current),
            Feature.BUCKET_DELTAS.is_in(version),
            Feature.BUCKET_POLLS.is_in(version),
            Feature.BUCKET_LIFETIMES.is_in(version),
        )
        if settings != self._configured:
            self._configured = settings
            self._by_name = {bucket.name: bucket for bucket in known.buckets}
            driver.add_event(settings)

    def with_session_key(self, then: Callable[[], None]) -> None:
        """Call `then` once there is a key that signs sessions, or if there can't be one yet."""
        version = self._group.query(ReadStatus()).cluster_version
        if self.session_key or self._make_session_key is None or not Feature.BUCKETS.is_in(version):
            then()
        else:
            command = SetSessionKey(self._make_session_key())
            self._group.propose(Request(encode(command)), lambda reply, error: then())

    # The ring.

    def removal_refusal(self, member: NodeId) -> str:
        """The reason why this member can't be removed from the cluster yet; "": it can.

        The first call makes the member leave the ring. It can be removed once the others have its data.
        """
        known = self.known()
        ring = known.ring
        if ring is None or (member in ring.left and member not in ring.holders):
            reason = self._keyspaces.placer.prepare_removal(member)
            return "" if ring is not None and member in ring.lost else reason  # A lost disk gets no data.
        if member not in ring.holders:
            # The removal commits later. Meanwhile the member could join the ring, and get the only copy of a key.
            self._propose(exclude(ring, member))
            return f"the ring of buckets has not yet excluded member {member:x}; nothing was removed; try again"
        if not ring.before:
            try:
                following = leave(ring, member)
            except Refused as refusal:
                return str(refusal)
            if reason := size_error(known.buckets, ring, following):
                return f"{reason}; `ostraka bucket update` can also lower its replicas and quorums; nothing was removed"
            self._propose(following)
        return (
            f"member {member:x} hands over its data of buckets to the others first; nothing was removed; try again in "
            f"some seconds, or, if its disk is lost, after `ostraka bucket ring --drop {member:x}`"
        )

    def _propose(self, ring: Ring) -> None:
        spawn(self._host, proposal(self._group, ChangeRing(ring)), key=self)

    def _maintain(self) -> None:
        """Complete the last change of the ring, or begin the next one."""
        ring, members = self.known().ring, self._group.meta.members
        if ring is None or self.driver is None or not self._group.leader or self._host.suspension:
            return
        self._configure(self.driver)  # The cluster version may have changed.
        if self._group.role == "leader" and not self.session_key:  # The buckets are older than signed sessions.
            self.with_session_key(lambda: None)
        self._return_space(ring, self.driver)
        if ring.before:
            status = self.driver.replica.status()
            joining = {holder.member for holder in ring.members}.difference(holder.member for holder in ring.before)
            if removed := joining.difference(self.everyone()):
                # Nobody waits for a removed member, so the earlier owners would delete the data that it never got.
                self._propose(drop(ring, min(removed)))
            elif status.epoch == ring.epoch and status.handed_over:
                self._propose(completed(ring))
        elif self._group.role == "leader" and not members.outgoing:
            overview = self._keyspaces.placer.overview()
            following = next_ring(overview, candidates(self._nodes(), members.voters), self.everyone())
            if following is not None:
                self._propose(following)

    def _return_space(self, ring: Ring, driver: BucketDriver) -> None:
        """Compact the files once this node has left the ring, and has deleted its partitions."""
        replica = driver.replica
        if replica.needs_compaction and replica.id not in ring.holders and replica.has_dropped_all(ring.epoch):
            replica.needs_compaction = False
            self._keyspaces.compact()


def _size(record: Any) -> int:
    return sum([len(key) + len(value or b"") for key, value in record.rows])
