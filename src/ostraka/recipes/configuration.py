"""Configurations: settings in the database, which programs read from memory, with callbacks for changes.

Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ostraka.client import AsyncClient
from ostraka.client.durations import Seconds
from ostraka.client.operations import Key
from ostraka.recipes.base import WAIT_TIMEOUT
from ostraka.recipes.mirror import AsyncMirror, OnChange


class AsyncConfiguration(AsyncMirror, Mapping[str, str]):
    """The keys with a prefix, as a mapping from names to values.

    async with AsyncConfiguration(client, "app/", lambda change: print(change.key, change.value)) as settings:
        print(settings.get("log-level", "info"))       # The value of the key "app/log-level".

    Reading needs no call to the cluster, so a value may be old while the connection is lost.
    """

    def __init__(
        self,
        client: AsyncClient,
        prefix: Key,
        on_change: OnChange | None = None,
        *,
        timeout: Seconds | None = WAIT_TIMEOUT,
    ) -> None:
        """`on_change`: called for each change, one at a time. If it raises, the error is logged."""
        super().__init__(client, prefix, on_change, timeout)

    def __getitem__(self, name: str) -> str:
        return self._contents()[self.prefix + name.encode()].value.decode(errors="replace")

    def __iter__(self) -> Iterator[str]:
        return iter([key.removeprefix(self.prefix).decode(errors="replace") for key in self._contents().copy()])

    def __len__(self) -> int:
        return len(self._contents())

    def snapshot(self) -> dict[str, str]:
        """All settings at one revision. Between two reads of single settings, a transaction may change both."""
        return {
            key.removeprefix(self.prefix).decode(errors="replace"): pair.value.decode(errors="replace")
            for key, pair in self._contents().copy().items()
        }
