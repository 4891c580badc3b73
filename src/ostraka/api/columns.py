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

from ostraka.api import etcd

MIN_PAIRS: Final = 32  # With fewer pairs, columns gain too little.
MAX_VALUE_BYTES: Final = 256  # With larger values, two more copies of them cost more than columns gain.
SAMPLED_VALUES: Final = 8
PAGE_BYTES: Final = range(8 << 10, 384 << 10)
"""The sizes at which a page of a scan is parsed as columns at once. Others usually have few pairs, or large ones."""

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
message RangeResponse {
  repeated bytes header = 1;
  Pairs kvs = 2;
  bool more = 3;
}
"""


@cache
def _response_class() -> Any:
    from ostraka.api import schema

    return schema.separate_message(_PROTO, "columns.RangeResponse")


def are_faster(pairs: Any) -> bool:
    """True if it pays to encode these parsed pairs again: they are many, and a sample has only small values."""
    if len(pairs) < MIN_PAIRS:
        return False
    return all(len(pair.value) <= MAX_VALUE_BYTES for pair in pairs[:: len(pairs) // SAMPLED_VALUES])


class ColumnResponse:
    """An encoded `etcd.RangeResponse`, parsed as columns. Of its fields, it has `header`, `kvs` and `more`."""

    def __init__(self, encoded: bytes, pairs: Any = None) -> None:
        """`pairs`: its `kvs`, if they are parsed already. Raises DecodeError."""
        parsed = _response_class().FromString(encoded)
        self.header: Final = etcd.ResponseHeader.FromString(b"".join(parsed.header))
        self.more: Final[bool] = parsed.more
        self._columns: Final = parsed.kvs
        self._encoded: Final = encoded
        self._pairs = pairs

    @property
    def kvs(self) -> Any:
        """The pairs as messages. The first use parses the response again."""
        if self._pairs is None:
            self._pairs = etcd.RangeResponse.FromString(self._encoded).kvs
        return self._pairs

    def column(self, field: str) -> Iterable[Any]:
        """The values of this field in all pairs. The encoding omits those that are empty or 0."""
        count = len(self._columns.key)  # No key is empty.
        values: list[Any] = getattr(self._columns, field)
        if len(values) == count:
            return values[:]  # A list is faster to iterate.
        if not values:
            return repeat(getattr(etcd.KeyValue(), field), count)
        return map(attrgetter(field), self.kvs)  # Only the pairs tell which of them lack it.
