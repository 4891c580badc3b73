"""Owners of files, and privacy from the other users of a machine.

All that a node creates is private: files come from `files.open_file`, directories from `make_private_directory`, and
sockets from `bind_private`. Libraries such as RocksDB choose their own modes, so their files are in a private
directory. The umask is never changed, since it belongs to the whole program. A directory that exists keeps its mode.

Windows ignores modes. There, a private file has an access list with its user, the system and the administrators. A
private directory passes that list on to its files. No user counts as root there.

Evidence: tests/system/test_users.py, tests/embed/test_private_files.py.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from ostraka.system.files import PRIVATE

ROOT: Final = 0

if sys.platform != "win32":

    def is_root() -> bool:
        return os.geteuid() == ROOT

    def is_own(status: os.stat_result) -> bool:
        """True if this file in a temporary directory belongs to the user of this process."""
        return status.st_uid == os.geteuid()

    def make_private_directory(path: Path, parents: bool = False) -> None:
        """Create a directory that only this user can open, unless it exists. Raises OSError."""
        if parents and not path.parent.exists():  # `mkdir` would leave the modes of parents to the umask.
            make_private_directory(path.parent, parents=True)
        path.mkdir(mode=0o700, exist_ok=True)

    def bind_private(sock: socket.socket, path: str) -> None:
        """Bind a Unix socket that only this user can call. Raises OSError."""
        if sys.platform == "linux":
            os.fchmod(sock.fileno(), PRIVATE)  # The file takes the mode of the socket.
            sock.bind(path)
        else:
            sock.bind(path)
            os.chmod(path, PRIVATE, follow_symlinks=False)  # Nobody can connect before `listen`.

    def protect_directory(path: Path, is_own: Callable[[str], object]) -> None:
        """Keep other users from the files of an existing directory, where their modes don't. Raises OSError.

        If it has a file for whose name `is_own` is false, it stays as it is, and a warning is logged.
        """

    def protect_new_directory(path: Path) -> None:
        """Give a directory from `tempfile` the access of `make_private_directory`."""

    def protect_file(path: Path, descriptor: int, status: os.stat_result) -> None:
        """Make an open file private. Raises OSError."""
        if status.st_mode & 0o077:
            os.fchmod(descriptor, PRIVATE)

    def is_exposed(status: os.stat_result) -> bool:
        """True if the mode of a file is too open for a secret."""
        return bool(status.st_mode & 0o027)  # Kubernetes and systemd let the file's group read a secret.

    def access_advice(directories: str) -> str:
        """The remedy if this process may not use these directories."""
        user = os.geteuid()
        return (
            f"let the user {user} read and write all files in {directories}, for example with `chown -R {user}` and "
            "`chmod -R u+rwX`"
        )

    def set_group(descriptor: int, group: int) -> None:
        os.fchown(descriptor, -1, group)

    def set_mode_and_owner(descriptor: int, model: os.stat_result) -> None:
        os.fchmod(descriptor, model.st_mode & 0o777)
        os.fchown(descriptor, model.st_uid, -1)

    def give(path: str | Path, model: os.stat_result, dir_fd: int | None = None) -> None:
        """Give a file, or a link itself, the owner and group of another file. Only for root."""
        os.chown(path, model.st_uid, model.st_gid, dir_fd=dir_fd, follow_symlinks=False)

    def walk_safely(top: Path) -> Iterator[tuple[str, list[str], list[str], int]]:
        """`os.fwalk`, which no link of another user misleads. Only for root."""
        return os.fwalk(top)

else:
    from ostraka.system import windows_access

    def is_root() -> bool:
        return False

    def is_own(status: os.stat_result) -> bool:
        return True  # Each user has another temporary directory.

    def make_private_directory(path: Path, parents: bool = False) -> None:
        if parents:
            path.parent.mkdir(parents=True, exist_ok=True)
        try:
            windows_access.create_private_directory(str(path))
        except OSError:
            if not path.is_dir():
                raise

    def bind_private(sock: socket.socket, path: str) -> None:
        raise AssertionError("Unix sockets have a stand-in: see `loopback`")

    def protect_directory(path: Path, is_own: Callable[[str], object]) -> None:
        if path.is_dir() and windows_access.inherits_access(str(path)):
            if all(map(is_own, os.listdir(path))):
                windows_access.exclude_other_users(str(path))
            else:
                windows_access.warn_of_other_users(str(path), "it also has other files")

    def protect_new_directory(path: Path) -> None:
        windows_access.exclude_other_users(str(path))

    def protect_file(path: Path, descriptor: int, status: os.stat_result) -> None:
        if windows_access.inherits_access(str(path)):
            windows_access.exclude_other_users(str(path))

    def is_exposed(status: os.stat_result) -> bool:
        return False

    def access_advice(directories: str) -> str:
        return f"let this user read and write all files in {directories}, for example with `icacls /grant`"

    def set_group(descriptor: int, group: int) -> None:
        pass

    def set_mode_and_owner(descriptor: int, model: os.stat_result) -> None:
        pass

    def give(path: str | Path, model: os.stat_result, dir_fd: int | None = None) -> None:
        raise AssertionError("only root gives files away")

    def walk_safely(top: Path) -> Iterator[tuple[str, list[str], list[str], int]]:
        raise AssertionError("only root gives files away")
