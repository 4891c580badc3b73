"""A data directory that programs and commands use as their address: its locks, and a server's part in it.

All of them call the member at `SOCKET`. The process that knows most about its settings runs it:

- a server holds `SERVER_LOCK`. Workers of `ostraka.connect` then stop the member, and don't start it;
- among workers, the holder of `WORKERS_LOCK` runs it: see `embed.workers`;
- programs share `PROGRAMS_LOCK`. A command then hands the member to them.

These locks only choose a process. The lock of `storage.disk` protects the data.

A server opens the socket only after a worker has used the directory, so other directories contain only plain files.

Design: docs/decisions/0090-an-address-is-a-path-or-endpoints.md.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO, Final

from ostraka.server.connections.sockets import bind_until_closed
from ostraka.storage.disk import LOCK
from ostraka.system.files import OPENER
from ostraka.system.links import open_checked
from ostraka.system.locks import lock, unlock
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.urls import SOCKET as SOCKET
from ostraka.transport.urls import UNIX
from ostraka.transport.urls import WORKERS_LOCK as WORKERS_LOCK

SERVER_LOCK: Final = "server.lock"
PROGRAMS_LOCK: Final = "programs.lock"
SECRET_FILE: Final = "workers.secret"

HANDOVER_TIMEOUT = 15.0  # Seconds in which a worker must finish its calls, and stop the member.
HANDOVER_INTERVAL: Final = 0.02  # Seconds between two attempts to get a lock.
FIRST_WORKER_INTERVAL: Final = 1.0  # Seconds between two checks for a directory's first worker.

log = escaping_logger("ostraka.server")


def is_locked(path: Path, any_kind: bool = False) -> bool:
    """True if a process holds an exclusive lock of this file, or with `any_kind`, any lock."""
    try:
        with open(path, "rb", buffering=0, opener=OPENER) as file:
            lock(file, shared=not any_kind)
            unlock(file)  # Closing would not release it after a fork in another thread.
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def other_files(directory: Path) -> list[str]:
    """The user's files in a directory that no node has used.

    It may be a project, a backup, or the parent of the real database. A new database would hide that mistake, and
    overwrite files that have the names of its own.
    """
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    # Another process may be creating the database. It begins with one of these, so look for them after the listing.
    if any((directory / first).exists() for first in (SECRET_FILE, LOCK)):
        return []
    return [name for name in names if not name.startswith(".") and name not in ("lost+found", SOCKET)]


class SharedDirectory:
    """A server's side. A directory that no worker has used gets no socket, since some tools can't copy one."""

    def __init__(self, path: Path, extra_seconds: float = 0) -> None:
        """`extra_seconds` extends `HANDOVER_TIMEOUT`: a member's stop may take as long as an election."""
        self._timeout: Final = HANDOVER_TIMEOUT + extra_seconds
        self._path: Final = path.absolute()
        self._stack: Final = ExitStack()
        self._serving: Final = self._stack.enter_context(ExitStack())
        self._is_taken = False

    async def take_over(self) -> None:
        """Wait until the workers have stopped the member. If they don't, opening the directory reports its holder."""
        if self._is_taken or not self._has_workers() or is_locked(self._path / SERVER_LOCK):
            return
        self._is_taken = True
        with suppress(OSError):  # It includes TimeoutError.
            async with asyncio.timeout(self._timeout):
                server = open(self._path / SERVER_LOCK, "ab", opener=open_checked)  # noqa: SIM115
                await _lock(self._stack.enter_context(server))
                with open(self._path / WORKERS_LOCK, "ab", opener=open_checked) as workers:
                    await _lock(workers)
                    workers.truncate(0)
                    workers.write(b"%d \n" % os.getpid())

    def serve_workers(self, accept: Callable[[socket.socket], Awaitable[None]]) -> None:
        """Open the socket as soon as a worker uses the directory."""
        self._serving.callback(asyncio.create_task(self._serve_workers(accept)).cancel)

    def stop_serving(self) -> None:
        """Delete the socket. Call this while the data is locked: afterwards, the socket may be the next member's."""
        self._serving.close()

    async def _serve_workers(self, accept: Callable[[socket.socket], Awaitable[None]]) -> None:
        while not self._has_workers():
            await clocks.sleep(FIRST_WORKER_INTERVAL)
        await self.take_over()
        try:
            await accept(bind_until_closed(self._serving, f"{UNIX}{self._path / SOCKET}", 0))
        except OSError as error:
            log.warning("can't listen on %s: %s; programs must use a client URL", self._path / SOCKET, error)

    def _has_workers(self) -> bool:
        return os.path.exists(self._path / WORKERS_LOCK)

    def close(self) -> None:
        self._stack.close()


async def _lock(file: BinaryIO) -> None:
    while True:
        with suppress(BlockingIOError):
            return lock(file)
        await clocks.sleep(HANDOVER_INTERVAL)
