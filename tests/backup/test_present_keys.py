"""A backup from the present rows is the same file as one that finds the present keys in the history."""

from functools import partial
from random import Random

import pytest

from ostraka.backup.etcd_file.bbolt import with_digest
from ostraka.backup.etcd_file.contents import without_history
from ostraka.backup.saving import current_keys
from ostraka.backup.saving.export import backup, state_at
from ostraka.backup.saving.export_keyspace import KeyspaceState
from ostraka.database.commands import DeleteRange, Put, Txn
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import BeginMove, Split
from tests.backup.random_databases import APPLIED, random_database
from tests.seeds import share
from tests.sharding.local_keyspace import LEDGER, RIGHT, LocalKeyspace

pytestmark = pytest.mark.medium


@pytest.fixture(params=range(share(12)))
def rng(request, monkeypatch):
    if request.param % 2:
        monkeypatch.setattr(current_keys, "MAX_KEPT_BYTES", 50)
        monkeypatch.setattr(current_keys, "RUN_LOCATIONS", 3)
    return Random(request.param)


def test_the_default_keyspace(rng):
    state = state_at(APPLIED, random_database(rng).table)
    from_history = backup(state._replace(has_current_rows=False), has_history=False)
    assert b"".join(backup(state, has_history=False)) == b"".join(from_history)


def test_each_revision_of_a_sharded_keyspace_with_a_moved_range(rng):
    keyspace = LocalKeyspace()
    keyspace.host.store.use_newest_format()
    coordinator, run = keyspace.coordinator, keyspace.run
    run(coordinator.change_ranges(Split(b"c")))
    for number in range(30):
        one, other = rng.sample([b"a", b"c", b"d", b"m", b"x"], 2)
        put = Put(one, rng.randbytes(rng.choice((0, 10, 300, 20_000))))
        last = run(coordinator.execute(rng.choice((put, DeleteRange(one), Txn((), (put, Put(other))))))).revision
        if number == 15:
            run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
            run(coordinator.tidy())
    keyspace.advance(SECOND)
    run(coordinator.complete_snapshot())
    for revision in range(1, last + 1):
        state = KeyspaceState(lambda group: keyspace.groups[group].table, LEDGER, revision, (), last)
        from_history = with_digest(partial(without_history, state.buckets, revision))
        assert b"".join(state.file_without_history()) == b"".join(from_history)
