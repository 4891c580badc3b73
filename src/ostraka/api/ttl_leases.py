"""The extension of etcd's messages for a lease that ends soon after its last key, and the id of such a lease.

Such a lease may end long before its TTL, while the history still has its keys. So its id also tells its TTL, for a
mirror that reads this history. From its top, the id has a set bit, 6 bits for the TTL, 10 check bits, and 46 random
ones. Ostraka's other ids lack the first bit. Of other programs' random ids, one in 3,700 looks like such an id.

Follows: `TtlLease` in api/protocols/keyspaces.proto.
Reasons: docs/decisions/0007-leases.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.api import etcd

KEY_TTL_TAG: Final = b"\xc0\x3e"  # Field 1000, `key_ttl`.

_RANDOM_BITS: Final = 46
_CHECK_BITS: Final = 10
_CHECK_PATTERN: Final = 0x2B5  # So that round numbers, which programs choose as ids, fail the check.
_MARK: Final = 1 << 62
_MAX_EXPONENT: Final = 34  # That of the longest TTL.


def add_key_ttl(message: Any, key_ttl: int) -> None:
    """Extend a `LeaseGrantRequest`. That message is etcd's, so it keeps the number as an unknown field."""
    message.MergeFromString(etcd.TtlLease(key_ttl=key_ttl).SerializeToString())


def key_ttl_of(message: Any) -> int:
    """The `key_ttl` of a `LeaseGrantRequest` or a `Lease`; 0 if it has none."""
    return int(etcd.TtlLease.FromString(message.SerializeToString()).key_ttl)


def new_ttl_lease_id(ttl: int, getrandbits: Callable[[int], int]) -> int:
    """A random id that tells this TTL, rounded up to a power of two."""
    return _id_of(min((ttl - 1).bit_length(), _MAX_EXPONENT), getrandbits(_RANDOM_BITS))


def ttl_in_id(lease: int) -> int:
    """The seconds that a TTL lease had at most; 0 for any other lease."""
    exponent = (lease ^ _MARK) >> (_CHECK_BITS + _RANDOM_BITS)
    is_ttl_lease = 0 <= exponent <= _MAX_EXPONENT and lease == _id_of(exponent, lease % (1 << _RANDOM_BITS))
    return 1 << exponent if is_ttl_lease else 0


def _id_of(exponent: int, drawn: int) -> int:
    check = (drawn ^ _CHECK_PATTERN) % (1 << _CHECK_BITS)
    return _MARK | (exponent << _CHECK_BITS | check) << _RANDOM_BITS | drawn
