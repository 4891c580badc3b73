"""Files: open, write, sync, rename and delete them, and the space for them. All operations raise OSError.

Windows renames or deletes an open file only if each opener has allowed that, as `open_file` does. Other programs, such
as virus scanners, don't allow it. So these operations wait for them. A sync is never repeated.

Follows:  SQLite and Go's `robustio` for the waiting; RocksDB for the sharing; etcd for the sync of a directory;
          Go for volumes without `F_FULLFSYNC`.
Evidence: tests/system/test_files.py.
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

AnyPath = str | os.PathLike[str]

PRIVATE: Final = 0o600  # The mode of new files, whatever the umask allows: see `users`.

if sys.platform != "win32":
    import fcntl

    OPENER: Final[Callable[[str, int], int] | None] = None
    """The `opener` of `open` for a file that may be renamed or deleted while it is open."""

    NO_FOLLOW: Final = os.O_NOFOLLOW
    NO_BLOCK: Final = os.O_NONBLOCK
    _DSYNC: Final[int] = getattr(os, "RWF_DSYNC", 0)  # Only Linux has it, and only a Python built for glibc 2.26+.

    def open_file(path: AnyPath, flags: int, mode: int = PRIVATE, dir_fd: int | None = None) -> int:
        """`os.open` in binary mode. If `mode` excludes other users, a new file is private on all systems.

        It suits the `opener` of `open`.
        """
        return os.open(path, flags, mode, dir_fd=dir_fd)

    def set_blocking(descriptor: int) -> None:
        """Undo `NO_BLOCK`."""
        os.set_blocking(descriptor, True)

    def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
        """`os.pwrite`. Only one thread at a time may use the descriptor, and its position is undefined afterwards."""
        return os.pwrite(descriptor, data, offset)

    def write_through(descriptor: int, data: bytes, offset: int) -> bool:
        """Overwrite and sync in one system call, which takes a sixth less time than two calls.

        Returns False if not all was written, or if the system doesn't support it. Then write all again, and sync.
        """
        if not _DSYNC:
            return False
        try:
            return os.pwritev(descriptor, [data], offset, _DSYNC) == len(data)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
                raise
            return False

    def replace(old: AnyPath, new: AnyPath, dir_fd: int | None = None) -> None:
        """Rename a file or directory, and replace a file or empty directory `new`.

        On Windows, it must wait until `new` and the files of a directory are closed.
        """
        os.rename(old, new, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)

    def delete(path: AnyPath, dir_fd: int | None = None) -> None:
        """Delete a file, if it exists."""
        with suppress(FileNotFoundError):
            os.unlink(path, dir_fd=dir_fd)

    def link_for_reading(file: Path, link: Path) -> None:
        """Make a file readable under a second path."""
        link.symlink_to(file)

    def path_of_temporary(file: IO[bytes]) -> Path:
        """The path with which this process can open a `TemporaryFile` again, using `OPENER`."""
        return Path(f"/dev/fd/{file.fileno()}")

    def is_regular_file(descriptor: int) -> bool:
        return os.path.isfile(f"/dev/fd/{descriptor}")

    def free_bytes(directory: Path) -> int:
        """Free bytes in the file system of this directory, for this user."""
        stats = os.statvfs(directory)
        return stats.f_bavail * stats.f_frsize

    def volume_bytes(directory: Path) -> int:
        """Size of the volume of this directory."""
        stats = os.statvfs(directory)
        return stats.f_blocks * stats.f_frsize

    class OpenDirectory:
        """A directory whose files are reached by `locate(name)`, with `descriptor` as `dir_fd`."""

        def __init__(self, path: Path) -> None:
            self.descriptor: Final = os.open(path, os.O_RDONLY)

        def locate(self, name: str) -> AnyPath:
            return name

        def sync(self) -> None:
            sync_file(self.descriptor)  # fdatasync may skip new directory entries.

        def close(self) -> None:
            os.close(self.descriptor)

else:
    import stat

    from ostraka.system import windows_files

    def open_file(path: AnyPath, flags: int, mode: int = PRIVATE, dir_fd: int | None = None) -> int:
        return windows_files.retry_while_held(lambda: windows_files.open_shared(os.fspath(path), flags, mode))

    OPENER: Final[Callable[[str, int], int] | None] = open_file
    NO_FOLLOW: Final = 0
    NO_BLOCK: Final = 0

    def set_blocking(descriptor: int) -> None:
        pass

    def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)

    def write_through(descriptor: int, data: bytes, offset: int) -> bool:
        return False

    def replace(old: AnyPath, new: AnyPath, dir_fd: int | None = None) -> None:
        if os.path.isdir(old) and os.path.isdir(new):
            os.rmdir(new)
        windows_files.retry_while_held(lambda: windows_files.replace_durably(os.fspath(old), os.fspath(new)))

    def delete(path: AnyPath, dir_fd: int | None = None) -> None:
        with suppress(FileNotFoundError):
            windows_files.retry_while_held(lambda: os.unlink(path))

    def link_for_reading(file: Path, link: Path) -> None:
        try:
            os.link(file, link)  # A symbolic link needs a privilege.
        except OSError:  # They are on different volumes, or the file system has no hard links.
            shutil.copyfile(file, link)

    def path_of_temporary(file: IO[bytes]) -> Path:
        return Path(file.name)

    def is_regular_file(descriptor: int) -> bool:
        return stat.S_ISREG(os.fstat(descriptor).st_mode)

    def free_bytes(directory: Path) -> int:
        return shutil.disk_usage(directory).free

    def volume_bytes(directory: Path) -> int:
        return shutil.disk_usage(directory).total

    class OpenDirectory:
        def __init__(self, path: Path) -> None:
            self.descriptor: Final = None
            self._path: Final = path

        def locate(self, name: str) -> AnyPath:
            return self._path / name

        def sync(self) -> None:
            windows_files.flush_directory(str(self._path))

        def close(self) -> None:
            pass


def sync_file(descriptor: int) -> None:
    """Make a file durable, with its metadata."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # On macOS, fsync doesn't flush the drive's cache.
            return
        except OSError as error:
            # Some volumes lack it, such as SMB. After any other error, fsync could report a success for lost data.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content of a file durable. That is faster than `sync_file` if the size has not changed."""
    if sys.platform != "darwin" and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_directory(path: Path) -> None:
    """Make the names of new files in a directory durable."""
    directory = OpenDirectory(path)
    try:
        directory.sync()
    finally:
        directory.close()


def require_writable(directory: Path) -> None:
    """Raise OSError unless this user can create files in a directory, or create it first. It changes nothing."""
    path = directory.absolute()
    nearest = next(filter(os.path.lexists, (path, *path.parents)), path)
    if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
        raise OSError(f"{nearest} is no directory in which this user can write")


def require_writable_file(file: Path, creates_directory: bool = False) -> None:
    """Raise OSError unless this user can write a file, or create it first. It changes nothing."""
    if not os.path.exists(file):
        require_writable(file.parent)
        if not (creates_directory or file.parent.is_dir()):
            raise OSError(f"{file.parent} does not exist")
    elif file.is_dir() or not os.access(file, os.W_OK):
        raise OSError(f"{file} is no file that this user can write")
