"""Pairs that are decoded as columns equal those that are decoded one by one."""

from __future__ import annotations

from random import Random
from unittest import mock

import pytest

from ostraka.api import columns, etcd
from ostraka.client import results


def reply_with(count, value_bytes=5):
    pair = {"key": b"k", "value": b"v" * value_bytes, "create_revision": 1, "mod_revision": 2, "version": 3}
    return etcd.RangeResponse(header={"revision": 9}, kvs=[pair] * count, more=True, count=count)


@pytest.mark.parametrize("seed", range(20))
def test_each_field_but_the_key_may_be_empty_in_no_pair_in_some_or_in_all(seed):
    rng = Random(seed)
    reply = reply_with(rng.randrange(columns.MIN_PAIRS, 100))
    for field in results.KeyValue.__struct_fields__:
        empty_share = rng.choice((0, 0.05, 0.95, 1))
        for pair in reply.kvs:
            content = rng.randbytes(9) if field in ("key", "value") else rng.randrange(-(1 << 63), 1 << 63)
            setattr(pair, field, content)
            if field != "key" and rng.random() < empty_share:
                pair.ClearField(field)
    assert columns.are_faster(reply.kvs)
    expected = [results.key_value(pair) for pair in reply.kvs]
    assert results.key_values(reply) == expected
    assert results.key_values(columns.ColumnResponse(reply.SerializeToString())) == expected


@pytest.mark.parametrize(("count", "more"), [(0, False), (0, True), (1, False), (100, True)])
def test_a_page_is_parsed_once_and_has_its_header(count, more):
    reply = reply_with(count)
    reply.more = more
    with mock.patch.object(etcd, "RangeResponse", None):
        page = columns.ColumnResponse(reply.SerializeToString())
        assert results.key_values(page) == [results.key_value(pair) for pair in reply.kvs]
    assert (page.header, page.more) == (reply.header, more)


@pytest.mark.parametrize(
    ("count", "value_bytes", "single"),
    [(1000, columns.MAX_VALUE_BYTES, 0), (3, 100, 3), (100, columns.MAX_VALUE_BYTES + 1, 100)],
)
def test_only_many_small_pairs_are_decoded_as_columns(count, value_bytes, single):
    with mock.patch.object(results, "key_value", wraps=results.key_value) as decode:
        assert len(results.range_result(reply_with(count, value_bytes)).kvs) == count
    assert decode.call_count == single
