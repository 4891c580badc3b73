"""Large deletions hide their keys at once, and remove them in steps. No reply may show the difference."""

from __future__ import annotations

from collections import Counter
from heapq import merge
from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages, mvcc
from ostraka.database.deletions import steps
from ostraka.database.deletions.view import without_hidden
from ostraka.database.digest import TrackedTable, digest_of
from ostraka.database.ranges.listing import read_range
from ostraka.database.ranges.pages import PageReader
from ostraka.database.rows.table import MvccTable
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.simulation.oracles.reference import Reference, plain
from ostraka.storage.table.memory_store import UNLIMITED, MemoryStore
from ostraka.translation.locks import owner_query
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

from .large_deletions import KEYS, filled, finish, use_small_steps

ALL = b"\0", b"\0"


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    use_small_steps(monkeypatch)


def random_command(rng, reference):
    def key():
        return rng.choice(KEYS)

    def span():
        return rng.choice([(key(), b""), (key(), b"\0"), *3 * [tuple(sorted([key(), key()]))]])

    def put(name=None):
        owner = rng.choice([0, *reference.leases])
        return c.Put(name or key(), rng.choice([b"v", bytes(300)]), owner, rng.random() < 0.3)

    def revision():
        return max(1, reference.revision - rng.randrange(8))

    def read():
        return c.Range(*span(), rng.randrange(4), rng.choice([0, revision()]), rng.randrange(3))

    def delete():
        return c.DeleteRange(*span(), rng.random() < 0.1)

    def txn():
        start, end = span()
        operations = [rng.choice([put, read, delete, delete, delete, txn])() for _ in range(rng.randrange(4))]
        return c.Txn((c.Compare(start, end, relation=1),), tuple(operations), tuple(operations[::-1]))

    lease = rng.choice([1, 2])
    kinds = [
        *2 * [put, read, delete, txn, c.Sweep],
        *4 * [lambda: c.Txn(success=tuple(map(put, rng.sample(KEYS, 7))))],
        *2 * [lambda: c.LeaseGrant(lease, 9)],
        lambda: c.Put(key(), b"", ignore_value=True),
        lambda: c.LeaseRevoke(lease),
        lambda: c.LeaseExpire((1, 2)),
        lambda: c.LeaseTimeToLive(lease, True),
        lambda: c.Compact(revision()),
        lambda: c.CommitTransaction(revision(), (span(),), (c.DeleteRange(*span()),)),
    ]
    return rng.choice(kinds)()


def changes_of(rows, first):
    pairs = [mvcc.decode_pair(row) for _, row in rows]
    return sorted((pair.mod_revision, pair.key, pair.version) for pair in pairs if pair.mod_revision >= first)


def compare_with_the_model(seed, seen):
    rng, reference, waiting = Random(seed), Reference(), []
    memory = MemoryStore(lambda callback: callback(), UNLIMITED if seed % 2 else 0)
    store = LocalDatabase(MvccTable(memory, b"g", 4000))
    store.do(c.ClusterVersion(c.VERSION_12))
    for _ in range(80):
        store.now = reference.now = reference.now + SECOND
        command = random_command(rng, reference)
        reply = store.do(command)
        if isinstance(reply, c.Deleting):
            waiting.append((reply, reference.execute(command)))
        elif not isinstance(command, c.Sweep):
            assert plain(reply) == reference.execute(command), (seed, command)
        everything = c.Range(*ALL, revision=rng.choice([0, max(1, reference.revision - rng.randrange(5))]))
        assert plain(store.database.read(everything, store.table)) == reference.execute(everything), (seed, command)
        pending = store.database.read(c.ListDeletions(), store.table)
        paced = without_hidden(store.table, pending, with_gaps=True)
        found = read_range(paced, everything, reference.revision, reference.compacted)
        assert plain(found) == reference.execute(everything), (seed, command)
        seen.update(several=len(pending) > 1, of_a_lease=any(each.lease for each in pending))
        seen.update(in_one_revision=len({each.revision for each in pending}) < len(pending))
        if rng.random() < 0.3:
            store.table.commit()
            assert store.database.digest(store.table) == digest_of(store.table)
            if rng.random() < 0.3:
                store.table = MvccTable(memory, b"g", 4000)  # A restart.
    table, first = store.table, reference.compacted
    expected = sorted((at, key, new.version if new else 0) for at, key, _, new in reference.events if at >= first)
    backup = dict(merge(table.scan(b"h", b"i"), steps.Deletions(TrackedTable(table)).missing_history()))
    assert changes_of(backup.items(), first) == expected and list(backup) == sorted(backup)
    finish(store)
    assert changes_of(table.scan(b"h", b"i"), first) == expected
    older = [pair for pair in reference.states.get(first, {}).values() if pair.mod_revision < first]
    assert len(list(table.scan(b"h", b"i"))) == len(expected) + len(older), "a compaction has missed rows"
    assert not [*table.scan(b"e", b"f"), *table.scan(b"y", b"z")]
    for reply, result in waiting:
        assert plain(store.database.read(reply, table)) == result, seed
    seen.update(replies=len(waiting))


@pytest.mark.slow
def test_random_commands_have_the_results_of_the_model():
    seen = Counter()
    for seed in range(30):
        compare_with_the_model(seed, seen)
    assert min(seen.values()) > 10, seen


def test_the_steps_write_the_same_rows_as_a_cluster_with_older_members():
    new, old = filled(), filled(version=c.VERSION_11)
    reply, done = new.do(c.DeleteRange(*ALL)), old.do(c.DeleteRange(*ALL))
    assert done.deleted == len(KEYS) and new.database.read(reply, new.table) == reply
    finish(new)
    assert new.database.read(reply, new.table) == done
    assert list(new.table.scan(b"a", b"x")) == list(old.table.scan(b"a", b"x"))


def test_no_command_reads_all_keys_of_a_deletion():
    class CountingTable(DictTable):
        scanned = 0

        def scan(self, *bounds, **order):
            for pair in super().scan(*bounds, **order):
                self.scanned += 1
                yield pair

    store = filled(CountingTable())
    store.do(c.Txn(success=tuple(c.Put(b"k%d" % number, b"") for number in range(200))))
    for command in (c.DeleteRange(*ALL), c.Put(b"k7", b""), c.Range(*ALL), c.DeleteRange(*ALL), c.Sweep()):
        store.table.scanned = 0
        store.do(command)
        assert store.table.scanned < 10, command


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_long_read_pauses_among_deleted_keys(is_removed):
    store = filled()
    store.do(c.LeaseGrant(1, 9))
    store.do(c.Txn(success=tuple(c.Put(key, b"", 1) for key in KEYS)))
    revision = store.do(c.LeaseRevoke(1)).revision
    if is_removed:
        finish(store)
    table = without_hidden(store.table, store.database.read(c.ListDeletions(), store.table), with_gaps=True)
    page = PageReader(table, revision + is_removed, max_rows=4).read(c.Range(*ALL), revision, False, False)
    assert page.count == 0 and b"" < page.bound < sorted(KEYS)[8]


def test_a_repeated_request_deletes_nothing_and_gets_the_count_while_it_is_kept(monkeypatch):
    monkeypatch.setattr(steps, "MAX_KEPT_COUNTS", 1)
    store = filled()
    request = Request(c.encode(c.DeleteRange(b"a", b"d")), store.session(), 1, 0)
    [reply] = store.submit(request)
    store.do(c.Put(b"b", b"new"))
    finish(store)
    assert store.submit(request) == [reply] and store.read(key=b"b").count == 1
    assert store.database.read(reply, store.table).deleted == 6
    store.do(c.DeleteRange(*ALL))
    finish(store)
    assert store.database.read(reply, store.table) == error_messages.REPLY_DISCARDED


def test_the_number_of_unfinished_deletions_is_limited(monkeypatch):
    monkeypatch.setattr(steps, "MAX_DELETIONS", 1)
    store = filled()
    assert isinstance(store.do(c.DeleteRange(b"a", b"d")), c.Deleting)
    assert store.do(c.DeleteRange(*ALL)).deleted == len(KEYS) - 6


def test_the_order_of_waiters_has_a_key_that_was_put_again_while_it_was_hidden():
    store, names = filled(), [b"lock/%02d" % number for number in range(20)]
    for name in names:
        store.do(c.Put(name))
    assert store.database.read(owner_query(b"lock"), store.table).count == 20
    store.do(c.DeleteRange(names[0], names[-1]))
    store.do(c.Put(names[-2]))
    finish(store)
    assert store.database.read(owner_query(b"lock"), store.table).count == 2
