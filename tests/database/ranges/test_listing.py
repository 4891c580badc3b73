"""Pages of any size, packed or not, combine to the result that etcd's rules give."""

from operator import attrgetter
from random import Random

import pytest
from msgspec.structs import replace

from ostraka.api.packing import Packer
from ostraka.database import mvcc
from ostraka.database.commands import DeleteRange, Put, Range
from ostraka.database.ranges.listing import Counting, Listing
from ostraka.database.ranges.pages import PageReader
from ostraka.storage.table.memory_store import MemoryStore

pytestmark = pytest.mark.medium


NEWEST = 200
PACKER = Packer(1, 2, 3)
TARGETS = ("key", "version", "create_revision", "mod_revision", "value")
KEYS = [b"%02d%s" % (number, end) for number in range(20) for end in (b"", b"\0")]


def expected_response(pairs, query):
    end = {b"": query.key + b"\0", b"\0": b"z"}.get(query.range_end, query.range_end)
    in_range = [pair for pair in pairs if query.key <= pair.key < end]
    found = [] if query.count_only else [pair for pair in in_range if pair.mod_revision >= query.min_mod_revision]
    if query.limit and not query.sort_order and not query.min_mod_revision:
        found = found[: query.limit + 1]
    found.sort(key=attrgetter(TARGETS[query.sort_target]), reverse=query.sort_order == 2)
    shown = [replace(pair, value=b"") if query.keys_only else pair for pair in found[: query.limit or None]]
    return PACKER.range_response(NEWEST, shown, len(shown) < len(found), len(in_range))


@pytest.mark.parametrize("counting", [Counting.FIRST, Counting.LAST])
def test_random_queries_with_packed_and_decoded_pages(counting):
    rng, table, states = Random(0), MemoryStore(lambda callback: None).table(b"g"), {}
    for revision in range(2, NEWEST + 1):
        mvcc.put(table, Put(key := rng.choice(KEYS), rng.choice(KEYS)), revision, 0)
        if (deleted := rng.choice(KEYS)) != key and revision % 2:
            mvcc.delete_range(table, DeleteRange(deleted), revision, 1)
        states[revision] = list(map(mvcc.decode_pair, mvcc.current_rows(table, b"0", b"z")))
    for _ in range(1000):
        revision, end = rng.choice([NEWEST, rng.randint(2, NEWEST)]), rng.choice([b"", *[b"\0"] * 20, *KEYS])
        order = rng.randrange(3), rng.choice([0, rng.randrange(5)])
        options = rng.random() < 0.3, rng.random() < 0.1, rng.choice([0, 0, revision - 20])
        query = Range(rng.choice(KEYS[:25]), end, rng.randrange(6), revision, *order, *options)
        listing = Listing(query, NEWEST, counting, packs=True)
        while not listing.is_complete:
            reader = PageReader(table, NEWEST, max_rows=rng.choice([1, 3, 1000]))
            packs = listing.packs and rng.random() < 0.8
            listing.add(reader.read(listing.unread, revision, listing.backwards, packs))
        list(listing.pack(PACKER.header(NEWEST)))
        assert listing.response == expected_response(states[revision], query), query
