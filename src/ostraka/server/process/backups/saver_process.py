"""The member's end of a process of `admin.backup.scheduled`, which runs one job.

Evidence: tests/backup/test_saver_process.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.backup.complete.schedule import BackupJob, SaverCache, SaverOutput
from ostraka.backup.pages import framed
from ostraka.server.backup.process import BackupProcess


class SaverProcess(BackupProcess):
    """A running job. It goes through the process's input, since other users could read the token in a command line."""

    def __init__(self, job: BackupJob, cache: SaverCache, on_output: Callable[[SaverOutput], None]) -> None:
        super().__init__("admin.backup.scheduled", (), self._received, self.abort)
        self._input = framed(msgspec.msgpack.encode((job, cache)))
        self._on_output: Final = on_output
        self._unread: Final = bytearray()
        self._results: Final[asyncio.Queue[tuple[str, str]]] = asyncio.Queue()  # Only the first one counts.

    async def result(self) -> tuple[str, str]:
        """The reason of a failure, and the description of a success. One of them is empty."""
        return await self._results.get()

    def abort(self, reason: str) -> None:
        """Kill the process, and let its job fail."""
        self.stop()
        self._results.put_nowait((reason or "its process has ended", ""))

    def _received(self, data: bytes) -> None:
        self._unread.extend(data)
        for _line in range(data.count(b"\n")):
            line, _, self._unread[:] = self._unread.partition(b"\n")
            if line:
                self._take_line(line)
            else:  # See `backup.pages`.
                self.write(self._input)
                self._input = b""

    def _take_line(self, line: bytearray) -> None:
        try:
            output = msgspec.json.decode(line, type=SaverOutput)
        except ValueError:  # A library has printed it.
            return
        self._on_output(output)
        if output.description:
            self._results.put_nowait(("", output.description))
