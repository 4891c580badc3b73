"""A consumer of `follow` has the collection's rows, whenever it stops and resumes."""

import asyncio
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from random import Random

import pytest

from ostraka.client import AsyncClient, Restart
from ostraka.client.collections import following
from ostraka.errors import Refused
from tests.client.collections.one_member import client as client
from tests.client.collections.one_member import client_of
from tests.client.collections.one_member import cluster as cluster
from tests.conftest import CONSENSUS
from tests.seeds import share
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@dataclass
class Order:
    id: int
    total: int = 0


@dataclass
class PaidOrder:
    id: int
    paid: int


@dataclass
class Consumer:
    rows: dict = field(default_factory=dict)
    position: str | None = None
    restarts: int = 0

    def apply(self, item):
        if isinstance(item, Restart):
            self.rows.clear()
            self.restarts += 1
        else:
            for key, row in item.changes:
                if row is None:
                    del self.rows[key]
                else:
                    assert self.rows.get(key) != row, "a change is repeated"
                    self.rows[key] = row
        self.position = item.position
        return item

    def catch_up(self, client, orders, follower=None):
        revision, follower = revision_of(client), follower or orders.follow(self.position)
        limit = threading.Timer(300, follower.close)
        limit.start()
        try:
            batches = (item for item in map(self.apply, follower) if not isinstance(item, Restart))
            assert any(batch.is_complete and batch.revision >= revision for batch in batches)
        finally:
            limit.cancel()
        assert self.rows == {row.id: row for row in orders.scan()}


def revision_of(client):
    return client.range("any").revision


def orders_of(client, row_class=Order):
    return client.collection("orders", row_class, key="id")


def compact(client):
    client.put("other")
    client.compact(client.put("other").revision)
    time.sleep(6)  # A sharded keyspace keeps the events for five more seconds.


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(following, "BATCH_ROWS", 3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(share(3)))
def test_each_batch_leads_to_the_rows_of_its_revision(client, seed):
    rng, orders, consumer, seen = Random(seed), orders_of(client), Consumer(), Counter()
    orders.put_many(Order(number) for number in range(20))
    history = {revision_of(client): {row.id: row for row in orders.scan()}}
    follower = orders.follow()
    for step in range(1, 120):
        rows = dict(history[max(history)])
        with client.transaction() as t:
            t.put("other")
            for number in rng.sample(range(20), rng.choice([0, 1, 5])):
                if rng.random() < 0.3:
                    assert orders.within(t).delete(number) == rows.pop(number, None)
                else:
                    rows[number] = Order(number, step)
                    orders.within(t).put(rows[number])
        history[t.revision] = rows
        if step % 30 == 0 or rng.random() < 0.3:
            follower.close()
            if step % 30 == 0:
                compact(client)
            follower = orders.follow(consumer.position)
        if rng.random() < 0.7 and not isinstance(batch := consumer.apply(next(follower)), Restart):
            expected = history[max(revision for revision in history if revision <= batch.revision)]
            last = 20 if batch.is_complete else max(consumer.rows, default=-1)
            assert consumer.rows == {key: row for key, row in expected.items() if key <= last}
            seen[batch.is_complete] += 1
    client.put("other")
    consumer.catch_up(client, orders, follower)
    assert consumer.restarts == 4 and min(seen[True], seen[False]) > 10


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
@pytest.mark.parametrize("seed", range(share(3)))
def test_members_fail_while_a_consumer_follows(tmp_path, keyspace, seed):
    with virtual_cluster(tmp_path, seed) as cluster:
        members, rng, consumer = cluster.found(3), Random(seed), Consumer()
        orders = orders_of(client := client_of(cluster, keyspace))
        orders.put_many(map(Order, range(12)))
        consumer.apply(next(follower := orders.follow()))
        for step, member in enumerate(rng.sample(members, 3), 1):
            orders.put_many(Order(number, -step) for number in rng.sample(range(12), 4))
            member.kill()  # The consumer has not yet read these changes.
            until(lambda: client.get_prefix(""))
            orders.put_many(Order(number, step) for number in rng.sample(range(12), 4))
            consumer.apply(next(follower))
            if step == 2:  # The first member fails during the first copy, and the last one after it.
                consumer.catch_up(client, orders, follower)
            cluster.start()
        client.put("other")
        consumer.catch_up(client, orders, follower)
        assert consumer.restarts == 1


def test_a_first_copy_outlasts_the_history(client):
    orders, consumer = orders_of(client), Consumer()
    orders.put_many(Order(number) for number in range(12))
    for step, item in enumerate(map(consumer.apply, follower := orders.follow()), 1):
        if step > 1 and item.is_complete:
            break
        assert step < 30
        if step % 2:
            orders.put(Order(step % 12, step))
        time.sleep(1)
        if step % 3 == 2:
            compact(client)
    client.put("other")
    consumer.catch_up(client, orders, follower)
    assert consumer.restarts == 1


@pytest.mark.slow
def test_an_idle_consumer_keeps_its_copy(cluster, client):
    orders, consumer = orders_of(client), Consumer()
    orders.put(Order(1))
    consumer.catch_up(client, orders, follower := orders.follow())
    for is_resumed in (False, True):
        client.put("other")
        revision = client.put("other").revision
        consumer.catch_up(client, orders, follower)
        client.compact(revision)
        time.sleep(6)
        if is_resumed:
            follower = orders.follow(consumer.position)
        else:
            cluster.nodes[0].kill()
            threading.Timer(30, cluster.start).start()
            threading.Timer(60, client.put, ["other"]).start()
            assert next(follower).changes == []
        orders.put(Order(1, revision))
        consumer.catch_up(client, orders, follower)
    assert consumer.restarts == 1


def test_a_deletion_at_the_compacted_revision_is_not_lost(client):
    orders, consumer = orders_of(client), Consumer()
    orders.put_many([Order(1), Order(2)])
    consumer.catch_up(client, orders)
    orders.delete(1)
    client.compact(revision_of(client), physical=True)
    time.sleep(6)
    consumer.catch_up(client, orders)


def test_a_first_copy_waits_for_the_cluster(cluster):
    client, consumer = cluster.client(), Consumer()
    orders = orders_of(client)
    orders.put_many(Order(number) for number in range(9))
    consumer.apply(next(follower := orders.follow()))
    cluster.nodes[0].kill()
    threading.Timer(60, cluster.start).start()
    consumer.apply(next(follower))
    consumer.catch_up(client, orders, follower)
    assert consumer.restarts == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("later_writes", [0, 5])
def test_an_older_disk_begins_a_new_copy(cluster, later_writes, is_running):
    client, consumer, [node] = cluster.client(), Consumer(), cluster.nodes
    orders = orders_of(client)
    orders.put(Order(1))
    node.stop()
    backup = node.copy_disk()
    cluster.start()
    orders.put(Order(2))
    orders.put(Order(3))
    consumer.catch_up(client, orders, follower := orders.follow())
    node.stop()
    node.restore_disk(backup)
    cluster.start()
    for number in range(later_writes):
        orders.put(Order(3, number + 1))
    consumer.catch_up(client, orders, follower if is_running else None)
    assert consumer.restarts == 2


@pytest.mark.skipif(CONSENSUS == "pbft", reason="its restore needs keys")
@pytest.mark.parametrize("keeps_history", [False, True])
def test_a_restored_backup_begins_a_new_copy(cluster, tmp_path, keeps_history):
    client, consumer, [node] = cluster.client(), Consumer(), cluster.nodes
    orders_of(client).put(Order(1))
    cluster.run("snapshot", "save", tmp_path / "backup.db")
    orders_of(client).put(Order(2))
    consumer.catch_up(client, orders_of(client))
    node.lose_disk()
    flags = [flag for flag in node.flags if flag.startswith(("--name", "--data-dir", "--initial"))]
    cluster.run("snapshot", "restore", tmp_path / "backup.db", *flags, f"--mark-compacted={not keeps_history}".lower())
    cluster.start()
    consumer.catch_up(client := cluster.client(), orders_of(client))
    assert consumer.restarts == 2


def test_the_format_of_a_position_stays():
    assert following._parse("lwECA8QCYSMExAJiIwXs03zN") == following._Position(1, 2, 3, b"a#", 4, b"b#", 5)


def test_a_position_belongs_to_one_collection_and_keyspace(cluster):
    client, sharded, consumer = cluster.client(), client_of(cluster, "sharded"), Consumer()
    consumer.catch_up(client, orders_of(client))
    while revision_of(sharded) <= revision_of(client):
        sharded.put("other")
    assert isinstance(next(orders_of(sharded).follow(consumer.position)), Restart)
    with pytest.raises(ValueError, match="another collection than orders2"):
        client.collection("orders2", Order, key="id").follow(consumer.position)
    for damaged in ("", "7", 7, b"7", consumer.position[:-2], "x" + consumer.position[1:], "é"):
        with pytest.raises(ValueError, match="is no position"):
            orders_of(client).follow(damaged)
    orders_of(client).put(Order(1))
    with pytest.raises(Refused, match="has the key id"):
        next(client.collection("orders", Order, key="total").follow())


@pytest.mark.parametrize("is_copied", [False, True])
def test_a_row_that_does_not_fit_stops_the_consumer_until_it_is_corrected(cluster, is_copied):
    client, consumer = cluster.client(), Consumer()
    orders = orders_of(client, PaidOrder)
    orders.put(PaidOrder(1, 5))
    if is_copied:
        consumer.catch_up(client, orders)
    orders_of(client).put(Order(2, 7))
    follower = orders.follow(consumer.position)
    for resumed in (follower, follower, None):
        with pytest.raises(ValueError, match=r"is no valid PaidOrder.*resume at the last position"):
            consumer.catch_up(client, orders, resumed)
    orders.put(PaidOrder(2, 7))
    consumer.catch_up(client, orders)
    assert consumer.restarts == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(share(3)))
def test_rows_that_did_not_fit_leave_no_trace_once_they_are_replaced(client, seed):
    rng, orders, copy, position, errors = Random(seed), orders_of(client, PaidOrder), {}, None, 0
    orders.put_many(PaidOrder(number, 0) for number in range(12))
    unfit = set()

    def read():
        nonlocal position
        with orders.follow(position) as follower:
            item = next(follower)
        copy.update([] if isinstance(item, Restart) else item.changes)
        position = item.position
        return item

    def replace(number, paid):
        unfit.discard(number)
        orders.put(PaidOrder(number, paid)) if paid % 2 else client.delete(keys[number])

    keys = [pair.key for pair in client.scan(prefix="orders/@row/")]
    for step in range(60):
        unfit.add(number := rng.randrange(12))
        client.put(keys[number], f'{{"id": {number}}}')
        for number in rng.sample(sorted(unfit), rng.randint(0, len(unfit))):
            replace(number, step)
        try:
            read()
        except ValueError:
            assert unfit
            errors += 1
    for number in sorted(unfit):
        replace(number, number)
    last = client.put("other").revision
    while not ((batch := read()).is_complete and batch.revision >= last):
        pass
    assert [row for _, row in sorted(copy.items()) if row] == list(orders.scan()) and 0 < errors < 60


def test_changes_that_wait_share_a_batch_and_a_transaction_is_never_divided(client):
    orders = orders_of(client)
    Consumer().catch_up(client, orders, follower := orders.follow())
    for numbers in ([1], [2], [3, 4, 5, 6, 7], [8]):
        orders.put_many(map(Order, numbers))
    time.sleep(1)
    assert [len(next(follower).changes) for _ in range(2)] == [7, 1]


def test_another_thread_closes_a_follower(cluster):
    follower = orders_of(cluster.client()).follow()
    threading.Timer(20, follower.close).start()
    assert len(list(follower)) == 2


def test_a_cancellation_loses_nothing(cluster):
    async def run():
        async with AsyncClient(cluster.endpoints) as client, orders_of(client).follow() as follower:
            consumer, rng, orders = Consumer(), Random(1), orders_of(client)
            await orders.put_many(Order(number) for number in range(10))
            timeouts = 0
            for number in range(10, 30):
                await orders.put(Order(number))
                while number not in consumer.rows and number % 2:
                    try:
                        async with asyncio.timeout(10 ** rng.uniform(-5, -1)):
                            consumer.apply(await anext(follower))
                    except TimeoutError:
                        timeouts += 1
            assert (len(consumer.rows), consumer.restarts) == (30, 1) and timeouts

    asyncio.run(run())
