"""The worker of a queue: it takes items, and returns them after failures. `queue` explains the protocol."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Container, Sequence
from typing import Final

from ostraka.client import (
    AsyncClient,
    AsyncLoss,
    AsyncTransaction,
    CreateRevision,
    Delete,
    Get,
    KeyValue,
    ModRevision,
    Order,
    Put,
    SortBy,
    Txn,
    Version,
)
from ostraka.client.durations import Seconds
from ostraka.client.handles import to_the_end
from ostraka.client.layers import calls_of
from ostraka.client.lease import AsyncLease
from ostraka.client.locks import (
    RETRY_PAUSE,
    AsyncLock,
    AsyncQueuedKey,
    _range,
    is_key_of,
    read_first,
    wait_for_any,
    wait_for_event,
)
from ostraka.errors import NoSpace, NotOwner, OstrakaError, TooLarge
from ostraka.recipes.base import log, seconds_until
from ostraka.recipes.queue_keys import (
    ItemSearch,
    QueueKeys,
    failures_of,
    is_item,
    name_of,
    read_uncounted,
    with_failures,
)
from ostraka.transport import clocks

FULL_PAUSE: Final = 1.0  # Seconds between two attempts while the database is full.
ANNOUNCED_TAKES: Final = 16  # Takes that a worker announces after it has lost the race for an item.
SPARE_CANDIDATES: Final = 16  # Keys that an announced take reads beyond those that the last one had to skip.


class TakenItem:
    """An item that was taken. If the database was full, `key` is empty, and there may be no `worker`."""

    def __init__(
        self, worker: QueueWorker | None, pair: KeyValue, key: bytes, token: int, is_moved: bool = False
    ) -> None:
        self.worker: Final = worker
        self.pair: Final = pair  # The item in the queue.
        self.key: Final = key  # The worker's key for this item.
        self.token: Final = token
        self.is_moved: Final = is_moved  # False: the item is still in the queue.
        self.lost: Final = AsyncLoss(worker.lost if worker else None)

    def removal(self) -> Txn:
        """A transaction that removes the item, if it is still held."""
        txn = Txn()
        if self.key:
            txn = txn.when(CreateRevision(self.key) == self.token).then(Delete(self.key))
        if not self.is_moved:
            txn = txn.when(ModRevision(self.pair.key) == self.pair.mod_revision).then(Delete(self.pair.key))
        return txn

    async def remove_in(self, transaction: AsyncTransaction) -> bool:
        """Add the `removal` to an interactive transaction. Returns False, and adds nothing, if the item is not held."""
        revisions = {self.key: self.token} if self.key else {}
        if not self.is_moved:
            revisions[self.pair.key] = self.pair.mod_revision
        for key, revision in revisions.items():
            if [pair.mod_revision for pair in (await transaction.range(key, keys_only=True)).kvs] != [revision]:
                return False
        for key in revisions:
            await transaction.delete(key)
        return True


class _WaitingLock(AsyncLock):
    """Lets only one idle worker watch the queue."""

    async def __aexit__(self, *exception: object) -> None:
        await self._release()  # It protects no data, so its loss does no harm.


class QueueWorker(AsyncQueuedKey):
    """A worker's key among those of all workers of a queue. The oldest worker returns the items of dead ones."""

    def __init__(
        self, client: AsyncClient, keys: QueueKeys, ttl: Seconds, attempts: int | None, skipped: Container[bytes]
    ) -> None:
        """`skipped`: the keys of items that it must not take."""
        super().__init__(calls_of(client), keys.workers, ttl, None)
        self._keys: Final = keys
        self._max_attempts: Final = attempts
        self._skipped: Final = skipped
        self._search = ItemSearch(self._calls, keys, skipped)  # The last search that has found no item.
        self._takes_to_announce = 0
        self._ranges: list[tuple[bytes, bytes]] = []  # These takes look for items here.
        self._contenders = 0  # The other workers that were taking an item at the last announcement.
        self._returning: asyncio.Task[None] | None = None
        self._taking: Final = asyncio.Lock()  # Held while one caller takes an item: see `_reserve`.

    async def start(self) -> None:
        await self._acquire()
        self._returning = self._calls.in_background(self._return_items())

    async def stop(self) -> None:
        await to_the_end(self._stop())

    async def _stop(self) -> None:
        if self._returning is not None:
            self._returning.cancel()
            await asyncio.wait([self._returning])
        await self._release()

    async def _await_turn(self) -> int:
        """All workers may take items at once.

        The oldest one first returns those of dead workers. A short script could end before `_return_items` does it.
        """
        first = Get(prefix=self.prefix, limit=1, order=Order.ASCEND, sort_by=SortBy.CREATE_REVISION, keys_only=True)
        with contextlib.suppress(OstrakaError):
            oldest, _ = await read_first(self._read, first, self._blocks)
            if oldest and oldest[0].key == self.key:
                await self._return_all_abandoned()
        return self.token

    async def take(self) -> TakenItem:
        """Wait for the next item. Raises Lost if the lease is lost."""
        taken = await self.take_first()
        if taken is not None:
            return taken
        try:
            async with _WaitingLock(self._calls, self._keys.waiting, self._ttl, self._own_lease):
                while (taken := await self.take_first()) is None:
                    await self._await_item()
        except asyncio.CancelledError:
            if taken is not None:  # The caller's time has ended during the release of the lock.
                self._calls.in_background(self.return_item(taken, taken.pair.key))
            raise
        return taken

    async def _await_item(self) -> None:
        """Wait until the last search may have another result."""
        if self.lost.is_set():
            raise NotOwner(f"this worker is lost: {self.lost.reason}")
        revision, due = self._search.revision, self._search.next_due
        pause = None if due is None else seconds_until(due)
        await wait_for_any(
            wait_for_event(self._calls, revision, prefix=self._keys.ready, puts=True),
            wait_for_event(self._calls, revision, prefix=self._keys.delayed, puts=True),
            wait_for_event(self._calls, revision, prefix=self._keys.claims),
            self.lost.wait(FULL_PAUSE if self._skipped else pause),  # No event tells that one is given back.
        )

    @property
    def _own_lease(self) -> AsyncLease:
        if self._lease is None:
            raise NotOwner("the queue is closed")
        return self._lease

    async def take_first(self) -> TakenItem | None:
        """Take the first item. None: the queue is empty."""
        taking = asyncio.ensure_future(self._take_in_turn())
        try:
            return await asyncio.shield(taking)
        except asyncio.CancelledError:
            self._calls.in_background(self._undo(taking))
            raise

    async def _take_in_turn(self) -> TakenItem | None:
        async with self._taking:
            search = ItemSearch(self._calls, self._keys, self._skipped)
            while True:
                if self._takes_to_announce and (taken := await self._take_announced()):
                    self._takes_to_announce -= 1
                    return taken
                self._takes_to_announce = 0
                if (pair := await search.next()) is None:
                    self._search = search
                    return None
                if taken := await self._take(pair):
                    return taken
                if search.has_more:
                    self._ranges = [
                        await self._first_range(prefix) for prefix in (self._keys.delayed, self._keys.ready)
                    ]
                    self._takes_to_announce = ANNOUNCED_TAKES

    async def _first_range(self, prefix: bytes) -> tuple[bytes, bytes]:
        """A range with enough items for the next takes. A transaction counts all keys of a range, despite a limit."""
        start, end, limit = prefix + b"0", prefix + b":", ANNOUNCED_TAKES * (self._contenders + SPARE_CANDIDATES)
        listing = await read_uncounted(self._calls, Get(start, end, limit=limit, keys_only=True))
        return start, listing.kvs[-1].key if listing.more else end

    async def _take_announced(self) -> TakenItem | None:
        """Take the first item that no other worker is about to take. None: there is none, or it is gone.

        If n workers race for the first item, each item costs n attempts. So a worker announces its take with a key, and
        skips one item for each earlier announcement. The take deletes that key, so the two counts fall together.

        An announcement is only a hint. That of a dead worker hides the first item, until a take without one finds it.
        """
        keys, lease = self._keys, self._own_lease.id
        own, limit = keys.taking + b"%x" % lease, self._contenders + SPARE_CANDIDATES
        firsts = [Get(start, end, limit=limit, keys_only=True) for start, end in self._ranges]
        result = await self._commit(Txn().then(*firsts, Get(prefix=keys.taking, keys_only=True), Put(own, b"", lease)))
        delayed, ready, announced = ([pair.key for pair in _range(result, index).kvs] for index in range(3))
        self._contenders = sum(key != own and is_key_of(keys.taking, key) for key in announced)
        items = sorted((key for key in delayed + ready if keys.is_due(key) and key not in self._skipped), key=name_of)
        if self._contenders < min(len(items), limit):
            for pair in (await self._read(Get(items[self._contenders]))).kvs:
                return await self._take(pair, Delete(own))
        await self._commit(Txn().then(Delete(own)))
        return None

    async def _take(self, pair: KeyValue, *cleanup: Delete) -> TakenItem | None:
        """Take this item, and execute `cleanup` in any case. None: another worker has it."""
        key = self._keys.taken + b"%x/" % self._own_lease.id + name_of(pair.key)
        try:
            return await self._reserve(pair, key, cleanup, is_moved=True)
        except TooLarge:
            return await self._reserve(pair, self._keys.claim(pair.key), cleanup, is_moved=False)

    async def _reserve(self, pair: KeyValue, key: bytes, cleanup: Sequence[Delete], is_moved: bool) -> TakenItem | None:
        """Move or claim this item, with this key. None: another worker has it. Raises Lost if the lease is lost."""
        mark = secrets.token_hex(8).encode()  # Distinguishes this claim from an earlier one of this worker.
        txn = Txn().when(
            CreateRevision(self.key) == self.token,
            ModRevision(pair.key) == pair.mod_revision,
            CreateRevision(self._keys.claim(pair.key)) == 0,
        )
        put = Put(key, pair.value) if is_moved else Put(key, mark, self._own_lease.id)
        try:
            txn = txn.then(Delete(pair.key), put) if is_moved else txn.then(put)
            done = await self._commit(txn.then(*cleanup).otherwise(Get(key), Get(self.key), *cleanup))
        except NoSpace:  # etcd executes the write that exceeds its quota, and an earlier attempt may have had space.
            own = (await self._read(Get(key))).kvs
            if not own:
                raise
        else:
            if done.succeeded:
                return TakenItem(self, pair, key, done.revision, is_moved)
            own, worker = _range(done, 0).kvs, _range(done, 1).kvs
            if not worker:
                self.lost.set("its key was deleted by another client")
                raise NotOwner(f"this worker is lost: {self.lost.reason}")
        if own and own[0].value == put.value:  # An earlier attempt of this call has done it: no two calls overlap.
            return TakenItem(self, pair, key, own[0].create_revision, is_moved)
        return None

    async def _undo(self, taking: asyncio.Task[TakenItem | None]) -> None:
        """Return an item whose caller was cancelled to its position."""
        with contextlib.suppress(OstrakaError):
            taken = await taking
            if taken is not None:
                await self.return_item(taken, taken.pair.key)

    async def _return_items(self) -> None:
        """Return the items of dead workers, when this worker is the oldest one."""
        while not self.lost.is_set():
            try:
                await super()._await_turn()
                revision = await self._return_all_abandoned()
                died = wait_for_event(self._calls, revision, prefix=self.prefix)
                await wait_for_any(died, self.lost.wait())
            except OstrakaError as error:
                await clocks.sleep(FULL_PAUSE if isinstance(error, NoSpace) else RETRY_PAUSE)

    async def _return_all_abandoned(self) -> int:
        """Return the items of all workers that are dead at some revision. Returns that revision."""
        workers = await self._read(Get(prefix=self.prefix, keys_only=True))
        alive = {pair.key.removeprefix(self.prefix) for pair in workers.kvs}
        for pair in (await self._read(Get(prefix=self._keys.taken, keys_only=True))).kvs:
            if (worker := self._keys.holder(pair.key)) is not None and worker not in alive:
                await self._return_abandoned(pair, worker)
        return workers.revision

    async def _return_abandoned(self, pair: KeyValue, worker: bytes) -> None:
        """Return the item of a dead worker to its position. This counts as a failure: the item may have killed it."""
        prefix = self._keys.taken + worker + b"/"
        name, error = pair.key.removeprefix(prefix), ""
        if is_item(prefix, pair.key):  # Workers of older releases take any key.
            name, error = with_failures(name, failures_of(name) + 1), "its worker has ended, or has lost its lease"
        txn = Txn().when(CreateRevision(pair.key) == pair.create_revision, Version(self.prefix + worker) == 0)
        for found in (await self._read(Get(pair.key))).kvs:
            await self._move(txn.then(Delete(pair.key)), found.value, self._keys.ready + name, error)

    async def return_item(self, taken: TakenItem, new_key: bytes, error: str = "") -> None:
        """Move an item of this worker to a key in the queue. `error`: the reason, if its attempt has failed.

        If this fails until the worker's lease is lost, another worker returns the item.
        """
        while taken.key:
            try:
                if taken.is_moved:
                    await self._move(taken.removal(), taken.pair.value, new_key, error)
                else:  # It keeps its position.
                    await self._commit(Txn().when(CreateRevision(taken.key) == taken.token).then(Delete(taken.key)))
                return
            except OstrakaError:
                if self.lost.is_set():
                    return
            await clocks.sleep(FULL_PAUSE)

    async def _move(self, removal: Txn, value: bytes, new_key: bytes, error: str) -> None:
        """Move an item to this key, or to the failed items if this error has ended its last attempt."""
        if not error or self._max_attempts is None or failures_of(new_key) < self._max_attempts:
            await self._commit(removal.then(Put(new_key, value)))
            return
        txn = removal.then(Put(self._keys.failed + name_of(new_key), value))
        try:
            moved = await self._commit(txn.then(Put(self._keys.errors + name_of(new_key), error)))
        except TooLarge:
            moved = await self._commit(txn)
        if moved.succeeded:
            log.warning("an item has moved to %r after its last attempt: %s", self._keys.failed, error)
