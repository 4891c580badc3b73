"""A node without replicas saves the same backup as one with all of them."""

from contextlib import closing

import pytest

from ostraka.backup.recovery.surviving_keyspace import newest_copies
from ostraka.backup.saving.export_keyspace import KeyspaceState, ReceivedHistory
from ostraka.database import commands as c
from ostraka.errors import StorageError
from ostraka.server.backup.keyspace_backup import BackupPages
from ostraka.sharding.commands import BeginMove, ListHeldRanges
from ostraka.sharding.groups import range_copy

from .spread import LEDGER, MIDDLE, RIGHT

pytestmark = pytest.mark.slow


def content(state):
    return {name: list(rows) for name, rows in state.buckets()}


def test_the_history_is_saved_while_a_range_moves_and_is_compacted(cluster, monkeypatch):
    def saved(meanwhile=lambda: None):
        reader, pages = BackupPages(LEDGER, timestamp), []
        while page := cluster.run(5, reader.next()):
            pages.append(page)
            if len(pages) == 2:
                meanwhile()
        history = ReceivedHistory(pages, timestamp)
        with closing(history._file):
            return content(history)

    def local():
        return content(KeyspaceState(lambda group: cluster.at(3).groups[group].table, LEDGER, timestamp))

    def compact_and_move():
        cluster.run(1, coordinator.compact(timestamp))
        cluster.wait(7)
        cluster.run(1, coordinator.change_ranges(BeginMove(b"p", 1, MIDDLE)))
        cluster.wait(2)

    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", 1)
    coordinator = cluster.at(1).coordinator
    for command in (c.DeleteRange(b"a"), c.Put(b"x", b"1"), c.Txn((), (c.Put(b"y"), c.Put(b"b"), c.Put(b"k")))):
        cluster.run(1, coordinator.execute(command))
    timestamp = cluster.run(5, cluster.at(5).coordinator.complete_snapshot()).timestamp
    later = cluster.put(1, b"x", b"later").revision
    assert saved() == local() and len(local()[b"key"]) == 8
    assert saved(compact_and_move) == local() and len(local()[b"key"]) == 4
    before = local()
    assert saved(lambda: cluster.run(1, coordinator.compact(later))) == local() == before, "nothing is removed yet"
    with pytest.raises(StorageError, match="compacted"):
        saved(lambda: cluster.wait(7))


def test_without_the_ledger_a_moved_range_is_recovered_from_its_target(cluster):
    cluster.run(1, cluster.at(1).coordinator.change_ranges(BeginMove(b"p", 1, MIDDLE)))
    cluster.wait(2)
    held = {group: cluster.at(3).groups[group].query(ListHeldRanges()) for group in (MIDDLE, RIGHT)}
    assert {each.start: each.owners[0][1] for each in newest_copies(held, LEDGER)} == {
        b"": LEDGER,
        b"h": MIDDLE,
        b"p": MIDDLE,
    }
