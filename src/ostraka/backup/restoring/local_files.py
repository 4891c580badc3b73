"""The parts of a backup as local files. A restore reads each twice: to verify it, and to load it.

A copy stays for the second reading only if TMPDIR has plenty of space, since the new cluster may share that disk. So
space for the largest part is always enough.

Evidence: tests/backup/test_fetching.py.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from ostraka.backup.chains.checks import UnreadableLink
from ostraka.backup.chains.merging import merged
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.locations import Directory, Location, OnBytes
from ostraka.backup.complete.manifest import Part, size_and_digest
from ostraka.errors import Corruption, StorageError

MIN_FREE_PER_KEPT_BYTE: Final = 3
MAX_KEPT_FILES: Final = 128  # Each takes a file descriptor.

Progress = Callable[[str, int], OnBytes]
"""Begins a step, with its title and its bytes."""


class LocalFiles:
    """The files of one listing of a location. All methods raise StorageError, OSError."""

    def __init__(self, location: Location, keeps: bool) -> None:
        """`keeps`: the parts will be read again."""
        self.names: Final = set(location.names())
        self._chains: Final = Chains(self.names)
        self._location: Final = location
        self._keeps: Final = keeps
        self._kept: Final[dict[str, Path]] = {}  # By `Part.file`.
        self._copies: Final = ExitStack()

    def close(self) -> None:
        """Delete the copies."""
        self._kept.clear()
        self._copies.close()

    @contextmanager
    def reading(self, part: Part, progress: Progress) -> Iterator[Path]:
        """The file of a part, if it is still the saved one."""
        if part.file in self._kept:
            yield self._kept[part.file]
            return
        with ExitStack() as stack:
            try:
                path = stack.enter_context(self._fetching(part, progress))
            except (OSError, StorageError) as error:
                if not self._kept or isinstance(error, Corruption | UnreadableLink):
                    raise
                self.close()  # The copies may have taken the space of this part, whose merged size is not known.
                path = stack.enter_context(self._fetching(part, progress))
            is_copy = part.chain or not isinstance(self._location, Directory)
            if self._keeps and is_copy and self._has_space_for(path):
                self._kept[part.file] = path
                self._copies.push(stack.pop_all())
            yield path

    def _has_space_for(self, path: Path) -> bool:
        size = sum(file.stat().st_size for file in [path, *self._kept.values()])
        return len(self._kept) < MAX_KEPT_FILES and shutil.disk_usage(path).free >= MIN_FREE_PER_KEPT_BYTE * size

    @contextmanager
    def _fetching(self, part: Part, progress: Progress) -> Iterator[Path]:
        if part.chain:
            with merged(self._location, self._chains, part, progress) as path:
                yield path
            return
        with self._location.reading(part.file, progress("downloaded", part.size)) as path:
            if size_and_digest(path) != (part.size, part.sha256):
                raise Corruption(f"{part.file} is damaged: its SHA-256 is wrong; copy it again, or use another backup")
            yield path
