"""The requests whose costs are counted, and the data around them. Each request leaves the data as it was."""

import asyncio
from contextlib import aclosing
from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest

from ostraka import recipes
from ostraka.api.services import METHODS
from ostraka.client import Delete, Get, Order, Put, Txn, Version
from ostraka.recipes import periodic
from ostraka.recipes.schedules import DueTimes, Schedule

WAIT = 0.2  # Virtual seconds for which a waiter stays in its queue.
QUEUES = ("lock", "election", "semaphore/queue", "rw/write", "rw/read")
SAGA = recipes.Saga("saga")


@SAGA.step
async def only_step(step):
    step.put("done", "")


@dataclass
class Row:
    id: int
    group: int


async def in_batches(client, operations):
    for first in range(0, len(operations), 100):
        revision = (await client.commit(Txn().then(*operations[first : first + 100]))).revision
    return revision


class Data:
    """Keys, deleted keys, waiters, rows and items. Their numbers grow together."""

    def __init__(self, client, lease):
        self.client, self.lease, self.size = client, lease, 0
        self.rows = client.collection("rows", Row, key="id", indexes=["group"])
        self.queue = recipes.AsyncQueue(client, "queue")

    async def grow(self, size):
        client, numbers, self.size = self.client, range(self.size, size), size
        dead = [f"{prefix}/0{number:04}" for prefix in ("aged", "queue") for number in numbers]
        self.before_deleted = (await client.commit(Txn().then(Put("aged/z", "")))).revision
        await in_batches(client, [Put(key, "") for key in dead])
        await in_batches(client, [Delete(key) for key in dead])
        self.older = await in_batches(client, [Put(f"keys/{number:04}", "value") for number in numbers])
        for some in (numbers[first : first + 5] for first in range(0, len(numbers), 5)):
            async with client.transaction() as t:
                for number in some:
                    await self.rows.within(t).put(Row(number, number // 5))
                    await self.queue.put("item", transaction=t)
                    for name in QUEUES:
                        await t.put(f"{name}/{number:04x}", "", lease=self.lease)
        await in_batches(client, [Put(f"keys/{number:04}", "newer") for number in range(size)])

    async def call(self, method, **fields):
        [path] = [path for path in METHODS if path.endswith(f".{method}")]
        return await self.client.call(path, METHODS[path].request(**fields))


async def first_of(iterator):
    async with aclosing(iterator):
        return await anext(iterator)


async def enter(context):
    async with context:
        pass


async def wait_in_vain(waiting):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(waiting, WAIT)


async def put_and_delete(data):
    await data.client.put("aged/y", "")
    await data.client.delete("aged/", "aged/z")


async def watch(data):
    revision = (await data.client.commit(Txn().then(Put("keys/0001", "newer")))).revision
    async with data.client.watch(prefix="keys/", start_revision=revision, prev_kv=True) as events:
        await anext(events)


async def lease(data):
    async with data.client.lease(60) as held:
        await data.client.put("keys/leased", "", lease=held.id)
        await data.call("Lease/LeaseKeepAlive", ID=held.id)
        await data.call("Lease/LeaseTimeToLive", ID=held.id, keys=True)


async def free_lock(data):
    locked = await data.call("Lock/Lock", name=b"free", lease=data.lease)
    await data.call("Lock/Unlock", key=locked.key)


async def join_waiters(data):
    first = {"key": b"lock/", "range_end": b"lock0", "limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}
    put, read = {"request_put": {"key": b"lock/new"}}, {"request_range": first}
    await data.call("KV/Txn", success=[put, read], failure=[read])
    await data.client.delete("lock/new")


async def free_election(data):
    won = await data.call("Election/Campaign", name=b"free", lease=data.lease)
    await data.call("Election/Proclaim", leader=won.leader, value=b"new")
    await data.call("Election/Resign", leader=won.leader)


async def transaction(data):
    async with data.client.transaction() as t:
        await t.get("keys/0001")
        await data.client.put("other", "")  # From now on, the transaction reads an earlier revision.
        await t.range(prefix="aged/")
        await t.put("keys/0001", "newer")


async def insert_and_delete(data):
    await data.rows.insert(Row(-1, 1))
    await data.rows.delete(-1)


async def job(data):
    await data.queue.put("item")
    await enter(data.queue.take())


async def periodic_run(data):
    """The job has missed as many times as the data has keys."""
    day = timedelta(days=1)
    missed = DueTimes().with_schedule(Schedule(day), periodic._now() - data.size * day)
    await data.client.put("__daily/schedule", msgspec.json.encode(missed))

    async def once(run):
        await run.done()
        await daily.close()

    async with recipes.AsyncPeriodicJob(data.client, "daily", every=day, missed="last") as daily:
        await daily.work(once)


async def barrier(data):
    barrier = recipes.AsyncBarrier(data.client, "barrier")
    await barrier.close()
    await asyncio.gather(barrier.wait(), barrier.open())


async def registry(data):
    async with recipes.AsyncRegistry(data.client, "service") as instances:
        await enter(instances.register("host:1"))


async def saga(data):
    await SAGA.run(data.client, "run")
    await SAGA.status(data.client, "run")
    await SAGA.forget(data.client, "run")


# Each name begins with the methods of the API, or with the class, that the request stands for.
REQUESTS = {
    "KV/Range: a key": lambda data: data.client.get("keys/0001"),
    "KV/Range: a page": lambda data: data.client.range(prefix="keys/", limit=10),
    "KV/Range: a later page": lambda data: data.client.range("keys/0011", "keys0", limit=10),
    "KV/Range: an older page": lambda data: data.client.range(prefix="keys/", limit=10, revision=data.older),
    "KV/Range: a reverse page": lambda data: data.client.range(prefix="keys/", limit=10, order=Order.DESCEND),
    "KV/Range: a count": lambda data: data.client.range(prefix="keys/", count_only=True),
    "KV/Range: past deleted keys": lambda data: data.client.range(prefix="aged/"),
    "KV/Range: after their deletion": lambda data: data.client.range(prefix="aged/", revision=data.older),
    "KV/Range: before their creation": lambda data: data.client.range(prefix="aged/", revision=data.before_deleted),
    "KV/RangeStream": lambda data: data.call("KV/RangeStream", key=b"keys/", range_end=b"keys0", limit=10),
    "KV/Put KV/DeleteRange": put_and_delete,
    "KV/Txn": lambda data: (
        data.client.txn().when(Version("aged/z") > 0).then(Put("a", ""), Get(prefix="aged/")).commit()
    ),
    "KV/Txn: a page": lambda data: data.client.txn().then(Get(prefix="keys/", limit=10), Get("a")).commit(),
    "KV/Txn: etcd's Mutex behind waiters": join_waiters,
    "Watch/Watch": watch,
    "Lease/LeaseGrant Lease/LeaseKeepAlive Lease/LeaseTimeToLive Lease/LeaseRevoke": lease,
    "Lease/LeaseLeases": lambda data: data.call("Lease/LeaseLeases"),
    "Lock/Lock Lock/Unlock": free_lock,
    "Lock/Lock: behind waiters": lambda data: wait_in_vain(data.call("Lock/Lock", name=b"lock", lease=data.lease)),
    "Election/Campaign Election/Proclaim Election/Resign": free_election,
    "Election/Leader": lambda data: data.call("Election/Leader", name=b"election"),
    "Election/Observe": lambda data: wait_in_vain(data.call("Election/Observe", name=b"election")),
    "History/Find": lambda data: data.call("History/Find"),
    "History/Hold": lambda data: data.call("History/Hold", ends=True),
    "Routing/LocalKeys": lambda data: data.call("Routing/LocalKeys"),
    "Maintenance/Status": lambda data: data.client.status(),
    "Maintenance/Alarm": lambda data: data.call("Maintenance/Alarm"),
    "Sessions/Register": lambda data: data.call("Sessions/Register"),
    "Transactions/Commit Transactions/Run": transaction,
    "Transactions/Reserve": lambda data: data.call("Transactions/Reserve", request=bytes(16), writes=[b"reserved"]),
    "Collection: get": lambda data: data.rows.get(1),
    "Collection: put": lambda data: data.rows.put(Row(1, 0)),
    "Collection: insert and delete": insert_and_delete,
    "Collection: find": lambda data: data.rows.find(group=2),
    "Collection: scan": lambda data: first_of(data.rows.scan(start=5, end=15)),
    "Collection: page": lambda data: data.rows.page(10),
    "Collection: reverse page of an index": lambda data: data.rows.page(10, index="group", reverse=True),
    "Queue Item: a job": job,
    "PeriodicJob JobRun": periodic_run,
    "Queue: length": lambda data: data.queue.length(),
    "Queue: failed": lambda data: data.queue.failed(),
    "Lock": lambda data: wait_in_vain(recipes.AsyncLock(data.client, "lock").acquire()),
    "ReadWriteLock: read": lambda data: wait_in_vain(recipes.AsyncReadWriteLock(data.client, "rw").read().acquire()),
    "ReadWriteLock: write": lambda data: wait_in_vain(recipes.AsyncReadWriteLock(data.client, "rw").write().acquire()),
    "Semaphore": lambda data: wait_in_vain(recipes.AsyncSemaphore(data.client, "semaphore", 2).acquire()),
    "Election: campaign": lambda data: wait_in_vain(enter(recipes.AsyncElection(data.client, "election").campaign(""))),
    "Election: leader": lambda data: recipes.AsyncElection(data.client, "election").leader(),
    "Barrier": barrier,
    "DoubleBarrier": lambda data: enter(recipes.AsyncDoubleBarrier(data.client, "meeting", 1)),
    "Counter": lambda data: recipes.AsyncCounter(data.client, "counter").add(0),
    "Configuration": lambda data: enter(recipes.AsyncConfiguration(data.client, "aged/")),
    "Registry Registration": registry,
    "Saga": saga,
}
