"""`follow`: the existing rows of a collection, and then their changes, from a position that the consumer saves.

A position says: the consumer has the rows up to a key, as they were at a revision. A page of rows at that revision
advances the key. Events advance the revision, and those of later keys are left out, since a page will show their
result. The two take turns, so the first copy needs no old revision, however long it takes.

Evidence: tests/client/collections/test_follow.py.
"""

from __future__ import annotations

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Generic, Self
from zlib import crc32

import msgspec
from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.watches import row_key
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.kv import RANGE
from ostraka.client.layers import calls_of, decode_ahead, is_closed, streams_of
from ostraka.client.operations import prefix_end
from ostraka.client.results import KeyValue
from ostraka.client.watch import MAX_RETRY_PAUSE, AsyncWatch, Bookmark, Event
from ostraka.errors import Compacted, EventsLost, FutureRevision, OstrakaError
from ostraka.text import escaping_logger
from ostraka.transport import clocks

log: Final = escaping_logger("ostraka.client")

BATCH_ROWS: Final = 100  # Rows after which a batch takes no further transaction.
PROGRESS_INTERVAL: Final = 5.0  # Seconds after which the position advances without a change of rows.


@dataclass(frozen=True)
class Restart:
    """The first copy begins: discard all rows that you have. It has no `changes`, so no consumer can overlook it."""

    position: str


@dataclass(frozen=True)
class RowBatch(Generic[Row]):
    """Changes to apply in order, and the position after them. It never has only a part of a transaction's changes."""

    changes: list[tuple[Any, Row | None]]
    """Each has the key, as `get` takes it, and the row. None: it was deleted."""
    position: str
    revision: int
    """After this batch, the consumer's rows are those of this revision."""
    is_complete: bool
    """False while the first copy lacks rows."""


class _Position(msgspec.Struct, frozen=True, array_like=True):
    """Consumers store it, so its fields are a format."""

    collection: int  # A checksum of its name.
    database: int = 0  # A checksum of the cluster's id and the keyspace's name.
    revision: int = 0  # 0: the consumer needs a `Restart`.
    copied: bytes | None = b""  # The encoded key of the last row that the first copy has reached. None: it has ended.
    # The newest change that the consumer has. It reveals an older copy of the database that has reused revisions.
    newest_revision: int = 0
    newest_key: bytes = b""
    newest_checksum: int = 0

    def __str__(self) -> str:
        data = msgspec.msgpack.encode(self)
        return urlsafe_b64encode(data + crc32(data).to_bytes(4)).decode().rstrip("=")


def _parse(text: str) -> _Position:
    with suppress(TypeError, ValueError, msgspec.DecodeError):
        data = urlsafe_b64decode(text + "==")
        if crc32(data[:-4]).to_bytes(4) == data[-4:]:
            return msgspec.msgpack.decode(data[:-4], type=_Position)
    raise ValueError(f"{text!r:.80} is no position: give the `position` of an item of follow(), or None to begin")


def _checksum(pair: KeyValue | None) -> int:
    return crc32(b"%d %b" % (pair.mod_revision, pair.value)) if pair is not None and pair.version else 0


class AsyncFollower(Generic[Row]):
    """The result of `follow`: iterate over it with `async for`, in one task at a time.

    After its first request, it waits for an unavailable cluster without limit. An error or a cancellation loses
    nothing: the next call tries the same batch again.
    """

    def __init__(self, reader: RowReader[Row], position: str | None) -> None:
        self._reader: Final = reader
        self._client: Final = reader.client
        self._name: Final = reader.indexes.name
        self._prefix: Final = reader.indexes.row_prefix
        beginning = _Position(crc32(self._name.encode()))
        self._at = beginning if position is None else _parse(position)
        if self._at.collection != beginning.collection:
            raise ValueError(f"this position is of another collection than {self._name}: save one for each collection")
        self._latest = 0  # The revision that the events must reach before the next page; 0: no request has succeeded.
        self._watch: AsyncWatch[Event | Bookmark] | None = None  # None: the position must be checked first.
        self._events: list[Event] = []  # Those that were received after the position.
        self._closed = False

    async def close(self) -> None:
        """End the iteration."""
        self._closed = True
        await self._end_watch()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Restart | RowBatch[Row]:
        while not self._closed:
            try:
                if (item := await self._step()) is not None:
                    return item
            except OstrakaError as error:
                await self._end_watch()
                if not (self._latest and is_temporary(error)) or is_closed(self._client):
                    raise
                log.warning("the follower of %s keeps retrying: %s", self._name, error)
                await clocks.sleep(MAX_RETRY_PAUSE)
        await self._end_watch()  # It may have begun during `close`.
        raise StopAsyncIteration

    async def _step(self) -> Restart | RowBatch[Row] | None:
        if self._watch is None:
            return await self._begin()
        if self._at.copied is not None and self._at.revision >= self._latest:
            return await self._next_page(self._at.copied)
        return await self._next_changes(self._watch)

    async def _begin(self) -> Restart | None:
        """Watch from the position, or from now if the position is not in this database's history."""
        calls, at = calls_of(self._client), self._at
        await self._reader.indexes.schema(await self._reader.transaction())  # It refuses another key.
        header = (await calls.unary(RANGE, etcd.RangeRequest(key=self._prefix), writes=False)).header
        database = crc32(f"{header.cluster_id} {calls.keyspace if calls.is_sharded else ''}".encode())
        is_valid = at.database == database and 0 < at.revision <= header.revision
        if is_valid and at.newest_key:
            with suppress(Compacted):  # The watch will tell if that matters.
                newest = await self._client.get(self._prefix + at.newest_key, revision=at.revision)
                is_valid = _checksum(newest) == at.newest_checksum
        if not is_valid:
            self._at = _Position(at.collection, database, header.revision)
        self._latest = header.revision
        self._watch = self._client.watch(prefix=self._prefix, start_revision=self._at.revision + 1, bookmarks=True)
        return None if is_valid else Restart(str(self._at))

    async def _end_watch(self) -> None:
        watch, self._watch, self._events = self._watch, None, []
        if watch is not None:
            await watch.close()

    async def _next_page(self, after: bytes) -> RowBatch[Row] | None:
        start, revision = self._prefix + after + b"\0", self._at.revision
        try:
            page = await self._client.range(start, prefix_end(self._prefix), limit=BATCH_ROWS, revision=revision)
        except Compacted:
            self._latest = revision + 1
            return None
        except FutureRevision:  # An older copy has replaced the database.
            await self._end_watch()
            return None
        copied = page.kvs[-1].key.removeprefix(self._prefix) if page.more else None
        batch = await self._advance(page.kvs, revision, copied)
        self._latest = page.revision
        return batch

    async def _next_changes(self, watch: AsyncWatch[Event | Bookmark]) -> RowBatch[Row] | None:
        at = self._at
        try:
            if not self._events:
                item = await self._wait_for(watch)
                await decode_ahead(watch)
                while item is not None:
                    if isinstance(item, Event):
                        self._events.append(item)
                    is_full = len(self._events) >= BATCH_ROWS and watch.revision >= self._events[-1].revision
                    item = None if is_full else watch.pop()
        except EventsLost:
            if streams_of(watch) == 1:
                log.warning("the follower of %s begins again, since its next changes are compacted", self._name)
                self._at = _Position(at.collection)
        if streams_of(watch) > 1 or not self._at.revision:
            # A reconnected watch may have reached another history. It also ignores requested bookmarks, so it may
            # report a loss that lies before the position.
            await self._end_watch()
            return None
        if watch.revision <= at.revision:
            return None
        pairs = [event.kv for event in self._events if at.copied is None or event.key <= self._prefix + at.copied]
        batch = await self._advance(pairs, watch.revision, at.copied)
        self._events = []
        return batch if pairs or batch.is_complete else None

    async def _wait_for(self, watch: AsyncWatch[Event | Bookmark]) -> Event | Bookmark | None:
        """The next item; None if the watch was closed or reconnected. Meanwhile it requests bookmarks."""

        async def request_bookmarks() -> None:
            while streams_of(watch) == 1:
                await clocks.sleep(PROGRESS_INTERVAL)
                await watch.request_progress()
            await watch.close()  # A database that lacks the position would not even send a bookmark.

        await watch
        if self._at.copied is not None:
            await watch.request_progress()
        requests = asyncio.create_task(request_bookmarks())
        try:
            return await anext(watch, None)
        finally:
            requests.cancel()

    async def _advance(self, pairs: Sequence[KeyValue], revision: int, copied: bytes | None) -> RowBatch[Row]:
        """Decode rows and deletions, and move the position past them. Raises ValueError, and then changes nothing."""
        changes = []
        for pair in pairs:
            try:
                row = (await self._reader.row(pair.key, pair.value))[0] if pair.version else None
            except ValueError as error:
                # The history can't be corrected, so an error for a replaced row would stop this consumer forever.
                # The replacement follows as an event, since the position has now reached this key.
                current = await self._client.get(pair.key)
                if current is not None and current.mod_revision == pair.mod_revision:
                    raise ValueError(
                        f"{error}. Correct the row or the class, and resume at the last position"
                    ) from None
            else:
                changes.append((row_key(self._reader, pair.key), row))
        at = replace(self._at, revision=revision, copied=copied)
        newest = max(pairs, key=lambda pair: pair.mod_revision, default=None)
        if newest is not None and newest.mod_revision > at.newest_revision:
            key = newest.key.removeprefix(self._prefix)
            at = replace(at, newest_revision=newest.mod_revision, newest_key=key, newest_checksum=_checksum(newest))
        self._at = at
        return RowBatch(changes, str(at), revision, is_complete=copied is None)
