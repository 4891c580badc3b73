"""The interface through which a keyspace starts a backup."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol


class Source(Protocol):
    """A running backup."""

    def pause(self) -> None: ...
    def resume(self) -> None: ...
    def stop(self) -> None: ...
    def write(self, data: bytes) -> None: ...


class StartBackup(Protocol):
    """Starts a backup of the flushed state."""

    def __call__(
        self,
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
        keyspace: Sequence[int] = (),
        with_moment: bool = False,
        without_history: bool = False,
        since: int | None = None,
    ) -> Source:
        """`on_end` gets the reason if the backup has failed, else "".

        `keyspace`: the numbers for `export_keyspace.keyspace_backup`; empty: the default keyspace.
        """
