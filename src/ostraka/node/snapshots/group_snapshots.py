"""The snapshots of one group: those that it holds for other members, and the one that it pulls and installs.

A pull fills the next generation of the group's state (`state_location`). Installing it makes that generation the
current one. `node.snapshots.transfer` has the protocol between the members.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from ostraka.database.call_journal import OWN_ROWS
from ostraka.database.rows.table import MvccTable
from ostraka.model import effects, events
from ostraka.model.ids import SECOND, Index, Instant, NodeId
from ostraka.model.machine import Machine, TableView
from ostraka.model.requests import SnapshotMeta
from ostraka.node.basics.state_location import APPLIED, decode_meta, store_descriptor, stored_descriptor
from ostraka.node.driver import Driver
from ostraka.node.flushing import Flusher
from ostraka.node.host_core import HostCore
from ostraka.node.snapshots.pull_guard import PullGuard
from ostraka.node.snapshots.transfer import PULL_TIMEOUT, CertifiedPull, HeldSnapshot, SnapshotPull
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel

if TYPE_CHECKING:
    from ostraka.storage.table.table import Table

MOVE_BYTES_PER_SECOND = 8 << 20  # Maximum speed at which an added replica pulls its state.


class GroupSnapshots:
    """Holds, pulls and installs the snapshots of one group, and reports each result to its engine."""

    def __init__(self, host: HostCore, flusher: Flusher, group: Driver, certified: bool) -> None:
        """`certified`: True if snapshots have certified digests."""
        self.pulled_chunks = 0
        self.guard: Final = PullGuard(host, group)
        self._host: Final = host
        self._flusher: Final = flusher
        self._group: Final = group
        self._certified: Final = certified
        self._descriptor = stored_descriptor(host.descriptors, group.id)
        self._held: Final[list[HeldSnapshot]] = []  # The latest one is the last.
        self._asked: Final[dict[NodeId, wire.ChunkRequest]] = {}  # The last request of each member.
        self._pull: SnapshotPull | None = None
        self._pulling: Task | None = None

    @property
    def prefix(self) -> bytes:
        """Prefix of the store's keys with the group's current state."""
        return self._descriptor.prefix(self._group.id)

    @property
    def generation(self) -> int:
        """The number of snapshots that were installed."""
        return self._descriptor.generation

    @property
    def is_pulling(self) -> bool:
        """True from the beginning of a pull until its failure or its installation."""
        return self._pull is not None

    def drop_leftovers(self) -> None:
        """Delete the rows of a snapshot that was not installed, and those of a state that a snapshot has replaced.

        The last process may have ended before it could do so.
        """
        self._host.store.drop(self._descriptor.next().prefix(self._group.id))
        if self._descriptor.generation:
            self._host.store.drop(self._descriptor.before().prefix(self._group.id))

    def received(
        self, sender: NodeId, frame: wire.ChunkRequest | wire.Chunk | wire.NoChunk, meta: SnapshotMeta
    ) -> None:
        """Handle a frame about a snapshot. `meta` describes the group's applied state."""
        match frame:
            case wire.ChunkRequest():
                if frame.room is not None and frame.room < (needed := self._host.store.live_size(self.prefix)):
                    refusal = wire.NoChunk(frame.group, frame.pull, needed)
                    self._host.network.send(sender, wire.encode(refusal), Channel.BULK)
                    return
                self._asked[sender] = frame
                spawn(self._host, self._answer(sender, frame))
                if not self._held and not self._certified:
                    self.hold(meta)  # The old one was released; the engine can offer a newer one now.
            case wire.Chunk() | wire.NoChunk():
                if self._pull is None or self._pull.complete:
                    return
                if needed := self.guard.missing_space(sender, frame):
                    self.stop_pull()
                    self._pulling = Task(self._host, partial(self._abandon, self._pull.meta, needed))
                    self._pull = None
                    self._pulling.start()
                else:
                    self.pulled_chunks += isinstance(frame, wire.Chunk)
                    self._pull.received(sender, frame)

    # Snapshots for other members.

    def _answer(self, sender: NodeId, request: wire.ChunkRequest) -> Waits[None]:
        """Send the requested chunks as background work, until their receiver makes another request."""
        host, rest = self._host, request
        while self._asked[sender] is request and host.runs(self._group):
            held = self.held_at(request.index)
            if held is None or held.meta.epoch != request.epoch:
                host.network.send(sender, wire.encode(wire.NoChunk(request.group, request.pull)), Channel.BULK)
                return
            yield Wait(partial(host.scheduler.run_later, host.scheduler.background))
            if held not in self._held or not host.runs(self._group):
                continue  # It was released during the wait.
            chunk, following = held.chunk_and_rest(rest, host.clock.now())
            chunk = replace(chunk, allows_stubs=host.store.allows_stubs())
            host.network.send(sender, wire.encode(chunk), Channel.BULK)
            if following is None:
                return
            rest = following
            yield Pause(0)  # A chunk is longer than a slice, so a turn has only one.

    def hold(self, meta: SnapshotMeta, pieces: bytes | None = None) -> None:
        """Take a snapshot of the applied state, which `meta` describes, and release the earlier ones.

        `pieces`: see `HeldSnapshot`. With them, the previous snapshot and those that are being pulled stay.
        """
        self._group.commit_table()
        stored = self._host.store.pin(self.prefix)  # The rows as they are stored, unlike those of `Group.pin`.
        now = self._host.clock.now()
        self._let_go(list(self._held) if pieces is None else [held for held in self._held[:-1] if not held.in_use(now)])
        asked = now if pieces is None else now - PULL_TIMEOUT  # A checkpoint's snapshot has had no request yet.
        self._held.append(HeldSnapshot(meta, stored, self._host.flush_policy.chunk_bytes, asked, pieces))
        self._host.metrics.snapshots_taken += 1
        self._group.add_event(events.SnapshotTaken(meta))

    def held_at(self, index: Index) -> HeldSnapshot | None:
        return next((held for held in self._held if held.meta.index == index), None)

    def release(self, unused_since: Instant | None = None) -> None:
        """Release all snapshots held for other members, or only those without a request since this instant."""
        gone = [held for held in self._held if unused_since is None or held.used <= unused_since]
        self._let_go(gone)
        self._group.inbox.extend([events.SnapshotReleased(held.meta.index) for held in gone if self._certified])

    def _let_go(self, snapshots: list[HeldSnapshot]) -> None:
        for snapshot in snapshots:
            snapshot.release()
            self._held.remove(snapshot)

    def in_use(self) -> list[Index]:
        """The indexes of the snapshots that members are pulling."""
        now = self._host.clock.now()
        asked = [request.index for request in self._asked.values()]
        return [held.meta.index for held in self._held if held.in_use(now) and held.meta.index in asked]

    def asked_by(self, member: NodeId) -> Index:
        """The index of the last snapshot that this member has requested, or 0."""
        return self._asked[member].index if member in self._asked else 0

    # A snapshot from another member.

    def fetch(
        self, effect: effects.FetchSnapshot, current: TableView, make_machine: Callable[[Table], Machine]
    ) -> None:
        """Pull a snapshot into the next generation, instead of any earlier one."""
        self.stop_pull()
        prefix = self._descriptor.next().prefix(self._group.id)
        self._host.store.drop(prefix)
        # A certified pull rebuilds the current rows. Any other stores them exactly as they arrive.
        store = self._host.store
        table = MvccTable(store, prefix, is_plain=True) if effect.meta.digest else store.table(prefix)
        self.guard.begin(effect.sources, store.live_size(self.prefix))
        arguments = self._host, self._group.id, effect, table
        if effect.meta.digest:  # Before the pull, since that starts a machine on this table.
            for key, row in list(current.scan(*OWN_ROWS)):
                table.put(key, row)
        self._pull = CertifiedPull(*arguments, make_machine) if effect.meta.digest else SnapshotPull(*arguments)
        self._pull.free_bytes = None if self.guard.is_trial else self.guard.usable_bytes()
        self._pulling = Task(self._host, partial(self._run_pull, self._pull, effect.sources)).start()

    def stop_pull(self) -> None:
        """Stop a running pull, without a report to the engine."""
        if self._pulling is not None:
            self._pulling.stop()

    def _run_pull(self, pull: SnapshotPull, sources: tuple[NodeId, ...]) -> Waits[None]:
        """Pull, and tell the engine. The pull has succeeded if the new table has the requested log position."""
        group, meta = self._group, pull.meta
        # Only the first pull is slow. If the log has outrun it, the next one must be faster.
        is_move = group.ids.since > 0 and not group.applied
        yield from pull.run(self._host.flush_policy.chunk_bytes * SECOND // MOVE_BYTES_PER_SECOND if is_move else 0)
        applied = pull.table.get(APPLIED)
        ok = pull.complete and applied is not None and decode_meta(applied).position == meta.position
        # A leader may offer its snapshot before it has heard this replica, whose state may be the last of its lineage.
        ok = ok and group.eras.admits_snapshot(sources[0], pull.table, meta.index, group.applied)
        self._pulling = None
        if not ok:
            self._pull = None
            self._drop_pulled()
        group.add_event(events.SnapshotFetched(meta, ok))

    def check_progress(self) -> None:
        """Delete a pulled snapshot that the log has overtaken, since the engine will never install it."""
        self.guard.check_progress()
        if self._pull is not None and self._pulling is None and self._pull.meta.index <= self._group.applied:
            self._pull = None
            self._drop_pulled()

    def _abandon(self, meta: SnapshotMeta, needed: int) -> Waits[None]:
        """End a pull that has no space. The engine is told later, since it would begin the next one at once."""
        self._drop_pulled()
        yield from self.guard.wait_for_room(needed)
        self._group.add_event(events.SnapshotFetched(meta, False))

    def _drop_pulled(self) -> None:
        prefix = self._descriptor.next().prefix(self._group.id)
        if next(self._host.store.table(prefix).scan(b"", None), None) is not None:
            self._host.store.drop(prefix)
            self._flusher.flush_after_turn()  # The store frees the space only after a flush.

    def install(self, effect: effects.InstallSnapshot, use: Callable[[bytes], None]) -> None:
        """Make the pulled snapshot the group's state. `use` gets its prefix once this is durable."""
        pull = self._pull
        assert pull is not None and pull.complete and pull.meta.position == effect.meta.position, (
            "fetched before installed"
        )
        store_descriptor(self._host.descriptors, self._group.id, self._descriptor.next())
        self._flusher.flush(lambda: self._installed(pull, use))

    def _installed(self, pull: SnapshotPull, use: Callable[[bytes], None]) -> None:
        """Switch to the table of an installed snapshot. Its descriptor is durable, so a restart uses it, too."""
        if not self._host.runs(self._group):
            return  # The group was deleted during the flush.
        assert pull.meta.index > self._group.applied, "an engine installs only what is ahead of it"
        self._host.store.drop(self.prefix)
        self._descriptor, self._pull, self._pulling = self._descriptor.next(), None, None
        use(self.prefix)
        self.guard.installed()
