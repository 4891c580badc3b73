"""Stored pairs become the bytes that protobuf gives for the decoded ones."""

from random import Random

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.database.commands import KeyValue
from ostraka.database.stored_pairs import add_stored_key, packed_size, stored_lease, stored_version, with_empty_value

pytestmark = pytest.mark.medium


NUMBERS = [number for bits in range(1, 64) for number in (1 << bits - 1, (1 << bits) - 1)]
LEASES = [0, -(1 << 63), *NUMBERS, *(-number for number in NUMBERS)]
LENGTHS = [1, 100, 127, 128, 255, 256, 16383, 16384, 65535, 65536]


def test_each_size_of_each_field_is_converted():
    rng = Random(0)
    for lease in LEASES * 4:
        key, value = rng.randbytes(rng.choice(LENGTHS)), rng.randbytes(rng.choice([0, *LENGTHS]))
        pair = KeyValue(key, *rng.choices(NUMBERS, k=3), value, lease)
        row = b"header" + msgspec.msgpack.encode(pair)
        assert (stored_version(row, 6), stored_lease(row, 6)) == (pair.version, lease)
        size = etcd.KeyValue(**msgspec.structs.asdict(pair)).ByteSize()
        assert packed_size(row, 6, len(row)) == packed_size(with_empty_value(row, 6), 6, len(row)) == size
        for with_value in (True, False):
            fields = msgspec.structs.asdict(pair) | {"value": value * with_value}
            add_stored_key(parts := [], row, 6, with_value)
            assert b"".join(parts) == etcd.RangeResponse(kvs=[fields]).SerializeToString()
