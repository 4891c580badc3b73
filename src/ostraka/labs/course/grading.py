"""Grades the reader's file in the background, so that the labs stay usable meanwhile."""

from __future__ import annotations

from pathlib import Path
from threading import Lock, Thread
from typing import Final

import msgspec

from ostraka.labs.raft.file import read_source
from ostraka.labs.raft.grader.report import Grader, Task

MAX_PRINTS: Final = 50_000  # The last characters of the reader's output that are shown. It may print in a loop.


class Progress(msgspec.Struct):
    """The state of one grading."""

    report: str = ""
    prints: str = ""
    passed: bool | None = None  # None: it still runs.

    def add_report(self, text: str) -> None:
        self.report = (self.report + _encodable(text)).lstrip("\n")

    def add_prints(self, text: str) -> None:
        self.prints = (self.prints + _encodable(text))[-MAX_PRINTS:]


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


class Grading:
    """Grades one file, again and again. Any thread may call it."""

    def __init__(self, file: Path) -> None:
        self._file: Final = file
        self._lock: Final = Lock()
        self._grader: Grader | None = None
        self._number = 0  # Of the grading that `_progress` belongs to.
        self._progress = Progress()

    def start(self, note: str = "") -> int:
        """Grade the file as it is now. This ends an earlier grading. Returns the number for `progress`.

        `note` begins the report. Raises ValueError if the file can't be read.
        """
        task = Task(self._file, read_source(self._file), has_terminal=False)
        with self._lock:
            self._stop()
            progress = self._progress = Progress(note)
            grader = self._grader = Grader(progress.add_report, progress.add_prints)

            def grade() -> None:
                progress.passed = grader.grade(task).has_passed

            Thread(target=grade, daemon=True).start()
            return self._number

    def progress(self, number: str) -> Progress:
        """Raises ValueError unless this is the latest grading."""
        with self._lock:
            if number != str(self._number):
                raise ValueError("Another tab has started the grader again. Reload this lesson to grade here.")
            return msgspec.structs.replace(self._progress)

    def close(self) -> None:
        with self._lock:
            self._stop()

    def _stop(self) -> None:
        self._number += 1  # Nobody may see the end of its process as a mistake of the reader.
        if self._grader is not None:
            self._grader.close()
