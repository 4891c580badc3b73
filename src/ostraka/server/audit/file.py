"""The file of the audit log. A thread of its own writes it, so a full or hung disk never blocks the event loop.

Lines that can't be written are dropped and counted. The count is written at their position, as soon as possible.

The handlers of `logging` don't fit: they ignore errors, leave partly written lines, and cost more than a line may.

Evidence: tests/server/audit/test_file.py.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError
from ostraka.server.audit.lines import MAX_LINE_BYTES
from ostraka.system.files import NO_BLOCK, require_writable_file, set_blocking
from ostraka.system.links import open_checked
from ostraka.system.users import protect_file
from ostraka.text import escaping_logger

STANDARD_OUTPUT: Final = Path("-")
MAX_QUEUED_BYTES: Final = 16 << 20  # Lines that wait for the disk. Further ones are dropped.
RETRY_INTERVAL: Final = 1.0  # Seconds between two attempts to write the count of dropped lines.
MAX_WAIT: Final = 2.0  # Seconds for which a node's start or stop waits for the file.

_TOLERATED_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EIO)  # They may pass, so they don't prevent the start.
_STDOUT_DESCRIPTOR: Final = 1
_STDERR_DESCRIPTOR: Final = 2

log = escaping_logger("ostraka.server")


def check_audit_path(path: Path, creates_directory: bool) -> None:
    """Raise ConfigurationError if the path is wrong, without opening it. A hung disk does not prevent the start."""
    errors: list[OSError] = []

    def check() -> None:
        try:
            if path != STANDARD_OUTPUT and _standard_descriptor(path) is None:
                require_writable_file(path, creates_directory)
        except OSError as error:
            if error.errno not in _TOLERATED_ERRORS:
                errors.append(error)

    thread = threading.Thread(target=check, name="ostraka-audit-check", daemon=True)
    thread.start()
    thread.join(MAX_WAIT)
    if errors:
        raise _refusal(path.absolute(), errors[0])


def _refusal(path: Path, error: OSError) -> ConfigurationError:
    return ConfigurationError(
        f"--audit-log: {path} can't be used: {error.strerror or error}; give a file that this user owns or may create, "
        "or - for the standard output"
    )


class AuditFile:
    """The queue of lines, and the thread that writes them."""

    def __init__(self, path: Path, gap_line: Callable[[int], bytes]) -> None:
        """Open the file. `gap_line` makes the line for a number of dropped ones, in the thread."""
        self.dropped = 0  # Lines since the start.
        self.finished_batches = 0  # It stops growing while the disk hangs.
        self.error: OSError | None = None  # That of the last attempt.
        self._output: Final = _Output(path)
        self._gap_line: Final = gap_line
        self._changed: Final = threading.Condition()  # It guards the queue and the counts.
        self._queue: Final[deque[list[bytes] | int]] = deque()  # Batches of lines, and the gaps between them.
        self._queued_bytes = 0
        self._gap = 0  # Dropped lines before the queue, of which the file does not tell yet.
        self._is_closing = False
        self._has_tried: Final = threading.Event()
        # A daemon, so that a hung disk does not keep the process alive.
        self._thread: Final = threading.Thread(target=self._run, name="ostraka-audit", daemon=True)
        self._thread.start()

    @property
    def is_busy(self) -> bool:
        """True while lines wait, or are being written."""
        return bool(self._queue)

    def require_usable(self) -> None:
        """Raise ConfigurationError if the path is wrong. A full or hung disk does not prevent the start."""
        self._has_tried.wait(MAX_WAIT)
        error = self.error
        if error is None or error.errno in _TOLERATED_ERRORS:
            return
        if error.errno != errno.ENXIO or not self._output.path.is_fifo():  # The reader of a FIFO may come later.
            raise _refusal(self._output.path, error)

    def append(self, lines: list[bytes]) -> None:
        """Queue these lines, each with its newline. It never waits for the disk."""
        size = sum(map(len, lines))
        with self._changed:
            # The lines of one large write may exceed the limit, although the disk keeps up.
            if self._queued_bytes and self._queued_bytes + size > MAX_QUEUED_BYTES:
                self.drop(len(lines))
            else:
                self._queued_bytes += size
                self._queue.append(lines)
                self._changed.notify()

    def drop(self, count: int) -> None:
        """Count lines that are missing after the queued ones."""
        with self._changed:
            self.dropped += count
            # The thread may be writing the first item.
            if len(self._queue) > 1 and isinstance(last := self._queue[-1], int):
                self._queue[-1] = last + count
            else:
                self._queue.append(count)
            self._changed.notify()

    def close(self) -> None:
        """Write the queued lines, unless that takes longer than `MAX_WAIT`."""
        with self._changed:
            self._is_closing = True
            self._changed.notify()
        self._thread.join(MAX_WAIT)
        with self._changed:
            missing = self._gap + sum([item if isinstance(item, int) else len(item) for item in self._queue])
        if missing:
            log.warning("the audit log may lack its last %d lines, since its disk is full or hangs", missing)

    # The thread.

    def _run(self) -> None:
        self._write([])
        self._has_tried.set()
        while True:
            with self._changed:
                if not self._queue and not self._is_closing:
                    self._changed.wait(RETRY_INTERVAL if self.error else None)
                item = self._queue[0] if self._queue else None
                is_last = item is None and self._is_closing
            if item is not None:
                self._finish(item)
            elif self.error is not None:
                self._write([])
            if is_last:
                self._output.close()
                return

    def _finish(self, item: list[bytes] | int) -> None:
        """Write the first item of the queue, and only then remove it."""
        if isinstance(item, int):
            self._gap += item
        lines = [] if isinstance(item, int) else item
        missing = self._write(lines)
        with self._changed:
            self._queue.popleft()
            self._queued_bytes -= sum(map(len, lines))
            self._gap += missing
            self.dropped += missing
            self.finished_batches += 1

    def _write(self, lines: list[bytes]) -> int:
        """Write the count of a gap, and these lines after it. Returns the number of those that were not written."""
        missing = len(lines)
        try:
            self._output.follow_path()
            if self._gap:
                sum(self._output.write([self._gap_line(self._gap)]))
                self._gap = 0
            for written in self._output.write(lines):
                missing -= written
        except OSError as error:
            self.error = error
            self._output.close()  # The blocks of a deleted file are free only afterwards.
        else:
            self.error = None
        return missing


class _Output:
    """The open file, FIFO or standard output. All methods may block."""

    def __init__(self, path: Path) -> None:
        self.path: Final = path if path == STANDARD_OUTPUT else path.absolute()  # An embedding program may move.
        self._descriptor = _STDOUT_DESCRIPTOR if path == STANDARD_OUTPUT else -1
        self._is_own_file = False  # True for a regular file that was opened by its path.
        self._is_in_line = False  # True if the output ends with a part of a line.

    def follow_path(self) -> None:
        """Open the file that has the path now: logrotate may have renamed the last one. Raises OSError."""
        if self.path == STANDARD_OUTPUT:
            return
        with suppress(FileNotFoundError):
            if self._descriptor >= 0 and os.path.samestat(os.fstat(self._descriptor), os.stat(self.path)):
                return
        self.close()
        self._descriptor = _open(self.path)
        set_blocking(self._descriptor)
        status = os.fstat(self._descriptor)
        self._is_own_file = stat.S_ISREG(status.st_mode)
        if self._is_own_file:
            protect_file(self.path, self._descriptor, status)
        self._is_in_line = self._is_own_file and status.st_size > 0 and self._last_byte(status.st_size) not in b"\n"

    def _last_byte(self, size: int) -> bytes:
        with suppress(OSError), open(self.path, "rb") as file:
            file.seek(size - 1)
            return file.read(1)
        return b""

    def write(self, lines: list[bytes]) -> Iterator[int]:
        """Append whole lines, and yield their number after each write. Raises OSError."""
        if lines and self._is_in_line:
            os.write(self._descriptor, b"\n")
            self._is_in_line = False
        for chunk in [b"".join(lines)] if self._is_own_file else _atomic_chunks(lines):
            while chunk:
                size = os.write(self._descriptor, chunk)
                yield chunk.count(b"\n", 0, size)
                whole = chunk.rfind(b"\n", 0, size) + 1
                self._is_in_line = whole < size
                if self._is_in_line and self._remove_end(size - whole):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                chunk = chunk[size:]

    def _remove_end(self, size: int) -> bool:
        """Remove the part of a line that still fitted on a full disk, since jq would stop there. True on success."""
        with suppress(OSError):
            end = os.lseek(self._descriptor, 0, os.SEEK_CUR)
            if self._is_own_file and end == os.fstat(self._descriptor).st_size:  # No other process has appended.
                os.ftruncate(self._descriptor, os.lseek(self._descriptor, -size, os.SEEK_CUR))
                self._is_in_line = False
        return not self._is_in_line

    def close(self) -> None:
        if self._descriptor >= 0 and self.path != STANDARD_OUTPUT:
            descriptor, self._descriptor = self._descriptor, -1
            with suppress(OSError):
                os.close(descriptor)


def _standard_descriptor(path: Path) -> int | None:
    """The standard output or error if the path names it. Raises OSError, also for another socket."""
    with suppress(FileNotFoundError):
        status = os.stat(path)
        for output in (_STDOUT_DESCRIPTOR, _STDERR_DESCRIPTOR):
            with suppress(OSError):  # It may be closed.
                if os.path.samestat(status, os.fstat(output)):
                    return output
        if stat.S_ISSOCK(status.st_mode):  # `open` gives this error too, but with the text "No such device or address".
            raise OSError(errno.ENXIO, "it is a socket")
    return None


def _open(path: Path) -> int:
    """A new descriptor that appends to the path. Raises OSError."""
    # A name such as /dev/stdout must not be opened again. That fails for a socket, as under systemd. And in a regular
    # file, the two descriptors would write over each other's lines.
    if (output := _standard_descriptor(path)) is not None:
        return os.dup(output)
    # O_APPEND: the additional processes share the file, and logrotate may truncate it.
    # NO_BLOCK: a FIFO without a reader is an error, and does not hang.
    return open_checked(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | NO_BLOCK, 0o600)


def _atomic_chunks(lines: list[bytes]) -> Iterator[bytes]:
    """The lines in chunks that a pipe never mixes with the output of other writers."""
    chunk = b""
    for line in lines:
        if len(chunk) + len(line) > MAX_LINE_BYTES:
            yield chunk
            chunk = b""
        chunk += line
    yield chunk
