"""Each reply has the number of keys in its range, which is not counted again for each page of a list."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Compact, DeleteRange, Put, ReadStatus, Txn, encode
from ostraka.database.machine import Database
from ostraka.database.ranges import key_counts
from ostraka.model.requests import Request
from ostraka.server.services.kv import ranges
from tests.node.in_memory import PatchableStore
from tests.seeds import share
from tests.server.scripted import World

pytestmark = pytest.mark.medium


RANGE, STREAM = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"
STEPS = 300
MAX_KEYS_READ = 2 * key_counts.BLOCK_KEYS
SEEN: Counter[str] = Counter()


class Compared:
    """A member, and the keys that it had at each revision."""

    def __init__(self, chance: Random) -> None:
        self.world, self.chance = World(), chance
        self.keys: dict[int, list[bytes]] = {1: []}
        self.compacted = 0
        self.change(*[Put(self.key()) for _ in range(50)])
        looks = count()
        self.world.clock.now = lambda: next(looks) * ranges.SLICE_TIME  # type: ignore[method-assign]

    def key(self) -> bytes:
        return b"%03d" % self.chance.randrange(200)

    def change(self, *commands: Put | DeleteRange | Txn | Compact) -> None:
        group = self.world.group
        for command in commands:
            group.propose(Request(encode(command)), lambda reply, error: None)
            group.engine.decide()
            revision = self.revision
            self.keys[revision] = [row[1:] for row, _ in group.table.scan(b"c", b"d")]

    @property
    def revision(self) -> int:
        return self.world.group.query(ReadStatus()).revision  # type: ignore[no-any-return]

    def put(self) -> None:
        self.change(Put(self.key()))

    def append(self) -> None:
        """Put new keys in one place, so that a block becomes large."""
        self.change(Txn((), tuple(Put(b"100/%d" % self.chance.getrandbits(40)) for _ in range(10)), ()))

    def delete(self) -> None:
        self.change(DeleteRange(self.key(), self.chance.choice([b"", b"", self.key()])))

    def txn(self) -> None:
        key, other = self.key(), self.key()
        self.change(Txn((), (DeleteRange(key), Put(other + b"/"), DeleteRange(other, other + b"/")), ()))

    def compact(self) -> None:
        self.compacted = self.chance.randint(self.compacted, self.revision)
        self.change(Compact(self.compacted))

    def install_snapshot(self) -> None:
        """Replace the state by that of another member, which has executed more."""
        group = self.world.group
        group.machine = Database(group.table)
        observers, group.observers = group.observers, []
        self.put()
        self.delete()
        group.observers = observers
        for installed in group.on_installed:
            installed()

    def read(self) -> None:
        """Read a range while keys change. The reply has the keys and their number at the same revision."""
        world, chance = self.world, self.chance
        key, end = chance.choice([b"0", self.key(), self.key()]), chance.choice([b"\0", b"1", self.key()])
        limit = chance.choice([0, 1, 5, 30])
        moment = chance.choice([0, 0, 0, chance.randint(max(1, self.compacted), self.revision)])
        request = etcd.RangeRequest(key=key, range_end=end, limit=limit, revision=moment)
        if is_stream := chance.random() < 0.2:
            stream = world.stream(STREAM, request)
            stream.call.half_close()
            world.deliver()
        else:
            request.count_only, request.keys_only = chance.random() < 0.2, chance.random() < 0.5
            outcomes = world.call(RANGE, request)
        world.engine.decide()
        for turns in count():
            if stream.outcome if is_stream else outcomes:
                break
            assert turns < 1000, "the read never ends"
            if chance.random() < 0.3:
                chance.choice(CHANGES)(self)
                SEEN["changes during a read"] += 1
            world.clock.turn()
            world.deliver()
        ending = stream.outcome if is_stream else outcomes[0]
        if ending.status:
            assert "compacted" in ending.message and moment < self.compacted
            return
        reply = etcd.RangeResponse()
        for part in [each.range_response for each in stream.heard] if is_stream else [reply.FromString(ending.body)]:
            reply.MergeFrom(part)
        keys = self.keys[moment or reply.header.revision]
        expected = [each for each in keys if key <= each and (end == b"\0" or each < end)]
        assert reply.count == len(expected)
        if not request.count_only:
            assert [pair.key for pair in reply.kvs] == expected[: limit or None]
            assert reply.more == (0 < limit < len(expected))
        SEEN["past" if moment else "present"] += reply.count > len(reply.kvs)


CHANGES = [Compared.put, Compared.put, Compared.append, Compared.delete, Compared.txn]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(share(10)))
def test_each_reply_has_the_number_of_keys_at_its_revision(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 4)
    monkeypatch.setattr(key_counts, "MIN_BLOCK_KEYS", 2)
    monkeypatch.setattr(key_counts, "MAX_CACHED_COUNTS", 20)
    chance = Random(seed)
    compared = Compared(chance)
    SEEN.clear()
    for _ in range(STEPS):
        rare = [Compared.compact, Compared.install_snapshot]
        chance.choice(chance.choices([[Compared.read], CHANGES, rare], [10, 10, 1])[0])(compared)
    assert min(SEEN[case] for case in ("past", "present", "changes during a read")) > 2, SEEN


class Counted:
    """A member whose reads from the store are counted."""

    def __init__(self) -> None:
        self.world, self.rows = World(), 0
        view = self._counting(self.world.store).view
        self.world.store.view = lambda: self._counting(PatchableStore(view()))

    def _counting(self, store: PatchableStore) -> PatchableStore:
        def count_rows(scan: Any, *bounds: Any) -> Iterator[Any]:
            for row in scan(*bounds):
                self.rows += 1
                yield row

        store.items, store.keys = partial(count_rows, store.items), partial(count_rows, store.keys)
        return store

    def put(self, keys: list[bytes]) -> None:
        group = self.world.group
        group.propose(Request(encode(Txn((), tuple(map(Put, keys)), ()))), lambda reply, error: None)
        group.engine.decide()
        group.commit_table()

    def read(self, **fields: Any) -> Any:
        """The reply to a range request. Afterwards, `rows` is the number of rows that were read for it."""
        self.rows = 0
        outcomes = self.world.call(RANGE, etcd.RangeRequest(**fields))
        self.world.engine.decide()
        while not outcomes:
            self.world.clock.turn()
            self.world.deliver()
        return etcd.RangeResponse.FromString(outcomes[0].body)


@pytest.mark.parametrize("is_past", [False, True], ids=["each page at its own revision", "all at the first revision"])
def test_pages_do_not_count_all_keys_again_while_keys_change(is_past: bool) -> None:
    keys, page = 8 * MAX_KEYS_READ, 100
    counted = Counted()
    counted.put([b"k%05d" % number for number in range(keys)])
    behind, more, revision, pages = b"k", True, 0, 0
    while more:
        reply = counted.read(key=behind, range_end=b"l", limit=page, revision=revision)
        assert reply.count == keys - pages * page + (0 if is_past else 10 * pages)
        # It reads the page and its next key, a part of a block at each end, and a block that has become too large.
        assert not pages or counted.rows <= page + 1 + 3 * MAX_KEYS_READ
        behind, more, pages = reply.kvs[-1].key + b"\0", reply.more, pages + 1
        revision = reply.header.revision if is_past and not revision else revision
        counted.put([b"k99999/%03d/%d" % (pages, number) for number in range(10)])
    assert pages >= keys // page


def test_pages_that_other_members_serve_are_not_missed() -> None:
    """etcd's clients send each page to the next member, so that a member gets every third page of a list."""
    keys, page = 8 * MAX_KEYS_READ, 100
    counted = Counted()
    counted.put([b"k%05d" % number for number in range(keys)])
    revision = counted.read(key=b"k").header.revision
    for start in range(page, keys, 3 * page):
        counted.put([b"k99999/%05d/%d" % (start, number) for number in range(10)])
        reply = counted.read(key=b"k%05d" % start, range_end=b"l", limit=page, revision=revision)
        assert (reply.count, len(reply.kvs)) == (keys - start, page)
        assert start == page or counted.rows <= 3 * page + 2 * MAX_KEYS_READ


@pytest.mark.parametrize("fields", [{"sort_order": "ASCEND"}, {"sort_order": "DESCEND"}, {"min_mod_revision": 1}])
def test_a_page_in_the_order_of_keys_ends_at_its_limit(fields) -> None:
    counted = Counted()
    counted.put([b"k%05d" % number for number in range(1000)])
    for _ in range(2):
        reply = counted.read(key=b"k", range_end=b"l", limit=20, **fields)
    assert (reply.count, len(reply.kvs), reply.more) == (1000, 20, True) and counted.rows <= 22
