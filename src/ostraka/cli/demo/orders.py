"""The demo's load on a sharded keyspace: even over all ranges, or mostly on a few popular keys."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ostraka.api import etcd
from ostraka.cli.demo.load import REQUEST_TIMEOUT
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError

KEYSPACE: Final = "orders"
FOLDERS: Final = (b"books/", b"games/", b"music/", b"shoes/", b"tools/", b"toys/")  # Each is a range at first.
POPULAR: Final = b"shoes/"
KEYS_PER_FOLDER: Final = 200
POPULAR_KEYS: Final = 60  # Keys that are read in each round while their range is hot.
PAUSE: Final = 0.1  # Seconds between two rounds.


class Orders(threading.Thread):
    """Creates the keyspace, and uses it until `stopping` is set."""

    def __init__(self, endpoints: Sequence[str], stopping: threading.Event) -> None:
        super().__init__(name="demo-orders", daemon=True)
        self.is_hot = False
        self._endpoints: Final = endpoints
        self._stopping: Final = stopping

    def run(self) -> None:
        asyncio.run(self._run())

    async def _run(self) -> None:
        create = etcd.KeyspaceCreateRequest(name=KEYSPACE, sharded=True, data_groups=3, splits=FOLDERS[1:])
        async with AsyncClient(self._endpoints, timeout=REQUEST_TIMEOUT, keyspace=KEYSPACE) as client:
            while not self._stopping.is_set():
                try:
                    await self._use(client)
                except OstrakaError:  # The keyspace is missing, or the user has injected a fault.
                    with suppress(OstrakaError):
                        await client.call("/ostraka.v1.Keyspaces/Create", create)
                await asyncio.sleep(PAUSE)

    async def _use(self, client: AsyncClient) -> None:
        keys = [b"%b%03d" % (folder, random.randrange(KEYS_PER_FOLDER)) for folder in FOLDERS]
        popular = [b"%b%03d" % (POPULAR, number) for number in range(POPULAR_KEYS if self.is_hot else 0)]
        await client.put(random.choice(keys), b'{"ordered": %d}' % random.randrange(100))
        await asyncio.gather(*map(client.get, keys + popular), return_exceptions=True)
