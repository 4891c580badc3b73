"""A read of a sharded keyspace costs what it returns: rows that the groups read, and bytes that they send."""

import pytest
from msgspec.structs import replace

from ostraka.database.commands import DeleteRange, Put, Range, Txn
from ostraka.database.etcd_enums import SortOrder
from ostraka.database.ranges import key_counts
from ostraka.node.placement import placer
from ostraka.storage.table.table import Table
from ostraka.transport.peers import wire

from .spread import Spread

pytestmark = pytest.mark.slow


PAGE = Range(b"b", b"z", limit=20)
QUERIES = {
    "a page": PAGE,
    "a later page": replace(PAGE, key=b"c0025"),
    "an ascending page": replace(PAGE, sort_order=SortOrder.ASCEND),
    "a reverse page": replace(PAGE, sort_order=SortOrder.DESCEND),
    "a filtered page": replace(PAGE, min_create_revision=2),
    "a count": replace(PAGE, limit=0, count_only=True),
}


def costs_of(size, patch):
    """The rows and bytes of each query at a node without replicas, with this number of keys in each group."""
    cluster, rows, costs = Spread(), [], {}
    coordinator, scan, count = cluster.at(5).coordinator, Table.scan, Table.count

    def run(work):
        results = cluster.launch(5, work)
        cluster.until(lambda: results)
        return results[0]

    def counted_scan(table, start, *arguments, **options):
        for row in scan(table, start, *arguments, **options):
            rows.append(start[:1] in b"cdh")
            yield row

    def counted_count(*arguments):
        found = count(*arguments)
        rows.append(found[0])
        return found

    keys = [b"%c%04d" % (letter, number) for letter in b"cmy" for number in range(size)]
    revision = run(coordinator.execute(Txn((), tuple(Put(key, bytes(100)) for key in keys), ()))).revision
    run(coordinator.execute(Txn((), tuple(map(DeleteRange, keys[::5])), ())))
    cluster.pause(50)
    patch.setattr(Table, "scan", counted_scan)
    patch.setattr(Table, "count", counted_count)
    for at, total in ((0, len(keys) * 4 // 5), (revision, len(keys))):
        for _ in range(2):  # The first counts fill the blocks.
            assert run(coordinator.read(replace(QUERIES["a count"], revision=at))).count == total + 2
        for name, query in QUERIES.items():
            rows.clear()
            cluster.calls.clear()
            assert len(run(coordinator.read(replace(query, revision=at))).kvs) == query.limit
            sent = sum(len(wire.encode(frame)) for _, to, frame in cluster.calls if to == 5)
            costs[name, bool(at)] = sum(rows), sent
    patch.setattr(Table, "scan", scan)
    patch.setattr(Table, "count", count)
    return costs


def test_ten_times_the_keys_cost_at_most_twice_the_rows_and_bytes(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 10)
    few, many = costs_of(60, monkeypatch), costs_of(600, monkeypatch)
    assert few["a page", False][0] > PAGE.limit
    for name, (rows, sent) in few.items():
        assert many[name][0] <= 2 * rows and many[name][1] <= 2 * sent, (name, few[name], many[name])
