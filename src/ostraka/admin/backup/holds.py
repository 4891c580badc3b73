"""Holds on history: they keep compactions from removing what a backup has not saved yet."""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.services import HOLD_HISTORY, HOLD_INTERVAL, KEYSPACE
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError
from ostraka.transport import clocks


class HistoryHolds:
    """The holds of one backup. Their errors don't matter: a save fails if its history is gone."""

    def __init__(self, client: AsyncClient) -> None:
        self._client: Final = client
        self._id: Final = secrets.randbits(62)
        self._renewals: Final[dict[str, asyncio.Task[None]]] = {}

    async def begin(self, *keyspaces: str) -> dict[str, int]:
        """Returns the current revision of each keyspace; 0 if it has not answered."""
        return dict(zip(keyspaces, await asyncio.gather(*map(self._begin, keyspaces)), strict=True))

    async def end(self, *keyspaces: str) -> None:
        """End the holds of these keyspaces, or else all."""
        names = [name for name in keyspaces or self._renewals if name in self._renewals]
        for name in names:
            self._renewals.pop(name).cancel()
        await asyncio.gather(*[self._call(name, ends=True) for name in names])

    async def _begin(self, keyspace: str) -> int:
        revision = await self._call(keyspace)
        self._renewals[keyspace] = asyncio.create_task(self._renew(keyspace, revision))
        return revision

    async def _renew(self, keyspace: str, revision: int) -> None:
        while True:
            await clocks.sleep(HOLD_INTERVAL)
            revision = await self._call(keyspace, revision=revision) or revision

    async def _call(self, keyspace: str, **fields: Any) -> int:
        request = etcd.HistoryHoldRequest(id=self._id, **fields)
        with suppress(OstrakaError):
            return int((await self._client.call(HOLD_HISTORY, request, metadata=((KEYSPACE, keyspace),))).revision)
        return 0
