"""Starts the process of each regular backup, `admin.backup.regular`, which is a client of this member.

It has no certificate or password. It gets a socket that only the member's user can reach, and a token for `root`.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec

from ostraka.backup.whole.schedule import JOB_VARIABLE, BackupJob, BackupRecord, read_record
from ostraka.server.connections.listener import Listener, ProtocolDetector
from ostraka.server.process.config import ServerConfig
from ostraka.server.tasks.backup_process import BackupProcess
from ostraka.transport.urls import MAX_SOCKET_PATH, UNIX

FOLDER: Final = "saved-backups"  # In the data directory.
SAVE_TIMEOUT: Final = 12 * 3600  # Seconds. A mount that hangs must not keep the other members from saving.


class RegularBackups:
    """Starts the processes of regular backups. Implements `BackupSaver`."""

    def __init__(self, listener: Listener, config: ServerConfig) -> None:
        self._listener: Final = listener
        self._config: Final = config
        self._location: Final = str(config.backups.directory)
        self._record: Final = config.data_dir.absolute() / FOLDER / f"{listener.member.host.identity.disk:x}"
        self._task: asyncio.Task[None] | None = None
        self._opened: Final = ExitStack()

    def record(self) -> BackupRecord:
        return read_record(self._record, self._location)

    def save(self, time: float, heard: list[str], done: Callable[[str, str], None]) -> None:
        self._task = self._listener.loop.create_task(self._save(time, heard, done))

    def stop(self) -> None:
        """Abort a running backup. The next one deletes its files."""
        self._opened.close()
        if self._task is not None:
            self._task.cancel()

    async def _save(self, time: float, heard: list[str], done: Callable[[str, str], None]) -> None:
        config, access, output = self._config, self._listener.member.access, bytearray()
        ended: asyncio.Queue[str] = asyncio.Queue()
        access.backup_token = token = secrets.token_hex()
        try:
            with self._opened:
                own = config.name, str(self._record)
                job = BackupJob(self._location, config.backups.keep, *own, time, heard, await self._listen(), token)
                variables = {**os.environ, JOB_VARIABLE: msgspec.json.encode(job).decode()}
                process = BackupProcess("admin.backup.regular", (), output.extend, ended.put_nowait, variables)
                self._opened.callback(process.stop)
                failure = await asyncio.wait_for(ended.get(), SAVE_TIMEOUT)
        except (OSError, UnicodeError) as error:
            failure = str(error) or f"it has not ended within {SAVE_TIMEOUT // 3600} hours"
        access.backup_token = ""
        done(failure, output.decode(errors="replace"))

    async def _listen(self) -> str:
        self._record.parent.mkdir(mode=0o700, exist_ok=True)
        path, listener = self._record.with_name("socket"), self._listener
        if len(os.fsencode(path)) > MAX_SOCKET_PATH:
            path = Path(self._opened.enter_context(TemporaryDirectory(prefix="ostraka-")), path.name)
        self._opened.callback(path.unlink, missing_ok=True)
        server = await listener.loop.create_unix_server(lambda: ProtocolDetector(listener, False), path)
        self._opened.callback(server.close)
        return f"{UNIX}{path}"
