"""A copy of all keys with a prefix, which a watch keeps up to date. Configurations and service registries use it.

After a lost connection, the watch continues from the last revision. If its next events were compacted, the copy is read
again. Then the callback gets the differences, and each of them says that changes in between are unknown.

Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable
from typing import Final, Self

import msgspec

from ostraka.client import AsyncClient, AsyncLoss, KeyValue
from ostraka.client.connections import forks
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.durations import Seconds
from ostraka.client.layers import in_background, is_closed
from ostraka.client.locks import time_limit
from ostraka.client.operations import Key, as_bytes
from ostraka.errors import Compacted, EventsLost, OstrakaError, Refused
from ostraka.recipes.base import RETRY_PAUSE, WAIT_TIMEOUT, time_for_requests
from ostraka.recipes.clients import async_client
from ostraka.text import escaping_logger
from ostraka.transport import clocks

log = escaping_logger("ostraka.recipes")


class Change(msgspec.Struct, frozen=True):
    """A change of one key. `value` is None if the key was deleted, `previous` is None if it did not exist before."""

    key: str  # Without the common prefix.
    value: str | None
    previous: str | None
    revision: int
    after_gap: bool = False  # True: there may have been other changes since the previous value.


OnChange = Callable[[Change], Awaitable[None] | None]
"""A function or coroutine function that is called for each change, one at a time. Its errors are logged."""


class AsyncMirror:
    """A copy of all keys with a prefix. Entering the context reads them."""

    def __init__(
        self, client: AsyncClient, prefix: Key, on_change: OnChange | None, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """`timeout`: maximum seconds for the first read; None: no limit."""
        self.prefix: Final = as_bytes(prefix)
        self.pairs: dict[bytes, KeyValue] = {}
        self.revision = 0
        """The revision of the last change that the copy contains."""
        self.lost = AsyncLoss()
        """The end of the updates: the context was left, or the watch has failed."""
        self._client: Final = async_client(client, self)
        self._on_change: Final = on_change
        self._timeout: Final = timeout
        self._following: asyncio.Task[None] | None = None
        self._is_inherited = False  # True after a fork, until this process updates its copy.
        self._is_unused = True  # True until the keys were read.
        self._failure: OstrakaError | None = None  # The error that has ended the updates.
        forks.register(self)

    def _after_fork(self) -> None:
        if self._following is not None and not self.lost.is_set():
            self._is_inherited = True
            self.lost.set(forks.INHERITED)
        self._following = None

    async def _follow_in_child(self) -> None:
        """Update the copy after a fork, and follow its changes. In an outage, the watch catches up later."""
        snapshot = self.pairs, self.revision
        with contextlib.suppress(OstrakaError):
            snapshot = await self._read()
        if self._is_inherited and not is_closed(self._client):  # Another thread may have been faster.
            self._is_inherited, self.lost = False, AsyncLoss()
            try:
                self.revision = await self._replace(*snapshot)
            finally:
                self._following = in_background(self._client, self._follow())

    async def __aenter__(self) -> Self:
        await self._start()
        return self

    async def _start(self) -> None:
        """Read the keys, and follow their changes."""
        async with time_limit(time_for_requests(self._timeout, self._client), self.prefix):
            snapshot = await self._read()
        if self._following is not None and not self._following.done():  # It was started by its first use.
            return
        self.pairs, self.revision = snapshot
        self._is_unused = False
        self._failure = None
        if self._is_inherited:
            self._is_inherited, self.lost = False, AsyncLoss()
        self._following = in_background(self._client, self._follow())

    def _abandon(self) -> None:
        """End the updates, from any thread."""
        if (following := self._following) is not None:
            with contextlib.suppress(RuntimeError):  # Its loop has ended.
                following.get_loop().call_soon_threadsafe(following.cancel)

    def _contents(self) -> dict[bytes, KeyValue]:
        """The pairs for a reader. Raises Refused before the first read of the keys, and after the updates fail."""
        if self._is_unused:
            raise Refused(f"this {type(self).__name__} has not read {self.prefix!r} yet: enter it with `async with`")
        if self._failure is not None:
            outdated = f"the copy of {self.prefix!r} gets no more updates ({self._failure})"
            raise Refused(f"{outdated}: fix that cause, and create a new copy") from self._failure
        return self.pairs

    async def __aexit__(self, *exception: object) -> None:
        self._is_inherited = False
        if self._following is not None:
            self._following.cancel()
            await asyncio.wait([self._following])

    async def _read(self) -> tuple[dict[bytes, KeyValue], int]:
        """All pairs at one revision, and this revision."""
        while True:
            revision = (await self._client.range(prefix=self.prefix, count_only=True)).revision
            try:
                scan = self._client.scan(prefix=self.prefix, revision=revision)
                return {pair.key: pair async for pair in scan if self._belongs(pair)}, revision
            except Compacted:
                continue

    def _belongs(self, pair: KeyValue) -> bool:
        """True if the copy should contain this pair with the prefix."""
        return True

    async def _follow(self) -> None:
        """Update the copy until the cluster refuses this, or the client is closed."""
        reason = "it is closed"
        try:
            while True:
                try:
                    await self._watch()
                    return
                except OstrakaError as error:
                    if not is_temporary(error) or is_closed(self._client):
                        raise
                await clocks.sleep(RETRY_PAUSE)
        except OstrakaError as error:
            reason = str(error)
            log.error("changes of %r are no longer followed: %s", self.prefix, error)
            if not is_closed(self._client):
                self._failure = error
        finally:
            self.lost.set(reason)

    async def _watch(self) -> None:
        """Update the copy until an error. A watch raises errors only between revisions."""
        read_at = self.revision  # The copy contains all changes up to this revision.
        async with self._client.watch(prefix=self.prefix, start_revision=read_at + 1) as watch:
            while True:
                try:
                    changed: dict[bytes, KeyValue | None] = {}
                    async for event in watch:
                        if event.revision > read_at:
                            changed[event.key] = event.kv if event.is_put and self._belongs(event.kv) else None
                        if watch.revision >= event.revision:  # This is the last event of its transaction.
                            await self._apply(changed, event.revision)
                            changed = {}
                    return
                except EventsLost as error:
                    log.warning("changes of %r are unknown: %s", self.prefix, error)
                    read_at = await self._replace(*await self._read())

    async def _replace(self, pairs: dict[bytes, KeyValue], revision: int) -> int:
        """Change the copy to a result of `_read`, report the differences, and return the revision."""
        keys = sorted(self.pairs.keys() | pairs.keys())
        await self._apply({key: pairs.get(key) for key in keys}, revision, after_gap=True)
        return revision

    async def _apply(self, new: dict[bytes, KeyValue | None], revision: int, after_gap: bool = False) -> None:
        """Make all changes of a revision, and then call the callback for each. None deletes a key."""
        old = {key: self.pairs.get(key) for key, pair in new.items() if self.pairs.get(key) != pair}
        if not old:
            return
        pairs = self.pairs if len(old) == 1 else self.pairs.copy()  # Other threads must see all changes, or none.
        for key in old:
            if (pair := new[key]) is None:
                del pairs[key]
            else:
                pairs[key] = pair
        self.pairs = pairs
        self.revision = revision
        for key, previous in old.items():
            name = key.removeprefix(self.prefix).decode(errors="replace")
            await self._report(Change(name, _text(new[key]), _text(previous), revision, after_gap))

    async def _report(self, change: Change) -> None:
        if self._on_change is None:
            return
        try:
            result = self._on_change(change)
            if inspect.isawaitable(result):
                await result
        except Exception:
            log.exception(
                "the callback for changes of %r has failed, and is called again for the next one", self.prefix
            )


def _text(pair: KeyValue | None) -> str | None:
    return None if pair is None else pair.value.decode(errors="replace")
