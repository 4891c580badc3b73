"""`Collection`, the blocking version of `AsyncCollection`. `threads.blocking` would lose the type of the rows.

The docstrings repeat those for asyncio, since editors follow no references. A test keeps them equal.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, Unpack, overload

from ostraka.client.collections.asynchronous import AsyncCollection, AsyncSelection, Page, core_of, selection_core_of
from ostraka.client.collections.blocking_watches import Follower, RowWatch, _read
from ostraka.client.collections.bulk import BulkDelete, BulkRewrite, BulkWrite, SelectionChange
from ostraka.client.collections.core import RowKey
from ostraka.client.collections.filtering import Wrap
from ostraka.client.collections.keywords import RangeKeywords
from ostraka.client.collections.lookup import Lookup
from ostraka.client.collections.many_keys import key_list
from ostraka.client.collections.rewrite import Converter, Rewrite, require_function
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.watches import AsyncRowWatch, RowChange
from ostraka.client.threads import BlockingWrapper, Result, ThreadShare, blocking, unwrap
from ostraka.client.watch import Bookmark
from ostraka.errors import NotExecuted
from ostraka.system.signals import may_run_handler

if TYPE_CHECKING:
    from ostraka.client.blocking_kv import Transaction


class _CallingThread:
    """Lets a coroutine in the client's thread call functions in the thread that waits for it."""

    def __init__(self, thread: ThreadShare) -> None:
        self._thread: Final = thread
        self._calls: Final[asyncio.Queue[Callable[[], Any] | None]] = asyncio.Queue()  # None: the coroutine has ended.
        self._outcomes: Final[asyncio.Queue[tuple[Any, Exception | None]]] = asyncio.Queue()

    def wrap(self, function: Callable[[Any], Any] | None) -> Callable[[Any], Any] | None:
        return None if function is None else partial(self._call, function)

    def for_rewrite(
        self, function: Callable[[Any], Any] | None
    ) -> tuple[Callable[[Any], Any] | None, Converter | None]:
        """The function and the converter with which a rewrite calls this function in the waiting thread."""
        if function is None or may_run_handler():  # Validators could hide the error of a signal's handler.
            return self.wrap(function), None
        # The threads take turns once for each step, not for each row.
        return partial(_call_directly, function), self.wrap(_without_loop)

    async def _call(self, function: Callable[[Any], Any], argument: Any) -> Any:
        self._calls.put_nowait(partial(function, argument))
        result, error = await self._outcomes.get()
        if error is not None:
            raise error
        return result

    def serve(self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine, and execute its calls until it ends. An interrupt cancels it."""

        async def start() -> asyncio.Task[Result]:
            task = asyncio.create_task(coroutine)
            task.add_done_callback(lambda _: self._calls.put_nowait(None))
            return task

        task = self._thread.wait(start())
        in_loop = task.get_loop().call_soon_threadsafe
        try:
            while call := self._thread.wait(self._calls.get()):
                try:
                    in_loop(self._outcomes.put_nowait, (call(), None))
                except Exception as error:  # noqa: BLE001 - the coroutine raises it.
                    in_loop(self._outcomes.put_nowait, (None, error))
        except BaseException:
            in_loop(task.cancel)
            raise
        return task.result()


async def _call_directly(function: Callable[[Any], Result], argument: Any) -> Result:
    return function(argument)


def _without_loop(function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
    """The result of a coroutine function that never waits."""
    try:
        function().send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    raise AssertionError("the coroutine has waited")


class _Runner(Protocol):
    def __call__(self, coroutine: Coroutine[Any, Any, Result], /) -> Result: ...


def _rows_of(batches: AsyncIterator[list[Row]], thread: ThreadShare, run: _Runner) -> Iterator[Row]:
    async def next_rows() -> list[Row] | None:
        rows = await anext(batches, None)
        if thread.thread.is_stopping:  # That closes the inner generators, so rows may be missing.
            raise NotExecuted("this client is closed")
        return rows

    while rows := run(next_rows()):
        yield from rows


def _changed(bulk: SelectionChange[Row], run: _Runner) -> int:
    with bulk.reporting():
        run(bulk.run())
    return bulk.done


class Selection(BlockingWrapper[AsyncSelection[Row]]):
    """Some rows of a collection, created by `where`. It never changes, and each use reads the rows again."""

    def __init__(self, wrapped: AsyncSelection[Row], thread: ThreadShare) -> None:
        super().__init__(wrapped, thread)
        self._core: Final = selection_core_of(wrapped)

    def __bool__(self) -> bool:
        return bool(self._wrapped)

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> Selection[Row]:
        """The rows that also fulfill these conditions: see the collection's `where`."""
        return Selection(self._wrapped.where(*conditions, **fields), self._thread)

    def order_by(self, *fields: str, reverse: bool = False) -> Selection[Row]:
        """The same rows in the order of these fields, and then of the key. None is first. `reverse` reverses all."""
        return Selection(self._wrapped.order_by(*fields, reverse=reverse), self._thread)

    def explain(self) -> str:
        """A text that names the index, the filtered fields, and the fields by which the client sorts."""
        return self._wrapped.explain()

    def __iter__(self) -> Iterator[Row]:
        """All rows at one revision. Raises Refused if no index has their order, and they are too many to sort."""
        run, wrap = self._runner()
        return _rows_of(self._core.lookup(wrap).batches(), self._thread, run)

    def values(self, *fields: str) -> Iterator[tuple[Any, ...]]:
        """A tuple with these fields for each row: `values("owner", "amount")`. It is faster than building the rows.

        Without `order_by`, it may use another index than a loop over the rows. Raises TypeError or ValueError.
        """
        run, wrap = self._runner()
        return _rows_of(self._core.values(fields, wrap), self._thread, run)

    def count(self) -> int:
        """The number of rows. They are fetched only if they must be filtered."""
        run, wrap = self._runner()
        return run(self._core.lookup(wrap, is_ordered=False).count())

    def first(self) -> Row | None:
        """The first row, or None."""
        return next(iter(self.page(1).items), None)

    def page(self, limit: int, cursor: str | None = None, *, offset: int = 0) -> Page[Row]:
        """At most `limit` rows. `cursor`: continue after the page that had it. `offset`: skip so many rows first."""
        run, wrap = self._runner()
        return Page(*run(self._core.lookup(wrap).page(limit, cursor, offset)))

    def delete(self) -> int:
        """Delete the rows, in many small transactions. Returns their number. Raises ValueError without a condition.

        A row that leaves the selection meanwhile stays. A later error raises PartlyDeleted, which tells how many rows
        are deleted. With `within`, it raises the errors of a transaction.
        """
        run, wrap = self._runner()
        return _changed(BulkDelete(self._core.lookup(wrap, is_ordered=False)), run if wrap else self._thread.wait)

    def rewrite(self, function: Callable[[Row], Row]) -> int:
        """Replace each row by the function's result, in many small transactions. Returns the number of rows.

        Each call changes the rows that are selected then, so let the function take them out of the selection. A row
        that leaves it meanwhile stays as it is. A later error raises PartlyStored, which tells how many are changed.
        The function runs in this thread, so it may block and use the client.
        """
        require_function(function)
        caller = _CallingThread(self._thread)
        awaitable, converter = caller.for_rewrite(function)
        lookup = self._core.lookup(caller.wrap, is_ordered=False)
        return _changed(BulkRewrite(lookup, awaitable, converter), caller.serve)

    def _runner(self) -> tuple[_Runner, Wrap | None]:
        """A function that runs a read, and the wrapper that lets it call the program's functions in this thread."""
        if not self._core.query.functions:
            return partial(_read, self._thread), None
        caller = _CallingThread(self._thread)
        return caller.serve, caller.wrap


class Collection(BlockingWrapper[AsyncCollection[Row]]):
    """Rows of one class, created by `Client.collection`. Each call is a transaction, except with `within`.

    The methods raise the errors of transactions, and ValueError for a row or key that does not fit the class.
    """

    def __init__(self, wrapped: AsyncCollection[Row], thread: ThreadShare) -> None:
        super().__init__(wrapped, thread)
        self._core: Final = core_of(wrapped)

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._wrapped.name

    def within(self, transaction: Transaction) -> Collection[Row]:
        """This collection in a transaction of the same client: `orders.within(t).put(order)`."""
        inner, thread = unwrap(transaction)
        return Collection(self._wrapped.within(inner), thread)

    def get(self, key: RowKey) -> Row | None:
        """The row with this key, or None."""
        return _read(self._thread, self._wrapped.get(key))

    def get_many(self, keys: Iterable[RowKey]) -> list[Row | None]:
        """The rows with these keys, in their order, all at one revision. A missing row is None."""
        return self._thread.wait(self._wrapped.get_many(key_list(keys)))

    def put(self, row: Row) -> None:
        """Add a row, or replace the one with its key, except for stored fields that the class lacks.

        Raises AlreadyExists if another row has its unique values.
        """
        self._core.refuse_bypass()
        self._core.row_type.load(row)
        _read(self._thread, self._wrapped.put(row))

    def put_many(self, rows: Iterable[Row]) -> int:
        """`put` each row in order, in many small transactions and bounded memory. Returns the number of rows.

        Raises PartlyStored, which tells how many rows are stored. With `within`, it raises the errors of `put`.
        The iterable runs in this thread, so it may block and use the client.
        """
        return self._write_many(rows, BulkWrite(self._core, replaces=True))

    def insert_many(self, rows: Iterable[Row]) -> int:
        """`insert` each row in order, as `put_many` stores them. Returns the number of rows.

        Raises PartlyStored, whose cause may be AlreadyExists. With `within`, it raises the errors of `insert`.
        The iterable runs in this thread, so it may block and use the client.
        """
        return self._write_many(rows, BulkWrite(self._core, replaces=False))

    def _write_many(self, rows: Iterable[Row], bulk: BulkWrite[Row]) -> int:
        source = iter(rows)
        with bulk.reporting():
            try:
                for row in source:
                    if bulk.add(row):
                        self._thread.wait(bulk.flush())
            except Exception:
                self._thread.wait(bulk.flush())  # The rows before the one that has failed.
                raise
            self._thread.wait(bulk.flush())
        return bulk.done

    def insert(self, row: Row) -> None:
        """Add a row. Raises AlreadyExists if a row has its key or its unique values."""
        self._core.refuse_bypass()
        self._core.row_type.load(row)
        _read(self._thread, self._wrapped.insert(row))

    def update(self, key: RowKey, /, **fields: Any) -> Row | None:
        """Change these fields of a row, and return the new row: `update(7, state="paid")`. None: there is no such row.

        Raises the errors of `put`, and ValueError for an unknown field or another key. If pydantic refuses a value, its
        ValidationError is the `__cause__` of the ValueError.
        """
        self._core.refuse_bypass()
        self._core.row_type.load(fields)
        return _read(self._thread, self._wrapped.update(key, **fields))

    def delete(self, key: RowKey) -> Row | None:
        """Delete the row with this key, and return it. None: there was none."""
        self._core.refuse_bypass()
        return _read(self._thread, self._wrapped.delete(key))

    def delete_many(self, **selection: Unpack[RangeKeywords]) -> int:
        """Delete the rows of a range, in many small transactions. Returns their number.

        Name the fields that you compare: `delete_many(index="time", end=cutoff)`. Otherwise it raises ValueError.
        A bound deletes only values of its own kind, and a row that leaves the selection meanwhile stays. A later
        error raises PartlyDeleted, which tells how many rows are deleted.
        With `within`, it raises the errors of a transaction.
        """
        lookup = Lookup(self._core, self._core.planner.plan_range(selection, deletes=True))
        return _changed(BulkDelete(lookup), self._thread.wait)

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> Selection[Row]:
        """The rows that fulfill all conditions: `where(state="paid", total=at_least(100))`. It reads nothing yet.

        A keyword gives a field a value, or a condition such as `between` or `one_of`. A dict does that for paths, as in
        `{"lines.sku": "A-17"}`. A function gets a row, and returns True to select it. Raises TypeError or ValueError.
        Functions run in this thread, so they may block and use the client.
        """
        return Selection(self._wrapped.where(*conditions, **fields), self._thread)

    def find(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> list[Row]:
        """The rows that fulfill all conditions, as a list: `find(customer="ann")` is `list(where(customer="ann"))`."""
        if conditions:  # Functions must run in this thread.
            return list(self.where(*conditions, **fields))
        return _read(self._thread, self._wrapped.find(**fields))

    def count(self, **selection: Unpack[RangeKeywords]) -> int:
        """The number of rows in a range, without fetching them: `count(index="customer", prefix="ann")`."""
        return _read(self._thread, self._wrapped.count(**selection))

    def scan(self, **selection: Unpack[RangeKeywords]) -> Iterator[Row]:
        """The rows of a range in order, all at one revision. Iterate with `for`.

        In a transaction, it visits each row once, in the order that the rows had when it began.
        """
        lookup = Lookup(self._core, self._core.planner.plan_range(selection))
        yield from _rows_of(lookup.batches(), self._thread, partial(_read, self._thread))

    def page(self, limit: int, cursor: str | None = None, **selection: Unpack[RangeKeywords]) -> Page[Row]:
        """At most `limit` rows of a range. `cursor`: that of the page before, with the same selection."""
        return _read(self._thread, self._wrapped.page(limit, cursor, **selection))

    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: Literal[False] = False) -> RowWatch[RowChange[Row]]: ...
    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: bool) -> RowWatch[RowChange[Row] | Bookmark]: ...
    def watch(self, *, start_revision: int = 0, bookmarks: bool = False) -> RowWatch[Any]:
        """The changes of all rows, from `start_revision` on; 0: from now on. It is never part of a transaction.

        `bookmarks`: also return a `Bookmark` from time to time.
        The watch is created when this returns.
        """

        async def begin() -> AsyncRowWatch[Any]:
            return await self._wrapped.watch(start_revision=start_revision, bookmarks=bookmarks).__aenter__()

        return RowWatch(self._thread.wait(begin()), self._thread)

    def follow(self, position: str | None = None) -> Follower[Row]:
        """The existing rows, and then each change, in batches. `position`: continue after the item that had it.

        A `Restart` comes first, and again if the changes after the position are lost: then discard your rows.
        It is never part of a transaction. Raises ValueError at a row that does not fit the class.
        """
        return Follower(self._wrapped.follow(position), self._thread)

    def rewrite(
        self,
        name: str,
        function: Callable[[Any], Row] | None = None,
        *,
        old_class: type | None = None,
        remove: Sequence[str] = (),
        progress: Callable[[int], object] | None = None,
    ) -> int:
        """Replace each row by the function's result, in many small transactions. Returns the number of rows.

        A rewrite changes each row once: another call with the same `name` only continues it. `old_class`: the function
        gets rows of this class. `remove`: stored fields to remove. `progress` gets the number of finished rows.
        Both functions run in this thread, so they may block and use the client.
        """
        caller = _CallingThread(self._thread)
        awaitable, converter = caller.for_rewrite(function)
        rewrite = Rewrite(self._core, awaitable, old_class, remove, converter)
        return caller.serve(rewrite.run(name, caller.wrap(progress)))

    build_indexes = blocking(AsyncCollection.build_indexes)
    drop = blocking(AsyncCollection.drop)
    drop_index = blocking(AsyncCollection.drop_index)
