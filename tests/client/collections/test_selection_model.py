"""Random selections return the rows of a list comprehension, with and without indexes.

random_tables.py draws the classes, indexes, rows and selections, and has the rules. Each trial is written once, with
`await`, and runs with both clients.
"""

import asyncio
import inspect
import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager, suppress
from itertools import groupby, pairwise, takewhile
from random import Random

import pytest

from ostraka.client import AsyncClient, EventKind
from ostraka.client.collections import lookup, ranges
from ostraka.errors import AlreadyExists, Conflict
from tests.client.collections.random_tables import Table
from tests.seeds import IS_SOAK
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

SPLITS = ["indexed/@index/c", "indexed/@r", "indexed/@row/p", "plain/@row/p"]


async def result(call):
    """The result of a call of either client."""
    return await call if inspect.isawaitable(call) else call


async def rows_of(selection):
    return [row async for row in selection] if hasattr(selection, "__aiter__") else list(selection)


async def enter(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


def stamps(rows):
    return [row["stamp"] for row in rows]


class Rollback(Exception):
    pass


class Trial:
    """Two collections have the rows of the model. Only one has indexes."""

    def __init__(self, client, seed, seen):
        self.client = client
        self.rng = Random(seed)
        self.table = Table(self.rng)
        self.seen = seen
        self.rows = {}
        self.collections = self.open(client)
        self.log = [f"seed {seed}: {self.table}"]

    def open(self, client, is_old=False):
        table = self.table
        row_class = table.old_class if is_old else table.row_class
        return {
            "indexed": client.collection("indexed", row_class, key=table.key, indexes=table.declared_indexes(is_old)),
            "plain": client.collection("plain", row_class, key=table.key),
        }

    def as_model(self, rows):
        return [self.table.shape.as_model(row) for row in rows]

    def draw_query(self):
        query = self.table.draw_query(list(self.rows.values()))
        self.log.append(str(query))
        return query

    async def load(self):
        """The older class writes the first rows. It lacks some fields, and their indexes."""
        for _ in range(self.rng.choice([0, 4, 16, 16])):
            row = self.table.draw_row(is_old=True)
            if not self.table.is_duplicate(row, self.rows.values()):
                self.rows[self.table.key_of(row)] = row
        self.log += [f"the older class puts {row}" for row in self.rows.values()]
        for collection in self.open(self.client, is_old=True).values():
            await result(collection.put_many(map(self.table.build_old, self.rows.values())))

    async def put(self, collections):
        row = self.table.draw_row()
        self.log.append(f"put {row}")
        if self.table.is_duplicate(row, self.rows.values()):
            with pytest.raises(AlreadyExists):
                await result(collections["indexed"].put(self.table.build(row)))
            self.seen["duplicate"] += 1
            return
        for collection in collections.values():
            await result(collection.put(self.table.build(row)))
        self.rows[self.table.key_of(row)] = row

    async def delete(self, collections):
        query = self.draw_query()
        query.order = []
        expected = self.table.expected(query, self.rows.values())
        if query.conditions and len(expected) > len(self.rows) / 2:  # Later selections need rows, too.
            return
        for name, collection in collections.items():
            self.log.append(f"  delete from {name}")
            selection = self.table.select(query, collection)
            if query.conditions:
                assert await result(selection.delete()) == len(expected)
            else:
                with pytest.raises(ValueError, match="condition"):
                    await result(selection.delete())
        if query.conditions:
            self.rows = {key: row for key, row in self.rows.items() if row not in expected}
            self.seen["deleted row"] += len(expected)
        await self.compare_all(collections)

    async def compare_all(self, collections):
        for collection in collections.values():
            rows = self.as_model(await rows_of(collection.scan()))
            assert {self.table.key_of(row): row for row in rows} == self.rows

    async def read(self, collections):
        query = self.draw_query()
        expected = self.table.expected(query, self.rows.values())
        self.seen["selected row"] += len(expected)
        checks = self.rng.sample([self.iterate, self.count, self.first, self.pages, self.offset], 3)
        for name, collection in collections.items():
            selection = self.table.select(query, collection)
            for check in checks if name == "indexed" else checks[:1]:
                self.log.append(f"  {check.__name__} of {name}")
                await check(selection, expected, bool(query.order))

    def assert_same(self, rows, expected, is_ordered):
        rows = self.as_model(rows)
        if not is_ordered:
            rows, expected = (sorted(each, key=lambda row: row["stamp"]) for each in (rows, expected))
        assert stamps(rows) == stamps(expected)
        assert rows == expected

    async def iterate(self, selection, expected, is_ordered):
        self.assert_same(await rows_of(selection), expected, is_ordered)

    async def count(self, selection, expected, _is_ordered):
        assert await result(selection.count()) == len(expected)

    async def first(self, selection, expected, is_ordered):
        row = self.table.shape.as_model(await result(selection.first()))
        assert row in ((expected[:1] if is_ordered else expected) or [None])

    async def pages(self, selection, expected, is_ordered):
        limit = self.rng.randint(1, 2) + len(expected) // 4
        pages = [await result(selection.page(limit))]
        while pages[-1].cursor and len(pages) <= len(expected):
            pages.append(await result(selection.page(limit, pages[-1].cursor)))
        self.assert_same([row for page in pages for row in page.items], expected, is_ordered)
        assert pages[-1].cursor is None
        assert all(len(page.items) == limit for page in pages[:-1]) and len(pages[-1].items) <= limit
        self.seen["cursor"] += len(pages) - 1

    async def offset(self, selection, expected, is_ordered):
        """Three pages cover all rows: one from the start, one from an offset, and one from its cursor."""
        offset, limit = self.rng.randint(1, len(expected) + 1), self.rng.randint(1, 3)
        head = await result(selection.page(offset))
        middle = await result(selection.page(limit, offset=offset))
        assert len(middle.items) == len(expected[offset : offset + limit])
        tail = (await result(selection.page(100, middle.cursor))).items if middle.cursor else []
        self.assert_same([*head.items, *middle.items, *tail], expected, is_ordered)

    async def calls(self, collections, number):
        for call in self.rng.choices([self.read, self.put, self.delete], [5, 4, 1], k=number):
            await call(collections)

    async def transaction(self):
        committed = dict(self.rows)
        self.log.append("begin")
        try:
            async with AsyncExitStack() as stack:
                t = await enter(stack, self.client.transaction())
                joined = {name: collection.within(t) for name, collection in self.collections.items()}
                for _ in range(3):
                    await self.put(joined)
                await self.calls(joined, 10)
                if self.rng.random() < 0.3:
                    raise Rollback
        except Rollback:
            self.log.append("rollback")
            self.rows = committed
        self.log.append("end")

    async def compare_indexes(self):
        """The entries that the writes have left are those of a new build."""
        collection = self.collections["indexed"]
        await result(collection.build_indexes())
        kept = await result(self.client.get_prefix("indexed/@index/"))
        for index in self.table.declared_indexes():
            await result(collection.drop_index(index))
        await result(collection.build_indexes())
        built = await result(self.client.get_prefix("indexed/@index/"))
        assert {pair.key: pair.value for pair in kept.kvs} == {pair.key: pair.value for pair in built.kvs}

    async def run(self):
        await self.load()
        if self.rng.random() < 0.5:  # Otherwise a transaction is the first to read the older rows.
            await self.calls(self.collections, 4)
        await result(self.collections["indexed"].build_indexes())
        await self.transaction()
        await self.calls(self.collections, 16)
        await self.compare_all(self.collections)
        await self.compare_indexes()


class ContendedTrial(Trial):
    """Two other clients write during the calls. Afterwards, a watch gives the rows of each revision."""

    def __init__(self, client, seed, seen, other_client):
        super().__init__(client, seed, seen)
        self.other_client = other_client
        self.versions = {}  # Each row that was put, by its stamp.
        self.deleted_by_key = set()  # The stamps of the rows that the writers have deleted.
        self.checks = []  # The revisions before and after each call, its name, and a check of the states between them.

    def write(self, is_over):
        collection = self.open(self.other_client)["indexed"]
        for _ in takewhile(lambda _: not is_over.is_set(), range(500)):
            row = self.table.draw_row()
            self.versions[row["stamp"]] = row
            with suppress(AlreadyExists, Conflict):
                if self.rng.random() < 0.8:
                    collection.put(self.table.build(row))
                elif deleted := collection.delete(self.table.key_of(row)):
                    self.deleted_by_key.add(deleted.stamp)
            time.sleep(self.rng.random() * 0.004)

    @contextmanager
    def writers(self):
        is_over = threading.Event()
        with ThreadPoolExecutor(2) as threads:
            running = [threads.submit(self.write, is_over) for _ in range(2)]
            try:
                yield
            finally:
                is_over.set()
        for writer in running:
            writer.result()

    async def revision(self):
        return (await result(self.client.get_prefix("indexed/", limit=1))).revision

    async def observe(self, call, check):
        """Make a call, and note the check of its result."""
        start = await self.revision()
        outcome = await result(call())
        self.checks.append((start, await self.revision(), self.log[-1], lambda states: check(outcome, states)))
        return outcome

    async def contended_read(self):
        query = self.draw_query()
        selection = self.table.select(query, self.collections["indexed"])

        def equals(view, part=lambda rows: rows):
            def check(outcome, states):
                allowed = [part(self.table.expected(query, state.values())) for state in states]
                self.seen["the result changes during a call"] += allowed[0] != allowed[-1]
                assert view(outcome) in allowed

            return check

        def in_order(rows):
            return self.as_model(rows) if query.order else self.table.expected(query, self.as_model(rows))

        def items(page):
            return self.as_model(page.items)

        await self.observe(lambda: rows_of(selection), equals(in_order))
        await self.observe(selection.count, equals(int, len))
        if query.order:
            page = await self.observe(lambda: selection.page(2, offset=1), equals(items, lambda rows: rows[1:3]))
            if page.cursor:
                last = self.table.position(query, items(page)[-1])

                def is_later(row):
                    position = self.table.position(query, row)
                    return position < last if query.reverse else position > last

                next_rows = equals(items, lambda rows: [row for row in rows if is_later(row)][:4])
                await self.observe(lambda: selection.page(4, page.cursor), next_rows)

    async def contended_delete(self):
        query = self.draw_query()
        query.order = []

        def check(number, states):
            gone = [row for old, new in pairwise(states) for key, row in old.items() if key not in new]
            deleted = [row for row in gone if row["stamp"] not in self.deleted_by_key]
            assert number == len(deleted)
            assert all(self.table.matches(query, row) for row in deleted)
            untouched = [row for row in states[0].values() if row in states[-1].values()]
            assert not self.table.expected(query, untouched)
            self.seen["deleted row"] += number

        if query.conditions:
            await self.observe(self.table.select(query, self.collections["indexed"]).delete, check)

    def history(self, events):
        """Each revision with the rows after it."""
        state = {}
        changes = takewhile(lambda event: event.kv.key != b"indexed/end", events)
        for revision, together in groupby(changes, lambda event: event.revision):
            for event in together:
                if event.kv.key.startswith(b"indexed/@row/") and event.kind == EventKind.PUT:
                    state[event.kv.key] = self.versions[json.loads(event.kv.value)["stamp"]]
                else:
                    state.pop(event.kv.key, None)
            yield revision, dict(state)

    async def run(self):
        with self.other_client.watch(prefix="indexed/") as events:
            await self.load()
            self.versions = {row["stamp"]: row for row in self.rows.values()}
            with self.writers():
                for call in self.rng.choices([self.contended_read, self.contended_delete], [3, 1], k=8):
                    await call()
            self.other_client.put("indexed/end", "")
            history = [(0, {}), *self.history(events)]
        for start, end, query, check in self.checks:
            states = [state for revision, state in history if revision <= start][-1:]
            states += [state for revision, state in history if start < revision <= end]
            self.log.append(f"check {query} from revision {start} to {end}")
            check(states)
        self.rows = {self.table.key_of(row): row for row in history[-1][1].values()}
        del self.collections["plain"]
        await self.compare_all(self.collections)
        await self.compare_indexes()


class Setting:
    """A member, and one kind of client and of keyspace."""

    def __init__(self, cluster, kind, keyspace):
        self.cluster = cluster
        self.kind = kind
        self.keyspace = keyspace
        self.blocking_client = cluster.client(keyspace=keyspace)
        self.other_client = cluster.client(keyspace=keyspace)
        self.seen = Counter()

    def run(self, trial_class, seed, *arguments):
        async def run_with(client):
            trial = trial_class(client, seed, self.seen, *arguments)
            try:
                await trial.run()
            except BaseException as error:
                error.add_note("\n".join(trial.log))
                raise

        async def run_with_asyncio():
            async with AsyncClient(self.cluster.endpoints, keyspace=self.keyspace) as client:
                await run_with(client)

        self.other_client.delete("\0", "\0")
        if self.kind == "asyncio":
            asyncio.run(run_with_asyncio())
        else:
            with pytest.raises(StopIteration):  # With a blocking client, the coroutine never waits.
                run_with(self.blocking_client).send(None)


SETTINGS = [(kind, keyspace) for keyspace in ("default", "sharded") for kind in ("blocking", "asyncio")]


@pytest.fixture(params=SETTINGS, ids="-".join)
def setting(request, tmp_path, monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 3)
    monkeypatch.setattr(ranges, "SORTED_PAGE_KEYS", 3)
    kind, keyspace = request.param
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        if keyspace == "sharded":
            cluster.run("keyspace", "create", keyspace, "--sharded", *(f"--split={key}" for key in SPLITS))
        yield Setting(cluster, kind, keyspace)


def seeds(setting, number):
    """Each setting has other seeds."""
    first = 1000 * SETTINGS.index((setting.kind, setting.keyspace))
    return range(first, first + number * (10 if IS_SOAK else 1))


def test_a_selection_has_the_rows_of_the_model(setting):
    for seed in seeds(setting, 6):
        setting.run(Trial, seed)
    assert all(setting.seen[what] for what in ("selected row", "deleted row", "cursor", "duplicate")), setting.seen


@pytest.mark.slow
def test_a_selection_beside_writers_has_the_rows_of_one_revision(setting):
    for seed in seeds(setting, 2):
        setting.run(ContendedTrial, seed, setting.other_client)
    assert setting.seen["the result changes during a call"], setting.seen
