"""Calls that go through any number of keys of a sharded keyspace, page by page: `RangeStream`, and hashes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from zlib import crc32

from ostraka.api.packing import Packer, as_stream_message
from ostraka.database.commands import Failure, Range, encode
from ostraka.database.mvcc import OPEN_END
from ostraka.database.ranges.listing import Listing
from ostraka.database.ranges.pages import Page
from ostraka.server.rpc.calls import CANCELLED, Rpc
from ostraka.server.rpc.steps import CallRefused, Coordinate, Pause, Result, Steps, StopTimeout, Wait
from ostraka.server.services.kv.ranges import send_part
from ostraka.sharding.commands import Snapshot
from ostraka.sharding.reads import PageFetcher, snapshot_since
from ostraka.transport.http2.server import ServerCall


def stream_pages(rpc: Rpc, packer: Packer, query: Range, snapshot: Snapshot) -> Steps[Result]:
    """Send a range in parts, and return the last part."""
    revision = snapshot.timestamp
    listing = Listing(query, revision, packs=True)
    fetcher = PageFetcher(rpc.sharded.keyspace.ledger, snapshot, max(query.revision, 0) or revision)
    while not listing.is_complete:
        yield Wait(partial(_take_slot, rpc, query), has_timeout=False)
        yield from _add_page(rpc, fetcher, listing)
        if refusal := rpc.member.access.command_refusal(rpc.call, query, rpc.sharded.keyspace.name):
            return refusal  # The user has lost the permission since the call began.
        if send_part(rpc, listing) and rpc.call.unsent:
            rpc.member.gates.long_reads.leave(rpc, query)
            yield Wait(partial(_when_read, rpc.call), has_timeout=False)
    for _ in listing.pack(packer.header(revision)):
        yield Pause(0)
    return as_stream_message(listing.parts)


def hash_keys(rpc: Rpc, revision: int) -> Steps[int]:
    """A hash of all keys at a revision, with their values, revisions and leases. Moves and compactions keep it."""
    ledger = rpc.sharded.keyspace.ledger
    fetcher = PageFetcher(ledger, (yield Coordinate(snapshot_since(ledger, revision))), revision)
    crc, start = 0, b"\0"
    while start:
        page = yield from _add_page(rpc, fetcher, Listing(Range(start, OPEN_END), revision))
        crc, start = crc32(b"".join(map(encode, page.pairs)), crc), page.bound
    return crc


def _add_page(rpc: Rpc, fetcher: PageFetcher, listing: Listing) -> Steps[Page]:
    """Read the next page in a later turn, with a timeout of its own."""
    yield StopTimeout()
    yield Pause(0)
    page: Page | Failure = yield Coordinate(fetcher.add_page(listing))
    if isinstance(page, Failure):
        raise CallRefused(page)
    if rpc.call.over:
        raise CallRefused(CANCELLED)
    return page


def _take_slot(rpc: Rpc, query: Range, then: Callable[[], None]) -> None:
    if rpc.member.gates.long_reads.may_continue(rpc, query, partial(_take_slot, rpc, query, then)):
        then()


def _when_read(call: ServerCall, then: Callable[[], None]) -> None:
    call.on_drained = call.on_cancel = then
