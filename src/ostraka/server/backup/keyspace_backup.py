"""The backup of a sharded keyspace on a node that lacks replicas: it reads the history for the backup's process."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.api.services import HOLD_INTERVAL
from ostraka.backup.pages import REQUEST, framed
from ostraka.database.features import Feature
from ostraka.database.mvcc import encode_change_id
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, GroupId
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.server.backup.process import BackupProcess, content_flags
from ostraka.sharding.commands import (
    HoldHistory,
    KeyRange,
    ListHeldRanges,
    ReadLeases,
    ReadOlderVersions,
    Timestamp,
    VersionPage,
    encode,
)
from ostraka.sharding.groups.rows import saved_compaction
from ostraka.sharding.reads import MAX_MOVE_PAUSE, fresh_snapshot
from ostraka.sharding.recovery import propose
from ostraka.sharding.routing import parts_by_owner
from ostraka.sharding.steps import Applied, GroupReadIndex, PauseWork, RunQuery, Work, all_of, ask

PAGE_ATTEMPTS: Final = 3
"""Number of attempts to read one page, so that an election does not end a long backup."""

PAGE_BYTES: Final = 1 << 20
"""Approximate maximum size of the versions that a group reads for one page."""


class BackupPages:
    """The pages for `export_keyspace.ReceivedHistory`: the leases, the versions, and the compacted revision.

    A compaction may run meanwhile. It removes a deletion together with the earlier versions of its key. So the newest
    versions are read first: otherwise the backup could get a key, and miss its deletion.
    """

    def __init__(self, ledger: GroupId, timestamp: Timestamp, since: Timestamp = 0) -> None:
        """`since`: the versions up to this timestamp are not needed."""
        self._first_needed: Final = encode_change_id(since + 1, 0)
        self._ledger: Final = ledger
        self._timestamp: Final = timestamp
        # Key ranges, and the change id before which their versions are unread.
        self._unread: list[tuple[tuple[KeyRange, ...], bytes]] = [
            ((KeyRange(b"", b""),), encode_change_id(timestamp + 1, 0))
        ]
        self._has_leases = self._has_all = False

    def next(self) -> Work[bytes]:
        """Read the next page; empty: there are no more. It can be repeated after an error."""
        if not self._has_leases:
            leases = yield from ask(self._ledger, ReadLeases(None))
            self._has_leases = True
            return encode(leases)
        while self._unread:
            page = yield from self._versions()
            if page is not None:
                return encode(list(zip(page.versions, page.subs, strict=True)))
        if self._has_all:
            return b""
        snapshot = yield from fresh_snapshot(self._ledger)
        held = yield from all_of([ask(group, ListHeldRanges()) for group in snapshot.needed])
        self._has_all = True
        return encode(max([saved_compaction(history.compacted, history.retained, self._timestamp) for history in held]))

    def _versions(self) -> Work[VersionPage | None]:
        """Read from the current owner, since a range moves with its history. None: it has not adopted the range yet."""
        ranges, position = self._unread[-1]
        snapshot = yield from fresh_snapshot(self._ledger)
        (group, owned, _), *others = parts_by_owner(snapshot.ranges, ranges, (), bytes)
        yield Applied(group, snapshot.needed[group])
        page: VersionPage | None = yield RunQuery(group, ReadOlderVersions(owned, position, PAGE_BYTES))
        if page is None:
            yield PauseWork(MAX_MOVE_PAUSE)
            yield GroupReadIndex(group)
            return None
        self._unread[-1:] = [(keys, position) for _, keys, _ in others]
        if page.more and page.position > self._first_needed:
            self._unread.append((owned, page.position))
        return page


class KeyspaceBackup(BackupProcess):
    """A backup whose process gets `BackupPages`. Its timestamp is not after a `Coordinator.complete_snapshot`."""

    def __init__(
        self,
        keyspace: OpenKeyspace,
        timestamp: Timestamp,
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
        without_history: bool = False,
        since: int | None = None,
    ) -> None:
        arguments = ["", "0", str(timestamp), *content_flags(without_history, since)]
        super().__init__("backup.saving.export_keyspace", arguments, partial(self._received, on_data), on_end)
        self._keyspace: Final = keyspace
        self._pages: Final = BackupPages(keyspace.keyspace.ledger, timestamp, since or 0)
        self._has_sent_all = False
        spawn(keyspace.routes.host, self._hold_history(keyspace.routes.host.rng.getrandbits(62), timestamp))

    def _hold_history(self, hold: int, timestamp: Timestamp) -> Waits[None]:
        """Keep the history until all pages are read. A slow renewal must not delay the next one."""
        keyspace = self._keyspace
        while Feature.HISTORY_HOLDS.is_in(keyspace.version()):
            held = 0 if self._stopped or self._has_sent_all else timestamp
            keyspace.run(propose(keyspace.keyspace.ledger, HoldHistory(hold, held)), lambda _reply, _error: None)
            if not held:
                return
            yield Pause(HOLD_INTERVAL * SECOND)

    def _received(self, on_data: Callable[[bytes], None], output: bytes) -> None:
        if self._has_sent_all or output != REQUEST:
            on_data(output)
        else:
            spawn(self._keyspace.routes.host, self._send_page())

    def _send_page(self) -> Waits[None]:
        for _ in range(PAGE_ATTEMPTS):
            try:
                page: bytes = yield Wait(partial(self._keyspace.run, self._pages.next()))
            except OstrakaError as error:
                failure = f"{error}: try again"
            else:
                self._has_sent_all = not page
                self.write(framed(page))
                return
        if not self._stopped:
            self.stop()
            self._on_end(failure)
