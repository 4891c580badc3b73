"""A process for the reader's code, with a limit of real time. Its other side is `worker`.

Nothing within a process can stop all code: a bare `except:` catches each exception, and a loop within C runs no signal
handler. So the parent keeps the time, and kills.
"""

from __future__ import annotations

import os
import pickle
import re
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from subprocess import PIPE, Popen, TimeoutExpired
from tempfile import TemporaryFile
from threading import Lock
from traceback import FrameSummary
from typing import Any, Final, TypeVar

from ostraka.labs.raft.grader.guard import NO_WAITING, lines_of
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.worker import DUMP_DELAY, SAMPLE_INTERVAL, Parent, Report
from ostraka.system.processes import OWN_GROUP, child_options, kill_group

CALL_TIMEOUT = 10.0  # Seconds for one call of the reader's code. A correct handler needs less than a millisecond.
STOP_TIMEOUT: Final = 20.0  # Seconds in which the process must stop its servers, and end.
MAX_ERROR_BYTES: Final = 50_000  # The end of the standard error that is searched for a stack.
_COMMAND: Final = (sys.executable, "-P", "-c", "from ostraka.labs.raft.worker import main; main()")
_DUMPED_FRAME: Final = re.compile(r'^  File "(.*)", line (\d+) in (.*?)\r?$', re.MULTILINE)

T = TypeVar("T")


def show(text: str) -> None:
    """Write text to the terminal."""
    sys.stdout.write(text)
    sys.stdout.flush()


class RaftProcess:
    """Runs one job at a time. Any thread may close it."""

    def __init__(
        self, said: Callable[[str], None], printed: Callable[[str], None], read_line: Callable[[], str] = str
    ) -> None:
        """`said` gets the text of a job, and `printed` that of the reader's code. `read_line` serves a debugger."""
        self._said: Final = said
        self._printed: Final = printed
        self._read_line: Final = read_line
        self._errors: Final = TemporaryFile()  # noqa: SIM115 [until `close`]
        self._closing: Final = Lock()
        options = child_options(_COMMAND, os.environ)
        self._child: Final[Popen[Any]] = Popen(**options, **OWN_GROUP, stdin=PIPE, stdout=PIPE, stderr=self._errors)
        assert self._child.stdin is not None and self._child.stdout is not None
        self._input: Final = self._child.stdin
        self._output: Final = self._child.stdout
        self._has_started = False  # Python's start has no limit, since it runs no code of the reader.
        self.is_closed = False
        self.withheld = ""  # The last output of a silenced call that has not returned.

    def run(self, job: Callable[[Parent], T]) -> T:
        """Call this function in the process. Raises its ValueError.

        Raises Mistake if the process is stuck or has ended. Then it is closed, as after Ctrl-C.
        """
        with ThreadPoolExecutor(1) as receiver:  # On Windows, a wait for a pipe has no timeout.
            try:
                self._send(job)
                kind, content = self._await_end(receiver)
            except BaseException:
                self.close()
                raise
        if kind is Report.REFUSED:
            raise ValueError(content)
        result: T = content
        return result

    def _await_end(self, receiver: ThreadPoolExecutor) -> tuple[Report, Any]:
        # The time is counted in looks, and not read from a clock. So a suspended or overloaded machine gets more of it.
        waited = 0.0
        lines = ""
        message = receiver.submit(self._receive)
        while waited < CALL_TIMEOUT:
            if not wait([message], DUMP_DELAY).done:
                waited += DUMP_DELAY if self._has_started else 0
                continue
            kind, content = message.result()
            self._has_started = True
            match kind:
                case Report.RESULT | Report.REFUSED:
                    return kind, content
                case Report.PROGRESS:
                    waited = 0.0
                    lines = self.withheld = ""
                case Report.POSITION:
                    waited += SAMPLE_INTERVAL
                    lines, self.withheld = content
                case Report.SAID:
                    self._said(content)
                case Report.PRINTED:
                    self._printed(content)
                case Report.PROMPT:
                    self._send(self._read_line())
                case None:
                    break
            message = receiver.submit(self._receive)
        raise self._stuck(lines) if waited >= CALL_TIMEOUT else self._ended(lines)

    def _stuck(self, lines: str) -> Mistake:
        self._child.kill()
        self._child.wait()
        lines = lines or _dumped_lines(self._error_output())
        what = f"Your code is in an endless loop, or waits: it has not returned after {CALL_TIMEOUT:g} s."
        return Mistake(what + lines, NO_WAITING)

    def _ended(self, lines: str) -> Mistake:
        with suppress(TimeoutExpired):
            self._child.wait(STOP_TIMEOUT)
        errors = self._error_output()
        details = lines or _dumped_lines(errors) or f"\n{errors}".rstrip()
        return Mistake(f"The process of your code has ended, with code {self._child.returncode}.{details}", "")

    def _error_output(self) -> str:
        with self._closing:
            if self.is_closed:
                return ""
            self._errors.seek(max(0, self._errors.seek(0, os.SEEK_END) - MAX_ERROR_BYTES))
            return self._errors.read().decode(errors="replace")

    def _send(self, message: object) -> None:
        with suppress(OSError, ValueError):  # `_receive` notices a process that has ended.
            self._input.write(pickle.dumps(message))
            self._input.flush()

    def _receive(self) -> tuple[Report | None, Any]:
        """The next report. None: the process has ended."""
        with suppress(EOFError, OSError, ValueError, pickle.UnpicklingError):
            kind, content = pickle.load(self._output)
            return kind, content
        return None, None

    def close(self) -> None:
        """End the process, and wait until it has stopped its servers."""
        with self._closing:
            if self.is_closed:
                return
            self.is_closed = True
            with suppress(OSError):
                self._input.close()
            with suppress(TimeoutExpired):
                self._child.wait(STOP_TIMEOUT)
            kill_group(self._child)
            self._child.wait()
            self._output.close()
            self._errors.close()


def _dumped_lines(errors: str) -> str:
    """The reader's lines in the last stacks that `faulthandler` has written. It escapes all that is not ASCII."""
    stacks = re.split("Timeout |Fatal Python error|Windows fatal exception", errors)[-1]
    frames = []
    for escaped, line, name in reversed(_DUMPED_FRAME.findall(stacks)):
        file = re.sub(r"\\(x[89a-f][\da-f]|u[\da-f]{4}|U[\da-f]{8})", lambda code: chr(int(code[1][1:], 16)), escaped)
        frames.append(FrameSummary(file, int(line), name, line=""))  # The file may have changed since it was loaded.
    return lines_of(frames)
