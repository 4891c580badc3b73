"""Counters that count each change once, even if a reply is lost.

A change is a transaction that compares the revision of the counter, so only one of its attempts can be executed. It
also writes a random id. If a reply is lost, the history shows if the next change has this id.

Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import operator
import secrets
from typing import Final

from ostraka.client import AsyncClient, AsyncLoss, KeyValue, ModRevision, Put, Txn, Version
from ostraka.client.connections.outcomes import after_effect
from ostraka.client.durations import Seconds
from ostraka.client.locks import time_limit
from ostraka.client.operations import Key, as_bytes
from ostraka.errors import EventsLost, OutcomeUnknown
from ostraka.recipes.base import WAIT_TIMEOUT, commit, time_for_requests
from ostraka.recipes.clients import async_client


class AsyncCounter:
    """A whole number that many clients change. Its key has the number as text.

    visitors = AsyncCounter(client, "visitors")
    number = await visitors.add(1)
    """

    def __init__(self, client: AsyncClient, name: Key, *, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """`timeout`: maximum seconds for a change; None: no limit."""
        self.name: Final = as_bytes(name)
        self.lost = AsyncLoss()
        """Another client has deleted the counter, so it has begun at 0 again. `get` and `add` notice this."""
        self._created = 0  # The revision at which the counter was created, as far as this client knows.
        self._changer: Final = self.name + b"/changer"  # The key with the id of the last change.
        self._client: Final = async_client(client, self)
        self._timeout: Final = timeout

    async def get(self) -> int:
        """The current value; 0 if the counter does not exist."""
        pair = await self._read()
        return int(pair.value) if pair else 0

    async def add(self, amount: int = 1) -> int:
        """Add a number, which may be negative, and return the new value.

        After TimeoutError or OutcomeUnknown, the counter may or may not have been changed.
        """
        amount = operator.index(amount)  # After a fraction, nobody could read the counter.
        async with time_limit(time_for_requests(self._timeout, self._client), self.name):
            while True:
                pair = await self._read()
                if pair is None:  # A comparison with "does not exist" could become true again later.
                    await self._client.commit(Txn().when(Version(self.name) == 0).then(Put(self.name, "0")))
                    continue
                value, revision, change = int(pair.value) + amount, pair.mod_revision, secrets.token_hex(8)
                txn = Txn().when(ModRevision(self.name) == revision)
                result, doubtful = await commit(
                    self._client, txn.then(Put(self.name, str(value)), Put(self._changer, change))
                )
                if result.succeeded or (doubtful and await self._was_next_change(revision, change)):
                    return value

    async def _read(self) -> KeyValue | None:
        pair = await self._client.get(self.name)
        if pair is not None and pair.create_revision > self._created:
            if self._created:
                self.lost.set("another client has deleted the counter, which has begun at 0 again")
            self._created = pair.create_revision
        return pair

    async def _was_next_change(self, revision: int, change: str) -> bool:
        """True if the first change after this revision has this id."""
        effect = f"the counter {self.name!r} may have been changed"
        with after_effect(effect):
            async with self._client.watch(self.name, start_revision=revision + 1) as watch:
                try:
                    following = (await anext(watch)).revision
                except EventsLost as error:
                    raise OutcomeUnknown(f"{effect}: {error}") from error
            pair = await self._client.get(self._changer, revision=following)
        return pair is not None and pair.mod_revision == following and pair.value == change.encode()
