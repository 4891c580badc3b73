"""A separate directory for the write-ahead log (`--wal-dir`), for example on a faster disk.

The file `log-directory` in the data directory has its path, and each segment of the log has the ids of its member and
disk. So the server does not start if the directory is missing or belongs to another member.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError
from ostraka.storage import identity
from ostraka.storage.disk import Disk, Done, Failed, File, Loaded, make_directories
from ostraka.storage.log.retained import retained_files
from ostraka.storage.log.wal import NEW_SEGMENT, SEGMENT_NAME, owner_of_log
from ostraka.system.files import OPENER
from ostraka.text import shell_word

FILE: Final = "log-directory"
_LOG_NAMES: Final = ("wal-", "wal.", "damaged-wal-")
"""Prefixes of the log's files."""


def log_directory(data_dir: Path) -> Path:
    """The directory with the log of this data directory."""
    try:
        return Path((data_dir / FILE).read_text("utf-8").rstrip("\n"))
    except FileNotFoundError:
        return data_dir


def choose_log_directory(data_dir: Path, wal_dir: Path) -> Path:
    """The directory for the log: `wal_dir`, or `data_dir` if the log of an existing member is still there.

    A restore without `--wal-dir` leaves the log there, and so did the versions that ignored the flag. Raises
    ConfigurationError if an existing member has no log there, or if a new member finds another log. Raises OSError.
    """
    exists, recorded = (data_dir / identity.FILE).exists(), log_directory(data_dir)
    if exists and wal_dir != data_dir and _has_log(data_dir):
        if _has_log(wal_dir):
            advice = _two_logs_advice(data_dir, wal_dir)
            raise ConfigurationError(f"--wal-dir: {data_dir} and {wal_dir} both have a log: {advice}")
        return data_dir
    if _has_log(wal_dir) is exists or recorded == wal_dir == data_dir:
        return wal_dir
    if not exists and recorded != wal_dir:
        raise ConfigurationError(
            f"--wal-dir: {wal_dir} has a log, but {data_dir} is new: give the data directory that belongs to the log, "
            "or another directory for the log"
        )
    if exists:
        raise ConfigurationError(
            f"--wal-dir: the log of {data_dir} is not in {wal_dir}; it was in {recorded}: give that directory, "
            f"mount its volume, or move the log: mv {shell_word(recorded)}/wal-* {shell_word(wal_dir)}/"
        )
    return wal_dir


def _two_logs_advice(data_dir: Path, wal_dir: Path) -> str:
    """The advice for two logs, which may be the parts of one whose move was interrupted."""
    owner = owner_of_log(DirectoryFiles(wal_dir))
    if owner is not None and owner != identity.read_identity(DirectoryFiles(data_dir, data_dir)):
        return "the latter belongs to another data directory, so give a new --wal-dir"
    twice = [path.name for path in sorted(data_dir.glob("wal-*")) if (wal_dir / path.name).exists()]
    if not all((data_dir / name).read_bytes().startswith((wal_dir / name).read_bytes()) for name in twice):
        return "one of them is an older copy, so move its files wal-* to a third directory"
    return f"finish its move: mv {shell_word(data_dir)}/wal-* {shell_word(wal_dir)}/"


def remember_log_directory(disk: Disk, data_dir: Path, wal_dir: Path) -> None:
    """Store the path of the log's directory in the data directory. Blocks until it is durable. Raises OSError."""
    if log_directory(data_dir) == wal_dir:
        return
    if wal_dir == data_dir:
        disk.remove(FILE)
    else:
        make_directories(wal_dir)
        if (data_dir / NEW_SEGMENT).exists():  # The log was moved without its spare file.
            disk.remove(NEW_SEGMENT)
        for path in retained_files(data_dir):
            disk.remove(path.name)
        file = disk.create(f"{FILE}.new")
        file.append(f"{wal_dir}\n".encode())
        file.flush(f"{FILE}.content")
        file.close()
        disk.rename(f"{FILE}.new", FILE)
    disk.flush_dir(f"{FILE}.name")


def _has_log(directory: Path) -> bool:
    return any(SEGMENT_NAME.fullmatch(path.name) for path in directory.glob("wal-*"))


class DirectoryFiles:
    """Read access to the files of a data directory and its log, without a lock. The member may be running."""

    def __init__(self, path: Path, log: Path | None = None) -> None:
        """`log`: the directory of the log; by default, the recorded one."""
        self._path: Final = path
        self._log: Final = log or log_directory(path)

    def names(self) -> list[str]:
        return sorted({entry.name for path in (self._path, self._log) for entry in path.iterdir() if entry.is_file()})

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        with open((self._log if name.startswith(_LOG_NAMES) else self._path) / name, "rb", opener=OPENER) as file:
            file.seek(offset)
            return file.read(size)


class SplitDisk:
    """A `Disk` with the log's files in one directory, and all others in another one."""

    def __init__(self, data: Disk, log: Disk) -> None:
        self._data: Final = data
        self._log: Final = log

    def _disk_of(self, name: str) -> Disk:
        return self._log if name.startswith(_LOG_NAMES) else self._data

    def create(self, name: str, size: int = 0, reuse: bool = False) -> File:
        return self._disk_of(name).create(name, size, reuse)

    def reopen(self, name: str, end: int, size: int) -> File:
        return self._disk_of(name).reopen(name, end, size)

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        return self._disk_of(name).read(name, size, offset)

    def load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        self._disk_of(name).load(name, offset, size, done)

    def names(self) -> list[str]:
        return sorted(
            [name for disk in (self._data, self._log) for name in disk.names() if self._disk_of(name) is disk]
        )

    def overwrite(self, name: str, data: bytes, failed: Failed) -> None:
        self._disk_of(name).overwrite(name, data, failed)

    def rename(self, old: str, new: str) -> None:
        assert self._disk_of(old) is self._disk_of(new), f"{old} can't be renamed to {new} in another directory"
        self._disk_of(old).rename(old, new)

    def remove(self, name: str) -> None:
        self._disk_of(name).remove(name)

    def sync_dir(self, done: Done, point: str) -> None:
        def log_synced(error: OSError | None) -> None:
            if error is None:
                self._data.sync_dir(done, point)
            else:
                done(error)

        self._log.sync_dir(log_synced, point)

    def flush_dir(self, point: str) -> None:
        self._log.flush_dir(point)
        self._data.flush_dir(point)
