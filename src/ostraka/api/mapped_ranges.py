"""Mapped ranges: the reply to a range may also have the keys that its values name. This saves a second request.

A mapping is only a hint. The client reads each key that the reply lacks as usual. So it need not know whether the
server has ignored the hint, as etcd does, or has left out a key.

Follows:  `MappedKeys` in api/protocols/keyspaces.proto; FoundationDB's `getMappedRange`.
Evidence: tests/server/services/kv/test_mapped_ranges.py, tests/client/collections/test_lookup_requests.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from ostraka.api import etcd

MAPPING: Final = "ostraka-mapping"
MAX_MAPPING_BYTES: Final = 1 << 10  # A client omits a longer mapping, since servers and proxies limit metadata.
MAPPED_TAG: Final = b"\xc2\x3e"  # Field 1000, `pairs`.


def mapping_metadata(prefix: bytes, additional_key: bytes) -> tuple[tuple[str, str], ...]:
    """The metadata that asks for one additional key, and for the key `prefix + value` of each pair."""
    text = f"{prefix.hex()},{additional_key.hex()}"
    return ((MAPPING, text),) if len(text) <= MAX_MAPPING_BYTES else ()


def parse_mapping(text: str) -> tuple[bytes, bytes]:
    """The arguments of `mapping_metadata`. Raises ValueError."""
    prefix, additional_key = text.split(",")
    return bytes.fromhex(prefix), bytes.fromhex(additional_key)


def mapped_pairs(reply: Any) -> Iterable[Any]:
    """The mapped pairs of a `RangeResponse`. That message is etcd's, so it keeps them as an unknown field."""
    return etcd.MappedKeys.FromString(reply.SerializeToString()).pairs
