"""A mirror gets large deletions as ranges, and ends up with the same history as with single keys."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database import mvcc
from ostraka.database.mirror import actions as a
from ostraka.mirror import deletions, snapshots
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

from .local_mirror import ALL, Mirror, created, snapshot_of

KEYS = [b"k%02d" % number for number in range(60)]


def gone(keys):
    return [c.KeyValue(key, 0, 3, 0, b"") for key in keys]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(deletions, "MAX_LISTED_DELETIONS", 5)
    monkeypatch.setattr(deletions, "PAGE_BYTES", 500)


@pytest.mark.parametrize("action", [a.Append, lambda pairs: a.Load(pairs, 0)], ids=["append", "load"])
@pytest.mark.parametrize(
    "revision",
    [
        gone(KEYS),
        gone(KEYS[30:] + KEYS[:20]),
        gone(KEYS[:50:2]),
        [*gone(KEYS), created(b"k20", 3), created(b"k305", 3)],
    ],
    ids=["a range", "two ranges", "keys of a lease", "with puts"],
)
async def test_a_large_deletion_is_copied_in_steps(action, revision):
    first = [created(key, 2, 7 + number % 2) for number, key in enumerate(KEYS)]
    mirror, expected = [Mirror(a.Claim(99, 1), a.Loaded(1, 0)) for _ in range(2)]
    for pairs in (first + revision, [created(b"k10", 4, 7), created(b"k105", 4)]):
        await deletions.send_changes(mirror, action(pairs))
        await expected.send(action(pairs))
        assert mirror.read(**ALL) == expected.read(**ALL)
    assert len(list(mvcc.history(mirror.table, 3))) < 8
    while mirror.ask(c.ListDeletions()):
        mirror.do(c.Sweep())
    for at in (2, 3, 4):
        assert mirror.read(**ALL, revision=at) == expected.read(**ALL, revision=at)
    assert set(mvcc.history(mirror.table, 0)) == set(mvcc.history(expected.table, 0))


@pytest.mark.parametrize("is_scattered", [False, True])
async def test_deletions_before_a_compaction_are_loaded_in_small_steps(is_scattered, tmp_path, monkeypatch):
    for name in ("BATCH_CHANGES", "MAX_LISTED_DELETIONS"):
        monkeypatch.setattr(snapshots, name, 5)
    monkeypatch.setattr(deletions, "MAX_DELETED_RANGES", 2)
    source, mirror, sent = LocalDatabase(DictTable()), Mirror(a.Claim(99, 1)), []
    for key in KEYS:
        source.do(c.Put(key))
    if is_scattered:
        await snapshots.load(snapshot_of(source, tmp_path / "before"), mirror)
    for deletion in map(c.DeleteRange, KEYS[::2]) if is_scattered else [c.DeleteRange(b"k", b"k55")]:
        revision = source.do(deletion).revision
    source.do(c.Compact(revision))
    while source.do(c.Sweep()).more:
        pass
    mirror.send = lambda action: sent.append(getattr(action, "action", action)) or Mirror.send(mirror, action)
    await snapshots.load(snapshot_of(source, tmp_path / "after"), mirror)
    assert max(len(each.pairs) for each in sent if isinstance(each, a.Load)) <= 10
    while mirror.ask(c.ListDeletions()):
        mirror.do(c.Sweep())
    assert mirror.read(**ALL) == source.read(**ALL)
    assert list(mvcc.history(mirror.table, revision)) == list(mvcc.history(source.table, revision))


async def test_a_history_that_is_compacted_at_a_deletion_keeps_its_events():
    mirror = Mirror(a.Claim(99, 1))
    await deletions.send_changes(mirror, a.Load(gone(KEYS), 3))
    assert list(mvcc.history(mirror.table, 3)) == gone(KEYS)
