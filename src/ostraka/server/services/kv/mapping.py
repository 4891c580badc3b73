"""The mapped keys of a range in the default keyspace: see `api.mapped_ranges`.

They are read in the range's last slice. A key that would need a wait, an error or an old revision is left out.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.api.mapped_ranges import MAPPED_TAG, MAPPING, parse_mapping
from ostraka.api.packing import pack_more_keys
from ostraka.database.commands import KeyValue, ReadCurrent
from ostraka.database.mvcc import decode_pair
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import CallRefused
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

MAX_MAPPED_KEYS: Final = 128
MAX_MAPPED_BYTES: Final = 1 << 20  # Of their keys and values.

INVALID_MAPPING: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the metadata {MAPPING} must be a prefix and a key, in hex, with a comma between them; nothing was done",
)


def pack_mapped_keys(rpc: Rpc, response: bytes, revision: int) -> bytes:
    """The field to append to a `RangeResponse` that shows this revision. Raises CallRefused."""
    member = rpc.member
    query = ReadCurrent(_readable_keys(rpc, response))
    prefetcher = member.host.store.prefetcher
    is_cold = prefetcher is not None and prefetcher.is_cold(rpc.call.connection.now)
    if prefetcher is not None and is_cold and prefetcher.probe(partial(member.query, query)):
        return b""  # The client's own request lets a thread wait for the disk.
    current = member.query(query)
    if current is None or current[0] < revision:
        return b""
    pairs: list[KeyValue] = []
    bytes_left = MAX_MAPPED_BYTES
    for row in filter(None, current[1]):
        pair = decode_pair(row)
        if pair.mod_revision > revision:  # It has changed since then.
            continue
        bytes_left -= len(pair.key) + len(pair.value)
        if bytes_left < 0:
            break
        pairs.append(pair)
    return pack_more_keys(pairs, MAPPED_TAG)


def _readable_keys(rpc: Rpc, response: bytes) -> list[bytes]:
    """The keys that the call asks for, and that its user may read."""
    try:
        prefix, additional_key = parse_mapping(rpc.call.head.metadata[MAPPING])
    except ValueError:
        raise CallRefused(INVALID_MAPPING) from None
    pairs = etcd.RangeResponse.FromString(response).kvs[: MAX_MAPPED_KEYS - 1]
    keys = [additional_key] + [prefix + pair.value for pair in pairs]
    access = rpc.member.access
    return [key for key in keys if access.read_refusal(rpc.call, key) is None] if access.enabled else keys
