"""The member's end of a process of `admin.backup.scheduled`, which runs one job after the other.

Loading the client takes most of a small backup's CPU time. So the process waits for the next one, if that comes soon.

Evidence: tests/backup/test_saver_process.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.backup.complete.schedule import MAX_IDLE_TIME, BackupJob, SaverCache, SaverOutput
from ostraka.backup.pages import framed
from ostraka.server.backup.process import BackupProcess

MAX_JOBS: Final = 60  # Of one process. Its end returns the memory that a large backup has left behind.


class SaverProcess:
    """A process that is reserved for a job, idle, or has ended. A new one is reserved."""

    def __init__(self, on_output: Callable[[SaverOutput], None]) -> None:
        self._on_output: Final = on_output
        self._process: Final = BackupProcess("admin.backup.scheduled", (), self._received, self._ended)
        self._unread: Final = bytearray()
        self._results: Final[asyncio.Queue[tuple[str, str]]] = asyncio.Queue()  # See `run`.
        self._has_started = False
        self._unsent = b""  # A job that waits for the start.
        self._jobs = 0
        self._idle_timer: asyncio.TimerHandle | None = None  # Only while it is idle.

    async def run(self, job: BackupJob, cache: SaverCache) -> tuple[str, str]:
        """Returns the reason of a failure, and the description of a success. One of them is empty."""
        self._jobs += 1
        self._unsent = framed(msgspec.msgpack.encode((job, cache)))
        self._send()
        return await self._results.get()

    def release(self) -> None:
        """Let the process wait for another job, after one that has succeeded."""
        if self._jobs < MAX_JOBS and self._results.empty():
            self._idle_timer = asyncio.get_running_loop().call_later(MAX_IDLE_TIME, self.stop)
        else:
            self.stop()

    def reserve(self) -> bool:
        """End the wait. False: the process is not idle, so the job needs another one."""
        timer, self._idle_timer = self._idle_timer, None
        if timer is not None:
            timer.cancel()
        return timer is not None

    def stop(self) -> None:
        """Kill the process."""
        self.reserve()
        self._process.stop()

    def abort(self, reason: str) -> None:
        """Kill the process, and let its job fail."""
        self._ended(reason)

    def _send(self) -> None:
        if self._has_started and self._unsent:
            self._process.write(self._unsent)
            self._unsent = b""

    def _received(self, data: bytes) -> None:
        self._unread.extend(data)
        for _line in range(data.count(b"\n")):
            line, _, self._unread[:] = self._unread.partition(b"\n")
            if line:
                self._take_line(line)
            else:  # See `backup.pages`.
                self._has_started = True
                self._send()

    def _take_line(self, line: bytearray) -> None:
        try:
            output = msgspec.json.decode(line, type=SaverOutput)
        except ValueError:  # A library has printed it.
            return
        self._on_output(output)
        if output.description:
            self._results.put_nowait(("", output.description))

    def _ended(self, failure: str) -> None:
        self.stop()
        self._results.put_nowait((failure or "its process has ended", ""))
