"""The Snapshot method of etcd's Maintenance service: it streams a backup of this member's state to the client.

The backup includes everything that this member had applied when the call came. Another process creates it, and the
member forwards the data. With a slow client, the member also reads from that process more slowly (flow control).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.packing import pack_snapshot_part
from ostraka.api.services import CHANGES_SINCE, LEFT_OUT, LEFT_OUT_BUCKETS, UNCONFIRMED, WITH_MOMENT, WITHOUT_HISTORY
from ostraka.backup.etcd_file.bbolt import size_of
from ostraka.backup.pages import REQUEST
from ostraka.database.commands import ReadStatus
from ostraka.database.features import Feature
from ostraka.errors import StorageError
from ostraka.model.ids import SECOND, Duration
from ostraka.server.basics.store_readers import RunningBackup
from ostraka.server.monitoring.call_texts import shown_address
from ostraka.server.rpc.calls import CANCELLED, MethodStats, Rpc, refuse
from ostraka.server.rpc.keyspaces.backups import Source, StartBackup
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Pause, Result, Steps, Wait
from ostraka.server.services.cluster.moment import MomentFinder
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

MAX_CONCURRENT_SNAPSHOTS: Final = 2
"""Maximum number of simultaneous calls. Each has a process, which keeps the files of its backup on the disk."""

MAX_UNREAD_BYTES: Final = 1 << 20
"""Maximum number of unsent bytes. Above it, no more data is read from the process."""

MIN_MESSAGE_BYTES: Final = 256 << 10
"""Minimum size of the data in a message, except the last one. Each message takes time from other clients."""

IDLE_TIMEOUT: Final[Duration] = 60 * SECOND
"""Time after which a call is ended if the client reads no data."""

_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
_UNREAD: Final = (Status.DEADLINE_EXCEEDED, "ostraka: backup aborted: the client has read no data for a minute")
_NOT_HERE: Final = (Status.UNIMPLEMENTED, "ostraka: this member has its data only in memory, so it can't save a backup")


class Snapshots:
    """The Snapshot method of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.stats: Final[MethodStats] = member.stats_of(_SNAPSHOT)
        self.running: Final[set[_Stream]] = set()
        member.on_stop.append(self._stop)

    def register(self, methods: Methods) -> None:
        methods.unary(_SNAPSHOT, self.snapshot, ServedBy.LEARNERS)

    def snapshot(self, rpc: Rpc, request: etcd.SnapshotRequest) -> Steps[Result]:
        """Stream a backup. That of a sharded keyspace has one revision of all its groups."""
        if self.member.start_backup is None:
            return _NOT_HERE
        begin = yield from rpc.keyspace.backup(rpc, partial(self._start_reader, rpc, self.member.start_backup))
        if rpc.call.over:
            return CANCELLED
        if len(self.running) >= MAX_CONCURRENT_SNAPSHOTS:
            return TOO_MANY_REQUESTS
        if WITHOUT_HISTORY in rpc.call.metadata:
            begin = partial(begin, without_history=True)
        if (since := rpc.call.metadata.get(CHANGES_SINCE)) is not None:
            if not (since.isdecimal() and len(since) < 20):
                return Status.INVALID_ARGUMENT, f"ostraka: the metadata {CHANGES_SINCE} must be a revision"
            begin = partial(begin, since=int(since))
        has_others = not rpc.keyspace.name and self.member.keyspaces.known()
        if (
            WITH_MOMENT in rpc.call.metadata
            and has_others
            and self.member.read(ReadStatus()).knows(Feature.BACKUP_MOMENTS)
        ):
            begin = partial(_start_with_moment, rpc, begin)
        yield from _Stream(self, rpc.call, () if rpc.keyspace.name else left_out(self.member)).run(begin)
        return None

    def _start_reader(
        self,
        rpc: Rpc,
        start: StartBackup,
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
        *arguments: Any,
        **options: Any,
    ) -> Source:
        """Start a backup that reads this node's store, unlike a `KeyspaceBackup`."""
        name = f"the backup for a client at {shown_address(rpc.flow.address)}"
        if self.member.access.is_own_backup(rpc.call.head):
            name = "the scheduled backup"
        self.member.store_readers.backups[rpc.call] = RunningBackup(name, abort=on_end)
        return start(on_data, on_end, *arguments, **options)

    def _stop(self) -> None:
        for stream in list(self.running):
            stream.end(SERVER_STOPPED)


def _start_with_moment(
    rpc: Rpc, start: StartBackup, on_data: Callable[[bytes], None], on_end: Callable[[str], None]
) -> Source:
    has_data = False

    def received(output: bytes) -> None:
        nonlocal has_data
        has_data = has_data or output != REQUEST
        if has_data:
            on_data(output)
        else:
            finder.find()

    source = start(received, on_end, with_moment=True)
    finder = MomentFinder(rpc, source.write)
    return source


def left_out(member: Member) -> tuple[tuple[str, str], ...]:
    """The metadata for what a backup of the default keyspace lacks: keyspaces and buckets, or PBFT's signatures."""
    if member.group.byzantine:
        return ((UNCONFIRMED, "1"),)
    keyspaces = ", ".join([keyspace.name for keyspace in member.keyspaces.known()])
    buckets = ", ".join([bucket.name for bucket in member.buckets.known().buckets])
    return tuple([pair for pair in ((LEFT_OUT, keyspaces), (LEFT_OUT_BUCKETS, buckets)) if pair[1]])


class _Stream:
    """One Snapshot call."""

    def __init__(self, snapshots: Snapshots, call: ServerCall, left_out: tuple[tuple[str, str], ...]) -> None:
        """`left_out`: the metadata with what the backup does not contain."""
        self._left_out: Final = left_out
        self._snapshots: Final = snapshots
        self._clock: Final = snapshots.member.host.clock
        self._call: Final = call
        self._source: Source | None = None
        self._unsent: list[bytes] = []  # Data of the next message.
        self._remaining: int | None = None  # Bytes of the file that were not sent yet. None: its size is not known yet.
        self._paused = False
        self._moved_at = self._clock.now()  # The last time when the client took data, or none was waiting.
        access = snapshots.member.access
        self._permitted_at: Final = access.current_version() if access.root_refusal(call) is None else None

    def run(self, start: Callable[..., Source]) -> Steps[None]:
        """Start the backup, and end the call if the client takes no more data."""
        running, call = self._snapshots.running, self._call
        running.add(self)
        call.on_cancel = partial(self.end, CANCELLED)
        yield Wait(self._flush, has_timeout=False)
        if self in running:
            self._source = start(call.guarded(self._received), call.guarded(self._ended))
        while self in running:
            if not self._paused:
                self._moved_at = self._clock.now()
            elif self._clock.now() - self._moved_at >= IDLE_TIMEOUT:
                self.end(_UNREAD)
            yield Pause(IDLE_TIMEOUT // 10)

    def _flush(self, done: Callable[[], None]) -> None:
        """Flush the table, since the other process reads its files."""
        try:
            self._snapshots.member.host.flusher.flush(done)
        except StorageError as failure:
            self._snapshots.member.host.fail(failure)
            self.end(SERVER_STOPPED)

    def end(self, refusal: Refusal | None) -> None:
        """End the call, and release the data."""
        if self not in self._snapshots.running:
            return
        self._snapshots.running.remove(self)
        self._snapshots.member.store_readers.backups.pop(self._call, None)
        if self._source is not None:
            self._source.stop()
        if refusal is None:
            if (audit := self._snapshots.member.audit) is not None:
                audit.replied(self._call, b"")
            self._snapshots.stats.handled[0] += 1
            self._call.finish(trailers=self._left_out)
        else:
            refuse(self._call, self._snapshots.stats, refusal)

    def _received(self, data: bytes) -> None:
        self._unsent.append(data)
        if sum(map(len, self._unsent)) >= MIN_MESSAGE_BYTES:
            self._send()

    def _send(self) -> None:
        data, self._unsent = self._unsent, []
        if self._remaining is None:
            # The process may have opened a later state than the call has seen. But it may also have counted its pages
            # for longer than a token lasts. So the caller is checked again only if the users have changed.
            access = self._snapshots.member.access
            may_differ = access.enabled and access.current_version() != self._permitted_at
            if may_differ and (refusal := access.root_refusal(self._call)) is not None:
                self.end(refusal)
                return
            self._remaining = 0 if CHANGES_SINCE in self._call.metadata else size_of(b"".join(data))
        call = self._call
        self._remaining = max(self._remaining - sum(map(len, data)), 0)
        call.send(pack_snapshot_part(self._remaining, data))
        if call.unsent > MAX_UNREAD_BYTES and self._source is not None:
            self._paused = True
            self._source.pause()
            call.on_drained = self._drained

    def _drained(self) -> None:
        self._moved_at = self._clock.now()
        if self._paused and self._source is not None:
            self._paused = False
            self._source.resume()

    def _ended(self, failure: str) -> None:
        member = self._snapshots.member
        text = f"could not send a backup to a client: {failure}" if failure else "has sent a backup to a client"
        if not member.access.is_own_backup(self._call.head):
            member.host.timeline.record("backup", f"{member.host.timeline.name(member.id)} {text}", bool(failure))
        if self._unsent and not failure:
            self._send()
        status = Status.UNAVAILABLE if failure.endswith("try again") else Status.INTERNAL  # A copier then goes on.
        self.end((status, f"ostraka: the backup failed: {failure}") if failure else None)
