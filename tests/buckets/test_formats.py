"""The formats of stored data and messages never change. Newer versions may only add fields with defaults at the end."""

from __future__ import annotations

import msgspec

from ostraka.buckets.messages import Beat, Row
from ostraka.buckets.placement import partition_of, position_of, preference
from ostraka.buckets.records import Rows
from ostraka.buckets.requests import Session
from ostraka.buckets.state.clocks import Knowledge
from ostraka.buckets.state.data import encoded
from ostraka.buckets.state.formats import Numbers, Remembered
from ostraka.buckets.state.request_ids import RememberedRequests, request_key_of
from ostraka.buckets.state.store import Store, row_key
from ostraka.buckets.values import Cell
from ostraka.model.buckets import RingMember

from .cluster import SortedTable

encode = msgspec.msgpack.encode


def test_the_placement_of_keys_is_stable():
    """Otherwise, members of different versions would look for a key at different owners."""
    assert (int.from_bytes(position_of(b"key"), "big"), partition_of(b"key")) == (14878992315609337077, 51)
    assert preference([RingMember(each) for each in range(1, 6)], 7) == [3, 5, 2, 1, 4]


def test_stored_data_have_stable_bytes():
    row = Row(Cell({1: 2}, (((b"x",), (1, 2), True),)), Session(((1, 3, {1: 1}),)))
    assert row_key(1, b"key").hex() == "6300000001ce7cccadc3a94cf56b6579"
    assert encoded(row).hex() == "9292810102919391c40178920102c39191930103810101"
    assert encode(Rows(5, ((b"a", b"b"), (b"c", None)))).hex() == "9301059292c40161c4016292c40163c0"
    assert encode(Knowledge({1: 5}, {2: {7: 3}}, {1: 2}, 4, False, 9)).hex() == "96810105810281070381010204c209"
    assert encode(Numbers(1, 2, 3, 4, 5, 6, 7, 8)).hex() == "980102030405060708"
    assert encode(Remembered((1, 2), 3)).hex() == "939201020390"
    assert msgspec.msgpack.decode(bytes.fromhex("9292010203"), type=Remembered) == Remembered((1, 2), 3)


def test_messages_have_stable_bytes():
    assert encode(Beat(1, True, 2, 3)).hex() == "961601c3020300"


def test_request_ids_of_earlier_releases_are_adopted():
    table, place = SortedTable(), request_key_of(1, b"key", b"id")
    table.put(b"q" + (1).to_bytes(8, "big"), place)
    table.put(place, encode(Remembered((1, 2))))
    for _ in range(2):
        store = Store(table, [])
        requests = RememberedRequests(store, 0)
        assert requests.find(place) == Remembered((1, 2))
        requests.end_turn()
        store.take_record(1)
        store.saved(1)
        assert not list(table.scan(b"q", b"s"))
