"""Decoding of many key-value pairs as columns, without a message object for each pair.

If a singular message field occurs several times, protobuf merges the occurrences, and concatenates their repeated
fields. So a `RangeResponse` can also be parsed as one pair with a list in each field.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

MIN_PAIRS: Final = 32  # With fewer pairs, columns gain too little.
MAX_VALUE_BYTES: Final = 256  # With larger values, two more copies of them cost more than columns gain.
SAMPLED_VALUES: Final = 8

_PROTO: Final = """
syntax = "proto3";
package columns;
message Pairs {
  repeated bytes key = 1;
  repeated int64 create_revision = 2;
  repeated int64 mod_revision = 3;
  repeated int64 version = 4;
  repeated bytes value = 5;
  repeated int64 lease = 6;
}
message RangeResponse { Pairs kvs = 2; }
"""


@cache
def _response_class() -> Any:
    from ostraka.api import schema

    return schema.separate_message(_PROTO, "columns.RangeResponse")


def are_faster(pairs: Any) -> bool:
    """True if there are many pairs, and a sample of them has only small values."""
    if len(pairs) < MIN_PAIRS:
        return False
    return all(len(pair.value) <= MAX_VALUE_BYTES for pair in pairs[:: len(pairs) // SAMPLED_VALUES])


def columns(reply: Any, fields: Iterable[str]) -> list[Iterable[Any]]:
    """For each of these fields, its values in the pairs of an `etcd.RangeResponse`."""
    pairs = reply.kvs
    merged = _response_class().FromString(reply.SerializeToString()).kvs
    return [_column(pairs, field, getattr(merged, field)[:]) for field in fields]


def _column(pairs: Any, field: str, encoded: list[Any]) -> Iterable[Any]:
    """Complete the values of a field. The encoding omits those that are empty or 0."""
    if len(encoded) == len(pairs):
        return encoded
    if not encoded:
        return repeat(getattr(pairs[0], field), len(pairs))
    return map(attrgetter(field), pairs)  # Only the pairs tell which of them lack it.
