"""Calls that go through any number of keys of a sharded keyspace, page by page: `RangeStream`, and hashes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from zlib import crc32

from msgspec.structs import replace

from ostraka.api.packing import Packer, pack_more_keys, pack_stream_part
from ostraka.database.commands import Failure, KeyValue, Range, encode
from ostraka.database.mvcc import OPEN_END, UNLIMITED_ROWS
from ostraka.server.rpc.calls import CANCELLED, Rpc
from ostraka.server.rpc.steps import CallRefused, Coordinate, Pause, Result, Steps, StopTimeout, Wait
from ostraka.sharding.commands import FoundAt
from ostraka.sharding.reads import read_page
from ostraka.translation.refusals import TOO_MANY_REQUESTS
from ostraka.transport.http2.server import ServerCall


def stream_pages(rpc: Rpc, packer: Packer, query: Range, revision: int) -> Steps[Result]:
    """Send a range in parts, and return the last part. `revision`: that of the keyspace when the call began.

    The last key must come with the header and the count, because Kubernetes stops reading at its limit.
    """
    rest = replace(query, revision=max(query.revision, 0) or revision)
    wanted, count = query.limit if query.limit > 0 else UNLIMITED_ROWS, 0
    unsent: list[KeyValue] = []
    while True:
        left = max(wanted - count, 0)
        page = yield from _page(rpc, replace(rest, limit=left, count_only=not left))
        if refusal := rpc.member.access.command_refusal(rpc.call, query, rpc.sharded.keyspace.name):
            return refusal  # The user has lost the permission since the call began.
        unsent += page.kvs[:left]
        rest, count = replace(rest, key=page.next), count + page.count
        if not page.next:
            return pack_stream_part(packer.range_response(revision, unsent, count > wanted, count))
        if len(unsent) > 1 and count < wanted:
            part, unsent = pack_stream_part(pack_more_keys(unsent[:-1])), unsent[-1:]
            yield from _send(rpc, part)


def hash_keys(rpc: Rpc, revision: int) -> Steps[int]:
    """A hash of all keys at a revision, with their values, revisions and leases. Moves and compactions keep it."""
    crc, start = 0, b"\0"
    while start:
        page = yield from _page(rpc, Range(start, OPEN_END, revision=revision))
        crc, start = crc32(b"".join(map(encode, page.kvs)), crc), page.next
    return crc


def _page(rpc: Rpc, query: Range) -> Steps[FoundAt]:
    """Read the next page in a later turn, with a timeout of its own."""
    yield StopTimeout()
    yield Pause(0)
    page: FoundAt | Failure = yield Coordinate(read_page(rpc.sharded.keyspace.ledger, query))
    if isinstance(page, Failure):
        raise CallRefused(page)
    if rpc.call.over:
        raise CallRefused(CANCELLED)
    return page


def _send(rpc: Rpc, part: bytes) -> Steps[None]:
    """Send a part, and wait until the client has read it."""
    if not rpc.member.unread.has_room(rpc.call, len(part)):
        raise CallRefused(TOO_MANY_REQUESTS)
    rpc.call.send(part)
    if rpc.call.unsent:
        rpc.member.unread.total += len(part)
        yield Wait(partial(_when_read, rpc.call), has_timeout=False)


def _when_read(call: ServerCall, then: Callable[[], None]) -> None:
    call.on_drained = call.on_cancel = then
