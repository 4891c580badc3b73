"""`Collection`, the blocking version of `AsyncCollection`. `threads.blocking` would lose the type of the rows."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self, Unpack

from ostraka.client.collections.asynchronous import (
    AsyncCollection,
    AsyncRowWatch,
    FieldValue,
    Page,
    RowChange,
    RowKey,
    Selection,
)
from ostraka.client.collections.row_types import Row
from ostraka.client.signals import may_run_handler
from ostraka.client.threads import Answer, BlockingContext, BlockingWrapper, ThreadShare, blocking
from ostraka.errors import NotExecuted

if TYPE_CHECKING:
    from ostraka.client.blocking import Transaction


def _read(thread: ThreadShare, coroutine: Coroutine[Any, Any, Answer]) -> Answer:
    """Read rows, inline if nothing else in this thread can interfere.

    Validators and conversions catch errors, so they would hide one of a signal's handler. A running loop would adopt
    the generators of a scan, and close them at its end.
    """
    if may_run_handler() or asyncio._get_running_loop() is not None:
        return thread.wait(coroutine)
    return thread.run(coroutine)


class RowWatch(BlockingContext[AsyncRowWatch[Row]]):
    """The blocking version of `AsyncRowWatch`: use it with `with` and `for`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> RowChange[Row]:
        return _read(self._thread, self._wrapped.__anext__())


class _CallingThread:
    """Lets a coroutine in the client's thread call functions in the thread that waits for it."""

    def __init__(self, thread: ThreadShare) -> None:
        self._thread: Final = thread
        self._calls: Final[asyncio.Queue[Callable[[], Any] | None]] = asyncio.Queue()  # None: the coroutine has ended.
        self._outcomes: Final[asyncio.Queue[tuple[Any, Exception | None]]] = asyncio.Queue()

    def wrap(self, function: Callable[[Any], Any] | None) -> Callable[[Any], Any] | None:
        return None if function is None else partial(self._call, function)

    async def _call(self, function: Callable[[Any], Any], argument: Any) -> Any:
        self._calls.put_nowait(partial(function, argument))
        result, error = await self._outcomes.get()
        if error is not None:
            raise error
        return result

    def serve(self, coroutine: Coroutine[Any, Any, int]) -> int:
        """Run a coroutine, and execute its calls until it ends. An interrupt cancels it."""

        async def start() -> asyncio.Task[int]:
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


class Collection(BlockingWrapper[AsyncCollection[Row]]):
    """The blocking version of `AsyncCollection`."""

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._wrapped.name

    def within(self, transaction: Transaction) -> Collection[Row]:
        """This collection in a transaction of the same client: `orders.within(t).put(order)`."""
        return Collection(self._wrapped.within(transaction._wrapped), transaction._thread)

    def get(self, key: RowKey) -> Row | None:
        """See `AsyncCollection.get`."""
        return _read(self._thread, self._wrapped.get(key))

    def put(self, row: Row) -> None:
        """See `AsyncCollection.put`."""
        self._thread.wait(self._wrapped.put(row))

    def put_many(self, rows: Iterable[Row]) -> int:
        """See `AsyncCollection.put_many`. The iterable runs in this thread, so it may block and use the client."""
        source = iter(rows)
        bulk = self._wrapped._bulk_write()
        with bulk.reporting(commits=self._wrapped._transaction is None):
            try:
                for row in source:
                    if bulk.add(row):
                        self._thread.wait(bulk.flush())
            except Exception:
                self._thread.wait(bulk.flush())  # The rows before the one that has failed.
                raise
            self._thread.wait(bulk.flush())
        return bulk.stored

    def insert(self, row: Row) -> None:
        """See `AsyncCollection.insert`."""
        self._thread.wait(self._wrapped.insert(row))

    def delete(self, key: RowKey) -> Row | None:
        """See `AsyncCollection.delete`."""
        return self._thread.wait(self._wrapped.delete(key))

    def find(self, /, **values: FieldValue) -> list[Row]:
        """See `AsyncCollection.find`."""
        return _read(self._thread, self._wrapped.find(**values))

    def count(self, **selection: Unpack[Selection]) -> int:
        """See `AsyncCollection.count`."""
        return _read(self._thread, self._wrapped.count(**selection))

    def scan(self, **selection: Unpack[Selection]) -> Iterator[Row]:
        """See `AsyncCollection.scan`. Iterate with `for`."""
        batches = self._wrapped._scan_batches(selection)

        async def next_rows() -> list[Row] | None:
            rows = await anext(batches, None)
            if self._thread.thread.is_stopping:  # That closes the inner generators, so rows may be missing.
                raise NotExecuted("this client is closed")
            return rows

        while rows := _read(self._thread, next_rows()):
            yield from rows

    def page(self, limit: int, *, cursor: str | None = None, **selection: Unpack[Selection]) -> Page[Row]:
        """See `AsyncCollection.page`."""
        return _read(self._thread, self._wrapped.page(limit, cursor=cursor, **selection))

    def watch(self, *, start_revision: int = 0) -> RowWatch[Row]:
        """See `AsyncCollection.watch`. The watch is created when this returns."""

        async def begin() -> AsyncRowWatch[Row]:
            return await self._wrapped.watch(start_revision=start_revision).__aenter__()

        return RowWatch(self._thread.wait(begin()), self._thread)

    def rewrite(
        self,
        name: str,
        function: Callable[[Any], Row] | None = None,
        *,
        old_class: type | None = None,
        remove: Sequence[str] = (),
        progress: Callable[[int], object] | None = None,
    ) -> int:
        """See `AsyncCollection.rewrite`. Both functions run in this thread, so they may block and use the client."""
        caller = _CallingThread(self._thread)
        function_there, progress_there = caller.wrap(function), caller.wrap(progress)
        return caller.serve(
            self._wrapped.rewrite(name, function_there, old_class=old_class, remove=remove, progress=progress_there)
        )

    build_indexes = blocking(AsyncCollection.build_indexes)
    drop_index = blocking(AsyncCollection.drop_index)
