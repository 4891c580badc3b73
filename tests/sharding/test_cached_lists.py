"""Lists in a sharded keyspace use the cache of pages, and show the same keys as reads without it."""

from contextlib import suppress
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.database.commands import DeleteRange, Failure, Put, Range, Txn
from ostraka.database.ranges import key_counts, pages
from ostraka.database.ranges.listing import Counting
from ostraka.errors import Refused
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import (
    Adopt,
    BeginMove,
    Drop,
    Freeze,
    KeyRange,
    Load,
    Merge,
    ReadAt,
    ReadVersions,
    Resolve,
    Split,
)
from ostraka.sharding.groups import shard
from ostraka.sharding.reads import fresh_snapshot
from tests.conftest import replaces_compiled_code
from tests.sharding.local_group import LocalGroup, make_shard, prepare, txn, write
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

KEYS = [bytes([letter]) for letter in b"abcdefghijklmnopqrstuvwx"]
MOVED = KeyRange(b"c", b"f")
ALL = Range(b"a", b"\0")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "MIN_CACHED_KEYS", 2)
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 5)
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 2)
    monkeypatch.setattr(key_counts, "MIN_BLOCK_KEYS", 1)


def filled(max_bytes):
    keyspace = LocalKeyspace()
    keyspace.host.page_memory.max_bytes = max_bytes
    keyspace.run(keyspace.coordinator.execute(Txn((), tuple(Put(key, bytes(100)) for key in KEYS))))
    keyspace.pause()
    return keyspace


def listed(keyspace, query):
    parts = keyspace.run(keyspace.coordinator.read_packed(query, 0, Counting.LAST, lambda _: b""))
    if isinstance(parts, Failure):
        return parts
    reply = etcd.RangeResponse.FromString(b"".join(parts))
    return [(pair.key, pair.value, pair.mod_revision) for pair in reply.kvs], reply.more, reply.count


def decoded(keyspace, query):
    """The same as `listed`, but decoded keys never come from the cache."""
    done = keyspace.run(keyspace.coordinator.read(query, 0))
    if isinstance(done, Failure):
        return done
    return [(pair.key, pair.value, pair.mod_revision) for pair in done.kvs], done.more, done.count


@replaces_compiled_code
def test_a_repeated_list_reads_no_rows(monkeypatch):
    keyspace = filled(1 << 20)
    expected = listed(keyspace, ALL)
    monkeypatch.setattr(pages.PageReader, "_scan", lambda *_: pytest.fail("the table was read"))
    assert listed(keyspace, ALL) == expected and len(expected[0]) == len(KEYS)


def test_all_groups_share_one_limit():
    keyspace, halves = filled(1 << 20), [Range(b"a", b"m"), Range(b"m", b"\0")]
    memory = keyspace.host.page_memory
    listed(keyspace, halves[0])
    memory.max_bytes = size = memory.size
    listed(keyspace, halves[1])
    assert 0 < memory.size <= size
    assert keyspace.groups[LEFT].machine._shard._indexes.pages.is_empty()


def group_with_cache():
    group = LocalGroup(make_shard)
    group.machine._page_memory.max_bytes = 1 << 20
    return group


def page_of(group, timestamp):
    page = group.read(ReadAt(Range(*MOVED), timestamp, packs=True))
    return [pair.value for pair in etcd.RangeResponse.FromString(page.packed).kvs], page.holders


def test_a_cached_page_names_new_locks_and_ends_with_a_version_before_its_revision():
    group = group_with_cache()
    write(group, 5, "cd")
    assert page_of(group, 9) == ([b"old", b"old"], ())
    group.do(prepare(txn(5), "", "d"))
    assert page_of(group, 9) == ([b"old", b"old"], (txn(5),))
    group.do(Resolve(((txn(5), 7),)))
    assert page_of(group, 9) == ([b"old", b"new"], ())
    assert page_of(group, 6) == ([b"old", b"old"], ())


def test_a_range_that_returns_has_no_pages_from_before():
    home, away = group_with_cache(), LocalGroup(make_shard)
    write(home, 5, "cd")
    assert page_of(home, 5)[0] == [b"old", b"old"]
    write(away, 7, "cd", b"new")
    home.submit(Freeze(MOVED, 2), Drop(MOVED, 3))
    page = away.read(ReadVersions(MOVED, 7, 1000))
    home.submit(Load(MOVED, 4, page.versions, page.subs), Adopt(MOVED, 4, 0, 0))
    assert page_of(home, 7)[0] == [b"new", b"new"]


def change_ranges(keyspace, rng):
    """Split, merge or move a range, if the range map allows it."""
    owned = rng.choice(keyspace.run(fresh_snapshot(LEDGER)).ranges)
    move = BeginMove(owned.start, owned.epoch, rng.choice([LEFT, RIGHT]))
    with suppress(Refused):
        keyspace.run(
            keyspace.coordinator.change_ranges(rng.choice([Split(rng.choice(KEYS)), Merge(owned.start), move, move]))
        )


@pytest.mark.slow
@pytest.mark.parametrize("max_bytes", [4_000, 1 << 20])
def test_random_lists_between_writes_compactions_splits_and_moves(max_bytes):
    keyspace, rng = filled(max_bytes), Random(max_bytes)
    coordinator, owners = keyspace.coordinator, set()
    for _ in range(150):
        snapshot = keyspace.run(fresh_snapshot(LEDGER))
        owners.update(owned.owners[-1] for owned in snapshot.ranges)
        match rng.randrange(8):
            case 0:
                change_ranges(keyspace, rng)
            case 1:
                keyspace.run(coordinator.compact(max(snapshot.timestamp - 2, 1)))
            case 2 | 3:
                keyspace.run(coordinator.tidy())
                keyspace.advance(SECOND)
            case 4:
                keyspace.run(coordinator.execute(DeleteRange(*sorted(rng.sample(KEYS[8:16], 2)))))
            case _:
                puts = [Put(key, rng.randbytes(5)) for key in rng.sample(KEYS, rng.randint(1, 3))]
                keyspace.run(coordinator.execute(Txn((), tuple(puts))))
        for _ in range(3):
            end, limit = rng.choice([b"\0", rng.choice(KEYS)]), rng.choice([0, rng.randrange(8)])
            revision = rng.choice([0, snapshot.timestamp - rng.randrange(4)])
            query = Range(rng.choice(KEYS[:8]), end, limit, revision, keys_only=rng.random() < 0.3)
            assert listed(keyspace, query) == decoded(keyspace, query), query
            assert keyspace.host.page_memory.size <= max_bytes
    assert len(owners) > 3, "ranges have moved"
