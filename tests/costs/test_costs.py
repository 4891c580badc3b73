"""With ten times the keys, deleted keys and waiters, a request reads and sends at most twice as much.

A simulated member counts rows and bytes, not time. tests/node/remote/test_range_costs.py has the bytes between nodes.
"""

import asyncio
from collections import Counter

import pytest

from ostraka import recipes
from ostraka.client import AsyncClient, Get, Order, Put, SortBy, Txn, unique
from ostraka.client.connections.calls import Calls
from ostraka.database.ranges import key_counts
from ostraka.recipes import saga_worker
from ostraka.simulation.cluster.client_process import Connection
from ostraka.storage.table.table import Table
from tests.simulation.programs.transaction_programs import User

from .one_member import simulate
from .requests import REQUESTS, Data, in_batches

pytestmark = pytest.mark.medium


FEW = 30
ATTEMPTS = 3  # The cheapest one counts: the first fills the indexes, and another may meet a regular task.
MAX_ATTEMPTS = 10  # For a request that seems too expensive. A task adds to a cost, and never lowers it.


@pytest.fixture
def work(monkeypatch):
    """The rows that tables return, and the bytes that clients receive."""
    counted = Counter()

    def count(owner, name, unit, amount):
        def counting(*arguments, original=getattr(owner, name)):  # noqa: B008
            result = original(*arguments)
            counted[unit] += amount(result, *arguments[1:])
            return result

        monkeypatch.setattr(owner, name, counting)

    def scan(*arguments, original=Table.scan, **options):
        counted["rows"] += 1
        return (counted.update(rows=1) or row for row in original(*arguments, **options))

    monkeypatch.setattr(Table, "scan", scan)
    count(Table, "get", "rows", lambda *_: 1)
    count(Table, "peek", "rows", lambda *_: 1)
    count(Table, "count", "rows", lambda found, *_: found[0])
    count(Connection, "receive", "bytes", lambda _, data: len(data))
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 6)
    monkeypatch.setattr(key_counts, "MIN_BLOCK_KEYS", 2)
    return counted


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["", "sharded"], ids=["default", "sharded"])
def test_ten_times_the_data_cost_at_most_twice_the_work(work, keyspace):
    few, many = {}, {}

    async def measure(data, costs):
        for name, request in REQUESTS.items():
            for attempt in range(1, MAX_ATTEMPTS + 1):
                work.clear()
                await request(data)
                for unit in ("rows", "bytes"):
                    costs[name, unit] = min(work[unit], costs.get((name, unit), work[unit]))
                if attempt >= ATTEMPTS and all(costs[name, unit] <= 2 * few[name, unit] for unit in ("rows", "bytes")):
                    break

    async def program():
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=keyspace) as client:
            if keyspace:
                splits = [b"keys/0025", b"r"]
                await Data(admin, 0).call("Keyspaces/Create", name=keyspace, sharded=True, data_groups=2, splits=splits)
            async with client.lease(3600) as lease, (data := Data(client, lease.id)).queue:
                for size, costs in ((FEW, few), (10 * FEW, many)):
                    await data.grow(size)
                    await measure(data, costs)

    simulate(program())
    assert few["KV/Range: a page", "rows"] > 10 and few["KV/Range: a page", "bytes"] > 200
    assert not {name: (few[name], many[name]) for name in few if many[name] > 2 * few[name]}


OLDEST = Get(prefix="queue/", limit=1, order=Order.ASCEND, sort_by=SortBy.CREATE_REVISION)


@pytest.mark.parametrize(
    ("keyspace", "read"),
    [("", OLDEST), ("sharded", OLDEST), ("sharded", Get(prefix="queue/", count_only=True))],
    ids=["Mutex", "sharded Mutex", "sharded count"],
)
def test_a_clients_txn_that_joins_a_queue_does_not_read_the_queue(work, keyspace, read):
    async def rows_of_txn(client):
        work.clear()
        await client.commit(Txn().then(Put("queue/new", ""), read).otherwise(read))
        return work["rows"]

    async def program():
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=keyspace) as client:
            if keyspace:
                await Data(admin, 0).call("Keyspaces/Create", name=keyspace, sharded=True)
            for key in ("queue/first", "queue/second"):  # The index needs oldest keys with revisions of their own.
                await client.put(key, "")
            for size in (FEW, 10 * FEW):
                await in_batches(client, [Put(f"queue/{number:04}", "") for number in range(size)])
                rows.append(min([await rows_of_txn(client) for _ in range(ATTEMPTS)]))

    rows = []
    simulate(program())
    assert rows[1] <= 2 * rows[0]


@pytest.mark.parametrize("keyspace", ["", "sharded"], ids=["default", "sharded"])
def test_a_page_by_an_index_and_a_put_with_two_indexes_take_at_most_two_requests(monkeypatch, keyspace):
    paths, unary = [], Calls.unary
    monkeypatch.setattr(Calls, "unary", lambda calls, path, *a, **k: paths.append(path) or unary(calls, path, *a, **k))

    async def requests_of(call):
        paths.clear()
        return await call, [path.rpartition("/")[2] for path in paths]

    async def program():
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=keyspace) as client:
            if keyspace:
                await Data(admin, 0).call("Keyspaces/Create", name=keyspace, sharded=True, splits=[b"users/@r"])
            users = client.collection("users", User, key="id", indexes=["city", unique("email")])
            async with client.transaction() as t:
                for number in range(101):
                    await users.within(t).put(User(number, "Ulm", str(number)))
            await users.put(User(0, "Ulm", "first"))  # It compares the class with the stored rows.
            await users.put(User(0, "Ulm", "second"))  # In a sharded keyspace, it registers a session.
            for user in (User(1, "Bonn", "changed"), User(200, "Ulm", "new")):
                assert await requests_of(users.put(user)) == (None, ["Range", "Txn"])
            page, requests = await requests_of(users.page(100, index="city", prefix="Ulm"))
            assert len(page.items) == 100 and page.cursor
            assert requests == (["Range", "Txn"] if keyspace else ["Range"])

    simulate(program())


def test_a_step_of_a_saga_is_one_request():
    def step_named(name):
        async def step(_): ...

        step.__name__ = name
        return step

    async def program():
        async with AsyncClient("n1:2379") as client:
            client._calls.on_attempt = lambda *attempt: requests.update([len(saga._steps)]) or (lambda outcome: None)
            for number in range(11):
                saga.step(step_named(f"step_{number}"))
                await saga.run(client, str(number))

    saga, requests = recipes.Saga("trip"), Counter()
    simulate(program())
    assert requests[11] - requests[2] == 9
    assert requests[1] == 5 and requests[2] == 4, "the first run also registers a session, and grants a lease"


@pytest.mark.parametrize("timeout", [600, 864_000, None], ids=["in the worker's memory", "beyond it", "no timeout"])
def test_waiting_runs_cause_no_request_and_a_signal_wakes_one_at_once(timeout, monkeypatch):
    monkeypatch.setattr(saga_worker, "MAX_PAUSE", 2.0)
    saga, shipped = recipes.Saga("order", ttl=1), []

    @saga.step
    async def pay(step):
        step.wait_after("payment", timeout=timeout)

    @saga.step
    async def ship(step):
        shipped.append(step.data)

    async def idle_requests():
        await asyncio.sleep(3)  # The runs reach their waits, and the leases of their locks end.
        requests.clear()
        await asyncio.sleep(saga_worker.MAX_PAUSE + 1)
        return requests.copy()

    async def program():
        async with AsyncClient("n1:2379") as client, AsyncClient("n1:2379") as sender:
            client._calls.on_attempt = lambda node, path, *_: requests.update([path]) or (lambda outcome: None)
            worker = asyncio.create_task(saga.work(client))
            without_runs = await idle_requests()
            for number in range(10):
                await saga.start(sender, str(number), number)
            assert await idle_requests() == without_runs
            assert [run.waits_for for run in await saga.runs(sender)] == 10 * ["payment"]

            await saga.signal(sender, "7", "payment")
            await asyncio.sleep(0.1)
            assert shipped == [7] and requests != without_runs
            worker.cancel()

    requests = Counter()
    simulate(program())
