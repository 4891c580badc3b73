"""The snapshots of one group: those that it holds for other members, and the one that it pulls and installs.

A pull fills the next generation of the group's state (`state_location`). Installing it makes that generation the
present one. `node.snapshots.transfer` has the protocol between the members.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from ostraka.model import effects, events
from ostraka.model.ids import SECOND, Index, Instant, NodeId
from ostraka.model.machine import Machine
from ostraka.model.requests import SnapshotMeta
from ostraka.node.driver import Driver
from ostraka.node.flushing import Flusher
from ostraka.node.host_core import HostCore
from ostraka.node.snapshots.state_location import APPLIED, decode_meta, store_descriptor, stored_descriptor
from ostraka.node.snapshots.transfer import CertifiedPull, HeldSnapshot, HeldSnapshots, SnapshotPull
from ostraka.transport import wire
from ostraka.transport.network import Channel

if TYPE_CHECKING:
    from ostraka.storage.table.table import Table

MOVE_BYTES_PER_SECOND = 8 << 20  # Maximum speed at which an added replica pulls its state.
MAX_LOG_FOR_PULL_BYTES = 256 << 20  # Maximum size of the entries kept for a member that pulls a snapshot.


class GroupSnapshots:
    """Holds, pulls and installs the snapshots of one group, and reports each result to its engine."""

    def __init__(self, host: HostCore, flusher: Flusher, group: Driver, certified: bool) -> None:
        """`certified`: True if snapshots have certified digests."""
        self.applied_bytes = 0  # Size of the entries that were applied since the last snapshot for other members.
        self.pulled_pieces = 0
        self._host: Final = host
        self._flusher: Final = flusher
        self._group: Final = group
        self._certified: Final = certified
        self._descriptor = stored_descriptor(host.descriptors, group.id)
        self._held: Final = HeldSnapshots(host.upkeep.chunk_bytes)
        self._asked: Final[dict[NodeId, wire.AskChunk]] = {}  # The pieces that each member still waits for.
        self._pull: SnapshotPull | None = None

    @property
    def prefix(self) -> bytes:
        """Prefix of the store's keys with the group's present state."""
        return self._descriptor.prefix(self._group.id)

    @property
    def generation(self) -> int:
        """The number of snapshots that were installed."""
        return self._descriptor.generation

    def drop_leftovers(self) -> None:
        """Delete the rows of a snapshot that was not installed, and those of a state that a snapshot has replaced.

        The last process may have ended before it could do so.
        """
        self._host.store.drop(self._descriptor.next().prefix(self._group.id))
        if self._descriptor.generation:
            self._host.store.drop(self._descriptor.before().prefix(self._group.id))

    def received(self, sender: NodeId, frame: wire.AskChunk | wire.Chunk | wire.NoChunk, meta: SnapshotMeta) -> None:
        """Handle a frame about a snapshot. `meta` describes the group's applied state."""
        match frame:
            case wire.AskChunk():
                self._asked[sender] = frame
                self._answer(sender, frame)
                if not self._held.states and not self._certified:
                    self.hold(meta)  # The old one was released; the engine can offer a newer one now.
            case wire.Chunk() | wire.NoChunk():
                if self._pull is not None:
                    self.pulled_pieces += isinstance(frame, wire.Chunk)
                    self._pull.received(sender, frame)

    # Snapshots for other members.

    def _answer(self, sender: NodeId, ask: wire.AskChunk) -> None:
        """Send the requested pieces, one in each turn of the event loop, until their receiver makes another request."""
        if self._asked.get(sender) is not ask or not self._host.runs(self._group):
            return
        answer, rest = self._held.chunk(ask, self._host.clock.now())
        self._host.network.send(sender, wire.encode(answer), Channel.BULK)
        del self._asked[sender]
        if rest is not None:
            self._asked[sender] = rest
            self._host.clock.call_soon(partial(self._host.attempt, partial(self._answer, sender, rest)))

    def hold(self, meta: SnapshotMeta, pieces: bytes | None = None) -> None:
        """Take a snapshot of the applied state, which `meta` describes. `pieces`: see `HeldSnapshot`."""
        self._group.commit_all()
        stored = self._host.store.pin(self.prefix)  # The rows as they are stored, unlike those of `Group.pin`.
        self._held.hold(meta, stored, self._host.clock.now(), pieces)
        self.applied_bytes = 0
        self._host.metrics.snapshots_taken += 1
        self._group.add_event(events.SnapshotTaken(meta))

    def held_at(self, index: Index) -> HeldSnapshot | None:
        return next((each for each in self._held.states if each.meta.index == index), None)

    def release(self, unused_since: Instant | None = None) -> None:
        """Release all snapshots held for other members, or only those without a request since this instant."""
        gone = self._held.let_go(unused_since)
        self._group.inbox.extend([events.SnapshotReleased(index) for index in gone if self._certified])

    def compactable_index(self) -> Index:
        """The index up to which the log may be compacted: flushed entries, except those after a snapshot being pulled.

        Otherwise a slow pull would end with a snapshot that the log no longer continues, and would start again for
        ever.
        """
        if not self._held.states or self.applied_bytes > MAX_LOG_FOR_PULL_BYTES:
            return self._group.flushed
        return min([self._group.flushed, *self._held.in_use(self._host.clock.now())])

    # A snapshot from another member.

    def fetch(self, effect: effects.FetchSnapshot, make_machine: Callable[[Table], Machine]) -> None:
        """Pull a snapshot into the next generation, instead of any earlier one."""
        self.stop_pull()
        prefix = self._descriptor.next().prefix(self._group.id)
        self._host.store.drop(prefix)
        table = self._host.store.table(prefix)  # Stores the rows exactly as they arrive.
        wanted = self._host, self._group.id, effect, table, partial(self._fetched, effect.sources)
        self._pull = CertifiedPull(*wanted, make_machine) if effect.meta.digest else SnapshotPull(*wanted)
        # Only the first pull is slow. If the log has outrun it, the next one must be faster.
        is_move = self._group.ids.since and not self._group.applied
        self._pull.start(self._host.upkeep.chunk_bytes * SECOND // MOVE_BYTES_PER_SECOND if is_move else 0)

    def stop_pull(self) -> None:
        """Stop a running pull, without a report to the engine."""
        if self._pull is not None:
            self._pull.stop()

    def _fetched(self, sources: tuple[NodeId, ...], meta: SnapshotMeta) -> None:
        """Report the end of a pull to the engine. It has succeeded if the new table has the requested log position."""
        assert self._pull is not None
        applied = self._pull.table.get(APPLIED)
        ok = self._pull.complete and applied is not None and decode_meta(applied).position == meta.position
        # A leader may offer its snapshot before it has heard this replica, whose state may be the last of its lineage.
        ok = ok and self._group.eras.admits_snapshot(sources[0], self._pull.table, meta.index, self._group.applied)
        self._group.add_event(events.SnapshotFetched(meta, ok))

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
        self._descriptor, self._pull = self._descriptor.next(), None
        use(self.prefix)
