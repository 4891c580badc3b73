"""Root gives the files that it creates in another user's database to that user, who must be able to open it again.

Follows:  SQLite, whose journals get the owner of the database.
Departs:  RocksDB creates files in its own threads, so the directories are searched regularly. After a kill, the files
          of the last interval stay root's, and the owner's next start names the remedy.
Evidence: tests/embed/test_other_processes.py.
"""

from __future__ import annotations

import asyncio
import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from ostraka.system.links import check_link
from ostraka.system.users import ROOT, give, is_root, protect_directory, walk_safely

SEARCH_INTERVAL = 1.0  # Seconds.

_OWN_PATH: Final = re.compile(
    r"""
    process-\d+ | (process-\d+/)? (
        LOCK | (workers|programs|server)\.lock | workers\.secret | client\.(sock|port)
        | identity | birth | callers | founding | joining | newcomer | rejoin-id | removed | root-password
        | (damaged-)?wal-\d{16} | wal\.(retained|index)-\d{16} | wal\.new
        | (new\.)?hard-state | log-end | log-directory | reserve
        | calls | calls\.initial | events\.jsonl | evidence-[0-9a-f]+
        | (table | table\.damaged | unfinished-table | saved-backups) (/.*)?
        | fixtures (/(peer|client) (/(cert|key)\.pem)?)?
    ) (\.new | \.[0-9a-f]{12}\.part)?
    """,
    re.VERBOSE,
)
"""The paths that a member creates in its directories. Root may put other files there, such as a private key."""


def protect_from_other_users(directories: Sequence[Path]) -> None:
    """Make existing directories of a database private, where the modes of its files have no effect. Raises OSError."""
    for top in directories:
        protect_directory(top, partial(_has_own_name, top, directories))


def _has_own_name(top: Path, tops: Sequence[Path], name: str) -> bool:
    return _is_own(top / name, top, tops)


def refuse_foreign_links(directories: Sequence[Path]) -> None:
    """Raise PermissionError if root would use a link of another user as one of the database's files.

    RocksDB opens its files itself, so `links.open_checked` does not protect them.
    """
    for top in directories if is_root() else ():
        for parent, folders, files in os.walk(top, followlinks=True):
            own = [name for name in (*folders, *files) if _is_own(Path(parent, name), top, ())]
            folders[:] = [name for name in folders if name in own]
            for name in own:
                check_link(Path(parent, name))


class _File(NamedTuple):
    directory: int  # A descriptor, since the owner could replace a part of a path by a link.
    name: str
    inode: int


class NewFiles:
    """The database's files that root creates from now on. Other users can't give files away."""

    def __init__(self, loop: asyncio.AbstractEventLoop, directories: Sequence[Path], model: Path) -> None:
        """`model`: the new files get its owner and group, if it exists."""
        self._loop: Final = loop
        self._directories: Final = directories
        self._timer: asyncio.TimerHandle | None = None  # None: there is nothing to do.
        with suppress(OSError):
            self._owner = model.stat()
            if is_root() and self._owner.st_uid != ROOT:
                # A file that was there before may be root's on purpose.
                self._earlier = {(file.name, file.inode) for file in _files_of_root(directories)}
                self._timer = loop.call_later(SEARCH_INTERVAL, self._repeat)

    def give_to_owner(self) -> None:
        if self._timer is None:
            return
        for file in _files_of_root(self._directories):
            if (file.name, file.inode) not in self._earlier:
                _give(file.name, self._owner, file.directory)

    def close(self) -> None:
        if self._timer is not None:
            self.give_to_owner()
            self._timer.cancel()
            self._timer = None

    def _repeat(self) -> None:
        self.give_to_owner()
        self._timer = self._loop.call_later(SEARCH_INTERVAL, self._repeat)


@contextmanager
def owned_like(model: Path, directories: Sequence[Path]) -> Iterator[None]:
    """If root writes a new database in this block, give it to the owner of `model`.

    A directory that was there before keeps its owner: its path may be another user's link to a directory of root.
    """
    new = [path for top in directories for path in (top, *top.parents) if not os.path.lexists(path)]
    yield
    if is_root() and model.exists() and (owner := model.stat()).st_uid != ROOT:
        for file in _files_of_root(directories):
            _give(file.name, owner, file.directory)
        for directory in new:
            _give(directory, owner)


def _give(path: str | Path, owner: os.stat_result, directory: int | None = None) -> None:
    with suppress(OSError):  # It was just deleted, or the file system has no owners.
        give(path, owner, directory)


def _files_of_root(directories: Sequence[Path]) -> Iterator[_File]:
    tops = [Path(os.path.realpath(directory)) for directory in directories]
    for top in tops:
        with suppress(OSError):
            for parent, folders, files, directory in walk_safely(top):
                own = [name for name in (*folders, *files) if _is_own(Path(parent, name), top, tops)]
                folders[:] = [name for name in folders if name in own]  # The others are not searched.
                for name in own:
                    with suppress(FileNotFoundError):
                        status = os.lstat(name, dir_fd=directory)
                        # A hard link may lead to a file outside of the database.
                        if status.st_uid == ROOT and (status.st_nlink == 1 or stat.S_ISDIR(status.st_mode)):
                            yield _File(directory, name, status.st_ino)


def _is_own(path: Path, top: Path, tops: Sequence[Path]) -> bool:
    """True if a path below `top` is the database's, or leads to another of its directories, such as the log's."""
    return bool(_OWN_PATH.fullmatch(str(path.relative_to(top)))) or any(other.is_relative_to(path) for other in tops)
