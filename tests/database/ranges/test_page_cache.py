"""Lists through the cache of pages have the same bytes as those from the table."""

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database.deletions.view import without_hidden
from ostraka.database.ranges import key_counts, pages
from ostraka.database.ranges.listing import Counting, Listing
from ostraka.database.ranges.page_cache import PageMemory
from ostraka.database.ranges.queries import GetIndexes
from tests.database.deletions.large_deletions import KEYS, filled, use_small_steps

ALL = c.Range(b"a", b"\0")


@pytest.fixture
def store(monkeypatch):
    use_small_steps(monkeypatch)
    monkeypatch.setattr(pages, "MIN_CACHED_KEYS", 2)
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 2)
    monkeypatch.setattr(key_counts, "MIN_BLOCK_KEYS", 1)
    store = filled()
    store.page_memory = PageMemory()
    return store


def ask(store, query):
    return store.database.read(query, store.table)


def listed(store, query, cache_bytes=1 << 20, max_rows=100, counting=Counting.FIRST):
    """The packed reply. Without `cache_bytes`, the read uses no index at all."""
    newest = ask(store, c.ReadStatus()).revision
    listing, revision = Listing(query, newest, counting, packs=True), query.revision or newest
    table = without_hidden(store.table, ask(store, c.ListDeletions()), with_gaps=True)
    store.page_memory.max_bytes = cache_bytes or store.page_memory.max_bytes
    while not listing.is_complete:
        indexes = ask(store, GetIndexes(listing.unread, revision, True)) if cache_bytes else None
        reader = pages.PageReader(table, newest, indexes, max_rows)
        if cache_bytes and not listing.unread.count_only:
            listing.add(reader.read_cached(listing.unread, revision, store.page_memory))
        else:
            listing.add(reader.read(listing.unread, revision, False, listing.packs))
        assert indexes is None or store.page_memory.size <= cache_bytes
    list(listing.pack(b""))
    return listing.response


@pytest.mark.slow
@pytest.mark.parametrize("cache_bytes", [3_000, 1 << 20])
def test_random_lists_between_random_writes(store, cache_bytes):
    rng, names = Random(cache_bytes), [*KEYS, b"c" * 200]
    for _ in range(800):
        key, status = rng.choice(names), ask(store, c.ReadStatus())
        weights = {
            c.Put(key, rng.randbytes(rng.choice([0, 5, 200, 20_000])), rng.choice([0, 0, 7])): 20,
            c.DeleteRange(key): 3,
            c.DeleteRange(key, rng.choice(names)): 3,
            c.LeaseGrant(7, 60): 3,
            c.LeaseRevoke(7): 1,
            c.Sweep(): 10,
            c.Compact(status.revision - 4): 1,
        }
        store.do(*rng.choices(list(weights), list(weights.values())))
        for _ in range(4):
            end, limit = rng.choice([b"\0", rng.choice(names)]), rng.choice([0, rng.randrange(8)])
            revision = rng.choice([0, status.revision - rng.randrange(4)])
            query = c.Range(rng.choice(names[:8]), end, limit, revision, keys_only=rng.random() < 0.3)
            options = rng.choice([1, 3, 100]), rng.choice([Counting.FIRST, Counting.NEVER])
            assert listed(store, query, cache_bytes, *options) == listed(store, query, 0, *options), query


def test_writes_to_other_keys_do_not_keep_a_list_from_the_cache(store):
    revision = store.do(c.Put(b"0", b"")).revision
    store.do(c.Put(b"1", b""))
    expected = listed(store, c.Range(b"a", b"\0", revision=revision), max_rows=5)
    store.do(c.Put(b"2", b""))
    store.table.scan = lambda *_: pytest.fail("the table was read")
    assert listed(store, ALL) == expected


def test_an_older_list_that_skips_a_block_of_new_keys_is_not_cached(store):
    revision = store.do(c.Put(b"0", b"")).revision
    store.do(c.Put(b"new", b""))
    assert store.read(key=b"n", range_end=b"o", revision=revision, count_only=True).count == 0
    listed(store, c.Range(b"a", b"\0", revision=revision))
    assert b"new" in listed(store, ALL)
