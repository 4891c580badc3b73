"""The inside of a `RaftProcess`: it runs the jobs of its parent, and reports where the reader's code is.

The standard input and output are pipes to the parent, with pickled messages. The end of the input ends the process,
so it does not outlive its parent.
"""

from __future__ import annotations

import faulthandler
import io
import os
import pickle
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import partial
from queue import SimpleQueue
from threading import Event, Lock, Thread, main_thread
from types import FrameType
from typing import Any, Final

from ostraka.labs.raft.grader.guard import NO_WAITING, is_readers, lines_of, withheld
from ostraka.system.processes import end_after_cpu_time

SAMPLE_INTERVAL: Final = 0.1  # Seconds between two looks at the stack.
DUMP_DELAY: Final = 0.5  # Seconds without such a look, after which the stack is written to the standard error.
MAX_UNWATCHED_CPU: Final = 30.0  # Seconds of CPU time without one, after which a process without a parent ends.


class Report(Enum):
    """The kind of a message to the parent."""

    PROGRESS = auto()  # No call of the reader's code has lasted since the previous look.
    POSITION = auto()  # The lines of a call that lasts, or that ends the process; and its withheld output.
    SAID = auto()  # Text of the job.
    PRINTED = auto()  # Text of the reader's code.
    PROMPT = auto()  # The debugger needs a line of input.
    RESULT = auto()
    REFUSED = auto()  # The text of the job's ValueError.


class Parent:
    """The connection to the parent process. It is the argument of each job."""

    def __init__(self) -> None:
        self._input: Final = os.fdopen(os.dup(0), "rb")
        self._output: Final = os.fdopen(os.dup(1), "wb")
        self._sending: Final = Lock()
        self._cleaning_up: Final = Lock()
        self._is_gone: Final = Event()
        self.received: Final[SimpleQueue[Any]] = SimpleQueue()

    def send(self, kind: Report, content: object = None) -> None:
        with self._sending, suppress(OSError):  # `receive` notices a parent that is gone.
            self._output.write(pickle.dumps((kind, content)))
            self._output.flush()

    def say(self, text: str) -> None:
        self.send(Report.SAID, text)

    def receive(self, end_process: Callable[[int], object]) -> None:
        """Queue the parent's messages. After the last one, end the process, whatever the reader's code does."""
        try:
            with suppress(EOFError):
                while True:
                    self.received.put(pickle.load(self._input))
        finally:
            self._is_gone.set()
            with self._cleaning_up:
                end_process(0)

    @contextmanager
    def orderly_stop(self) -> Iterator[Callable[[float], None]]:
        """For a block with servers or files: the process lasts until its end.

        The block must wait with the yielded function, which raises SystemExit when the parent is gone.
        """

        def sleep(seconds: float) -> None:
            if self._is_gone.wait(seconds):
                raise SystemExit

        with self._cleaning_up:
            yield sleep


class _Console(io.TextIOBase):
    """The standard streams of the reader's code."""

    encoding = "utf-8"

    def __init__(self, parent: Parent) -> None:
        self._parent: Final = parent

    def write(self, text: str) -> int:
        self._parent.send(Report.PRINTED, str(text))
        return len(text)

    def readline(self, size: int = -1) -> str:  # type: ignore[override]
        if not _is_debugged(_stack()):
            raise RuntimeError(f"there is no input. {NO_WAITING}")
        self._parent.send(Report.PROMPT)
        return str(self._parent.received.get())


def main() -> None:
    parent = Parent()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    faulthandler.enable(2)
    sys.dont_write_bytecode = True  # A cached helper module would hide an edit within the same second.
    sys.stdin = sys.stdout = sys.stderr = _Console(parent)
    _renew_timers()
    parent.send(Report.PROGRESS)  # The limit begins before any code of the reader.
    Thread(target=parent.receive, args=(os._exit,), daemon=True).start()
    Thread(target=_watch, args=(parent,), daemon=True).start()
    time.sleep = partial(_sleep, time.sleep)
    os._exit = partial(_exit, os._exit, parent)  # type: ignore[assignment]
    while True:
        job = parent.received.get()
        try:
            parent.send(Report.RESULT, job(parent))
        except ValueError as error:
            parent.send(Report.REFUSED, str(error))
        except BaseException:  # noqa: BLE001 [an orderly exit would wait for the threads of the reader's code]
            traceback.print_exc(file=sys.__stderr__)
            os._exit(1)


def _watch(parent: Parent) -> None:
    """Report whether one call of the reader's code lasts. A call is the same while its frame is the same object."""
    previous = None
    never = Event()
    while not never.wait(SAMPLE_INTERVAL):
        _renew_timers()
        stack = _stack()
        call = _readers_call(stack)
        if call is not None and call is previous and not _is_debugged(stack):
            _report_position(parent, stack)
        else:
            parent.send(Report.PROGRESS)
        previous = call


def _renew_timers() -> None:
    """A loop within C, such as sum(itertools.count()), stops all threads. It does not stop these timers."""
    faulthandler.dump_traceback_later(DUMP_DELAY, file=2)
    end_after_cpu_time(MAX_UNWATCHED_CPU)


def _sleep(sleep: Callable[[float], None], seconds: float) -> None:
    """Replaces `time.sleep`. Short sleeps would reach no limit, but a stage has thousands of calls."""
    if _readers_call(_stack()) is not None:
        raise RuntimeError(f"time.sleep can't be used. {NO_WAITING}")
    sleep(seconds)


def _exit(end_process: Callable[[int], object], parent: Parent, status: int) -> None:
    """Replaces `os._exit`, to name its line."""
    _report_position(parent, _stack())
    end_process(status)


def _report_position(parent: Parent, stack: list[tuple[FrameType, int]]) -> None:
    parent.send(Report.POSITION, (lines_of(traceback.StackSummary.extract(iter(stack))), "".join(withheld.copy())))


def _stack() -> list[tuple[FrameType, int]]:
    """The frames of the main thread with their line numbers, from the outermost one."""
    innermost = sys._current_frames()[main_thread().ident or 0]
    # A jump in a loop may belong to no line.
    return [(frame, line or _last_line(frame)) for frame, line in traceback.walk_stack(innermost)][::-1]


def _last_line(frame: FrameType) -> int:
    lines = [line for start, _, line in frame.f_code.co_lines() if line and start <= frame.f_lasti]
    return lines[-1] if lines else frame.f_code.co_firstlineno


def _readers_call(stack: list[tuple[FrameType, int]]) -> FrameType | None:
    return next((frame for frame, _ in stack if is_readers(frame.f_code.co_filename)), None)


def _is_debugged(stack: list[tuple[FrameType, int]]) -> bool:
    return any(frame.f_globals.get("__name__") in ("bdb", "pdb") for frame, _ in stack)
