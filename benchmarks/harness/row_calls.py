"""The measured program of the benchmark `rows`: `row_calls.py CALLER SHAPE STORE DIRECTORY ROWS CALLS`.

It reads the name of an operation from each line of its input. It answers with the microseconds of CPU time for a row or
a call, in all its threads; or with 0 if its library lacks the operation. A round has the order of `OPERATIONS`.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
import logging
import sqlite3
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import msgspec
import pydantic

OPERATIONS: Final = {
    "put_many": "`put_many`, a row",
    "insert": "`insert`",
    "put": "`put`",
    "update": "`update`",
    "delete": "`delete`",
    "get": "`get`",
    "find": "`find`, ten rows",
    "where": "`where`, the newest five of ten rows",
    "scan": "`scan`, a row",
    "index_scan": "`scan` by an index, a row",
    "follow": "`follow`, an existing row",
    "follow_changes": "`follow`, a change",
    "rewrite": "`rewrite`, a row",
    "queue": "a queue's item, put and taken",
    "saga": "a saga with three steps",
}
PREPARING: Final = ("put_many", "insert", "delete", "follow")  # Later operations need their effects.
ROWS_PER_OWNER: Final = 10
WARMUP_CALLS: Final = 50  # After a pause, these open the second connection that a busy program has.
SQL_BATCH: Final = 100  # Rows in one transaction of SQLite's bulk writes.
START: Final = datetime(2026, 1, 1, tzinfo=UTC)
WORDS: Final = ["open", "the", "Größe", "invoice", "of", "printer", "cannot", "2026", "again", '"urgent"', "reply\n"]


@dataclass
class Login:
    """A small row, of 130 bytes."""

    id: str
    owner: str
    at: datetime
    state: str
    attempts: int


class Comment(pydantic.BaseModel):
    author: str
    at: datetime
    text: str
    likes: int = 0


class Ticket(pydantic.BaseModel):
    """A large row, of 5 kB."""

    id: int
    owner: str
    at: datetime
    state: str
    labels: dict[str, str]
    comments: list[Comment]


def new_login(number: int, owner: str, rng: Random) -> Login:
    return Login(rng.randbytes(16).hex(), owner, START + timedelta(seconds=number), "new", rng.randrange(5))


def new_ticket(number: int, owner: str, rng: Random) -> Ticket:
    at = START + timedelta(seconds=number)
    comments = [
        Comment(author=f"agent{rng.randrange(50)}", at=at, text=" ".join(rng.choices(WORDS, k=25)))
        for _ in range(rng.randrange(10, 30))
    ]
    labels = {f"label{label}": rng.choice(WORDS) for label in range(5)}
    return Ticket(id=number, owner=owner, at=at, state="new", labels=labels, comments=comments)


class Shape(NamedTuple):
    row_class: type
    new_row: Callable[[int, str, Random], Any]
    encode: Callable[[Any], bytes | str]
    decode: Callable[[Any], Any]


SHAPES: Final = {
    "small": Shape(Login, new_login, msgspec.json.encode, msgspec.json.Decoder(Login).decode),
    "large": Shape(Ticket, new_ticket, Ticket.model_dump_json, Ticket.model_validate_json),
}


class SqliteRows:
    """The methods of a collection on sqlite3. It has the same JSON and indexes, and also syncs each write."""

    def __init__(self, path: Path, shape: Shape) -> None:
        self._shape = shape
        self._db = sqlite3.connect(path, isolation_level=None)
        self._db.executescript(
            "pragma journal_mode = wal; pragma synchronous = full; create table rows (id primary key, owner, at, body);"
            "create index owners on rows (owner); create index times on rows (at)"
        )

    def close(self) -> None:
        self._db.close()

    def select(self, clause: str, *values: object) -> Iterator[Any]:
        return (self._shape.decode(body) for (body,) in self._db.execute(f"select body from rows {clause}", values))

    def put(self, row: Any, verb: str = "replace") -> None:
        values = row.id, row.owner, row.at.isoformat(), self._shape.encode(row)
        self._db.execute(f"{verb} into rows values (?, ?, ?, ?)", values)

    def insert(self, row: Any) -> None:
        self.put(row, "insert")

    def put_many(self, rows: list[Any]) -> None:
        for first in range(0, len(rows), SQL_BATCH):
            self._db.execute("begin")
            for row in rows[first : first + SQL_BATCH]:
                self.put(row)
            self._db.execute("commit")

    def update(self, key: object, state: str) -> None:
        self._db.execute("begin immediate")
        row = self.get(key)
        row.state = state
        self.put(row)
        self._db.execute("commit")

    def delete(self, key: object) -> Any:
        [(body,)] = self._db.execute("delete from rows where id = ? returning body", (key,)).fetchall()
        return self._shape.decode(body)

    def get(self, key: object) -> Any:
        [row] = self.select("where id = ?", key)
        return row

    def find(self, owner: str) -> list[Any]:
        return list(self.select("where owner = ?", owner))

    def scan(self, index: str = "id") -> Iterator[Any]:
        return self.select(f"order by {index}")

    def rewrite(self, name: str, function: Callable[[Any], Any]) -> None:
        self.put_many([function(row) for row in self.scan()])


# ---- One code for blocking calls and for asyncio ---------------------------------------------------------------------


async def result_of(returned: Any) -> Any:
    return await returned if inspect.isawaitable(returned) else returned


async def count_of(items: Any) -> int:
    return len([None async for _ in items] if hasattr(items, "__aiter__") else [None for _ in items])


@asynccontextmanager
async def entered(context: Any) -> AsyncIterator[Any]:
    async with AsyncExitStack() as stack:
        is_async = hasattr(context, "__aenter__")
        yield await stack.enter_async_context(context) if is_async else stack.enter_context(context)


class Load:
    """The operations on one database. Each prepares its input, and returns its number of rows or calls and its work.

    Each round has a new collection of `rows` rows. So all rounds do the same work.
    """

    def __init__(self, client: Any, directory: Path, shape: Shape, rows: int, calls: int) -> None:
        """`client`: None for SQLite."""
        self._client, self._directory, self._shape = client, directory, shape
        self._row_count, self._call_count = rows, calls
        self._rng = Random(1)
        self._numbers = itertools.count(1)
        self._rows: Any = None
        self._stored: list[Any] = []
        self._inserted: list[Any] = []
        self._position: str | None = None

    async def measure(self, operation: str) -> float:
        prepared = await result_of(getattr(self, operation)())
        if prepared is None:
            return 0
        count, work = prepared
        for _ in range(WARMUP_CALLS if self._client else 0):
            await result_of(self._client.get("key"))
        began = time.process_time()
        await result_of(work())
        return float((time.process_time() - began) * 1e6 / count)

    def _new_row(self, owner: str) -> Any:
        return self._shape.new_row(next(self._numbers), owner, self._rng)

    def _sample(self) -> list[Any]:
        return self._rng.sample(self._stored, self._call_count)

    def _each(self, call: Callable[[Any], Any], arguments: Iterable[Any]) -> tuple[int, Callable[[], Awaitable[None]]]:
        async def work() -> None:
            for argument in arguments:
                await result_of(call(argument))

        return self._call_count, work

    async def put_many(self) -> Any:
        name = f"rows{next(self._numbers)}"
        if self._client is None:
            self._rows = SqliteRows(self._directory / name, self._shape)
        else:
            self._rows = self._client.collection(name, self._shape.row_class, key="id", indexes=["owner", "at"])
        owners = self._row_count // ROWS_PER_OWNER
        self._stored = [self._new_row(f"owner{number % owners}") for number in range(self._row_count)]
        await result_of(self._rows.put(self._stored[0]))  # It creates the indexes.
        return self._row_count, lambda: self._rows.put_many(self._stored)

    def insert(self) -> Any:
        self._inserted = [self._new_row("nobody") for _ in range(self._call_count)]
        return self._each(self._rows.insert, self._inserted)

    def put(self) -> Any:
        for row in (changed := self._sample()):
            row.at += timedelta(days=1)  # This moves an entry of an index.
        return self._each(self._rows.put, changed)

    def update(self) -> Any:
        return self._each(lambda row: self._rows.update(row.id, state="closed"), self._sample())

    def delete(self) -> Any:
        return self._each(lambda row: self._rows.delete(row.id), self._inserted)

    def get(self) -> Any:
        return self._each(lambda row: self._rows.get(row.id), self._sample())

    def find(self) -> Any:
        return self._each(lambda row: self._rows.find(owner=row.owner), self._sample())

    def where(self) -> Any:
        def newest(row: Any) -> Any:
            if self._client is None:
                return list(self._rows.select("where owner = ? order by at desc limit 5", row.owner))
            return self._rows.where(owner=row.owner).order_by("at", reverse=True).page(5)

        return self._each(newest, self._sample()) if self._client is None or hasattr(self._rows, "where") else None

    def scan(self) -> Any:
        return self._row_count, lambda: count_of(self._rows.scan())

    def index_scan(self) -> Any:
        return self._row_count, lambda: count_of(self._rows.scan(index="owner"))

    def follow(self) -> Any:
        self._position = None
        return (self._row_count, self._follow_all_rows) if hasattr(self._rows, "follow") else None

    async def follow_changes(self) -> Any:
        if not hasattr(self._rows, "follow"):
            return None
        await result_of(self._rows.put_many(self._stored))
        return self._row_count, self._follow_all_rows

    async def _follow_all_rows(self) -> None:
        count = 0
        async with entered(self._rows.follow(self._position)) as follower:
            while count < self._row_count:
                item = await anext(follower) if hasattr(follower, "__anext__") else next(follower)
                count += len(getattr(item, "changes", ()))
                self._position = item.position

    def rewrite(self) -> Any:
        def archive(row: Any) -> Any:
            row.state = "archived"
            return row

        return self._row_count, lambda: self._rows.rewrite("archive", archive)

    def queue(self) -> Any:
        from ostraka.recipes import AsyncQueue, Queue

        async def work() -> None:
            kind = AsyncQueue if hasattr(self._client, "__aenter__") else Queue
            async with entered(kind(self._client, "jobs")) as queue:
                for value in values:
                    await result_of(queue.put(value))
                for _ in values:
                    async with entered(queue.take()):
                        pass

        values = [self._shape.encode(row) for row in self._sample()]
        return self._client and (len(values), work)

    def saga(self) -> Any:
        from ostraka.recipes import Saga

        saga = Saga("three-steps", data_type=self._shape.row_class)
        for name in ("reserve", "pay", "ship"):

            def step(step: object) -> str:
                return "done"

            step.__name__ = name
            saga.step(step)
        return self._client and self._each(lambda row: saga.run(self._client, str(row.id), row), self._sample())


async def serve(caller: str, shape: str, directory: Path, rows: int, calls: int) -> None:
    import ostraka

    async with AsyncExitStack() as stack:
        connect = {"Client": ostraka.connect, "AsyncClient": ostraka.connect_async}.get(caller)
        client = None if connect is None else await stack.enter_async_context(entered(connect(directory)))
        load = Load(client, directory, SHAPES[shape], rows, calls)
        while line := await result_of(asyncio.to_thread(input_line) if caller == "AsyncClient" else input_line()):
            print(await load.measure(line), flush=True)


def input_line() -> str:
    return sys.stdin.readline().strip()


def main() -> None:
    caller, shape, store, directory, rows, calls = sys.argv[1:]
    logging.disable(logging.WARNING)
    if store == "sqlite":
        sys.modules["rocksdict"] = None  # type: ignore[assignment]  # As on a Python without it.
    program = serve(caller, shape, Path(directory), int(rows), int(calls))
    if caller == "AsyncClient":
        asyncio.run(program)
    else:
        with suppress(StopIteration):  # A running loop would change the path of blocking calls. Nothing waits here.
            program.send(None)


if __name__ == "__main__":
    main()
