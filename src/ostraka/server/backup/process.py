"""Runs a backup in a separate process, which reads the files of the table. See `backup.saving.export`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, cast

from ostraka.backup.pages import SUCCESS
from ostraka.system.interpreter import child_variables, find_python
from ostraka.system.processes import start_child

MAX_ERROR_BYTES: Final = 2000  # Maximum size of an error message; only its end is kept.


def start_export(
    directory: Path,
    on_data: Callable[[bytes], None],
    on_end: Callable[[str], None],
    keyspace: Sequence[int] = (),
    with_moment: bool = False,
    without_history: bool = False,
    since: int | None = None,
) -> BackupProcess:
    """Start a backup of the table in this directory: see `services.snapshot.StartBackup`."""
    module = "backup.saving.export_keyspace" if keyspace else "backup.saving.export"
    flags = ["--with-moment"] * with_moment + content_flags(without_history, since)
    return BackupProcess(module, [str(directory), *map(str, keyspace), *flags], on_data, on_end)


def content_flags(without_history: bool, since: int | None) -> list[str]:
    return ["--without-history"] * without_history + [f"--since={since}"] * (since is not None)


class BackupProcess(asyncio.SubprocessProtocol):
    """A running backup. Its output goes to `on_data`."""

    def __init__(
        self, module: str, arguments: Sequence[str], on_data: Callable[[bytes], None], on_end: Callable[[str], None]
    ) -> None:
        """Start a module of `ostraka`. `arguments`: see its function `main`.

        `on_end` is called once, after all data: with "", or with the reason of the failure.
        """
        self._on_data: Final = on_data
        self._on_end: Final = on_end
        self._process: asyncio.SubprocessTransport | None = None
        self._errors = b""
        self._stopped = False
        self._starting: Final = asyncio.get_running_loop().create_task(self._start(module, arguments))

    async def _start(self, module: str, arguments: Sequence[str]) -> None:
        try:
            # -P: import nothing from the working directory.
            await start_child(self, (find_python(), "-P", "-m", f"ostraka.{module}", *arguments), child_variables())
        except OSError as error:
            self._stopped = True
            self._on_end(f"its process can't be started: {error}")

    def pause(self) -> None:
        """Stop reading the output. The process blocks when the pipe is full."""
        self._output().pause_reading()

    def resume(self) -> None:
        """Continue to read the output."""
        self._output().resume_reading()

    def write(self, data: bytes) -> None:
        """Pass data to the process."""
        assert self._process is not None, "the process asks for data after its start"
        if not self._stopped:
            cast(asyncio.WriteTransport, self._process.get_pipe_transport(0)).write(data)

    def stop(self) -> None:
        """Kill the process. `on_end` is not called afterwards."""
        self._stopped = True
        if self._process is not None:
            self._process.close()  # This also kills the process.

    def _output(self) -> asyncio.ReadTransport:
        assert self._process is not None, "there is output only after the start"
        return cast(asyncio.ReadTransport, self._process.get_pipe_transport(1))

    # Calls of the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._process = cast(asyncio.SubprocessTransport, transport)
        if self._stopped:
            self._process.close()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        if fd == 1 and not self._stopped:
            self._on_data(data)
        elif fd == 2:
            self._errors = (self._errors + data)[-MAX_ERROR_BYTES:]

    def connection_lost(self, exc: Exception | None) -> None:
        """The process has ended, and all its output was read."""
        assert self._process is not None
        code = self._process.get_returncode()
        self._process.close()
        if not self._stopped:
            self._stopped = True
            reason = self._errors.decode(errors="replace").strip() or f"its process ended with code {code}"
            self._on_end("" if code == 0 or self._errors.endswith(SUCCESS.encode()) else reason)
